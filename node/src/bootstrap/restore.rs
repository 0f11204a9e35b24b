//! Creates the node directories of a cluster that is restored from a backup.
//!
//! The new nodes inherit the former cluster's keys, certificate authority, admin token and
//! settings, so existing clients only need the new addresses. The directories contain no data. Each
//! node loads its state from the backup when it first starts.
//!
//! The restored cluster either *takes over* the former cluster's stores, channels and witnesses, or
//! is a *drill* that uses none of them. [`choose_target`] decides which.
#![allow(clippy::disallowed_methods, reason = "these files are made before a node runs with them")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use clap::Args;
use futures::future::try_join_all;

use nethical_audit::keys::{Keyring, recovery};
use nethical_cli::backup::format_rfc3339_seconds;
use nethical_cli::connect::local::read_admin_token;
use nethical_cli::output::{self, Exit, exit_error};
use nethical_cli::time_args::TimeArg;
use nethical_cluster::operations::backup::offline::OfflineBackup;
use nethical_cluster::operations::backup::repository::BackupError;
use nethical_cluster::operations::backup::restore::{Gap, PreparedRestore, RestoreReport, RestoreTarget};
use nethical_cluster::runtime::live_keyring::LiveKeyring;
use nethical_cluster::runtime::options::BackupLocation;
use nethical_env::Clock;
use nethical_os::objects::StoreLocation;
use nethical_os::quic::find_duplicate;
use nethical_protocol::ids::GroupId;
use nethical_protocol::topology::{Member, Topology};

use super::cluster_directory::ClusterDirectory;
use super::keys;
use super::plan::{ADMIN_TOKEN_FILE, HEADER, Plan};
use super::settings::{self, Settings};
use super::{provision_with_keys, write_initial_members};
use crate::backup::{open_offline, to_command_error};
use crate::certs::{self, Ca};
use crate::config::PeerConfig;
use crate::config::keys::{HomeStores, parse_home_stores};
use crate::files::{create_private_dir, ensure_empty_dir, write_atomically};
use crate::host;

/// Name of the restore report file in the new cluster directory.
pub const REPORT_FILE: &str = "restore-report.json";
/// The directory, inside the new cluster directory, to which a drill on this machine writes its
/// backup by default.
const LOCAL_BACKUP_DIR: &str = "backup";
/// If the backup appears older than this, the machine's clock may be wrong, so the operator must
/// confirm that the clock is correct.
const CLOCK_JUMP_MAX_NS: u64 = 14 * 24 * 3_600 * 1_000_000_000;

/// The options of `nethical init` that restore a cluster.
#[derive(Debug, Default, Args)]
pub struct RestoreArgs {
    /// Restore a cluster from the backup in this object store. The restored cluster has the same
    /// partitions, homes (named sets of partitions) and admin token as the original. To replace a
    /// lost cluster, add --take-over. To rehearse, add --backup with an empty store instead: such a
    /// drill only reads this store.
    #[arg(long, value_name = "URL", requires = "cluster", requires = "dir", value_parser = StoreLocation::parse,
        conflicts_with_all = ["partitions", "survive", "residency", "admin_token"])]
    pub restore: Option<StoreLocation>,
    /// Directory that `nethical init` created for the cluster that was backed up, or a directory
    /// with its recovery-key and the files keyring, kek and node.toml of one of its nodes. These keys
    /// decrypt the backup.
    #[arg(long, value_name = "DIR", requires = "restore")]
    pub cluster: Option<PathBuf>,
    /// Replace the former cluster: use its notification channels, its witnesses, and its stores for
    /// keys and homes. Without --backup, the new cluster continues its backup in the restored store
    /// and deletes the restore points there. The backup of a drill cannot be restored with this
    /// option.
    #[arg(long, requires = "restore")]
    pub take_over: bool,
    /// Comma-separated HOME=URL pairs that give homes a backup store of their own. A home needs one
    /// if its data residency does not allow the region of the main store.
    #[arg(long, value_name = "STORES", requires = "restore", value_parser = parse_home_stores)]
    pub home_backup: Option<HomeStores>,
    /// Restore the last restore point at or before this time, such as 2026-12-11T10:30 or 2d (ago),
    /// instead of the newest state. `nethical backup verify` lists the points. Later audit records
    /// and configuration changes are discarded, but erasures, revocations and holds still apply.
    /// The new cluster needs an empty store (--backup), so that the other points remain usable.
    #[arg(long, value_name = "TIME", requires = "restore")]
    pub at: Option<TimeArg>,
    /// Comma-separated ids of partitions whose backup is lost. The cluster is restored without
    /// their data: their audit records, limit counters and holds (kill switches) are discarded.
    #[arg(long = "without-partition", value_name = "IDS", requires = "restore", value_delimiter = ',')]
    pub without: Vec<u32>,
    /// Restore even if some old audit log files are missing from the backup. The records in those
    /// files are lost.
    #[arg(long, requires = "restore")]
    pub without_missing_records: bool,
    /// Restore even if the backup's last timestamp is in the future or more than 14 days old.
    /// Check that this machine's clock is correct first.
    #[arg(long, requires = "restore")]
    pub confirm_clock: bool,
}

