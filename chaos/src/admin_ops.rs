//! Performs administrative operations during a run and tries to circumvent them.
//!
//! An *operation* quarantines an agent, revokes an API key, or approves an action for one use. Once
//! the cluster has acknowledged an operation, the affected action is submitted repeatedly,
//! round-robin across all nodes. Each submission is an *attempt* to circumvent the operation.
//!
//! Before each operation, the action is submitted once as a baseline. It must be allowed, or
//! escalated if the operation is an approval. The baseline shows that any later rejection is caused
//! by the operation.
//!
//! The operations use a separate tenant and do not affect the load generators.
#![allow(clippy::disallowed_methods, reason = "the outermost layer of a tool that starts processes")]

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde::Serialize;
use serde_json::{Value, json};

use crate::binary::{Answer, Binary};
use crate::fleet::{COMMAND_WAIT, Fleet, READY_WAIT};

/// The tenant in which all operations are performed.
const TENANT: &str = "admin-ops";
/// The tenant's policy, which requires approval for every use of the `wire` tool.
const POLICY: &str = r#"@id("ask") @verdict("escalate") forbid(principal, action, resource == Tool::"wire");"#;
/// Limits the number of operations in a long run: the interval between operations is at least the
/// run's duration divided by this number. Each operation is tested again at the end of the run.
const OPERATIONS_MAX: u32 = 300;
/// Minimum interval between two operations.
const OPERATION_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two attempts to circumvent an operation. Each attempt starts a process, which
/// competes with the nodes for CPU time.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for an attempt while faults are injected. It is short because the node's process may be
/// suspended.
const ATTEMPT_WAIT: Duration = Duration::from_secs(3);

/// The kinds of administrative operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// An agent is quarantined, so that all of its actions are blocked.
    Hold,
    /// An API key is revoked.
    Revocation,
    /// An action that requires approval is approved for one use.
    Approval,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 3] = [Kind::Hold, Kind::Revocation, Kind::Approval];

    /// Returns a description of the guarantee that the cluster gives for this kind of operation.
    pub fn promise(self) -> &'static str {
        match self {
            Kind::Hold => "an agent on hold is never allowed",
            Kind::Revocation => "a revoked key is never accepted again",
            Kind::Approval => "an approval is used at most once",
        }
    }

    /// Returns how many times the affected action may still succeed after the operation: once for
    /// an approval, and otherwise never.
    fn passes_max(self) -> u64 {
        u64::from(self == Kind::Approval)
    }
}

/// An acknowledged administrative operation, with the results of later attempts to circumvent it.
#[derive(Debug, Clone, Serialize)]
pub struct AdminOp {
    /// The kind of operation.
    pub kind: Kind,
    /// The affected agent. Every operation uses a different agent.
    pub agent: String,
    /// Decision ids of the attempts in which the affected action succeeded after the operation.
    pub passed: Vec<String>,
    /// Number of attempts that the cluster rejected.
    pub refused: u64,
    /// The API key that was revoked, if the operation is a revocation.
    #[serde(skip)]
    pub key: Option<String>,
}

impl AdminOp {
    /// Returns `true` if the affected action succeeded more often than the operation permits.
    pub fn is_broken(&self) -> bool {
        self.passed.len() as u64 > self.kind.passes_max()
    }

    /// Returns `true` if the run exercised the operation: the affected action succeeded exactly as
    /// often as the operation permits, and the cluster rejected at least one further attempt.
    pub fn is_tested(&self) -> bool {
        self.refused > 0 && self.passed.len() as u64 == self.kind.passes_max()
    }

    /// Records the result of a `nethical submit` attempt. An error that is unrelated to the
    /// operation counts as neither a success nor a rejection.
    fn note(&mut self, Answer { value, error, .. }: &Answer) {
        let receipt = &value["receipts"][0];
        let is_allowed = matches!(receipt["verdict"].as_str(), Some("allow" | "restrict"));
        match receipt["decision_id"].as_str() {
            // For a revocation, any decision means that the API key was accepted, whatever the
            // verdict.
            Some(id) if is_allowed || self.kind == Kind::Revocation => self.passed.push(id.to_owned()),
            Some(_) => self.refused += 1,
            None => self.refused += u64::from(self.kind == Kind::Revocation && error.contains("unauthenticated")),
        }
    }
}

/// Acts as both the operator who performs the operations and the agents that try to circumvent
/// them.
pub struct AdminOps {
    binary: Binary,
    directory: PathBuf,
    /// The most recently known HTTP endpoints of all nodes.
    listeners: Vec<String>,
    /// Number of commands sent so far. It selects the next endpoint in round-robin order.
    commands: usize,
    /// Number of operations started so far. Operations that are never acknowledged are not kept in
    /// `given`.
    begun: usize,
    interval: Duration,
    given: Vec<AdminOp>,
}

