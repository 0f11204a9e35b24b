//! Policy bundles of tenants: the stored ones, the active one and the one before it.
//!
//! A tenant's administrators cause these events, so each replaces one rule as a whole, and
//! compaction drops the superseded ones.
//!
//! The bundle that decides about an action is the one that was active at the control revision that
//! its partition had applied. A leaf has that revision, and so names the bundle. An actor passes
//! [`ActiveTenantBundle::until`] in its command, and apply refuses the command as stale after a later change.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use nethical_env::block_in_place;
use nethical_policy::{Bundle, digest_of};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::{TENANT_BUNDLES_MAX, TENANT_POLICY_BYTES_MAX};

use super::policies::BundleDigest;
use super::{ControlState, EventV1, check_tenant, invalid};

/// Activations of one tenant that a node keeps for explaining older decisions.
const ACTIVATIONS_KEPT_MAX: usize = 16;

/// A requested change of a tenant's bundles.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum BundleChangeV1 {
    /// Store and activate a bundle with this text.
    Put(String),
    /// Store a bundle with this text.
    Store(String),
    /// Activate a stored bundle.
    Activate(BundleDigest),
    /// Return to the state before the latest activation, which may be one without a bundle.
    Rollback,
    /// Remove a stored bundle.
    Remove(BundleDigest),
    /// Leave the tenant without a bundle in force.
    Deactivate,
}

/// A change of a tenant's bundles, as the leader of the control group has validated it.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TenantPolicyCommandV1 {
    /// Name of the tenant.
    pub tenant: String,
    /// Its keyed id.
    pub id: KeyedId,
    /// The change.
    pub change: BundleChangeV1,
}

/// An event about a tenant's bundles. Frozen per version.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TenantPolicyEventV1 {
    /// Name of the tenant.
    pub tenant: String,
    /// Its keyed id. After a compaction, the event that sets the tenant may come later.
    pub id: KeyedId,
    /// What happened.
    pub what: BundleEventV1,
}

/// What happened to a tenant's bundles.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum BundleEventV1 {
    /// A bundle was stored under this digest, with this text.
    Stored(BundleDigest, String),
    /// A bundle was removed.
    Removed(BundleDigest),
    /// Another bundle came into force, or none.
    Activated {
        /// The bundle in force from now on.
        active: Option<BundleDigest>,
        /// The bundle to which a rollback returns.
        previous: Option<BundleDigest>,
        /// Revision of the activation before this one; 0 if there was none. It shows a node that
        /// compaction has dropped an activation.
        follows: ControlRevision,
    },
}

impl TenantPolicyEventV1 {
    /// Describes the event for readers of the audit trail. The text must never change.
    pub(super) fn describe(&self) -> String {
        let policy = |digest: &BundleDigest| format!("policy {} of {}", hex::encode(&digest[..6]), self.tenant);
        match &self.what {
            BundleEventV1::Stored(digest, _) => format!("{} stored", policy(digest)),
            BundleEventV1::Removed(digest) => format!("{} removed", policy(digest)),
            BundleEventV1::Activated { active: Some(digest), .. } => format!("{} activated", policy(digest)),
            BundleEventV1::Activated { active: None, .. } => format!("policy of {} ended", self.tenant),
        }
    }
}

/// A bundle that a tenant has stored.
#[derive(Debug)]
pub struct TenantBundle {
    /// Text of the bundle.
    pub text: String,
    /// Revision that stored it.
    pub stored: ControlRevision,
    parsed: OnceLock<Result<Arc<Bundle>, String>>,
}

impl TenantBundle {
    /// The bundle, ready for evaluation. It is parsed at its first use, so that a node spends
    /// neither time nor memory on tenants that do not act there.
    ///
    /// # Errors
    /// `invalid-policy` if this release cannot read what an older one accepted.
    pub fn parsed(&self) -> Result<Arc<Bundle>, Problem> {
        let parse = || Bundle::compile(&self.text).map(|bundle| Arc::new(bundle.for_tenant()));
        let parsed = match self.parsed.get() {
            Some(parsed) => parsed,
            None => block_in_place(|| self.parsed.get_or_init(|| parse().map_err(|error| error.to_string()))),
        };
        parsed.clone().map_err(|why| Problem::new(Code::InvalidPolicy, format!("the tenant's bundle: {why}")))
    }
}