/// A restored cluster whose nodes can be started.
pub struct RestoredCluster {
    /// Path of the new cluster directory.
    pub dir: PathBuf,
    /// The nodes of the restored cluster.
    pub members: Vec<PeerConfig>,
    /// The initial topology of the restored cluster.
    pub topology: Topology,
    /// Describes which data was restored and which was lost.
    pub report: RestoreReport,
}

/// Restores the backup at `url` into the new cluster directory `dir`. `former` is the directory of
/// the cluster that wrote the backup.
///
/// # Errors
/// Fails with exit code 3 if the cluster that is replaced is still running, the backup is corrupt, a
/// store belongs to another cluster, or a home's residency allows none of the new nodes. All stores
/// are unchanged in these cases.
pub async fn restore(
    dir: &Path,
    plan: &Plan,
    url: &StoreLocation,
    former: &Path,
    args: &RestoreArgs,
) -> anyhow::Result<RestoredCluster> {
    let former = ClusterDirectory::open(former)?;
    let name = &former.cluster_keys.cluster;
    if let Some(other) = plan.name.as_ref().filter(|other| *other != name) {
        return Err(exit_error(Exit::Usage, format!("a restore cannot rename cluster {name:?} to {other:?}")));
    }
    let dir = ensure_empty_dir(dir, "choose a new directory for the restored cluster")?;
    let scratch = tempfile::tempdir().context("creating a temporary directory")?;
    let (offline, target) = open_source_and_target(url, &former, plan, args, &dir, scratch.path()).await?;

    let spinner = output::spinner("replaying the backup");
    let lost_partitions: Vec<GroupId> = args.without.iter().copied().map(GroupId).collect();
    let control = match &args.at {
        Some(at) => Box::pin(offline.replay_point(at.at_ns, &lost_partitions)).await.map_err(to_command_error)?,
        None => offline.replay_control(false).await.map_err(to_command_error)?,
    };
    // A drill may run next to the former cluster, but a takeover must not.
    if !target.is_drill {
        let stop_checks = control
            .newest_topology()
            .current_members()
            .map(|member| check_member_stopped(member, &former, &offline.clock));
        try_join_all(stop_checks).await?;
    }

    let members = plan.members();
    if let Some(warning) = zone_loss_warning(control.newest_topology(), &members) {
        spinner.suspend(|| output::eprint_line(&format!("warning: {warning}")));
    }

    let nodes: Vec<_> = members.iter().map(PeerConfig::ring_node).collect();
    let prepared = Box::pin(offline.prepare(&control, &nodes, &lost_partitions, &target)).await;
    // `prepare` may have failed because the former cluster is still running, so report that cause
    // first. After an outage, the check would only wait for the store again.
    if !target.is_drill && !matches!(prepared, Err(BackupError::Unavailable(_))) {
        offline.check_stopped(&control).await.map_err(to_command_error)?;
    }

    let mut restored = prepared.map_err(to_command_error)?;
    check_confirmed(&restored.report, args, offline.clock.wall_ns())?;
    offline.write(&mut restored).await.map_err(to_command_error)?;
    write_directories(&dir, plan, &former, &target.repository.location, &restored)?;
    offline.commit(&restored).await.map_err(to_command_error)?;
    spinner.finish_and_clear();
    Ok(RestoredCluster { dir, members, topology: restored.record.topology, report: restored.report })
}

