//! The undo log, which stores earlier values of policies, limits and tenant settings.
//!
//! The change log cannot provide these values, because compaction may truncate it within seconds.
//! Each change therefore adds an undo record, which contains the time of the change and the value
//! that it replaces (its *before image*). To find an item's value at 10:00, for example, take the
//! before image from the item's first change after 10:00. Only the control group stores this log,
//! and only [`crate::revert`] reads it.
//!
//! Records expire after [`UNDO_AGE_S`] seconds. If the log exceeds [`UNDO_BYTES_MAX`], the oldest
//! records of the tenant that uses the most space are evicted, so a busy tenant cannot evict the
//! records of a quieter tenant.

use std::collections::{BTreeMap, VecDeque};

use nethical_protocol::control::{LimitSpec, TenantSpec};
use nethical_protocol::limits::{UNDO_AGE_S, UNDO_BYTES_MAX};
use nethical_protocol::settings::quarantine::QuarantineRule;

use super::policies::BundleDigest;
use super::table::Table;
use super::tenant_policies::BundleEventV1;
use super::{ControlState, EventV1};
use crate::runtime::cbor::encoded_bytes;

const AGE_NS: u64 = UNDO_AGE_S * 1_000_000_000;
/// Placeholder for the `until_ns` of a change that was made without a reliable clock. It is
/// replaced when a later change has a reliable timestamp.
const OPEN_END: u64 = u64::MAX;

/// A configuration item and the value that it had before a change.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum PreviousValueV1 {
    /// The tenant did not exist.
    Created,
    /// The change deleted the tenant.
    Deleted,
    /// Marks that the undo log was full and evicted some of the tenant's records. The timestamp is
    /// that of the newest evicted record.
    Dropped,
    /// The tenant's settings.
    Settings(Box<TenantSpec>),
    /// A limit's id and its previous definition, or `None` if the limit did not exist.
    Limit(String, Option<Box<LimitSpec>>),
    /// The automatic quarantine rules.
    Quarantine(Vec<QuarantineRule>),
    /// The tenant's active bundle, if it had one.
    TenantPolicy(Option<BundleDigest>),
    /// The cluster's active bundle.
    ClusterPolicy(BundleDigest),
}

impl PreviousValueV1 {
    /// Returns the value that `event` replaces. This must be called before the event is appended.
    /// Returns `None` for events that cannot be reverted.
    pub(super) fn of(state: &ControlState, event: &EventV1) -> Option<Self> {
        Some(match event {
            EventV1::Tenant { spec, .. } => state
                .stored_tenant(&spec.tenant)
                .map_or(Self::Created, |old| Self::Settings(Box::new(old.spec.clone()))),
            EventV1::TenantEnded(_) => Self::Deleted,
            EventV1::Limit { number, spec: LimitSpec { id, .. } } | EventV1::LimitRemoved { number, id, .. } => {
                let old = state.limit(*number).map(|old| LimitSpec { offsets: Vec::new(), ..LimitSpec::clone(old) });
                Self::Limit(id.clone(), old.map(Box::new))
            }
            EventV1::Quarantine(spec) => Self::Quarantine(state.quarantine().of(&spec.tenant).to_vec()),
            EventV1::TenantPolicy(changed) => match changed.what {
                BundleEventV1::Activated { previous, .. } => Self::TenantPolicy(previous),
                BundleEventV1::Stored(..) | BundleEventV1::Removed(_) => return None,
            },
            EventV1::Policy { .. } | EventV1::PolicyActivated { .. } => Self::ClusterPolicy(state.store().active()?),
            _ => return None,
        })
    }

    /// Returns a key that identifies the item within its tenant. The key is empty if the record
    /// applies to the tenant as a whole.
    fn key(&self) -> String {
        match self {
            Self::Created | Self::Deleted | Self::Dropped => String::new(),
            Self::Settings(_) => "settings".to_owned(),
            Self::Limit(id, _) => format!("limit {id}"),
            Self::Quarantine(_) => "quarantine".to_owned(),
            Self::TenantPolicy(_) | Self::ClusterPolicy(_) => "policy".to_owned(),
        }
    }
}

