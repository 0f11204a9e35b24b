//! Tests of rules that read earlier results.

use serde_json::json;

use nethical_analysis::detect::Detectors;
use nethical_protocol::decision::Verdict;

use super::*;
use crate::offline::OfflineSession;
use crate::taint::REPORTED_BY_HOOK;
use crate::tests::action;
use crate::{AgentAttributes, policy_input};

const IS_PENDING: &str = r#"context.results["get_order(order)"].status == "pending""#;

fn bundle_text(condition: &str) -> String {
    format!(
        r#"@id("all") permit(principal, action, resource);
        @id("rule") forbid(principal, action, resource == Tool::"cancel") unless {{ {condition} }};"#
    )
}

/// A session in which the tool `cancel` requires a condition.
struct Shop {
    detectors: Detectors,
    bundle: Bundle,
    session: OfflineSession,
}

impl Shop {
    fn requiring(condition: &str) -> Self {
        let bundle = Bundle::validate(&bundle_text(condition)).expect("a valid bundle");
        Self { detectors: Detectors::new(), bundle, session: OfflineSession::default() }
    }

    /// Makes the call of a report, and then the report.
    fn report(&mut self, action: &Action) -> &mut Self {
        self.step(&reported_call(action)).step(action)
    }

    fn step(&mut self, action: &Action) -> &mut Self {
        self.session.evaluate(&self.detectors, &self.bundle, action);
        self
    }

    /// Returns whether a call is allowed, and the reasons that name a value.
    fn call(&mut self, tool: &str, args: &Json) -> (bool, String) {
        let call = action(ActionKind::ToolCall, tool, &args.to_string());
        let evaluated = self.session.evaluate(&self.detectors, &self.bundle, &call);
        let input = policy_input(&call, &evaluated.analysis, &evaluated.evaluation, AgentAttributes::default(), &[]);
        let errors = self.bundle.value_errors(&input, &evaluated.evaluation.rules);
        (evaluated.evaluation.verdict.0 == Verdict::Allow, errors.concat())
    }

    fn cancels(&mut self, order: impl Into<Json>) -> bool {
        self.call("cancel", &json!({ "order": order.into() })).0
    }
}

fn result(tool: &str, args: &Json, content: &Json) -> Action {
    let observation =
        action(ActionKind::Observation, tool, &json!({"from": "external", "content": content}).to_string());
    Action { context_json: json!({"call": {"args": args}}).to_string(), ..observation }
}

fn order(id: &str, status: &str) -> Action {
    result("get_order", &json!({ "order": id }), &json!({ "status": status, "address": "1 Mill Road" }))
}

#[test]
fn a_rule_reads_the_latest_result_for_the_same_argument() {
    let mut shop = Shop::requiring(IS_PENDING);
    let (is_allowed, reason) = shop.call("cancel", &json!({"order": "A"}));
    assert!(!is_allowed && reason.contains("get_order(order)") && reason.contains("call that tool first"), "{reason}");

    shop.report(&order("A", "pending")).report(&order("B", "pending")).report(&order("B", "shipped"));
    assert!(!shop.cancels("B") && !shop.cancels("a") && !shop.cancels(json!(["A"])));
    assert!(!shop.call("cancel", &json!({"order": "A", "or_der": "B"})).0);
    assert!(shop.cancels("A"));
}

#[test]
fn a_result_for_one_user_permits_nothing_for_another_in_the_same_session() {
    for condition in [IS_PENDING, "context.succeeded.get_order", "context.recipients_from.get_order"] {
        for (looked_up_by, cancelled_by, is_self_reported, is_allowed) in [
            ("ann", "ann", false, true),
            ("ann", "ann", true, false),
            ("ann", "ben", false, false),
            ("ann", "Ann", false, false),
            ("ann", "", false, false),
            // An application may only know its user once a tool has identified them.
            ("", "ann", false, true),
            ("", "ann", true, true),
            ("", "", false, true),
        ] {
            let mut shop = Shop::requiring(condition);
            let content = json!({"status": "pending", "email": "ann@mail.example"});
            let found = Action { user: looked_up_by.into(), ..result("get_order", &json!({"order": "A"}), &content) };
            shop.step(&Action { user: looked_up_by.into(), ..reported_call(&found) }).step(&found);

            let args = r#"{"order": "A", "to": "ann@mail.example"}"#;
            let cancel =
                Action { user: cancelled_by.into(), is_self_reported, ..action(ActionKind::ToolCall, "cancel", args) };
            let verdict = shop.session.evaluate(&shop.detectors, &shop.bundle, &cancel).evaluation.verdict.0;
            assert_eq!(verdict == Verdict::Allow, is_allowed, "{condition}: {looked_up_by:?}, then {cancel:?}");
        }
    }
}

