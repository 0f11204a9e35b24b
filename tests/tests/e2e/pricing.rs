//! End-to-end tests for the reservation and settlement of model calls.

use serde_json::{Value, json};

use nethical_client::{Action, ActionKind, ActionOutcome, Client, Code, Cost, DecisionId, Protocol, SettlementState};
use nethical_client::{ProviderUsage, UsageFormat, UsageReport};
use nethical_tests::cluster::Cluster;
use nethical_tests::shared::{self, SharedCluster};

fn ok(cluster: &Cluster, command_line: &str) -> Value {
    let (code, answer) = cluster.cli(1, &command_line.split(' ').collect::<Vec<_>>()).expect("the command line runs");
    assert_eq!(code, 0, "{command_line}: {answer}");
    answer
}

/// Creates a tenant with a budget of one dollar.
fn with_budget(tenant: &str, options: &str) -> SharedCluster {
    let cluster = shared::cluster();
    ok(&cluster, &format!("tenant put {tenant}"));
    ok(&cluster, &format!("limit set {tenant} llm --budget 1 --unit usd --window 3650d --key tenant{options}"));
    cluster
}

#[test]
fn a_budget_in_a_misspelt_unit_is_set_with_a_warning() {
    let cluster = &shared::cluster();
    ok(cluster, "tenant put typist");
    let set = |id: &str, unit: &str| {
        ok(cluster, &format!("limit set typist {id} --budget 9 --unit {unit} --window month")).to_string()
    };
    assert!(set("first", "token").contains("did you mean `tokens`"));
    assert!(set("second", "ussd").contains("did you mean `usd`"));
    for (id, unit) in [("third", "usd"), ("fourth", "tokens.output"), ("fifth", "pages")] {
        assert!(!set(id, unit).contains("did you mean"), "{unit}");
    }
}

/// Requests a decision for a call with 400 input tokens and `output` output tokens.
fn decide(cluster: &Cluster, tenant: &str, model: &str, output: u64) -> Value {
    let cost = json!({ "tokens.input": { "reserve": 400, "ttl_s": 600 },
        "tokens.output": { "reserve": output, "ttl_s": 600 } });
    let call = json!({ "tenant": tenant, "agent_id": "a", "kind": "model_call", "name": model, "cost": cost });
    cluster.post(1, "/v1/decisions", call.to_string().as_bytes()).expect("an answer").1
}

/// Reserves a small model call under the client's own identity.
async fn reserve(client: &Client, tenant: &str) -> DecisionId {
    let call = Action {
        tenant: tenant.into(),
        agent: "a".into(),
        kind: ActionKind::ModelCall,
        name: "gpt-4.1".into(),
        args_json: "{}".into(),
        context_json: "{}".into(),
        cost: vec![Cost { unit: "tokens.input".into(), amount: 400, ttl_s: 600 }],
        ..Action::default()
    };
    client.decide(vec![call]).await.remove(0).result.expect("a decision").decision_id
}

fn id_of(decision: &Value) -> DecisionId {
    assert_eq!(decision["allowed"], true, "{decision}");
    decision["decision_id"].as_str().expect("an id").parse().expect("an id")
}

fn reported(usage: &Value) -> ActionOutcome {
    let usage = Some(ProviderUsage { format: UsageFormat::OpenAi, json: usage.to_string() });
    ActionOutcome::Reported(Box::new(UsageReport { usage, ..UsageReport::default() }))
}

