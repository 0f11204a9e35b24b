//! Transfers encoded state between partitions in pages. The leader of the receiving partition
//! fetches the pages from the leader of the source partition, and then proposes them to its own
//! Raft log.

use std::time::Duration;

use futures::future::join_all;

use nethical_ledger::command::{HeaderV1, TransferV1};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;
use nethical_protocol::limits::{ENTRY_BYTES_MAX, SNAPSHOT_BYTES_MAX};
use nethical_protocol::probe;
use nethical_protocol::topology::Change;

use crate::control::change::change;
use crate::control::messages::ChangeRulesV1;
use crate::decide::actor::term::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::replicas::leaders::call_leader;
use crate::runtime::rpc::RpcRequest;
use crate::split::Splits;
use crate::split::messages::{PageResponseV1, PageV1};

/// Timeout for fetching one page or committing one step of a transfer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// Number of pages that are proposed concurrently.
const PAGES_IN_FLIGHT: usize = 8;

/// Returns the size in bytes of a page in an RPC message. Pages in the Raft log are a quarter of
/// this size.
fn page_bytes() -> usize {
    probe::knob("propose.entry-bytes", ENTRY_BYTES_MAX as u64) as usize
}

/// Returns the page of `copy` that starts at byte `offset`. The page is empty if `offset` is past
/// the end.
pub(super) fn page_of(copy: &[u8], offset: u64) -> PageV1 {
    let rest = copy.get(offset as usize..).unwrap_or_default();
    PageV1 { total: copy.len() as u64, bytes: rest[..rest.len().min(page_bytes())].to_vec() }
}

/// Fetches the pages after `first` from the leader of `group`, and returns the complete copy.
/// `request` builds the request for the page at a given byte offset.
pub(super) async fn fetch<Q: RpcRequest<Response = PageResponseV1>>(
    splits: &Splits,
    group: GroupId,
    first: PageV1,
    request: impl Fn(u64) -> Q,
) -> Result<Vec<u8>, Problem> {
    let PageV1 { total, bytes: mut copy } = first;
    while (copy.len() as u64) < total {
        let next = request(copy.len() as u64);
        let page = call_leader(&splits.replicas, group, &next, TIMEOUT).await?;
        if page.total != total || page.bytes.is_empty() || copy.len() > SNAPSHOT_BYTES_MAX {
            return Err(retry_later_error("received inconsistent pages while copying agent state between partitions"));
        }
        copy.extend(page.bytes);
    }
    Ok(copy)
}

/// Proposes `copy` page by page to the partition's Raft log. The partition's ledger buffers the
/// pages until a later transfer step installs the complete copy.
pub(super) async fn stage(replica: &PartitionReplica, leader_state: &LeaderState, copy: &[u8]) -> Result<(), Problem> {
    let bytes = (page_bytes() / 4).max(1);
    for first in (0..copy.len()).step_by(bytes * PAGES_IN_FLIGHT) {
        let mut proposed = Vec::new();
        for offset in (first..copy.len()).step_by(bytes).take(PAGES_IN_FLIGHT) {
            let page = copy[offset..copy.len().min(offset + bytes)].to_vec();
            proposed.push(apply(replica, leader_state, TransferV1::Page { offset: offset as u64, bytes: page }));
        }
        join_all(proposed).await.into_iter().collect::<Result<(), Problem>>()?;
    }
    Ok(())
}

/// Proposes a transfer step and waits for it to be applied. Fails unless the step took effect.
pub(super) async fn apply(
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    step: TransferV1,
) -> Result<(), Problem> {
    let (entry, at) = replica.propose(leader_state, HeaderV1::Transfer(step), Vec::new(), TIMEOUT).await?;
    match entry.results[at].outcome {
        OutcomeV1::Transferred => Ok(()),
        _ => Err(retry_later_error("the partition rejected a step in copying agent state between partitions")),
    }
}

/// Reports a completed step to the control group.
pub(super) async fn report(splits: &Splits, done: Change) -> Result<(), Problem> {
    change(&splits.control, ChangeRulesV1::Topology(done)).await.map(drop)
}

/// Returns the error for a step that will be retried.
pub(super) fn retry_later_error(why: &str) -> Problem {
    Problem::new(Code::NotReady, why)
}
