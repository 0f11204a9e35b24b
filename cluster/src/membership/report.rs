//! Status of this node and its groups.

use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::ids::NodeId;
use nethical_replicate::group::{Group, Progress};

use crate::groups::Core;
use crate::groups::ask::Question;
use crate::message::{AskReportV1, GroupReportV1, NodeReportV1};
use crate::records::sign;

impl Question for AskReportV1 {
    const KIND: u16 = 57;
    type Answer = NodeReportV1;

    async fn answer(self, core: Arc<Core>, _: NodeId) -> NodeReportV1 {
        let leaves = |group| core.partition(group).map_or(0, |replica| replica.machine.lock().tree().0);
        let ((started, started_ns), world) = (core.shared.started, &core.shared.world);
        let ms = |time: Duration| time.as_millis() as u64;
        NodeReportV1 {
            node: core.shared.options.node.0,
            pid: core.shared.options.pid,
            started_ms: started_ns / 1_000_000,
            up_ms: ms(world.clock.now().saturating_sub(started)),
            heard: world.directory.silence().into_iter().map(|(node, silent)| (node.0, ms(silent))).collect(),
            ready: core.is_ready(),
            groups: core.replicas().iter().map(|group| group_report(&core, group, leaves(group.id()))).collect(),
            shadow: core.shared.shadow.report(),
            canary: core.shared.canary.report(),
            cosigner: sign::vkey(&core).unwrap_or_default(),
        }
    }
}

fn group_report(core: &Core, group: &Group, leaves: u64) -> GroupReportV1 {
    let Progress { term, applied, voters, .. } = group.progress();
    let (leads, voters) = (core.is_heeded(group), voters.into_iter().map(|node| node.0).collect());
    let refuses = if leads { refusal(core, group) } else { None };
    GroupReportV1 { group: group.id().0, leads, refuses, term, applied, leaves, voters }
}

/// Returns the reason why this leader would refuse a decision now. Only partitions decide.
fn refusal(core: &Core, group: &Group) -> Option<String> {
    match core.partition(group.id())?.lead() {
        Some(lead) => lead.check_may_decide().err().map(|problem| problem.detail),
        None => Some("its leader has not begun to decide".to_owned()),
    }
}
