//! Measures whole evaluations, from detectors to ledger, with actions of a real agent and generated
//! ones: risk, findings, and memory of an idle agent.

use sha2::{Digest, Sha256};

use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::control::{ControlFact, Placement, RevisedFact, TenantFact};
use nethical_protocol::ids::{ControlRevision, KeyedId, Slot};

mod together;

use super::Ledger;
use crate::agent::behaviour::tests::{Maker, benign};
use crate::command::{
    ActorKeys, ApplyControlV1, CommandV1, DecideV1, DetectionV1, EvaluationV1, HeaderV1, RequestKey, ReviewV1,
};
use crate::detect::Detectors;
use crate::outcome::{DecidedV1, OutcomeV1, RiskTier};
use crate::policy::measured::recorded;
use crate::policy::{AgentFacts, Bundle, default_bundle_text, evaluate_action};

const START_NS: u64 = 1_767_225_600_000_000_000;
const POLICY_REV: ControlRevision = ControlRevision(2);

fn id(name: &str) -> KeyedId {
    let mut id = KeyedId::NONE;
    if !name.is_empty() {
        id.0.copy_from_slice(&Sha256::digest(name)[..16]);
    }
    id
}

/// A ledger with one tenant and a policy, and the tools of an actor.
struct Whole {
    ledger: Ledger,
    now_ns: u64,
    detectors: Detectors,
    bundle: Bundle,
}

impl Whole {
    fn new() -> Self {
        let bundle = Bundle::parse(default_bundle_text()).expect("the default bundle");
        let mut ledger = Ledger::new(2);
        let tenant = ControlFact::Tenant(TenantFact { tenant: id("airline"), placement: Placement::Single });
        let facts = [(1, tenant), (2, ControlFact::Policy { digest: [0; 32] })];
        let facts = facts
            .into_iter()
            .map(|(at, fact)| RevisedFact { revision: ControlRevision(at), by: String::new(), fact })
            .collect();
        let control = ApplyControlV1 { from_rev: ControlRevision(0), to_rev: POLICY_REV, facts };
        let command = CommandV1 { header: HeaderV1::ApplyControl(control), body: Vec::new() };
        ledger.apply(START_NS, &command);
        Self { ledger, now_ns: START_NS, detectors: Detectors::new(), bundle }
    }

    fn command(&self, action: &Action) -> DecideV1 {
        let actor = ActorKeys { slot: Slot(0), tenant: id("airline"), agent: id(&action.agent) };
        let view = self.ledger.agent_view(&actor);
        let seen = AgentFacts { status: view.status, tier: view.tier, epoch: view.epoch, ..AgentFacts::default() };
        let evaluation = evaluate_action(&self.detectors, &self.bundle, action, seen, &[]).evaluation;
        let issued_at_ms = self.now_ns / 1_000_000;
        let number = self.ledger.leaf_count().to_string();
        let content = *id(&format!("{} {}", action.name, action.args_json)).0.first_chunk().expect("16 bytes");
        DecideV1 {
            request: RequestKey { id: id(&number), content, issued_at_ms, client_chosen: true },
            actor,
            session: id(&action.session),
            cohort: KeyedId::NONE,
            tool: id(&action.name),
            also: Vec::new(),
            patterns_rev: POLICY_REV,
            user: KeyedId::NONE,
            region: KeyedId::NONE,
            resource: id(&action.resource_id),
            kind: action.kind,
            costs: Vec::new(),
            reserve_ttl_s: 0,
            billing: Default::default(),
            policy_rev: POLICY_REV,
            by_canary: false,
            agent_version: view.version,
            evaluation,
            body_commitment: [0; 32],
            region_in_cluster: KeyedId::NONE,
            model_score: None,
            review: ReviewV1::default(),
            is_critical: false,
            has_asked: false,
            sealing: None,
            marks: Default::default(),
        }
    }

    fn apply(&mut self, decide: DecideV1) -> DecidedV1 {
        let command = CommandV1 { header: HeaderV1::Decide(decide), body: Vec::new() };
        match self.ledger.apply(self.now_ns, &command).outcome {
            OutcomeV1::Decided(decided) => decided,
            other => panic!("not decided: {other:?}"),
        }
    }
}

/// Repeats the real actions until there are `count`, two seconds apart and a minute between
/// sessions.
fn work(actions: &[Action], count: usize) -> impl Iterator<Item = (u64, Action)> {
    let (mut now_ns, mut session) = (START_NS, String::new());
    actions.iter().cycle().take(count).enumerate().map(move |(number, action)| {
        let same = session == action.session;
        now_ns += if same { 1_500_000_000 + number as u64 * 7_919 % 1_000 * 1_000_000 } else { 60_000_000_000 };
        session.clone_from(&action.session);
        (now_ns, action.clone())
    })
}

