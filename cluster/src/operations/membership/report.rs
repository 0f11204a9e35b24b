//! Builds the status report of this node and its replicas.

use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::ids::NodeId;
use nethical_protocol::tables::{Table, TableUsage};
use nethical_raft::group::{Group, Progress};

use crate::audit::signing;
use crate::operations::local_settings;
use crate::operations::membership::placements::does_write_stall;
use crate::operations::membership::{Membership, seeds};
use crate::runtime::node_report::{GroupReportV1, NodeReportV1, ReportRequestV1};

/// Maximum time that a report waits for its test write. Together with a long round trip, this is
/// less than the timeout of the request.
const TEST_WRITE_WAIT: Duration = Duration::from_millis(300);

impl ReportRequestV1 {
    /// Reports this node's health, warnings and replicas, after testing its disk with a write.
    pub(crate) async fn handle(self, membership: Arc<Membership>, _: NodeId) -> NodeReportV1 {
        let is_test_write_pending = test_disk(&membership).await;

        let leaf_count = |group| {
            membership.replicas.partition(group).map_or(0, |replica| replica.machine.lock().tree_size_and_root().0)
        };
        let (started, started_ns) = membership.started;
        let env = &membership.env;
        let ms = |time: Duration| time.as_millis() as u64;
        let replica_warning =
            membership.check_replicas().err().map(|reason| format!("node {}: {reason}", membership.options.node));
        let mismatched = membership.replicas.checksum_mismatches.lock().clone();
        let mismatches = mismatched
            .iter()
            .map(|group| format!("the replicas of partition {group} have differed; run `nethical cluster checksum`"));
        let overload = membership.context.scheduler.is_overloaded().then(|| {
            format!(
                "node {} is overloaded, so it delays or rejects the actions of its busiest tenants; \
                 run `nethical stats --by tenant`",
                membership.options.node
            )
        });
        let clock = membership.clock_monitor.warning(&*env.clock);
        let clock = clock.map(|warning| format!("node {}: {warning}", membership.options.node));
        let mut audit_problems = membership.replicas.corrupt_open_segments();
        audit_problems.extend(membership.replicas.corrupt_closed_segments());
        audit_problems.extend(membership.replicas.missing_audit_records().iter().map(ToString::to_string));
        audit_problems.extend(membership.replicas.replaced_audit_records());
        let audit_problems =
            audit_problems.iter().map(|problem| format!("node {}: {problem}", membership.options.node));
        let warnings = [membership.home_warning(), replica_warning, overload, clock];
        let warnings = warnings.into_iter().flatten().chain(mismatches).chain(audit_problems);
        NodeReportV1 {
            node: membership.options.node.0,
            pid: membership.options.pid,
            started_ms: started_ns / 1_000_000,
            uptime_ms: ms(env.clock.now().saturating_sub(started)),
            peer_contacts: env
                .presence
                .time_since_contact()
                .into_iter()
                .map(|(node, since_contact)| (node.0, ms(since_contact)))
                .collect(),
            is_ready: membership.is_ready(),
            health: membership.local_health(),
            is_test_write_pending,
            warnings: warnings.chain(seeds::warnings(&membership)).collect(),
            settings: local_settings::from_options(&membership.options),
            outages: membership.outages(),
            detector: membership.context.detector.status(),
            groups: membership
                .replicas
                .replicas()
                .iter()
                .map(|group| group_report(&membership, group, leaf_count(group.id())))
                .collect(),
            cosigner: signing::cosigner_vkey(&membership.signer).unwrap_or_default(),
        }
    }
}

/// Writes to the disk, so that the watchdog can detect a stall on an idle node. Returns `true` if the
/// write is still pending. Concurrent test writes share a batch, and none is queued on a disk that
/// is known to be stalled.
async fn test_disk(membership: &Membership) -> bool {
    let wal = &membership.replicas.wal;
    let is_needed = membership.topology.bootstrap_record().is_some() && !wal.is_stalled();
    is_needed && does_write_stall(wal, &*membership.env.clock, TEST_WRITE_WAIT).await
}

/// Describes a local replica, whose audit log has `leaves` records. Only a leader reports the lagging
/// voters, the nearly full tables and the reason why the group is unavailable.
fn group_report(membership: &Membership, group: &Group, leaves: u64) -> GroupReportV1 {
    let progress = group.progress();
    let is_leader = membership.replicas.has_quorum(group);
    let lagging = if is_leader { membership.lag.lagging_voters(group.id(), &progress) } else { Vec::new() };
    let is_running = group.is_running() && !membership.replicas.is_starting(group.id());
    let Progress { term, applied, voters, .. } = progress;
    let voters = voters.into_iter().map(|node| node.0).collect();
    let unavailable = if is_leader { unavailable_reason(membership, group) } else { None };
    GroupReportV1 {
        group: group.id().0,
        is_leader,
        unavailable_reason: unavailable,
        term,
        applied,
        leaves,
        voters,
        is_running,
        lagging,
        tables: if is_leader { nearly_full_tables(membership, group) } else { Vec::new() },
    }
}

fn nearly_full_tables(membership: &Membership, group: &Group) -> Vec<TableUsage> {
    let Some(replica) = membership.replicas.partition(group.id()) else { return Vec::new() };
    let view = membership.control_cache.view();
    let tenant_name = |id| view.tenant_by_id(id).map(|tenant| tenant.spec.tenant.clone());
    let tables = Table::ALL.map(|table| replica.machine.lock().ledger.table_usage(table, tenant_name));
    tables.into_iter().filter(TableUsage::needs_warning).collect()
}

/// If this node leads `group` but would currently refuse requests, returns the reason. The control
/// group's leader can refuse requests too: like a partition leader, it must first verify that its
/// log is not older than its backup.
fn unavailable_reason(membership: &Membership, group: &Group) -> Option<String> {
    if let Err(problem) = membership.replicas.backup.require_backup_checked(group.id()) {
        return Some(problem.detail);
    }
    let replica = membership.replicas.partition(group.id())?;
    if let Err(problem) = membership.replicas.check_audit_logs(group.id()) {
        return Some(problem.detail);
    }
    let leadership_error = || replica.leadership_error.lock().clone().map(|problem| problem.detail);
    match replica.leader_state() {
        Some(leader_state) => leader_state.check_may_decide().err().map(|problem| problem.detail),
        None => leadership_error().or_else(|| Some("the leader has not started making decisions yet".to_owned())),
    }
}
