//! A digest of the complete ledger state. Tests and the simulator compare digests to detect
//! replicas that have diverged.
//!
//! The digest is the SHA-256 of a fixed sequence of section hashes. Each section hashes its items
//! in key order, followed by the item count. Items are encoded with rkyv, which this workspace
//! configures as little endian and unaligned. Derived state, such as timers and indexes, is
//! omitted.
//!
//! The digest is computed from the ledger's tables instead of from a snapshot, so that it can
//! detect state that a snapshot fails to preserve.

use nethical_protocol::sha256::Sha256;
use rkyv::api::high::HighSerializer;
use rkyv::rancor::Error;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::util::AlignedVec;

use nethical_protocol::ids::KeyedId;

use super::Ledger;
use crate::dedup::TenantRequests;

impl Ledger {
    /// Returns the digest of the ledger. All replicas that have applied the same entries have the
    /// same digest, whether or not they were restored from a snapshot.
    pub fn digest(&self) -> [u8; 32] {
        let quota = &self.quota;
        let subjects = &self.subjects;
        let mut hasher = Sha256::new_with_prefix(b"nethical ledger 1");
        for section in [
            hash_scalars(self),
            hash_table(self.tenants.iter()),
            hash_section(quota.limits.iter(), |out, limit| {
                out.put(&limit.definition).put(&limit.created_rev).put(&limit.changed_rev)
            }),
            hash_section(self.holds.iter(), |out, hold| out.put(hold)),
            hash_table(self.agents.iter()),
            hash_table(quota.buckets.iter()),
            hash_table(quota.denials.iter()),
            hash_section(self.dedup.tenants.iter(), Encoder::put_tenant_requests),
            hash_section(self.hold_dedup.tenants.iter(), Encoder::put_tenant_requests),
            hash_table(quota.leases.shares.iter()),
            hash_table(quota.leases.accounts.iter()),
            hash_table(self.reservations.iter().map(|(key, reservation)| (&key.leaf_index, reservation))),
            hash_table(self.approvals.iter().map(|(key, approval)| (&key.leaf_index, approval))),
            hash_table(self.releases.iter()),
            hash_section(self.quarantine.iter(), |out, rules| out.put(&rules)),
            hash_table(subjects.store.secrets.iter()),
            hash_table(subjects.store.bucket_keys.iter()),
            hash_table(subjects.store.retired_bucket_keys.iter()),
            hash_section(subjects.store.dirty_buckets.iter(), |out, bucket| out.put(bucket)),
            hash_table(subjects.generations.iter()),
            hash_table(subjects.used_leaves.0.iter()),
            hash_table(subjects.cell_versions.iter()),
            hash_section(subjects.unpunctured.iter(), |out, subject| out.put(subject)),
            hash_section(subjects.pending_erasures.iter(), |out, erased| out.put(erased)),
            hash_table(self.retention.tenants.iter()),
            hash_table(self.retention.holds.iter()),
            hash_table(self.sessions.iter()),
            hash_table(self.sessions.tombstones.iter()),
            hash_table(self.sessions.tombstones.forgotten_until_ns.iter()),
            hash_table(self.offenders.entries.iter()),
            hash_table(self.targets.approved.entries.iter()),
            hash_table(self.targets.proposed.entries.iter()),
        ] {
            hasher.update(section);
        }
        hasher.finalize()
    }
}

/// Hashes the state that is not stored in a table.
fn hash_scalars(ledger: &Ledger) -> [u8; 32] {
    let mut out = Encoder::default();
    out.put(&(ledger.group, ledger.now_ns, ledger.next_leaf, ledger.control_rev, ledger.patterns_rev, ledger.policy));
    out.put(&ledger.subjects.keks).put(&(
        ledger.quota.leases.discarded_lifetime_ns,
        ledger.quota.leases.merged_lifetime_ns,
        ledger.agents_swept_to,
        ledger.quota.swept_to,
    ));
    out.put(&ledger.quota.denials_swept_to);
    for dedup in [&ledger.dedup, &ledger.hold_dedup] {
        out.put(&(dedup.bounds.entries_max as u64, dedup.bounds.window_ms, dedup.low_water_ms));
    }
    out.put(&ledger.sessions.swept_to).put(&ledger.sessions.tombstones.swept_to).put(&ledger.offenders.swept_to);
    out.put(&ledger.targets.approved.swept_to).put(&ledger.targets.proposed.swept_to);
    out.put(&ledger.staged).put(&ledger.ownership).put(&ledger.deliveries.to_record());
    out.0.finalize()
}

/// Hashes one section: each item in turn, followed by the number of items.
fn hash_section<T>(items: impl Iterator<Item = T>, write: impl Fn(&mut Encoder, T) -> &mut Encoder) -> [u8; 32] {
    let mut out = Encoder::default();
    let mut count = 0u64;
    for item in items {
        write(&mut out, item);
        count += 1;
    }
    out.put(&count);
    out.0.finalize()
}

/// Hashes a section that consists of key-value pairs.
fn hash_table<'a, K: Encodable + 'a, V: Encodable + 'a>(entries: impl Iterator<Item = (&'a K, &'a V)>) -> [u8; 32] {
    hash_section(entries, |out, (key, value)| out.put(key).put(value))
}

/// A type that rkyv can encode.
trait Encodable: for<'a> rkyv::Serialize<HighSerializer<AlignedVec, ArenaHandle<'a>, Error>> {}

impl<T: for<'a> rkyv::Serialize<HighSerializer<AlignedVec, ArenaHandle<'a>, Error>>> Encodable for T {}

/// Hashes the encodings of values.
#[derive(Default)]
struct Encoder(Sha256);

impl Encoder {
    fn put(&mut self, value: &impl Encodable) -> &mut Self {
        let bytes = rkyv::to_bytes::<Error>(value).expect("an item of the ledger is far below rkyv's bounds");
        self.0.update(bytes.as_slice());
        self
    }

    fn put_tenant_requests(&mut self, (tenant, requests): (&KeyedId, &TenantRequests)) -> &mut Self {
        self.put(&(*tenant, requests.low_water_ms, hash_table(requests.records.iter())))
    }
}
