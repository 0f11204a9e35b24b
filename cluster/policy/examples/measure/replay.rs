//! Replays actions through the detectors, the default policy and a ledger with one tenant.

use anyhow::{Result, bail};
use nethical_protocol::sha256::Sha256;

use nethical_analysis::detect::Detectors;
use nethical_ledger::command::{ActorKeys, ApplyControlV1, CommandV1, DecideV1, HeaderV1, RequestKey};
use nethical_ledger::ledger::{Ledger, minimal_decide};
use nethical_ledger::outcome::{DecidedV1, OutcomeV1};
use nethical_policy::{AgentAttributes, Bundle, default_bundle_text, evaluate_action};
use nethical_protocol::action::Action;
use nethical_protocol::control::{ControlUpdate, Placement, RevisionedUpdate, TenantUpdate};
use nethical_protocol::ids::{ControlRevision, KeyedId, Slot};

/// The ledger's time at the start of a replay (2026-01-01), in nanoseconds since the Unix epoch.
pub const START_NS: u64 = 1_767_225_600_000_000_000;
const TENANT: KeyedId = KeyedId([1; 16]);

/// A ledger, together with the detectors and the policy bundle that are needed to turn actions into
/// ledger commands.
pub struct Replay {
    /// Timestamp of the next ledger command, in nanoseconds.
    pub now_ns: u64,
    ledger: Ledger,
    detectors: Detectors,
    bundle: Bundle,
}

impl Replay {
    pub fn new() -> Result<Self> {
        let tenant = ControlUpdate::Tenant(TenantUpdate::new(TENANT, Placement::Single));
        let updates = [(1, tenant), (2, ControlUpdate::Policy { digest: [0; 32] })];
        let updates = updates.map(|(revision, update)| RevisionedUpdate {
            revision: ControlRevision(revision),
            by: String::new(),
            update,
        });
        let control =
            ApplyControlV1 { from_rev: ControlRevision(0), to_rev: ControlRevision(2), updates: updates.into() };

        let mut ledger = Ledger::new(2);
        ledger.apply(START_NS, &CommandV1 { header: HeaderV1::ApplyControl(control), body: Vec::new() });
        let bundle = Bundle::parse(default_bundle_text())?;
        Ok(Self { now_ns: START_NS, ledger, detectors: Detectors::new(), bundle })
    }

    /// Evaluates an action and returns the ledger command for its decision.
    pub fn command(&self, action: &Action) -> DecideV1 {
        let actor = ActorKeys { slot: Slot(0), tenant: TENANT, agent: id(&action.agent) };
        let agent_state = self.ledger.agent_summary(&actor);
        let agent = AgentAttributes {
            status: agent_state.status,
            tier: agent_state.tier,
            risk: agent_state.risk,
            epoch: agent_state.epoch,
            ..AgentAttributes::default()
        };
        let evaluation = evaluate_action(&self.detectors, &self.bundle, action, agent, &[]).evaluation;

        let mut content = [0; 8];
        content.copy_from_slice(&id(&format!("{} {}", action.name, action.args_json)).0[..8]);
        let request = RequestKey {
            id: id(&self.ledger.leaf_count().to_string()),
            content,
            issued_at_ms: self.now_ns / 1_000_000,
            client_chosen: true,
        };
        DecideV1 {
            request,
            session: id(&action.session),
            tool: id(&action.name),
            resource: id(&action.resource_id),
            ..minimal_decide(evaluation, action.kind, actor, agent_state.version)
        }
    }

    pub fn apply(&mut self, decide: DecideV1) -> Result<DecidedV1> {
        let command = CommandV1 { header: HeaderV1::Decide(decide), body: Vec::new() };
        match self.ledger.apply(self.now_ns, &command).outcome {
            OutcomeV1::Decided(decided) => Ok(decided),
            other => bail!("the ledger did not decide an action: {other:?}"),
        }
    }
}

fn id(name: &str) -> KeyedId {
    let mut id = KeyedId::NONE;
    if !name.is_empty() {
        id.0.copy_from_slice(&Sha256::digest(name)[..16]);
    }
    id
}
