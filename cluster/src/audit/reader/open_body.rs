//! Decrypts the bodies of audit records for readers. Only the leader of the record's Raft group
//! decrypts, and only after a quorum has confirmed its leadership. Such a leader has applied every
//! acknowledged erasure, so an erased body is never returned.
//!
//! Whether a body has expired is determined by the group's *log time*, the timestamp that the
//! leader writes into each Raft entry. Log time never decreases, but it can lag behind the wall
//! clock. If a body has expired by the wall clock but not yet by log time, the leader first appends
//! an entry to advance log time.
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

use crate::audit::Failure;
use crate::audit::reader::barrier::{CONFIRM_TIMEOUT, leader_timeout};
use crate::audit::reader::messages::{OpenBodiesRequestV1, OpenBodiesResponseV1, OpenedBodyV1};
use crate::audit::reader::subject_keys::keys_for;
use crate::audit::reader::{AuditReader, StoredRecord};
use crate::decide::replica::PartitionReplica;
use crate::replicas::leaders::{confirmed_local_leader, read_leader};

/// Maximum number of bodies in one request.
const ASKED_MAX: usize = 256;
/// No more bodies are added to a response once its decrypted bodies exceed this many bytes.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// Maximum distance between requested records that are read from the disk together.
const READ_AHEAD: u64 = 64;
/// No more bodies are added to a response after this time. A slow leader therefore returns some bodies
/// instead of running into the reader's timeout.
const ANSWER_TIME: Duration = Duration::from_millis(500);

/// How long to wait for one Raft group to return its bodies before the next group is queried in
/// parallel.
const STAGGER: Duration = Duration::from_millis(100);

/// The result of decrypting a body.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "made for one reader and never kept in numbers")]
pub enum Opened {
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

impl Opened {
    /// Returns the body if it was decrypted.
    pub fn body(self) -> Option<BodyV1> {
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
        let Self::Unavailable(why) = self else { return Ok(()) };
        let detail = format!("the content of an audit record cannot be read at the moment: {why}");
        Err(Problem::new(Code::NotReady, detail).retry_after_ms(500))
    }

    /// Returns the result for a stored body without asking a leader to decrypt it.
    pub fn without_leader(stored: &[u8]) -> Self {
        if body::sealed_for(stored).is_some() {
            Self::Unavailable("only the partition's leader can decrypt it".to_owned())
        } else {
            without_body(stored)
        }
    }

