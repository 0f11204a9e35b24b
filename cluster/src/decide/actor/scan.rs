//! Runs the external detector on a request before the agent's actor evaluates it. The actor waits
//! for the result, which keeps the agent's actions in order. Other agents' actors are not affected.

use std::sync::Arc;

use nethical_analysis::detect::external::ExternalScan;
use nethical_protocol::detector::DetectorFailure;

use crate::decide::actor::content::request_key;
use crate::decide::actor::request::ActionRequest;
use crate::decide::actor::term::LeaderState;

/// Returns `true` if the request must be scanned. A request that is evaluated again already has a
/// result, and an expired request is refused without being evaluated.
pub fn is_needed(leader_state: &LeaderState, request: &ActionRequest) -> bool {
    request.scan.is_none()
        && leader_state.context().detector.covers(request.action.kind)
        && leader_state.now() < request.deadline
}

/// Scans the request's action, and stores the result in the request.
///
/// The scan is not cut short at the request's deadline. Otherwise a caller could provoke a failure
/// by choosing a short deadline, and a failure may be configured to allow the action.
pub async fn run(leader_state: &LeaderState, request: &mut ActionRequest) {
    let key = request_key(&request.tenant, &request.action);
    let is_retry = leader_state.machine().lock().ledger.is_decided(request.tenant.id, &key);
    let scan = if is_retry {
        // A retry is answered from the original record, so this placeholder is normally discarded.
        // If the request id expires before the command is applied, the action must not pass as
        // scanned.
        Some(ExternalScan::failed(DetectorFailure::Unavailable))
    } else {
        leader_state.context().detector.scan(leader_state.group(), request.tenant.id, &request.action).await
    };
    request.scan = scan.map(Arc::new);
}
