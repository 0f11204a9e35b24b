//! Decrypts the bodies of audit records for readers. Only the leader of the record's Raft group
//! decrypts, and only after a quorum has confirmed its leadership. Such a leader has applied every
//! acknowledged erasure, so an erased body is never returned.
//!
//! Whether a body has expired is determined by the group's log time. Log time never decreases, but
//! it can lag behind the wall clock. If a body has expired by the wall clock but not yet by log
//! time, the leader first appends an entry to advance log time.
//!
//! A body is accepted only if it matches the cryptographic commitment in the record's leaf. This
//! module does not cache decrypted bodies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream, FuturesUnordered};

use nethical_audit::body;
use nethical_audit::leaf::LeafV1;
use nethical_audit_store::body::BodyV1;
use nethical_audit_store::expiry;
use nethical_env::timeout;
use nethical_ledger::command::HeaderV1;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::PAGE_CONTENT_BYTES_MAX;
use nethical_protocol::size::{PageBudget, encoded_bytes, page_len_by};
use nethical_protocol::{always, sometimes};

use crate::audit::BoxError;
use crate::audit::reader::barrier::{CONFIRM_TIMEOUT, LEADER_TIMEOUT};
use crate::audit::reader::messages::{DecryptBodiesRequestV1, DecryptBodiesResponseV1, DecryptedBodyV1};
use crate::audit::reader::subject_keys::keys_for;
use crate::audit::reader::{AuditReader, StoredRecord};
use crate::decide::replica::PartitionReplica;
use crate::replicas::leaders::{confirmed_local_leader, read_leader};

/// Maximum number of bodies in one request.
const REQUEST_BODIES_MAX: usize = 256;
/// No more bodies are added to a response once its decrypted bodies exceed this many bytes.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum distance between requested records that are read from the disk together.
const READ_AHEAD: u64 = 64;
/// No more bodies are added to a response after this time. A slow leader therefore returns some bodies
/// instead of running into the reader's timeout.
const RESPONSE_TIME_MAX: Duration = Duration::from_millis(500);

/// How long to wait for one Raft group to return its bodies before the next group is queried in
/// parallel.
const STAGGER: Duration = Duration::from_millis(100);

/// The result of decrypting a body.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "made for one reader and never kept in numbers")]
pub enum DecryptedBody {
    /// The record never had a body, or its body contains no personal data.
    None,
    /// The decrypted body.
    Body(BodyV1),
    /// The data of the agent or person that the body concerns was erased, so the body's key no
    /// longer exists.
    Erased,
    /// The tenant's retention period for the body has expired.
    Expired,
    /// The body cannot be decrypted at the moment, for the given reason.
    Unavailable(String),
    /// The stored body or its key is damaged, so a retry cannot succeed.
    Corrupt,
}

impl DecryptedBody {
    /// Returns the body if it was decrypted.
    pub fn into_body(self) -> Option<BodyV1> {
        match self {
            Self::Body(body) => Some(body),
            _ => None,
        }
    }

    /// Returns the size of the decrypted body in bytes, or 0 if there is none.
    pub fn content_bytes(&self) -> usize {
        if let Self::Body(body) = self { encoded_bytes(body) } else { 0 }
    }

    /// Returns `true` if the body could not be read, but a later attempt may succeed.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }

    /// Checks that this result is final.
    ///
    /// # Errors
    /// Returns `not-ready` if the body is temporarily unavailable.
    pub fn check_available(&self) -> Result<(), Problem> {
        let Self::Unavailable(reason) = self else { return Ok(()) };
        let detail = format!("the content of an audit record cannot be read at the moment: {reason}");
        Err(Problem::new(Code::NotReady, detail).retry_after_ms(500))
    }

    /// Returns the result for a stored body without asking a leader to decrypt it.
    pub fn without_leader(stored: &[u8]) -> Self {
        if body::key_ids(stored).is_some() {
            Self::Unavailable("only the partition's leader can decrypt it".to_owned())
        } else {
            without_body(stored)
        }
    }

    fn from_message(decrypted: DecryptedBodyV1) -> Self {
        match decrypted {
            DecryptedBodyV1::Body(plaintext) => BodyV1::from_bytes(&plaintext).map_or(Self::Corrupt, Self::Body),
            DecryptedBodyV1::Erased => Self::Erased,
            DecryptedBodyV1::Expired => Self::Expired,
            DecryptedBodyV1::Unavailable(reason) => Self::Unavailable(reason),
            DecryptedBodyV1::Corrupt => Self::Corrupt,
        }
    }
}

