//! Computes the age at which a segment moves to the next tier, from the node's settings and the
//! tenants' own ones.
//!
//! A segment contains records of many tenants and moves as a whole. It therefore stays as long as
//! any of its tenants requires. There is one exception: expired bodies can be dropped only in the
//! warm tier, so the segment moves there at the latest when the first tenant's bodies expire. If
//! the tenants of a segment are unknown, the settings of all tenants count.

use std::collections::BTreeMap;

use nethical_audit::segment::search::key_of;
use nethical_audit_store::{AuditStore, SegmentAge};
use nethical_protocol::settings::tiers::TierAges;
use nethical_protocol::{probe, sometimes};

use crate::audit::storage::AuditStorage;
use crate::rules::view::ControlView;
use crate::runtime::options::Options;

/// A node's ages for the cold and archive tiers, in nanoseconds of log time. `None` disables a
/// tier.
///
/// Both tiers keep a segment's file in the object store only. They differ in what stays on the
/// node: a cold segment keeps its text index, and a segment in the archive tier does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectStoreAges {
    /// Age at which a segment becomes cold.
    pub cold_ns: Option<u64>,
    /// Age at which a segment enters the archive tier.
    pub archive_ns: Option<u64>,
}

impl ObjectStoreAges {
    /// Reads the ages from a node's settings.
    pub fn of(options: &Options) -> Self {
        let enabled_ns = |age_ms: u64| (age_ms > 0).then(|| age_ms.saturating_mul(1_000_000));
        Self {
            cold_ns: enabled_ns(probe::knob("cold.after-ms", options.cold_after_s.saturating_mul(1_000))),
            archive_ns: enabled_ns(probe::knob("archive.after-ms", options.archive_after_s.saturating_mul(1_000))),
        }
    }

    /// Age at which a segment leaves the node's disk, unless its tenants have their own ages.
    /// `None` if both tiers are disabled.
    pub fn offload_ns(self) -> Option<u64> {
        self.cold_ns.into_iter().chain(self.archive_ns).min()
    }

    /// A segment in the object store is in the archive tier if its newest leaf is older than the
    /// returned log time.
    pub fn archive_before_ns(self, now_ns: u64) -> u64 {
        self.archive_ns.map_or(0, |age_ns| now_ns.saturating_sub(age_ns))
    }
}

/// Ages for one tier in nanoseconds of log time, as known to a node at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ages {
    /// Age for tenants without their own setting.
    default_ns: u64,
    /// Ages of tenants with their own settings, by their key in the search index.
    own: BTreeMap<u64, Wanted>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Wanted {
    /// Minimum age before the records may move.
    stay_ns: u64,
    /// Age at which the records must move, whatever other tenants require.
    go_ns: u64,
}

impl Ages {
    /// Ages at which segments leave the hot tier.
    pub fn hot(view: &ControlView, default_ns: u64) -> Self {
        let wanted = view.tenants().map(|tenant| {
            let stay_ns = tenant.tier_ages().hot.map_or(default_ns, |age| age.ns());
            (key_of(tenant.id), stay_ns, tenant.retention().least().ns())
        });
        Self::of(default_ns, wanted)
    }

    /// Ages at which segments leave the nodes' disks.
    pub fn warm(view: &ControlView, default_ns: u64) -> Self {
        let stay_ns = |ages: TierAges| ages.warm.map_or(default_ns, |age| age.ns());
        let wanted = view.tenants().map(|tenant| (key_of(tenant.id), stay_ns(tenant.tier_ages()), u64::MAX));
        Self::of(default_ns, wanted.filter(|_| !probe::planted("tier-ages-ignored")))
    }

    fn of(default_ns: u64, wanted: impl Iterator<Item = (u64, u64, u64)>) -> Self {
        let is_own = |(_, stay_ns, go_ns): &(u64, u64, u64)| *stay_ns != default_ns || *go_ns < default_ns;
        let own = wanted.filter(is_own).map(|(id, stay_ns, go_ns)| (id, Wanted { stay_ns, go_ns })).collect();
        Self { default_ns, own }
    }

    /// Smallest possible age. Younger segments are never due.
    pub fn least_ns(&self) -> u64 {
        self.own.values().map(|own| own.stay_ns.min(own.go_ns)).fold(self.default_ns, u64::min)
    }

