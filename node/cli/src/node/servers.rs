//! Failover between the HTTP endpoints of all members, so that polling continues when the first
//! node goes down.

use nethical_protocol::api::{MemberList, Operation};

use crate::connect::http::AdminClient;

/// The clients of all reachable members. One client is used at a time.
pub struct ServerPool {
    clients: Vec<AdminClient>,
    current: usize,
}

impl ServerPool {
    /// Creates a pool that starts with `first` and fails over to the other reachable members in
    /// `member_list`.
    pub fn new(first: AdminClient, member_list: &MemberList) -> Self {
        let addresses =
            member_list.members.iter().filter(|view| view.reachable).map(|view| &view.member.addresses.http);
        let others = addresses.filter(|address| !address.is_empty() && **address != first.address());
        let others: Vec<AdminClient> = others.map(|address| first.for_node(address)).collect();
        Self { clients: [first].into_iter().chain(others).collect(), current: 0 }
    }

    /// Calls a read-only operation on the current node. If the call fails, the error is returned
    /// and the next call goes to the next node.
    pub async fn call<O: Operation>(&mut self, operation: O) -> anyhow::Result<O::Response> {
        let response = self.clients[self.current].prepare(&operation).probe().json().await;
        if response.is_err() {
            self.current = (self.current + 1) % self.clients.len();
        }
        response
    }
}