/// The undo record of one change.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct UndoV1 {
    /// The tenant that owns the changed item, or empty for a cluster-wide item.
    pub tenant: String,
    /// Earliest possible time of the change, in nanoseconds since the Unix epoch.
    pub from_ns: u64,
    /// Latest possible time of the change. It differs from `from_ns` only if the control group's
    /// leader had no reliable clock.
    pub until_ns: u64,
    /// The value that the change replaced.
    pub before: PreviousValueV1,
}

impl UndoV1 {
    /// Returns the cursor that makes [`UndoLog::since`] resume after this record.
    pub fn cursor(&self) -> String {
        // A newline is a safe separator, because names cannot contain control characters.
        format!("{}\n{}", self.tenant, self.before.key())
    }

    /// Returns the record's encoded size with the longest possible timestamps. The real timestamps
    /// can change while the record is stored, and so can the length of their encoding.
    fn counted_bytes(&self) -> u64 {
        encoded_bytes(&Self { from_ns: u64::MAX, until_ns: u64::MAX, ..self.clone() }) as u64
    }
}

/// The records of one tenant, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct TenantLog {
    records: VecDeque<UndoV1>,
    /// Total encoded size of the records in bytes.
    bytes: u64,
    /// Time of the newest record that was dropped.
    dropped_ns: u64,
}

impl TenantLog {
    /// Returns the time from which the age of the oldest record, or else of the empty log, counts.
    fn oldest_ns(&self) -> u64 {
        self.records.front().map_or(self.dropped_ns, |record| record.until_ns)
    }

    fn drop_oldest(&mut self) {
        if let Some(oldest) = self.records.pop_front() {
            self.bytes -= oldest.counted_bytes();
            let at_ns = if oldest.until_ns == OPEN_END { oldest.from_ns } else { oldest.until_ns };
            self.dropped_ns = self.dropped_ns.max(at_ns);
        }
    }

    /// Returns the first change to each item after `at_ns`, sorted by key. If the tenant cannot be
    /// reverted to that time, returns a single `Created`, `Deleted` or `Dropped` record that gives
    /// the reason.
    fn since(&self, tenant: &str, at_ns: u64) -> Vec<UndoV1> {
        let later = self.records.iter().filter(|record| record.until_ns > at_ns);
        let mut first = BTreeMap::new();
        for record in later {
            match record.before {
                // The tenant was created without a reliable clock, so it may already have existed
                // at `at_ns`. Assume that it did, and revert only the changes made after its
                // creation.
                PreviousValueV1::Created if record.from_ns <= at_ns => {}
                PreviousValueV1::Created | PreviousValueV1::Deleted => return vec![record.clone()],
                _ => drop(first.entry(record.before.key()).or_insert(record)),
            }
        }
        if self.dropped_ns > at_ns {
            let from_ns = self.dropped_ns;
            let until_ns = self.dropped_ns;
            return vec![UndoV1 { tenant: tenant.to_owned(), from_ns, until_ns, before: PreviousValueV1::Dropped }];
        }
        first.into_values().cloned().collect()
    }
}

/// The values that recent changes replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct UndoLog {
    tenants: BTreeMap<String, TenantLog>,
    /// Total size of all tenants' logs.
    bytes: u64,
    /// The tenants, ordered by the size of their logs.
    by_size: Table<(u64, String), ()>,
    /// The tenants, ordered by [`TenantLog::oldest_ns`].
    by_age: Table<(u64, String), ()>,
    /// Time of the last change that had a reliable timestamp.
    dated_ns: u64,
    /// Whether the changes since `dated_ns` were made without a reliable clock.
    is_undated: bool,
    /// A tenant's log is deleted once all of its records have expired. This is the time of the
    /// newest record in any deleted log. Nothing can be reverted to an earlier time.
    expired_ns: u64,
}

impl UndoLog {
    /// Sets the timestamp for subsequent records. `now_ns` is 0 if the leader had no reliable
    /// clock.
    pub(super) fn set_time(&mut self, now_ns: u64) {
        if now_ns == 0 {
            self.is_undated = true;
            return;
        }
        if std::mem::take(&mut self.is_undated) {
            let records = self.tenants.values_mut().flat_map(|log| &mut log.records);
            records.filter(|record| record.until_ns == OPEN_END).for_each(|record| record.until_ns = now_ns);
            self.reindex_ages();
        }
        self.dated_ns = now_ns;
    }

