//! `nethical init`: bootstraps a cluster for real use. It makes one directory for each node, and
//! starts nothing.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::PossibleValuesParser;
use serde::Serialize;

use nethical_cli::output::{self, Format};

use crate::bootstrap::files::random;
use crate::bootstrap::host;
use crate::bootstrap::plan::{INITIAL_MEMBERS_MAX, Plan, TOKEN};
use crate::config::PeerConfig;
use crate::config::check::token_weakness;
use crate::config::region::{POLICIES, REGIONS};

/// Value of `--admin-token` that asks for a new token.
const GENERATED: &str = "generated";

/// See `nethical init --help`.
#[derive(Debug, Args)]
#[command(
    after_help = "Makes an authority, the cluster's keys and a directory for each node: DIR/node-1, DIR/node-2 and so on. Copy \
    each directory to its machine and start the node there. Keep DIR: `nethical node invite` needs it.\n\n\
    One node is enough to begin. Each partition has three replicas as soon as there are three nodes.\n\n\
    Hosts and regions are used in turns. The first node on a host has the ports 8000 (HTTP), 9000 \
    and 9100 (UDP).\n\n\
    HTTP has TLS unless all hosts are loopback. Clients must trust DIR/ca/ca.pem.\n\n\
    Examples:\n  nethical init zoo --name zoo --region eu-west-1 --host n1.example.org\n  \
    nethical init zoo --name zoo --residency EU_GDPR --region eu-west-1,eu-central-1 --host 10.0.0.1,10.0.0.2,10.0.0.3"
)]
pub struct InitArgs {
    /// New or empty directory for the cluster.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// Name of the cluster. It is in the origin of every audit log, and never changes.
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub name: String,
    /// Regions of the nodes, separated by commas.
    #[arg(long, value_name = "REGIONS", required = true, value_delimiter = ',',
        value_parser = PossibleValuesParser::new(REGIONS))]
    pub region: Vec<String>,
    /// Names or IP addresses by which the nodes reach each other, separated by commas.
    #[arg(long, value_name = "HOSTS", required = true, value_delimiter = ',', value_parser = host::parse)]
    pub host: Vec<String>,
    /// Number of nodes; one for each host if omitted.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=INITIAL_MEMBERS_MAX))]
    pub nodes: Option<u64>,
    /// Number of partitions, 12 for up to four nodes and three more for each further one.
    /// Never changes.
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub partitions: u32,
    /// Policy that says in which regions the cluster's data may be.
    #[arg(long, value_name = "POLICY", default_value = "GLOBAL_DEFAULT",
        value_parser = PossibleValuesParser::new(POLICIES.iter().map(|policy| policy.name)))]
    pub residency: String,
    /// Bearer token of administrators.
    #[arg(long, value_name = "TOKEN", default_value = GENERATED)]
    pub admin_token: String,
    /// Further names by which clients reach any node, such as that of a load balancer, separated by
    /// commas. Every node's certificate gets them.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = host::parse)]
    pub alias: Vec<String>,
    /// Serve HTTP in clear text beyond loopback, for a proxy or service mesh that encrypts it. QUIC
    /// always has TLS.
    #[arg(long)]
    pub no_tls: bool,
}

/// Accepts names that are valid in the origin of a log.
fn name(text: &str) -> Result<String, String> {
    let is_fine = |letter: char| letter.is_ascii_alphanumeric() || ['-', '.', '_'].contains(&letter);
    match (1..=64).contains(&text.len()) && text.chars().all(is_fine) {
        true => Ok(text.to_owned()),
        false => Err("take up to 64 letters, digits, '-', '.' and '_'".to_owned()),
    }
}

#[derive(Serialize)]
struct Report {
    dir: PathBuf,
    admin_token: PathBuf,
    /// Certificate of the authority that clients must trust.
    ca: PathBuf,
    /// True if the HTTP listeners have TLS.
    tls: bool,
    nodes: Vec<NodeReport>,
}

#[derive(Serialize)]
struct NodeReport {
    id: u64,
    region: String,
    http: String,
    quic: String,
    peer: String,
    dir: PathBuf,
}

/// Runs the command.
pub fn run(args: InitArgs, format: Format) -> anyhow::Result<()> {
    let admin_token = match args.admin_token.as_str() {
        GENERATED => hex::encode(random::<32>()?),
        chosen => chosen.to_owned(),
    };
    let plan = Plan {
        name: args.name,
        regions: args.region,
        nodes: args.nodes.unwrap_or((args.host.len() as u64).min(INITIAL_MEMBERS_MAX)),
        hosts: args.host,
        partitions: args.partitions,
        residency: args.residency,
        admin_token,
        aliases: args.alias,
        refuses_tls: args.no_tls,
    };
    let (dir, members) = plan.bootstrap(&args.dir)?;
    if let Some(weakness) = token_weakness(&plan.admin_token) {
        output::remark(&format!("warning: {weakness}"));
    }
    let report = Report {
        admin_token: dir.join(TOKEN),
        ca: dir.join("ca").join("ca.pem"),
        tls: plan.has_http_tls(),
        nodes: members.iter().map(|member| reported(&dir, member)).collect(),
        dir,
    };
    format.print(&report, || print(&report))
}

fn reported(dir: &Path, member: &PeerConfig) -> NodeReport {
    let PeerConfig { id, region, peer, http, quic } = member.clone();
    NodeReport { id: id.0, region, http, quic, peer, dir: dir.join(format!("node-{id}")) }
}

fn print(report: &Report) -> anyhow::Result<()> {
    let mut table = output::table(&["NODE", "REGION", "HTTP", "DIRECTORY"]);
    for node in &report.nodes {
        table.add_row([node.id.to_string(), node.region.clone(), node.http.clone(), node.dir.display().to_string()]);
    }
    output::print_table(&table, "")?;
    let http = report.nodes.first().map_or("", |node| node.http.as_str());
    let endpoint = match report.tls {
        true => format!("https://{http} NETHICAL_CA={}", report.ca.display()),
        false => format!("http://{http}"),
    };
    output::print_line(&format!(
        "\nCopy each directory to its node's machine, and start every node there:\n  \
         nethical node --config DIRECTORY/config.toml\n\
         Then ask the cluster how it is:\n  \
         export NETHICAL_ENDPOINT={endpoint} NETHICAL_TOKEN=$(cat {})\n  nethical status\n\
         Keep {} in a safe place. `nethical node invite` needs it to add nodes.",
        report.admin_token.display(),
        report.dir.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_must_fit_into_the_origin_of_a_log() {
        assert!(name("zoo-1.eu_west").is_ok());
        for bad in ["", "a b", "a+b", "a/b", &"x".repeat(65)] {
            assert!(name(bad).is_err(), "{bad}");
        }
    }
}
