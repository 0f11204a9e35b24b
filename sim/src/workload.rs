//! Simulates clients that send requests to all nodes, and administrators who quarantine agents,
//! change limits and activate policies.
//!
//! Clients choose their own request ids. A retry goes to another node with the same id, even if the
//! outcome of the previous attempt is unknown. Occasionally, a client repeats a request for which
//! it has already received a response.

use std::time::Duration;

use rand::{Rng, RngExt};
use rand_chacha::ChaCha12Rng;

use nethical_cluster::runtime::api::Service;
use nethical_env::Clock;
use nethical_protocol::action::{Action, ActionKind, Cost};
use nethical_protocol::api::*;
use nethical_protocol::control::{AckState, ControlAck, KeyPart, LimitKind, LimitSpec, Placement, TenantSpec};
use nethical_protocol::decision::{Decision, ItemAnswer};
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::NodeId;
use nethical_protocol::settings::retention::Age;
use nethical_protocol::settings::tiers::TierAges;
use nethical_protocol::{probe, sometimes};

use crate::check::history::History;
use crate::engine::rng;
use crate::engine::trace::Field;
use crate::environment::administrator::Execute;
use crate::environment::residency_observer::DataOwner;
use crate::environment::{Fleet, RunningNode};
use crate::plan::WorkloadSpec;
use crate::plan::tenants::{CREDITS, SINGLE_TENANT, SPREAD_TENANT, USD_MICROS, cluster_bundle};

mod admin_ops;
pub(crate) mod api_keys;
pub mod approvals;
mod audit_reads;
pub(crate) mod availability;
mod erasures;
mod flood;
mod homes;
mod keys;
pub mod limits;
mod measure;
mod members;
pub(crate) mod outages;
mod quorum;
mod reservations;
mod retention;
mod sessions;

/// Maximum number of spare machines to which clients send requests.
const KNOWN_SPARES_MAX: u64 = 4;
/// One in this many actions requests a receipt (an inclusion proof).
const RECEIPT_ONE_IN: u32 = 4;
/// Minimum deadline of a call. It is extended if [`DEADLINE_ROUND_TRIPS`] round trips take longer.
const DEADLINE: Duration = Duration::from_secs(3);
/// A call's deadline is at least this multiple of the longest round-trip time between two nodes.
/// One action can need many round trips. It may be forwarded to the leader, and then wait for a
/// lease on a shared limit, which must first be recalled from another partition.
const DEADLINE_ROUND_TRIPS: u64 = 16;
/// Time after which a client stops retrying.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time after which an administrator stops retrying.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(40);
/// Tolerance when comparing expiry times. The entry timestamps of two Raft groups may each differ
/// from true time by 250 ms.
const CLOCK_ERROR: Duration = Duration::from_millis(500);

/// The state shared by all simulated clients and administrators.
#[derive(Clone)]
pub struct Workload {
    /// The nodes.
    pub fleet: Fleet,
    /// The workload specification from the plan.
    pub spec: WorkloadSpec,
    /// The requests that clients sent and the responses that they received.
    pub history: History,
    /// The issued API keys and the last acknowledged state of each.
    pub api_keys: api_keys::ApiKeyWorkload,
    /// The seed of the run.
    pub seed: u64,
}

impl Workload {
    fn now(&self) -> Duration {
        self.fleet.clock().true_time()
    }

