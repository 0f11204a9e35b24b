//! `nethical init`: bootstraps a production cluster, or restores a cluster from its backup. The
//! command creates one directory per node, or initializes the data directory of a single node. It does not
//! start any nodes.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use serde::Serialize;

use nethical_cli::backup::format_rfc3339_seconds;
use nethical_cli::block_on;
use nethical_cli::node::home::print_homes;
use nethical_cli::output::{self, Exit, Format, exit_error};
use nethical_cluster::operations::backup::offline::Fallback;
use nethical_cluster::operations::backup::restore::RestoreReport;
use nethical_cluster::operations::backup::rewind::ReappliedChanges;
use nethical_protocol::ids::GroupId;
use nethical_protocol::status::HomeStatus;
use nethical_protocol::topology::Topology;

use super::node::{NodeArgs, OverrideArgs};
use crate::bootstrap::plan::{ADMIN_TOKEN_FILE, PERMISSION_LIFETIME_HOURS, Plan};
use crate::bootstrap::restore::{self, RestoreArgs, RestoredCluster};
use crate::bootstrap::{first_start, settings};
use crate::config::provisioned::Provisioning;
use crate::config::{PeerConfig, Severity};

/// Maximum number of removed items that are printed. The report file lists all of them.
const REMOVED_PRINTED_MAX: usize = 20;

/// See `nethical init --help`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("source").args(["name", "restore"]).multiple(true)))]
#[command(
    after_help = format!("With DIR, creates a certificate authority, the cluster keys and one directory per node: \
    DIR/node-1, DIR/node-2 and so on. Copy each node directory to its host and start the node there. The nodes' \
    permission to create the cluster expires after {PERMISSION_LIFETIME_HOURS} hours, except with --restore. Keep \
    DIR, because its keys are needed to restore a backup.\n\n\
    Without DIR, creates a cluster on the node that the environment variables describe, before or after that node \
    has started. Run it once, on one node, and let the others join with a token. It exits with 3 and changes nothing \
    if the node or one of its seeds already belongs to a cluster, if the node is not one of its seeds, or if it has a \
    join token.\n\n\
    You can start with a single node. Each partition (shard of the data) is stored on three nodes once the cluster has \
    three nodes.\n\n\
    Hosts, regions and zones are assigned to nodes round-robin. To spread each region's nodes across the zones, each \
    pass through the regions starts one zone later. For example, four nodes with `--region a,b --zone 1,2` are placed \
    in a/1, b/2, a/2 and b/1. Zones are assigned in the listed order instead if you list a zone for every node, or \
    list a region more than once.\n\n\
    Each region gets a home, which is a set of partitions (docs/concepts/regions.md).\n\n\
    Exits with 3 if the nodes' regions and zones cannot satisfy --survive or --residency.\n\n\
    The first node on a host uses TCP port 8000 for HTTP, UDP port 9000 for QUIC clients, and UDP port 9100 for \
    connections from other nodes.\n\n\
    HTTP uses TLS unless every --host is a loopback address. Clients must trust DIR/ca/ca.pem.\n\n\
    Examples:\n  nethical init\n  nethical init zoo --name zoo --region eu-west-1 --host n1.example.org\n  \
    nethical init zoo --name zoo --region eu-west-1 --zone a,b,c --survive zone --host 10.0.0.1,10.0.0.2,10.0.0.3\n  \
    nethical init zoo --name zoo --residency EU_GDPR --region eu-west-1,eu-west-3,eu-central-1 --host 10.0.0.1,10.0.0.2,10.0.0.3\n  \
    nethical init zoo2 --restore s3://backups/zoo --take-over --cluster zoo --region eu-west-1 --zone a,b,c --host 10.0.1.1,10.0.1.2,10.0.1.3\n  \
    nethical init drill --restore s3://backups/zoo --backup s3://drills/zoo --cluster zoo --region eu-west-1 --zone a --host 10.0.2.1")
)]
pub struct InitArgs {
    /// New or empty directory in which to create the cluster's keys, certificates and node
    /// directories.
    #[arg(value_name = "DIR", requires = "source", requires = "regions", requires = "hosts")]
    pub dir: Option<PathBuf>,
    /// Without DIR: the node's TOML configuration file, as for `nethical node`.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["dir", "Plan", "restore"])]
    pub config: Option<PathBuf>,
    /// Without DIR: the node's file of environment variables, as for `nethical node`.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["dir", "Plan", "restore"])]
    pub env_file: Option<PathBuf>,
    /// Without DIR: the node's data directory, as for `nethical node`.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["dir", "Plan", "restore"])]
    pub data: Option<String>,
    #[command(flatten)]
    pub plan: Plan,
    #[command(flatten)]
    pub restore: RestoreArgs,
}

