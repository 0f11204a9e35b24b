//! Sends messages through a guard whose cluster follows a script.

use std::sync::Arc;

use clap::Parser;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};

use nethical_client::{Action, Code, ItemAnswer, Verdict};

use super::exchange::{Exchange, Step};
use super::judge::Judge;
use super::*;
use crate::connect::sender::Decider;
use crate::load::latency::tests::{decided, failed};

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    guard: GuardArgs,
}

/// Decides by words in the arguments: `block` is blocked, `nobody` gets no decision.
#[derive(Default)]
struct Cluster {
    seen: Mutex<Vec<Action>>,
}

impl Decider for Cluster {
    fn decide(&self, actions: Vec<Action>) -> BoxFuture<'_, Vec<ItemAnswer>> {
        let answer = |action: &Action| match action.args_json.as_str() {
            args if args.contains("nobody") => failed(&action.request_id, Code::NoQuorum),
            args if args.contains("block") => decided(&action.request_id, 1, Verdict::Block),
            _ => decided(&action.request_id, 1, Verdict::Allow),
        };
        let answers = actions.iter().map(answer).collect();
        self.seen.lock().extend(actions);
        async move { answers }.boxed()
    }
}

fn guard() -> (Arc<Judge>, Arc<Cluster>) {
    let cluster = Arc::new(Cluster::default());
    let args = Line::parse_from(["guard", "--agent", "ann", "--tenant", "shop", "--", "/opt/books.sh", "-x"]).guard;
    (Arc::new(Judge::with(cluster.clone(), &args)), cluster)
}

fn call(id: &str, arguments: &Value) -> String {
    let params = json!({ "name": "pay", "arguments": arguments, "_meta": { "n": 1 } });
    format!("{{\"jsonrpc\": \"2.0\", \"id\": {id}, \"method\": \"tools\\/call\", \"params\": {params}}}\n")
}

#[tokio::test]
async fn only_tool_calls_are_decided_and_what_passes_keeps_its_bytes() {
    let (judge, cluster) = guard();
    let exchange = Exchange::new(&judge);
    for line in [
        "{\"jsonrpc\": \"2.0\" , \"id\":1, \"method\":\"initialize\", \"params\":{}}\n".to_owned(),
        "{\"jsonrpc\":\"2.0\",\"method\":\"notifications/initialized\"}\n".to_owned(),
        "{\"jsonrpc\":\"2.0\",\"id\":\"x\",\"result\":{\"roots\":[]}}\r\n".to_owned(),
        call("7", &json!({ "to": "bo" })),
    ] {
        assert_eq!(exchange.request(&line).await, Step::Pass(line));
    }
    let seen = &cluster.seen.lock()[0];
    assert_eq!((&*seen.tenant, &*seen.agent, &*seen.name), ("shop", "ann", "mcp__books__pay"));
    assert_eq!((&*seen.resource_id, &*seen.args_json), ("books/pay", r#"{"to":"bo"}"#));
}

#[tokio::test]
async fn a_denied_call_and_one_that_nobody_decides_come_back_as_results() {
    let (judge, _) = guard();
    let exchange = Exchange::new(&judge);
    for word in ["block", "nobody"] {
        let Step::Answer(line) = exchange.request(&call("\"a\"", &json!({ "to": word }))).await else {
            panic!("{word} was passed on");
        };
        let response: Value = serde_json::from_str(&line).expect("one line of JSON");
        assert_eq!((&response["id"], &response["result"]["isError"]), (&"a".into(), &true.into()));
        assert_eq!(response["result"]["resultType"], "complete");
        assert!(response["result"]["content"][0]["text"].as_str().expect("a text").starts_with("Denied"));
    }
}

#[tokio::test]
async fn what_two_readers_could_understand_differently_is_not_passed_on() {
    let (judge, cluster) = guard();
    let exchange = Exchange::new(&judge);
    let whole = call("1", &json!({}));
    for line in [
        format!("[{}]\n", whole.trim()),
        whole.replace("\"id\": 1", "\"method\": \"ping\""),
        whole.replace("\"id\": 1", "\"Method\": \"ping\""),
        whole.replace("\"id\": 1, ", ""),
        format!("[\"2.0\", {}]\n", whole.trim()),
        whole.replace("_meta", "Name"),
        whole.replace("_meta", "argumentſ"),
        "tools/call\n".to_owned(),
        "{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"tools/call\"}\n".to_owned(),
    ] {
        assert!(matches!(exchange.request(&line).await, Step::Answer(_)), "{line}");
    }
    assert!(cluster.seen.lock().is_empty());
}

#[tokio::test]
async fn a_result_is_reported_and_withheld_if_the_model_must_not_see_it() {
    let (judge, cluster) = guard();
    let exchange = Exchange::new(&judge);
    let result = |id: u8, text: &str| {
        format!(
            "{{\"jsonrpc\":\"2.0\",\"id\":{id},\"result\":{{\"content\":[{{\"type\":\"text\",\"text\":\"{text}\"}}]}}}}\n"
        )
    };
    for id in ["1", "2"] {
        exchange.request(&call(id, &json!({}))).await;
    }
    assert_eq!(exchange.answer(result(1, "3 books")).await, result(1, "3 books"));
    let withheld = exchange.answer(result(2, "block me")).await;
    assert!(withheld.contains("withheld. Denied") && !withheld.contains("block me"), "{withheld}");
    let bad = result(3, "block me");
    for line in [
        bad.replace(":3,", ":\"3\","),
        bad.replace("result", "error"),
        bad.replace("result", "Result"),
        bad.replace(":3,", ":3,\"more\":1,"),
        bad.replace(":3,", ":3,\"more\":NaN,"),
        bad.replace(":3,", ":3,\"method\":\"ping\","),
        format!("[{}]", bad.trim()),
        result(3, "nobody, block me"),
    ] {
        exchange.request(&call("3", &json!({}))).await;
        assert!(!exchange.answer(line.clone()).await.contains("block me"), "{line}");
    }
    assert!(cluster.seen.lock()[2].args_json.starts_with(r#"{"from":"outside","content":{"content""#));
}

#[test]
fn a_message_is_changed_in_one_place() {
    let line = "{\"id\":1,\"params\":{\"name\":\"pay\",\"arguments\":{\"a\":1.50},\"_meta\":{\"n\":2.50}}}\n";
    let changed = message::with(line, &["params", "arguments"], r#"{"a":"[CUT]"}"#).expect("an object");
    let value: Value = serde_json::from_str(&changed).expect("JSON");
    assert_eq!(value["params"], json!({ "name": "pay", "arguments": { "a": "[CUT]" }, "_meta": { "n": 2.5 } }));
    assert!(changed.contains("2.50") && changed.ends_with('\n'));
    assert_eq!(message::with("[]", &["params"], "{}"), None);
}

#[tokio::test]
async fn a_line_is_one_message_for_every_reader() {
    let line = next(&mut &b"{\"params\":\r{}\r}\r\n"[..]).await.expect("a line");
    assert_eq!(line.as_deref(), Some("{\"params\": {} }\r\n"));
}
