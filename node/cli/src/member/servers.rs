//! Failover between the HTTP endpoints of all members, so that polling continues when the first
//! node goes down.

use nethical_protocol::api::{MemberList, Operation};

use crate::connect::http::Admin;

/// The clients of all reachable members. One client is used at a time.
pub struct ServerPool {
    all: Vec<Admin>,
    now: usize,
}

impl ServerPool {
    /// Creates a pool that starts with `first` and fails over to the other reachable members in
    /// `found`.
    pub fn new(first: Admin, found: &MemberList) -> Self {
        let addresses = found.members.iter().filter(|view| view.reachable).map(|view| &view.member.addresses.http);
        let others = addresses.filter(|address| !address.is_empty() && **address != first.address());
        let others: Vec<Admin> = others.map(|address| first.of_other(address)).collect();
        Self { all: [first].into_iter().chain(others).collect(), now: 0 }
    }

    /// Calls a read-only operation on the current node. If the call fails, the error is returned
    /// and the next call goes to the next node.
    pub async fn call<O: Operation>(&mut self, operation: O) -> anyhow::Result<O::Response> {
        let answer = self.all[self.now].call(operation).await;
        if answer.is_err() {
            self.now = (self.now + 1) % self.all.len();
        }
        answer
    }
}
