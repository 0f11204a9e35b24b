//! Tests the replay of single decisions with unchanged verdicts, changed verdicts and incomplete
//! audit records.

use nethical_audit_store::body::{AnalysisAttributesV1, PolicyAttributesV1};
use nethical_ledger::command::{DetectionV1, EvaluationV1, VerdictOrAllow};
use nethical_ledger::quota::level::QuotaLevel;
use nethical_protocol::action::Action;
use nethical_protocol::control::Redaction;

use super::*;

const CANDIDATE: &str = r#"
    @id("p") permit(principal, action, resource);
    @id("tier") @verdict("escalate") forbid(principal, action, resource) when { context.agent.tier_level >= 2 };
    @id("found") forbid(principal, action, resource) when { context.detect.secrets };
"#;

fn page() -> PageBuilder {
    let candidate = Arc::new(Bundle::parse(CANDIDATE).expect("the candidate parses"));
    PageBuilder { candidate, tenant: None, view: Arc::default(), results: ReplayPage::default() }
}

fn action() -> Action {
    Action {
        request_id: "r".into(),
        client_chosen: true,
        issued_at_ms: 1,
        tenant: "t".into(),
        agent: "a".into(),
        name: "find".into(),
        args_json: "{}".into(),
        context_json: "{}".into(),
        ..Action::default()
    }
}

/// Creates a recorded decision as its encoded leaf and its decrypted body.
fn recorded(evaluation: EvaluationV1, seen: PolicyAttributesV1, now_ns: u64) -> (Vec<u8>, DecryptedBody) {
    recorded_as(action(), evaluation, seen, Redaction::None, now_ns)
}

fn recorded_as(
    action: Action,
    evaluation: EvaluationV1,
    attributes: PolicyAttributesV1,
    redaction: Redaction,
    now_ns: u64,
) -> (Vec<u8>, DecryptedBody) {
    let verdict = evaluation.verdict.0 as u8;
    let body = BodyV1::Decision { action, evaluation, attributes, detectors: 2, redaction, price: None };
    let body_commitment = [0; 32];
    let found = DecisionLeaf { policy_verdict: verdict, verdict, ..DecisionLeaf::default() };
    let event = LeafEvent::Decision(Box::new(found));
    let leaf = LeafV1 { group: 2, era: 1, leaf_index: now_ns, now_ns, term: 1, body_commitment, event };
    (leaf.encode(), DecryptedBody::Body(body))
}

fn evaluation(verdict: Verdict, detections: Vec<DetectionV1>) -> EvaluationV1 {
    EvaluationV1 { verdict: VerdictOrAllow(verdict), detections, ..EvaluationV1::default() }
}

#[test]
fn only_recorded_inputs_determine_the_verdict() {
    let mut page = page();
    let risky = PolicyAttributesV1 { tier: nethical_ledger::outcome::RiskTier::High, ..PolicyAttributesV1::default() };
    let secrets = nethical_analysis::detect::SECRETS;
    let found = vec![DetectionV1 { detector: secrets, severity: 900 }];
    let cases = [
        recorded(evaluation(Verdict::Allow, vec![]), PolicyAttributesV1::default(), 1),
        recorded(evaluation(Verdict::Allow, vec![]), risky, 2),
        // The action contains no secret. The replay uses the recorded finding and does not run the
        // detectors again.
        recorded(evaluation(Verdict::Allow, found), PolicyAttributesV1::default(), 3),
        recorded(evaluation(Verdict::Block, vec![]), PolicyAttributesV1::default(), 4),
    ];
    assert!(cases.iter().all(|(leaf, decrypted)| page.replay_record(leaf, decrypted)));
    assert_eq!((page.results.decisions, page.results.unchanged, page.results.skipped.len()), (4, 1, 0));
    let changes: Vec<_> =
        page.results.changed.iter().map(|change| (change.at_ns, change.recorded, change.candidate)).collect();
    let allow = Verdict::Allow;
    let block = Verdict::Block;
    assert_eq!(changes, [(2, allow, Verdict::Escalate), (3, allow, block), (4, block, allow)]);
    assert_eq!(page.results.changed[0].rules, ["tier"]);
}

#[test]
fn recorded_quota_levels_are_used_and_missing_levels_are_reported() {
    let mut page = page();
    let text = r#"@id("p") permit(principal, action, resource);
        @id("low") forbid(principal, action, resource) when { context.quota.daily == "low" };"#;
    page.candidate = Arc::new(Bundle::parse(text).expect("it parses"));
    let seen = |band| PolicyAttributesV1 {
        quota_levels: vec![("daily".into(), band), ("hourly".into(), QuotaLevel::Low)],
        ..PolicyAttributesV1::default()
    };
    for (at_ns, seen) in [(1, seen(QuotaLevel::Ok)), (2, seen(QuotaLevel::Low)), (3, PolicyAttributesV1::default())] {
        let (leaf, decrypted) = recorded(evaluation(Verdict::Allow, vec![]), seen, at_ns);
        assert!(page.replay_record(&leaf, &decrypted));
    }
    let changes: Vec<_> = page.results.changed.iter().map(|change| (change.at_ns, change.candidate)).collect();
    assert_eq!((page.results.unchanged, changes), (1, vec![(2, Verdict::Block)]));
    assert!(page.results.skipped[0].reason.contains("limit daily"), "{:?}", page.results.skipped);
}

