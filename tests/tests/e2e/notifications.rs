//! End-to-end test of notifications, using a third-party webhook verifier and a third-party SMTP
//! server.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use serde_json::{Value, json};

use nethical_launcher::process::Process;
use nethical_tests::cluster::{Cluster, pause};
use nethical_tests::required_path;
use nethical_tests::wait::wait_for;

const POLICY: &str = "//@ base = \"none\"\n@id(\"p\") permit(principal, action, resource);\n\
    @id(\"ask\") @verdict(\"escalate\") @approvers(\"finance\") forbid(principal, action, resource == Tool::\"wire\");\n";
const SECRET: &str = "whsec_AAECAwQFBgcICQoLDA0ODxAREhMUFRYX";

/// A running `receivers.py` script, which receives the webhooks and emails.
struct Receivers {
    _process: Process,
    output: PathBuf,
    /// The webhook receiver simulates an outage while this file exists.
    flag: PathBuf,
}

impl Receivers {
    fn start(directory: &Path) -> Self {
        let output = directory.join("received");
        let flag = directory.join("down");
        let mut script = Command::new(required_path("NETHICAL_PYTHON"));
        script.arg("-B").arg(concat!(env!("CARGO_MANIFEST_DIR"), "/acceptance/receivers.py")).arg(SECRET).arg(&flag);
        script.stdin(Stdio::piped()).stdout(std::fs::File::create(&output).expect("a file"));
        Self { _process: Process::spawn(&mut script).expect("Python runs"), output, flag }
    }

    /// Waits until the script prints a line of the given kind for which `fits` returns `true`.
    fn wait_for_line(&self, kind: &str, fits: impl Fn(&Value) -> bool) -> Value {
        wait_for(&format!("the expected {kind}"), || {
            let text = std::fs::read_to_string(&self.output)?;
            let mut lines =
                text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()?.get(kind).cloned());
            lines.find(&fits).with_context(|| format!("received so far:\n{text}"))
        })
    }

    fn webhook(&self, kind: &str, approval: &str) -> Value {
        self.wait_for_line("webhook", |event| event["type"] == kind && event["data"]["approval"] == approval)
    }
}

/// Runs a command against the first node.
fn run(cluster: &Cluster, command_line: &str) -> (i32, Value) {
    cluster.cli(1, &command_line.split(' ').collect::<Vec<_>>()).expect("the command line runs")
}

fn ok(cluster: &Cluster, command_line: &str) -> Value {
    let (code, answer) = run(cluster, command_line);
    assert_eq!(code, 0, "{command_line}: {answer}");
    answer
}

/// Submits an action that is escalated, and returns the id of the new approval.
fn escalate(cluster: &Cluster, agent: &str) -> String {
    let action = json!({ "tenant": "bank", "agent_id": agent, "kind": "tool_call", "name": "wire", "args": { "to": "Ruritania" } });
    let (_, decision) = cluster.post(1, "/v1/decisions", action.to_string().as_bytes()).expect("an answer");
    decision["approval"]["id"].as_str().unwrap_or_else(|| panic!("no approval: {decision}")).to_owned()
}

/// Returns the leader of the partition that created an approval.
fn leader_of(cluster: &Cluster, approval: &str) -> u16 {
    let group: u64 = approval.split('.').next().and_then(|group| group.parse().ok()).expect("a partition");
    let status = cluster.get(1, "/v1/status").expect("a status");
    let found = status["partitions"].as_array().into_iter().flatten().find(|found| found["id"] == group);
    found.and_then(|found| found["leader"].as_u64()).expect("a leader") as u16
}

#[test]
#[ignore = "needs NETHICAL_PYTHON: a Python with standardwebhooks and aiosmtpd"]
fn approvers_are_notified_immediately_and_no_event_is_lost_in_a_failover() {
    let directory = tempfile::tempdir().expect("a directory");
    let receivers = Receivers::start(directory.path());
    let cluster = Cluster::start_three_nodes().expect("a cluster");
    let ports = receivers.wait_for_line("ports", |_| true);
    let bundle = directory.path().join("asks.cedar");
    std::fs::write(&bundle, POLICY).expect("written");
    ok(&cluster, &format!("policy put {} --activate --force", bundle.display()));
    ok(&cluster, "tenant put bank");
    let webhook = format!("--webhook http://127.0.0.1:{}/ --secret {SECRET}", ports["http"]);
    ok(&cluster, &format!("channel put ops --tenant bank --group finance {webhook}"));
    let mail = format!("--mail smtp://127.0.0.1:{} --from nethical@example.com --to ann@example.com", ports["smtp"]);
    ok(&cluster, &format!("channel put ann --tenant bank --group finance {mail}"));

    let id = escalate(&cluster, "clerk");
    let escalated_at = Instant::now();
    let opened = receivers.webhook("approval.opened", &id);
    assert!(escalated_at.elapsed() < Duration::from_secs(2), "the webhook took {:?}", escalated_at.elapsed());
    assert_eq!((&opened["data"]["agent"], &opened["data"]["action"]), (&json!("clerk"), &json!("wire")));
    let mail = receivers.wait_for_line("mail", |mail| mail["text"].as_str().is_some_and(|text| text.contains(&id)));
    assert_eq!(mail["to"], json!(["ann@example.com"]));
    assert!(!format!("{opened}{mail}").contains("Ruritania"), "arguments are left out: {opened} {mail}");

    let approve_as = |holder: &str| {
        let created = ok(&cluster, &format!("key create {holder} --role operator --tenant bank"));
        run(&cluster, &format!("approval approve {id} --token {}", created["key"].as_str().expect("a key"))).0
    };
    assert_ne!(approve_as("ben --group legal"), 0);
    assert_eq!(ok(&cluster, &format!("approval show {id}"))["state"], "pending");
    assert_eq!(approve_as("ann --group finance"), 0);
    assert_eq!(receivers.webhook("approval.decided", &id)["data"]["approver"], "ann");

    std::fs::write(&receivers.flag, "").expect("written");
    let escalate_all = |agents: std::ops::Range<u32>| agents.map(|n| escalate(&cluster, &format!("a{n}"))).collect();
    let replicated: Vec<String> = escalate_all(0..20);
    // The leader replicates its delivery progress once per second. Wait until that progress covers
    // the first 20 notifications, and then create 20 more. After the failover, the new leader must
    // deliver both groups.
    pause(Duration::from_millis(1_500));
    let newest: Vec<String> = escalate_all(20..40);
    cluster.kill(leader_of(&cluster, &id)).expect("killed");
    std::fs::remove_file(&receivers.flag).expect("removed");
    for id in replicated.iter().chain(&newest) {
        receivers.webhook("approval.opened", id);
    }
}
