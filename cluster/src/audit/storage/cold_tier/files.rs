//! Lists the files of the cold tier, and gives out single keys so that external programs can read
//! them.
//!
//! Only a group's leader answers, after a quorum has confirmed it. It refuses a key while the file
//! contains a body that nobody may read any more, because access cannot be withdrawn later. The
//! file is first replaced by one with a new key.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;

use nethical_ledger::subject::ColdFile;
use nethical_protocol::api::{ColdFileView, ColdKeyView, ColdList, ColdQuery};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::limits::MESSAGE_PAGE_BYTES_MAX;
use nethical_protocol::size::page_len;

use crate::audit::reader::cold_body::file_with;
use crate::audit::storage::AuditStorage;
use crate::audit::storage::cold_tier::Tier;
use crate::audit::storage::messages::{ColdFileV1, ColdFilesRequestV1, ColdFilesResponseV1};
use crate::decide::actor::seal;
use crate::decide::replica::PartitionReplica;
use crate::replicas::leaders::{call_leader, confirmed_local_leader};
use crate::runtime::rpc::LeaderError;

/// Number of cold-file keys given out since the start.
pub const KEYS_GIVEN_TOTAL: &str = "nethical_audit_cold_keys_given_total";

/// Maximum number of files of one group in an answer.
const FILES_MAX: u32 = 1_000;
/// Time limit for a group's leader to list its files.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for checking a file's leaves before its key is given out.
const KEY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a quorum to confirm the leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Files of all groups, or of one.
///
/// # Errors
/// `not-found` if there is no such group. Groups that do not answer are named in the list.
pub async fn list(storage: Arc<AuditStorage>, query: ColdQuery) -> Result<ColdList, Problem> {
    let is_asked = |group: &GroupId| group.is_partition() && query.group.is_none_or(|asked| asked == group.0);
    let groups: Vec<GroupId> = storage.topology.groups().filter(is_asked).collect();
    if groups.is_empty() {
        return Err(Problem::new(Code::NotFound, "there is no such partition"));
    }
    let limit = query.limit.unwrap_or(FILES_MAX).clamp(1, FILES_MAX);
    let asked = groups.iter().map(|group| {
        let (storage, request) =
            (&storage, ColdFilesRequestV1 { group: group.0, from: query.from, limit, with_key: false });
        async move { (group.0, call_leader(&storage.replicas, *group, &request, LIST_TIMEOUT).await) }
    });
    let mut list = ColdList::default();
    for (group, found) in join_all(asked).await {
        let Ok((files, has_more)) = found else {
            list.awaiting.push(group);
            continue;
        };
        list.files.extend(files.into_iter().map(|file| file.view));
        list.more.extend(has_more.then_some(group));
    }
    Ok(list)
}

/// Key of the file that begins with an entry.
///
/// # Errors
/// `not-found` if there is no such file. `not-ready` while it is being replaced. `no-quorum` if the
/// leader does not answer.
pub async fn key(storage: Arc<AuditStorage>, group: GroupId, first: u64) -> Result<ColdKeyView, Problem> {
    if !storage.topology.has_partition(group) {
        return Err(Problem::new(Code::NotFound, format!("there is no partition {group}")));
    }
    let request = ColdFilesRequestV1 { group: group.0, from: first, limit: 1, with_key: true };
    let (files, _) = call_leader(&storage.replicas, group, &request, KEY_TIMEOUT).await?;
    let none = || {
        let detail = format!("no file of the cold tier begins with entry {first} of partition {group}");
        Problem::new(Code::NotFound, detail)
    };
    let ColdFileV1 { view: file, key } = files.into_iter().next().ok_or_else(none)?;
    Ok(ColdKeyView { file, key: STANDARD.encode(key) })
}

impl ColdFilesRequestV1 {
    pub(crate) async fn handle(self, storage: Arc<AuditStorage>, _: NodeId) -> ColdFilesResponseV1 {
        let (replica, _) = confirmed_local_leader(&storage.replicas, GroupId(self.group), CONFIRM_TIMEOUT).await?;
        match self.with_key {
            true => key_here(&storage, &replica, self.from).await,
            false => files_here(&storage, &replica, &self),
        }
    }
}

fn files_here(storage: &AuditStorage, replica: &PartitionReplica, request: &ColdFilesRequestV1) -> ColdFilesResponseV1 {
    let limit = request.limit.clamp(1, FILES_MAX) as usize;
    let files: Vec<ColdFile> = {
        let machine = replica.machine.lock();
        let behind = machine.ledger.subjects().cold_files().filter(|file| file.next() > request.from);
        behind.take(limit + 1).copied().collect()
    };
    let read = crate::audit::storage::cold_tier::flaws(storage, replica).into_iter().map(|flaw| (flaw.first, flaw.why));
    let flaws: Vec<(u64, String)> = read.chain(replica.cold.failed()).collect();
    let mut page: Vec<ColdFileV1> =
        files.iter().take(limit).map(|file| file_view(storage, replica, file, &flaws)).collect();
    page.truncate(page_len(&page, MESSAGE_PAGE_BYTES_MAX));
    let has_more = page.len() < files.len();
    Ok((page, has_more))
}

fn file_view(
    storage: &AuditStorage,
    replica: &PartitionReplica,
    file: &ColdFile,
    flaws: &[(u64, String)],
) -> ColdFileV1 {
    let ColdFile { first, leaves, bytes, bodies, object, .. } = *file;
    let name =
        crate::audit::reader::cold_body::object_name(&storage.options.cluster, replica.store.log(), first, &object);
    let flaw = flaws.iter().find(|(at, _)| *at == first).map(|(_, why)| why.clone()).unwrap_or_default();
    let (group, last) = (replica.group.id().0, first.saturating_add(u64::from(leaves)).saturating_sub(1));
    ColdFileV1 { view: ColdFileView { group, first, last, bodies, bytes, object: name, flaw }, key: Vec::new() }
}

/// Key of a file, if all its bodies may be read.
async fn key_here(storage: &AuditStorage, replica: &PartitionReplica, first: u64) -> ColdFilesResponseV1 {
    let found = file_with(replica, first).filter(|(file, _)| file.first == first);
    let Some((file, wrapped)) = found else { return Ok((Vec::new(), false)) };
    let refused = |why: String| LeaderError::Problem(Problem::new(Code::NotReady, why).retry_after_ms(5_000));
    let tier = Tier::of(storage, replica).map_err(|why| refused(why.to_owned()))?;
    if tier.has_unreadable(&tier.rule(), &file).await.map_err(|why| refused(why.to_string()))? {
        return Err(refused("the file holds bodies that are to go, and must be rebuilt without them first".to_owned()));
    }
    // Checks again for an erasure or a replacement applied meanwhile.
    let is_current = file_with(replica, first).is_some_and(|(now, _)| now == file);
    if !is_current || replica.machine.lock().ledger.subjects().erased_since(&file).next().is_some() {
        return Err(refused("the file is being rebuilt".to_owned()));
    }
    let key = seal::open(&storage.keys, replica.group.id(), &wrapped).map_err(|problem| refused(problem.detail))?;
    metrics::counter!(KEYS_GIVEN_TOTAL).increment(1);
    tracing::warn!(partition = %replica.group.id(), first, "the key of a cold file was given out");
    let file = file_view(storage, replica, &file, &[]);
    Ok((vec![ColdFileV1 { key: key.to_vec(), ..file }], false))
}