    fn of(opened: OpenedBodyV1) -> Self {
        match opened {
            OpenedBodyV1::Body(plaintext) => BodyV1::from_bytes(&plaintext).map_or(Self::Corrupt, Self::Body),
            OpenedBodyV1::Erased => Self::Erased,
            OpenedBodyV1::Expired => Self::Expired,
            OpenedBodyV1::Unavailable(why) => Self::Unavailable(why),
            OpenedBodyV1::Corrupt => Self::Corrupt,
        }
    }
}

/// Decrypts the bodies of records from one group and returns one result per record. `records`
/// contains pairs of leaf index and stored body.
pub async fn open(reader: &Arc<AuditReader>, group: GroupId, records: &[(u64, &[u8])]) -> Vec<Opened> {
    open_leading(reader, group, records, usize::MAX).await
}

/// Like [`open`], but requests no more bodies once it has received more than `bytes_max`. The
/// results then cover only the leading records.
pub async fn open_leading(
    reader: &Arc<AuditReader>,
    group: GroupId,
    records: &[(u64, &[u8])],
    bytes_max: usize,
) -> Vec<Opened> {
    let mut budget = PageBudget::new(bytes_max);
    let mut opened: Vec<Opened> = records.iter().map(|(_, stored)| without_body(stored)).collect();
    let sealed: Vec<usize> = (0..records.len()).filter(|at| body::sealed_for(records[*at].1).is_some()).collect();
    let max_wait = leader_timeout();
    let mut left = sealed.as_slice();
    while let Some(asked) = left.get(..left.len().min(ASKED_MAX)).filter(|asked| !asked.is_empty()) {
        if budget.is_exceeded() {
            opened.truncate(asked[0]);
            break;
        }
        let indexes: Vec<u64> = asked.iter().map(|at| records[*at].0).collect();
        match read_leader(&reader.replicas, group, &OpenBodiesRequestV1 { group: group.0, indexes }, max_wait).await {
            Ok(bodies) if !bodies.is_empty() => {
                budget.admit(bodies.iter().map(plaintext_bytes).sum());
                let answered = bodies.len().min(asked.len());
                asked.iter().zip(bodies).for_each(|(at, answered)| opened[*at] = Opened::of(answered));
                left = &left[answered..];
                // The leader may have spent its time on a failed read. Do not wait for that once per record.
                let last = &opened[asked[answered - 1]];
                if answered < asked.len() && last.is_unavailable() {
                    let failure = last.clone();
                    left.iter().for_each(|at| opened[*at] = failure.clone());
                    break;
                }
            }
            answer => {
                let why = answer.err().map_or_else(
                    || {
                        "the partition leader did not return the content of the requested \
                        audit records"
                            .to_owned()
                    },
                    |it| it.detail,
                );
                left.iter().for_each(|at| opened[*at] = Opened::Unavailable(why.clone()));
                break;
            }
        }
    }
    opened
}

/// Yields one result per record, in the order of `found`. It keeps one page of bodies in memory, and
/// decrypts the next page only on demand.
pub fn open_each<'a>(reader: &'a Arc<AuditReader>, found: &'a [StoredRecord]) -> BoxStream<'a, Opened> {
    let pages = stream::unfold(found, move |left| async move {
        if left.is_empty() {
            return None;
        }
        let page = open_page(reader, left).await;
        let rest = &left[page.len()..];
        Some((stream::iter(page), rest))
    });
    pages.flatten().boxed()
}

/// Decrypts the bodies of records from any number of groups, through the leader of each group. Returns
/// only the leading bodies that fit on a page, and at least one. Bodies are compressed, so their stored
/// size does not bound the memory that they need.
pub async fn open_page(reader: &Arc<AuditReader>, found: &[StoredRecord]) -> Vec<Opened> {
    let mut opened = open_groups(reader, found).await;
    opened.truncate(page_len_by(&opened, PAGE_CONTENT_BYTES_MAX, Opened::content_bytes));
    opened
}

/// Divides a page among the groups by their number of records. Each group can exceed its share
/// by one response. The results end before the first record that was not decrypted.
async fn open_groups(reader: &Arc<AuditReader>, found: &[StoredRecord]) -> Vec<Opened> {
    let mut by_group: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
    (0..found.len()).for_each(|at| by_group.entry(GroupId(found[at].leaf.group)).or_default().push(at));
    let topology = reader.topology.now();
    let region = topology.region(reader.options.node);
    let (near, distant): (Vec<_>, Vec<_>) = by_group
        .into_iter()
        .partition(|(group, _)| topology.home_of(*group).is_none_or(|home| home.spec.region == region));
    let open_group = |(group, positions): (GroupId, Vec<usize>)| async move {
        let share = PAGE_CONTENT_BYTES_MAX / found.len() * positions.len();
        let records: Vec<(u64, &[u8])> =
            positions.iter().map(|at| (found[*at].leaf.leaf_index, found[*at].stored.as_slice())).collect();
        let opened = open_leading(reader, group, &records, share).await;
        positions.into_iter().zip(opened)
    };
    // Query the Raft groups one after another, so that decrypting a single page of results does not
    // occupy all cores. If a group is slow, start the next one without waiting for it. Otherwise
    // the timeouts of several groups without a leader would add up. The groups of other regions
    // start at once, or their round trips would add up.
    let mut pending = FuturesUnordered::new();
    let mut all: BTreeMap<usize, Opened> = BTreeMap::new();
    for group in distant {
        pending.push(open_group(group));
    }
    for group in near {
        pending.push(open_group(group));
        all.extend(timeout(&*reader.env.clock, STAGGER, pending.next()).await.flatten().into_iter().flatten());
    }
    while let Some(opened) = pending.next().await {
        all.extend(opened);
    }
    (0..found.len()).map_while(|at| all.remove(&at)).collect()
}

fn plaintext_bytes(opened: &OpenedBodyV1) -> usize {
    if let OpenedBodyV1::Body(plaintext) = opened { plaintext.len() } else { 0 }
}

/// Returns the result for a record whose body was dropped or that never had an encrypted body.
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
        let until = reader.env.clock.now() + ANSWER_TIME;
        let indexes = &self.indexes[..self.indexes.len().min(ASKED_MAX)];
        let mut ahead = BTreeMap::new();
        for at in 0..indexes.len() {
            let response = match read(&reader, self.group, &indexes[at..], &mut ahead).await {
                Ok((leaf, stored)) => {
                    if !has_passed && is_due(&reader, &replica, &leaf, &stored) {
                        has_passed = true;
                        // Propose an empty command to advance log time. A failure can be ignored,
                        // because it only leaves log time unchanged.
                        let _ = replica.propose(&leader_state, HeaderV1::Tick, Vec::new(), CONFIRM_TIMEOUT).await;
                    }
                    opened(&reader, &replica, &leaf, &stored)
                }
                Err(why) => OpenedBodyV1::Unavailable(why.to_string()),
            };
            bytes += plaintext_bytes(&response);
            bodies.push(response);
            if bytes > ANSWER_BYTES_MAX || reader.env.clock.now() >= until {
                break;
            }
        }
        Ok(bodies)
    }
}

