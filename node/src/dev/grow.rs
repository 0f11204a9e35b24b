//! Adds nodes to a running development cluster, and removes them.

use std::time::Duration;

use nethical_cli::connect::http::Admin;
use nethical_cli::member;
use nethical_cli::output::{Exit, stop};
use nethical_protocol::api::{CreateKey, DryRun, KeySpec, ListMembers, MemberList, RemoveMember};
use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::MemberState;

use super::control_socket::Done;
use super::{DevCluster, NodePlace, directory, provision};
use crate::bootstrap::{join, keys, settings};
use crate::config::PeerConfig;
use crate::files;

/// Timeout for requesting the member list from one node. It is needed because that node may be
/// unresponsive.
const LIST_WAIT: Duration = Duration::from_secs(3);
/// Lifetime of the join token for one new node, in seconds.
const JOIN_TOKEN_TTL_S: u64 = 120;

impl DevCluster {
    /// Joins a new node to the cluster, creates its directory and starts it, without waiting for it to become
    /// ready.
    ///
    /// Like [`DevCluster::start`], this must be called from the program's main thread.
    pub async fn add_node(&mut self, region: Option<String>) -> anyhow::Result<Done> {
        let (admin, found) = self.server(None).await?;
        let next = found.members.iter().map(|view| view.member.node.0).max().unwrap_or(0) + 1;
        let region = region.unwrap_or_else(|| self.options.region_of(next));
        // Check the ports first, because joining uses up a node id permanently.
        let planned = self.options.place(next, region.clone())?;
        directory::refuse_busy_ports(std::slice::from_ref(&planned))?;
        let body = KeySpec::join_token(vec![region.clone()], JOIN_TOKEN_TTL_S);
        let token = admin.call(CreateKey { body }).await?.key.unwrap_or_default();
        let addresses: Vec<String> = self.places().map(|place| place.peer.clone()).collect();
        let new = join::join(&addresses, &token, planned.member()).await?;

        // Another node may have taken the expected id, and the ports depend on the id.
        let place = self.options.place(new.own.id.0, region)?;
        let seeds: Vec<PeerConfig> = self.places().chain([&place]).map(NodePlace::member).collect();
        files::make(place.dir.join("data"))?;
        keys::write(&place.dir, &new.keyring)?;
        settings::write(&place.dir, provision::HEAD, &place.member(), &new.settings, &seeds)?;
        self.shape.joined.insert(place.id, place.region.clone());
        self.shape.save(self.directory.dir())?;
        self.add(place.clone())?;
        self.announce();
        Ok(Done { place, server: admin.address() })
    }

    /// Starts removing a node from the cluster. The node's process exits automatically once all its
    /// replicas have moved away.
    pub async fn remove_node(&mut self, node: u64) -> anyhow::Result<Done> {
        let place = self.place(node)?.clone();
        let (admin, _) = self.server(Some(node)).await?;
        member::send(&admin, RemoveMember { node: NodeId(node), body: DryRun::default() }).await?;
        Ok(Done { place, server: admin.address() })
    }

    /// Stops tracking a node whose process has exited, provided that the node has left the cluster.
    /// Returns `false` if the node is still a member or no other node can confirm that it has left.
    pub async fn forget_left(&mut self, node: u64) -> anyhow::Result<bool> {
        let Ok((_, found)) = self.server(Some(node)).await else { return Ok(false) };
        if state_of(&found, node) != Some(MemberState::Left) {
            return Ok(false);
        }
        self.places.remove(&node);
        self.shape.left.insert(node);
        self.shape.save(self.directory.dir())?;
        Ok(true)
    }

    /// Finds a node, other than `except`, that responds and is not leaving. Returns an admin client
    /// for that node and the member list.
    async fn server(&self, except: Option<u64>) -> anyhow::Result<(Admin, MemberList)> {
        for place in self.places().filter(|place| Some(place.id) != except) {
            let admin = place.admin(Some(self.token()?))?;
            let asked = admin.prepare(&ListMembers {}).within(LIST_WAIT);
            if let Ok(found) = asked.json::<MemberList>().await
                && matches!(state_of(&found, place.id), Some(MemberState::Up | MemberState::Draining))
            {
                return Ok((admin, found));
            }
        }
        Err(stop(
            Exit::Unhealthy,
            "no other node of this cluster is available to handle the request; check `nethical \
            status`",
        ))
    }
}

fn state_of(found: &MemberList, node: u64) -> Option<MemberState> {
    found.members.iter().find(|view| view.member.node == NodeId(node)).map(|view| view.member.state)
}