/// Decrypts the bodies of records from one group and returns one result per record. `records`
/// contains pairs of leaf index and stored body.
pub async fn decrypt(reader: &Arc<AuditReader>, group: GroupId, records: &[(u64, &[u8])]) -> Vec<DecryptedBody> {
    decrypt_leading(reader, group, records, usize::MAX).await
}

/// Like [`decrypt`], but requests no more bodies once it has received more than `bytes_max`. The
/// results then cover only the leading records.
pub async fn decrypt_leading(
    reader: &Arc<AuditReader>,
    group: GroupId,
    records: &[(u64, &[u8])],
    bytes_max: usize,
) -> Vec<DecryptedBody> {
    let mut budget = PageBudget::new(bytes_max);
    let mut decrypted: Vec<DecryptedBody> = records.iter().map(|(_, stored)| without_body(stored)).collect();
    let encrypted_positions: Vec<usize> =
        (0..records.len()).filter(|position| body::key_ids(records[*position].1).is_some()).collect();
    let mut remaining = encrypted_positions.as_slice();
    while !remaining.is_empty() {
        let batch = &remaining[..remaining.len().min(REQUEST_BODIES_MAX)];
        if budget.is_exceeded() {
            decrypted.truncate(batch[0]);
            break;
        }

        let indexes: Vec<u64> = batch.iter().map(|position| records[*position].0).collect();
        let request = DecryptBodiesRequestV1 { group: group.0, indexes };
        let bodies = match read_leader(&reader.replicas, group, &request, LEADER_TIMEOUT).await {
            Ok(bodies) if !bodies.is_empty() => bodies,
            response => {
                let no_bodies =
                    || "the partition leader did not return the content of the requested audit records".to_owned();
                let reason = response.err().map_or_else(no_bodies, |problem| problem.detail);
                remaining.iter().for_each(|position| decrypted[*position] = DecryptedBody::Unavailable(reason.clone()));
                break;
            }
        };

        // The leader may return only the leading bodies. The next request continues after them.
        budget.admit(bodies.iter().map(plaintext_bytes).sum());
        let received = bodies.len().min(batch.len());
        for (position, body) in batch.iter().zip(bodies) {
            decrypted[*position] = DecryptedBody::from_message(body);
        }
        remaining = &remaining[received..];

        // The leader may have spent its time on a failed read. Do not wait for that once per
        // record.
        let last = &decrypted[batch[received - 1]];
        if received < batch.len() && last.is_unavailable() {
            let failure = last.clone();
            remaining.iter().for_each(|position| decrypted[*position] = failure.clone());
            break;
        }
    }
    decrypted
}

/// Yields one result per record, in the order of `records`. It keeps one page of bodies in memory, and
/// decrypts the next page only on demand.
pub fn decrypt_each<'a>(reader: &'a Arc<AuditReader>, records: &'a [StoredRecord]) -> BoxStream<'a, DecryptedBody> {
    let pages = stream::unfold(records, move |remaining| async move {
        if remaining.is_empty() {
            return None;
        }
        let page = decrypt_page(reader, remaining).await;
        let rest = &remaining[page.len()..];
        Some((stream::iter(page), rest))
    });
    pages.flatten().boxed()
}

/// Decrypts the bodies of records from any number of groups, through the leader of each group. Returns
/// only the leading bodies that fit on a page, and at least one. Bodies are compressed, so their stored
/// size does not bound the memory that they need.
pub async fn decrypt_page(reader: &Arc<AuditReader>, records: &[StoredRecord]) -> Vec<DecryptedBody> {
    let mut decrypted = decrypt_by_group(reader, records).await;
    decrypted.truncate(page_len_by(&decrypted, PAGE_CONTENT_BYTES_MAX, DecryptedBody::content_bytes));
    decrypted
}

