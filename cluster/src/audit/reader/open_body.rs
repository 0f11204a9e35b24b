//! Decrypts stored bodies for readers. Only the group's leader does this, after a quorum has
//! confirmed its leadership.
//!
//! Such a leader has applied every acknowledged erasure, so an erased body is never shown. Expiry
//! is judged by the group's log time, which never goes back. If log time stands still but a body
//! has expired by the clock, the leader first advances log time. A body is accepted only if it
//! matches the commitment in its leaf. Decrypted bodies are not kept here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use nethical_audit::body;
use nethical_audit::leaf::LeafV1;
use nethical_audit_store::body::BodyV1;
use nethical_audit_store::expiry;
use nethical_env::timeout;
use nethical_ledger::command::HeaderV1;
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::{always, sometimes};

use crate::audit::Failure;
use crate::audit::reader::messages::{OpenBodiesRequestV1, OpenBodiesResponseV1, OpenedBodyV1};
use crate::audit::reader::subject_keys::keys_for;
use crate::audit::reader::{AuditReader, StoredRecord};
use crate::decide::replica::PartitionReplica;
use crate::replicas::leaders::{call_leader, confirmed_local_leader};

/// Maximum number of bodies in one request.
const ASKED_MAX: usize = 256;
/// Maximum bytes of decrypted bodies in one answer.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// Time limit for a quorum to confirm the leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for one request, including the wait for an election.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Time after which the next group is asked for its bodies although the last one has not answered.
const STAGGER: Duration = Duration::from_millis(100);

/// Result of opening a body.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "made for one reader and never kept in numbers")]
pub enum Opened {
    /// There never was a body, or it contains no personal data.
    None,
    /// The decrypted body.
    Body(BodyV1),
    /// The subject was erased.
    Erased,
    /// The tenant's retention period is over.
    Expired,
    /// The body cannot be decrypted now. Contains the reason.
    Unavailable(String),
}

impl Opened {
    /// The body, if it was decrypted.
    pub fn body(self) -> Option<BodyV1> {
        match self {
            Self::Body(body) => Some(body),
            _ => None,
        }
    }

    fn of(opened: OpenedBodyV1) -> Self {
        match opened {
            OpenedBodyV1::Body(plaintext) => BodyV1::from_bytes(&plaintext).map_or_else(Self::Unavailable, Self::Body),
            OpenedBodyV1::Erased => Self::Erased,
            OpenedBodyV1::Expired => Self::Expired,
            OpenedBodyV1::Unavailable(why) => Self::Unavailable(why),
        }
    }
}

/// Opens the bodies of one group's records, given as (leaf index, stored body) in ascending order.
/// Returns one result for each.
pub async fn open(reader: &Arc<AuditReader>, group: GroupId, records: &[(u64, &[u8])]) -> Vec<Opened> {
    let mut opened: Vec<Opened> = records.iter().map(|(_, stored)| without_body(stored)).collect();
    let sealed: Vec<usize> = (0..records.len()).filter(|at| body::sealed_for(records[*at].1).is_some()).collect();
    let mut left = sealed.as_slice();
    while let Some(asked) = left.get(..left.len().min(ASKED_MAX)).filter(|asked| !asked.is_empty()) {
        let indexes: Vec<u64> = asked.iter().map(|at| records[*at].0).collect();
        match call_leader(&reader.replicas, group, &OpenBodiesRequestV1 { group: group.0, indexes }, TIMEOUT).await {
            Ok(bodies) if !bodies.is_empty() => {
                let answered = bodies.len().min(asked.len());
                asked.iter().zip(bodies).for_each(|(at, answered)| opened[*at] = Opened::of(answered));
                left = &left[answered..];
            }
            answer => {
                let why =
                    answer.err().map_or_else(|| "the partition's leader opened nothing".to_owned(), |it| it.detail);
                left.iter().for_each(|at| opened[*at] = Opened::Unavailable(why.clone()));
                break;
            }
        }
    }
    opened
}

/// Bodies of records, in the same order, decrypted by the leaders of their groups.
pub async fn open_all(reader: &Arc<AuditReader>, found: &[StoredRecord]) -> Vec<Opened> {
    let mut by_group: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
    (0..found.len()).for_each(|at| by_group.entry(GroupId(found[at].leaf.group)).or_default().push(at));
    let asked = by_group.into_iter().map(|(group, mut positions)| async move {
        positions.sort_by_key(|at| found[*at].leaf.leaf_index);
        let records: Vec<(u64, &[u8])> =
            positions.iter().map(|at| (found[*at].leaf.leaf_index, found[*at].stored.as_slice())).collect();
        let opened = open(reader, group, &records).await;
        positions.into_iter().zip(opened)
    });
    // Groups take turns, so that one page does not occupy all cores. A slow group does not hold up
    // the next one, so that groups without a leader do not add up their time limits.
    let mut pending = FuturesUnordered::new();
    let mut all = BTreeMap::new();
    for next in asked {
        pending.push(next);
        all.extend(timeout(&*reader.env.clock, STAGGER, pending.next()).await.flatten().into_iter().flatten());
    }
    while let Some(opened) = pending.next().await {
        all.extend(opened);
    }
    all.into_values().collect()
}

