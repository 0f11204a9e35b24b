//! End-to-end tests for the external detector, against a scripted endpoint. `deploy/presidio/run`
//! tests the real Presidio analyzer.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Barrier, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;

/// The sample policy. It needs a permit here, because these tests use no base.
const REDACTS_NAMES: &str = concat!(
    include_str!("../../../deploy/presidio/redact-names.cedar"),
    r#"@id("p") permit(principal, action, resource);"#,
);
const NAME: &str = "Zoë Okafor";

/// An HTTP status and a response body.
type Response = (u16, String);

/// A scripted detector.
struct Endpoint {
    url: String,
    requests: Arc<Mutex<Vec<Value>>>,
}

impl Endpoint {
    /// Starts an endpoint that calls `script` with the text of each request.
    fn start(script: impl Fn(&str) -> Response + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}/scan", listener.local_addr().expect("it is bound"));
        let requests = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::new((requests.clone(), script));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = shared.clone();
                std::thread::spawn(move || serve(stream, &shared.0, &shared.1));
            }
        });
        Self { url, requests }
    }

    fn requests(&self) -> Vec<Value> {
        self.requests.lock().expect("no thread panicked").clone()
    }
}

fn serve(mut stream: TcpStream, requests: &Mutex<Vec<Value>>, script: &impl Fn(&str) -> Response) -> Option<()> {
    let mut reader = BufReader::new(&stream);
    let head: Vec<String> = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok())?;
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    let request: Value = serde_json::from_slice(&body).ok()?;
    requests.lock().ok()?.push(request.clone());

    let (status, body) = script(request["text"].as_str().or(request["inputs"].as_str())?);
    let headers = format!("location: /scan\r\nconnection: close\r\ncontent-length: {}", body.len());
    stream.write_all(format!("HTTP/1.1 {status} Scripted\r\n{headers}\r\n\r\n{body}").as_bytes()).ok()
}

/// Reports every occurrence of [`NAME`] as Presidio would.
fn presidio(text: &str) -> Response {
    let mut results = Vec::new();
    for (at, _) in text.match_indices(NAME) {
        let start = text[..at].chars().count();
        let end = start + NAME.chars().count();
        results.push(json!({ "entity_type": "PERSON", "start": start, "end": end, "score": 0.85 }));
    }
    (200, json!(results).to_string())
}

