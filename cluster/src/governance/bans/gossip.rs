//! Spreads bans of client IP addresses to all nodes by gossip.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_env::timeout;
use nethical_protocol::ids::NodeId;

use crate::governance::bans::BanSharing;
use crate::governance::bans::table::BansV1;

/// Interval between gossip rounds when there is no new ban. A node that was unreachable learns all
/// active bans within this time.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after each round, so that bans issued in quick succession are sent together.
const PAUSE: Duration = Duration::from_millis(500);
/// Timeout for a peer's response.
const TIMEOUT: Duration = Duration::from_secs(2);

impl BansV1 {
    /// Merges the sender's bans and responds with this node's bans.
    pub(crate) async fn handle(self, sharing: Arc<BanSharing>, _: NodeId) -> BansV1 {
        let now = sharing.env.clock.now();
        sharing.bans.merge_gossip(&self.bans, now);
        BansV1 { bans: sharing.bans.export_gossip(now) }
    }
}

/// Exchanges bans with all other nodes. Runs until the node stops.
pub async fn run(sharing: Arc<BanSharing>) {
    let clock = sharing.env.clock.clone();
    let bans = &sharing.bans;
    loop {
        let _ = timeout(&*clock, ROUND_INTERVAL, bans.ban_added.notified()).await;
        let local = BansV1 { bans: bans.export_gossip(clock.now()) };
        // Every node that has bans pushes them to its peers, so a node without bans does not need
        // to poll.
        if local.bans.is_empty() {
            continue;
        }
        let peers = sharing.topology.peers();
        let responses = join_all(peers.iter().map(|peer| sharing.rpc.call(*peer, &local, TIMEOUT))).await;
        for remote in responses.into_iter().filter_map(|response| response.ok().flatten()) {
            bans.merge_gossip(&remote.bans, clock.now());
        }
        clock.sleep(PAUSE).await;
    }
}