/// Result for a record that never had an encrypted body, or has none any more.
fn without_body(stored: &[u8]) -> Opened {
    match body::dropped(stored).map(|dropped| dropped.reason) {
        Some(body::Reason::Erased) => Opened::Erased,
        Some(body::Reason::Expired) => Opened::Expired,
        None => Opened::None,
    }
}

impl OpenBodiesRequestV1 {
    pub(crate) async fn handle(self, reader: Arc<AuditReader>, _: NodeId) -> OpenBodiesResponseV1 {
        let (replica, leader_state) =
            confirmed_local_leader(&reader.replicas, GroupId(self.group), CONFIRM_TIMEOUT).await?;
        let mut bodies = Vec::new();
        let mut bytes = 0;
        let mut has_passed = false;
        for index in self.indexes.iter().take(ASKED_MAX) {
            let response = match read(&reader, self.group, *index).await {
                Ok((leaf, stored)) => {
                    if !has_passed && is_due(&reader, &replica, &leaf, &stored) {
                        has_passed = true;
                        // If this fails, log time stays unchanged.
                        let _ = replica.propose(&leader_state, HeaderV1::Tick, Vec::new(), CONFIRM_TIMEOUT).await;
                    }
                    opened(&reader, &replica, &leaf, &stored)
                }
                Err(why) => Err(why),
            };
            let response = response.unwrap_or_else(|why| OpenedBodyV1::Unavailable(why.to_string()));
            bytes += if let OpenedBodyV1::Body(plaintext) = &response { plaintext.len() } else { 0 };
            bodies.push(response);
            if bytes > ANSWER_BYTES_MAX {
                break;
            }
        }
        Ok(bodies)
    }
}

async fn read(reader: &AuditReader, group: u32, index: u64) -> Result<(LeafV1, Vec<u8>), Failure> {
    let found = reader.record(GroupId(group), index).await.map_err(|problem| problem.detail)?;
    let (leaf, stored) = found.records.into_iter().next().ok_or("the record is not here yet")?;
    Ok((LeafV1::decode(&leaf)?, stored))
}

/// True if a body has expired by this node's clock but not by log time. Either log time has stood
/// still, or the clock is wrong.
fn is_due(reader: &AuditReader, replica: &PartitionReplica, leaf: &LeafV1, stored: &[u8]) -> bool {
    let Some(body) = expiry::facts_of(leaf, body::sealed_for(stored)) else { return false };
    let machine = replica.machine.lock();
    let is_past = |now_ns: u64| machine.ledger.retention().is_expired(&body, now_ns);
    !is_past(machine.ledger.now_ns()) && is_past(reader.env.clock.wall_ns())
}

/// Opens one body with the keys and retention periods in the current state. Accepts it only if it
/// matches the commitment in its leaf.
fn opened(
    reader: &AuditReader,
    replica: &PartitionReplica,
    leaf: &LeafV1,
    stored: &[u8],
) -> Result<OpenedBodyV1, Failure> {
    // This replica may have dropped a body that another one still has.
    match body::dropped(stored).map(|dropped| dropped.reason) {
        Some(body::Reason::Erased) => return Ok(OpenedBodyV1::Erased),
        Some(body::Reason::Expired) => return Ok(OpenedBodyV1::Expired),
        None => {}
    }
    let sealed_for = body::sealed_for(stored).filter(|_| leaf.event.agent().is_some());
    let sealed_for = sealed_for.ok_or("the leaf names no agent under whose key a body could be sealed")?;
    let Some(keys) = keys_for(reader, replica, leaf, sealed_for).map_err(|problem| problem.detail)? else {
        return Ok(OpenedBodyV1::Erased);
    };
    if expiry::is_expired(&replica.machine.lock().ledger, leaf, stored) {
        sometimes!(true, "a body had expired");
        return Ok(OpenedBodyV1::Expired);
    }
    let (plaintext, commitment) = body::open(&keys, stored).inspect_err(|error| {
        let group = replica.group.id();
        always!(false, "bodies-open-under-their-keys", "partition {group} leaf {}: {error}", leaf.leaf_index);
    })?;
    if commitment != leaf.body_commitment {
        return Err("the body is not the one that the leaf commits to".into());
    }
    Ok(OpenedBodyV1::Body(plaintext))
}