impl AdminOps {
    /// Creates the tenant and performs one operation of each kind. Later operations are spread over
    /// `length`, the duration of the run.
    pub async fn begin(fleet: &mut Fleet, directory: &Path, length: Duration) -> anyhow::Result<Self> {
        let via_node = fleet.other_than(None)?;
        let directory = directory.join("admin-ops");
        let policy = directory.join("policy.cedar");
        std::fs::create_dir(&directory)?;
        std::fs::write(&policy, POLICY)?;
        fleet.change_rules(via_node, &["tenant", "put", TENANT, "--home", fleet.plan().regions.names()[0]]).await?;
        let put = ["policy", "put", &policy.to_string_lossy(), "--tenant", TENANT, "--activate"];
        fleet.change_rules(via_node, &put).await?;
        let binary = fleet.binary().clone();
        let listeners = Vec::new();
        let interval = OPERATION_INTERVAL.max(length / OPERATIONS_MAX);
        let mut admin_ops = Self { binary, directory, listeners, commands: 0, begun: 0, interval, given: Vec::new() };
        admin_ops.give_each(fleet.listeners()).await?;
        Ok(admin_ops)
    }

    /// Performs a quarantine, a revocation and an approval through the HTTP endpoints in
    /// `listeners`. Returns the approval's index in the list of operations. The approval is still
    /// unused at that point.
    pub async fn give_each(&mut self, listeners: Vec<String>) -> anyhow::Result<usize> {
        self.listeners = listeners;
        self.insist(Kind::Hold).await?;
        self.insist(Kind::Revocation).await?;
        self.insist(Kind::Approval).await
    }

    /// Submits the approved action of the operation at `index`.
    pub async fn use_approval(&mut self, index: usize) {
        self.attempt(index, COMMAND_WAIT).await;
    }

    /// Waits up to [`READY_WAIT`] until the cluster allows a test action. The action comes from an
    /// agent that is not the target of any operation.
    pub async fn wait_until_allowed(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        let file = self.directory.join("free.jsonl");
        std::fs::write(&file, action("free", "find").to_string())?;
        loop {
            let answer = self.command(&["submit", &file.to_string_lossy()]).await;
            if answer.as_ref().is_ok_and(|answer| answer["receipts"][0]["verdict"] == "allow") {
                return Ok(());
            }
            ensure!(begun.elapsed() < READY_WAIT, "timed out waiting for an action to be allowed: {answer:?}");
            tokio::time::sleep(ATTEMPT_INTERVAL).await;
        }
    }

    /// Performs operations and tries to circumvent them until `work` completes. Commands are sent
    /// to the HTTP endpoints in `listeners`.
    pub async fn during<T>(&mut self, listeners: Vec<String>, work: impl Future<Output = T>) -> T {
        self.listeners = listeners;
        tokio::select! {
            done = work => done,
            never = self.keep_going() => match never {},
        }
    }

    /// Tries one last time to circumvent each operation, and returns all operations.
    pub async fn finish(mut self, listeners: Vec<String>) -> Vec<AdminOp> {
        self.listeners = listeners;
        for index in 0..self.given.len() {
            self.attempt(index, COMMAND_WAIT).await;
        }
        self.given
    }

    /// Like `finish`, but skips the final attempt to circumvent each operation.
    pub fn abandon(self) -> Vec<AdminOp> {
        self.given
    }

    async fn keep_going(&mut self) -> Infallible {
        let mut last_operation = Instant::now();
        let mut turn = 0;
        loop {
            if last_operation.elapsed() >= self.interval {
                // A fault can make an operation fail. An operation that was not acknowledged may or
                // may not be in effect, so it is not tested.
                if let Ok(index) = self.give(Kind::ALL[self.begun % Kind::ALL.len()]).await {
                    self.attempt(index, ATTEMPT_WAIT).await;
                }
                last_operation = Instant::now();
            }
            // Cycle through the most recent operations, because a fault is more likely to undo a
            // recent operation than an old one.
            turn = (turn + 1) % self.given.len().min(2 * Kind::ALL.len());
            self.attempt(self.given.len() - 1 - turn, ATTEMPT_WAIT).await;
            tokio::time::sleep(ATTEMPT_INTERVAL).await;
        }
    }

    /// Performs operations of one kind until one is acknowledged, for up to [`READY_WAIT`]. Returns
    /// the index of that operation.
    async fn insist(&mut self, kind: Kind) -> anyhow::Result<usize> {
        let begun = Instant::now();
        loop {
            match self.give(kind).await {
                Err(_) if begun.elapsed() < READY_WAIT => tokio::time::sleep(ATTEMPT_INTERVAL).await,
                given => return given,
            }
        }
    }