/// Reads the record at the first of `indexes`, which must not be empty. Closely following records are read
/// with it into `ahead`, because every read fetches a whole frame of the segment.
async fn read(
    reader: &AuditReader,
    group: u32,
    indexes: &[u64],
    ahead: &mut BTreeMap<u64, (Vec<u8>, Vec<u8>)>,
) -> Result<(LeafV1, Vec<u8>), Failure> {
    let first = indexes[0];
    if !ahead.contains_key(&first) {
        let distances = indexes.iter().map_while(|index| index.checked_sub(first));
        let count = distances.take_while(|distance| *distance < READ_AHEAD).max().unwrap_or(0) + 1;
        let mut batch = reader.leaves(GroupId(group), first, count).await;
        if count > 1 && batch.is_err() {
            // A damaged frame that follows the record must not make it unavailable.
            batch = reader.leaves(GroupId(group), first, 1).await;
        }
        *ahead = (first..=u64::MAX).zip(batch.map_err(|problem| problem.detail)?.records).collect();
    }
    let (leaf, stored) = ahead.remove(&first).ok_or("the audit record does not exist or is lost")?;
    Ok((LeafV1::decode(&leaf)?, stored))
}

/// Returns `true` if a body has expired according to this node's wall clock but not according to
/// log time. That happens if log time has not advanced recently, or if the clock is wrong.
fn is_due(reader: &AuditReader, replica: &PartitionReplica, leaf: &LeafV1, stored: &[u8]) -> bool {
    let Some(body) = expiry::facts_of(leaf, body::sealed_for(stored)) else { return false };
    let machine = replica.machine.lock();
    let is_past = |now_ns: u64| machine.ledger.retention().is_expired(&body, now_ns);
    !is_past(machine.ledger.now_ns()) && is_past(reader.env.clock.wall_ns())
}

/// Decrypts one body, using the keys and retention periods in the replica's current state. A body that
/// does not match the commitment in its leaf is corrupt.
fn opened(reader: &AuditReader, replica: &PartitionReplica, leaf: &LeafV1, stored: &[u8]) -> OpenedBodyV1 {
    // This replica may already have dropped a body that the requester's replica still stores.
    match body::dropped(stored).map(|dropped| dropped.reason) {
        Some(body::Reason::Erased) => return OpenedBodyV1::Erased,
        Some(body::Reason::Expired) => return OpenedBodyV1::Expired,
        None => {}
    }
    let Some(sealed_for) = body::sealed_for(stored).filter(|_| leaf.event.agent().is_some()) else {
        return corrupt(leaf, "it is not encrypted, or its record names no agent");
    };
    let keys = match keys_for(reader, replica, leaf, sealed_for) {
        Ok(Some(keys)) => keys,
        Ok(None) => return OpenedBodyV1::Erased,
        Err(problem) if problem.code == Code::NotReady => return OpenedBodyV1::Unavailable(problem.detail),
        Err(_) => return corrupt(leaf, "its key cannot be decrypted"),
    };
    let limit_ns = reader.replicas.clock_monitor.expiry_limit_ns(&*reader.env.clock);
    if expiry::is_expired(&replica.machine.lock().ledger, limit_ns, leaf, stored) {
        sometimes!(true, "a body had expired");
        return OpenedBodyV1::Expired;
    }
    match body::open(&keys, stored) {
        Ok((plaintext, commitment)) if commitment == leaf.body_commitment => OpenedBodyV1::Body(plaintext),
        Ok(_) => corrupt(leaf, "it does not match the hash that was recorded for it"),
        Err(error) => {
            let group = replica.group.id();
            always!(false, "bodies-decrypt", "partition {group} leaf {}: {error}", leaf.leaf_index);
            corrupt(leaf, &error.to_string())
        }
    }
}

fn corrupt(leaf: &LeafV1, why: &str) -> OpenedBodyV1 {
    tracing::error!(partition = leaf.group, record = leaf.leaf_index, why, "the content of an audit record is corrupt");
    OpenedBodyV1::Corrupt
}
