//! Notices disks from the past: compares a group with its backup before it decides or signs.
//!
//! A replica is cleared by its own comparison as leader, by another replica that is cleared, or by
//! an operator. One replica that keeps running therefore carries its group through an outage of the
//! store. After a restart of all replicas, the group waits for the store, and for the comparisons of
//! the other groups: disks are put back together, and its own backup may happen to know no more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::{probe, sometimes};
use nethical_raft::group::Group;

use crate::backup::Backups;
use crate::backup::messages::{BackupChecksRequestV1, BackupChecksResponseV1};
use crate::backup::repository::{BackupError, BackupResult, CatalogV1, GroupBackup, HeadId, HeadV1};
use crate::backup::term::Term;
use crate::runtime::backup_state::BackupCheck;
use crate::runtime::identity::short;

/// Time limit for another node.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Time by which a node must have started before another one, to count as having kept running.
const HEAD_START_MIN: Duration = Duration::from_secs(10);
/// Maximum wait for the comparisons of other groups. One without a quorum must not stop all.
const OTHERS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval between two questions about them.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The next step after a refusal.
const WAY_OUT: &str =
    "stop all nodes, and run `nethical init NEW --restore URL --cluster DIR` (docs/operations/disaster-recovery.md)";

/// Compares a new leader's state with its group's backup, and clears or refuses the replica.
/// Returns the newest head.
pub(super) async fn compare(term: &Term<'_>, backup: &GroupBackup) -> BackupResult<Option<(HeadId, HeadV1)>> {
    let state = &term.backups.replicas.backup;
    let compared = compare_heads(term, backup).await;
    let clearance = match &compared {
        Ok(_) => BackupCheck::Compared,
        Err(error) => BackupCheck::Pending(format!(
            "all replicas have restarted, and cannot be compared with the backup: {error}. If their disks are the \
             newest ones, run `nethical cluster confirm disks`"
        )),
    };
    state.set_backup_check(backup.group, clearance);
    let newest = compared?;
    if let Some(why) = refusal_of_others(term).await {
        state.set_backup_check(backup.group, BackupCheck::Pending(why.clone()));
        return Err(BackupError::Other(why));
    }
    state.set_backup_check(backup.group, BackupCheck::Cleared);
    Ok(newest)
}

/// Waits until all groups were compared, unless this replica is cleared. Returns the reason if one
/// was refused.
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
        if backups.topology.groups().all(|group| group == GroupId::META || passed().any(|one| *one == group)) {
            break;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    None
}

async fn compare_heads(term: &Term<'_>, backup: &GroupBackup) -> BackupResult<Option<(HeadId, HeadV1)>> {
    read_catalog(term).await?;
    let heads = backup.heads(term.backups.era()).await?;
    let is_cleared = term.backups.replicas.backup.require_backup_checked(backup.group).is_ok();
    let of_leader = match heads.iter().rfind(|id| id.serial != HeadId::SAVED) {
        Some(id) => match backup.head(*id).await {
            // A replica that is known to be current writes a new backup over a damaged one.
            Err(BackupError::Unreadable(_)) if is_cleared => return Ok(None),
            head => Some((*id, head?)),
        },
        None => None,
    };
    // The head may be that of a later leader.
    term.confirm().await?;
    if let Some((id, head)) = &of_leader {
        let is_behind = term.source.lacks(&head.summary).await;
        // Only this leader can have written in this term, and it has not yet.
        if (is_behind || id.position.0 >= term.number) && !probe::planted("old-disks-unnoticed") {
            sometimes!(true, "disks from the past were noticed");
            return Err(refuse(
                term,
                format!("the disks are from the past: the backup knows more than they do; {WAY_OUT}"),
            ));
        }
    }
    match heads.last() {
        Some(id) if id.serial == HeadId::SAVED => Ok(Some((*id, backup.head(*id).await?))),
        _ => Ok(of_leader),
    }
}