    /// Clamps all timestamps to `now_ns` after log time has been rewound.
    pub(super) fn rewind(&mut self, now_ns: u64) {
        let logs = self.tenants.values_mut().flat_map(|log| {
            let records = log.records.iter_mut().flat_map(|record| [&mut record.from_ns, &mut record.until_ns]);
            records.chain([&mut log.dropped_ns])
        });
        for at_ns in logs.chain([&mut self.dated_ns, &mut self.expired_ns]).filter(|at_ns| **at_ns != OPEN_END) {
            *at_ns = now_ns.min(*at_ns);
        }
        self.reindex_ages();
    }

    fn reindex_ages(&mut self) {
        self.by_age.clear();
        for (tenant, log) in &self.tenants {
            self.by_age.insert((log.oldest_ns(), tenant.clone()), ());
        }
    }

    /// Removes a tenant's log from the map and the indexes, so that it can be changed.
    fn take(&mut self, tenant: &str) -> TenantLog {
        let log = self.tenants.remove(tenant).unwrap_or_default();
        self.bytes -= log.bytes;
        self.by_size.remove(&(log.bytes, tenant.to_owned()));
        self.by_age.remove(&(log.oldest_ns(), tenant.to_owned()));
        log
    }

    fn put(&mut self, tenant: &str, log: TenantLog) {
        self.bytes += log.bytes;
        self.by_size.insert((log.bytes, tenant.to_owned()), ());
        self.by_age.insert((log.oldest_ns(), tenant.to_owned()), ());
        self.tenants.insert(tenant.to_owned(), log);
    }

    /// Records a change. Deleting a tenant also deletes its earlier undo records, because the
    /// limits in those records can contain the names of the tenant's agents.
    pub(super) fn record(&mut self, tenant: &str, before: PreviousValueV1) {
        self.expire();
        let last = self.tenants.get(tenant).and_then(|log| log.records.back());
        if last.is_some_and(|last| last.before == PreviousValueV1::Deleted) {
            return;
        }

        let mut log = self.take(tenant);
        if before == PreviousValueV1::Deleted {
            log = TenantLog::default();
        }
        let until_ns = if self.is_undated { OPEN_END } else { self.dated_ns };
        let record = UndoV1 { tenant: tenant.to_owned(), from_ns: self.dated_ns, until_ns, before };
        log.bytes += record.counted_bytes();
        log.records.push_back(record);
        self.put(tenant, log);

        while self.bytes > UNDO_BYTES_MAX
            && let Some(((_, largest), ())) = self.by_size.get_max().cloned()
        {
            let mut log = self.take(&largest);
            log.drop_oldest();
            self.put(&largest, log);
        }
    }

    fn expire(&mut self) {
        let oldest_ns = self.dated_ns.saturating_sub(AGE_NS);
        while let Some(((_, tenant), ())) =
            self.by_age.get_min().filter(|((at_ns, _), ())| *at_ns <= oldest_ns).cloned()
        {
            let mut log = self.take(&tenant);
            if log.records.is_empty() {
                self.expired_ns = self.expired_ns.max(log.dropped_ns);
            } else {
                log.drop_oldest();
                self.put(&tenant, log);
            }
        }
    }

    /// Returns the earliest time to which any item can be reverted.
    pub fn start_ns(&self, now_ns: u64) -> u64 {
        self.expired_ns.max(now_ns.saturating_sub(AGE_NS))
    }

    /// Returns the earliest time to which all of a tenant's items can be reverted. If `tenant` is
    /// `None`, the result covers all tenants.
    pub fn complete_since_ns(&self, tenant: Option<&str>, now_ns: u64) -> u64 {
        self.logs(tenant).map(|(_, log)| log.dropped_ns).fold(self.start_ns(now_ns), u64::max)
    }