#[tokio::test]
async fn usage_is_priced_without_an_import_and_charged_beyond_the_estimate() {
    let cluster = &with_budget("priced", "");
    assert_eq!(ok(cluster, "limit price list azure/gpt-4.1")["effective"]["source"], "library");
    for protocol in [Protocol::Http, Protocol::Quic] {
        let client = cluster.client(protocol, &[2]).expect("a client");
        let id = reserve(&client, "priced").await;
        let invalid = client.settle(id, reported(&json!({ "prompt_tokens": -1, "completion_tokens": 9 }))).await;
        assert_eq!(invalid.map_err(|problem| problem.code), Err(Code::MalformedRequest));

        let usage = reported(&json!({ "prompt_tokens": 5_000, "completion_tokens": 2_000 }));
        let settled = client.settle(id, usage.clone()).await.expect("the reservation is still open");
        assert_eq!((settled.charged["usd_micros"], settled.estimated), (26_000, false));
        assert!(client.settle(id, usage).await.expect("a retry").replayed);
    }

    let id = id_of(&decide(cluster, "priced", "gpt-4.1", 10));
    let stopped = ok(cluster, &format!("limit settle {id} --commit tokens.output=25 --estimated"));
    assert!(stopped["estimated"] == true && stopped["cost_source"] == "library", "{stopped}");
    assert_eq!(ok(cluster, "limit usage priced")[0]["spent"], 53_000);
    let total = ok(cluster, "stats --tenant priced")["total"].clone();
    assert!(total["spend"]["usd_micros"] == 53_000 && total["spend_estimated"]["usd_micros"] == 1_000, "{total}");
}

#[test]
fn a_denial_names_its_amounts_and_a_short_wait_if_only_reservations_are_in_the_way() {
    let cluster = &with_budget("crowded", "");
    id_of(&decide(cluster, "crowded", "gpt-4.1", 74_900));
    let denied = decide(cluster, "crowded", "gpt-4.1", 62_400);
    let reasons = denied["reasons"].to_string();
    assert!(reasons.contains("needs 0.5 usd") && reasons.contains("0 spent, 0.6 reserved"), "{denied}");
    assert_eq!(denied["retry_after_ms"], 1_000, "{denied}");

    let unknown = decide(cluster, "crowded", "home-made", 10);
    assert!(unknown["reasons"].to_string().contains("`home-made` has no price; set one with"), "{unknown}");
}

#[test]
fn a_hard_cap_denies_a_call_whose_worst_case_does_not_fit() {
    let cluster = &with_budget("capped", " --hard-cap");
    let denied = decide(cluster, "capped", "gpt-4.1", 10);
    assert!(denied["reasons"].to_string().contains("cost-above-cap"), "{denied}");
}

#[test]
fn a_hard_cap_charges_the_worst_case_of_an_expired_call_until_it_is_settled() {
    let cluster = &with_budget("outlived", " --hard-cap");
    let call = json!({
        "tenant": "outlived", "agent_id": "a", "kind": "model_call", "name": "gpt-4.1",
        "args": { "input_tokens_max": 100, "output_tokens_max": 50 },
        "cost": { "tokens.input": { "reserve": 10, "ttl_s": 1 } },
    });
    let id = id_of(&cluster.post(1, "/v1/decisions", call.to_string().as_bytes()).expect("an answer").1);
    let usage = || ok(cluster, "limit usage outlived")[0].clone();
    cluster.wait_for_json(1, "limit usage outlived", |usage| usage[0]["reserved"] == 0);
    assert_eq!(usage()["spent"], 1_050);
    assert_eq!(ok(cluster, "stats --tenant outlived")["total"]["spend_estimated"]["usd_micros"], 1_050);

    // A report without an input count is priced with the estimate of 10 tokens, not the maximum.
    ok(cluster, &format!("limit settle {id} --commit tokens.output=25 --estimated"));
    assert_eq!(usage()["spent"], 220);
    assert_eq!(ok(cluster, "stats --tenant outlived")["total"]["spend"]["usd_micros"], 220);
}

#[tokio::test]
async fn only_the_key_that_made_a_reservation_or_its_successor_can_release_it() {
    let cluster = &with_budget("owned", "");
    let client = |name: &str| {
        let created = ok(cluster, &format!("key create {name} --role gateway --tenant owned"));
        let key = created["key"].as_str().expect("a key").to_owned();
        Client::builder().protocol(Protocol::Http).endpoints([cluster.http(1)]).key(key).build().expect("a client")
    };
    let [first, stranger, successor] = ["east", "west", "east"].map(client);
    let id = reserve(&first, "owned").await;

    let stolen = stranger.settle(id, ActionOutcome::Released).await;
    assert_eq!(stolen.map_err(|problem| problem.code), Err(Code::Forbidden));
    assert_eq!(successor.settle(id, ActionOutcome::Released).await.expect("its own").state, SettlementState::Released);
}
