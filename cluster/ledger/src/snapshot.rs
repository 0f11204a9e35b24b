//! Ledger snapshots. A new or restarted replica loads a snapshot instead of replaying the whole
//! log.
//!
//! A snapshot stores the ledger's own types, so changing any of them changes the format and
//! requires a new version. Snapshots contain neither audit bodies nor derived state such as timers
//! and indexes. Snapshot bytes are read from disk or received from other nodes, so invalid input
//! always results in an error. A restored ledger has the same digest as the original.
//!
//! A snapshot is a 24-byte little-endian header followed by the rkyv encoding of `SnapshotV2`:
//! ```text
//!  0  magic    4   "NTHS"
//!  4  version  2   2
//!  6  reserved 2   0
//!  8  length   8   bytes of body
//! 16  checksum 4   crc32c over bytes 0..16 and the body
//! 20  reserved 4   0, so that the body starts at a multiple of 8
//! ```

use rkyv::rancor;

use nethical_protocol::control::{HoldUpdate, LimitUpdate, TenantUpdate};
use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::{COSTS_PER_ACTION_MAX, LIMITS_MATCHING_MAX, SNAPSHOT_BYTES_MAX};
use nethical_protocol::settings::quarantine::QuarantineUpdate;
use nethical_protocol::size::encoded_bytes;
use nethical_protocol::sometimes;

use crate::agent::release_hold::ReleaseApprovals;
use crate::agent::{AgentEntry, AgentKey};
use crate::approval::{Approval, ApprovalKey};
use crate::command::{LeaseKey, Requester};
use crate::delivery::{Deliveries, DeliveriesV1};
use crate::ledger::{ActivePolicy, Ledger};
use crate::offenders::Offender;
use crate::ownership::Ownership;
use crate::quota::BucketKey;
use crate::quota::bucket::Bucket;
use crate::quota::budget_state::Denial;
use crate::quota::lease::{LeaseAccount, LeaseShare};
use crate::quota::reservation::{Reservation, ReservationKey};
use crate::sessions::{Filter, SessionEntry, SessionKey};
use crate::targets::TargetEntry;

mod approvals;
mod requests;
mod retention;
pub(crate) mod subjects;

const MAGIC: [u8; 4] = *b"NTHS";
const VERSION: u16 = 2;
const HEADER_BYTES: usize = 24;
/// Maximum number of audit leaves that a snapshot may claim. No real audit log reaches this size,
/// and a larger value could later overflow the leaf counter.
const LEAVES_MAX: u64 = 1 << 62;

/// An error from encoding or decoding a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The magic bytes are missing.
    #[error("the data is not a snapshot of a partition's state: the magic bytes are missing")]
    Magic,
    /// This release does not support the snapshot's format version.
    #[error("unsupported snapshot version {0}: this release reads only version {VERSION}")]
    Version(u16),
    /// The snapshot is shorter or longer than its header specifies.
    #[error("the snapshot's length does not match its header")]
    Length,
    /// The snapshot exceeds the maximum size.
    #[error("the snapshot is too large: {0} bytes, but the maximum is {SNAPSHOT_BYTES_MAX}")]
    TooLarge(usize),
    /// The checksum does not match, so the snapshot is corrupt.
    #[error("the snapshot is corrupt: checksum mismatch")]
    Checksum,
    /// The checksum matches, but the contents are invalid.
    #[error("the snapshot's contents are not valid: {0}")]
    Contents(String),
}