    /// Age at which a segment with these tenants must move. `None` means that the tenants are
    /// unknown.
    pub fn due_ns(&self, tenants: Option<&[u64]>) -> u64 {
        let default = Wanted { stay_ns: self.default_ns, go_ns: u64::MAX };
        let wanted: Vec<&Wanted> = match tenants {
            Some(tenants) => tenants.iter().map(|id| self.own.get(id).unwrap_or(&default)).collect(),
            None => self.own.values().chain([&default]).collect(),
        };
        let stay_ns = wanted.iter().map(|wanted| wanted.stay_ns).max().unwrap_or(self.default_ns);
        wanted.iter().map(|wanted| wanted.go_ns).fold(stay_ns, u64::min)
    }

    /// Selects the segments that are due at a log time.
    pub async fn due(
        &self,
        storage: &AuditStorage,
        store: &AuditStore,
        now_ns: u64,
        segments: Vec<SegmentAge>,
    ) -> Vec<SegmentAge> {
        let mut due = Vec::new();
        for segment in segments {
            let age_ns = match self.own.is_empty() {
                true => self.default_ns,
                // An unreadable index counts as unknown tenants.
                false => self.due_ns(
                    store.tenants_in(&storage.reader.index_cache, segment.first).await.ok().flatten().as_deref(),
                ),
            };
            let is_over = |age_ns: u64| segment.last_ns.checked_add(age_ns).is_some_and(|due_ns| due_ns < now_ns);
            if is_over(age_ns) {
                due.push(segment);
            }
            sometimes!(is_over(self.default_ns) && !is_over(age_ns), "a segment stayed because a tenant wants it to");
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ages() -> Ages {
        let wanted = [(1, 10, u64::MAX), (2, u64::MAX, u64::MAX), (3, 50, 20), (4, 30, u64::MAX)];
        Ages::of(30, wanted.into_iter())
    }

    #[test]
    fn a_segment_leaves_the_disk_at_the_age_of_the_first_enabled_tier() {
        let offload_ns = |cold_ns, archive_ns| ObjectStoreAges { cold_ns, archive_ns }.offload_ns();
        assert_eq!(offload_ns(Some(30), Some(400)), Some(30));
        assert_eq!(offload_ns(Some(30), None), Some(30));
        assert_eq!(offload_ns(None, Some(400)), Some(400));
        assert_eq!(offload_ns(None, None), None);
    }

    #[test]
    fn segments_stay_cold_if_the_archive_tier_is_disabled() {
        let ages = ObjectStoreAges { cold_ns: Some(30), archive_ns: Some(400) };
        assert_eq!(ages.archive_before_ns(1_000), 600);
        assert_eq!(ObjectStoreAges { archive_ns: None, ..ages }.archive_before_ns(1_000), 0);
    }

    #[test]
    fn a_segment_waits_for_the_tenant_that_wants_its_records_to_stay_longest() {
        let ages = ages();
        assert_eq!(ages.due_ns(Some(&[1])), 10);
        assert_eq!(ages.due_ns(Some(&[1, 4])), 30, "one that has said nothing has the node's");
        assert_eq!(ages.due_ns(Some(&[1, 9])), 30, "and so has one that is not known yet");
        assert_eq!(ages.due_ns(Some(&[1, 2])), u64::MAX);
        assert_eq!(ages.due_ns(Some(&[])), 30, "records of no tenant");
    }

    #[test]
    fn and_for_no_longer_than_the_one_whose_bodies_expire_first() {
        let ages = ages();
        assert_eq!(ages.due_ns(Some(&[3])), 20);
        assert_eq!(ages.due_ns(Some(&[2, 3])), 20);
        assert_eq!(ages.due_ns(None), 20, "of all tenants, where nobody knows");
        assert_eq!(ages.least_ns(), 10);
    }

    #[test]
    fn where_nobody_has_said_anything_the_nodes_setting_is_all_there_is() {
        let ages = Ages::of(30, [(1, 30, u64::MAX), (2, 30, 30)].into_iter());
        assert!(ages.own.is_empty());
        assert_eq!((ages.least_ns(), ages.due_ns(None), ages.due_ns(Some(&[1, 2]))), (30, 30, 30));
    }
}
