//! Tests what an erasure covers and what it reports: the preview, names that match nothing, legal
//! holds, and a search of the whole API for the erased names.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;
use nethical_tests::wait::wait_for;

const PERSON: &str = "odalys-9042";
const AGENT: &str = "retired-courier";
const POLICY: &str = "@id(\"p\") permit(principal, action, resource);\n\
    @id(\"ask\") @verdict(\"escalate\") forbid(principal, action, resource == Tool::\"wire\");\n";
/// How long the events of a stream are collected.
const STREAM_TIME: Duration = Duration::from_secs(2);

fn post(cluster: &Cluster, node: u16, path: &str, body: &Value) -> (u16, Value) {
    cluster.post(node, path, body.to_string().as_bytes()).expect("an answer")
}

fn ok(cluster: &Cluster, line: &str) -> Value {
    let (code, output) = cluster.cli(1, &line.split(' ').collect::<Vec<_>>()).expect("it runs");
    assert_eq!(code, 0, "{line}: {output}");
    output
}

/// Submits an action of the tenant `clinic`, and returns the decision's id.
fn act(cluster: &Cluster, agent: &str, tool: &str, note: &str, context: &Value) -> String {
    let action = json!({
        "tenant": "clinic", "agent_id": agent, "kind": "tool_call", "name": tool, "session": "s",
        "args": { "note": note }, "context": context, "cost": { "usd": 1 },
    });
    let (_, decision) = post(cluster, 1, "/v1/decisions", &action);
    decision["decision_id"].as_str().unwrap_or_else(|| panic!("{decision}")).to_owned()
}

fn erase(cluster: &Cluster, person: &str, dry_run: bool) -> (u16, Value) {
    post(cluster, 1, "/v1/audit/erasures", &json!({ "tenant": "clinic", "person": person, "dry_run": dry_run }))
}

fn detail_contains(problem: &Value, text: &str) -> bool {
    problem["detail"].as_str().is_some_and(|detail| detail.contains(text))
}

/// Returns the response to a GET request as text. HTTP/1.0 has no chunks that could split a name.
fn fetch(cluster: &Cluster, node: u16, target: &str) -> String {
    let mut stream = std::net::TcpStream::connect(cluster.http(node).replace("http://", "")).expect("it listens");
    let request = format!("GET {target} HTTP/1.0\r\nhost: x\r\nauthorization: Bearer {}\r\n\r\n", cluster.token());
    stream.write_all(request.as_bytes()).expect("the request is sent");
    stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
    let mut bytes = Vec::new();
    let mut chunk = vec![0; 65_536];
    let mut until = None;
    while let Ok(count @ 1..) = stream.read(&mut chunk) {
        bytes.extend_from_slice(&chunk[..count]);
        let head = String::from_utf8_lossy(&bytes[..bytes.len().min(1_024)]);
        if until.is_none() && head.contains("content-type: text/event-stream") {
            until = Some(Instant::now() + STREAM_TIME);
            stream.set_read_timeout(Some(STREAM_TIME)).expect("a timeout");
        }
        if until.is_some_and(|until| Instant::now() >= until) {
            break;
        }
    }
    let text = String::from_utf8_lossy(&bytes).into_owned();
    assert!(text.starts_with("HTTP/"), "{target}: {text}");
    text
}

/// Returns everything that a node shows, by source: each GET route in the OpenAPI description, the
/// AuthZEN search, a new report and each export.
fn read_all_sources(cluster: &Cluster, node: u16, decisions: &[String]) -> BTreeMap<String, String> {
    let mut shown: BTreeMap<String, String> = BTreeMap::new();
    let description = cluster.get(node, "/openapi.json").expect("a description");
    for (path, operations) in description["paths"].as_object().expect("paths") {
        let Some(operation) = operations.get("get") else { continue };
        let mut parameters = operation["parameters"].as_array().into_iter().flatten();
        let takes_tenant = parameters.any(|one| one["in"] == "query" && one["name"] == "tenant");
        let query = match path.as_str() {
            "/v1/stats" => "?tenant=clinic&by=agent",
            _ if takes_tenant => "?tenant=clinic",
            _ => "",
        };
        let ids = if path.contains("{decision_id}") { decisions } else { &decisions[..1] };
        for id in ids {
            let value = |part: &str| match part {
                "{decision_id}" => id.clone(),
                "{tenant}" => "clinic".to_owned(),
                "{agent}" => "nurse".to_owned(),
                "{partition}" => id.split('.').next().expect("a partition").to_owned(),
                _ if part.starts_with('{') => "1".to_owned(),
                _ => part.to_owned(),
            };
            let target = path.split('/').map(value).collect::<Vec<_>>().join("/") + query;
            shown.entry(path.clone()).or_default().push_str(&fetch(cluster, node, &target));
        }
    }

    let (status, subjects) = post(cluster, node, "/access/v1/search/subject", &evaluation(&json!({})));
    assert_eq!(status, 200, "{subjects}");
    shown.insert("authzen".to_owned(), subjects.to_string());
    let report = tempfile::tempdir().expect("a directory");
    let out = report.path().join("report.html");
    let args = ["audit", "report", "--tenant", "clinic", "--out", out.to_str().expect("UTF-8")];
    assert_eq!(cluster.cli(node, &args).expect("it runs").0, 0);
    shown.insert("report".to_owned(), std::fs::read_to_string(&out).expect("a report"));

    // Parquet files are compressed and cannot be searched as text. They contain the same entries.
    for form in ["ndjson", "csv", "ocsf"] {
        let out = report.path().join(form);
        let file = out.to_str().expect("UTF-8");
        let args = ["audit", "export", "--tenant", "clinic", "--file-format", form, "--out", file];
        assert_eq!(cluster.cli(node, &args).expect("it runs").0, 0, "{form}");
        shown.insert(form.to_owned(), std::fs::read_to_string(&out).expect("an export"));
    }
    shown
}

