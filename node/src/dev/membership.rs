//! Adds nodes to a running development cluster, and removes them.

use std::time::Duration;

use nethical_cli::connect::http::AdminClient;
use nethical_cli::node;
use nethical_cli::output::{Exit, exit_error};
use nethical_protocol::api::{CreateKey, DryRun, KeySpec, ListMembers, MemberList, RemoveMember};
use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::MemberState;

use super::control_socket::MembershipChange;
use super::{DevCluster, NodeLayout, directory, provision};
use crate::bootstrap::{join, keys, settings};
use crate::config::PeerConfig;
use crate::files;

/// Timeout for requesting the member list from one node. It is needed because that node may be
/// unresponsive.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// Lifetime of the join token for one new node, in seconds.
const JOIN_TOKEN_TTL_S: u64 = 120;

impl DevCluster {
    /// Joins a new node to the cluster, creates its directory and starts it, without waiting for it to become
    /// ready.
    ///
    /// Like [`DevCluster::start`], this must be called from the program's main thread.
    pub async fn add_node(&mut self, region: Option<String>) -> anyhow::Result<MembershipChange> {
        let (admin, member_list) = self.find_available_node(None).await?;
        let next_id = member_list.members.iter().map(|member_view| member_view.member.node.0).max().unwrap_or(0) + 1;
        let region = region.unwrap_or_else(|| self.options.default_region(next_id));
        // Check the ports first, because joining uses up a node id permanently.
        let planned = self.options.node_layout(next_id, region.clone())?;
        directory::refuse_busy_ports(std::slice::from_ref(&planned))?;
        let body = KeySpec::join_token(vec![region.clone()], JOIN_TOKEN_TTL_S);
        let token = admin.call(CreateKey { body }).await?.key.unwrap_or_default();
        let addresses: Vec<String> = self.layouts().map(|layout| layout.peer.clone()).collect();
        let new_node = join::join(&addresses, &token, planned.peer_config()).await?;

        // Another node may have taken the expected id, and the ports depend on the id.
        let layout = self.options.node_layout(new_node.this_node.id.0, region)?;
        let seeds: Vec<PeerConfig> = self.layouts().chain([&layout]).map(NodeLayout::peer_config).collect();
        files::create_private_dir(layout.dir.join("data"))?;
        keys::write(&layout.dir, &new_node.keyring)?;
        settings::write(&layout.dir, provision::HEADER, &layout.peer_config(), &new_node.settings, &seeds)?;
        self.manifest.joined.insert(layout.id, layout.region.clone());
        self.manifest.save(self.directory.dir())?;
        self.add_and_start(layout.clone())?;
        self.register_urls();
        Ok(MembershipChange { layout, remaining_node_address: admin.address() })
    }

    /// Starts removing a node from the cluster. The node's process exits automatically once all its
    /// replicas have moved away.
    pub async fn remove_node(&mut self, node: u64) -> anyhow::Result<MembershipChange> {
        let layout = self.layout(node)?.clone();
        let (admin, _) = self.find_available_node(Some(node)).await?;
        node::send_change(&admin, RemoveMember { node: NodeId(node), body: DryRun::default() }).await?;
        Ok(MembershipChange { layout, remaining_node_address: admin.address() })
    }

    /// Stops tracking a node whose process has exited, provided that the node has left the cluster.
    /// Returns `false` if the node is still a member or no other node can confirm that it has left.
    pub async fn forget_if_left(&mut self, node: u64) -> anyhow::Result<bool> {
        let Ok((_, member_list)) = self.find_available_node(Some(node)).await else { return Ok(false) };
        if member_state(&member_list, node) != Some(MemberState::Left) {
            return Ok(false);
        }
        self.layouts.remove(&node);
        self.manifest.left.insert(node);
        self.manifest.save(self.directory.dir())?;
        Ok(true)
    }

    /// Finds a node, other than `except`, that responds and is not leaving. Returns an admin client
    /// for that node and the member list.
    async fn find_available_node(&self, except: Option<u64>) -> anyhow::Result<(AdminClient, MemberList)> {
        for layout in self.layouts().filter(|layout| Some(layout.id) != except) {
            let admin = layout.admin(Some(self.token()?))?;
            let request = admin.prepare(&ListMembers {}).with_timeout(LIST_TIMEOUT).probe();
            if let Ok(member_list) = request.json::<MemberList>().await
                && matches!(member_state(&member_list, layout.id), Some(MemberState::Up | MemberState::Draining))
            {
                return Ok((admin, member_list));
            }
        }
        Err(exit_error(
            Exit::Unhealthy,
            "no other node of this cluster is available to handle the request; check `nethical \
            status`",
        ))
    }
}

fn member_state(member_list: &MemberList, node: u64) -> Option<MemberState> {
    member_list
        .members
        .iter()
        .find(|member_view| member_view.member.node == NodeId(node))
        .map(|member_view| member_view.member.state)
}
