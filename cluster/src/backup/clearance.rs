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
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::{probe, sometimes};
use nethical_raft::group::Group;

use crate::backup::Backups;
use crate::backup::messages::{BackupChecksRequestV1, BackupChecksResponseV1};
use crate::backup::repository::stores::Owners;
use crate::backup::repository::{BackupError, BackupResult, CatalogV1, GroupBackup, HeadId, HeadV1};
use crate::backup::term::Term;
use crate::runtime::backup_state::BackupCheck;
use crate::runtime::identity::short;

/// Timeout for a request to another node.
const TIMEOUT: Duration = Duration::from_secs(1);
/// If node A started at least this long before node B, then A is assumed to have kept running while
/// B restarted.
const HEAD_START_MIN: Duration = Duration::from_secs(10);
/// Maximum time to wait for the comparisons of the other groups. The limit prevents one group
/// without a quorum from blocking all groups.
const OTHERS_WAIT_MAX: Duration = Duration::from_secs(10);
/// A comparison that takes longer than this is reported to the operator. It is not cancelled,
/// because it could then never complete with a slow store.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to poll for the comparison results of the other groups.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The recovery instructions that are appended to the error when the check fails.
const WAY_OUT: &str =
    "stop all nodes and run `nethical init NEW --restore URL --cluster DIR` (docs/operations/disaster-recovery.md)";

/// Compares a new leader's state with its group's backup and records whether the replica has passed
/// the check. Returns the backup's newest head (the root object that describes the backed-up
/// state).
pub(super) async fn compare(term: &Term<'_>, backup: &GroupBackup) -> BackupResult<Option<(HeadId, HeadV1)>> {
    let state = &term.backups.replicas.backup;
    let mut comparing = Box::pin(compare_heads(term, backup));
    let in_time = timeout(&*term.backups.env.clock, COMPARE_TIMEOUT, &mut comparing).await;
    let compared = match in_time {
        Some(compared) => compared,
        None => {
            state.set_backup_check(backup.group, pending("the object store is responding too slowly"));
            comparing.await
        }
    };
    let clearance = match &compared {
        Ok(_) => BackupCheck::Compared,
        Err(error) => pending(&error.to_string()),
    };
    state.set_backup_check(backup.group, clearance);
    let newest = compared?;
    if !probe::planted("rollback-checked-per-group")
        && let Some(why) = refusal_of_others(term).await
    {
        state.set_backup_check(backup.group, BackupCheck::Pending(why.clone()));
        return Err(BackupError::Other(why));
    }
    state.set_backup_check(backup.group, BackupCheck::Cleared);
    Ok(newest)
}

fn pending(why: &str) -> BackupCheck {
    BackupCheck::Pending(format!(
        "all replicas have restarted, and the startup check against the backup cannot run: {why}. If you are sure \
         that their disks were not rolled back, run `nethical cluster confirm disks`"
    ))
}