/// Divides a page among the groups by their number of records. Each group can exceed its share
/// by one response. The results end before the first record that was not decrypted.
async fn decrypt_by_group(reader: &Arc<AuditReader>, stored_records: &[StoredRecord]) -> Vec<DecryptedBody> {
    let mut by_group: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
    for (position, record) in stored_records.iter().enumerate() {
        by_group.entry(GroupId(record.leaf.group)).or_default().push(position);
    }
    let topology = reader.topology.latest();
    let region = topology.region(reader.options.node);
    let (local_groups, remote_groups): (Vec<_>, Vec<_>) = by_group
        .into_iter()
        .partition(|(group, _)| topology.home_of(*group).is_none_or(|home| home.spec.region == region));

    let decrypt_group = |(group, positions): (GroupId, Vec<usize>)| async move {
        let share = PAGE_CONTENT_BYTES_MAX / stored_records.len() * positions.len();
        let records: Vec<(u64, &[u8])> = positions
            .iter()
            .map(|position| &stored_records[*position])
            .map(|record| (record.leaf.leaf_index, record.stored_body.as_slice()))
            .collect();
        let decrypted = decrypt_leading(reader, group, &records, share).await;
        positions.into_iter().zip(decrypted)
    };

    // Query the Raft groups one after another, so that decrypting a single page of results does not
    // occupy all cores. If a group is slow, start the next one without waiting for it. Otherwise
    // the timeouts of several groups without a leader would add up. The groups of other regions
    // start at once, or their round trips would add up.
    let mut pending = FuturesUnordered::new();
    let mut results: BTreeMap<usize, DecryptedBody> = BTreeMap::new();
    for group in remote_groups {
        pending.push(decrypt_group(group));
    }
    for group in local_groups {
        pending.push(decrypt_group(group));
        if let Some(Some(decrypted)) = timeout(&*reader.env.clock, STAGGER, pending.next()).await {
            results.extend(decrypted);
        }
    }
    while let Some(decrypted) = pending.next().await {
        results.extend(decrypted);
    }
    (0..stored_records.len()).map_while(|position| results.remove(&position)).collect()
}

fn plaintext_bytes(decrypted: &DecryptedBodyV1) -> usize {
    if let DecryptedBodyV1::Body(plaintext) = decrypted { plaintext.len() } else { 0 }
}

/// Returns the result for a record whose body was dropped or that never had an encrypted body.
fn without_body(stored: &[u8]) -> DecryptedBody {
    match body::decode_placeholder(stored).map(|dropped| dropped.reason) {
        Some(body::DropReason::Erased) => DecryptedBody::Erased,
        Some(body::DropReason::Expired) => DecryptedBody::Expired,
        None => DecryptedBody::None,
    }
}

impl DecryptBodiesRequestV1 {
    /// Decrypts the requested bodies in order, until the response reaches its limit on size or
    /// time. Fails unless a quorum confirms that this node leads the partition.
    pub(crate) async fn handle(self, reader: Arc<AuditReader>, _: NodeId) -> DecryptBodiesResponseV1 {
        let (replica, leader_state) =
            confirmed_local_leader(&reader.replicas, GroupId(self.group), CONFIRM_TIMEOUT).await?;
        let mut bodies = Vec::new();
        let mut bytes = 0;
        let mut has_advanced_time = false;
        let deadline = reader.env.clock.now() + RESPONSE_TIME_MAX;
        let indexes = &self.indexes[..self.indexes.len().min(REQUEST_BODIES_MAX)];
        let mut lookahead = BTreeMap::new();
        for position in 0..indexes.len() {
            let response = match read_with_lookahead(&reader, self.group, &indexes[position..], &mut lookahead).await {
                Ok((leaf, stored)) => {
                    if !has_advanced_time && is_expired_by_wall_clock_only(&reader, &replica, &leaf, &stored) {
                        has_advanced_time = true;
                        // Propose an empty command to advance log time. A failure can be ignored,
                        // because it only leaves log time unchanged.
                        let _ = replica.propose(&leader_state, HeaderV1::Tick, Vec::new(), CONFIRM_TIMEOUT).await;
                    }
                    decrypt_locally(&reader, &replica, &leaf, &stored)
                }
                Err(reason) => DecryptedBodyV1::Unavailable(reason.to_string()),
            };
            bytes += plaintext_bytes(&response);
            bodies.push(response);
            if bytes > RESPONSE_BYTES_MAX || reader.env.clock.now() >= deadline {
                break;
            }
        }
        Ok(bodies)
    }
}