/// The complete state of a ledger, with each table sorted by key.
#[derive(Debug, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct SnapshotV2 {
    group: u32,
    now_ns: u64,
    next_leaf: u64,
    control_rev: ControlRevision,
    patterns_rev: ControlRevision,
    policy: Option<ActivePolicy>,
    tenants: Vec<TenantUpdate>,
    /// Each limit, with the revision that created it and the revision that last changed its cap,
    /// rate or window.
    limits: Vec<(LimitUpdate, ControlRevision, ControlRevision)>,
    holds: Vec<HoldUpdate>,
    agents: Vec<(AgentKey, AgentEntry)>,
    agents_swept_to: Option<AgentKey>,
    buckets: Vec<(BucketKey, Bucket)>,
    buckets_swept_to: Option<BucketKey>,
    denials: Vec<(BucketKey, Denial)>,
    denials_swept_to: Option<BucketKey>,
    requests: requests::RequestsV1,
    /// Deduplication table for commands that place or lift holds on agents.
    hold_requests: requests::RequestsV1,
    shares: Vec<(LeaseKey, LeaseShare)>,
    accounts: Vec<((LeaseKey, u32), LeaseAccount)>,
    discarded_lifetime_ns: u64,
    merged_lifetime_ns: u64,
    /// Each reservation, with the audit leaf index of the decision that created it.
    reservations: Vec<(u64, Reservation)>,
    /// Each approval, with the audit leaf index of the decision that created it.
    approvals: Vec<(u64, Approval)>,
    releases: Vec<(AgentKey, ReleaseApprovals)>,
    quarantine: Vec<(ControlRevision, QuarantineUpdate)>,
    subjects: subjects::SubjectsV1,
    retention: retention::RetentionV1,
    sessions: Vec<(SessionKey, SessionEntry)>,
    sessions_swept_to: Option<SessionKey>,
    tombstones: Vec<(AgentKey, Vec<Filter>)>,
    tombstones_swept_to: Option<AgentKey>,
    sessions_forgotten_until_ns: Vec<(KeyedId, u64)>,
    offenders: Vec<(Requester, Offender)>,
    offenders_swept_to: Option<Requester>,
    approved_targets: Vec<(KeyedId, TargetEntry)>,
    approved_targets_swept_to: Option<KeyedId>,
    proposed_targets: Vec<(KeyedId, TargetEntry)>,
    proposed_targets_swept_to: Option<KeyedId>,
    staged: Vec<u8>,
    ownership: Ownership,
    deliveries: DeliveriesV1,
}

impl SnapshotV2 {
    /// Returns the number of records in each table. If the restored ledger has fewer, the snapshot
    /// contained a duplicate key.
    fn table_lengths(&self) -> [usize; 12] {
        [
            self.tenants.len(),
            self.limits.len(),
            self.holds.len(),
            self.agents.len(),
            self.buckets.len(),
            self.denials.len(),
            self.shares.len(),
            self.accounts.len(),
            self.reservations.len(),
            self.approvals.len(),
            self.releases.len(),
            self.quarantine.len(),
        ]
    }
}

/// A copy of a ledger's state at one log position, stored as flat lists. It can be encoded without
/// access to the ledger.
#[derive(Debug)]
pub struct LedgerCopy(SnapshotV2);

impl LedgerCopy {
    /// Encodes the state as a snapshot, including the header and checksum. The result has room for
    /// `spare_bytes` more, so that the caller can append to it without copying it.
    pub fn to_bytes(&self, spare_bytes: usize) -> Result<Vec<u8>, SnapshotError> {
        let mut out = Vec::with_capacity(HEADER_BYTES + encoded_bytes(&self.0) + spare_bytes);
        // rkyv uses relative pointers and is configured without alignment, so the body can be
        // serialized directly after the header.
        out.resize(HEADER_BYTES, 0);
        let mut out = rkyv::api::high::to_bytes_in::<_, rancor::Error>(&self.0, out).map_err(invalid_contents)?;
        let (header, body) = out.split_at_mut(HEADER_BYTES);
        if body.len() > SNAPSHOT_BYTES_MAX {
            return Err(SnapshotError::TooLarge(body.len()));
        }
        header[..4].copy_from_slice(&MAGIC);
        header[4..6].copy_from_slice(&VERSION.to_le_bytes());
        header[8..16].copy_from_slice(&(body.len() as u64).to_le_bytes());
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&header[..16]), body);
        header[16..20].copy_from_slice(&checksum.to_le_bytes());
        Ok(out)
    }
}

impl Ledger {
    /// Converts the state into flat lists. This visits every record, so call it on a clone, without
    /// holding the ledger's lock.
    pub fn into_copy(self) -> LedgerCopy {
        LedgerCopy(self.to_record())
    }

    /// Encodes the ledger as a snapshot, including the header and checksum.
    pub fn to_bytes(&self) -> Result<Vec<u8>, SnapshotError> {
        LedgerCopy(self.to_record()).to_bytes(0)
    }

