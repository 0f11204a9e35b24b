//! Snapshot encoding of retention periods and legal holds.

use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::TENANTS_MAX;

use super::{SnapshotError, contents, pairs};
use crate::retention::{Ages, LegalHold, Retention};

#[derive(Debug, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct RetentionV1 {
    tenants: Vec<(KeyedId, Ages)>,
    holds: Vec<(ControlRevision, LegalHold)>,
}

pub(super) fn record(retention: &Retention) -> RetentionV1 {
    let holds = retention.holds.iter().map(|((_, id), hold)| (*id, *hold)).collect();
    RetentionV1 { tenants: pairs(retention.tenants.iter()), holds }
}

pub(super) fn read(record: RetentionV1) -> Result<Retention, SnapshotError> {
    let counts = (record.tenants.len(), record.holds.len());
    if counts.0 > TENANTS_MAX {
        return Err(contents("the retention settings list more tenants than a cluster can have"));
    }
    let retention = Retention {
        tenants: record.tenants.into_iter().collect(),
        holds: record.holds.into_iter().map(|(id, hold)| ((hold.fact.tenant, id), hold)).collect(),
    };
    let restored = (retention.tenants.len(), retention.holds.len());
    if restored == counts { Ok(retention) } else { Err(contents("duplicate retention setting or legal hold")) }
}
