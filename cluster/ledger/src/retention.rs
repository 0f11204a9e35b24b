//! Retention of audit bodies. This module determines which bodies have expired and which may be
//! deleted from disk, based on the tenant's retention periods, its legal holds and log time.
//!
//! Each body belongs to a *retention class*, which is determined by its leaf
//! (`nethical_audit::retention`). A body's age is measured from the log time of its leaf. The body
//! expires when its age exceeds the retention period of its class, unless a legal hold protects it.
//! Log time never decreases, and an expired body stays expired even if the retention period is
//! later extended.
//!
//! An expired body may be deleted after a grace period of [`grace_ns`]. During the grace period, a
//! new legal hold can still protect the body. Afterwards, no hold can. A body that one replica has
//! deleted is therefore permanently expired on all replicas, however far they lag behind.
//!
//! This module is pure and neither reads nor deletes bodies.

use std::collections::BTreeMap;

use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::RETENTION_GRACE_S;
use nethical_protocol::settings::retention::{Age, LegalHoldUpdate, LegalScope, RetentionAges, RetentionClass};
use nethical_protocol::{probe, sometimes};

const CLASS_COUNT: usize = RetentionClass::ALL.len();

/// The attributes of an audit body that determine how long it is retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BodyMetadata {
    /// The tenant of the audit record.
    pub tenant: KeyedId,
    /// The agent of the audit record.
    pub agent: KeyedId,
    /// The person whom the body concerns. This is usually `None`, and always `None` for a body that
    /// has been deleted.
    pub person: Option<KeyedId>,
    /// The user of the audit record, or [`KeyedId::NONE`].
    pub user: KeyedId,
    /// The retention class of the audit record.
    pub class: RetentionClass,
    /// Log time of the audit record, in nanoseconds since the Unix epoch.
    pub at_ns: u64,
}

/// Returns the grace period between the expiry of a body and its earliest deletion, in nanoseconds
/// of log time.
pub fn grace_ns() -> u64 {
    probe::knob("retention.grace-s", RETENTION_GRACE_S).saturating_mul(1_000_000_000)
}

/// A tenant's retention periods. Also records which bodies had already expired under the tenant's
/// previous periods, so that extending a period does not make those bodies readable again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct TenantRetention {
    pub(crate) ages: RetentionAges,
    /// Log time from which the current periods apply.
    pub(crate) since_ns: u64,
    /// For each retention class, bodies older than this time had already expired at `since_ns`.
    pub(crate) expiry_cutoffs_ns: [u64; CLASS_COUNT],
    /// For each retention class, bodies older than this time were already eligible for deletion at
    /// `since_ns`.
    pub(crate) drop_cutoffs_ns: [u64; CLASS_COUNT],
}

impl TenantRetention {
    /// Returns the cutoff time before which bodies of this class have expired at `now_ns`.
    fn expired_before(&self, class: RetentionClass, now_ns: u64) -> u64 {
        self.expiry_cutoffs_ns[class as usize].max(cutoff_ns(now_ns, self.ages.for_class(class)))
    }

    /// Returns the cutoff time before which bodies of this class may be deleted at `now_ns`, unless
    /// a legal hold protects them.
    fn dropped_before(&self, class: RetentionClass, now_ns: u64) -> u64 {
        let earlier_ns = now_ns.saturating_sub(grace_ns());
        // Bodies that had expired under the previous periods get a grace period too.
        let inherited_cutoff_ns = if self.since_ns <= earlier_ns { self.expiry_cutoffs_ns[class as usize] } else { 0 };
        self.drop_cutoffs_ns[class as usize]
            .max(inherited_cutoff_ns)
            .max(cutoff_ns(earlier_ns, self.ages.for_class(class)))
    }

    /// Returns the state after switching to the periods `ages` at `now_ns`. It keeps the cutoffs
    /// that the current periods have reached.
    fn with_ages(&self, ages: RetentionAges, now_ns: u64) -> Self {
        sometimes!(ages.shortest().ns() > self.ages.shortest().ns(), "a retention period was extended");
        let cutoffs = |cutoff_of: fn(&Self, RetentionClass, u64) -> u64| {
            RetentionClass::ALL.map(|class| cutoff_of(self, class, now_ns))
        };
        Self {
            ages,
            since_ns: now_ns,
            expiry_cutoffs_ns: cutoffs(Self::expired_before),
            drop_cutoffs_ns: cutoffs(Self::dropped_before),
        }
    }
}

/// Returns the oldest timestamp that is still within the retention period `age` at `now_ns`.
fn cutoff_ns(now_ns: u64, age: Age) -> u64 {
    now_ns.checked_sub(age.ns()).map_or(0, |last_ns| last_ns.saturating_add(1))
}

