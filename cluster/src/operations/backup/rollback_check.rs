//! The startup check that detects data directories that were rolled back to an older state. Each
//! Raft group is compared with its backup before it may make decisions or sign checkpoints.
//!
//! A replica that has passed the check is *cleared*. There are three ways to pass:
//!
//! - The replica becomes leader and compares its state with the backup.
//! - The replica learns that another replica of its group is cleared.
//! - An operator confirms that the replica's disk was not rolled back.
//!
//! The second way does not need the object store. A group therefore stays available during an
//! outage of the object store, as long as one of its replicas keeps running.
//!
//! If all replicas of a group have restarted, the group has to wait for the object store. It also
//! waits until the other groups have been compared with their backups. A rollback affects all
//! groups on a disk, but may be visible only in the backups of some groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::api::Confirmed;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::{probe, sometimes};
use nethical_raft::group::Group;

use crate::operations::backup::Backups;
use crate::operations::backup::context::BackupContext;
use crate::operations::backup::messages::{BackupChecksRequestV1, BackupChecksResponseV1};
use crate::operations::backup::repository::stores::Owners;
use crate::operations::backup::repository::{
    BackupError, BackupHeadId, BackupHeadV1, BackupResult, CatalogV1, GroupBackup,
};
use crate::runtime::backup_state::BackupCheck;
use crate::runtime::identity::short_id;

/// Timeout for a request to another node.
const TIMEOUT: Duration = Duration::from_secs(1);
/// If node A started at least this long before node B, then A is assumed to have kept running while
/// B restarted.
const HEAD_START_MIN: Duration = Duration::from_secs(10);
/// Maximum time to wait for the comparisons of the other groups. The limit prevents one group
/// without a quorum from blocking all groups.
const OTHER_GROUPS_WAIT_MAX: Duration = Duration::from_secs(10);
/// A comparison that takes longer than this is reported to the operator. It is not cancelled,
/// because it could then never complete with a slow store.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to poll for the comparison results of the other groups.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The recovery instructions that are appended to the error when the check fails.
const RECOVERY_ADVICE: &str = "stop all nodes and run `nethical init NEW --restore URL --take-over --cluster DIR` \
    (docs/operations/disaster-recovery.md)";

/// Compares a new leader's state with its group's backup and records whether the replica has passed
/// the check. Returns the backup's newest head (the root object that describes the backed-up
/// state).
pub(super) async fn run_startup_check(
    context: &BackupContext<'_>,
    backup: &GroupBackup,
) -> BackupResult<Option<(BackupHeadId, BackupHeadV1)>> {
    let state = &context.backups.replicas.backup;
    let mut comparing = Box::pin(compare_heads(context, backup));
    let early_result = timeout(&*context.backups.env.clock, COMPARE_TIMEOUT, &mut comparing).await;
    let compared = match early_result {
        Some(compared) => compared,
        None => {
            state.set_backup_check(backup.group, pending_check("the object store is responding too slowly"));
            comparing.await
        }
    };
    let check = match &compared {
        Ok(_) => BackupCheck::Compared,
        Err(error) => pending_check(&error.to_string()),
    };
    state.set_backup_check(backup.group, check);
    let newest = compared?;
    if let Some(reason) = await_other_groups(context).await {
        sometimes!(true, "another group's rollback failed a partition's startup check");
        state.set_backup_check(backup.group, BackupCheck::Pending(reason.clone()));
        return Err(BackupError::Other(reason));
    }
    state.set_backup_check(backup.group, BackupCheck::Passed);
    Ok(newest)
}

fn pending_check(reason: &str) -> BackupCheck {
    BackupCheck::Pending(format!(
        "all replicas have restarted, and the startup check against the backup cannot run: {reason}. If you are sure \
         that their disks were not rolled back, run `nethical cluster confirm disks`"
    ))
}

