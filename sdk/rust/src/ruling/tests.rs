//! Tests rulings for all combinations of decisions and caller capabilities.

use nethical_protocol::decision::{AgentSummary, ApprovalState, AuditPosition, Reason, Revision, Risk};
use nethical_protocol::ids::{ControlRevision, DecisionId, GroupId, LogId};

use super::*;

pub(super) const ID: DecisionId = DecisionId { log: LogId { group: GroupId(3), era: 1 }, leaf_index: 42 };

pub(super) fn decision(verdict: Verdict) -> Decision {
    let revision = ControlRevision(1);
    Decision {
        request_id: "r".into(),
        decision_id: ID,
        verdict,
        allowed: verdict.is_allowed(),
        reasons: vec![Reason { code: "policy".into(), detail: "work: ordinary work".into() }],
        obligations: vec![],
        transform: None,
        risk: Risk { score: 0, tier: "low".into(), factors: vec![] },
        agent: AgentSummary { state: AgentStatus::Active, epoch: 1 },
        quota: vec![],
        retry_after_ms: None,
        reservation: None,
        approval: None,
        revision: Revision { policy: revision, control: revision, bundle: "ab".into(), tenant_bundle: None },
        decided_at_ns: 1,
        degraded: false,
        observed: None,
        replayed: false,
        audit: AuditPosition { log: "l".into(), leaf_index: 42, leaf_hash: String::new(), receipt: None },
        findings: Vec::new(),
    }
}

fn obligations(ids: &[&str]) -> Vec<Obligation> {
    ids.iter().map(|id| Obligation { id: (*id).to_owned() }).collect()
}