/// A legal hold, with the log times at which this partition applied and lifted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LegalHold {
    /// Scope of the hold.
    pub definition: LegalHoldUpdate,
    /// Log time at which this partition applied the hold.
    pub since_ns: u64,
    /// Log time at which this partition lifted the hold, or `u64::MAX` while the hold is active.
    pub until_ns: u64,
    /// For each retention class, bodies older than this time were already eligible for deletion
    /// when the hold was placed. The hold does not protect those bodies.
    pub(crate) drop_cutoffs_ns: [u64; CLASS_COUNT],
}

impl LegalHold {
    /// Returns `true` if the hold has not been lifted.
    pub fn is_active(&self) -> bool {
        self.until_ns == u64::MAX
    }

    /// Returns `true` if this hold may take over the protection of bodies from the hold `earlier`.
    /// The scopes of the two holds must be able to overlap. This hold must also have been placed
    /// less than one grace period after `earlier` was lifted.
    fn may_continue(&self, earlier: &Self) -> bool {
        let may_overlap = match (self.definition.scope, earlier.definition.scope) {
            (LegalScope::Agent(agent), LegalScope::Agent(other)) => agent == other,
            _ => true,
        };
        let is_in_time = self.since_ns < earlier.until_ns.saturating_add(grace_ns());
        self.definition.tenant == earlier.definition.tenant && may_overlap && is_in_time
    }

    fn covers(&self, body: &BodyMetadata) -> bool {
        let LegalHoldUpdate { scope, from_ns, to_ns, .. } = self.definition;
        let is_in_period = from_ns <= body.at_ns && (to_ns == 0 || body.at_ns < to_ns);
        is_in_period
            && match scope {
                LegalScope::Tenant => true,
                LegalScope::Agent(agent) => body.agent == agent,
                LegalScope::Person(person, user) => body.person == Some(person) || body.user == user,
            }
    }
}

/// The retention periods and legal holds of all tenants, as applied by this partition.
///
/// This takes about 120 bytes per tenant with custom periods, and 130 bytes per hold. A lifted hold
/// stays in the table for as long as a later hold may take over the protection of its bodies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Retention {
    pub(crate) tenants: BTreeMap<KeyedId, TenantRetention>,
    /// Legal holds, keyed by tenant and by the control revision that placed them.
    pub(crate) holds: BTreeMap<(KeyedId, ControlRevision), LegalHold>,
}

impl Retention {
    /// Returns the retention periods of a tenant.
    pub fn ages(&self, tenant: KeyedId) -> RetentionAges {
        self.of_tenant(tenant).ages
    }

    /// Returns `true` if the body has expired and must no longer be read.
    pub fn is_expired(&self, body: &BodyMetadata, now_ns: u64) -> bool {
        let is_past_cutoff = body.at_ns < self.of_tenant(body.tenant).expired_before(body.class, now_ns);
        is_past_cutoff && self.protected_until(body).is_none_or(|until_ns| until_ns <= now_ns)
    }

    /// Returns `true` if the body may be deleted, because it has expired and no later legal hold
    /// can protect it.
    pub fn may_drop(&self, body: &BodyMetadata, now_ns: u64) -> bool {
        self.is_past_retention(body.tenant, body.class, body.at_ns, now_ns)
            && self.protected_until(body).is_none_or(|until_ns| until_ns.saturating_add(grace_ns()) <= now_ns)
    }

    /// Returns `true` if a body written at `at_ns` may be deleted, ignoring legal holds.
    pub fn is_past_retention(&self, tenant: KeyedId, class: RetentionClass, at_ns: u64, now_ns: u64) -> bool {
        at_ns < self.of_tenant(tenant).dropped_before(class, now_ns)
    }

    /// Returns a value that changes whenever a retention period or a legal hold changes.
    pub fn fingerprint(&self) -> u64 {
        let ages = self.tenants.values().map(|ages| ages.since_ns);
        let holds = self.holds.values().flat_map(|hold| [hold.since_ns, hold.until_ns]);
        ages.chain(holds).fold(self.holds.len() as u64, u64::wrapping_add)
    }

    /// Returns a value that changes whenever a retention period changes.
    pub fn periods_fingerprint(&self) -> u64 {
        self.tenants.values().map(|ages| ages.since_ns).fold(0, u64::wrapping_add)
    }

    /// Returns the time until which legal holds protect a body. A later hold extends the protection
    /// if it was placed less than one grace period after the earlier hold was lifted. Returns
    /// `None` if no hold has ever protected the body.
    fn protected_until(&self, body: &BodyMetadata) -> Option<u64> {
        let tenant_range = (body.tenant, ControlRevision(0))..=(body.tenant, ControlRevision(u64::MAX));
        let covering = self.holds.range(tenant_range).map(|(_, hold)| hold).filter(|hold| hold.covers(body));
        covering.fold(None, |protected_until_ns, hold| {
            let was_still_stored = body.at_ns >= hold.drop_cutoffs_ns[body.class as usize]
                || protected_until_ns.is_some_and(|until_ns: u64| hold.since_ns < until_ns.saturating_add(grace_ns()));
            if was_still_stored { protected_until_ns.max(Some(hold.until_ns)) } else { protected_until_ns }
        })
    }