/// Waits until all Raft groups have been compared with their backups. Stops early if this replica
/// passes the startup check in another way, or after [`OTHER_GROUPS_WAIT_MAX`]. If any group failed
/// the check, returns the reason.
async fn await_other_groups(context: &BackupContext<'_>) -> Option<String> {
    let backups = context.backups;
    let clock = &context.backups.env.clock;
    let deadline = clock.now() + OTHER_GROUPS_WAIT_MAX;
    while backups.replicas.backup.require_backup_checked(context.group.id()).is_err() && clock.now() < deadline {
        let responses = gather_checks(backups).await;
        if let Some((_, reason)) = responses.values().flat_map(|response| &response.refused).next() {
            return Some(reason.clone());
        }
        let passed = || responses.values().flat_map(|response| response.compared.iter().chain(&response.cleared));
        if backups.topology.groups().all(|group| passed().any(|passed_group| *passed_group == group)) {
            break;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    None
}

/// Compares this leader's state with the newest head that a leader has written, and fails the check
/// if the data directory was rolled back. Returns the newest head, which may instead have been saved
/// from a stopped node, or `None` if there is no head to continue from.
async fn compare_heads(
    context: &BackupContext<'_>,
    backup: &GroupBackup,
) -> BackupResult<Option<(BackupHeadId, BackupHeadV1)>> {
    check_stores(context, backup).await?;
    let heads = backup.heads(context.backups.era()).await?;
    let is_cleared = context.backups.replicas.backup.require_backup_checked(backup.group).is_ok();
    // A saved head may contain uncommitted entries, so being behind it proves no rollback.
    let leader_head = match heads.iter().rfind(|id| id.serial != BackupHeadId::SAVED_SERIAL) {
        Some(id) => match backup.head(*id).await {
            // A replica that has already passed the startup check is known to be up to date, so it
            // may replace a corrupt backup with a new one.
            Err(BackupError::Unreadable(_)) if is_cleared => return Ok(None),
            head => Some((*id, head?)),
        },
        None => None,
    };
    // Confirm leadership after reading the backup's head. If this node has been deposed, the new
    // leader may have written that head. This node would then be behind the backup without any
    // rollback.
    context.confirm_leadership().await?;
    if let Some((id, head)) = &leader_head {
        let is_behind = context.source.is_behind(&head.summary).await;
        // Only this leader can write to the group's backup in this Raft term, and it has not done
        // so yet. A backup head from this term or a later term therefore also indicates that the
        // data directory was rolled back.
        if (is_behind || id.position.0 >= context.term) && !probe::planted("disk-rollback-not-detected") {
            sometimes!(true, "a disk rollback was detected");
            return Err(fail_check(context, format!("the data directory is older than the backup; {RECOVERY_ADVICE}")));
        }
    }
    match heads.last() {
        Some(id) if id.serial == BackupHeadId::SAVED_SERIAL => Ok(Some((*id, backup.head(*id).await?))),
        _ => Ok(leader_head),
    }
}

/// Records that this replica has failed the startup check, and returns the matching error.
fn fail_check(context: &BackupContext<'_>, reason: String) -> BackupError {
    if context.backups.replicas.backup.set_backup_check(context.group.id(), BackupCheck::Failed(reason.clone())) {
        tracing::error!(
            partition = %context.group.id(),
            reason,
            "backup check failed; stopped making decisions and signing checkpoints, because the backup conflicts with \
             this node's data"
        );
    }
    BackupError::Other(reason)
}

/// Reads the backup's catalog for this cluster's current era. Returns `None` if the catalog has not
/// been written yet.
///
/// # Errors
/// Fails if the object store contains the backup of a different cluster.
async fn read_catalog(context: &BackupContext<'_>) -> BackupResult<Option<CatalogV1>> {
    let record = context.backups.bootstrap_record();
    let Some(catalog) = context.repository.catalog().await? else { return Ok(None) };
    let expected_id = record.cluster_id;
    let actual_id = catalog.record.cluster_id;
    if actual_id == expected_id {
        return Ok(Some(catalog));
    }
    // The catalog is still that of a cluster from which this one was restored.
    if record.topology.replaces(&actual_id) {
        return Ok(None);
    }
    if catalog.record.topology.restores.iter().any(|restore| restore.former_cluster_id == expected_id) {
        let era = catalog.record.topology.era();
        let reason =
            format!("this cluster was restored elsewhere and now runs there as era {era}; stop these old nodes");
        return Err(fail_check(context, reason));
    }
    let actual_id = short_id(&actual_id);
    let expected_id = short_id(&expected_id);
    let reason = format!(
        "the object store contains the backup of cluster {actual_id}, but this is cluster {expected_id} with the same \
         name; give each cluster its own backup.url. To restore the other cluster instead, {RECOVERY_ADVICE}"
    );
    // If the replica has already passed the startup check, it continues to make decisions, and only
    // writing its backup fails.
    let is_cleared = context.backups.replicas.backup.require_backup_checked(context.group.id()).is_ok();
    Err(if is_cleared { BackupError::Other(reason) } else { fail_check(context, reason) })
}

/// Checks that the object stores of a group respond, and that this cluster may modify them. Returns
/// their owners and the result of [`read_catalog`].
async fn check_stores(context: &BackupContext<'_>, backup: &GroupBackup) -> BackupResult<(Owners, Option<CatalogV1>)> {
    let owners = context.repository.owners(Some(backup), &*context.backups.env.clock).await?;
    let catalog = read_catalog(context).await?;
    let record = context.backups.bootstrap_record();
    owners.check(record.cluster_id, &record.topology)?;
    Ok((owners, catalog))
}

/// Checks that the object stores belong to this cluster, and claims those that are unused. On the
/// control group's leader, it also writes the catalog if it is missing or the backup settings have
/// changed.
pub(super) async fn check_catalog(context: &BackupContext<'_>) -> BackupResult<()> {
    let backups = context.backups;
    let location = &context.repository.location;
    // The main store's URL is not compared, because nodes may reach that store through different
    // paths.
    let has_same_stores = |catalog: &CatalogV1| {
        (&catalog.location.keys_url, &catalog.location.home_urls) == (&location.keys_url, &location.home_urls)
    };
    let backup =
        context.repository.group(&backups.topology.latest(), context.group.id()).map_err(BackupError::Other)?;
    let (owners, catalog) = check_stores(context, &backup).await?;
    let cluster_id = backups.bootstrap_record().cluster_id;
    owners.claim(cluster_id).await?;

    if context.group.id() != GroupId::CONTROL {
        let reason = "backup.keys_url or backup.home_urls differs between this node and the control group's leader; \
            use the same backup settings on all nodes";
        // A missing catalog is harmless. It means that the control group has no backup yet, and a
        // partition does not complete its own backup until the control group has one.
        return if catalog.is_none_or(|catalog| has_same_stores(&catalog)) {
            Ok(())
        } else {
            Err(BackupError::Other(reason.to_owned()))
        };
    }
    let catalog = match catalog.filter(|catalog| has_same_stores(catalog) && catalog.location.region == location.region)
    {
        Some(catalog) => catalog,
        None => context.repository.put_catalog(&backups.bootstrap_record(), backups.env.clock.wall_ns()).await?,
    };
    backups.verification.lock().created_ns = catalog.at_ns;
    Ok(())
}

/// For each local replica whose check is still undecided, adopts the result from another replica of
/// the same group.
pub(super) async fn adopt_peer_checks(backups: &Arc<Backups>) {
    let state = &backups.replicas.backup;
    let mut undecided: Vec<GroupId> = backups.replicas.audit_stores().iter().map(|store| store.log().group).collect();
    let checks = state.checks();
    undecided.retain(|group| matches!(checks.get(group), None | Some(BackupCheck::Pending(_) | BackupCheck::Compared)));
    if undecided.is_empty() {
        return;
    }
    let responses = gather_checks(backups).await;
    for group in undecided {
        let holders = backups.topology.other_replica_nodes(group);
        let holder_responses = || holders.iter().filter_map(|node| responses.get(&node.0));
        let refusal = holder_responses().flat_map(|response| &response.refused).find(|(refused, _)| *refused == group);
        if let Some((_, reason)) = refusal {
            state.set_backup_check(group, BackupCheck::Failed(reason.clone()));
        } else if holder_responses().any(|response| response.cleared.contains(&group)) {
            state.set_backup_check(group, BackupCheck::Passed);
        }
    }
}

/// Returns the check results of all nodes that respond, by node id.
async fn gather_checks(backups: &Backups) -> BTreeMap<u64, BackupChecksResponseV1> {
    let request = BackupChecksRequestV1 { is_confirmed: false, uptime_ms: backups.uptime().as_millis() as u64 };
    backups.rpc.gather(&request, TIMEOUT).await.0
}

impl BackupChecksRequestV1 {
    /// Reports the check results of this node's replicas, after applying an operator's confirmation
    /// if the request contains one.
    pub(crate) async fn handle(self, backups: Arc<Backups>, _: NodeId) -> BackupChecksResponseV1 {
        let state = &backups.replicas.backup;
        let mut response = BackupChecksResponseV1::default();
        // While backups are being enabled through a rolling restart, this node may have none
        // configured yet. If this node kept running while the requester restarted, its data cannot
        // have been rolled back in that time. Report its replicas as cleared.
        if !state.is_configured() && backups.uptime() > Duration::from_millis(self.uptime_ms) + HEAD_START_MIN {
            response.cleared = backups.replicas.replicas().iter().map(Group::id).collect();
        }
        if self.is_confirmed {
            for store in backups.replicas.audit_stores() {
                let group = store.log().group;
                if state.confirm_disk(group) {
                    tracing::warn!(partition = %group, "an operator confirmed that the disks were not rolled back");
                    response.confirmed.push(group);
                }
            }
        }
        for (group, check) in state.checks() {
            match check {
                BackupCheck::Passed if backups.replicas.replica(group).is_some() => response.cleared.push(group),
                BackupCheck::Compared => response.compared.push(group),
                BackupCheck::Failed(reason) => response.refused.push((group, reason)),
                BackupCheck::Passed | BackupCheck::Pending(_) => {}
            }
        }
        response
    }
}

/// Applies an operator's confirmation that the disks were not rolled back. On all nodes, the
/// replicas that could not reach the backup then pass the startup check. Returns the Raft groups of
/// these replicas.
///
/// # Errors
/// Returns `invalid-change` if a replica has failed the check, for example because its data
/// directory is older than the backup. An operator cannot override that result.
pub(super) async fn confirm_disks(backups: &Backups) -> Result<Confirmed, Problem> {
    if let Some((_, reason)) = gather_checks(backups).await.into_values().flat_map(|response| response.refused).next() {
        return Err(Problem::new(Code::InvalidChange, reason));
    }

    let request = BackupChecksRequestV1 { is_confirmed: true, uptime_ms: backups.uptime().as_millis() as u64 };
    let (responses, missing_nodes) = backups.rpc.gather(&request, TIMEOUT).await;
    let partitions: BTreeSet<GroupId> = responses.into_values().flat_map(|response| response.confirmed).collect();
    Ok(Confirmed { partitions: partitions.into_iter().collect(), missing_nodes })
}