/// Reads the record at the first of `indexes`, which must not be empty. Closely following records are read
/// with it into `lookahead`, because every read fetches a whole frame of the segment.
async fn read_with_lookahead(
    reader: &AuditReader,
    group: u32,
    indexes: &[u64],
    lookahead: &mut BTreeMap<u64, (Vec<u8>, Vec<u8>)>,
) -> Result<(LeafV1, Vec<u8>), BoxError> {
    let first = indexes[0];
    if !lookahead.contains_key(&first) {
        let distances = indexes.iter().map_while(|index| index.checked_sub(first));
        let count = distances.take_while(|distance| *distance < READ_AHEAD).max().unwrap_or(0) + 1;
        let mut batch = reader.leaves(GroupId(group), first, count).await;
        if count > 1 && batch.is_err() {
            // A damaged frame that follows the record must not make it unavailable.
            batch = reader.leaves(GroupId(group), first, 1).await;
        }
        *lookahead = (first..=u64::MAX).zip(batch.map_err(|problem| problem.detail)?.records).collect();
    }
    let (leaf, stored) = lookahead.remove(&first).ok_or("the audit record does not exist or is lost")?;
    Ok((LeafV1::decode(&leaf)?, stored))
}

/// Returns `true` if a body has expired according to this node's wall clock but not according to
/// log time. That happens if log time has not advanced recently, or if the clock is wrong.
fn is_expired_by_wall_clock_only(
    reader: &AuditReader,
    replica: &PartitionReplica,
    leaf: &LeafV1,
    stored: &[u8],
) -> bool {
    let Some(metadata) = expiry::body_metadata(leaf, body::key_ids(stored)) else { return false };
    let machine = replica.machine.lock();
    let is_expired_at = |now_ns: u64| machine.ledger.retention().is_expired(&metadata, now_ns);
    !is_expired_at(machine.ledger.now_ns()) && is_expired_at(reader.env.clock.wall_ns())
}

/// Decrypts one body, using the keys and retention periods in the replica's current state. A body that
/// does not match the commitment in its leaf is corrupt.
fn decrypt_locally(reader: &AuditReader, replica: &PartitionReplica, leaf: &LeafV1, stored: &[u8]) -> DecryptedBodyV1 {
    // This replica may already have dropped a body that the requester's replica still stores.
    match body::decode_placeholder(stored).map(|dropped| dropped.reason) {
        Some(body::DropReason::Erased) => return DecryptedBodyV1::Erased,
        Some(body::DropReason::Expired) => return DecryptedBodyV1::Expired,
        None => {}
    }
    let Some(key_ids) = body::key_ids(stored).filter(|_| leaf.event.slot_tenant_agent().is_some()) else {
        return report_corrupt(leaf, "it is not encrypted, or its record names no agent");
    };
    let keys = match keys_for(reader, replica, leaf, key_ids) {
        Ok(Some(keys)) => keys,
        Ok(None) => return DecryptedBodyV1::Erased,
        Err(problem) if problem.code == Code::NotReady => return DecryptedBodyV1::Unavailable(problem.detail),
        Err(_) => return report_corrupt(leaf, "its key cannot be decrypted"),
    };
    let limit_ns = reader.replicas.clock_monitor.expiry_limit_ns(&*reader.env.clock);
    if expiry::is_expired(&replica.machine.lock().ledger, limit_ns, leaf, stored) {
        sometimes!(true, "a body had expired");
        return DecryptedBodyV1::Expired;
    }
    match body::decrypt(&keys, stored) {
        Ok((plaintext, commitment)) if commitment == leaf.body_commitment => DecryptedBodyV1::Body(plaintext),
        Ok(_) => report_corrupt(leaf, "it does not match the hash that was recorded for it"),
        Err(error) => {
            let group = replica.group.id();
            always!(false, "bodies-decrypt", "partition {group} leaf {}: {error}", leaf.leaf_index);
            report_corrupt(leaf, &error.to_string())
        }
    }
}

fn report_corrupt(leaf: &LeafV1, reason: &str) -> DecryptedBodyV1 {
    tracing::error!(
        partition = leaf.group,
        record = leaf.leaf_index,
        reason,
        "the content of an audit record is corrupt"
    );
    DecryptedBodyV1::Corrupt
}
