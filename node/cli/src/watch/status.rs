//! `nethical status`: says if agents are being governed, and shows the present state of nodes and
//! partitions.

use std::time::Duration;

use futures::future::join_all;
use itertools::Itertools;
use serde::Serialize;

use nethical_protocol::api::GetStatus;
use nethical_protocol::status::ClusterStatus;

use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::{self, Admin};
use crate::output::{self, Exit, Format, numbers, or_dash, stop, text_or_dash};

mod verdict;

use verdict::Verdict;

/// Time limit of a listener. Nodes ask each other for at most a second.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The text below `nethical status --help`.
pub const HELP: &str = "The first line says if agents are being governed, and the second one which failures they \
    survive. `next:` names the next command, if one is needed.\n\n\
    If --endpoint lists several listeners, separated by commas, the first that answers is used.\n\n\
    Exits with 10 if a node is missing or not ready, or a partition decides nothing, and with 1 if no node answers.\n\n\
    Examples:\n  nethical status\n  nethical status --endpoint http://127.0.0.1:8002 -o json";

/// The output as JSON.
#[derive(Serialize)]
struct StatusOutput<'a> {
    #[serde(flatten)]
    verdict: &'a Verdict,
    #[serde(flatten)]
    status: &'a ClusterStatus,
}

/// Runs the command.
pub async fn run(endpoint: EndpointArgs, format: Format) -> anyhow::Result<()> {
    let first = fetch_status(&endpoint).await?;
    let client = endpoint.connect()?;
    let status = widest(first, &client).await;
    let mut verdict = verdict::of(&status);
    // Nodes report their addresses without a scheme. All have TLS if one has.
    if client.origin().starts_with("https://") {
        verdict.next = verdict.next.map(|next| next.replace("curl 'http://", "curl --cacert CA_FILE 'https://"));
    }
    format.print(&StatusOutput { verdict: &verdict, status: &status }, || print(&verdict, &status))?;
    match verdict.exit {
        0 => Ok(()),
        _ => Err(stop(Exit::Unhealthy, verdict.sentence)),
    }
}

/// Asks the listed listeners in turn, until one answers.
async fn fetch_status(endpoint: &EndpointArgs) -> anyhow::Result<ClusterStatus> {
    let mut tried = Vec::new();
    for server in endpoint.servers()? {
        match probe(&server).await {
            Ok((200, text)) => return http::parsed(&text),
            Ok((status, text)) => return Err(http::refusal(status, &text)),
            Err(error) => tried.push((server.address(), http::cause(&error))),
        }
    }
    let Verdict { sentence, details, next, .. } = verdict::of_silence(&tried);
    let next = next.map(|next| format!("next: {next}"));
    Err(stop(Exit::Failed, [sentence].into_iter().chain(details).chain(next).join("\n")))
}

async fn probe(server: &Admin) -> reqwest::Result<(u16, String)> {
    server.prepare(&GetStatus {}).within(TIMEOUT).answer().await
}

/// Asks the nodes that the first one cannot reach, if partitions seem to stand still. The first
/// node may be the one that is cut off. Returns the status with the most partitions that decide.
async fn widest(first: ClusterStatus, server: &Admin) -> ClusterStatus {
    if decided(&first) == first.groups.len() {
        return first;
    }
    let gone = first.nodes.iter().filter(|node| !node.answers() && !node.http.is_empty());
    let servers: Vec<Admin> = gone.map(|node| server.of_other(&node.http)).collect();
    let answers = join_all(servers.iter().map(probe)).await;
    let others = answers.into_iter().flatten().filter_map(|(_, text)| http::parsed(&text).ok());
    // Of equals, the last one wins.
    others.chain([first]).max_by_key(decided).unwrap_or_default()
}

/// Number of partitions that decide.
fn decided(status: &ClusterStatus) -> usize {
    status.groups.iter().filter(|group| group.decides()).count()
}

fn print(verdict: &Verdict, status: &ClusterStatus) -> anyhow::Result<()> {
    let next = verdict.next.as_ref().map(|next| format!("next: {next}"));
    let details = verdict.details.iter().map(|detail| format!("- {detail}"));
    let survival = Some(status.survival.clone()).filter(|survival| !survival.is_empty());
    let head = [verdict.sentence.clone()].into_iter().chain(survival).chain(next);
    for line in head.chain(details).chain(verdict::of_homes(status)) {
        let line = output::sanitize(&line);
        output::print_line(&output::width().map_or(line.clone(), |width| output::wrapped(&line, width)))?;
    }
    output::print_line("")?;
    print_nodes(status)?;
    output::print_line("")?;
    print_partitions(status)
}

fn print_nodes(status: &ClusterStatus) -> anyhow::Result<()> {
    let rows = status.nodes.iter().map(|node| {
        let ready = match (node.answers(), node.ready) {
            (false, _) => "GONE",
            (true, false) => "NO",
            (true, true) => "yes",
        };
        row![
            node.id,
            node.region,
            text_or_dash(&node.zone),
            node.state.as_str(),
            node.http,
            node.quic,
            or_dash(node.pid),
            ready,
            numbers(&node.leader_of)
        ]
    });
    output::print_rows(&["NODE", "REGION", "ZONE", "STATE", "HTTP", "QUIC", "PID", "READY", "LEADS"], rows, "no nodes")
}

fn print_partitions(status: &ClusterStatus) -> anyhow::Result<()> {
    let rows = status.groups.iter().map(|group| {
        let leader = group.leader.map_or("none".to_owned(), |leader| leader.to_string());
        let reached = format!("{} of {}", group.reached.len(), group.replicas.len());
        row![
            group.id,
            text_or_dash(&group.home),
            leader,
            group.term,
            group.applied,
            group.leaves,
            numbers(&group.replicas),
            reached
        ]
    });
    output::print_rows(
        &["PARTITION", "HOME", "LEADER", "TERM", "APPLIED", "LEAVES", "REPLICAS", "REACHED"],
        rows,
        "no partitions",
    )
}
