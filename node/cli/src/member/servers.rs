//! HTTP listeners of all members, for a question that outlives the node that was asked first.

use nethical_protocol::api::{MemberList, Operation};

use crate::connect::http::Admin;

/// The listeners, of which one is in use.
pub struct ServerPool {
    all: Vec<Admin>,
    now: usize,
}

impl ServerPool {
    /// Begins with the listener that has answered. The others are those of the other members.
    pub fn new(first: Admin, found: &MemberList) -> Self {
        let addresses = found.members.iter().filter(|view| view.reachable).map(|view| &view.member.addresses.http);
        let others = addresses.filter(|address| !address.is_empty() && **address != first.address());
        let others: Vec<Admin> = others.map(|address| first.of_other(address)).collect();
        Self { all: [first].into_iter().chain(others).collect(), now: 0 }
    }

    /// Sends a GET to the listener in use. After a failure, the next question goes to the next
    /// listener.
    pub async fn call<O: Operation>(&mut self, operation: O) -> anyhow::Result<O::Response> {
        let answer = self.all[self.now].call(operation).await;
        if answer.is_err() {
            self.now = (self.now + 1) % self.all.len();
        }
        answer
    }
}
