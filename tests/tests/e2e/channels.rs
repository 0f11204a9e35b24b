//! End-to-end tests of what notification channels send and withhold, and of their reported status.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use serde_json::{Value, json};

use nethical_tests::cluster::Cluster;
use nethical_tests::wait::wait_for;

const POLICY: &str = "//@ base = \"none\"\n@id(\"p\") permit(principal, action, resource);\n\
    @id(\"slow\") @verdict(\"escalate\") forbid(principal, action, resource == Tool::\"ship\");\n\
    @id(\"fast\") @verdict(\"escalate\") @approval_ttl(\"2\") forbid(principal, action, resource == Tool::\"bid\");\n";

/// An HTTP server that accepts notifications while the test waits for them.
struct Receiver(TcpListener);

impl Receiver {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("non-blocking");
        Self(listener)
    }

    fn url(&self) -> String {
        format!("http://{}/", self.0.local_addr().expect("bound"))
    }

    /// Returns the body of the next request.
    fn receive(&self) -> Value {
        let (stream, _) = wait_for("a notification", || Ok(self.0.accept()?));
        stream.set_nonblocking(false).expect("blocking");
        let mut reader = BufReader::new(&stream);
        let head: Vec<String> =
            (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
        let mut body = vec![0; length.expect("a length")];
        reader.read_exact(&mut body).expect("a body");
        (&stream).write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").expect("written");
        serde_json::from_slice(&body).expect("JSON")
    }
}

/// Runs a command against the first node, and asserts that it succeeds.
fn run(cluster: &Cluster, command_line: &str) -> Value {
    let args: Vec<&str> = command_line.split(' ').collect();
    let (code, printed) = cluster.cli(1, &args).expect("it runs");
    assert_eq!(code, 0, "{command_line}: {printed}");
    printed
}

fn start_nodes(nodes: u16) -> Cluster {
    let cluster = Cluster::start_nodes(nodes, &[]).expect("a cluster");
    let bundle = cluster.data().join("asks.cedar");
    std::fs::write(&bundle, POLICY).expect("written");
    run(&cluster, &format!("policy put {} --activate --force", bundle.display()));
    cluster
}

/// Submits an action of the tenant `shop`, and returns the id of the approval that it opens.
fn escalate(cluster: &Cluster, agent: &str, tool: &str) -> String {
    let args = json!({ "order": "A7" });
    let action = json!({ "tenant": "shop", "agent_id": agent, "kind": "tool_call", "name": tool, "args": args });
    let (_, decision) = cluster.post(1, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
    decision["approval"]["id"].as_str().unwrap_or_else(|| panic!("no approval: {decision}")).to_owned()
}

fn channel(list: &Value, name: &str) -> Value {
    let found = list["channels"].as_array().into_iter().flatten().find(|channel| channel["name"] == name);
    found.unwrap_or_else(|| panic!("no channel {name}: {list}")).clone()
}

#[test]
fn a_repaired_channel_asks_people_only_about_pending_approvals() {
    let cluster = start_nodes(1);
    run(&cluster, "tenant put shop");
    let put = |name: &str, receiver: &str| {
        run(&cluster, &format!("channel put {name} --tenant shop --events approval.opened {receiver}"))
    };
    let created = put("team", "--slack http://127.0.0.1:9/");
    assert!(created["warnings"].to_string().contains("listener.public_url"), "{created}");
    put("robot", "--webhook http://127.0.0.1:9/");

    let answered = escalate(&cluster, "packer", "ship");
    run(&cluster, &format!("approval deny {answered} --approver ann"));
    let expired = escalate(&cluster, "bidder", "bid");
    let pending = escalate(&cluster, "driver", "ship");
    cluster
        .wait_for_response(1, "/v1/approvals?tenant=shop&state=expired", |list| list["approvals"][0]["id"] == expired);
    let is_failing = |status: &Value| status["summary"].to_string().contains("failing");
    cluster.wait_for_json(1, "status", |status| {
        is_failing(status) && status["details"].to_string().contains("channel team of tenant shop")
    });

    let people = Receiver::start();
    put("team", &format!("--arguments --slack {}", people.url()));
    for (id, ending) in [(&expired, "expired unanswered"), (&pending, "is waiting for approval")] {
        let message = people.receive();
        let (link, text) = message["text"].as_str().and_then(|text| text.split_once('\n')).expect("two lines");
        assert!(link.ends_with(&format!("/approvals/{id}")) && text.contains(ending), "{message}");
        assert!(text.contains(": order=A7"), "the text has the action's summary: {message}");
        assert!(!message.to_string().contains("`nethical"), "{message}");
    }

    let program = Receiver::start();
    put("robot", &format!("--webhook {}", program.url()));
    let events = [program.receive(), program.receive(), program.receive()];
    assert!(events.iter().all(|event| !event.to_string().contains("A7")), "only --arguments adds the summary");
    for id in [answered, expired, pending] {
        let is_opened = |event: &Value| event["type"] == "approval.opened" && event["data"]["approval"] == id;
        assert!(events.iter().any(is_opened), "{id}: {events:?}");
    }
    cluster.wait_for_json(1, "status", |status| !is_failing(status));
}

#[test]
fn events_of_a_resident_home_reach_only_channels_in_its_regions() {
    let cluster = start_nodes(3);
    let status = cluster.get(1, "/v1/status").expect("a status");
    let region = status["nodes"][0]["region"].as_str().expect("a region");
    run(&cluster, &format!("cluster home create strict --region {region} --residency {region}"));
    run(&cluster, "tenant put shop --home strict");
    run(&cluster, "tenant put other");

    let inside = Receiver::start();
    let outside = Receiver::start();
    let is_warned = |arguments: String| {
        run(&cluster, &format!("channel put {arguments}"))["warnings"].to_string().contains("home strict")
    };
    assert!(!is_warned(format!("near --tenant shop --region {region} --webhook {}", inside.url())));
    assert!(!is_warned(format!("unrelated --tenant other --webhook {}", outside.url())));
    assert!(is_warned(format!("far --tenant shop --region moon-1 --slack {}", outside.url())));
    assert!(is_warned(format!("undeclared --webhook {}secret-path", outside.url())));

    escalate(&cluster, "packer", "ship");
    assert_eq!(inside.receive()["data"]["agent"], "packer");
    for name in ["far", "undeclared"] {
        let list = cluster.wait_for_json(1, "channel list", |list| channel(list, name)["withheld"] == 1);
        assert_eq!(channel(&list, name)["withheld_homes"], json!(["strict"]));
    }
    assert!(outside.0.accept().is_err(), "nothing was sent outside");

    let inherited = channel(&run(&cluster, "channel list --tenant shop"), "undeclared");
    assert_eq!((&inherited["inherited"], &inherited["withheld"]), (&json!(true), &json!(0)));
    let listed = run(&cluster, "channel list --tenant shop").to_string();
    assert!(!listed.contains("secret-path") && !listed.contains("unrelated"), "{listed}");
}