    /// Restores a ledger from a snapshot that [`Ledger::to_bytes`] produced.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let record = rkyv::from_bytes::<SnapshotV2, rancor::Error>(validated_body(bytes)?).map_err(invalid_contents)?;
        Self::from_record(record)
    }

    fn to_record(&self) -> SnapshotV2 {
        SnapshotV2 {
            group: self.group,
            now_ns: self.now_ns,
            next_leaf: self.next_leaf,
            control_rev: self.control_rev,
            patterns_rev: self.patterns_rev,
            policy: self.policy,
            tenants: self.tenants.values().cloned().collect(),
            limits: self
                .quota
                .limits
                .iter()
                .map(|limit| (limit.definition.clone(), limit.created_rev, limit.changed_rev))
                .collect(),
            holds: self.holds.iter().cloned().collect(),
            agents: clone_entries(self.agents.iter()),
            agents_swept_to: self.agents_swept_to,
            buckets: clone_entries(self.quota.buckets.iter()),
            buckets_swept_to: self.quota.swept_to,
            denials: clone_entries(self.quota.denials.iter()),
            denials_swept_to: self.quota.denials_swept_to,
            requests: requests::to_record(&self.dedup),
            hold_requests: requests::to_record(&self.hold_dedup),
            shares: clone_entries(self.quota.leases.shares.iter()),
            accounts: clone_entries(self.quota.leases.accounts.iter()),
            discarded_lifetime_ns: self.quota.leases.discarded_lifetime_ns,
            merged_lifetime_ns: self.quota.leases.merged_lifetime_ns,
            reservations: self
                .reservations
                .iter()
                .map(|(key, reservation)| (key.leaf_index, reservation.clone()))
                .collect(),
            approvals: self.approvals.iter().map(|(key, approval)| (key.leaf_index, approval.clone())).collect(),
            releases: clone_entries(self.releases.iter()),
            quarantine: self.quarantine.iter().collect(),
            subjects: subjects::to_record(&self.subjects),
            retention: retention::to_record(&self.retention),
            sessions: clone_entries(self.sessions.iter()),
            sessions_swept_to: self.sessions.swept_to,
            tombstones: clone_entries(self.sessions.tombstones.iter()),
            tombstones_swept_to: self.sessions.tombstones.swept_to,
            sessions_forgotten_until_ns: clone_entries(self.sessions.tombstones.forgotten_until_ns.iter()),
            offenders: clone_entries(self.offenders.entries.iter()),
            offenders_swept_to: self.offenders.swept_to,
            approved_targets: clone_entries(self.targets.approved.entries.iter()),
            approved_targets_swept_to: self.targets.approved.swept_to,
            proposed_targets: clone_entries(self.targets.proposed.entries.iter()),
            proposed_targets_swept_to: self.targets.proposed.swept_to,
            staged: self.staged.clone(),
            ownership: self.ownership.clone(),
            deliveries: self.deliveries.to_record(),
        }
    }

    /// Validates a decoded snapshot and rebuilds the ledger from it, including all derived state.
    fn from_record(record: SnapshotV2) -> Result<Self, SnapshotError> {
        if !(1..=LEAVES_MAX).contains(&record.next_leaf) {
            return Err(invalid_contents("the number of audit records is out of range"));
        }
        let mut ledger = Self::new(record.group);
        let expected_lengths = record.table_lengths();
        ledger.now_ns = record.now_ns;
        ledger.next_leaf = record.next_leaf;
        ledger.control_rev = record.control_rev;
        ledger.patterns_rev = record.patterns_rev;
        ledger.policy = record.policy;

        ledger.tenants = record.tenants.into_iter().map(|definition| (definition.tenant, definition)).collect();
        for (definition, created_rev, changed_rev) in record.limits {
            let placement = ledger.tenant(definition.tenant).unwrap_or_default();
            ledger.quota.limits.restore(definition, created_rev, changed_rev, placement);
        }
        sometimes!(!record.holds.is_empty(), "a hold was loaded from a snapshot");
        record.holds.into_iter().for_each(|definition| ledger.holds.place(definition));
        ledger.agents = record.agents.into_iter().collect();
        ledger.agents_swept_to = record.agents_swept_to;

        if record.buckets.iter().any(|(_, bucket)| matches!(bucket, Bucket::Rolling(cells) if !cells.is_valid())) {
            return Err(invalid_contents("the time buckets of a rolling-window limit are out of order"));
        }
        ledger.quota.buckets = record.buckets.into_iter().collect();
        ledger.quota.swept_to = record.buckets_swept_to;
        ledger.quota.denials = record.denials.into_iter().collect();
        ledger.quota.denials_swept_to = record.denials_swept_to;
        ledger.dedup = requests::from_record(record.requests)?;
        ledger.hold_dedup = requests::from_record(record.hold_requests)?;
        ledger.quota.leases.shares = record.shares.into_iter().collect();
        ledger.quota.leases.accounts = record.accounts.into_iter().collect();
        ledger.quota.leases.discarded_lifetime_ns = record.discarded_lifetime_ns;
        ledger.quota.leases.merged_lifetime_ns = record.merged_lifetime_ns;

        for (leaf_index, stored) in record.reservations {
            check_reservation(&stored)?;
            ledger.reservations.insert(ReservationKey { slot: stored.agent.slot, leaf_index }, stored);
        }
        for (leaf_index, approval) in record.approvals {
            approvals::check_approval(&approval)?;
            ledger.approvals.insert(ApprovalKey { slot: approval.agent.slot, leaf_index }, approval);
        }
        record.releases.iter().try_for_each(|(_, release)| approvals::check_release(release))?;
        ledger.releases = record.releases.into_iter().collect();
        record.quarantine.into_iter().for_each(|(revision, definition)| ledger.quarantine.set(revision, definition));
        ledger.subjects = subjects::from_record(record.subjects)?;
        ledger.retention = retention::from_record(record.retention)?;

        for (key, stored) in record.sessions {
            if !stored.taint.is_valid() {
                return Err(invalid_contents(
                    "a session's record of values from untrusted content has an invalid size",
                ));
            }
            ledger.sessions.insert(key, stored);
        }
        for (agent, filters) in record.tombstones {
            if !ledger.sessions.tombstones.restore(agent, filters) {
                return Err(invalid_contents("a filter of evicted sessions has an invalid size"));
            }
        }
        ledger.sessions.tombstones.swept_to = record.tombstones_swept_to;
        ledger.sessions.tombstones.forgotten_until_ns = record.sessions_forgotten_until_ns.into_iter().collect();
        ledger.sessions.swept_to = record.sessions_swept_to;

        ledger.offenders.entries = record.offenders.into_iter().collect();
        ledger.offenders.swept_to = record.offenders_swept_to;
        record.approved_targets.into_iter().for_each(|(id, entry)| ledger.targets.approved.insert(id, entry));
        ledger.targets.approved.swept_to = record.approved_targets_swept_to;
        record.proposed_targets.into_iter().for_each(|(id, entry)| ledger.targets.proposed.insert(id, entry));
        ledger.targets.proposed.swept_to = record.proposed_targets_swept_to;
        ledger.staged = record.staged;
        ledger.ownership = record.ownership;
        ledger.deliveries = Deliveries::from_record(record.deliveries);
        ledger.rebuild_timers();

        if ledger.table_lengths() == expected_lengths {
            Ok(ledger)
        } else {
            Err(invalid_contents("a table in the snapshot has a duplicate key"))
        }
    }

    /// Returns the number of records in each table, in the same order as
    /// [`SnapshotV2::table_lengths`].
    fn table_lengths(&self) -> [usize; 12] {
        [
            self.tenants.len(),
            self.quota.limits.len(),
            self.holds.len(),
            self.agents.len(),
            self.quota.buckets.len(),
            self.quota.denials.len(),
            self.quota.leases.shares.len(),
            self.quota.leases.accounts.len(),
            self.reservations.len(),
            self.approvals.len(),
            self.releases.len(),
            self.quarantine.len(),
        ]
    }
}

