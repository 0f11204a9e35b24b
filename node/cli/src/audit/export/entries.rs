//! Sample entries of several kinds for the export tests.

use serde_json::{Value, json};

use nethical_protocol::api::{BodyState, EntryView};
use nethical_protocol::ids::{DecisionId, GroupId, LogId};
use nethical_protocol::json::Json;

fn entry(
    leaf_index: u64,
    kind: &str,
    decision: Option<Value>,
    body: Option<Value>,
    state: Option<BodyState>,
) -> EntryView {
    EntryView {
        details: Default::default(),
        decision_id: DecisionId { log: LogId { group: GroupId(3), era: 1 }, leaf_index },
        kind: kind.into(),
        at_ns: 1_767_225_600_000_000_000,
        leaf_hash: "00".into(),
        decision: decision.map(|decision| serde_json::from_value(decision).expect("a decision")),
        body: body.as_ref().map(Json::from_serializable),
        body_state: state,
    }
}

/// Returns an audit entry that records a configuration change. It has no decision and no body.
pub fn control() -> EntryView {
    entry(42, "control", None, None, None)
}

fn decision(leaf_index: u64, verdict: &str, risk: u16, request_id: &str) -> Value {
    let reasons = match verdict {
        "allow" => json!([]),
        _ => {
            json!([{ "code": "policy", "detail": "no refunds on Sundays" }, { "code": "risk", "detail": "the tier is high" }])
        }
    };
    let is_allowed = ["allow", "restrict"].contains(&verdict);
    json!({
        "request_id": request_id, "decision_id": format!("3.1.{leaf_index}"), "verdict": verdict,
        "allowed": is_allowed, "reasons": reasons,
        "obligations": [{ "id": "notify" }], "risk": { "score": risk, "tier": "high" },
        "agent": { "state": "active", "epoch": 7 }, "quota": [], "revision": { "policy": 12, "control": 13, "bundle": "ab12" },
        "decided_at_ns": 1_767_225_600_000_000_000_u64, "degraded": false, "replayed": false,
        "audit": { "log": "demo/p/3/1", "leaf_index": leaf_index, "leaf_hash": "00" },
    })
}

fn body() -> Value {
    json!({
        "request_id": "r-1", "tenant": "airline", "agent": "agent-7", "session": "s-1", "cohort": "", "region": "eu",
        "kind": "tool_call", "name": "refund", "resource": { "type": "booking", "id": "B-1" }, "args": { "amount": 5 },
        "context": { "intent": "héllo" }, "cost": [], "detectors_version": 2, "redaction": "none", "approval": "",
    })
}

/// Returns one entry for each case that the exporters treat differently.
pub fn all() -> Vec<EntryView> {
    let verdicts = [("allow", 0), ("restrict", 120), ("escalate", 480), ("block", 600), ("terminate", 900)];
    let decisions = (0..).zip(verdicts).map(|(leaf_index, (verdict, risk))| {
        entry(leaf_index, "decision", Some(decision(leaf_index, verdict, risk, "r-1")), Some(body()), None)
    });
    let unreadable =
        (5..).zip([BodyState::Erased, BodyState::Expired, BodyState::Unavailable]).map(|(leaf_index, state)| {
            entry(leaf_index, "decision", Some(decision(leaf_index, "block", 1_000, "")), None, Some(state))
        });
    let hold = json!({ "scope": "agent", "tenant": "airline", "agent": "agent-7", "effect": "block", "reason": "ticket 4711", "ttl_s": 0 });
    let answer = |leaf_index: u64, outcome: &str| {
        let body = json!({ "approves": outcome == "approved", "approver": "Maria", "reason": "as agreed" });
        let mut answer = entry(leaf_index, "approval-decided", None, Some(body), None);
        answer.details.outcome = Some(outcome.to_owned());
        answer
    };
    let settled = r#"{ "decision": "3.1.0", "charged": { "usd_micros": 5 } }"#;
    let settled = serde_json::from_str(settled).expect("details");
    let others = vec![
        control(),
        entry(43, "hold-placed", None, Some(hold), None),
        entry(44, "hold-lifted", None, None, Some(BodyState::Erased)),
        entry(45, "era-opened", None, None, None),
        EntryView { details: settled, ..entry(46, "reservation-ended", None, None, None) },
        answer(47, "approved"),
        answer(48, "denied"),
        entry(49, "approval-decided", None, None, None),
        entry(50, "denials-repeated", None, None, None),
        entry(51, "subjects-erased", None, None, None),
        entry(52, "notice", None, None, None),
    ];
    decisions.chain(unreadable).chain(others).collect()
}