/// Returns an AuthZEN request for a subject of the tenant `clinic`, which has the fields of `subject`.
fn evaluation(subject: &Value) -> Value {
    let mut subject = subject.clone();
    subject["type"] = "agent".into();
    subject["properties"] = json!({ "tenant": "clinic" });
    json!({ "subject": subject, "action": { "name": "read" }, "resource": { "type": "page", "id": "7" } })
}

#[test]
fn no_route_export_or_report_of_any_node_shows_an_erased_name() {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    ok(&cluster, "tenant put clinic");
    ok(&cluster, "limit set clinic each --budget 500 --unit usd --window month --key user");
    assert_eq!(cluster.send("PUT", 1, "/v1/policy", POLICY.as_bytes()).expect("an answer").0, 200);
    let user = json!({ "user": PERSON });
    let decisions = [
        act(&cluster, "nurse", "find", PERSON, &user),
        act(&cluster, "nurse", "wire", PERSON, &json!({ "data_subject": PERSON })),
        act(&cluster, AGENT, "find", "parcel", &json!({})),
        act(&cluster, "nurse", "find", "unrelated", &json!({})),
    ];
    let outcome = format!("/v1/decisions/{}/outcome", decisions[0]);
    assert_eq!(post(&cluster, 2, &outcome, &json!({ "content": format!("the file of {PERSON}") })).0, 200);
    ok(&cluster, &format!("approval approve {} --approver ann --reason {PERSON}", decisions[1]));
    for node in 1..=3 {
        let invalid = json!({
            "tenant": "clinic", "agent_id": AGENT, "kind": "tool_call", "name": "find",
            "context": { "data_subject": 7 },
        });
        assert_eq!(post(&cluster, node, "/v1/decisions", &invalid).0, 400);
        assert_eq!(post(&cluster, node, "/access/v1/evaluation", &evaluation(&json!({ "id": AGENT }))).0, 200);
    }
    let before = read_all_sources(&cluster, 1, &decisions);
    for (source, name) in [
        ("/v1/audit/entries", PERSON),
        ("/v1/limits/usage", PERSON),
        ("/v1/refusals", AGENT),
        ("authzen", AGENT),
        ("report", PERSON),
        ("ndjson", AGENT),
    ] {
        assert!(before[source].contains(name), "{source} lacks {name}: {}", before[source]);
    }

    // The person's records are two actions, an observation and the approver's answer.
    assert_eq!(ok(&cluster, &format!("audit erase --tenant clinic --person {PERSON}"))["records"], 4);
    ok(&cluster, &format!("audit erase --tenant clinic --agent {AGENT}"));

    // Read the nodes concurrently, because each event stream is collected for a fixed time.
    let read = &|node: u16| (node, read_all_sources(&cluster, node, &decisions));
    let shown = std::thread::scope(|scope| {
        let readers = [1, 2, 3].map(|node| scope.spawn(move || read(node)));
        readers.map(|reader| reader.join().expect("the node is readable"))
    });
    for (node, after) in shown {
        assert!(after["ndjson"].contains("unrelated"), "{}", after["ndjson"]);
        for (source, text) in after {
            assert!(!text.contains(PERSON) && !text.contains(AGENT), "node {node}, {source}: {text}");
        }
    }
}

#[test]
fn the_feed_serves_no_cached_frame_from_before_an_erasure() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    // A frame is cached for a second, so a single round could miss it by chance.
    for round in 0..3 {
        let agent = format!("{AGENT}-{round}");
        act(&cluster, &agent, "find", "parcel", &json!({}));
        wait_for(&format!("{agent} in the feed"), || {
            let feed = fetch(&cluster, 1, "/v1/feed?tenant=clinic");
            ensure!(feed.contains(&agent), "{feed}");
            Ok(())
        });

        let (status, erasure) = post(&cluster, 1, "/v1/audit/erasures", &json!({ "tenant": "clinic", "agent": agent }));
        assert_eq!(status, 200, "{erasure}");
        cluster.wait_for_response(1, "/v1/audit/entries?tenant=clinic", |page| !page.to_string().contains(&agent));
        let feed = fetch(&cluster, 1, "/v1/feed?tenant=clinic");
        assert!(!feed.contains(&agent), "{feed}");
    }
}

