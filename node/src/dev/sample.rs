//! `nethical dev --sample`: runs the simulated agents in `config/sample.toml` against a cluster.
//!
//! A *task* is a sequence of actions, and a *session* is one run of a task. Each agent repeats each
//! of its tasks in a separate loop. A session ends at its first blocked action, and waits if an
//! action needs approval. An agent therefore has at most one pending approval per task.
//!
//! Each tenant is set up only once, so that manual changes survive a restart. Errors never stop the
//! cluster. A call that keeps failing is abandoned, and only the first such failure is reported.
#![allow(clippy::disallowed_methods, reason = "a client of the cluster; there is no node in this process")]

use std::cell::Cell;
use std::collections::BTreeMap;
use std::f64::consts::TAU;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::future::join_all;

use nethical_cli::connect::http::AdminClient;
use nethical_cli::connect::sender::TargetArgs;
use nethical_cli::output;
use nethical_client::Client;
use nethical_protocol::action::Action;
use nethical_protocol::action::price::{INPUT, OUTPUT};
use nethical_protocol::api::{
    ActivateQuery, AgentHoldRequest, AnswerRequest, ApprovalQuery, ChangePrices, DenyAction, GetApproval, LimitRequest,
    ListApprovals, ListLimits, ListPrices, Operation, PriceChange, PutLimit, PutLimitQuery, PutPolicy, PutTenant,
    QuarantineAgent, TenantQuery,
};
use nethical_protocol::control::TenantSpec;
use nethical_protocol::decision::{ActionOutcome, ApprovalState, Decision};
use nethical_protocol::ids::DecisionId;

use super::{DevCluster, NodeLayout};

mod fleet;
mod history;

use fleet::{BUDGET_ID, Fleet, Task, Tenant};
pub use history::HISTORY_S;

/// At startup, each agent runs this many seconds' worth of sessions in one burst. A task whose
/// period is longer than this is called *rare*.
const BURST_S: u64 = 60;
/// Mean delay before the first session of a rare task, in seconds. Some rare tasks violate the
/// policy, and an agent's risk score depends on the fraction of its actions that are violations.
/// The delay keeps that fraction low by letting the agent's ordinary work run first.
const RARE_START_S: f64 = 8.0;
/// Mean time between the steps of a session, in seconds.
const STEP_S: f64 = 0.8;
/// Sine waves that vary the agents' pace, as pairs of period in seconds and amplitude.
const WAVES: [(f64, f64); 2] = [(170.0, 0.25), (1_300.0, 0.35)];
/// Maximum number of attempts for an administrative call, and the delay between attempts.
const ATTEMPTS_MAX: usize = 15;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often, and how many times, an agent polls its approval. Polling lasts slightly longer than
/// the approval's lifetime of one hour.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLLS_MAX: usize = 2_000;
/// The operator name that the sample uses when it quarantines an agent or denies an approval.
const OPERATOR: &str = "sample";

/// The simulated agents, together with their clients for a cluster.
pub struct Sample {
    fleet: Fleet,
    client: Client,
    /// The region of each node, and an admin client for the node.
    nodes: Vec<(String, AdminClient)>,
    /// The tenants that are set up, each with whether this run created it.
    ready_tenants: BTreeMap<String, bool>,
    started: Instant,
    has_reported_error: Cell<bool>,
}

impl Sample {
    /// Sets up the sample's tenants. If the cluster started in the past, also records their history
    /// and advances the clock to the present.
    pub async fn prepare(cluster: &DevCluster) -> anyhow::Result<Self> {
        let mut sample = Self::connect(cluster).await?;
        sample.set_missing_prices().await;
        let tenants = sample.fleet.tenants.iter().zip(sample.nodes.iter().cycle());
        let ready = join_all(tenants.map(|(tenant, (home, _))| sample.prepare_tenant(tenant, home))).await;
        sample.ready_tenants = ready.into_iter().flatten().collect();
        if cluster.started_in_past {
            sample.record_history(cluster.data_dir()).await?;
        }
        Ok(sample)
    }

    /// Creates clients for the cluster's current nodes, without sending any requests.
    async fn connect(cluster: &DevCluster) -> anyhow::Result<Self> {
        let token = Some(cluster.token()?);
        let mut nodes = Vec::new();
        for layout in cluster.layouts() {
            nodes.push((layout.region.clone(), layout.admin(token.clone())?));
        }
        let endpoint = cluster.layouts().map(NodeLayout::url).collect();
        let target = TargetArgs { endpoint, protocol: None, ca: cluster.ca_path(), token, batch: 1 };
        let client = target.clients().await?.pop().context("the cluster has no node")?;
        Ok(Self {
            fleet: Fleet::built_in()?,
            client,
            nodes,
            ready_tenants: BTreeMap::new(),
            started: Instant::now(),
            has_reported_error: Cell::new(false),
        })
    }