/// One activation in a tenant's history.
#[derive(Debug, Clone)]
struct Activation {
    revision: ControlRevision,
    follows: ControlRevision,
    digest: Option<BundleDigest>,
    bundle: Option<Arc<TenantBundle>>,
}

/// All bundles of one tenant.
#[derive(Debug, Clone, Default)]
pub struct TenantBundles {
    kept: BTreeMap<BundleDigest, Arc<TenantBundle>>,
    /// The latest activations, oldest first.
    history: Vec<Activation>,
    previous: Option<BundleDigest>,
}

/// A tenant's bundle at one control revision.
#[derive(Debug)]
pub struct ActiveTenantBundle {
    /// The bundle. `None` if the tenant had none.
    pub bundle: Option<Arc<TenantBundle>>,
    /// Last known revision at which this holds.
    pub until: ControlRevision,
}

impl ActiveTenantBundle {
    /// [`TenantBundle::parsed`], if there is a bundle.
    pub fn parsed(&self) -> Result<Option<Arc<Bundle>>, Problem> {
        self.bundle.as_ref().map(|bundle| bundle.parsed()).transpose()
    }
}

impl TenantBundles {
    fn of(state: &ControlState, tenant: &str) -> Self {
        let mut bundles = Self::default();
        for revised in state.events() {
            if let EventV1::TenantPolicy(event) = &revised.event
                && event.tenant == tenant
            {
                bundles.fold(revised.revision, &event.what);
            }
        }
        bundles
    }

    /// Applies one more event of this tenant.
    pub(super) fn fold(&mut self, revision: ControlRevision, event: &BundleEventV1) {
        match event {
            BundleEventV1::Stored(digest, text) => {
                let bundle = TenantBundle { text: text.clone(), stored: revision, parsed: OnceLock::new() };
                self.kept.insert(*digest, Arc::new(bundle));
            }
            BundleEventV1::Removed(digest) => {
                self.kept.remove(digest);
            }
            BundleEventV1::Activated { active, previous, follows } => {
                let bundle = active.and_then(|digest| self.kept.get(&digest).cloned());
                self.history.push(Activation { revision, follows: *follows, digest: *active, bundle });
                self.previous = *previous;
                if self.history.len() > ACTIVATIONS_KEPT_MAX {
                    self.history.remove(0);
                }
            }
        }
    }

    /// The bundle in force at a revision, for a node that has all events through `known`. `None` if
    /// it cannot tell.
    pub(super) fn at(&self, revision: ControlRevision, known: ControlRevision) -> Option<ActiveTenantBundle> {
        let (before, after) = self.history.split_at(self.history.partition_point(|one| one.revision <= revision));
        let last = before.last();
        let next = after.first();
        let since = last.map_or(ControlRevision(0), |last| last.revision);
        let has_gap = next.is_some_and(|next| next.follows != since);
        let lacks_text = last.is_some_and(|last| last.digest.is_some() && last.bundle.is_none());
        let until = next.map_or(known, |next| ControlRevision(next.revision.0.saturating_sub(1)));
        let bundle = last.and_then(|last| last.bundle.clone());
        (revision <= known && !has_gap && !lacks_text).then_some(ActiveTenantBundle { bundle, until })
    }

    /// The active bundle, and the revision that activated it.
    pub fn active(&self) -> Option<(BundleDigest, ControlRevision)> {
        self.history.last().and_then(|last| Some((last.digest?, last.revision)))
    }

    /// The bundle to which a rollback returns.
    pub fn previous(&self) -> Option<BundleDigest> {
        self.previous
    }

