//! Reads the sample fleet in `config/sample.toml`, and turns the steps of its tasks into actions.
//! That file explains the fields.

use std::collections::BTreeMap;

use anyhow::Context;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use nethical_client::action::from_line;
use nethical_protocol::action::price::{INPUT, OUTPUT, Price};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::control::{CalendarWindow, KeyPart, LimitKind, LimitSpec};

const SAMPLE: &str = include_str!("../../../../config/sample.toml");
/// Id of each tenant's monthly budget.
pub const BUDGET: &str = "model-budget";
/// Time for a model call to be settled.
const RESERVATION_TTL_S: u64 = 120;

/// The whole file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fleet {
    /// Prices by the name of the model.
    pub prices: BTreeMap<String, Price>,
    /// The values of each placeholder.
    words: BTreeMap<String, Vec<String>>,
    /// The tenants.
    #[serde(rename = "tenant")]
    pub tenants: Vec<Tenant>,
}

/// A tenant with its rules and the work of its agents.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tenant {
    /// Its name.
    pub name: String,
    /// Its own Cedar bundle.
    pub policy: String,
    budget_usd: u64,
    rates: Vec<Rate>,
    /// What its agents do.
    #[serde(rename = "task")]
    pub tasks: Vec<Task>,
}

/// A rate limit with a counter for each agent.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rate {
    id: String,
    /// The agent that it binds; empty for all.
    #[serde(default)]
    agent: String,
    per_minute: u64,
}

/// The actions of one session.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Task {
    /// The agents that do it, each by itself.
    pub agents: Vec<String>,
    session: String,
    /// Mean time between two sessions of an agent. `None` for one session, in a new tenant.
    pub every_s: Option<u64>,
    /// Working directory of a coding agent.
    cwd: Option<String>,
    /// Reason for which the agent is quarantined after its only session.
    pub quarantine: Option<String>,
    /// The actions, in order.
    pub steps: Vec<Step>,
}

/// One action, with placeholders.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    #[serde(default)]
    kind: ActionKind,
    name: String,
    args: Map<String, Value>,
    /// Input tokens of a model call, and its most output tokens.
    pub tokens: Option<(u64, u64)>,
}

impl Fleet {
    /// Reads the fleet that is built in.
    pub fn built_in() -> anyhow::Result<Self> {
        toml::from_str(SAMPLE).context("reading the sample fleet")
    }

    /// Returns the actions of an agent's session, one for each step, without request ids. `number`
    /// chooses the values of all placeholders.
    pub fn session(&self, tenant: &Tenant, agent: &str, task: &Task, number: usize) -> anyhow::Result<Vec<Action>> {
        let mut actions = Vec::new();
        for step in &task.steps {
            let mut request = json!({
                "tenant": tenant.name, "agent_id": agent, "session": task.session,
                "kind": step.kind, "name": step.name, "args": step.args,
            });
            if let Some(cwd) = &task.cwd {
                request["resource"] = json!({ "type": "cwd", "id": cwd });
            }
            if let Some((input, output)) = step.tokens {
                let reserved = |tokens: u64| json!({ "reserve": tokens, "ttl_s": RESERVATION_TTL_S });
                request["cost"] = json!({ INPUT: reserved(input), OUTPUT: reserved(output) });
            }
            let line = self.filled(&request.to_string(), number);
            actions.push(from_line(&line).with_context(|| format!("step {} of {}", step.name, task.session))?);
        }
        Ok(actions)
    }

    fn filled(&self, text: &str, number: usize) -> String {
        let mut text = text.replace("{n}", &number.to_string());
        for (name, values) in self.words.iter().filter(|(_, values)| !values.is_empty()) {
            text = text.replace(&format!("{{{name}}}"), &values[number % values.len()]);
        }
        text
    }
}

impl Tenant {
    /// Returns its limits. The budget is the last one.
    pub fn limits(&self) -> Vec<LimitSpec> {
        let of_rate = |rate: &Rate| {
            let kind = LimitKind::Rate { amount: rate.per_minute, period_s: 60, burst: rate.per_minute.div_ceil(2) };
            let limit = LimitSpec::new(self.name.as_str(), rate.id.as_str(), kind);
            LimitSpec { key: vec![KeyPart::Agent], agent: rate.agent.clone(), ..limit }
        };
        let kind = LimitKind::Calendar { cap: self.budget_usd * 1_000_000, window: CalendarWindow::Month };
        let budget = LimitSpec::new(self.name.as_str(), BUDGET, kind);
        let budget = LimitSpec { unit: "usd_micros".to_owned(), key: vec![KeyPart::Tenant], ..budget };
        self.rates.iter().map(of_rate).chain([budget]).collect()
    }
}

#[cfg(test)]
mod tests {
    use nethical_analysis::detect::Detectors;
    use nethical_cli::load::actions::stamp;
    use nethical_policy::Bundle;
    use nethical_policy::offline::OfflineSession;

    use super::*;
    use crate::dev::sample::BURST_S;

    const DEFAULT_POLICY: &str = include_str!("../../../../config/policies/default.cedar");

    /// Returns sessions of a task that together have every value of every placeholder.
    fn sessions(fleet: &Fleet, tenant: &Tenant, task: &Task) -> Vec<Vec<Action>> {
        let count = fleet.words.values().map(Vec::len).max().expect("there are words");
        let session = |number: usize| fleet.session(tenant, &task.agents[0], task, number).expect("valid requests");
        (10_000..10_000 + count).map(session).collect()
    }

    #[test]
    fn every_step_is_a_valid_request() {
        let fleet = Fleet::built_in().expect("it parses");
        for tenant in &fleet.tenants {
            for task in &tenant.tasks {
                assert!(task.every_s != Some(0), "{}", task.session);
                assert!(task.every_s.is_none() || task.quarantine.is_none(), "{}", task.session);
                for mut action in sessions(&fleet, tenant, task).concat() {
                    stamp(&mut action);
                    action.check_bounds().expect("within bounds");
                    let is_priced = fleet.prices.contains_key(&action.name) && !action.cost.is_empty();
                    assert_eq!(is_priced, action.kind == ActionKind::ModelCall, "{action:?}");
                    let texts = format!("{} {}", action.session, action.args_json);
                    let is_unfilled = texts.split('{').skip(1).any(|rest| rest.starts_with(char::is_alphabetic));
                    assert!(!is_unfilled, "an unknown placeholder: {texts}");
                }
            }
        }
    }

    /// A frequent task that policy refuses would make its agent risky, or leave it waiting.
    #[test]
    fn policy_allows_the_frequent_tasks_and_refuses_some_others() {
        let fleet = Fleet::built_in().expect("it parses");
        let detectors = Detectors::new();
        for tenant in &fleet.tenants {
            let both = Bundle::parse(&format!("{DEFAULT_POLICY}\n{}", tenant.policy)).expect("a bundle");
            let mut refusals = 0;
            for task in &tenant.tasks {
                let is_frequent = task.every_s.is_some_and(|every_s| every_s <= BURST_S);
                for actions in sessions(&fleet, tenant, task) {
                    let mut session = OfflineSession::default();
                    for action in &actions {
                        let evaluated = session.judge(&detectors, &both, action);
                        let is_allowed = evaluated.evaluation.verdict.0.is_allowed();
                        assert!(is_allowed || !is_frequent, "{action:?}: {:?}", evaluated.reasons);
                        refusals += usize::from(!is_allowed);
                    }
                }
            }
            assert!(refusals > 0, "nothing of {} is refused", tenant.name);
        }
    }
}