fn invalid_contents(reason: impl ToString) -> SnapshotError {
    SnapshotError::Contents(reason.to_string())
}

/// Validates the magic bytes, version, length and checksum, in that order, and returns the
/// snapshot's body.
fn validated_body(bytes: &[u8]) -> Result<&[u8], SnapshotError> {
    if bytes.get(..4) != Some(&MAGIC) {
        return Err(SnapshotError::Magic);
    }
    let (header, body) = bytes.split_at_checked(HEADER_BYTES).ok_or(SnapshotError::Length)?;
    let version = u16::from_le_bytes([header[4], header[5]]);
    if version != VERSION {
        return Err(SnapshotError::Version(version));
    }
    if body.len() > SNAPSHOT_BYTES_MAX {
        return Err(SnapshotError::TooLarge(body.len()));
    }
    let mut length = [0; 8];
    length.copy_from_slice(&header[8..16]);
    if u64::from_le_bytes(length) != body.len() as u64 || header[20..] != [0; 4] {
        return Err(SnapshotError::Length);
    }
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header[..16]), body);
    if header[16..20] != checksum.to_le_bytes() {
        return Err(SnapshotError::Checksum);
    }
    Ok(body)
}

/// Copies the entries of a table.
fn clone_entries<'a, K: Copy + 'a, V: Clone + 'a>(entries: impl Iterator<Item = (&'a K, &'a V)>) -> Vec<(K, V)> {
    entries.map(|(key, value)| (*key, value.clone())).collect()
}

fn check_reservation(reservation: &Reservation) -> Result<(), SnapshotError> {
    let Reservation { until_ns, costs, reserved_units, .. } = reservation;
    if *until_ns == 0 || costs.len() > COSTS_PER_ACTION_MAX + 1 || reserved_units.len() > LIMITS_MATCHING_MAX {
        return Err(invalid_contents("a cost reservation has no expiry time, or has too many costs or limit counters"));
    }
    Ok(())
}
