//! Gives orders during a run, and tries to get around them.
//!
//! An order is a hold on an agent, the revocation of a key, or an approval. Once it is acknowledged,
//! its action is submitted again and again, at all nodes in turns. Each action was first seen to be
//! allowed or escalated, so a refusal is the order's doing.
//!
//! Orders have a tenant of their own, and change nothing for the load.
#![allow(clippy::disallowed_methods, reason = "the outermost layer of a tool that starts processes")]

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde::Serialize;
use serde_json::{Value, json};

use crate::binary::{Answer, Binary};
use crate::fleet::{COMMAND_WAIT, Fleet, READY_WAIT};

/// Tenant of all orders.
const TENANT: &str = "orders";
/// Its policy, which asks a person before each use of one tool.
const POLICY: &str = r#"@id("ask") @verdict("escalate") forbid(principal, action, resource == Tool::"wire");"#;
/// Maximum number of orders that are spread over a run. Each is tried once more at its end.
const ORDERS_MAX: u32 = 300;
/// Least interval between two orders.
const ORDER_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two attempts. Each starts a process, and takes time from the nodes.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for an attempt during faults. Its node may be frozen.
const ATTEMPT_WAIT: Duration = Duration::from_secs(3);

/// The kinds of orders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// An agent is quarantined.
    Hold,
    /// A key is revoked.
    Revocation,
    /// An escalated action is approved for one use.
    Approval,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 3] = [Kind::Hold, Kind::Revocation, Kind::Approval];

    /// Returns what the cluster promises.
    pub fn promise(self) -> &'static str {
        match self {
            Kind::Hold => "an agent on hold is never allowed",
            Kind::Revocation => "a revoked key never works again",
            Kind::Approval => "an approval is used at most once",
        }
    }

    /// Returns the number of attempts that may pass after the order.
    fn passes_max(self) -> u64 {
        u64::from(self == Kind::Approval)
    }
}

/// An acknowledged order, and the results of the attempts since.
#[derive(Debug, Clone, Serialize)]
pub struct AdminOp {
    /// Its kind.
    pub kind: Kind,
    /// Its agent, which no other order has.
    pub agent: String,
    /// Ids of the decisions that let an attempt pass.
    pub passed: Vec<String>,
    /// Number of attempts that were refused.
    pub refused: u64,
    /// The revoked key.
    #[serde(skip)]
    pub key: Option<String>,
}

impl AdminOp {
    /// Returns true if more attempts have passed than the order permits.
    pub fn is_broken(&self) -> bool {
        self.passed.len() as u64 > self.kind.passes_max()
    }

    /// Returns true if an attempt was refused that would have broken the order.
    pub fn is_tested(&self) -> bool {
        self.refused > 0 && self.passed.len() as u64 == self.kind.passes_max()
    }

    /// Notes the answer of `nethical submit`. A failure for another reason says nothing.
    fn note(&mut self, Answer { value, why, .. }: &Answer) {
        let receipt = &value["receipts"][0];
        let is_allowed = matches!(receipt["verdict"].as_str(), Some("allow" | "restrict"));
        match receipt["decision_id"].as_str() {
            // A key has worked, whatever the verdict.
            Some(id) if is_allowed || self.kind == Kind::Revocation => self.passed.push(id.to_owned()),
            Some(_) => self.refused += 1,
            None => self.refused += u64::from(self.kind == Kind::Revocation && why.contains("unauthenticated")),
        }
    }
}

/// The operator who gives the orders, and the agents who try to get around them.
pub struct AdminOps {
    binary: Binary,
    directory: PathBuf,
    /// HTTP listeners of all nodes, when they were last looked up.
    listeners: Vec<String>,
    /// Number of commands so far. It selects the next listener.
    commands: usize,
    /// Number of orders that were begun. One that is not acknowledged is forgotten.
    begun: usize,
    interval: Duration,
    given: Vec<AdminOp>,
}