    /// Returns the first change to each item after `at_ns`, which must not be earlier than
    /// [`Self::start_ns`]. Records are sorted by [`UndoV1::cursor`] and start after `cursor`.
    pub fn since(&self, at_ns: u64, tenant: Option<&str>, cursor: &str) -> impl Iterator<Item = UndoV1> {
        let first = cursor.split('\n').next().unwrap_or_default();
        let logs = self.logs(tenant).filter(move |(name, _)| name.as_str() >= first);
        logs.flat_map(move |(name, log)| log.since(name, at_ns)).filter(move |record| record.cursor().as_str() > cursor)
    }

    fn logs(&self, tenant: Option<&str>) -> impl Iterator<Item = (&String, &TenantLog)> {
        self.tenants.iter().filter(move |(name, _)| tenant.is_none_or(|asked| asked == name.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::LimitKind;

    use super::*;

    fn record(log: &mut UndoLog, now_ns: u64, tenant: &str, before: PreviousValueV1) {
        log.set_time(now_ns);
        log.record(tenant, before);
    }

    fn policy(number: u8) -> PreviousValueV1 {
        PreviousValueV1::TenantPolicy(Some([number; 32]))
    }

    fn since(log: &UndoLog, at_ns: u64) -> Vec<PreviousValueV1> {
        log.since(at_ns, None, "").map(|record| record.before).collect()
    }

    #[test]
    fn records_expire_after_thirty_days_and_the_log_reports_its_start_time() {
        let mut log = UndoLog::default();
        record(&mut log, 10, "bank", policy(1));
        record(&mut log, 9 + AGE_NS, "shop", policy(2));
        assert_eq!((since(&log, 9), log.start_ns(9 + AGE_NS)), (vec![policy(1), policy(2)], 9));
        record(&mut log, 10 + AGE_NS, "shop", policy(3));
        assert_eq!((log.tenants.len(), log.start_ns(0)), (1, 10), "also for a clock that has gone back");
    }

    #[test]
    fn a_tenant_that_floods_the_log_loses_only_its_own_records() {
        let mut log = UndoLog::default();
        record(&mut log, 1, "bank", policy(1));
        let large =
            LimitSpec { tool: "x".repeat(1 << 20), ..LimitSpec::new("shop", "l", LimitKind::Lifetime { cap: 1 }) };
        for turn in 0..=UNDO_BYTES_MAX >> 20 {
            record(&mut log, 10 + turn, "shop", PreviousValueV1::Limit("l".into(), Some(Box::new(large.clone()))));
        }
        assert_eq!(since(&log, 0), [policy(1), PreviousValueV1::Dropped]);
        assert_eq!([Some("bank"), Some("shop"), None].map(|tenant| log.complete_since_ns(tenant, 99)), [0, 11, 11]);
        assert!(matches!(since(&log, 11)[..], [PreviousValueV1::Limit(..)]));
    }

    #[test]
    fn a_change_without_a_timestamp_is_dated_between_its_neighbours() {
        let mut log = UndoLog::default();
        for (now_ns, number) in [(10, 1), (0, 2), (30, 3)] {
            record(&mut log, now_ns, "bank", policy(number));
        }
        let found = log.since(20, None, "").map(|record| (record.from_ns, record.until_ns, record.before));
        assert_eq!(found.collect::<Vec<_>>(), [(10, 30, policy(2))]);
    }

    #[test]
    fn a_dropped_record_frees_its_bytes_even_if_its_timestamps_changed() {
        let mut log = UndoLog::default();
        record(&mut log, 0, "bank", policy(1));
        log.set_time(5);
        log.tenants.values_mut().for_each(TenantLog::drop_oldest);
        assert_eq!(log.tenants["bank"].bytes, 0);
    }

    #[test]
    fn cursors_visit_each_rule_once() {
        let mut log = UndoLog::default();
        for tenant in ["", "a", "a b", "ab"] {
            record(&mut log, 10, tenant, PreviousValueV1::Quarantine(Vec::new()));
            record(&mut log, 10, tenant, policy(1));
        }
        let next = |last: &UndoV1| log.since(0, None, &last.cursor()).next();
        let one_by_one: Vec<UndoV1> = std::iter::successors(log.since(0, None, "").next(), next).collect();
        assert_eq!((one_by_one.len(), one_by_one), (8, log.since(0, None, "").collect()));
    }
}
