//! Conditions for the release of an agent: M different people, from a list or anybody, and the
//! authority that they need.
//!
//! This state exists while an order with such conditions is in force, and while an agent is
//! terminated: [`TERMINATED_APPROVERS`] people can bring it back. `ledger::orders` does it.

use nethical_protocol::control::caller::HoldAuthority;
use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::{HOLD_APPROVER_NAMES_MAX, HOLD_APPROVERS_MAX, TERMINATED_APPROVERS};

use crate::command::HoldCommandV1;

/// Required approvers and the approvals so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ReleaseApprovals {
    /// Number of different approvers required. 0 if one caller is enough, and needs no name.
    pub needed: u8,
    /// Permitted approvers, sorted; empty for anybody. If they are fewer than `needed`, as after a
    /// termination, all of them must approve, and others make up the number.
    pub names: Vec<KeyedId>,
    /// Approvers so far, sorted.
    pub approved_by: Vec<KeyedId>,
    /// True if a cluster-wide caller set the conditions. Approvers who are not named must then be
    /// cluster-wide too.
    pub is_cluster_wide: bool,
    /// Keys that the tenant created after this revision do not count for `names`.
    pub keys_until: ControlRevision,
}

impl ReleaseApprovals {
    /// Creates the state for an order. Cuts the list to its bound. `None` if anybody can release
    /// the agent alone.
    pub fn new(order: &HoldCommandV1) -> Option<Self> {
        let mut names = order.names.clone();
        names.sort_unstable();
        names.dedup();
        names.truncate(HOLD_APPROVER_NAMES_MAX);
        let is_guarded = order.approvers > 1 || !names.is_empty();
        let needed = if is_guarded { order.approvers.clamp(1, HOLD_APPROVERS_MAX as u8) } else { 0 };
        let is_cluster_wide = order.authority.is_cluster_wide;
        let keys_until = if is_cluster_wide { ControlRevision(0) } else { order.control_rev };
        (is_guarded || is_cluster_wide).then_some(Self {
            needed,
            names,
            approved_by: Vec::new(),
            is_cluster_wide,
            keys_until,
        })
    }

    /// Creates the state for an agent that is terminated while its release needs `before`. It needs
    /// no fewer approvers than before, and earlier approvals no longer count.
    pub fn of_terminated(before: Option<Self>) -> Self {
        let before = before.unwrap_or_default();
        Self { needed: before.needed.max(TERMINATED_APPROVERS), approved_by: Vec::new(), ..before }
    }

    /// True if a caller cannot release the agent at will, and so may not weaken its hold either.
    pub fn binds(&self, authority: HoldAuthority) -> bool {
        self.needed > 0 || (self.is_cluster_wide && !authority.is_cluster_wide)
    }

    /// Returns the conditions after a later order. Earlier approvals no longer count. The number of
    /// approvers never falls, names yield only to a higher authority, and a tenant changes nothing
    /// that a cluster-wide caller has set.
    pub fn merged(self, later: Option<Self>) -> Self {
        let old = Self { approved_by: Vec::new(), ..self };
        let Some(later) = later.filter(|later| later.is_cluster_wide || !old.is_cluster_wide) else { return old };
        let needed = old.needed.max(later.needed);
        let keeps_names = !old.names.is_empty() && old.is_cluster_wide == later.is_cluster_wide;
        let kept = if keeps_names { old } else { later };
        Self { needed, ..kept }
    }

    /// True if the approvers that a later order asks for would be required afterwards.
    pub fn can_adopt(&self, later: &Self) -> bool {
        let merged = self.clone().merged(Some(later.clone()));
        merged.needed >= later.needed && (later.names.is_empty() || merged.names == later.names)
    }

    /// True if this approver is permitted.
    pub fn counts(&self, approver: KeyedId, authority: HoldAuthority) -> bool {
        if self.names.contains(&approver) {
            return authority.minted_at <= self.keys_until;
        }
        let others = self.approved_by.iter().filter(|other| **other != approver && !self.names.contains(other)).count();
        let is_wanted = !approver.is_none() && self.names.len() + others < usize::from(self.needed);
        (authority.is_cluster_wide || !self.is_cluster_wide) && (is_wanted || self.needed == 0)
    }

    /// Records an approval. Returns the number still missing, which is never 0 after an approver
    /// who is not permitted. A second approval by the same person has no effect.
    pub fn say(&mut self, approver: KeyedId, authority: HoldAuthority) -> u8 {
        if !self.counts(approver, authority) {
            return self.missing().max(1);
        }
        if self.missing() > 0
            && let Err(at) = self.approved_by.binary_search(&approver)
        {
            self.approved_by.insert(at, approver);
        }
        self.missing()
    }

    /// Number of approvers still missing.
    pub fn missing(&self) -> u8 {
        self.needed.saturating_sub(u8::try_from(self.approved_by.len()).unwrap_or(u8::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(byte: u8) -> KeyedId {
        KeyedId([byte; 16])
    }

    fn release(needed: u8, names: &[u8]) -> ReleaseApprovals {
        ReleaseApprovals { needed, names: names.iter().copied().map(id).collect(), ..ReleaseApprovals::default() }
    }

    #[test]
    fn different_words_count_and_only_of_those_who_are_named() {
        let mut any = release(2, &[]);
        let mut named = release(2, &[1, 2]);
        let tenant = HoldAuthority::default();
        assert_eq!([id(1), id(1), KeyedId::NONE, id(9)].map(|who| any.say(who, tenant)), [1, 1, 1, 0]);
        assert_eq!([id(9), id(2), id(2), id(1)].map(|who| named.say(who, tenant)), [2, 1, 1, 0]);
        let ended = ReleaseApprovals::of_terminated(Some(release(3, &[1, 2, 3])));
        assert_eq!((ended.needed, ended.names.len(), ReleaseApprovals::of_terminated(None).needed), (3, 3, 2));
    }

    #[test]
    fn a_terminated_agent_needs_its_only_named_approver_and_somebody_else() {
        let mut ended = ReleaseApprovals::of_terminated(Some(release(1, &[1])));
        assert_eq!([8, 9, 1].map(|who| ended.say(id(who), HoldAuthority::default())), [1, 1, 0]);
    }

    #[test]
    fn conditions_that_would_be_ignored_are_not_adopted() {
        let of_cluster = |release: ReleaseApprovals| ReleaseApprovals { is_cluster_wide: true, ..release };
        assert!(release(2, &[]).can_adopt(&release(1, &[1])) && release(1, &[1]).can_adopt(&release(2, &[])));
        assert!(!release(1, &[1]).can_adopt(&release(2, &[2, 3])));
        assert!(release(1, &[1]).can_adopt(&of_cluster(release(1, &[2]))));
        assert!(!of_cluster(release(0, &[])).can_adopt(&release(2, &[])));
    }
}