/// Starts one node in the region `lab`, and activates a policy. Later settings override earlier
/// ones.
fn start(url: &str, policy: &str, settings: &[&str]) -> Cluster {
    let url = format!("detector.url={url}");
    let mut all = vec![url.as_str(), "detector.timeout_ms=20000"];
    all.extend_from_slice(settings);
    let mut args = vec!["--region=lab"];
    args.extend(all.into_iter().flat_map(|setting| ["--set", setting]));
    let cluster = Cluster::start_nodes(1, &args).expect("a cluster");

    let policy = format!("//@ base = \"none\"\n{policy}");
    let (status, answer) = cluster.send("PUT", 1, "/v1/policy?force=true", policy.as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
    cluster
}

fn message(agent: &str, text: &str) -> Value {
    json!({
        "tenant": "t", "agent_id": agent, "kind": "message", "name": "reply", "args": { "text": text },
        "options": { "deadline_ms": 25_000 },
    })
}

fn decide(cluster: &Cluster, request: &Value) -> Value {
    let (status, answer) = cluster.post(1, "/v1/decisions", request.to_string().as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
    answer
}

/// Submits actions in one batch, and returns their decisions.
fn decide_all(cluster: &Cluster, actions: &[Value]) -> Vec<Value> {
    let body = json!({ "actions": actions }).to_string();
    let (status, answer) = cluster.post(1, "/v1/decisions:batch", body.as_bytes()).expect("an answer");
    assert_eq!(status, 200, "{answer}");
    let results = answer["answers"].as_array().expect("answers");
    assert!(results.len() == actions.len() && results.iter().all(|one| one["decision"].is_object()), "{answer}");
    results.iter().map(|one| one["decision"].clone()).collect()
}

/// Checks a decision's verdict, and that it reports a failure whose description contains `cause`.
fn assert_failed(decision: &Value, verdict: &str, cause: &str) {
    let reasons = decision["reasons"].as_array().expect("reasons");
    let failure = reasons.iter().find(|reason| reason["code"] == "detector-failed");
    let detail = failure.and_then(|reason| reason["detail"].as_str()).unwrap_or_default();
    assert!(decision["verdict"] == verdict && detail.contains(cause), "expected {verdict}, {cause}: {decision}");
}

#[test]
fn names_are_redacted_and_retries_and_replays_use_the_recorded_result() {
    let endpoint = Endpoint::start(presidio);
    let cluster = start(&endpoint.url, REDACTS_NAMES, &["home.storage_redaction=standard"]);

    let mut request = message("a", &format!("😀 \"{NAME}\" agreed."));
    request["request_id"] = json!("call_1");
    let first = decide(&cluster, &request);
    assert_eq!(first["transform"]["value"], json!({ "text": "😀 \"[PERSON]\" agreed." }), "{first}");
    assert_eq!(endpoint.requests().len(), 1);

    let retry = decide(&cluster, &request);
    assert_eq!((&retry["replayed"], &retry["transform"]), (&json!(true), &first["transform"]), "{retry}");

    let id = first["decision_id"].as_str().expect("an id");
    let (_, explained) = cluster.cli(1, &["policy", "explain", id]).expect("it runs");
    assert_eq!(explained["rules"][0]["facts"][0]["value"], r#"["PERSON"]"#, "{explained}");
    assert_eq!(explained["action"]["detector"]["score"], 850, "{explained}");
    assert!(!explained.to_string().contains("Okafor"), "{explained}");

    let candidate = r#"@id("p") permit(principal, action, resource);
        @id("sure") forbid(principal, action, resource) when { context.detector.score > 800 };"#;
    let (_, page) = cluster.post(1, "/v1/policy/replay", candidate.as_bytes()).expect("an answer");
    assert_eq!(page["changed"][0]["rules"], json!(["sure"]), "{page}");

    let mut other_kind = message("a", NAME);
    other_kind["kind"] = json!("tool_call");
    assert_eq!(decide(&cluster, &other_kind)["verdict"], "allow");
    assert_eq!(endpoint.requests().len(), 1, "only the first request was scanned");

    let mut dry_run = message("a", NAME);
    dry_run["options"]["mode"] = json!("dry_run");
    assert_eq!(decide(&cluster, &dry_run)["verdict"], "restrict");

    decide(&cluster, &message("b", "The key is AKIAIOSFODNN7QWERTYZ, thanks."));
    let sent = endpoint.requests().pop().expect("a request").to_string();
    assert!(sent.contains("thanks") && !sent.contains("QWERTYZ"), "{sent}");
}

#[test]
fn a_bad_response_or_oversized_text_blocks_the_action_without_raising_the_risk_score() {
    let endpoint = Endpoint::start(|text| match text.strip_prefix("text\n").unwrap_or(text) {
        "html" => (200, "<html>".to_owned()),
        "offsets" => (200, r#"[{"entity_type":"PERSON","start":2,"end":900,"score":1}]"#.to_owned()),
        "huge" => (200, format!("[{}]", " ".repeat(100_000))),
        "redirect" => (307, "[]".to_owned()),
        _ => (500, "[]".to_owned()),
    });
    let cluster = start(&endpoint.url, REDACTS_NAMES, &[]);
    let long = (0..8_000).map(|number| format!("word {number} ")).collect::<Vec<_>>().concat();

    for (text, cause) in
        [("html", "invalid"), ("offsets", "invalid"), ("huge", "error"), ("redirect", "error"), ("broken", "error")]
    {
        let decision = decide(&cluster, &message("a", text));
        assert_failed(&decision, "block", cause);
        assert_eq!(decision["risk"]["score"], 0, "{decision}");
    }
    assert_failed(&decide(&cluster, &message("b", &long)), "block", "too much text");
    assert_eq!(endpoint.requests().len(), 5, "the redirect was not followed, and the long text was not sent");

    let metrics = cluster.get(1, "/metrics").expect("metrics");
    let mut lines = metrics.as_str().expect("text").lines();
    let line = lines.find(|line| line.starts_with("nethical_detector_scans_total{") && line.contains("unavailable"));
    assert!(line.is_some_and(|line| line.ends_with(" 3")), "{line:?}");
}

#[test]
fn a_classifier_reads_all_of_a_long_text_and_an_allowed_failure_is_reported() {
    let endpoint = Endpoint::start(|text| {
        if text.contains("outage") {
            return (503, String::new());
        }
        let score = if text.contains("zebra") { 0.93 } else { 0.02 };
        (200, json!([{ "label": "SAFE", "score": 1.0 - score }, { "label": "ATTACK", "score": score }]).to_string())
    });
    let policy = r#"@id("p") permit(principal, action, resource);
        @id("attack") forbid(principal, action, resource) when { context.detector.score >= 900 };
        @id("unscanned") @verdict("escalate") forbid(principal == Agent::"careful", action, resource)
        when { context.detector.failed };"#;
    let settings = ["detector.api=tei", "detector.labels=ATTACK", "detector.on_failure=allow"];
    let cluster = start(&endpoint.url, policy, &settings);
    let long = (0..400).map(|number| format!("word {number} ")).collect::<Vec<_>>().concat();

    assert_eq!(decide(&cluster, &message("a", &long))["verdict"], "allow");
    assert_eq!(decide(&cluster, &message("b", &format!("{long} zebra")))["verdict"], "block");
    for request in endpoint.requests() {
        assert!(request["inputs"].as_str().expect("text").len() <= 500 && request["truncate"] == false, "{request}");
    }

    assert_failed(&decide(&cluster, &message("c", &format!("{long} outage"))), "allow", "error");
    assert_failed(&decide(&cluster, &message("careful", "outage")), "escalate", "error");
}

#[test]
fn the_scans_of_one_agent_overlap_and_each_action_gets_its_own_result() {
    let all_arrived = Barrier::new(3);
    let endpoint = Endpoint::start(move |text| {
        all_arrived.wait();
        presidio(text)
    });
    let cluster = start(&endpoint.url, REDACTS_NAMES, &[]);

    let decisions = decide_all(&cluster, &["first", NAME, "third"].map(|text| message("a", text)));
    let verdicts: Vec<&Value> = decisions.iter().map(|decision| &decision["verdict"]).collect();
    assert_eq!(json!(verdicts), json!(["allow", "restrict", "allow"]));
}

#[test]
fn an_agent_with_many_slow_scans_does_not_delay_other_agents() {
    // The agent queues more actions than its tenant has permits for scans.
    const QUEUED: usize = 20;
    const SCANS_PER_AGENT: usize = 8;
    let (arrived, has_arrived) = sync_channel(QUEUED);
    let gate = Arc::new(Mutex::new(()));
    let closed = gate.lock().expect("a new mutex");
    let endpoint = Endpoint::start({
        let gate = gate.clone();
        move |text| {
            if text.contains("slow") {
                arrived.send(()).expect("the test is waiting");
                drop(gate.lock());
            }
            presidio(text)
        }
    });
    let cluster = start(&endpoint.url, REDACTS_NAMES, &[]);

    std::thread::scope(|scope| {
        let slow = scope.spawn(|| decide_all(&cluster, &vec![message("a", "slow"); QUEUED]));
        for _ in 0..SCANS_PER_AGENT {
            has_arrived.recv_timeout(Duration::from_secs(15)).expect("a scan starts");
        }
        assert_eq!(decide(&cluster, &message("b", "quick"))["verdict"], "allow");
        assert_eq!(endpoint.requests().len(), SCANS_PER_AGENT + 1);
        drop(closed);
        assert!(slow.join().expect("decisions").iter().all(|decision| decision["verdict"] == "allow"));
    });
}

#[test]
fn queued_actions_time_out_together_and_keep_their_order_if_the_endpoint_never_responds() {
    // The kernel accepts connections to this listener, but nothing reads them.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/scan", silent.local_addr().expect("it is bound"));
    let cluster = start(&url, REDACTS_NAMES, &["detector.timeout_ms=1000", "detector.on_failure=allow"]);

    // Thirty consecutive timeouts would exceed the deadline.
    let mut actions = vec![message("a", "hello"); 31];
    actions[30]["kind"] = json!("tool_call");
    let decisions = decide_all(&cluster, &actions);
    for decision in &decisions[..30] {
        assert_failed(decision, "allow", "in time");
    }
    let position = |decision: &Value| decision["audit"]["leaf_index"].as_u64().expect("an index");
    assert!(decisions.iter().map(position).is_sorted(), "{decisions:?}");
}

#[test]
fn text_is_not_sent_outside_the_residency_even_if_failures_are_allowed() {
    let endpoint = Endpoint::start(presidio);
    let settings = ["home.residency=lab", "detector.region=abroad", "detector.on_failure=allow"];
    let cluster = start(&endpoint.url, REDACTS_NAMES, &settings);

    let mut request = message("a", NAME);
    assert_failed(&decide(&cluster, &request), "allow", "residency");
    request["options"]["mode"] = json!("dry_run");
    assert_failed(&decide(&cluster, &request), "allow", "residency");
    assert!(endpoint.requests().is_empty());
}

#[test]
fn the_status_is_degraded_from_a_failure_until_the_detector_responds_again() {
    let endpoint = Endpoint::start(|text| if text.contains("outage") { (503, String::new()) } else { presidio(text) });
    let cluster = start(&endpoint.url, REDACTS_NAMES, &[]);
    let status = || cluster.cli(1, &["status"]).expect("it runs").1;
    let failure = || status()["nodes"][0]["detector"]["failure"].clone();
    let oversized = message("a", &"many words ".repeat(7_000));

    assert_failed(&decide(&cluster, &oversized), "block", "too much text");
    assert_eq!(failure(), Value::Null);

    decide(&cluster, &message("b", "outage"));
    let failing = status();
    assert_eq!(failing["condition"], "degraded", "{failing}");
    assert_eq!(failure(), "unavailable");

    // A caller cannot hide the failure with actions that never reach the detector.
    let mut empty = message("c", "");
    empty["args"] = json!({});
    decide(&cluster, &empty);
    decide(&cluster, &oversized);
    assert_eq!(failure(), "unavailable");

    decide(&cluster, &message("d", "hello"));
    assert_eq!(failure(), Value::Null);
}

#[test]
fn a_policy_can_require_a_scan_on_a_node_without_a_detector() {
    let policy = r#"@id("p") permit(principal, action, resource);
        @id("require-scan") forbid(principal, action == Action::"message", resource)
        when { !context.detector.scanned };"#;
    let cluster = start("", policy, &[]);

    assert_eq!(decide(&cluster, &message("a", "hello"))["verdict"], "block");
}