    fn of_tenant(&self, tenant: KeyedId) -> TenantRetention {
        self.tenants.get(&tenant).copied().unwrap_or_default()
    }

    pub(crate) fn set(&mut self, tenant: KeyedId, ages: RetentionAges, now_ns: u64) {
        let current = self.of_tenant(tenant);
        if current.ages != ages {
            self.tenants.insert(tenant, current.with_ages(ages, now_ns));
        }
    }

    /// Adjusts all timestamps when log time is set back from `wrong_ns` to `now_ns`. Existing
    /// bodies that had expired at `wrong_ns` stay expired, because replicas may already have
    /// deleted them.
    pub(crate) fn rewind(&mut self, tenants: impl Iterator<Item = KeyedId>, wrong_ns: u64, now_ns: u64) {
        let clamp = |times: [u64; CLASS_COUNT]| times.map(|at_ns| at_ns.min(now_ns));
        for tenant in tenants {
            self.tenants.entry(tenant).or_default();
        }
        for current in self.tenants.values_mut() {
            let TenantRetention { ages, expiry_cutoffs_ns, drop_cutoffs_ns, .. } =
                current.with_ages(current.ages, wrong_ns);
            *current = TenantRetention {
                ages,
                since_ns: now_ns,
                expiry_cutoffs_ns: clamp(expiry_cutoffs_ns),
                drop_cutoffs_ns: clamp(drop_cutoffs_ns),
            };
        }
        for hold in self.holds.values_mut() {
            hold.since_ns = hold.since_ns.min(now_ns);
            hold.drop_cutoffs_ns = clamp(hold.drop_cutoffs_ns);
            if !hold.is_active() {
                hold.until_ns = hold.until_ns.min(now_ns);
            }
        }
    }

    /// Takes over what `newest`, the same partition's state at log time `newest_ns`, has expired
    /// and protected, because replicas have deleted bodies accordingly. The retention periods stay
    /// as they are. Both states must have the same active legal holds.
    pub(crate) fn adopt(&mut self, newest: &Self, newest_ns: u64, now_ns: u64) {
        for tenant in newest.tenants.keys() {
            self.tenants.entry(*tenant).or_default();
        }
        // This state's own cutoffs are discarded. They assume that the periods of the restore point
        // applied until now, although `newest` may have extended them in the meantime.
        let clamp = |times: [u64; CLASS_COUNT]| times.map(|at_ns| at_ns.min(now_ns));
        for (tenant, current) in &mut self.tenants {
            let TenantRetention { ages, expiry_cutoffs_ns, drop_cutoffs_ns, .. } =
                newest.of_tenant(*tenant).with_ages(current.ages, newest_ns);
            *current = TenantRetention {
                ages,
                since_ns: now_ns,
                expiry_cutoffs_ns: clamp(expiry_cutoffs_ns),
                drop_cutoffs_ns: clamp(drop_cutoffs_ns),
            };
        }

        // The ids of the holds differ between the two states, so holds are matched by content.
        self.holds.retain(|_, hold| {
            // The same definition may have been placed and lifted several times.
            let is_same = |other: &&LegalHold| {
                other.definition == hold.definition
                    && other.is_active() == hold.is_active()
                    && (hold.is_active() || other.since_ns == hold.since_ns)
            };
            let Some(other) = newest.holds.values().find(is_same) else { return hold.is_active() };
            *hold = *other;
            true
        });
    }

    /// Places a legal hold, which protects only the bodies that cannot have been deleted yet.
    pub(crate) fn place_hold(&mut self, id: ControlRevision, definition: LegalHoldUpdate, now_ns: u64) {
        let ages = self.of_tenant(definition.tenant);
        let drop_cutoffs_ns = RetentionClass::ALL.map(|class| ages.dropped_before(class, now_ns));
        self.holds.insert(
            (definition.tenant, id),
            LegalHold { definition, since_ns: now_ns, until_ns: u64::MAX, drop_cutoffs_ns },
        );
        self.prune_lifted_holds(now_ns);
    }

    /// Discards the lifted holds that no longer affect any body.
    fn prune_lifted_holds(&mut self, now_ns: u64) {
        // The newest hold comes first, because an older one is needed only if a retained hold may
        // continue its protection.
        for (key, hold) in std::mem::take(&mut self.holds).into_iter().rev() {
            let is_live = hold.until_ns.saturating_add(grace_ns()) > now_ns;
            if is_live || self.holds.values().any(|later| later.may_continue(&hold)) {
                self.holds.insert(key, hold);
            }
        }
    }

    pub(crate) fn lift_hold(&mut self, id: ControlRevision, now_ns: u64) {
        let active = self.holds.iter_mut().find(|((_, hold_id), hold)| *hold_id == id && hold.is_active());
        if let Some((_, hold)) = active {
            hold.until_ns = now_ns;
        }
    }
}

#[cfg(test)]
mod tests;