fn transforms() -> Vec<Option<Transform>> {
    let of = |path: &str, value: &str| {
        Some(Transform { path: path.into(), value: value.into(), spans: vec![], spans_omitted: 0, notice: None })
    };
    vec![None, of("args", r#"{"a":1}"#), of("args", "[1]"), of("context", "{}")]
}

fn approvals() -> Vec<Option<ApprovalRef>> {
    let of = |state| Some(ApprovalRef { id: ID, state, expires_at_ns: None, is_grantable: false });
    vec![None, of(ApprovalState::Pending), of(ApprovalState::Used)]
}

fn capability_cases() -> Vec<Capabilities> {
    let able = |transform, wait| Capabilities { obligations: vec!["sandbox".into()], transform, wait };
    vec![Capabilities::default(), able(false, false), able(true, false), able(false, true), able(true, true)]
}

/// Calls `see` with every combination of a decision and caller capabilities.
fn every_case(mut see: impl FnMut(&Decision, &Capabilities)) {
    let lists =
        [&[][..], &["notify", "log-full"], &["redact"], &["redact:minimal:drop", "sandbox"], &["sandbox"], &["x"]];
    for verdict in Verdict::ALL {
        for (allowed, bundle) in [(true, "ab"), (false, "ab"), (true, "")] {
            for (list, transform) in lists.iter().flat_map(|list| transforms().into_iter().map(move |t| (list, t))) {
                for approval in approvals() {
                    let mut found = Decision { allowed, obligations: obligations(list), ..decision(verdict) };
                    found.revision.bundle = bundle.into();
                    found.transform = transform.clone();
                    found.approval = approval;
                    capability_cases().iter().for_each(|capabilities| see(&found, capabilities));
                }
            }
        }
    }
}

/// An independent reference model that determines whether a caller may run an action, and with
/// which arguments.
fn leave(decision: &Decision, capabilities: &Capabilities) -> Option<Ruling> {
    let is_allowed = decision.allowed && matches!(decision.verdict, Verdict::Allow | Verdict::Restrict);
    let is_known = decision.verdict == Verdict::Allow || decision.revision.bundle == "ab";
    let is_met = decision.obligations.iter().all(|duty| match duty.id.as_str() {
        "sandbox" => *capabilities != Capabilities::default(),
        other => other != "x",
    });
    match &decision.transform {
        _ if !(is_allowed && is_known && is_met) => None,
        None => Some(Ruling::Go),
        Some(transform) => {
            let fits = capabilities.transform && transform.path == "args" && transform.value.starts_with('{');
            fits.then(|| Ruling::GoWith(transform.value.clone()))
        }
    }
}

#[test]
fn an_action_is_allowed_exactly_when_the_reference_model_allows_it() {
    let mut gone = 0;
    let mut all = 0;
    every_case(|decision, capabilities| {
        let answer = ItemAnswer { request_id: "r".into(), result: Ok(decision.clone()) };
        let (ruling, text) = ruling_for(&answer, capabilities);
        assert_eq!(
            ruling.allows().then(|| ruling.clone()),
            leave(decision, capabilities),
            "{decision:?} {capabilities:?}"
        );
        assert!(text.contains(&ID.to_string()), "{text}");
        assert_eq!(text.starts_with("Allowed"), ruling.allows(), "{text}");
        let may_wait = capabilities.wait
            && decision.verdict == Verdict::Escalate
            && unmet_obligations(decision, capabilities).is_none();
        assert!(!matches!(ruling, Ruling::Wait(_)) || may_wait);
        gone += usize::from(ruling.allows());
        all += 1;
    });
    assert!(gone > 0 && gone * 4 < all, "{gone} of {all}");
}

#[test]
fn an_error_never_allows_an_action() {
    for code in Code::ALL {
        let answer = ItemAnswer { request_id: "call_7".into(), result: Err(Problem::new(*code, "d")) };
        let (ruling, text) = ruling_for(&answer, &capability_cases()[4]);
        let is_denial = *code == Code::DenialRepeated;
        assert_eq!(matches!(ruling, Ruling::No { .. }), is_denial, "{code}");
        assert_eq!(matches!(ruling, Ruling::Fault(_)), !is_denial, "{code}");
        assert!(text.starts_with("Denied") && text.contains("call_7"), "{text}");
    }
}

#[test]
fn a_caller_error_includes_advice() {
    let rule_on = |code| {
        ruling_for(
            &ItemAnswer { request_id: "r".into(), result: Err(Problem::new(code, "no")) },
            &Capabilities::default(),
        )
        .1
    };
    assert!(rule_on(Code::Unauthenticated).contains("no. Send an API key as `Authorization: Bearer nth_…`"));
    assert_eq!(rule_on(Code::NoQuorum), "Denied, because no decision was made: no (no-quorum, request r).");
}

#[test]
fn messages_explain_the_ruling_and_the_next_step() {
    let rule_on = |decision: Decision, capabilities: &Capabilities| {
        ruling_for(&ItemAnswer { request_id: "r".into(), result: Ok(decision) }, capabilities).1
    };
    let asks = Decision { approval: approvals()[1].clone(), ..decision(Verdict::Escalate) };
    let boxed = Decision { obligations: obligations(&["sandbox"]), ..decision(Verdict::Restrict) };
    let both = Decision { obligations: obligations(&["sandbox"]), ..asks.clone() };
    let full = Decision { retry_after_ms: Some(1_200), ..decision(Verdict::Block) };
    for (decision, expected) in [
        (decision(Verdict::Allow), "Allowed: work: ordinary work (decision 3.1.42)."),
        (asks, "A person must approve this first: work: ordinary work (approval 3.1.42)."),
        (boxed, "Denied: this caller cannot fulfil the obligation sandbox; work: ordinary work (decision 3.1.42)."),
        (both, "Denied: this caller cannot fulfil the obligation sandbox; work: ordinary work (decision 3.1.42)."),
        (full, "Denied: work: ordinary work; retry in 2 s (decision 3.1.42)."),
        (decision(Verdict::Terminate), "Denied, and this run is terminated: work: ordinary work (decision 3.1.42)."),
    ] {
        assert_eq!(rule_on(decision, &Capabilities { wait: true, ..Capabilities::default() }), expected);
    }
}