/// Waits until all Raft groups have been compared with their backups. Stops early if this replica
/// passes the startup check in another way, or after [`OTHERS_WAIT_MAX`]. If any group failed the
/// check, returns the reason.
async fn refusal_of_others(term: &Term<'_>) -> Option<String> {
    let backups = term.backups;
    let clock = &term.backups.env.clock;
    let until = clock.now() + OTHERS_WAIT_MAX;
    while backups.replicas.backup.require_backup_checked(term.group.id()).is_err() && clock.now() < until {
        let answers = ask(backups, false).await;
        if let Some((_, why)) = answers.values().flat_map(|answer| &answer.refused).next() {
            return Some(why.clone());
        }
        let passed = || answers.values().flat_map(|answer| answer.compared.iter().chain(&answer.cleared));
        if backups.topology.groups().all(|group| passed().any(|one| *one == group)) {
            break;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    None
}

async fn compare_heads(term: &Term<'_>, backup: &GroupBackup) -> BackupResult<Option<(HeadId, HeadV1)>> {
    check_stores(term, backup).await?;
    let heads = backup.heads(term.backups.era()).await?;
    let is_cleared = term.backups.replicas.backup.require_backup_checked(backup.group).is_ok();
    let of_leader = match heads.iter().rfind(|id| id.serial != HeadId::SAVED) {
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
    term.confirm().await?;
    if let Some((id, head)) = &of_leader {
        let is_behind = term.source.lacks(&head.summary).await;
        // Only this leader can write to the group's backup in this Raft term, and it has not done
        // so yet. A backup head from this term or a later term therefore also indicates that the
        // data directory was rolled back.
        if (is_behind || id.position.0 >= term.number) && !probe::planted("disk-rollback-not-detected") {
            sometimes!(true, "a disk rollback was detected");
            return Err(refuse(term, format!("the data directory is older than the backup; {WAY_OUT}")));
        }
    }
    match heads.last() {
        Some(id) if id.serial == HeadId::SAVED => Ok(Some((*id, backup.head(*id).await?))),
        _ => Ok(of_leader),
    }
}

fn refuse(term: &Term<'_>, why: String) -> BackupError {
    if term.backups.replicas.backup.set_backup_check(term.group.id(), BackupCheck::Refused(why.clone())) {
        tracing::error!(
            partition = %term.group.id(),
            why,
            "backup check failed; stopped making decisions and signing checkpoints, because the backup conflicts with \
             this node's data"
        );
    }
    BackupError::Other(why)
}

/// Reads the backup's catalog for this cluster's current era (the period since the last restore).
/// Returns `None` if the catalog has not been written yet.
///
/// # Errors
/// Fails if the object store contains the backup of a different cluster.
async fn read_catalog(term: &Term<'_>) -> BackupResult<Option<CatalogV1>> {
    let record = term.backups.record();
    let Some(catalog) = term.repository.catalog().await? else { return Ok(None) };
    let own = record.cluster_id;
    let found = catalog.record.cluster_id;
    if found == own {
        return Ok(Some(catalog));
    }
    if record.topology.replaces(&found) {
        return Ok(None);
    }
    if catalog.record.topology.restores.iter().any(|restore| restore.former_cluster_id == own) {
        let era = catalog.record.topology.era();
        let why = format!("this cluster was restored elsewhere and now runs there as era {era}; stop these old nodes");
        return Err(refuse(term, why));
    }
    let found = short(&found);
    let own = short(&own);
    let why = format!(
        "the object store contains the backup of cluster {found}, but this is cluster {own} with the same name; give \
         each cluster its own backup.url. To restore the other cluster instead, {WAY_OUT}"
    );
    // If the replica has already passed the startup check, it continues to make decisions, and only
    // writing its backup fails.
    let is_cleared = term.backups.replicas.backup.require_backup_checked(term.group.id()).is_ok();
    Err(if is_cleared { BackupError::Other(why) } else { refuse(term, why) })
}

/// Checks that the object stores of a group respond, and that this cluster may modify them. Returns
/// their owners and the result of [`read_catalog`].
async fn check_stores(term: &Term<'_>, backup: &GroupBackup) -> BackupResult<(Owners, Option<CatalogV1>)> {
    let owners = term.repository.owners(Some(backup), &*term.backups.env.clock).await?;
    let catalog = read_catalog(term).await?;
    let record = term.backups.record();
    owners.check(record.cluster_id, &record.topology)?;
    Ok((owners, catalog))
}

/// Checks that the object stores belong to this cluster, and claims those that are unused. On the
/// control group's leader, it also writes the catalog if it is missing or the backup settings have
/// changed.
pub(super) async fn check_catalog(term: &Term<'_>) -> BackupResult<()> {
    let backups = term.backups;
    let own = &term.repository.location;
    // The main store's URL is not compared, because nodes may reach that store through different
    // paths.
    let fits = |catalog: &CatalogV1| {
        (&catalog.location.keys_url, &catalog.location.home_urls) == (&own.keys_url, &own.home_urls)
    };
    let backup = term.repository.group(&backups.topology.now(), term.group.id()).map_err(BackupError::Other)?;
    let (owners, catalog) = check_stores(term, &backup).await?;
    let cluster_id = backups.record().cluster_id;
    owners.claim(cluster_id).await?;

    if term.group.id() != GroupId::CONTROL {
        let why = "backup.keys_url or backup.home_urls differs between this node and the control group's leader; use \
            the same backup settings on all nodes";
        // A missing catalog is harmless. It means that the control group has no backup yet, and a
        // partition does not complete its own backup until the control group has one.
        return if catalog.is_none_or(|catalog| fits(&catalog)) {
            Ok(())
        } else {
            Err(BackupError::Other(why.to_owned()))
        };
    }
    let catalog = match catalog.filter(|catalog| fits(catalog) && catalog.location.region == own.region) {
        Some(catalog) => catalog,
        None => term.repository.put_catalog(&backups.record(), backups.env.clock.wall_ns()).await?,
    };
    backups.verified.lock().began_ns = catalog.at_ns;
    Ok(())
}

/// For each local replica whose check is still undecided, adopts the result from another replica of
/// the same group.
pub(super) async fn adopt_peer_checks(backups: &Arc<Backups>) {
    let state = &backups.replicas.backup;
    let mut waiting: Vec<GroupId> = backups.replicas.audits().iter().map(|store| store.log().group).collect();
    let clearances = state.clearances();
    waiting
        .retain(|group| matches!(clearances.get(group), None | Some(BackupCheck::Pending(_) | BackupCheck::Compared)));
    if waiting.is_empty() {
        return;
    }
    let answers = ask(backups, false).await;
    for group in waiting {
        let holders = backups.topology.other_replica_nodes(group);
        let of_holders = || holders.iter().filter_map(|node| answers.get(&node.0));
        let refusal = of_holders().flat_map(|answer| &answer.refused).find(|(refused, _)| *refused == group);
        if let Some((_, why)) = refusal {
            state.set_backup_check(group, BackupCheck::Refused(why.clone()));
        } else if of_holders().any(|answer| answer.cleared.contains(&group)) {
            state.set_backup_check(group, BackupCheck::Cleared);
        }
    }
}

async fn ask(backups: &Backups, clears: bool) -> BTreeMap<u64, BackupChecksResponseV1> {
    let request = BackupChecksRequestV1 { clears, uptime_ms: backups.uptime().as_millis() as u64 };
    backups.rpc.gather(&request, TIMEOUT).await.0
}

impl BackupChecksRequestV1 {
    pub(crate) async fn handle(self, backups: Arc<Backups>, _: NodeId) -> BackupChecksResponseV1 {
        let state = &backups.replicas.backup;
        let mut answer = BackupChecksResponseV1::default();
        // While backups are being enabled through a rolling restart, this node may have none
        // configured yet. If this node kept running while the requester restarted, its data cannot
        // have been rolled back in that time. Report its replicas as cleared.
        if !state.is_configured() && backups.uptime() > Duration::from_millis(self.uptime_ms) + HEAD_START_MIN {
            answer.cleared = backups.replicas.replicas().iter().map(Group::id).collect();
        }
        if self.clears {
            for store in backups.replicas.audits() {
                let group = store.log().group;
                if state.confirm_disk(group) {
                    tracing::warn!(partition = %group, "an operator confirmed that the disks were not rolled back");
                    answer.confirmed.push(group);
                }
            }
        }
        for (group, clearance) in state.clearances() {
            match clearance {
                BackupCheck::Cleared if backups.replicas.replica(group).is_some() => answer.cleared.push(group),
                BackupCheck::Compared => answer.compared.push(group),
                BackupCheck::Refused(why) => answer.refused.push((group, why)),
                BackupCheck::Cleared | BackupCheck::Pending(_) => {}
            }
        }
        answer
    }
}

/// Applies an operator's confirmation that the disks were not rolled back. On all nodes, the
/// replicas that could not reach the backup then pass the startup check. Returns the Raft groups of
/// these replicas.
///
/// # Errors
/// Returns `invalid-change` if a replica has failed the check, for example because its data
/// directory is older than the backup. An operator cannot override that result.
pub(super) async fn confirm(backups: &Backups) -> Result<Vec<GroupId>, Problem> {
    if let Some((_, why)) = ask(backups, false).await.into_values().flat_map(|answer| answer.refused).next() {
        return Err(Problem::new(Code::InvalidChange, why));
    }
    let confirmed: BTreeSet<GroupId> =
        ask(backups, true).await.into_values().flat_map(|answer| answer.confirmed).collect();
    Ok(confirmed.into_iter().collect())
}