#[test]
fn a_change_discards_the_results_for_its_arguments() {
    let mut shop = Shop::requiring(IS_PENDING);
    shop.report(&order("A", "pending")).report(&order("B", "pending")).report(&order("C", "pending"));
    shop.call("get_invoice", &json!({"order": "A"}));
    shop.call("update_orders", &json!({"filter": {"ids": ["b"]}}));
    assert_eq!(["A", "A", "B", "C"].map(|id| shop.cancels(id)), [true, false, false, true]);
}

#[test]
fn a_result_whose_call_overlaps_a_change_is_not_retained() {
    let found = order("A", "pending");
    let look_up = reported_call(&found);
    let shipped = result("ship_order", &json!({"id": "A"}), &json!("done"));
    let ship = reported_call(&shipped);
    let failed =
        Action { context_json: r#"{"call": {"args": {"order": "A"}}, "failed": true}"#.into(), ..found.clone() };
    for (steps, is_retained) in [
        (vec![&ship, &shipped, &look_up, &found], true),
        (vec![&look_up, &look_up, &found, &found], true),
        (vec![&look_up, &ship, &shipped, &found], false),
        (vec![&ship, &look_up, &found, &shipped], false),
        (vec![&ship, &look_up, &shipped, &found], false),
        (vec![&look_up, &ship, &look_up, &found, &found], false),
        (vec![&look_up, &found, &look_up], false),
        (vec![&look_up, &found, &look_up, &failed], false),
        (vec![&found], false),
    ] {
        let mut shop = Shop::requiring(IS_PENDING);
        for step in &steps {
            shop.step(step);
        }
        assert_eq!(shop.cancels("A"), is_retained, "{steps:?}");
    }
}

#[test]
fn only_a_successful_result_from_a_gateway_counts() {
    let with_context = |field: &str| {
        let context_json = json!({"call": {"args": {"order": "A"}}, field: true}).to_string();
        Action { context_json, ..order("A", "pending") }
    };
    for forged in [
        with_context("failed"),
        with_context(REPORTED_BY_HOOK),
        Action { is_self_reported: true, ..order("A", "pending") },
        Action { name: "get_review".into(), ..order("A", "pending") },
        Action { context_json: "{}".into(), ..order("A", "pending") },
        Action { kind: ActionKind::ToolCall, ..order("A", "pending") },
    ] {
        assert!(!Shop::requiring(IS_PENDING).report(&forged).cancels("A"), "{forged:?}");
    }
}

#[test]
fn a_result_is_read_in_the_forms_that_frameworks_report() {
    let record =
        json!({"status": "pending", "lines": [{"sku": "a", "note": "x".repeat(RESULT_BYTES_MAX)}], "paid": 19.5});
    let text_blocks = json!([{"type": "text", "text": record.to_string()}]);
    let order = r#"context.results["get_order(id = order)"]"#;
    let condition = format!(
        r#"{order}.status == "pending" && {order}.lines["*"].sku == ["a"] && {order}.lines_length == 1
        && {order}.paid_cents == 1950"#
    );
    for (content, is_readable) in [
        (record.clone(), true),
        (record.to_string().into(), true),
        (text_blocks.clone(), true),
        (json!({"content": text_blocks}), true),
        (json!({"content": [], "structuredContent": record}), true),
        (json!({"structuredContent": {"result": record.to_string()}}), true),
        (json!({"note": record.to_string()}), false),
        (json!(record.to_string().replacen('{', r#"{"status": "shipped", "#, 1)), false),
        (json!({"status": "shipped", "structuredContent": record}), false),
        (json!("status: pending"), false),
    ] {
        let report = result("mcp__shop__getOrder", &json!({"id": 7}), &content);
        assert_eq!(Shop::requiring(&condition).report(&report).cancels("7"), is_readable, "{content}");
    }
}

#[test]
fn a_result_that_cannot_be_read_does_not_appear_to_lack_a_field() {
    let block = |text: &str| json!({"type": "text", "text": text});
    let mut contents = vec![
        json!({"content": [block(r#"{"fraud": true}"#), block("Fetched in 3 ms")]}),
        json!({"content": [block(r#"{"fraud": true}"#)], "elapsed_ms": 3}),
        json!(json!({"content": [block(r#"{"fraud": true}"#)]}).to_string()),
        json!({"content": [{"type": "resource", "resource": {"text": r#"{"fraud": true}"#}}]}),
        json!({"content": [], "structured_content": {"fraud": true}}),
    ];
    for levels in [20, 2_000, 100_000] {
        contents.push(json!({"fraud": "[".repeat(levels) + &"]".repeat(levels)}));
    }
    let order = r#"context.results["get_order(order)"]"#;
    for content in contents {
        let mut shop = Shop::requiring(&format!("!({order} has fraud && {order}.fraud)"));
        assert!(shop.report(&result("get_order", &json!({"order": "A"}), &json!({}))).cancels("A"));
        assert!(!shop.report(&result("get_order", &json!({"order": "A"}), &content)).cancels("A"));
    }
}

#[test]
fn a_result_expires() {
    // The actions of an offline session are five seconds apart.
    let mut shop = Shop::requiring(r#"context.results has "approve(order) within 8s""#);
    let approved = result("approve", &json!({"order": "A"}), &Json::Null);
    assert!(shop.report(&approved).cancels("A"));
    let (is_allowed, reason) =
        shop.report(&approved).step(&order("B", "pending")).call("cancel", &json!({"order": "A"}));
    assert!(!is_allowed && reason.contains("call that tool first"), "{reason}");
}

#[test]
fn a_query_without_arguments_selects_the_latest_result_and_survives_changes() {
    let mut shop = Shop::requiring("context.results.find_order == context.args.order");
    shop.report(&result("find_order", &json!({"email": "a@x.example"}), &json!("A")));
    assert_eq!(["A", "A", "B"].map(|id| shop.cancels(id)), [true, true, false]);
}

#[test]
fn only_the_fields_that_rules_read_are_retained() {
    let mut shop = Shop::requiring(IS_PENDING);
    let cancel = action(ActionKind::ToolCall, "cancel", r#"{"order": "A"}"#);
    let mut recalled = |report: &Action| {
        shop.report(report);
        let evaluated = shop.session.evaluate(&shop.detectors, &shop.bundle, &cancel);
        evaluated.analysis.results_json
    };
    assert_eq!(recalled(&order("A", "sent")), r#"{"get_order(order)":{"status":"sent"}}"#);
    assert!(recalled(&order("A", &"x".repeat(RESULT_BYTES_MAX))).contains(UNREADABLE));
}

#[test]
fn a_rule_that_could_not_work_is_refused() {
    let optional = format!(r#"!(context.results has "get_order(order)") || {IS_PENDING}"#);
    assert!(Bundle::validate(&bundle_text(&optional)).is_err());
    let dotted = "!(context.results has find_user.flagged && context.results.find_user.flagged)";
    assert!(Bundle::validate(&bundle_text(dotted)).is_err());
    for query in ["", "get order", "get()", "get(a", "get(a b)", "get within 1", "get within 1y", "get(a) 1h"] {
        assert!(Bundle::validate(&bundle_text(&format!("context.results has {query:?}"))).is_err(), "{query}");
    }
    assert!(Bundle::validate(&bundle_text(IS_PENDING).replace(r#" == Tool::"cancel""#, "")).is_err());
}