#[derive(Serialize)]
struct Report {
    dir: PathBuf,
    /// Path of the admin token. A restore writes it only if the former cluster's directory has it.
    admin_token: Option<PathBuf>,
    /// Path of the CA certificate that clients must trust.
    ca: PathBuf,
    /// Whether the HTTP listeners use TLS.
    tls: bool,
    nodes: Vec<NodeReport>,
    homes: Vec<HomeStatus>,
    /// Human-readable description of the failures that the cluster survives for all agents.
    survival: String,
    /// Describes which data a restore recovered and which was lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    restore: Option<RestoreReport>,
}

#[derive(Serialize)]
struct NodeReport {
    #[serde(flatten)]
    member: PeerConfig,
    dir: PathBuf,
}

/// Runs the command.
pub fn run(args: InitArgs, format: Format) -> anyhow::Result<()> {
    let InitArgs { dir, config, env_file, data, plan, restore } = args;
    let Some(dir) = dir else {
        let overrides = OverrideArgs { data_dir: data, ..OverrideArgs::default() };
        return initialize_node(&NodeArgs { config, env_file, overrides, ..NodeArgs::default() }, format);
    };
    if let (Some(url), Some(former)) = (&restore.restore, &restore.cluster) {
        return block_on(async {
            let RestoredCluster { dir, members, topology, report } =
                restore::restore(&dir, &plan, url, former, &restore).await?;
            let report = Report { restore: Some(report), ..build_report(dir, &plan, members, &topology) };
            format.print(&report, || print_report(&report))
        });
    }

    let topology = plan.topology()?;
    let (dir, members) = plan.bootstrap(&dir)?;
    let residency_warning = plan.residency.warning(|region| members.iter().any(|member| member.region == region));
    if let Some(warning) = residency_warning {
        output::eprint_line(&format!("warning: {warning}"));
    }
    let report = build_report(dir, &plan, members, &topology);
    format.print(&report, || print_report(&report))
}

/// Creates a cluster on the one node that `node` and the environment describe.
fn initialize_node(node: &NodeArgs, format: Format) -> anyhow::Result<()> {
    let loaded = node.layers().load();
    if loaded.provisioning != Provisioning::Pending {
        let message = "this node already belongs to a cluster, so nothing was changed; start it with `nethical node`";
        return Err(exit_error(Exit::Refused, message));
    }
    let shared = settings::inheritable(&loaded.effective);
    let Some(config) = loaded.config else {
        for problem in loaded.problems.iter().filter(|problem| problem.severity > Severity::Warning) {
            output::eprint_line(&format!("error: {problem}"));
        }
        let message = "without DIR, this command needs the settings of one node (see `nethical init --help`)";
        return Err(exit_error(Exit::Usage, message));
    };
    if config.admin_token.is_none() {
        let message = "to create a cluster, set $NETHICAL_LISTENER_ADMIN_TOKEN to at least 24 random characters";
        return Err(exit_error(Exit::Usage, message));
    }

    let report = serde_json::json!({ "dir": config.data_dir, "ca": config.data_dir.join("ca.pem") });
    block_on(first_start::initialize(config, shared))?;
    format.print(&report, || {
        output::print_line(
            "The cluster starts with this node. To add the other nodes, create a join token with `nethical node token \
             create`, and start them with it in NETHICAL_JOIN_TOKEN.",
        )
    })
}

fn build_report(dir: PathBuf, plan: &Plan, members: Vec<PeerConfig>, topology: &Topology) -> Report {
    Report {
        admin_token: Some(dir.join(ADMIN_TOKEN_FILE)).filter(|path| path.exists()),
        ca: dir.join("ca").join("ca.pem"),
        tls: plan.has_http_tls(),
        nodes: members
            .into_iter()
            .map(|member| NodeReport { dir: dir.join(format!("node-{}", member.id)), member })
            .collect(),
        homes: HomeStatus::all(topology),
        survival: topology.survival(None).to_string(),
        restore: None,
        dir,
    }
}