fn refuse(term: &Term<'_>, why: String) -> BackupError {
    if term.backups.replicas.backup.set_backup_check(term.group.id(), BackupCheck::Refused(why.clone())) {
        tracing::error!(partition = %term.group.id(), why, "nothing is decided or signed");
    }
    BackupError::Other(why)
}

/// Reads the catalog of this cluster's era. `None` if it is still to be written.
///
/// # Errors
/// Fails if the store is another cluster's.
async fn read_catalog(term: &Term<'_>) -> BackupResult<Option<CatalogV1>> {
    let record = term.backups.record();
    let Some(catalog) = term.repository.catalog().await? else { return Ok(None) };
    let own = record.cluster_id;
    let found = catalog.record.cluster_id;
    if found == own {
        return Ok(Some(catalog));
    }
    if record.topology.restores.iter().any(|restore| restore.former_cluster_id == found) {
        return Ok(None);
    }
    if catalog.record.topology.restores.iter().any(|restore| restore.former_cluster_id == own) {
        let era = catalog.record.topology.era();
        let why = format!("this cluster was restored elsewhere, and goes on there in era {era}; stop these nodes");
        return Err(refuse(term, why));
    }
    let found = short(&found);
    let own = short(&own);
    let why = format!(
        "the store has the backup of cluster {found}, and this is cluster {own} of the same name; give each its own \
         backup.url. To continue the former cluster, {WAY_OUT}"
    );
    // A cluster that is known to be current only lacks a backup.
    let is_cleared = term.backups.replicas.backup.require_backup_checked(term.group.id()).is_ok();
    Err(if is_cleared { BackupError::Other(why) } else { refuse(term, why) })
}

/// Checks that the stores are this cluster's. The control leader writes the catalog if there is
/// none, or if the settings have changed.
pub(super) async fn check_catalog(term: &Term<'_>) -> BackupResult<()> {
    let backups = term.backups;
    let own = &term.repository.location;
    // Nodes may reach the main store by different paths.
    let fits = |catalog: &CatalogV1| {
        (&catalog.location.keys_url, &catalog.location.home_urls) == (&own.keys_url, &own.home_urls)
    };
    let catalog = read_catalog(term).await?;
    if term.group.id() != GroupId::CONTROL {
        let why = "this node's backup.keys_url or backup.home_urls differs from that of the control group's leader";
        // Without a catalog there is no backup of the control group either, for which heads wait.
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

/// Takes over the clearances of other replicas for those here that are not cleared.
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
        // While a backup is set up node by node, those without one vouch for having kept running.
        if !state.is_configured() && backups.uptime() > Duration::from_millis(self.uptime_ms) + HEAD_START_MIN {
            answer.cleared = backups.replicas.replicas().iter().map(Group::id).collect();
        }
        for (group, clearance) in state.clearances() {
            match clearance {
                BackupCheck::Cleared if backups.replicas.replica(group).is_some() => answer.cleared.push(group),
                BackupCheck::Pending(_) if self.clears => {
                    tracing::warn!(partition = %group, "an operator has confirmed that the disks are the newest ones");
                    state.set_backup_check(group, BackupCheck::Cleared);
                    answer.confirmed.push(group);
                }
                BackupCheck::Compared => answer.compared.push(group),
                BackupCheck::Refused(why) => answer.refused.push((group, why)),
                BackupCheck::Cleared | BackupCheck::Pending(_) => {}
            }
        }
        answer
    }
}

/// Clears the replicas on all nodes that could not reach the backup. Returns their groups.
///
/// # Errors
/// `invalid-change` if the backup has shown that disks are from the past. No word changes that.
pub(super) async fn confirm(backups: &Backups) -> Result<Vec<GroupId>, Problem> {
    if let Some((_, why)) = ask(backups, false).await.into_values().flat_map(|answer| answer.refused).next() {
        return Err(Problem::new(Code::InvalidChange, why));
    }
    let confirmed: BTreeSet<GroupId> =
        ask(backups, true).await.into_values().flat_map(|answer| answer.confirmed).collect();
    Ok(confirmed.into_iter().collect())
}