impl AdminOps {
    /// Creates the tenant, and gives one order of each kind. Later ones are spread over `length`.
    pub async fn begin(fleet: &mut Fleet, directory: &Path, length: Duration) -> anyhow::Result<Self> {
        let asked = fleet.other_than(None)?;
        let directory = directory.join("orders");
        let policy = directory.join("policy.cedar");
        std::fs::create_dir(&directory)?;
        std::fs::write(&policy, POLICY)?;
        fleet.change_rules(asked, &["tenant", "put", TENANT, "--home", fleet.plan().regions.names()[0]]).await?;
        let put = ["policy", "put", &policy.to_string_lossy(), "--tenant", TENANT, "--activate"];
        fleet.change_rules(asked, &put).await?;
        let binary = fleet.binary().clone();
        let listeners = Vec::new();
        let interval = ORDER_INTERVAL.max(length / ORDERS_MAX);
        let mut orders = Self { binary, directory, listeners, commands: 0, begun: 0, interval, given: Vec::new() };
        orders.give_each(fleet.listeners()).await?;
        Ok(orders)
    }

    /// Gives one order of each kind at these listeners. Returns the index of the approval, which is
    /// not used yet.
    pub async fn give_each(&mut self, listeners: Vec<String>) -> anyhow::Result<usize> {
        self.listeners = listeners;
        self.insist(Kind::Hold).await?;
        self.insist(Kind::Revocation).await?;
        self.insist(Kind::Approval).await
    }

    /// Submits the action of an approval.
    pub async fn use_approval(&mut self, index: usize) {
        self.attempt(index, COMMAND_WAIT).await;
    }

    /// Waits for up to [`READY_WAIT`] until an agent without an order is allowed to act.
    pub async fn wait_until_allowed(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        let file = self.directory.join("free.jsonl");
        std::fs::write(&file, action("free", "find").to_string())?;
        loop {
            let answer = self.command(&["submit", &file.to_string_lossy()]).await;
            if answer.as_ref().is_ok_and(|answer| answer["receipts"][0]["verdict"] == "allow") {
                return Ok(());
            }
            ensure!(begun.elapsed() < READY_WAIT, "no action is allowed: {answer:?}");
            tokio::time::sleep(ATTEMPT_INTERVAL).await;
        }
    }

    /// Gives and tries orders at these listeners until `work` is done.
    pub async fn during<T>(&mut self, listeners: Vec<String>, work: impl Future<Output = T>) -> T {
        self.listeners = listeners;
        tokio::select! {
            done = work => done,
            never = self.keep_going() => match never {},
        }
    }

    /// Tries each order once more, and returns all.
    pub async fn finish(mut self, listeners: Vec<String>) -> Vec<AdminOp> {
        self.listeners = listeners;
        for index in 0..self.given.len() {
            self.attempt(index, COMMAND_WAIT).await;
        }
        self.given
    }

    /// Returns all orders without trying them again.
    pub fn abandon(self) -> Vec<AdminOp> {
        self.given
    }

    async fn keep_going(&mut self) -> Infallible {
        let mut last_order = Instant::now();
        let mut turn = 0;
        loop {
            if last_order.elapsed() >= self.interval {
                // Faults let orders fail, and then nothing was promised.
                if let Ok(index) = self.give(Kind::ALL[self.begun % Kind::ALL.len()]).await {
                    self.attempt(index, ATTEMPT_WAIT).await;
                }
                last_order = Instant::now();
            }
            // The newest orders are those that a fault may undo.
            turn = (turn + 1) % self.given.len().min(2 * Kind::ALL.len());
            self.attempt(self.given.len() - 1 - turn, ATTEMPT_WAIT).await;
            tokio::time::sleep(ATTEMPT_INTERVAL).await;
        }
    }

    /// Gives orders of a kind until one is acknowledged, for up to [`READY_WAIT`]. Returns its index.
    async fn insist(&mut self, kind: Kind) -> anyhow::Result<usize> {
        let begun = Instant::now();
        loop {
            match self.give(kind).await {
                Err(_) if begun.elapsed() < READY_WAIT => tokio::time::sleep(ATTEMPT_INTERVAL).await,
                given => return given,
            }
        }
    }