/// Prints what a restore has lost and what the operator must do next. `file` is the path of the
/// saved report.
fn print_restore_report(report: &RestoreReport, file: &Path) -> anyhow::Result<()> {
    output::print_line(&format!(
        "\nThe audit logs continue in era {} (each restore starts a new era). Everything after the times below is \
        lost, so repeat any administrative operations from that period.\n\
        Configuration, keys, erasures and holds on multiple agents are complete until {}.\n",
        report.era,
        format_rfc3339_seconds(report.control_until_ns)
    ))?;
    let rows = report.partitions.iter().map(|gap| {
        let first_lost = format!("{}.{}.{}", gap.partition, report.former_era, gap.recovered);
        let counts = [gap.lost_at_least, gap.approvals_expired as u64, gap.reservations_charged as u64];
        let [lost, approvals, reservations] = counts.map(|count| count.to_string());
        [
            gap.partition.to_string(),
            output::or_dash(gap.until_ns.map(format_rfc3339_seconds)),
            first_lost,
            lost,
            approvals,
            reservations,
        ]
    });
    let header =
        ["PARTITION", "COMPLETE UNTIL", "LOST FROM", "KNOWN LOST", "APPROVALS EXPIRED", "RESERVATIONS CHARGED"];
    output::print_rows(&header, rows, "")?;

    if let Some(reapplied) = &report.carried {
        print_reapplied_changes(reapplied, report.drill)?;
    }
    if !report.limits.is_empty() {
        output::print_line(
            "\nThe restore lost some records of what agents had used or spent, so these limits may be exceeded:\n",
        )?;
        let rows =
            report.limits.iter().map(|limit| [output::text_or_dash(&limit.tenant), &limit.id, &limit.excess_max]);
        output::print_rows(&["TENANT", "LIMIT", "MAY BE EXCEEDED BY AT MOST"], rows, "")?;
    }
    if report.drill {
        output::print_line(
            "\nThis cluster is a DRILL. It sends no notifications, contacts no witnesses, and does not use the former \
             cluster's stores for keys and homes. To replace the former cluster, restore its original backup with \
             --take-over. The backup of this drill cannot be used for that.",
        )?;
    }
    for url in &report.abandoned_backups {
        output::print_line(&format!(
            "\nFuture erasures do not reach the former backup in {url}. Delete it once `nethical backup verify` passes \
             for the new cluster and you no longer need its restore points."
        ))?;
    }
    for change in &report.home_changes {
        output::print_line(&format!("\nNote: {change}."))?;
    }
    if report.slots_interrupted > 0 {
        let slots = report.slots_interrupted;
        output::print_line(&format!(
            "\nThe agents in {slots} hash slots were moving between partitions when the backup ended. Those agents may \
             have lost their quarantines and their recorded usage of limits."
        ))?;
    }
    for gap in report.partitions.iter().filter(|gap| gap.records_missing > 0) {
        output::print_line(&format!(
            "\nPartition {} has lost {} older audit records, which were missing from the \
            backup.",
            gap.partition, gap.records_missing
        ))?;
    }
    if let Some(rewound_from_ns) = report.rewound_from_ns {
        output::print_line(&format!(
            "\nThe cluster's internal clock was set back from {}. Holds and API keys that were created while the clock \
             was ahead will expire later than intended. Review `nethical hold list` and `nethical key list`.",
            format_rfc3339_seconds(rewound_from_ns)
        ))?;
    }
    output::print_line(
        "\nThe restored cluster has a new signing key, which the old key cannot endorse. Give your auditors and \
         witnesses the output of `nethical audit key vkey`.",
    )?;
    for reason in &report.earlier_holds {
        output::print_line(&format!(
            "\nA hold on all agents was already active before the restore. The command below also lifts that hold, \
                whose reason was: {reason}"
        ))?;
    }
    for fallback in report.carried.iter().flat_map(|reapplied| &reapplied.fallbacks) {
        output::print_line(&format!("\n{}", fallback_warning(fallback)))?;
    }
    output::print_line(&format!(
        "\nThis report is saved in {}. A hold (kill switch) blocks all agents until you run:\n  nethical hold lift \
         --all",
        file.display()
    ))
}

/// Describes the changes that were lost with a group's newest state, and what to do about them.
fn fallback_warning(fallback: &Fallback) -> String {
    let Fallback { partition, reason, from_ns, until_ns } = fallback;
    let lost = if *partition == GroupId::CONTROL {
        "key revocations and rotations, holds, legal holds, network blocks, tenant deletions, longer retention \
         periods, and removals of issuers and channels"
    } else {
        "quarantines, terminations and other holds on single agents, and automatic holds on users and sessions"
    };
    format!(
        "WARNING: the newest state of partition {partition} is damaged: {reason}.\n\
         These changes from {} to {} are LOST: {lost}.\n\
         Repeat them BEFORE you lift the hold on all agents.",
        format_rfc3339_seconds(*from_ns),
        format_rfc3339_seconds(*until_ns)
    )
}

