//! The invitation file that allows one new node to join a cluster. The file is secret, because it
//! contains the node's private key and the cluster keys.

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
    /// Port of the HTTP listener (TCP).
    pub http: u16,
    /// Port of the QUIC listener for clients (UDP).
    pub quic: u16,
    /// Port of the QUIC endpoint for other nodes (UDP).
    pub peer: u16,
}

/// The contents of an invitation file, which is valid for one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinFile {
    /// Id of the new node.
    pub id: NodeId,
    /// Region of the new node.
    pub region: String,
    /// Availability zone of the new node. Empty if unknown.
    pub zone: String,
    /// Host name or IP address at which the other nodes reach the new node.
    pub host: String,
    /// Ports of the new node.
    pub ports: Ports,
    /// Existing members that the new node contacts to discover the cluster.
    pub members: Vec<Member>,
    /// The settings that all nodes share, plus the `home.*` settings, such as data residency, for
    /// the new node's region.
    pub settings: Settings,
    /// The CA certificate in PEM format.
    pub ca: String,
    /// The node's certificate in PEM format.
    pub cert: String,
    /// The node's private key in PEM format.
    pub key: String,
    /// The encrypted keyring, hex-encoded.
    pub keyring: String,
    /// The key that decrypts the keyring, hex-encoded.
    pub kek: String,
}

impl JoinFile {
    /// Builds an invitation, with a new certificate and an encrypted keyring for the invited node.
    pub fn new(home: &ClusterDirectory, invited: Invitation, host: String, ports: Ports) -> anyhow::Result<Self> {
        let node = peer_config(invited.node, &invited.region, &invited.zone, &host, ports);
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

    /// Returns the `[[peers]]` entry of the new node.
    pub fn node(&self) -> PeerConfig {
        peer_config(self.id, &self.region, &self.zone, &self.host, self.ports)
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

fn peer_config(id: NodeId, region: &str, zone: &str, host: &str, ports: Ports) -> PeerConfig {
    let [peer, http, quic] = [ports.peer, ports.http, ports.quic].map(|port| host::with_port(host, port));
    PeerConfig { id, region: region.to_owned(), zone: zone.to_owned(), peer, http, quic }
}

/// Chooses the ports of a new node.
///
/// On a host without members, the node gets the lowest HTTP, QUIC and peer ports that any member
/// uses. On a host with members, it gets the highest ports in use there, plus an offset. The offset
/// grows with the node id, so two invited nodes get different ports even if neither has joined yet.
///
/// # Errors
/// Fails with exit code 2 if no port can be derived, for example because it would exceed 65,535.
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
        free.ok_or_else(|| {
            stop(
                Exit::Usage,
                format!("cannot choose the new node's {what} port automatically; set it with --{what}-port"),
            )
        })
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
    fn a_new_node_gets_the_next_free_ports_on_a_shared_host_and_the_lowest_ports_on_a_new_host() {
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
