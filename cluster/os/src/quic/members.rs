//! Members of the cluster, with the connections that they opened to this node.
//!
//! A certificate of the cluster's authority proves a node's id, but does not make it a member. A
//! node that leaves therefore needs no revoked certificate.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use parking_lot::Mutex;
use quinn::Connection;

use nethical_protocol::ids::NodeId;

use super::transport::{self, CLOSE_IDENTITY, CLOSE_SUPERSEDED};

/// Maximum number of connections per member: its two current ones, and two dead ones that have not
/// been noticed yet. A further one replaces the oldest.
const CONNECTIONS_PER_MEMBER_MAX: usize = 4;

/// The members except this node. One lock covers both who they are and their connections, so none
/// slips in while its node is removed.
#[derive(Default)]
pub(super) struct Members(Mutex<BTreeMap<NodeId, Vec<Connection>>>);

impl Members {
    /// Replaces the members. Closes the connections of those that left.
    pub(super) fn set(&self, nodes: impl Iterator<Item = NodeId>) {
        let mut members = self.0.lock();
        let mut before = std::mem::take(&mut *members);
        members.extend(nodes.map(|node| (node, before.remove(&node).unwrap_or_default())));
        for (node, connections) in before {
            connections.iter().for_each(|connection| reject(node, connection));
        }
    }

    /// Adds a connection. If the node is not a member, closes the connection and returns false.
    pub(super) fn enter(&self, node: NodeId, connection: &Connection) -> bool {
        let mut members = self.0.lock();
        let Some(connections) = members.get_mut(&node) else {
            reject(node, connection);
            return false;
        };
        connections.push(connection.clone());
        if connections.len() > CONNECTIONS_PER_MEMBER_MAX {
            transport::close(&connections.remove(0), CLOSE_SUPERSEDED, "too many connections of one peer");
        }
        true
    }

    /// Returns a node's connections from other addresses than this one.
    pub(super) fn elsewhere(&self, node: NodeId, address: SocketAddr) -> Vec<Connection> {
        let members = self.0.lock();
        members.get(&node).into_iter().flatten().filter(|other| other.remote_address() != address).cloned().collect()
    }

    /// Forgets a closed connection.
    pub(super) fn leave(&self, node: NodeId, connection: &Connection) {
        if let Some(connections) = self.0.lock().get_mut(&node) {
            connections.retain(|other| other.stable_id() != connection.stable_id());
        }
    }
}

fn reject(node: NodeId, connection: &Connection) {
    transport::close(connection, CLOSE_IDENTITY, &format!("node {node} is not a member of this cluster"));
}