    /// Runs the simulated agents until the future is cancelled. Returns only if no tenant could be
    /// set up.
    pub async fn run(&self) {
        let names: Vec<&str> = self.fleet.tenants.iter().map(|tenant| tenant.name.as_str()).collect();
        output::eprint_line(&format!("running sample agents in the tenants {}", names.join(", ")));
        join_all(self.fleet.tenants.iter().map(|tenant| self.run_tenant(tenant))).await;
    }

    /// Sets the prices of the sample's models that have none. Returns `None` if a call failed.
    async fn set_missing_prices(&self) -> Option<()> {
        let known_prices = self.call(ListPrices { query: Default::default() }).await?.prices;
        let mut missing_prices = self.fleet.prices.clone();
        missing_prices.retain(|model, _| !known_prices.contains_key(model));
        if !missing_prices.is_empty() {
            self.call(ChangePrices { body: PriceChange { set: missing_prices, remove: Vec::new() } }).await?;
        }
        Some(())
    }

    /// Returns the tenant's name and whether it was created, or `None` if it could not be set up.
    async fn prepare_tenant(&self, tenant: &Tenant, home: &str) -> Option<(String, bool)> {
        // The budget is created last, so a tenant that has a budget is fully set up.
        let limits = self.call(ListLimits { query: TenantQuery::default() }).await?;
        let is_new = !limits.iter().any(|limit| limit.tenant == tenant.name && limit.id == BUDGET_ID);
        if is_new {
            self.create_tenant(tenant, home).await?;
        } else {
            self.deny_abandoned_approvals(tenant).await;
        }
        Some((tenant.name.clone(), is_new))
    }

    /// Runs the tasks of all of a tenant's agents. Returns `None` at once if the tenant is not set
    /// up.
    async fn run_tenant(&self, tenant: &Tenant) -> Option<()> {
        let is_new = *self.ready_tenants.get(&tenant.name)?;
        let mut loops = Vec::new();
        for task in &tenant.tasks {
            let is_periodic = task.every_s.is_some();
            // A task with only `per_day` runs in the history, and not here.
            let runs_once_now = is_new && task.per_day.is_none();
            if !is_periodic && !runs_once_now {
                continue;
            }
            for agent in &task.agents {
                loops.push(self.run_task(tenant, agent, task));
            }
        }
        join_all(loops).await;
        Some(())
    }

    /// Creates a tenant in `home`, with its policy and limits. Returns `None` if a call failed.
    async fn create_tenant(&self, tenant: &Tenant, home: &str) -> Option<()> {
        let name = &tenant.name;
        let body = TenantSpec { home: Some(home.to_owned()), ..TenantSpec::new(name.as_str()) };
        self.call(PutTenant { tenant: name.clone(), body }).await?;
        let query = ActivateQuery { tenant: Some(name.clone()), force: true };
        self.call(PutPolicy { query, body: tenant.policy.clone() }).await?;
        for limit in tenant.limits() {
            self.call(PutLimit { query: PutLimitQuery::default(), body: LimitRequest::from(&limit) }).await?;
        }
        Some(())
    }

    /// Denies the approvals that are still pending from an earlier run, because no agent is waiting
    /// for them any more.
    async fn deny_abandoned_approvals(&self, tenant: &Tenant) -> Option<()> {
        let tenant = Some(tenant.name.clone());
        let state = Some(ApprovalState::Pending);
        let query = ApprovalQuery { tenant, state, ..ApprovalQuery::default() };
        for approval in self.call(ListApprovals { query }).await?.approvals {
            let body = AnswerRequest { approver: OPERATOR.to_owned(), reason: "the agent was restarted".to_owned() };
            self.call(DenyAction { decision_id: approval.id, body }).await;
        }
        Some(())
    }

    /// Runs a task as `agent`, repeatedly if the task has a period and otherwise once.
    async fn run_task(&self, tenant: &Tenant, agent: &str, task: &Task) {
        // A frequent task starts with a burst. A rare or one-off task has none, and starts after a
        // delay.
        let burst_sessions = task.every_s.and_then(|every_s| BURST_S.checked_div(every_s)).unwrap_or(0);
        for _ in 0..burst_sessions {
            self.run_session(tenant, agent, task, 0.0).await;
        }
        if burst_sessions == 0 {
            self.pause(RARE_START_S).await;
            self.run_session(tenant, agent, task, STEP_S).await;
        }

        if let Some(reason) = &task.quarantine {
            let body = AgentHoldRequest { reason: reason.clone(), by: OPERATOR.to_owned(), ..Default::default() };
            self.call(QuarantineAgent { tenant: tenant.name.clone(), agent: agent.to_owned(), body }).await;
        }

        let Some(every_s) = task.every_s else { return };
        loop {
            self.pause(every_s as f64).await;
            self.run_session(tenant, agent, task, STEP_S).await;
        }
    }

