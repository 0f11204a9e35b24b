//! Tests every administrative route on a node that cannot reach a quorum of the control group. The list
//! of routes comes from the node's OpenAPI document, so new operations are covered automatically.

use serde_json::{Value, json};

use nethical_tests::cluster::{Cluster, nethical, spawn_quietly};
use nethical_tests::wait::wait_for_readiness_check;

use crate::authorization::{ADMIN_TOKEN, Api, body_of};

/// The operations that need no control state, so that a restarted node serves them too.
const RECOVERY_OPERATIONS: [&str; 8] =
    ["getStatus", "getCaller", "listLogins", "listMembers", "listTasks", "getBackup", "confirmDisks", "confirmClock"];
/// The routes that stream audit records or checkpoints. They report partitions without a quorum instead.
const AUDIT_STREAMS: [&str; 4] =
    ["/v1/feed", "/v1/audit/tail", "/v1/audit/entries.csv", "/v1/audit/checkpoint/{partition}"];
/// The route that issues a login ticket, which only this node stores.
const LOGIN_TICKET: &str = "/v1/session/ticket";
/// Number of concurrent requests, which is within the node's limits for one caller.
const CONCURRENCY: usize = 4;

/// A well-formed request for one route.
struct Request {
    method: String,
    path: String,
    target: String,
    /// The route's `operationId`.
    name: String,
    is_served_in_outage: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    NoQuorum,
    MarkedAsStale,
    /// A success without the mark.
    Unmarked,
    /// Any other error.
    Error {
        status: u16,
        body: String,
    },
}

/// Returns a request for each route, except for those that decide actions and the public pages.
fn administrative_requests(api: &Api) -> Vec<Request> {
    let document = api.administer("GET", "/openapi.json", &json!(""));
    let mut requests = Vec::new();
    for (path, operations) in document["paths"].as_object().expect("paths") {
        for (method, operation) in operations.as_object().expect("operations") {
            let is_served_in_outage = operation["x-served-in-outage"] == true;
            let permission = operation["security"][0]["key"][0].as_str();
            if !is_served_in_outage && matches!(permission, None | Some("decide" | "assert")) {
                continue;
            }
            let method = method.to_uppercase();
            let target = api.target(&method, path, operation);
            let name = operation["operationId"].as_str().expect("a name").to_owned();
            requests.push(Request { method, path: path.clone(), target, name, is_served_in_outage });
        }
    }
    requests
}

fn send(api: &Api, request: &Request) -> Outcome {
    let body = body_of(&request.method, &request.path);
    let (status, headers, body) = api.exchange(ADMIN_TOKEN, &request.method, &request.target, &body);
    if status >= 300 {
        let problem: Value = serde_json::from_str(&body).unwrap_or_default();
        return if problem["code"] == "no-quorum" { Outcome::NoQuorum } else { Outcome::Error { status, body } };
    }
    if headers.contains("nethical-stale: true") { Outcome::MarkedAsStale } else { Outcome::Unmarked }
}

/// Sends all requests, and fails with a list of those whose outcome `is_expected` rejects.
fn assert_outcomes(api: &Api, requests: &[Request], is_expected: impl Fn(&Request, &Outcome) -> bool + Sync) {
    let unexpected = std::sync::Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for first in 0..CONCURRENCY {
            let is_expected = &is_expected;
            let unexpected = &unexpected;
            scope.spawn(move || {
                for request in requests.iter().skip(first).step_by(CONCURRENCY) {
                    let outcome = send(api, request);
                    if !is_expected(request, &outcome) {
                        let line = format!("{} {}: {outcome:?}", request.method, request.target);
                        unexpected.lock().expect("no thread panics").push(line);
                    }
                }
            });
        }
    });
    let unexpected = unexpected.into_inner().expect("no thread panics");
    assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));
}

#[test]
fn without_a_quorum_every_operation_fails_or_marks_its_response_as_stale() {
    // With the longer revocation bound, the remaining node keeps accepting credentials.
    let token_setting = format!("--set=listener.admin_token={ADMIN_TOKEN}");
    let arguments = [&token_setting, "--set=cluster.revocation_bound_s=3600", "--region=us-east-1", "--partitions=1"];
    let cluster = Cluster::start_nodes(3, &arguments).expect("a cluster");
    cluster.wait_for_response(1, "/v1/members", |list| list["members"][0]["revocation_extension_s"].is_u64());
    let api = Api::set_up(&cluster);
    let requests = administrative_requests(&api);
    assert!(requests.len() > 90, "only {} routes were found", requests.len());

    cluster.kill(2).expect("node 2 is running");
    cluster.kill(3).expect("node 3 is running");
    assert_outcomes(&api, &requests, |request, outcome| {
        if AUDIT_STREAMS.contains(&request.path.as_str()) || request.path == LOGIN_TICKET {
            true
        } else if request.is_served_in_outage {
            match outcome {
                Outcome::MarkedAsStale | Outcome::NoQuorum => true,
                Outcome::Unmarked => false,
                // A write may also be refused for its sample arguments, or have been sent to a killed leader.
                Outcome::Error { status, .. } => request.method != "GET" && matches!(status, 403 | 422 | 504),
            }
        } else {
            *outcome == Outcome::NoQuorum
        }
    });
    let holds = requests.iter().find(|request| request.name == "listHolds").expect("the route exists");
    assert_eq!(send(&api, holds), Outcome::MarkedAsStale);

    // After a restart, the node has no last known configuration either.
    cluster.kill(1).expect("node 1 is running");
    let config = cluster.dir(1).join("config.toml");
    let _node = spawn_quietly(nethical().args(["node", &token_setting, "--config"]).arg(config)).expect("it starts");
    wait_for_readiness_check(&cluster.http(1), "has not yet synchronized");
    assert_outcomes(&api, &requests, |request, outcome| {
        if RECOVERY_OPERATIONS.contains(&request.name.as_str()) {
            *outcome == Outcome::MarkedAsStale
        } else {
            *outcome == Outcome::NoQuorum
        }
    });

    let action = body_of("POST", "/v1/decisions");
    let (status, _, body) = api.exchange(ADMIN_TOKEN, "POST", "/v1/decisions", &action);
    assert!(status == 503 && body.contains(r#""code":"not-ready""#), "{status}: {body}");
}

#[test]
fn a_hold_is_placed_right_after_the_leader_of_the_control_group_has_failed() {
    let cluster = Cluster::start_three_nodes_in_zones(1).expect("a cluster");
    assert_eq!(cluster.cli(1, &["tenant", "put", "bank"]).expect("it runs").0, 0);
    let control_leader = |status: &Value| {
        let mut groups = status["partitions"].as_array()?.iter();
        groups.find(|group| group["id"] == 1)?["leader"].as_u64()
    };
    let status = cluster.wait_for_response(1, "/v1/status", |status| control_leader(status).is_some());
    let leader = control_leader(&status).expect("a leader") as u16;
    let survivor = leader % 3 + 1;

    cluster.kill(leader).expect("the leader is running");
    let place = ["hold", "place", "--tenant", "bank", "--tool", "transfer", "--allow-unmatched"];
    let (code, output) = cluster.cli(survivor, &place).expect("it runs");
    assert_eq!(code, 0, "{output}");

    let list = cluster.get(survivor, "/v1/holds").expect("the holds");
    assert_eq!(list["holds"].as_array().map(Vec::len), Some(1), "{list}");
}
