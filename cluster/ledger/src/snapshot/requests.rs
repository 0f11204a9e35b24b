//! Snapshot encoding of a request deduplication table, grouped by tenant.

use nethical_protocol::ids::KeyedId;

use super::{SnapshotError, clone_entries, invalid_contents};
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

pub(super) fn to_record(dedup: &Dedup) -> RequestsV1 {
    let encode_tenant = |(tenant, requests): (&KeyedId, &TenantRequests)| {
        (*tenant, requests.low_water_ms, clone_entries(requests.records.iter()))
    };
    RequestsV1 {
        entries_max: dedup.bounds.entries_max as u64,
        window_ms: dedup.bounds.window_ms,
        low_water_ms: dedup.low_water_ms,
        tenants: dedup.tenants.iter().map(encode_tenant).collect(),
    }
}

pub(super) fn from_record(record: RequestsV1) -> Result<Dedup, SnapshotError> {
    let RequestsV1 { entries_max, window_ms, low_water_ms, tenants } = record;
    let entries_max = usize::try_from(entries_max).map_err(invalid_contents)?;
    let is_strictly_sorted = |records: &[RecordV1]| records.windows(2).all(|pair| pair[0].0 < pair[1].0);
    if !tenants.windows(2).all(|pair| pair[0].0 < pair[1].0)
        || !tenants.iter().all(|(.., records)| is_strictly_sorted(records))
    {
        return Err(invalid_contents("the request deduplication records are not sorted"));
    }
    let decode_tenant = |(tenant, low_water_ms, records): (KeyedId, u64, Vec<RecordV1>)| {
        (tenant, TenantRequests::new(low_water_ms, records.into_iter().collect()))
    };
    let mut dedup = Dedup::new(DedupBounds { entries_max, window_ms });
    dedup.restore(low_water_ms, tenants.into_iter().map(decode_tenant).collect());
    Ok(dedup)
}
