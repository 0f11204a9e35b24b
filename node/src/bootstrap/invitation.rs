//! The file with which one new node joins a cluster. It holds secrets: the node's private key and
//! the cluster's keys.

use serde::{Deserialize, Serialize};

use nethical_cli::output::{Exit, stop};
use nethical_protocol::api::Invitation;
use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::{Addresses, Member};

use super::files::random;
use super::home::ClusterDirectory;
use super::settings::{Settings, of_home};
use super::{host, keys};
use crate::config::PeerConfig;

/// The ports of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    /// HTTP listener (TCP).
    pub http: u16,
    /// QUIC listener for clients (UDP).
    pub quic: u16,
    /// QUIC endpoint for other nodes (UDP).
    pub peer: u16,
}

/// The invitation of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinFile {
    /// Id of the new node.
    pub id: NodeId,
    /// Its region.
    pub region: String,
    /// Its availability zone. Empty if unknown.
    pub zone: String,
    /// Name or IP address by which others reach it.
    pub host: String,
    /// Its ports.
    pub ports: Ports,
    /// Members by which it finds the others.
    pub members: Vec<Member>,
    /// Settings that all nodes of the cluster have in common, and those of its region's home.
    pub settings: Settings,
    /// The authority's certificate, PEM.
    pub ca: String,
    /// The node's certificate, PEM.
    pub cert: String,
    /// The node's private key, PEM.
    pub key: String,
    /// The sealed keyring, in hex.
    pub keyring: String,
    /// The key that opens the keyring, in hex.
    pub kek: String,
}

impl JoinFile {
    /// Makes certificate and keyring for an invited node.
    pub fn new(home: &ClusterDirectory, invited: Invitation, host: String, ports: Ports) -> anyhow::Result<Self> {
        let node = peer_config(invited.node, (&invited.region, &invited.zone), &host, ports);
        let (cert, key) = keys::issue(&home.authority, &node)?;
        let sealed = keys::seal(&home.cluster_keys, random()?)?;
        Ok(Self {
            id: invited.node,
            region: invited.region,
            zone: invited.zone,
            host,
            ports,
            members: invited.members,
            settings: home.shared.clone().into_iter().chain(of_home(&invited.home)).collect(),
            ca: home.authority.cert_pem.clone(),
            cert,
            key,
            keyring: hex::encode(sealed.keyring),
            kek: hex::encode(sealed.kek),
        })
    }

    /// Returns the new node as a member.
    pub fn node(&self) -> PeerConfig {
        peer_config(self.id, (&self.region, &self.zone), &self.host, self.ports)
    }

    /// Returns the new node and all members whose addresses are known, ordered by id.
    pub fn members(&self) -> Vec<PeerConfig> {
        let known = |member: &&Member| {
            let Addresses { peer, http, quic } = &member.addresses;
            [peer, http, quic].into_iter().all(|address| !address.is_empty())
        };
        let peer = |member: &Member| {
            let Addresses { peer, http, quic } = member.addresses.clone();
            PeerConfig { id: member.node, region: member.region.clone(), zone: member.zone.clone(), peer, http, quic }
        };
        let mut members: Vec<PeerConfig> = self.members.iter().filter(known).map(peer).collect();
        members.push(self.node());
        members.sort_by_key(|member| member.id);
        members
    }
}

fn peer_config(id: NodeId, (region, zone): (&str, &str), host: &str, ports: Ports) -> PeerConfig {
    let [peer, http, quic] = [ports.peer, ports.http, ports.quic].map(|port| host::with_port(host, port));
    PeerConfig { id, region: region.to_owned(), zone: zone.to_owned(), peer, http, quic }
}

/// Chooses the ports of a new node: those of the others if it is alone on its host, else numbers
/// above theirs. Each id has its own, so that several invitations do not collide.
///
/// # Errors
/// Fails with exit code 2 if there is no port above.
pub fn ports(id: NodeId, host: &str, members: &[Member]) -> anyhow::Result<Ports> {
    let last = members.iter().map(|member| member.node.0).max().unwrap_or(0);
    let further = id.0.saturating_sub(last).max(1);
    let choose = |what: &str, of: fn(&Addresses) -> &String| {
        let known = || members.iter().filter_map(|member| host::split(of(&member.addresses)));
        let here = known().filter(|(other, _)| *other == host).map(|(_, port)| port).max();
        let free = match here {
            Some(highest) => u16::try_from(u64::from(highest).saturating_add(further)).ok(),
            None => known().map(|(_, port)| port).min(),
        };
        free.ok_or_else(|| stop(Exit::Usage, format!("no {what} port can be derived: choose one with --{what}-port")))
    };
    Ok(Ports {
        http: choose("http", |addresses| &addresses.http)?,
        quic: choose("quic", |addresses| &addresses.quic)?,
        peer: choose("peer", |addresses| &addresses.peer)?,
    })
}

#[cfg(test)]
mod tests {
    use nethical_protocol::topology::MemberState;

    use super::*;

    fn member(node: u64, host: &str, ports: [u16; 3]) -> Member {
        let [http, quic, peer] = ports.map(|port| host::with_port(host, port));
        let addresses = Addresses { peer, http, quic };
        Member {
            node: NodeId(node),
            region: "eu-west-1".into(),
            zone: String::new(),
            presumed_dead: false,
            state: MemberState::Up,
            addresses,
        }
    }

    #[test]
    fn ports_are_the_next_free_ones_on_the_same_host_and_the_usual_ones_on_another() {
        let members = [
            member(1, "127.0.0.1", [8001, 9001, 9101]),
            member(2, "127.0.0.1", [8002, 9002, 9102]),
            member(3, "10.0.0.3", [7000, 9000, 9100]),
        ];
        let chosen = |id, host| ports(NodeId(id), host, &members).map(|ports| [ports.http, ports.quic, ports.peer]);
        assert_eq!(chosen(4, "127.0.0.1").expect("free"), [8003, 9003, 9103]);
        assert_eq!(chosen(5, "127.0.0.1").expect("free"), [8004, 9004, 9104], "node 4 is invited too");
        assert_eq!(chosen(4, "10.0.0.4").expect("free"), [7000, 9000, 9100]);
        let full = [member(1, "a", [65_535, 9000, 9100])];
        let message = ports(NodeId(2), "a", &full).expect_err("no port").to_string();
        assert!(message.contains("--http-port"), "{message}");
    }
}
