//! Lists the calls that the listeners of all nodes refused.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::api::{RefusalList, RefusalQuery, RefusalView};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::NodeId;
use nethical_protocol::limits::REFUSALS_PAGE_MAX;

use crate::stats::Stats;
use crate::stats::messages::{RefusalV1, RefusalsRequestV1, RefusalsResponseV1};

/// Time limit for a node.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Default number of refused calls.
const COUNT_DEFAULT: usize = 50;

impl RefusalsRequestV1 {
    pub(crate) async fn handle(self, stats: Arc<Stats>, _: NodeId) -> RefusalsResponseV1 {
        let count = (self.count as usize).min(REFUSALS_PAGE_MAX);
        RefusalsResponseV1 { refusals: stats.refusals.newest(self.tenant.as_deref(), count) }
    }
}

/// Refused calls of all nodes that answer, the newest first.
pub async fn list(stats: Arc<Stats>, query: RefusalQuery) -> Result<RefusalList, Problem> {
    let count = query.limit.unwrap_or(COUNT_DEFAULT).clamp(1, REFUSALS_PAGE_MAX);
    let request = RefusalsRequestV1 { tenant: query.tenant, count: count as u64 };
    let (answers, awaiting) = stats.rpc.gather(&request, TIMEOUT).await;
    let mut refusals = Vec::new();
    for (node, answer) in answers {
        for RefusalV1 { call, count, first_ns, last_ns } in answer.refusals {
            refusals.push(RefusalView { node, call, count, first_ns, last_ns });
        }
    }
    refusals.sort_by_key(|refusal| Reverse(refusal.last_ns));
    refusals.truncate(count);
    Ok(RefusalList { refusals, awaiting })
}