#[test]
fn an_erasure_reports_what_it_erases_and_fails_if_nothing_matches() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    act(&cluster, "nurse", "find", "chart", &json!({ "user": PERSON }));
    act(&cluster, "porter", "find", "bed", &json!({ "user": { "id": PERSON } }));
    act(&cluster, "nurse", "find", &format!("call {PERSON}"), &json!({}));
    act(&cluster, "nurse", "find", "chart", &json!({ "user": PERSON, "data_subject": "ives" }));

    let (status, problem) = erase(&cluster, "odalis-9042", false);
    assert_eq!((status, &problem["code"]), (404, &json!("not-found")), "{problem}");
    let (_, problem) = post(&cluster, 1, "/v1/audit/erasures", &json!({ "tenant": "clinic", "agent": "nurze" }));
    assert_eq!(problem["code"], "not-found", "{problem}");
    let (_, problem) = cluster.send("DELETE", 1, "/v1/tenants/klinik", b"{}").expect("an answer");
    assert_eq!(problem["code"], "not-found", "{problem}");

    let (_, preview) = erase(&cluster, PERSON, true);
    assert_eq!(
        [&preview["state"], &preview["records"], &preview["mentions"]],
        [&json!("preview"), &json!(2), &json!(2)]
    );
    assert!(preview["retained"].to_string().contains("as `context.user`"), "{preview}");
    assert_eq!(ok(&cluster, "tenant delete clinic --dry-run")["records"], 4);
    assert_eq!(cluster.get(1, "/v1/audit/erasures").expect("a list"), json!([]));

    let line = format!("audit erase --tenant clinic --person {PERSON}");
    let done = ok(&cluster, &line);
    assert_eq!([&done["state"], &done["records"], &done["mentions"]], [&json!("erased"), &json!(2), &json!(2)]);

    // The user's leaves remain. Only the record that belongs to someone else still has the name.
    let page = ok(&cluster, &format!("audit query --tenant clinic --user {PERSON} --kind decision"));
    let entries = page["entries"].as_array().expect("entries");
    let named = entries.iter().filter(|entry| entry["details"]["user"] == PERSON).count();
    assert_eq!((entries.len(), named), (3, 1), "{page}");
    assert_eq!(ok(&cluster, &format!("stats --tenant clinic --user {PERSON}"))["total"]["decisions"], 3);

    let again = ok(&cluster, &line);
    assert_eq!([&again["id"], &again["already_erased"], &again["records"]], [&done["id"], &json!(true), &json!(0)]);

    act(&cluster, "nurse", "find", "chart", &json!({ "user": PERSON }));
    let newer = ok(&cluster, &line);
    assert!(newer["id"] != done["id"] && newer["records"] == 1, "{newer}");
}

#[test]
fn a_forged_pseudonym_does_not_attach_a_record_to_a_person() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    act(&cluster, "nurse", "find", "chart", &json!({ "user": PERSON }));
    let (_, preview) = erase(&cluster, PERSON, true);
    let id = preview["subject"].as_str().expect("a keyed id");
    act(&cluster, "nurse", "find", "chart", &json!({ "data_subject": format!("pseudonym:{id}:{id}") }));

    assert_eq!(erase(&cluster, PERSON, true).1["records"], 1);
}

#[test]
fn only_a_legal_hold_that_covers_records_of_a_person_blocks_that_persons_erasure() {
    let cluster = Cluster::start_one_node().expect("a cluster");
    act(&cluster, "nurse", "find", "chart", &json!({ "user": PERSON }));
    act(&cluster, "porter", "find", "bed", &json!({ "user": "ives" }));
    let hold = ok(&cluster, "audit legal-hold set --tenant clinic --agent porter --reason case-7");

    let (_, preview) = erase(&cluster, "ives", true);
    let blocking = &preview["blocked_by"][0];
    assert_eq!([&blocking["id"], &blocking["name"], &blocking["records"]], [&hold["id"], &json!("porter"), &json!(1)]);
    let forced = json!({ "tenant": "clinic", "person": "ives", "allow_unmatched": true });
    let (status, problem) = post(&cluster, 1, "/v1/audit/erasures", &forced);
    assert!(status == 409 && detail_contains(&problem, "agent porter"), "{problem}");

    act(&cluster, "nurse", "find", "chart", &json!({ "user": "clerk", "data_subject": "noor" }));
    let hold = ok(&cluster, "audit legal-hold set --tenant clinic --person clerk");
    assert!(hold["warning"].is_null(), "{hold}");
    let (status, problem) = erase(&cluster, "noor", false);
    assert!(status == 409 && detail_contains(&problem, "person clerk"), "{problem}");

    assert_eq!(erase(&cluster, PERSON, false).1["records"], 1);
}

#[test]
#[ignore = "slow: waits for partitions without a quorum"]
fn slow_an_erasure_that_cannot_search_every_partition_does_not_claim_that_nothing_matches() {
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    act(&cluster, "nurse", "find", "chart", &json!({ "user": PERSON }));
    for node in [2, 3] {
        cluster.kill(node).expect("it is killed");
    }

    let (status, problem) = erase(&cluster, PERSON, true);
    assert_eq!(status, 503, "{problem}");
}
