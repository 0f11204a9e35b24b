//! Snapshot encoding of a request deduplication table, grouped by tenant.

use nethical_protocol::ids::KeyedId;
use nethical_protocol::probe;

use super::{SnapshotError, contents, pairs};
use crate::dedup::{Dedup, DedupBounds, Record, TenantRequests};

/// A request id and its deduplication record.
type RecordV1 = (KeyedId, Record);

#[derive(Debug, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct RequestsV1 {
    entries_max: u64,
    window_ms: u64,
    low_water_ms: u64,
    /// The id, low-water mark and deduplication records of each tenant. The low-water mark is a
    /// time: requests that were issued up to that time are refused as too old.
    tenants: Vec<(KeyedId, u64, Vec<RecordV1>)>,
}

pub(super) fn record(dedup: &Dedup) -> RequestsV1 {
    let of_tenant = |(tenant, memory): (&KeyedId, &TenantRequests)| {
        let is_lost = !memory.records.is_empty() && probe::planted("requests-not-in-snapshot");
        (*tenant, memory.low_water_ms, if is_lost { Vec::new() } else { pairs(memory.records.iter()) })
    };
    RequestsV1 {
        entries_max: dedup.bounds.entries_max as u64,
        window_ms: dedup.bounds.window_ms,
        low_water_ms: dedup.low_water_ms,
        tenants: dedup.tenants.iter().map(of_tenant).collect(),
    }
}

pub(super) fn read(record: RequestsV1) -> Result<Dedup, SnapshotError> {
    let RequestsV1 { entries_max, window_ms, low_water_ms, tenants } = record;
    let entries_max = usize::try_from(entries_max).map_err(contents)?;
    let rises = |records: &[RecordV1]| records.windows(2).all(|pair| pair[0].0 < pair[1].0);
    if !tenants.windows(2).all(|pair| pair[0].0 < pair[1].0) || !tenants.iter().all(|(.., records)| rises(records)) {
        return Err(contents("the request deduplication records are not sorted"));
    }
    let memory = |(tenant, low_water_ms, records): (KeyedId, u64, Vec<RecordV1>)| {
        (tenant, TenantRequests::new(low_water_ms, records.into_iter().collect()))
    };
    let mut dedup = Dedup::new(DedupBounds { entries_max, window_ms });
    dedup.restore(low_water_ms, tenants.into_iter().map(memory).collect());
    Ok(dedup)
}
