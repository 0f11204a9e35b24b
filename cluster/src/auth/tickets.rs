//! Tickets that can be exchanged once for a secret, at any node. Login links have one.
//!
//! The node that issues a ticket keeps its secret in memory, and the ticket names that node. There is
//! one copy, so it is handed out at most once without any consensus. A restart voids the ticket.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use nethical_protocol::error::Problem;
use nethical_protocol::ids::NodeId;

use crate::auth::Auth;
use crate::auth::tokens::refused;
use crate::runtime::message::message;
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// Time for which a ticket counts.
pub const TICKET_LIFETIME: Duration = Duration::from_secs(600);
/// Most tickets of one credential, and of a node. A further one displaces the oldest.
const TICKETS_MAX: (usize, usize) = (8, 4_096);

message! {
    /// Hands in a ticket at the node that issued it.
    struct RedeemRequestV1 {
        /// SHA-256 of the ticket.
        pub digest: [u8; 32],
    }

    /// The answer to that.
    struct RedeemResponseV1 {
        /// The secret; `None` if the ticket does not count.
        pub secret: Option<String>,
    }
}

/// The tickets that this node has issued, the oldest first.
#[derive(Default)]
pub struct Tickets(Mutex<VecDeque<Ticket>>);

struct Ticket {
    digest: [u8; 32],
    credential: String,
    secret: String,
    /// Monotonic time of its end.
    until: Duration,
}

impl Tickets {
    fn keep(&self, ticket: Ticket) {
        let mut held = self.0.lock();
        let own: Vec<usize> = (0..held.len()).filter(|at| held[*at].credential == ticket.credential).collect();
        if own.len() >= TICKETS_MAX.0 {
            held.remove(own[0]);
        } else if held.len() >= TICKETS_MAX.1 {
            held.pop_front();
        }
        held.push_back(ticket);
    }

    fn take(&self, digest: &[u8; 32], now: Duration) -> Option<String> {
        let mut held = self.0.lock();
        held.retain(|ticket| ticket.until > now);
        let at = held.iter().position(|ticket| ticket.digest == *digest)?;
        held.remove(at).map(|ticket| ticket.secret)
    }
}

/// Returns a new ticket for a secret of the caller with this credential.
pub fn issue(auth: &Auth, credential: &str, secret: String) -> String {
    let mut random = [0; 16];
    auth.env.scope.fill(&mut random);
    let text = format!("{}-{}", auth.rules.options.node, hex::encode(random));
    let digest = Sha256::digest(&text).into();
    let until = auth.env.clock.now() + TICKET_LIFETIME;
    auth.tickets.keep(Ticket { digest, credential: credential.to_owned(), secret, until });
    text
}

/// Returns the secret of a ticket, which counts no more afterwards.
///
/// # Errors
/// `unauthenticated` if the ticket does not count, or its node does not answer.
pub async fn redeem(auth: &Auth, ticket: &str) -> Result<String, Problem> {
    let void = || refused("the link was used or has expired; `nethical console` makes a new one");
    let node = ticket.split_once('-').and_then(|(node, _)| node.parse().ok()).map(NodeId).ok_or_else(void)?;
    let request = RedeemRequestV1 { digest: Sha256::digest(ticket).into() };
    let answer = auth.control.rpc.call_any(node, &request, REQUEST_TIMEOUT).await;
    answer.ok_or_else(|| refused(format!("node {node}, which made the link, does not answer")))?.secret.ok_or_else(void)
}

impl RedeemRequestV1 {
    pub(crate) async fn handle(self, auth: Arc<Auth>, _: NodeId) -> RedeemResponseV1 {
        RedeemResponseV1 { secret: auth.tickets.take(&self.digest, auth.env.clock.now()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_counts_once_until_its_end_and_a_flood_displaces_only_its_own() {
        let tickets = Tickets::default();
        let at = Duration::from_secs;
        let keep = |number: u8, credential: &str| {
            let credential = credential.to_owned();
            let secret = number.to_string();
            tickets.keep(Ticket { digest: [number; 32], credential, secret, until: at(10) });
        };
        keep(0, "ann");
        (1..100).for_each(|number| keep(number, "ben"));
        let take = |number, now| tickets.take(&[number; 32], at(now));
        assert_eq!([take(0, 9), take(0, 9), take(1, 9)], [Some("0".to_owned()), None, None]);
        assert_eq!([take(98, 9), take(99, 10)], [Some("98".to_owned()), None]);
    }
}
