//! `nethical init`: bootstraps a cluster for real use. It makes one directory for each node, and
//! starts nothing.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use nethical_cli::member::home::print_homes;
use nethical_cli::output::{self, Format};
use nethical_protocol::status::HomeStatus;

use crate::bootstrap::plan::{Plan, TOKEN};
use crate::config::PeerConfig;
use crate::config::check::token_weakness;

/// See `nethical init --help`.
#[derive(Debug, Args)]
#[command(
    after_help = "Makes an authority, the cluster's keys and a directory for each node: DIR/node-1, DIR/node-2 and so on. Copy \
    each directory to its machine and start the node there. Keep DIR: `nethical node invite` needs it.\n\n\
    One node is enough to begin. Each partition has three replicas as soon as there are three nodes.\n\n\
    Hosts, regions and zones are used in turns. Regions that are named once each all get every zone. \
    Each region gets a home (docs/regions.md).\n\n\
    Exits with 3 if the nodes cannot meet --survive or --residency.\n\n\
    The first node on a host has the ports 8000 (HTTP), 9000 \
    and 9100 (UDP).\n\n\
    HTTP has TLS unless all hosts are loopback. Clients must trust DIR/ca/ca.pem.\n\n\
    Examples:\n  nethical init zoo --name zoo --region eu-west-1 --host n1.example.org\n  \
    nethical init zoo --name zoo --region eu-west-1 --zone a,b,c --survive zone --host 10.0.0.1,10.0.0.2,10.0.0.3\n  \
    nethical init zoo --name zoo --residency EU_GDPR --region eu-west-1,eu-west-3,eu-central-1 --host 10.0.0.1,10.0.0.2,10.0.0.3"
)]
pub struct InitArgs {
    /// New or empty directory for the cluster.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    #[command(flatten)]
    pub plan: Plan,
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
    homes: Vec<HomeStatus>,
    /// The failures that all agents will survive, in words.
    survival: String,
}

#[derive(Serialize)]
struct NodeReport {
    #[serde(flatten)]
    member: PeerConfig,
    dir: PathBuf,
}

/// Runs the command.
pub fn run(InitArgs { dir, plan }: InitArgs, format: Format) -> anyhow::Result<()> {
    let topology = plan.topology()?;
    let (dir, members) = plan.bootstrap(&dir)?;
    let misspelt = plan.residency.warning(|region| members.iter().any(|member| member.region == region));
    for warning in misspelt.into_iter().chain(token_weakness(&plan.admin_token)) {
        output::remark(&format!("warning: {warning}"));
    }
    let report = Report {
        admin_token: dir.join(TOKEN),
        ca: dir.join("ca").join("ca.pem"),
        tls: plan.has_http_tls(),
        nodes: members
            .into_iter()
            .map(|member| NodeReport { dir: dir.join(format!("node-{}", member.id)), member })
            .collect(),
        homes: HomeStatus::all(&topology),
        survival: topology.survival(None).to_string(),
        dir,
    };
    format.print(&report, || print(&report))
}

fn print(report: &Report) -> anyhow::Result<()> {
    let rows = report.nodes.iter().map(|NodeReport { member, dir }| {
        let zone = output::text_or_dash(&member.zone).to_owned();
        [member.id.to_string(), member.region.clone(), zone, member.http.clone(), dir.display().to_string()]
    });
    output::print_rows(&["NODE", "REGION", "ZONE", "HTTP", "DIRECTORY"], rows, "")?;
    output::print_line("")?;
    print_homes(&report.homes)?;
    output::print_line(&format!("\nThe cluster {}.", report.survival))?;
    let http = report.nodes.first().map_or("", |node| node.member.http.as_str());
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
