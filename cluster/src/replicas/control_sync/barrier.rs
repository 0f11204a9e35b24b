//! The read barrier for the control state, which every API operation passes before its handler runs.
//!
//! A node passes the barrier when it has applied the response to a fetch that it sent after the request
//! arrived. The control group's leader responds only after a quorum has confirmed its leadership, so the
//! node then has every change that was committed before the request. This is Raft's ReadIndex protocol
//! for followers (Ongaro, "Consensus: Bridging Theory and Practice", 6.4). Concurrent requests share a fetch.

use std::sync::Arc;
use std::time::Duration;

use nethical_env::timeout;
use nethical_protocol::api::Availability;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;
use nethical_protocol::sometimes;

use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::propagate::{FetchOutcome, fetch_once};
use crate::runtime::api::Freshness;
use crate::runtime::leader_searches::UNREACHABLE_AFTER;

/// How long an operation waits for the control group. This is enough for an election.
const QUORUM_WAIT: Duration = Duration::from_secs(4);
/// The shorter wait of the operations that diagnose an outage, such as the status.
const RECOVERY_WAIT: Duration = Duration::from_millis(1_500);
/// Delay between two fetches.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Passes the barrier for an operation.
///
/// # Errors
/// Returns `no-quorum` if this node cannot catch up, unless `availability` allows a stale response.
pub async fn pass(client: Arc<ControlClient>, availability: Availability) -> Result<Freshness, Problem> {
    let may_be_stale = match availability {
        Availability::Quorum | Availability::NoBarrier => false,
        // The control state is empty after a start, and must not be mistaken for the last known state.
        Availability::Outage => client.topology.is_current(),
        Availability::Recovery => true,
    };
    if !may_be_stale {
        catch_up(&client).await?;
        return Ok(Freshness::Current);
    }

    let max_wait = if availability == Availability::Recovery { RECOVERY_WAIT } else { QUORUM_WAIT };
    // Only the first operation of an outage waits. The periodic fetch detects the end of the outage.
    if !client.control_cache.fetches.is_stale() && try_catch_up(&client, max_wait).await {
        return Ok(Freshness::Current);
    }
    sometimes!(availability == Availability::Outage, "an operation used the last known control state");
    Ok(Freshness::PossiblyStale)
}

/// Waits until this node has every change that the control group has committed so far.
///
/// # Errors
/// Returns `no-quorum` if the control group does not respond within [`QUORUM_WAIT`].
pub async fn catch_up(client: &Arc<ControlClient>) -> Result<(), Problem> {
    if try_catch_up(client, QUORUM_WAIT).await {
        return Ok(());
    }
    let detail = "this node cannot reach a quorum of the control group, which stores the cluster's configuration; \
        run `nethical status`";
    Err(Problem::new(Code::NoQuorum, detail).retry_after_ms(500))
}

/// Completes the barrier for an operation that is served in an outage, but turns out to change the control
/// state. A change that is sent to an unresponsive leader would have an unknown outcome.
///
/// # Errors
/// Returns the error of [`catch_up`].
pub async fn catch_up_if_stale(client: &Arc<ControlClient>) -> Result<(), Problem> {
    if client.control_cache.fetches.is_stale() { catch_up(client).await } else { Ok(()) }
}

/// Returns `false` if this node has not caught up after `max_wait`, or as soon as waiting is futile.
async fn try_catch_up(client: &Arc<ControlClient>, max_wait: Duration) -> bool {
    let clock = &*client.env.clock;
    let fetches = &client.control_cache.fetches;
    let required_fetch = fetches.next_number();

    let caught_up = async {
        let _permit = client.barrier_semaphore.lock().await;
        while !fetches.has_completed(required_fetch) {
            if fetch_once(client).await != FetchOutcome::UpToDate {
                clock.sleep(RETRY_DELAY).await;
            }
        }
    };
    let attempt = client.rpc.abort_if(|| is_cut_off(client), Box::pin(caught_up));
    if timeout(clock, max_wait, attempt).await.flatten().is_some() {
        return true;
    }
    fetches.record_missed(required_fetch);
    false
}

/// Returns `true` if neither the control group's leader nor a quorum of its nodes has responded recently.
fn is_cut_off(client: &ControlClient) -> bool {
    let since_contact = client.control_cache.contact.time_since_contact(client.env.clock.now());
    let is_leader_silent = since_contact.is_none_or(|elapsed| elapsed >= UNREACHABLE_AFTER);
    is_leader_silent && client.rpc.is_quorum_unreachable(GroupId::CONTROL)
}