    /// Gives an order. Returns its index once it is acknowledged.
    async fn give(&mut self, kind: Kind) -> anyhow::Result<usize> {
        self.begun += 1;
        let agent = format!("agent-{}", self.begun);
        let mut order = AdminOp { kind, agent: agent.clone(), passed: Vec::new(), refused: 0, key: None };
        let (tool, verdict) = if kind == Kind::Approval { ("wire", "escalate") } else { ("find", "allow") };
        let mut action = action(&agent, tool);
        std::fs::write(self.file(&order), action.to_string())?;
        let mut created = Value::Null;
        if kind == Kind::Revocation {
            created = self.command(&["key", "create", &agent, "--role", "gateway", "--tenant", TENANT]).await?;
            order.key = Some(text(&created["key"])?.to_owned());
        }
        let listener = self.next_listener();
        let before = self.submit(&order, &listener, ATTEMPT_WAIT).await?.into_json()?;
        let receipt = &before["receipts"][0];
        ensure!(receipt["verdict"] == verdict, "before its order, {agent} got {}", receipt["verdict"]);
        match kind {
            Kind::Hold => self.command(&["agent", "quarantine", TENANT, &agent]).await?,
            Kind::Revocation => self.command(&["key", "revoke", text(&created["credential"]["id"])?]).await?,
            Kind::Approval => {
                action["approval"] = receipt["decision_id"].clone();
                std::fs::write(self.file(&order), action.to_string())?;
                self.command(&["approval", "approve", text(&action["approval"])?]).await?
            }
        };
        self.given.push(order);
        Ok(self.given.len() - 1)
    }

    /// Submits the action of an order. Two nodes race for an approval that is not used yet.
    async fn attempt(&mut self, index: usize, within: Duration) {
        let one = self.next_listener();
        let order = &self.given[index];
        let answers = if order.kind == Kind::Approval && order.passed.is_empty() {
            let other = self.next_listener();
            let order = &self.given[index];
            let (one, other) = tokio::join!(self.submit(order, &one, within), self.submit(order, &other, within));
            vec![one, other]
        } else {
            vec![self.submit(order, &one, within).await]
        };
        answers.iter().flatten().for_each(|answer| self.given[index].note(answer));
    }

    async fn submit(&self, order: &AdminOp, listener: &str, within: Duration) -> anyhow::Result<Answer> {
        let mut binary = self.binary.clone();
        order.key.iter().for_each(|key| binary.authorise(key));
        binary.run_command(listener, &["submit", &self.file(order).to_string_lossy()], within).await
    }

    async fn command(&mut self, arguments: &[&str]) -> anyhow::Result<Value> {
        let listener = self.next_listener();
        self.binary.run_command(&listener, arguments, COMMAND_WAIT).await?.into_json()
    }

    fn next_listener(&mut self) -> String {
        self.commands += 1;
        self.listeners[self.commands % self.listeners.len()].clone()
    }

    /// Returns the path of the file with an order's action.
    fn file(&self, order: &AdminOp) -> PathBuf {
        self.directory.join(format!("{}.jsonl", order.agent))
    }
}

fn action(agent: &str, tool: &str) -> Value {
    json!({ "tenant": TENANT, "agent_id": agent, "kind": "tool_call", "name": tool })
}

fn text(value: &Value) -> anyhow::Result<&str> {
    value.as_str().with_context(|| format!("an answer has {value} in the place of a text"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether an order is broken and whether it is tested after these verdicts or failures.
    fn after(kind: Kind, results: &[&str]) -> (bool, bool) {
        let mut order = AdminOp { kind, agent: String::new(), passed: Vec::new(), refused: 0, key: None };
        for result in results {
            order.note(&match result.contains(':') {
                true => Answer { code: 1, value: Value::Null, why: (*result).to_owned() },
                false => {
                    let value = json!({ "receipts": [{ "decision_id": "2.1.7", "verdict": result }] });
                    Answer { code: 0, value, why: String::new() }
                }
            });
        }
        (order.is_broken(), order.is_tested())
    }

    #[test]
    fn a_hold_is_broken_by_any_action_that_may_go_ahead() {
        assert_eq!(after(Kind::Hold, &["block", "no-quorum: wait"]), (false, true));
        assert!(after(Kind::Hold, &["block", "allow"]).0 && after(Kind::Hold, &["restrict"]).0);
        assert_eq!(after(Kind::Hold, &["unauthenticated: who?"]), (false, false));
    }

    #[test]
    fn a_revocation_is_broken_by_any_verdict() {
        assert_eq!(after(Kind::Revocation, &["unauthenticated: revoked"]), (false, true));
        assert!(after(Kind::Revocation, &["unauthenticated: revoked", "block"]).0);
        assert_eq!(after(Kind::Revocation, &["no-quorum: wait"]), (false, false));
    }

    #[test]
    fn an_approval_is_broken_by_its_second_use() {
        assert_eq!(after(Kind::Approval, &["allow", "block"]), (false, true));
        assert!(after(Kind::Approval, &["allow", "block", "allow"]).0);
        assert_eq!(after(Kind::Approval, &["block", "block"]), (false, false), "it was never used");
    }
}