/// Describes the loss of availability zones if the `former` cluster had any and the new `members` have
/// none. This is not an error, because the site of a recovery or a drill may have no zones.
fn zone_loss_warning(former: &Topology, members: &[PeerConfig]) -> Option<String> {
    let zones: BTreeSet<&str> =
        former.current_members().map(|member| member.zone.as_str()).filter(|zone| !zone.is_empty()).collect();
    if zones.is_empty() || members.iter().any(|member| !member.zone.is_empty()) {
        return None;
    }

    Some(format!(
        "the former nodes had availability zones ({}), but the new nodes have none, so replicas will not be spread \
         across zones. A node's zone cannot be changed later. To set zones, do not start these nodes, and restore \
         again into a new directory with --zone ZONES",
        Vec::from_iter(zones).join(", ")
    ))
}

/// Describes the loss of restore points if the restored cluster writes to a store of the `source`,
/// and how to avoid it. The key store may be shared, because it contains no restore points.
fn restore_point_loss_warning(source: &BackupLocation, target: &BackupLocation) -> Option<String> {
    let is_source = |url: &String| *url == source.url || source.home_urls.iter().any(|(_, home_url)| home_url == url);
    let mut urls = Vec::new();
    let mut options = Vec::new();
    if is_source(&target.url) {
        urls.push(target.url.as_str());
        options.push("--backup URL".to_owned());
    }
    for (home, url) in target.home_urls.iter().filter(|(_, url)| is_source(url)) {
        urls.push(url.as_str());
        options.push(format!("--home-backup {home}=URL"));
    }
    if urls.is_empty() {
        return None;
    }

    Some(format!(
        "the restored cluster would delete the former cluster's restore points from {}. To keep them, give it empty \
         stores with {}, and add --take-over if it replaces the former cluster",
        urls.join(" and "),
        options.join(" and ")
    ))
}

/// Fails if the restore needs a confirmation that the operator has not given. Confirmation is
/// needed if records are missing, or if this machine's clock differs too much from the backup's
/// last timestamp.
fn check_confirmed(report: &RestoreReport, args: &RestoreArgs, now_ns: u64) -> anyhow::Result<()> {
    let incomplete = report.partitions.iter().find(|gap| gap.records_missing > 0);
    if let Some(Gap { partition, records_missing, .. }) = incomplete.filter(|_| !args.without_missing_records) {
        let message = format!(
            "the backup of partition {partition} is missing {records_missing} old audit records; run `nethical backup \
             verify` to list them, or add --without-missing-records to restore without them"
        );
        return Err(exit_error(Exit::Refused, message));
    }

    if let Some(rewound_from_ns) = report.rewound_from_ns.filter(|_| !args.confirm_clock) {
        let [now, rewound_from] = [now_ns, rewound_from_ns].map(format_rfc3339_seconds);
        let message = format!(
            "this machine's clock reads {now}, but the last timestamp in the backup is later: {rewound_from}. If the \
             clock is correct, add --confirm-clock to set the cluster's internal clock back"
        );
        return Err(exit_error(Exit::Refused, message));
    }

    // The backup ends at the latest time in any partition, the control group or the reapplied
    // changes.
    let backup_until_ns =
        report.partitions.iter().filter_map(|gap| gap.until_ns).fold(report.control_until_ns, u64::max);
    let backup_until_ns =
        report.carried.as_ref().map_or(backup_until_ns, |reapplied| reapplied.until_ns.max(backup_until_ns));
    if now_ns.saturating_sub(backup_until_ns) > CLOCK_JUMP_MAX_NS && !args.confirm_clock {
        let [now, backup_until] = [now_ns, backup_until_ns].map(format_rfc3339_seconds);
        let message = format!(
            "this machine's clock reads {now}, more than 14 days after the backup ends at {backup_until}. Fix the \
             clock, or add --confirm-clock if it is correct"
        );
        return Err(exit_error(Exit::Refused, message));
    }
    Ok(())
}