    /// All stored bundles, ordered by digest.
    pub fn all(&self) -> impl Iterator<Item = (&BundleDigest, &Arc<TenantBundle>)> {
        self.kept.iter()
    }

    /// A stored bundle.
    ///
    /// # Errors
    /// `not-found`.
    pub fn get(&self, digest: &BundleDigest) -> Result<&Arc<TenantBundle>, Problem> {
        let missing = || Problem::new(Code::NotFound, format!("the tenant keeps no bundle {}", hex::encode(digest)));
        self.kept.get(digest).ok_or_else(missing)
    }

    fn is_needed(&self, digest: &BundleDigest) -> bool {
        [self.active().map(|(active, _)| active), self.previous].contains(&Some(*digest))
    }

    /// Events that store a text, and evict the oldest bundle that is not needed if there are too many.
    fn store(&self, text: &str) -> Result<Vec<BundleEventV1>, Problem> {
        check_size(text)?;
        let digest = digest_of(text);
        if self.kept.contains_key(&digest) {
            return Ok(Vec::new());
        }
        let unneeded = self.kept.iter().filter(|(digest, _)| !self.is_needed(digest));
        let oldest = unneeded.min_by_key(|(_, kept)| kept.stored).filter(|_| self.kept.len() >= TENANT_BUNDLES_MAX);
        let mut events = vec![BundleEventV1::Stored(digest, text.to_owned())];
        events.extend(oldest.map(|(digest, _)| BundleEventV1::Removed(*digest)));
        Ok(events)
    }

    /// The event that puts a bundle in force, or none. There is no event if that is so already.
    fn activate(&self, active: Option<BundleDigest>) -> Option<BundleEventV1> {
        let previous = self.active().map(|(digest, _)| digest);
        let follows = self.history.last().map_or(ControlRevision(0), |last| last.revision);
        (active != previous).then_some(BundleEventV1::Activated { active, previous, follows })
    }

    fn events(&self, change: &BundleChangeV1) -> Result<Vec<BundleEventV1>, Problem> {
        Ok(match change {
            BundleChangeV1::Put(text) => {
                self.store(text)?.into_iter().chain(self.activate(Some(digest_of(text)))).collect()
            }
            BundleChangeV1::Store(text) => self.store(text)?,
            BundleChangeV1::Activate(digest) => {
                self.get(digest)?;
                self.activate(Some(*digest)).into_iter().collect()
            }
            BundleChangeV1::Deactivate => self.activate(None).into_iter().collect(),
            BundleChangeV1::Rollback => {
                vec![self.activate(self.previous).ok_or_else(|| invalid("the tenant never had a bundle in force"))?]
            }
            BundleChangeV1::Remove(digest) if self.is_needed(digest) => {
                return Err(invalid("the bundle is needed (active or previous); only others are removed"));
            }
            BundleChangeV1::Remove(digest) => {
                self.get(digest)?;
                vec![BundleEventV1::Removed(*digest)]
            }
        })
    }
}

/// Refuses a text that is too long for a tenant's bundle.
///
/// # Errors
/// `too-large`.
pub fn check_size(text: &str) -> Result<(), Problem> {
    nethical_protocol::api::check_bytes("a tenant's bundle", text, TENANT_POLICY_BYTES_MAX)
}

/// Events for a change, in order. Empty if nothing has to change.
pub(super) fn events(state: &ControlState, command: &TenantPolicyCommandV1) -> Result<Vec<EventV1>, Problem> {
    check_tenant(state, &command.tenant)?;
    let events = TenantBundles::of(state, &command.tenant).events(&command.change)?;
    Ok(events.into_iter().map(|what| event(&command.tenant, command.id, what)).collect())
}

/// Events that follow the end of a tenant: its bundles go.
pub(super) fn cleanup_events(state: &ControlState, tenant: &str, id: KeyedId) -> Vec<EventV1> {
    let bundles = TenantBundles::of(state, tenant);
    let removed = bundles.kept.keys().map(|digest| BundleEventV1::Removed(*digest));
    bundles.activate(None).into_iter().chain(removed).map(|what| event(tenant, id, what)).collect()
}

