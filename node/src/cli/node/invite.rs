//! `nethical node invite`: authorizes one new node to join the cluster, and writes the node's
//! configuration, certificate and keys to an invitation file.

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use nethical_cli::connect::endpoint::EndpointArgs;
use nethical_cli::member;
use nethical_cli::output::{self, Exit, Format, stop};
use nethical_protocol::api::{Invitation, InviteMember, InviteSpec, ListMembers, MemberList};
use nethical_protocol::topology::MemberState;
use nethical_protocol::topology::presets::residency_text;

use crate::bootstrap::files::{make, replace};
use crate::bootstrap::home::{ClusterDirectory, INVITED};
use crate::bootstrap::host;
use crate::bootstrap::invitation::{JoinFile, Ports, ports};

/// See `nethical node invite --help`.
#[derive(Debug, Args)]
#[command(
    after_help = "Run this command on the machine that has the cluster directory, which `nethical init` or `nethical \
    dev` created. The directory must contain the certificate authority's key, ca/ca-key.pem, and at least one node \
    directory, such as node-1. The nodes themselves do not need that key.\n\n\
    The invitation file contains secrets and is valid for one node. Copy it to the new node's host, run \
    `nethical node join` there, and then delete the file. To revoke an unused invitation, run \
    `nethical node leave ID`.\n\n\
    A home is a named set of partitions, and can restrict the regions that its data is stored in. The new node stores \
    records only for homes that allow the node's region. The output lists those homes. If the node is the first in its \
    region, it also creates a home for that region.\n\n\
    A node on a new host uses the same ports as the existing nodes. A node that shares its host with other nodes \
    gets the next free ports.\n\n\
    Examples:\n  nethical node invite --region eu-west-1\n  \
    nethical node invite --cluster /secure/zoo --region eu-west-1 --zone b --host n4.example.org --out n4.join"
)]
pub struct InviteArgs {
    /// Region of the new node.
    #[arg(long, value_name = "REGION", value_parser = host::region)]
    pub region: String,
    /// Availability zone of the new node.
    #[arg(long, value_name = "ZONE", value_parser = host::zone)]
    pub zone: Option<String>,
    /// Host name or IP address at which the other nodes reach the new node. May be omitted if all
    /// nodes run on this machine.
    #[arg(long, value_name = "HOST", value_parser = host::parse)]
    pub host: Option<String>,
    /// Cluster directory created by `nethical init` or `nethical dev`. By default, the command
    /// searches the current directory for it.
    #[arg(long, value_name = "DIR")]
    pub cluster: Option<PathBuf>,
    /// Where to write the invitation file. Defaults to node-ID.join, where ID is the new node's id.
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// TCP port on which the new node accepts HTTP clients.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub http_port: Option<u16>,
    /// UDP port on which the new node accepts QUIC clients.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub quic_port: Option<u16>,
    /// UDP port on which the new node accepts connections from the other nodes.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub peer_port: Option<u16>,
    #[command(flatten)]
    pub endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(args: InviteArgs, format: Format) -> anyhow::Result<()> {
    let homes =
        args.cluster.as_deref().map_or_else(ClusterDirectory::nearby, |dir| Ok(vec![ClusterDirectory::open(dir)?]))?;
    refuse_existing(args.out.as_ref())?;
    let admin = args.endpoint.connect()?;
    // Validate everything before inviting the node, because an invitation uses up a node id
    // permanently.
    let found = admin.call(ListMembers {}).await?;
    let Some(mut home) = homes.into_iter().find(|home| hex::encode(home.cluster_keys.id) == found.keyring_id) else {
        let message =
            format!("the cluster directory does not belong to the cluster of the node at {}", admin.address());
        return Err(stop(Exit::Refused, format!("{message}; correct --cluster or --endpoint")));
    };
    // Record the cluster id in the new node's keyring, so that the node can join only this cluster.
    // The keys and CA do not identify the cluster, because all clusters that were started from the
    // same cluster directory share them.
    let cluster_id = hex::decode(&found.cluster_id).ok().and_then(|id| id.try_into().ok());
    let unknown = || {
        stop(
            Exit::Unhealthy,
            format!(
                "the node at {} has no cluster id yet; wait until the cluster has \
        started, and try again",
                admin.address()
            ),
        )
    };
    home.cluster_keys.cluster_id = Some(cluster_id.ok_or_else(unknown)?);
    let host = args.host.map_or_else(|| only_host(&found), Ok)?;
    refuse_taken(&found, &host, [args.http_port, args.quic_port, args.peer_port])?;
    let trial = args.out.clone().unwrap_or_else(|| format!("{}.join", std::process::id()).into());
    replace(&trial, b"").and_then(|()| Ok(std::fs::remove_file(&trial)?))?;
    let body = InviteSpec { region: args.region, zone: args.zone.unwrap_or_default() };
    let invited = member::send(&admin, InviteMember { body }).await?;

    let ports = match (args.http_port, args.quic_port, args.peer_port) {
        (Some(http), Some(quic), Some(peer)) => Ports { http, quic, peer },
        (http, quic, peer) => {
            let free = ports(invited.node, &host, &invited.members)?;
            Ports { http: http.unwrap_or(free.http), quic: quic.unwrap_or(free.quic), peer: peer.unwrap_or(free.peer) }
        }
    };
    let path = args.out.unwrap_or_else(|| format!("node-{}.join", invited.node).into());
    refuse_existing(Some(&path))?;
    let file = JoinFile::new(&home, invited.clone(), host, ports)?;
    replace(&path, &serde_json::to_vec_pretty(&file)?)?;
    let noted = home.dir.join(INVITED).join(format!("node-{}", file.id));
    if let Err(error) = make(&noted).and_then(|()| replace(&noted.join("host"), file.host.as_bytes())) {
        output::remark(&format!(
            "cannot record the invited node in the cluster directory, so `nethical node \
            renew-certificate` will skip this node: {error:#}"
        ));
    }
    report(&file, &invited, &path, format)
}

/// Fails if a reachable member already uses one of the HTTP, QUIC or peer `ports` on `host`.
fn refuse_taken(found: &MemberList, host: &str, ports: [Option<u16>; 3]) -> anyhow::Result<()> {
    for member in found.members.iter().filter(|view| view.reachable).map(|view| &view.member) {
        let mut own = [&member.addresses.http, &member.addresses.quic, &member.addresses.peer].into_iter().zip(ports);
        if let Some((taken, _)) = own.find(|(own, port)| port.is_some_and(|port| **own == host::with_port(host, port)))
        {
            return Err(stop(
                Exit::Refused,
                format!(
                    "node {} already uses the address {taken}; choose another host or \
                port for the new node",
                    member.node
                ),
            ));
        }
    }
    Ok(())
}

fn refuse_existing(path: Option<&PathBuf>) -> anyhow::Result<()> {
    match path.filter(|path| path.exists()) {
        Some(path) => {
            Err(stop(Exit::Refused, format!("{} already exists; choose another file with --out", path.display())))
        }
        None => Ok(()),
    }
}

/// Returns the default host, 127.0.0.1, if all members use loopback addresses. Otherwise fails,
/// because `--host` is required.
fn only_host(found: &MemberList) -> anyhow::Result<String> {
    let there =
        found.members.iter().filter(|view| !matches!(view.member.state, MemberState::Joining | MemberState::Left));
    let mut hosts = there.map(|view| host::split(&view.member.addresses.peer).map_or("", |(host, _)| host));
    if hosts.all(host::is_loopback) {
        return Ok("127.0.0.1".to_owned());
    }
    let message = "the cluster has nodes on other machines; set --host to an address that they can use to reach the \
     new node";
    Err(stop(Exit::Usage, message))
}

/// Describes which homes (sets of partitions) may store records on the new node, and which home is
/// created for the node's region, if any.
fn describe_homes(Invitation { region, home, homes, .. }: &Invitation) -> String {
    let users = match homes.is_empty() {
        true => format!(
            "Data residency prevents the existing partitions from storing records in {region}. The node receives only \
             configuration and tenant names."
        ),
        false => format!("These homes (sets of partitions) may store records on the node: {}.", homes.join(", ")),
    };
    if homes.contains(&home.name) {
        return users;
    }
    let residency = residency_text(&home.residency);
    let redaction = home.storage_redaction.as_str();
    format!(
        "{users}\nThe node will create home {region} with residency {residency}, redaction {redaction} and privacy \
        mode {}. To change these settings, join with --no-start and edit [home] in the node's config.toml.",
        home.privacy_mode.as_str()
    )
}

fn report(file: &JoinFile, invited: &Invitation, path: &Path, format: Format) -> anyhow::Result<()> {
    let JoinFile { id, region, zone, host, ports, .. } = file;
    let report = json!({
        "file": path.to_string_lossy(), "id": id, "region": region, "zone": zone, "host": host, "ports": ports,
        "home": invited.home, "homes": invited.homes,
    });
    let place = file.node().ring_node().place();
    let homes = describe_homes(invited);
    let Ports { http, quic, peer } = ports;
    format.line(
        &report,
        &format!(
            "node {id} is invited: {place}, {host}, ports {http} (HTTP), {quic} and {peer} (UDP).\n{homes}\n\
         {0} contains secrets and is valid only for this node. Copy it to {host}, and run this command there:\n  \
         nethical node join {0} --data node-{id}\nDelete the file afterwards.",
            path.display()
        ),
    )
}

#[cfg(test)]
mod tests {
    use nethical_cli::output::exit_code;
    use nethical_protocol::api::MemberView;
    use nethical_protocol::ids::NodeId;
    use nethical_protocol::topology::{Addresses, Member};

    use super::*;

    fn members(hosts: &[&str]) -> MemberList {
        let view = |host: &&str| {
            let addresses = Addresses { peer: format!("{host}:9100"), ..Addresses::default() };
            let member = Member {
                node: NodeId(1),
                region: "eu-west-1".into(),
                zone: String::new(),
                presumed_dead: false,
                state: MemberState::Up,
                addresses,
            };
            MemberView { member, reachable: true, replicas: 0, pending_deletions: vec![] }
        };
        MemberList {
            cluster_id: String::new(),
            keyring_id: String::new(),
            epoch: 0,
            members: hosts.iter().map(view).collect(),
            moves: vec![],
            unchanged: false,
        }
    }

    #[test]
    fn the_host_may_be_left_out_only_if_all_nodes_are_on_this_machine() {
        assert_eq!(only_host(&members(&["127.0.0.1", "localhost"])).expect("one machine"), "127.0.0.1");
        let error = only_host(&members(&["127.0.0.1", "10.0.0.1"])).expect_err("two machines");
        assert_eq!(exit_code(&error), Exit::Usage as u8);
    }
}