#[test]
fn each_decision_with_an_unusable_body_is_reported_as_skipped() {
    let mut page = page();
    let (leaf, decrypted) = recorded(evaluation(Verdict::Block, vec![]), PolicyAttributesV1::default(), 1);
    let hold = BodyV1::Hold(nethical_protocol::control::HoldSpec::new(nethical_protocol::control::HoldScope::All));
    let late = DecryptedBody::Unavailable("late".to_owned());
    for decrypted in
        [DecryptedBody::None, DecryptedBody::Erased, DecryptedBody::Expired, late, DecryptedBody::Body(hold)]
    {
        assert!(page.replay_record(&leaf, &decrypted));
    }
    assert_eq!((page.results.decisions, page.results.changed.len(), page.results.unchanged), (5, 0, 0));
    let reason: Vec<&str> = page.results.skipped.iter().map(|lacking| lacking.reason.as_str()).collect();
    let expected = [
        "the audit record has no stored content",
        "the data of the record's agent or person was erased",
        "the audit record's content has expired",
        "late",
        "the audit record's content includes no action",
    ];
    assert_eq!(reason, expected);
    assert!(!page.replay_record(b"rubbish", &decrypted));
}

#[test]
fn valid_cursors_are_parsed_and_malformed_cursors_are_refused() {
    let groups = [GroupId(2), GroupId(3)];
    assert_eq!(parse_cursor(None, 1, &groups).expect("a start"), (GroupId(2), 0));
    assert_eq!(parse_cursor(Some("1.3.17"), 1, &groups).expect("a position"), (GroupId(3), 17));
    let restored = parse_cursor(Some("1.3.17"), 2, &groups).expect_err("a cursor from before a restore");
    assert!(restored.detail.contains("restored"), "{restored}");
    for odd in ["", "1.3", "1.3.", "1.x.1", "1.3.-1", "1.3.1.2"] {
        assert!(parse_cursor(Some(odd), 1, &groups).is_err(), "{odd}");
    }
}

#[test]
fn recorded_attributes_survive_redaction_and_redacted_arguments_skip_only_a_different_bundle() {
    let mut page = page();
    let candidate = r#"@id("p") permit(principal, action, resource);
        @id("sum") forbid(principal, action, resource) when { context.action.amount >= 100 };
        @id("to") forbid(principal, action, resource) when { context.args.to == "eve@x.example" };"#;
    page.candidate = Arc::new(Bundle::parse(candidate).expect("the candidate parses"));
    let id = page.candidate.id();
    let mut replay = |args: &str, amount, bundle, now_ns| {
        let allowed = evaluation(Verdict::Allow, vec![]);
        let analysis = AnalysisAttributesV1 { amount, ..AnalysisAttributesV1::default() };
        let seen = PolicyAttributesV1 { bundle, analysis, ..PolicyAttributesV1::default() };
        let action = Action { args_json: args.into(), ..action() };
        let (leaf, decrypted) = recorded_as(action, allowed, seen, Redaction::Aggressive, now_ns);
        assert!(page.replay_record(&leaf, &decrypted));
        (page.results.unchanged, page.results.changed.len(), page.results.skipped.len())
    };
    assert_eq!(replay(r#"{"amount":"[NUMBER]","to":"lee"}"#, 99, [0; 8], 1), (1, 0, 0));
    assert_eq!(replay(r#"{"amount":"[NUMBER]","to":"lee"}"#, 100, [0; 8], 2), (1, 1, 0));
    assert_eq!(replay(r#"{"to":"[EMAIL_ADDRESS]"}"#, 0, [0; 8], 3), (1, 1, 1));
    assert_eq!(replay(r#"{"to":"[EMAIL_ADDRESS]"}"#, 0, id, 4), (2, 1, 1));
    assert!(page.results.skipped[0].reason.starts_with("context.args.to was redacted"), "{:?}", page.results.skipped);
}

#[test]
fn omitted_content_skips_a_decision_only_if_the_bundle_reads_it() {
    let args_json = r#"{"from":"external","content":"[OMITTED]"}"#.to_owned();
    let shown = Action { args_json, ..action() };
    let allowed = evaluation(Verdict::Allow, vec![]);
    let (leaf, decrypted) = recorded_as(shown, allowed, PolicyAttributesV1::default(), Redaction::Minimal, 1);
    let mut page = page();
    assert!(page.replay_record(&leaf, &decrypted));
    assert_eq!((page.results.unchanged, page.results.skipped.len()), (1, 0));
    let candidate = r#"@id("p") permit(principal, action, resource);
        @id("word") forbid(principal, action, resource) when { context.args.content like "*salary*" };"#;
    page.candidate = Arc::new(Bundle::parse(candidate).expect("the candidate parses"));
    assert!(page.replay_record(&leaf, &decrypted));
    assert!(
        page.results.skipped[0].reason.starts_with("context.args.content was redacted"),
        "{:?}",
        page.results.skipped
    );
}
