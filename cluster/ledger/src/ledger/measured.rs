//! Tests that measure the risk scores and memory usage of synthetic agents in a complete ledger.

use nethical_protocol::sha256::Sha256;

use nethical_protocol::action::ActionKind;
use nethical_protocol::control::{ControlUpdate, Placement, RevisionedUpdate, TenantUpdate};
use nethical_protocol::ids::{ControlRevision, KeyedId, Slot};

use super::Ledger;
use super::dry_run::minimal_decide;
use crate::agent::behaviour::tests::{SampleGenerator, benign};
use crate::command::{ActorKeys, ApplyControlV1, CommandV1, DecideV1, DetectionV1, EvaluationV1, HeaderV1, RequestKey};
use crate::outcome::{DecidedV1, OutcomeV1, RiskTier};

const START_NS: u64 = 1_767_225_600_000_000_000;
const POLICY_REV: ControlRevision = ControlRevision(2);

fn id(name: &str) -> KeyedId {
    let mut id = KeyedId::NONE;
    if !name.is_empty() {
        id.0.copy_from_slice(&Sha256::digest(name)[..16]);
    }
    id
}

/// A ledger with one tenant and a policy.
struct Fixture {
    ledger: Ledger,
    now_ns: u64,
}

impl Fixture {
    fn new() -> Self {
        let mut ledger = Ledger::new(2);
        let tenant = ControlUpdate::Tenant(TenantUpdate::new(id("airline"), Placement::Single));
        let updates = [(1, tenant), (2, ControlUpdate::Policy { digest: [0; 32] })];
        let updates = updates
            .into_iter()
            .map(|(at, update)| RevisionedUpdate { revision: ControlRevision(at), by: String::new(), update })
            .collect();
        let control = ApplyControlV1 { from_rev: ControlRevision(0), to_rev: POLICY_REV, updates };
        let command = CommandV1 { header: HeaderV1::ApplyControl(control), body: Vec::new() };
        ledger.apply(START_NS, &command);
        Self { ledger, now_ns: START_NS }
    }

    /// Returns the command for an agent's call of the tool `search`, which policy allows.
    fn command(&self, agent: &str) -> DecideV1 {
        let actor = ActorKeys { slot: Slot(0), tenant: id("airline"), agent: id(agent) };
        let version = self.ledger.agent_summary(&actor).version;
        let request = RequestKey {
            id: id(&self.ledger.leaf_count().to_string()),
            content: [1; 8],
            issued_at_ms: self.now_ns / 1_000_000,
            client_chosen: true,
        };
        let plain = minimal_decide(EvaluationV1::default(), ActionKind::ToolCall, actor, version);
        DecideV1 { request, tool: id("search"), ..plain }
    }

    fn apply(&mut self, decide: DecideV1) -> DecidedV1 {
        let command = CommandV1 { header: HeaderV1::Decide(decide), body: Vec::new() };
        match self.ledger.apply(self.now_ns, &command).outcome {
            OutcomeV1::Decided(decided) => decided,
            other => panic!("not decided: {other:?}"),
        }
    }
}

#[test]
fn benign_agents_stay_low_risk_and_rarely_anomalous_over_10_000_actions() {
    for sort in 0..4 {
        let mut fixture = Fixture::new();
        let mut generator = SampleGenerator::new(5 + sort);
        let mut odd = 0;
        for number in 0..10_000 {
            let sample = benign(&mut generator, sort, number);
            fixture.now_ns = generator.now_ns;
            let mut decide = fixture.command("agent-1");
            decide.kind = sample.kind;
            decide.tool = sample.tool;
            decide.resource = sample.resource;
            decide.request.content = number.to_le_bytes();
            // Add an occasional low-severity finding. The agent runs without human supervision, and
            // some of its actions are marked as privileged.
            let detections = if number % 40 == 0 { vec![DetectionV1 { detector: 1, severity: 200 }] } else { vec![] };
            let features = sample.features;
            let privileged = number % 3 == 0;
            let automated = true;
            decide.evaluation = EvaluationV1 { detections, features, privileged, automated, ..EvaluationV1::default() };
            let decided = fixture.apply(decide);
            assert_eq!(decided.tier, RiskTier::Low, "sort {sort}, action {number}: {decided:?}");
            odd += usize::from(!decided.findings.is_empty());
        }
        assert!(odd <= 100, "sort {sort}: {odd} of 10,000 were anomalous");
    }
}

#[test]
fn an_idle_agent_costs_less_than_a_kilobyte_in_memory_and_in_a_snapshot() {
    let with = |agents: usize| {
        let mut fixture = Fixture::new();
        for agent in 0..agents {
            for _ in 0..10 {
                let mut decide = fixture.command(&agent.to_string());
                // Omit the request id, so that deduplication records are not counted in the agent's
                // size.
                decide.request.id = KeyedId::NONE;
                fixture.apply(decide);
                fixture.now_ns += 1_000_000;
            }
        }
        assert_eq!(fixture.ledger.dedup_record_count(), 0);
        fixture.ledger.to_bytes().expect("a small ledger").len()
    };
    let few = with(10);
    let many = with(110);
    let in_snapshot = (many - few) / 100;
    let in_memory = size_of::<crate::agent::AgentKey>() + size_of::<crate::agent::AgentEntry>();
    println!("an idle agent: {in_memory} B in memory, {in_snapshot} B in a snapshot");
    assert!(in_snapshot <= 1_024 && in_memory <= 1_024);
}