fn event(tenant: &str, id: KeyedId, what: BundleEventV1) -> EventV1 {
    EventV1::TenantPolicy(TenantPolicyEventV1 { tenant: tenant.to_owned(), id, what })
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::TenantSpec;

    use super::*;
    use crate::rules::signing_keys::EventPosition;
    use crate::rules::{ChangeResult, ChangeV1, ControlCommandV1};

    fn submit(state: &mut ControlState, change: ControlCommandV1) -> ChangeResult {
        state.apply(&ChangeV1 { now_ns: 1, by: String::new(), change }, EventPosition::default())
    }

    /// A state with tenant `t` at revision 1.
    fn with_tenant() -> ControlState {
        let mut state = ControlState::default();
        submit(&mut state, ControlCommandV1::PutTenant { spec: TenantSpec::named("t"), wrapped_key: vec![1] });
        state
    }

    /// Makes a change for tenant `t`. Returns the code of its refusal.
    fn change(state: &mut ControlState, change: BundleChangeV1) -> Option<Code> {
        let command = TenantPolicyCommandV1 { tenant: "t".into(), id: KeyedId([1; 16]), change };
        match submit(state, ControlCommandV1::TenantPolicy(command)) {
            ChangeResult::Refused(problem) => Some(problem.code),
            _ => None,
        }
    }

    /// The text in force at a revision, and until when; `None` if that is not known.
    fn text_at(state: &ControlState, revision: u64) -> Option<(String, u64)> {
        let found = TenantBundles::of(state, "t").at(ControlRevision(revision), state.revision())?;
        Some((found.bundle.map(|bundle| bundle.text.clone()).unwrap_or_default(), found.until.0))
    }

    #[test]
    fn each_revision_has_one_bundle_and_a_rollback_of_the_first_leaves_none() {
        let mut state = with_tenant();
        assert_eq!(change(&mut state, BundleChangeV1::Rollback), Some(Code::InvalidChange));
        for step in [BundleChangeV1::Put("a".into()), BundleChangeV1::Rollback, BundleChangeV1::Rollback] {
            assert_eq!(change(&mut state, step), None);
        }
        let known = |text: &str, until: u64| Some((text.to_owned(), until));
        let texts = [2, 3, 4, 5, 6].map(|revision| text_at(&state, revision));
        assert_eq!(texts, [known("", 2), known("a", 3), known("", 4), known("a", 5), None]);
        assert_eq!(change(&mut state, BundleChangeV1::Remove(digest_of("a"))), Some(Code::InvalidChange));
        assert_eq!(change(&mut state, BundleChangeV1::Activate(digest_of("b"))), Some(Code::NotFound));
        assert!(TenantBundles::of(&state, "u").active().is_none() && !state.has_had_policy());
    }

    #[test]
    fn a_tenant_keeps_a_bounded_history_and_what_is_dropped_is_not_guessed() {
        let mut state = with_tenant();
        let large = "x".repeat(TENANT_POLICY_BYTES_MAX + 1);
        assert_eq!(change(&mut state, BundleChangeV1::Store(large)), Some(Code::TooLarge));
        for number in 0..100 {
            assert_eq!(change(&mut state, BundleChangeV1::Put(number.to_string())), None);
        }
        let latest = state.revision();
        state.compact(latest, 0);
        assert_eq!(state.events().len(), 1 + TENANT_BUNDLES_MAX + 1);
        assert_eq!((text_at(&state, latest.0), text_at(&state, latest.0 - 1)), (Some(("99".into(), latest.0)), None));
        assert_eq!(change(&mut state, BundleChangeV1::Rollback), None);
        assert_eq!(text_at(&state, latest.0 + 1), Some(("98".into(), latest.0 + 1)));
    }
}