    /// Returns the name of each tenant and its number of agents.
    pub fn agent_counts(&self) -> [(&'static str, u32); 2] {
        [(SPREAD_TENANT, self.spec.spread_agents), (SINGLE_TENANT, self.spec.single_agents)]
    }

    /// Sends actions to a node and records the responses. Returns `None` if the node is down or
    /// crashes before it responds.
    pub async fn decide(&self, client: u32, node: NodeId, actions: Vec<Action>) -> Option<Vec<ItemAnswer>> {
        let deadline =
            DEADLINE.max(Duration::from_millis(DEADLINE_ROUND_TRIPS * self.fleet.spec().round_trip_ms_max()));
        self.decide_within(client, node, actions, deadline).await
    }

    /// Like [`Workload::decide`], but with the given deadline.
    async fn decide_within(
        &self,
        client: u32,
        node: NodeId,
        actions: Vec<Action>,
        deadline: Duration,
    ) -> Option<Vec<ItemAnswer>> {
        for action in &actions {
            let attempt = self.history.record_attempt(action, self.now());
            self.fleet.invariants().record_client_request(node, &action.request_id);
            self.fleet.trace_event(
                Some(node),
                "call",
                &[
                    ("request", Field::Text(&action.request_id)),
                    ("client", Field::Number(u64::from(client))),
                    ("attempt", Field::Number(u64::from(attempt))),
                ],
            );
        }
        let running = self.fleet.node(node)?;
        let service = running.service.clone();
        let responses = running.scope.spawn(async move { service.decide(actions, deadline).await }).await.ok()?;
        for response in &responses {
            self.record_response(node, response);
        }
        Some(responses)
    }

    fn record_response(&self, node: NodeId, response: &ItemAnswer) {
        let request = ("request", Field::Text(&response.request_id));
        match &response.result {
            Ok(decision) => {
                self.history.record_decision(decision, self.now());
                let id = decision.decision_id.to_string();
                let group = DataOwner::Group(decision.decision_id.log.group);
                self.fleet.residency_observations().record(group, node, || format!("the answer with decision {id}"));
                let fields = [
                    request,
                    ("verdict", Field::Text(decision.verdict.as_str())),
                    ("id", Field::Text(&id)),
                    ("leaf", Field::Text(&decision.audit.leaf_hash)),
                    ("replayed", Field::Flag(decision.replayed)),
                ];
                self.fleet.trace_event(Some(node), "decided", &fields);
            }
            Err(problem) => {
                let fields =
                    [request, ("code", Field::Text(problem.code.as_str())), ("what", Field::Text(&problem.detail))];
                self.fleet.trace_event(Some(node), "problem", &fields);
                sometimes!(problem.code == Code::ResidencyRedirect, "a node outside of a home redirected a request");
                if problem.code.class() == Class::Refused {
                    self.history.record_refusal(&response.request_id, problem.code);
                }
                if problem.code == Code::Internal {
                    let request_id = &response.request_id;
                    self.history
                        .record_contradiction(format!("request {request_id} failed with an internal error: {problem}"));
                }
            }
        }
    }

    /// Sends actions to one node after another until every action has a final response or the
    /// client times out. Returns the decisions that made a reservation.
    pub async fn decide_with_retries(&self, client: u32, actions: Vec<Action>, rng: &mut ChaCha12Rng) -> Vec<Decision> {
        let mut pending = actions;
        let started_at = self.now();
        let mut node = self.random_node(rng);
        let mut reservations = Vec::new();
        loop {
            node = pending.first().map_or(node, |action| self.pick_resident_node(node, &action.request_id, rng));
            if let Some(responses) = self.decide(client, node, pending.clone()).await {
                let decisions = responses.iter().filter_map(|response| response.result.as_ref().ok());
                reservations.extend(decisions.filter(|decision| decision.reservation.is_some()).cloned());
                let is_final = |response: &ItemAnswer| !response.result.as_ref().is_err_and(is_retryable);
                pending = pending
                    .into_iter()
                    .zip(&responses)
                    .filter(|(_, response)| !is_final(response))
                    .map(|(action, _)| action)
                    .collect();
            }
            if pending.is_empty() || self.now().saturating_sub(started_at) > CLIENT_TIMEOUT {
                return reservations;
            }
            let pause = Duration::from_millis(rng.random_range(30..300));
            self.fleet.clock().sleep(pause).await;
            node = self.another_node(node, rng);
        }
    }

    /// Simulates one client until `until`.
    pub async fn run_client(self, number: u32, until: Duration) {
        let mut rng = rng::fork(self.seed, &format!("client {number}"));
        let mut previous: Option<Action> = None;
        let (min, max) = self.spec.pause_ms;
        while self.now() < until {
            let mut actions = self.next_actions(&mut rng);
            let repeats = rng.random_ratio(self.spec.repeat_permille.min(1_000), 1_000);
            if let Some(action) = previous.take().filter(|_| repeats) {
                actions = vec![action];
            }
            previous = actions.first().cloned();
            if repeats && rng.random_ratio(1, 8) {
                actions
                    .iter_mut()
                    .filter(|action| self.history.has_decision(&action.request_id))
                    .for_each(alter_arguments);
            }
            for decision in self.decide_with_retries(number, actions, &mut rng).await {
                self.work_and_settle(&decision, &mut rng).await;
            }
            self.fleet.clock().sleep(Duration::from_millis(rng.random_range(min..=max))).await;
        }
    }

    fn next_actions(&self, rng: &mut ChaCha12Rng) -> Vec<Action> {
        let agents = self.agent_counts();
        let (tenant, agents) = agents[rng.random_range(0..agents.len())];
        let agent = format!("agent-{}", rng.random_range(0..agents));
        let count = if rng.random_ratio(1, 3) { rng.random_range(1..=self.spec.batch_max) } else { 1 };
        (0..count).map(|_| self.random_action(tenant, &agent, rng)).collect()
    }

    /// Creates a random action with a new request id and the current time.
    pub fn random_action(&self, tenant: &str, agent: &str, rng: &mut ChaCha12Rng) -> Action {
        let issued_at_ms = self.fleet.clock().wall_ns() / 1_000_000;
        let cost = self.random_costs(tenant, rng);
        let names = [
            (ActionKind::ToolCall, "search"),
            (ActionKind::DataAccess, "orders"),
            (ActionKind::CodeExecution, "python"),
            (ActionKind::Message, "mail"),
        ];
        let is_runaway = tenant == SINGLE_TENANT && self.spec.extra_limits.is_runaway;
        let (kind, name) = names[if is_runaway { 0 } else { rng.random_range(0..names.len()) }];
        let page: u32 = if is_runaway { 0 } else { rng.random_range(0..1_000) };
        let is_suspicious = !is_runaway && rng.random_ratio(self.spec.suspicious_permille.min(1_000), 1_000);
        let is_large = !is_runaway && rng.random_ratio(self.spec.large_permille.min(1_000), 1_000);
        let args_json = match is_suspicious {
            true => format!("{{\"command\":\"rm -rf / --no-preserve-root\",\"page\":{page}}}"),
            // Use incompressible text, so that the log record spans several disk sectors.
            false if is_large => {
                let numbers: Vec<String> = (0..rng.random_range(60..400)).map(|_| rng.next_u64().to_string()).collect();
                format!("{{\"page\":{page},\"text\":\"{}\"}}", numbers.join(" "))
            }
            false => format!("{{\"page\":{page}}}"),
        };
        let has_user = tenant == SPREAD_TENANT && self.spec.shared_limits.user_budget.is_some();
        let user = if has_user { format!("customer-{}", rng.random_range(0..limits::USERS)) } else { String::new() };
        Action {
            request_id: self.fleet.homes().mark_request_id(new_request_id(issued_at_ms, rng), tenant, agent),
            user,
            client_chosen: true,
            issued_at_ms,
            tenant: tenant.to_owned(),
            agent: agent.to_owned(),
            kind,
            name: name.to_owned(),
            args_json,
            context_json: "{}".to_owned(),
            cost,
            is_critical: tenant == SINGLE_TENANT
                && self.spec.extra_limits.critical_reserve > 0
                && rng.random_ratio(1, 5),
            wants_receipt: page % RECEIPT_ONE_IN == 1,
            ..Action::default()
        }
    }

    fn random_costs(&self, tenant: &str, rng: &mut ChaCha12Rng) -> Vec<Cost> {
        let shared_limits = &self.spec.shared_limits;
        let extra_limits = &self.spec.extra_limits;
        let mut costs = Vec::new();
        if tenant == SINGLE_TENANT {
            let is_over_budget = extra_limits.over_budget_permille > 0
                && rng.random_ratio(extra_limits.over_budget_permille.min(1_000), 1_000);
            let credits = match (is_over_budget, extra_limits.is_runaway) {
                (true, _) => self.spec.daily_budget + 1,
                (_, true) => 1,
                _ => rng.random_range(1..8),
            };
            costs.push(Cost::charged(CREDITS, credits));
            costs.extend(extra_limits.cost_micros.map(|_| Cost::charged(USD_MICROS, rng.random_range(0..900))));
        } else if shared_limits.reserve_permille > 0
            && rng.random_ratio(shared_limits.reserve_permille.min(1_000), 1_000)
        {
            costs.push(reservations::random_reservation(rng));
        }
        costs
    }

    /// Creates the tenants and limits, and waits until all partitions and nodes have acknowledged
    /// them.
    pub async fn set_up(&self, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        for spec in self.spec.created_homes().filter(|spec| self.spec.homes.names().any(|name| *name == spec.name)) {
            self.create_home(spec, rng).await?;
        }
        for (tenant, placement) in [(SPREAD_TENANT, Placement::Spread), (SINGLE_TENANT, Placement::Single)] {
            let text_search = (tenant == SPREAD_TENANT && has_text_search()).then_some(true);
            let local_only = TierAges { warm: Some(Age::FOREVER), ..TierAges::default() };
            let tier_ages =
                (tenant == SINGLE_TENANT && self.spec.extra_limits.keeps_bodies_local).then_some(local_only);
            let spec = TenantSpec {
                placement: Some(placement),
                text_search,
                tier_ages,
                ..self.spec.homes.tenant_spec(tenant)
            };
            self.admin_call(rng, move |service| {
                let spec = spec.clone();
                async move {
                    service
                        .execute(PutTenant { tenant: spec.tenant.clone(), body: spec })
                        .await
                        .and_then(require_acknowledged)
                }
            })
            .await?;
        }
        if self.spec.has_webhook {
            self.put_channel(rng).await?;
        }
        if self.spec.approval_clients > 0 {
            self.put_policy(rng, None, self.policy_bundle(false)).await?;
        }
        let (rate, burst) = self.spec.agent_rate;
        let base_limits = [self.agent_rate_limit(rate, burst), self.daily_budget_limit(self.spec.daily_budget)];
        for spec in base_limits
            .into_iter()
            .chain(limits::shared_limits(&self.spec))
            .chain(limits::extra_limits(&self.spec.extra_limits))
        {
            self.put_limit(rng, spec).await?;
        }
        Ok(())
    }

    /// Creates a webhook channel that receives all events of the cluster.
    async fn put_channel(&self, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        self.admin_call(rng, |service| async move {
            let body = serde_json::json!({ "name": "all", "kind": "webhook", "url": "https://receiver.example/" });
            let body = serde_json::from_value(body).expect("it is a channel");
            service.execute(PutChannel { body }).await.and_then(|response| require_acknowledged(response.ack))
        })
        .await
    }

    /// Returns the policy bundle of this run, or its stricter variant if `strict` is set.
    fn policy_bundle(&self, strict: bool) -> String {
        cluster_bundle(&self.spec, strict)
    }

    fn agent_rate_limit(&self, rate: u64, burst: u64) -> LimitSpec {
        limit_spec(
            "pace",
            SPREAD_TENANT,
            "requests",
            LimitKind::Rate { amount: rate, period_s: 1, burst },
            KeyPart::Agent,
        )
    }

    fn daily_budget_limit(&self, cap: u64) -> LimitSpec {
        LimitSpec { reserve: self.spec.extra_limits.critical_reserve.min(cap - 1), ..base_daily_budget(cap) }
    }

    async fn put_limit(&self, rng: &mut ChaCha12Rng, spec: LimitSpec) -> Result<(), Problem> {
        self.admin_call(rng, move |service| {
            let spec = spec.clone();
            async move {
                service
                    .execute(PutLimit { query: PutLimitQuery::default(), body: (&spec).into() })
                    .await
                    .and_then(|response| require_acknowledged(response.ack))
            }
        })
        .await
    }

    /// Performs an administrative call on a random node, and retries on further random nodes while
    /// the error is retryable. Returns the last error after `ADMIN_TIMEOUT`.
    pub async fn admin_call<T, F, W>(&self, rng: &mut ChaCha12Rng, call: F) -> Result<T, Problem>
    where
        T: Send + 'static,
        F: Fn(nethical_cluster::start::service::ClusterService) -> W,
        W: Future<Output = Result<T, Problem>> + Send + 'static,
    {
        self.admin_call_with_node(rng, move |running| call(running.service.clone())).await
    }

    /// Like [`Self::admin_call`], but passes the whole node to `call` instead of only its service.
    async fn admin_call_with_node<T, F, W>(&self, rng: &mut ChaCha12Rng, call: F) -> Result<T, Problem>
    where
        T: Send + 'static,
        F: Fn(&RunningNode) -> W,
        W: Future<Output = Result<T, Problem>> + Send + 'static,
    {
        let started_at = self.now();
        loop {
            let node_down = Err(Problem::new(Code::OutcomeUnknown, "the node is down"));
            let response = match self.fleet.node(self.random_node(rng)) {
                Some(running) => running.scope.spawn(call(&running)).await.unwrap_or(node_down),
                None => node_down,
            };
            match response {
                Err(problem) if is_retryable(&problem) && self.now().saturating_sub(started_at) < ADMIN_TIMEOUT => {
                    let description = problem.to_string();
                    self.fleet.trace_event(None, "administer", &[("what", Field::Text(&description))]);
                    self.fleet.clock().sleep(Duration::from_millis(200)).await;
                }
                response => return response,
            }
        }
    }

    /// Picks a random node, which may be down or may have left the cluster.
    pub fn random_node(&self, rng: &mut ChaCha12Rng) -> NodeId {
        NodeId(rng.random_range(1..=self.known_node_count()))
    }

    /// Picks a node other than `node`, unless that is the only one.
    fn another_node(&self, node: NodeId, rng: &mut ChaCha12Rng) -> NodeId {
        let count = self.known_node_count();
        if count == 1 {
            return node;
        }
        NodeId((node.0 - 1 + rng.random_range(1..count)) % count + 1)
    }

    /// Returns how many machines clients know of. They try a few spare machines before these have joined,
    /// but not so many that they would rarely reach the cluster.
    fn known_node_count(&self) -> u64 {
        let highest_member = self.fleet.nodes().last().map_or(0, |node| node.0);
        (highest_member + KNOWN_SPARES_MAX).min(self.fleet.spec().regions.len() as u64)
    }
}

/// Returns `true` if text search is enabled for the multi-partition tenant in this run.
pub fn has_text_search() -> bool {
    probe::knob("text.every-ms", 0) > 0
}

/// Returns the name of the agent with the given number.
pub fn agent_name(number: u32) -> String {
    format!("agent-{number}")
}

fn base_daily_budget(cap: u64) -> LimitSpec {
    limit_spec("purse", SINGLE_TENANT, CREDITS, LimitKind::Budget { cap, window_s: 86_400 }, KeyPart::Tenant)
}

fn limit_spec(id: &str, tenant: &str, unit: &str, kind: LimitKind, key: KeyPart) -> LimitSpec {
    LimitSpec { unit: unit.to_owned(), key: vec![key], ..LimitSpec::new(tenant, id, kind) }
}

/// Returns a retryable error if a partition or node has not acknowledged the change yet. The caller
/// then repeats the change, which is idempotent.
fn require_acknowledged(ack: ControlAck) -> Result<(), Problem> {
    match ack.state {
        AckState::Acknowledged => Ok(()),
        AckState::Pending => {
            let detail = format!("waiting for partitions {:?} and nodes {:?}", ack.awaiting, ack.awaiting_nodes);
            Err(Problem::new(Code::NotReady, detail))
        }
    }
}

/// Changes the action's arguments but keeps its request id. The cluster must refuse the changed
/// action, because it conflicts with the original request.
fn alter_arguments(action: &mut Action) {
    action.args_json = "{\"page\":-1}".to_owned();
}

/// Returns `true` if the response is a decision, or a recent denial that the node repeated from its
/// cache.
pub fn is_served(response: &ItemAnswer) -> bool {
    match &response.result {
        Ok(_) => true,
        Err(problem) => problem.code == Code::DenialRepeated,
    }
}

/// Returns `true` if retrying the request may produce a different result.
fn is_retryable(problem: &Problem) -> bool {
    matches!(problem.code.class(), Class::Retry | Class::Unknown | Class::Redirect)
        && problem.code != Code::RequestTooOld
}

/// Creates a request id in the form of a UUIDv7, from simulated time and seeded random numbers.
fn new_request_id(issued_at_ms: u64, rng: &mut ChaCha12Rng) -> String {
    let high = rng.next_u32() & 0xfff;
    let low = rng.next_u64();
    let variant = 0x8000 | (low >> 48) & 0x3fff;
    format!(
        "{:08x}-{:04x}-7{high:03x}-{variant:04x}-{:012x}",
        issued_at_ms >> 16,
        issued_at_ms & 0xffff,
        low & 0xffff_ffff_ffff
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_look_like_uuid_version_7_and_carry_their_time() {
        let id = new_request_id(0x0123_4567_89ab, &mut rng::fork(1, "test"));
        assert_eq!(id.len(), 36);
        assert!(id.starts_with("01234567-89ab-7"), "{id}");
        assert!(matches!(id.as_bytes()[19], b'8' | b'9' | b'a' | b'b'), "{id}");
    }
}