    /// Runs the steps of a task about `step_s` seconds apart. Stops and returns `None` at the first
    /// step that is not allowed or fails.
    async fn run_session(&self, tenant: &Tenant, agent: &str, task: &Task, step_s: f64) -> Option<()> {
        // This five-digit number selects the values of the session's placeholders.
        let number = 10_000 + random_below(90_000) as usize;
        let actions = self.ok_or_report(self.fleet.session(tenant, agent, task, number))?;
        for (step, action) in task.steps.iter().zip(actions) {
            let decision_id = self.authorize(action).await?;
            self.pause(step_s).await;
            if let Some((input, output_max)) = step.tokens {
                // The model uses 40 to 100 % of the reserved output tokens.
                let output = output_max * (40 + random_below(61)) / 100;
                let used = ActionOutcome::Used(vec![(INPUT.to_owned(), input), (OUTPUT.to_owned(), output)]);
                self.ok_or_report(self.client.settle(decision_id, used).await.context(
                    "reporting the actual usage of a \
                    model call",
                ))?;
            }
        }
        Some(())
    }

    /// Requests a decision, and waits for human approval if the action is escalated. Returns the id
    /// of the allowing decision, or `None` if the action is not allowed.
    async fn authorize(&self, action: Action) -> Option<DecisionId> {
        let mut decision = self.decide(action.clone()).await?;
        if !decision.allowed {
            let approval = decision.approval?.id;
            if !self.wait_for_approval(approval).await {
                return None;
            }
            decision = self.decide(action).await?;
        }
        decision.allowed.then_some(decision.decision_id)
    }

    /// Waits until an approval is no longer pending. Returns `true` if it was approved.
    async fn wait_for_approval(&self, decision_id: DecisionId) -> bool {
        for _ in 0..POLLS_MAX {
            tokio::time::sleep(POLL_INTERVAL).await;
            match self.call(GetApproval { decision_id }).await {
                Some(approval) if approval.state != ApprovalState::Pending => {
                    return approval.state == ApprovalState::Approved;
                }
                Some(_) | None => {}
            }
        }
        false
    }

    /// Requests a decision for an action. The SDK retries failed requests on the other nodes.
    async fn decide(&self, action: Action) -> Option<Decision> {
        let answer = Box::pin(self.client.decide(vec![action])).await.pop()?;
        self.ok_or_report(answer.result.context("requesting a decision"))
    }

    /// Calls an operation, retrying on each node in turn. The operation must be safe to repeat.
    /// Returns `None` if all attempts fail.
    async fn call<O: Operation>(&self, operation: O) -> Option<O::Response> {
        let mut failure = anyhow::anyhow!("the cluster has no node");
        for (_, admin) in self.nodes.iter().cycle().take(ATTEMPTS_MAX) {
            match Box::pin(admin.prepare(&operation).probe().json::<O::Response>()).await {
                Ok(response) => return Some(response),
                Err(error) => failure = error,
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.ok_or_report(Err(failure.context(O::ROUTE.name)))
    }

    /// Converts `result` to an `Option`. Only the first error of the whole run is printed.
    fn ok_or_report<T>(&self, result: anyhow::Result<T>) -> Option<T> {
        if let Err(error) = &result
            && !self.has_reported_error.replace(true)
        {
            output::eprint_line(&format!(
                "a sample agent failed: {error:#}\nThe sample agents keep running. Further \
                failures are not reported."
            ));
        }
        result.ok()
    }

    /// Sleeps for about `mean_s` seconds, varied by random jitter and by [`WAVES`].
    async fn pause(&self, mean_s: f64) {
        let now_s = self.started.elapsed().as_secs_f64();
        let pace_change: f64 =
            WAVES.iter().map(|(period_s, amplitude)| amplitude * (TAU * now_s / period_s).sin()).sum();
        let jitter = 0.5 + random_below(1_000) as f64 / 1_000.0;
        tokio::time::sleep(Duration::from_secs_f64(mean_s * jitter / (1.0 + pace_change))).await;
    }
}

/// Returns a random number below `end`. The randomness comes from the hash keys, which differ for
/// each new `RandomState`. The result is not cryptographically secure.
fn random_below(end: u64) -> u64 {
    RandomState::new().hash_one(end) % end
}