/// Opens the backup read-only, and opens the stores of the restored cluster.
///
/// A backup can have separate object stores for its encryption keys and for individual homes. Their
/// locations come from the former cluster's settings if they are set there, and otherwise from the
/// catalog file in the backup.
async fn open_source_and_target(
    url: &StoreLocation,
    former: &ClusterDirectory,
    plan: &Plan,
    args: &RestoreArgs,
    dir: &Path,
    scratch: &Path,
) -> anyhow::Result<(OfflineBackup, RestoreTarget)> {
    // The source and the target share the keys that are recovered from the backup.
    let keyring =
        LiveKeyring::new(Keyring { cosigning_private_key: None, cluster_id: None, ..former.cluster_keys.clone() });
    let open_backup = |location| open_offline(location, &keyring, former.recovery_key, scratch);

    // The catalog is in the main store, so it can be read before the other stores are known.
    let main = BackupLocation { url: url.to_string(), region: String::new(), keys_url: None, home_urls: Vec::new() };
    let catalog = open_backup(main)?.catalog().await.map_err(to_command_error)?;

    let former_setting = |path: &str| former.shared_settings.get(path).filter(|value| !value.is_empty());
    let recorded = BackupLocation { url: url.to_string(), ..catalog.location.clone() };
    let mut inherited = recorded.clone();
    inherited.keys_url = former_setting("backup.keys_url").cloned().or(inherited.keys_url);
    if let Some(homes) = former_setting("backup.home_urls").and_then(|homes| parse_home_stores(homes).ok()) {
        inherited.home_urls = homes.into_iter().map(|(home, url)| (home, url.to_string())).collect();
    }

    // The backup of a drill is in the drill's stores, whichever cluster directory decrypts it.
    let was_drill = catalog.record.topology.is_drill();
    check_source(url, was_drill, args)?;
    let mut source = open_backup(if was_drill { recorded } else { inherited.clone() })?;
    source.repository = source.repository.read_only();

    // `url` names a copy of the backup, unless it is the store to which the former cluster wrote.
    let mut former_urls = former_setting("backup.url").into_iter().chain([&catalog.location.url]);
    let is_restored_store = |former_url: &String| StoreLocation::parse(former_url).is_ok_and(|parsed| parsed == *url);
    let is_original = !was_drill && former_urls.any(is_restored_store);
    let (location, is_drill) = choose_target(inherited, is_original, plan, args, dir)?;
    if let Some(warning) = restore_point_loss_warning(&source.repository.location, &location) {
        // After restoring the wrong point, the operator must be able to try another one.
        if args.at.is_some() {
            return Err(exit_error(Exit::Refused, warning));
        }
        if !is_drill {
            output::eprint_line(&format!("warning: {warning}"));
        }
    }
    if is_drill && plan.backup.is_none() {
        create_private_dir(dir.join(LOCAL_BACKUP_DIR))?;
    }

    let repository = open_backup(location)?.repository;
    // A takeover without `--backup` continues the backup in the restored store.
    let is_source = !is_drill && plan.backup.is_none();
    Ok((source, RestoreTarget { repository, is_source, is_drill }))
}