/// Prints which later changes were reapplied to an earlier restore point, and which ones were not.
fn print_reapplied_changes(reapplied: &ReappliedChanges, is_drill: bool) -> anyhow::Result<()> {
    output::print_line(&format!(
        "\nThis is an earlier restore point. As an exception to the times above, erasures, revocations and holds up to \
         {} still apply.",
        format_rfc3339_seconds(reapplied.until_ns)
    ))?;
    for reason in &reapplied.refused {
        output::print_line(&format!("One of these changes could not be applied, so repeat it: {reason}"))?;
    }
    for item in reapplied.removed.iter().take(REMOVED_PRINTED_MAX) {
        output::print_line(&format!(
            "The {item} was removed or changed after this point, so it was not restored. Add it again if you need it."
        ))?;
    }
    if reapplied.removed.len() > REMOVED_PRINTED_MAX {
        let count = reapplied.removed.len();
        output::print_line(&format!("See carried.removed in {} for all {count} such items.", restore::REPORT_FILE))?;
    }
    output::print_line(
        "Keys that were created after this point do not work. If a key was rotated, neither its old nor its new \
         secret works, so replace it with `nethical key create`.",
    )?;
    output::print_line("Holds and network blocks that were lifted after this point are active again.")?;
    // After a drill, the original cluster still needs the backups of these partitions.
    if is_drill {
        return Ok(());
    }

    for partition in &reapplied.dropped_partitions {
        output::print_line(&format!(
            "Partition {partition} was created after this point. If backup.keys_url is set, delete the directory \
             backup/keys/{:05} from that store when you delete the former backup.",
            partition.0
        ))?;
    }
    Ok(())
}

fn print_report(report: &Report) -> anyhow::Result<()> {
    let rows = report.nodes.iter().map(|NodeReport { member, dir }| {
        let zone = output::text_or_dash(&member.zone).to_owned();
        [member.id.to_string(), member.region.clone(), zone, member.http.clone(), dir.display().to_string()]
    });
    output::print_rows(&["NODE", "REGION", "ZONE", "HTTP", "DIRECTORY"], rows, "")?;
    output::print_line("")?;
    print_homes(&report.homes)?;
    output::print_line(&format!("\nThe cluster {}.", report.survival))?;

    let http = report.nodes.first().map_or("", |node| node.member.http.as_str());
    let endpoint = if report.tls {
        format!("https://{http} NETHICAL_CA={}", report.ca.display())
    } else {
        format!("http://{http}")
    };
    let token = match &report.admin_token {
        Some(path) => format!("$(cat {})", path.display()),
        None => "ADMIN_TOKEN_OF_THE_FORMER_CLUSTER".to_owned(),
    };
    let deadline =
        if report.restore.is_none() { format!(" within {PERMISSION_LIFETIME_HOURS} hours") } else { String::new() };
    output::print_line(&format!(
        "\nCopy each node directory to its host, and start the node there{deadline}:\n  \
         nethical node --config DIRECTORY/config.toml\n\
         Then check the status of the cluster:\n  \
         export NETHICAL_ENDPOINT={endpoint} NETHICAL_TOKEN={token}\n  nethical status\n\
         Keep {} in a safe place. Its keys are needed to restore a backup.",
        report.dir.display()
    ))?;
    report
        .restore
        .as_ref()
        .map_or(Ok(()), |restore| print_restore_report(restore, &report.dir.join(restore::REPORT_FILE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_says_that_the_permission_to_create_the_cluster_expires() {
        let root = crate::cli::definition();
        let help = root.find_subcommand("init").and_then(|init| init.get_after_help()).expect("help").to_string();
        assert!(help.contains("permission to create the cluster expires"), "{help}");
    }

    #[test]
    fn the_options_for_a_directory_and_for_one_node_cannot_be_mixed() {
        let parses = |line: &str| crate::cli::definition().try_get_matches_from(line.split(' ')).is_ok();
        for valid in ["", " --data d --env-file e", " zoo --name zoo --region a --host h"] {
            assert!(parses(&format!("nethical init{valid}")), "{valid}");
        }
        for invalid in [
            "zoo --region a --host h",
            "zoo --name zoo --host h",
            "zoo --name zoo --region a",
            "zoo --name zoo --region a --host h --data d",
            "--residency EU_GDPR",
            "--residency EU_GDPR --data d",
            "--restore /store --cluster zoo",
        ] {
            assert!(!parses(&format!("nethical init {invalid}")), "{invalid}");
        }
    }

    #[test]
    fn a_fallback_warning_names_the_cause_the_period_and_the_lost_changes() {
        let from_ns = 3_600_000_000_000;
        let until_ns = 2 * from_ns;
        let warning =
            |partition| fallback_warning(&Fallback { partition, reason: "no batch".to_owned(), from_ns, until_ns });

        let control = warning(GroupId::CONTROL);
        let period = format!("from {} to {}", format_rfc3339_seconds(from_ns), format_rfc3339_seconds(until_ns));
        assert!(control.contains("no batch") && control.contains(&period), "{control}");
        assert!(control.contains("key revocations"), "{control}");
        assert!(warning(GroupId(2)).contains("quarantines"));
    }
}