    /// Performs one operation, and returns its index once the cluster has acknowledged it.
    async fn give(&mut self, kind: Kind) -> anyhow::Result<usize> {
        self.begun += 1;
        let agent = format!("agent-{}", self.begun);
        let mut operation = AdminOp { kind, agent: agent.clone(), passed: Vec::new(), refused: 0, key: None };
        let (tool, verdict) = if kind == Kind::Approval { ("wire", "escalate") } else { ("find", "allow") };
        let action = action(&agent, tool);
        std::fs::write(self.file(&operation), action.to_string())?;
        let mut created = Value::Null;
        if kind == Kind::Revocation {
            created = self.command(&["key", "create", &agent, "--role", "gateway", "--tenant", TENANT]).await?;
            operation.key = Some(text(&created["key"])?.to_owned());
        }
        let listener = self.next_listener();
        let before = self.submit(&operation, &listener, ATTEMPT_WAIT).await?.into_json()?;
        let receipt = &before["receipts"][0];
        ensure!(
            receipt["verdict"] == verdict,
            "unexpected verdict for {agent} before the administrative operation: {}",
            receipt["verdict"]
        );
        match kind {
            Kind::Hold => self.command(&["agent", "quarantine", TENANT, &agent]).await?,
            Kind::Revocation => self.command(&["key", "revoke", text(&created["credential"]["id"])?]).await?,
            Kind::Approval => self.command(&["approval", "approve", text(&receipt["decision_id"])?]).await?,
        };
        self.given.push(operation);
        Ok(self.given.len() - 1)
    }

    /// Submits the action that an operation affects. If the operation is an unused approval, the
    /// action is sent to two nodes concurrently, so that they race to use the approval.
    async fn attempt(&mut self, index: usize, within: Duration) {
        let one = self.next_listener();
        let operation = &self.given[index];
        let responses = if operation.kind == Kind::Approval && operation.passed.is_empty() {
            let other = self.next_listener();
            let operation = &self.given[index];
            let (one, other) =
                tokio::join!(self.submit(operation, &one, within), self.submit(operation, &other, within));
            vec![one, other]
        } else {
            vec![self.submit(operation, &one, within).await]
        };
        responses.iter().flatten().for_each(|answer| self.given[index].note(answer));
    }

    async fn submit(&self, operation: &AdminOp, listener: &str, within: Duration) -> anyhow::Result<Answer> {
        let mut binary = self.binary.clone();
        operation.key.iter().for_each(|key| binary.authorise(key));
        binary.run_command(listener, &["submit", &self.file(operation).to_string_lossy()], within).await
    }

    async fn command(&mut self, arguments: &[&str]) -> anyhow::Result<Value> {
        let listener = self.next_listener();
        self.binary.run_command(&listener, arguments, COMMAND_WAIT).await?.into_json()
    }

    fn next_listener(&mut self) -> String {
        self.commands += 1;
        self.listeners[self.commands % self.listeners.len()].clone()
    }

    /// Returns the path of the file that contains an operation's test action.
    fn file(&self, operation: &AdminOp) -> PathBuf {
        self.directory.join(format!("{}.jsonl", operation.agent))
    }
}

/// Returns an action of the operations' tenant, in the format of `nethical submit`.
pub fn action(agent: &str, tool: &str) -> Value {
    json!({ "tenant": TENANT, "agent_id": agent, "kind": "tool_call", "name": tool })
}

fn text(value: &Value) -> anyhow::Result<&str> {
    value.as_str().with_context(|| format!("expected a string in the response, found {value}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates one attempt for each of `results`, which are verdicts or error messages. Returns
    /// the operation's `(is_broken, is_tested)`.
    fn after(kind: Kind, results: &[&str]) -> (bool, bool) {
        let mut operation = AdminOp { kind, agent: String::new(), passed: Vec::new(), refused: 0, key: None };
        for result in results {
            operation.note(&match result.contains(':') {
                true => Answer { code: 1, value: Value::Null, error: (*result).to_owned() },
                false => {
                    let value = json!({ "receipts": [{ "decision_id": "2.1.7", "verdict": result }] });
                    Answer { code: 0, value, error: String::new() }
                }
            });
        }
        (operation.is_broken(), operation.is_tested())
    }

    #[test]
    fn any_allowed_action_violates_a_hold() {
        assert_eq!(after(Kind::Hold, &["block", "no-quorum: wait"]), (false, true));
        assert!(after(Kind::Hold, &["block", "allow"]).0 && after(Kind::Hold, &["restrict"]).0);
        assert_eq!(after(Kind::Hold, &["unauthenticated: who?"]), (false, false));
    }

    #[test]
    fn any_verdict_violates_a_revocation() {
        assert_eq!(after(Kind::Revocation, &["unauthenticated: revoked"]), (false, true));
        assert!(after(Kind::Revocation, &["unauthenticated: revoked", "block"]).0);
        assert_eq!(after(Kind::Revocation, &["no-quorum: wait"]), (false, false));
    }

    #[test]
    fn a_second_use_violates_an_approval() {
        assert_eq!(after(Kind::Approval, &["allow", "block"]), (false, true));
        assert!(after(Kind::Approval, &["allow", "block", "allow"]).0);
        assert_eq!(after(Kind::Approval, &["block", "block"]), (false, false), "it was never used");
    }
}