#[test]
#[ignore = "needs NETHICAL_TEST_DATA: a directory with airline-agent-actions.jsonl"]
fn a_real_agent_stays_low_over_10_000_actions_and_is_rarely_odd() {
    let actions = recorded();
    let mut whole = Whole::new();
    let (mut found, mut odd, mut worst) = (std::collections::BTreeMap::new(), 0, 0);
    for (now_ns, action) in work(&actions, 10_000) {
        whole.now_ns = now_ns;
        let decide = whole.command(&action);
        let blocked = !decide.evaluation.verdict.0.is_allowed();
        let decided = whole.apply(decide);
        odd += usize::from(!decided.findings.is_empty());
        decided.findings.iter().for_each(|one| *found.entry(crate::detect::name(one.detector)).or_insert(0) += 1);
        worst = decided.risk.max(worst);
        assert!(blocked || decided.tier == RiskTier::Low, "{} {}: {decided:?}", action.name, action.args_json);
    }
    println!("10,000 real actions: {odd} odd {found:?}, highest risk {worst}");
    assert!(odd <= 100, "{odd} of 10,000 were odd");
    // The same agent uses a new tool with far more text than ever.
    let mut astray = actions[2].clone();
    (astray.name, astray.args_json) =
        ("export_all_users".to_owned(), format!(r#"{{"text":"{}"}}"#, "a ".repeat(20_000)));
    whole.now_ns += 2_000_000_000;
    let decide = whole.command(&astray);
    let numbers: Vec<u8> = whole.apply(decide).findings.iter().map(|found| found.detector).collect();
    assert_eq!(numbers, [crate::agent::behaviour::NOVELTY, crate::agent::behaviour::SIZE]);
}

#[test]
fn generated_agents_stay_low_over_10_000_actions_each_and_are_rarely_odd() {
    for sort in 0..4 {
        let (mut whole, mut maker, mut odd) = (Whole::new(), Maker::new(5 + sort), 0);
        let action = crate::policy::tests::action(ActionKind::ToolCall, "search", "{}");
        for number in 0..10_000 {
            let seen = benign(&mut maker, sort, number);
            whole.now_ns = maker.now_ns;
            let mut decide = whole.command(&action);
            (decide.kind, decide.tool, decide.resource, decide.session) =
                (seen.kind, seen.tool, seen.resource, seen.session);
            decide.request.content = number.to_le_bytes();
            // Sometimes a weak finding, in a privileged action of an unsupervised agent.
            let detections = if number % 40 == 0 { vec![DetectionV1 { detector: 1, severity: 200 }] } else { vec![] };
            let (facts, privileged, automated) = (seen.facts, number % 3 == 0, true);
            decide.evaluation = EvaluationV1 { detections, facts, privileged, automated, ..EvaluationV1::default() };
            let decided = whole.apply(decide);
            assert_eq!(decided.tier, RiskTier::Low, "sort {sort}, action {number}: {decided:?}");
            odd += usize::from(!decided.findings.is_empty());
        }
        assert!(odd <= 100, "sort {sort}: {odd} of 10,000 were odd");
    }
}

#[test]
fn an_idle_agent_costs_less_than_a_kilobyte_in_memory_and_in_a_snapshot() {
    let with = |agents: usize| {
        let mut whole = Whole::new();
        let mut action = crate::policy::tests::action(ActionKind::ToolCall, "search", "{}");
        for agent in 0..agents {
            action.agent = agent.to_string();
            for _ in 0..10 {
                let mut decide = whole.command(&action);
                decide.evaluation = EvaluationV1::default();
                // Remembered requests do not count as part of an agent's entry.
                decide.request.id = KeyedId::NONE;
                whole.apply(decide);
                whole.now_ns += 1_000_000;
            }
        }
        assert_eq!(whole.ledger.remembered_count(), 0);
        whole.ledger.to_bytes().expect("a small ledger").len()
    };
    let (few, many) = (with(10), with(110));
    let in_snapshot = (many - few) / 100;
    let in_memory = size_of::<crate::agent::AgentKey>() + size_of::<crate::agent::AgentEntry>();
    println!("an idle agent: {in_memory} B in memory, {in_snapshot} B in a snapshot");
    assert!(in_snapshot <= 1_024 && in_memory <= 1_024);
}
