//! Carries a copy of state in pages: from the leader of one partition to that of another, and from
//! there into its log.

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

/// Time limit for one page, or for one step in a log.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// Number of pages that are proposed at once.
const PAGES_IN_FLIGHT: usize = 8;

/// Bytes of a page in a message. A page in the log has a quarter of them.
fn page_bytes() -> usize {
    probe::knob("propose.entry-bytes", ENTRY_BYTES_MAX as u64) as usize
}

/// The page of a copy that begins at `offset`. Empty beyond its end.
pub(super) fn page_of(copy: &[u8], offset: u64) -> PageV1 {
    let rest = copy.get(offset as usize..).unwrap_or_default();
    PageV1 { total: copy.len() as u64, bytes: rest[..rest.len().min(page_bytes())].to_vec() }
}

/// Completes a copy after its first page. `request` asks the leader of `group` for the page at an
/// offset.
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
            return Err(retry_later_error("the pages of a copy do not belong together"));
        }
        copy.extend(page.bytes);
    }
    Ok(copy)
}

/// Stages a copy in the partition's ledger.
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

/// Proposes a step. Fails unless it has taken effect.
pub(super) async fn apply(
    replica: &PartitionReplica,
    leader_state: &LeaderState,
    step: TransferV1,
) -> Result<(), Problem> {
    let (entry, at) = replica.propose(leader_state, HeaderV1::Transfer(step), Vec::new(), TIMEOUT).await?;
    match entry.results[at].outcome {
        OutcomeV1::Transferred => Ok(()),
        _ => Err(retry_later_error("the ledger has not taken a step of a transfer")),
    }
}

/// Tells the control group that a step is complete.
pub(super) async fn report(splits: &Splits, done: Change) -> Result<(), Problem> {
    change(&splits.control, ChangeRulesV1::Topology(done)).await.map(drop)
}

/// Problem of a step that is tried again.
pub(super) fn retry_later_error(why: &str) -> Problem {
    Problem::new(Code::NotReady, why)
}