/// Fails if a takeover would restore the backup of a drill. It would claim the original cluster's
/// stores, although the drill's stores cannot show whether that cluster is still running.
fn check_source(url: &StoreLocation, was_drill: bool, args: &RestoreArgs) -> anyhow::Result<()> {
    if was_drill && args.take_over {
        let message = format!(
            "{url} contains the backup of a drill, which cannot be restored with --take-over. To replace the original \
             cluster, pass its own backup, or a copy of that backup, to --restore"
        );
        return Err(exit_error(Exit::Refused, message));
    }
    Ok(())
}

/// Returns the stores of the restored cluster, and whether it is a drill. A drill never writes to
/// its source. It gets the stores that the command line names, or a directory inside the new cluster
/// directory `dir` if all of its nodes run on this machine.
///
/// `inherited` contains the store that is restored and the former cluster's other stores.
/// `is_original` is `true` if the former cluster wrote to that store, and `false` for a copy.
///
/// # Errors
/// Fails if the options select neither a takeover nor a store for the drill. A takeover is never
/// implied, because it deletes restore points.
fn choose_target(
    inherited: BackupLocation,
    is_original: bool,
    plan: &Plan,
    args: &RestoreArgs,
    dir: &Path,
) -> anyhow::Result<(BackupLocation, bool)> {
    let mut location = inherited;
    if !args.take_over {
        location.keys_url = None;
        location.home_urls.clear();
    }

    // `None` means that the restored cluster keeps using the restored store.
    let new_store = match &plan.backup {
        Some(url) => Some(url.clone()),
        None if args.take_over => None,
        None if is_original => {
            let message = format!(
                "choose how to restore {}. To replace the former cluster and delete its restore points, add \
                 --take-over. To replace it and keep them, also add --backup with an empty store. To rehearse a \
                 restore, add only --backup",
                location.url
            );
            return Err(exit_error(Exit::Refused, message));
        }
        None if plan.hosts.iter().all(|name| host::is_loopback(name)) => {
            Some(StoreLocation::Directory(dir.join(LOCAL_BACKUP_DIR)))
        }
        None => {
            let message = format!(
                "{} is not the former cluster's own backup.url, so choose how to restore it. To replace the former \
                 cluster, add --take-over. To rehearse a restore without modifying this store, add --backup with an \
                 empty store",
                location.url
            );
            return Err(exit_error(Exit::Refused, message));
        }
    };
    if let Some(url) = new_store {
        location.url = url.to_string();
        location.region = plan.backup_region.clone().unwrap_or_else(|| "unknown".to_owned());
    }

    let mut homes: BTreeMap<String, String> = location.home_urls.drain(..).collect();
    homes.extend(args.home_backup.iter().flatten().map(|(home, url)| (home.clone(), url.to_string())));
    location.home_urls.extend(homes);
    Ok((location, !args.take_over))
}

/// Fails if a member of the former cluster still responds at its peer address.
async fn check_member_stopped(
    member: &Member,
    former: &ClusterDirectory,
    clock: &Arc<dyn Clock>,
) -> anyhow::Result<()> {
    let node = member.node;
    let identity = Ca::for_peers(&former.cluster_keys).peer_identity(node, &certs::generate_key()?)?;
    // Also try the former cluster's seeds, because the node may have moved since the backup was written.
    let mut addresses = former.seeds()?;
    addresses.insert(member.addresses.peer.clone());
    let addresses: Vec<String> = addresses.into_iter().filter(|candidate| !candidate.is_empty()).collect();
    if addresses.is_empty() {
        output::eprint_line(&format!(
            "warning: cannot check whether former node {node} is still running, because its \
            address is unknown; make sure that it is stopped"
        ));
    }
    match find_duplicate(clock, node, &addresses, identity.chain, identity.key, identity.authorities).await? {
        Some(address) => Err(exit_error(
            Exit::Refused,
            format!("node {node} of the former cluster is still running at {address}; stop all former nodes first"),
        )),
        None => Ok(()),
    }
}

/// Writes the new cluster directory: the keyring and configuration of each node, the former
/// cluster's recovery key and admin token if they are available, and the restore report. `location`
/// contains the stores of the restored cluster.
fn write_directories(
    dir: &Path,
    plan: &Plan,
    former: &ClusterDirectory,
    location: &BackupLocation,
    restored: &PreparedRestore,
) -> anyhow::Result<()> {
    let topology = &restored.record.topology;

    // The former cluster's settings override the plan's, and the settings of the restore override
    // both.
    let mut shared_settings: Settings = plan.shared_settings();
    // The plan's new token is never shown, so it must not be registered.
    shared_settings.remove("listener.admin_token");
    shared_settings.extend(former.shared_settings.clone());
    let former_names = former.shared_settings.get("tls.names").filter(|names| !names.is_empty());
    let names: Vec<String> = former_names.into_iter().chain(&plan.aliases).cloned().collect();
    let homes: Vec<String> = location.home_urls.iter().map(|(home, url)| format!("{home}={url}")).collect();
    shared_settings.extend(settings::from_pairs([
        ("cluster.replicas", topology.replicas.to_string()),
        ("cluster.restored", hex::encode(restored.record.cluster_id)),
        ("tls.http", plan.has_http_tls().to_string()),
        ("tls.names", names.join(",")),
        ("backup.url", location.url.clone()),
        ("backup.region", location.region.clone()),
        ("backup.keys_url", location.keys_url.clone().unwrap_or_default()),
        ("backup.home_urls", homes.join(",")),
    ]));

    // Each node gets only the keys that its region may have. Write the keyrings first, because
    // `provision_with_keys` would create them from keys that are the same for all nodes.
    let members = plan.members();
    let keyring_in = |region: &str| Keyring {
        cosigning_private_key: None,
        cluster_id: None,
        shared: restored.keys_for(region),
        ..former.cluster_keys.clone()
    };
    for member in &members {
        let node_dir = dir.join(format!("node-{}", member.id));
        // The permission need not expire, because the startup check against the backup detects a second use.
        write_initial_members(&node_dir.join("data"), &members, None)?;
        keys::write(&node_dir, &Keyring { node_key_pem: certs::generate_key()?, ..keyring_in(&member.region) })?;
    }
    let keyring = keyring_in("");
    provision_with_keys(dir, HEADER, &shared_settings, &members, &keyring, None)?;

    match former.recovery_key.filter(|key| key.public_key() == keyring.recovery_public_key()) {
        Some(key) => keys::write_recovery_key(dir, &key)?,
        None => output::eprint_line(&format!(
            "warning: {} does not contain the current recovery key. Copy it to {}, or create a new one with \
             `nethical cluster rotate-keys --new-recovery-key FILE`",
            former.dir.display(),
            dir.join(recovery::FILE_NAME).display()
        )),
    }

    // Set each node's `home.*` settings to match the restored home in its region. The node would
    // log a warning if they differed.
    for member in &members {
        let home = topology.home_in_region(&member.region);
        let mut node_settings = shared_settings.clone();
        node_settings.extend(settings::from_home_spec(
            &home.map_or_else(|| topology.default_home_spec(), |home| home.spec.clone()),
        ));
        settings::write(&dir.join(format!("node-{}", member.id)), HEADER, member, &node_settings, &members)?;
    }

    // The nodes have only the token's digest, so the token itself may be stored elsewhere.
    if let Some(token) = read_admin_token(&former.dir) {
        write_atomically(&dir.join(ADMIN_TOKEN_FILE), token.as_bytes())?;
    }
    write_atomically(&dir.join(REPORT_FILE), &serde_json::to_vec_pretty(&restored.report)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inherited() -> BackupLocation {
        BackupLocation {
            url: "s3://source".to_owned(),
            region: "eu-west-1".to_owned(),
            keys_url: Some("s3://keys".to_owned()),
            home_urls: vec![("tokyo".to_owned(), "s3://tokyo".to_owned())],
        }
    }

    fn target(is_original: bool, plan: &Plan, args: &RestoreArgs) -> Option<(BackupLocation, bool)> {
        choose_target(inherited(), is_original, plan, args, Path::new("/drill")).ok()
    }

    fn only(url: &str) -> BackupLocation {
        BackupLocation { url: url.to_owned(), region: "unknown".to_owned(), keys_url: None, home_urls: Vec::new() }
    }

    #[test]
    fn a_drill_never_writes_to_the_copy_that_it_restores() {
        let plain = RestoreArgs::default();
        let local = Plan::sample(&["127.0.0.1"], 1);

        assert_eq!(target(false, &local, &plain), Some((only("file:///drill/backup"), true)));
        assert_eq!(target(false, &Plan::sample(&["127.0.0.1", "a"], 2), &plain), None);
    }

    #[test]
    fn the_backup_of_a_drill_is_restored_only_as_another_drill() {
        let url = StoreLocation::parse("s3://source").expect("a URL");
        let take_over = RestoreArgs { take_over: true, ..RestoreArgs::default() };

        assert!(check_source(&url, true, &take_over).is_err());
        assert!(check_source(&url, true, &RestoreArgs::default()).is_ok());
        assert!(check_source(&url, false, &take_over).is_ok());
    }

    #[test]
    fn a_takeover_is_never_implied() {
        let without_homes = BackupLocation { home_urls: Vec::new(), ..inherited() };
        let local = Plan::sample(&["127.0.0.1"], 1);
        let chosen = choose_target(without_homes, true, &local, &RestoreArgs::default(), Path::new("/drill"));
        assert!(chosen.is_err_and(|error| error.to_string().contains("delete its restore points")));
    }

    #[test]
    fn only_a_takeover_inherits_stores() {
        let in_place = Plan::sample(&["a"], 1);
        let elsewhere = Plan { backup: StoreLocation::parse("s3://new").ok(), ..Plan::sample(&["a"], 1) };
        let plain = RestoreArgs::default();
        let take_over = RestoreArgs { take_over: true, ..RestoreArgs::default() };

        assert_eq!(target(true, &in_place, &take_over), Some((inherited(), false)));
        assert_eq!(target(false, &in_place, &take_over), Some((inherited(), false)));
        assert_eq!(target(true, &elsewhere, &plain), Some((only("s3://new"), true)));
    }

    #[test]
    fn an_earlier_point_is_never_restored_into_the_stores_of_the_other_points() {
        let in_place = Plan::sample(&["a"], 1);
        let elsewhere = Plan { backup: StoreLocation::parse("s3://new").ok(), ..Plan::sample(&["a"], 1) };
        let take_over = || RestoreArgs { take_over: true, ..RestoreArgs::default() };
        let with_home = RestoreArgs { home_backup: parse_home_stores("tokyo=s3://osaka").ok(), ..take_over() };
        let is_accepted = |plan: &Plan, args: &RestoreArgs| {
            let (location, _) = target(true, plan, args).expect("a target");
            restore_point_loss_warning(&inherited(), &location).is_none()
        };

        assert!(!is_accepted(&in_place, &with_home));
        assert!(!is_accepted(&elsewhere, &take_over()), "the home's store has restore points too");
        assert!(is_accepted(&elsewhere, &with_home));
        assert!(is_accepted(&elsewhere, &RestoreArgs::default()));
    }

    #[test]
    fn the_advice_for_keeping_restore_points_names_every_shared_store() {
        let warning = restore_point_loss_warning(&inherited(), &inherited()).expect("both stores are shared");
        assert!(warning.contains("from s3://source and s3://tokyo."), "{warning}");
        assert!(warning.contains("--backup URL and --home-backup tokyo=URL"), "{warning}");
    }

    #[test]
    fn a_drill_uses_the_home_stores_on_the_command_line() {
        let args = RestoreArgs { home_backup: parse_home_stores("tokyo=s3://drill").ok(), ..RestoreArgs::default() };
        let (location, _) = target(false, &Plan::sample(&["localhost"], 1), &args).expect("a target");
        assert_eq!(location.home_urls, [("tokyo".to_owned(), "s3://drill".to_owned())]);
    }
}
