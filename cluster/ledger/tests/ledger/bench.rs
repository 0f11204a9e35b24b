//! A test harness for the ledger. It builds commands from plain names and applies each command in
//! its own log entry.

use nethical_ledger::command::{
    ActorKeys, ApplyControlV1, ApprovalChangeV1, ApprovalDecisionV1, ApprovalInputV1, ApprovalTermsV1, ApproverV1,
    ChangeTargetsV1, CommandV1, CostV1, DecideV1, EntryV1, EvaluationV1, HeaderV1, HoldCommandV1, RecordPosition,
    RequestKey, TargetAuthor, TargetChangeV1, TargetsV1,
};
use nethical_ledger::ledger::{Applied, Ledger};
use nethical_ledger::outcome::{DecidedV1, OutcomeV1};
use nethical_ledger::quota::LimitSubject;
use nethical_protocol::action::ActionKind;
use nethical_protocol::control::{ControlUpdate, LimitKind, LimitUpdate, Placement, RevisionedUpdate, TenantUpdate};
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId, LimitNumber};
use nethical_protocol::settings::quarantine::HoldEffect;
use nethical_protocol::sha256::Sha256;
use nethical_protocol::slot::slot_of;

/// 2026-01-01T00:00:00Z, the start of a calendar day and hour.
pub const START_NS: u64 = 1_767_225_600 * SECOND_NS;
pub const SECOND_NS: u64 = 1_000_000_000;

/// Returns the keyed id (the hash that the ledger stores instead of a name), or `KeyedId::NONE` for
/// an empty name.
pub fn id(name: &str) -> KeyedId {
    let mut id = KeyedId::NONE;
    if !name.is_empty() {
        id.0.copy_from_slice(&Sha256::digest(name)[..16]);
    }
    id
}

/// Returns the ids that identify an agent in the ledger. All agents of a tenant are in the same
/// hash slot, as with the placement setting `single`.
pub fn actor(tenant: &str, agent: &str) -> ActorKeys {
    ActorKeys { slot: slot_of(tenant, agent, Placement::Single), tenant: id(tenant), agent: id(agent) }
}

pub fn request(name: &str, body: &str, issued_at_ms: u64) -> RequestKey {
    let mut content = [0; 8];
    content.copy_from_slice(&Sha256::digest(body)[..8]);
    RequestKey { id: id(name), content, issued_at_ms, client_chosen: !name.is_empty() }
}

pub fn limit(number: u32, unit: &str, kind: LimitKind) -> LimitUpdate {
    LimitUpdate::new(LimitNumber(number), id("t"), id(unit), kind)
}

pub fn command(header: HeaderV1) -> CommandV1 {
    CommandV1 { header, body: vec![] }
}

pub fn entry(term: u64, now_ns: u64, commands: Vec<CommandV1>) -> EntryV1 {
    EntryV1 { version: nethical_ledger::version::SUPPORTED.newest, term, now_ns, commands }
}

#[derive(Debug)]
pub struct Bench {
    pub ledger: Ledger,
    pub now_ns: u64,
}

impl Bench {
    /// Creates a test harness for this ledger.
    pub fn empty(ledger: Ledger) -> Self {
        Self { ledger, now_ns: START_NS }
    }

    /// Creates a ledger with tenant `t` and a policy.
    pub fn ready() -> Self {
        Self::ready_with(Ledger::new(2))
    }

    /// Creates a test harness for this ledger, and adds tenant `t` and a policy to the ledger.
    pub fn ready_with(ledger: Ledger) -> Self {
        let mut bench = Self::empty(ledger);
        bench.apply_update(ControlUpdate::Tenant(TenantUpdate::new(id("t"), Placement::Single)));
        bench.apply_update(ControlUpdate::Policy { digest: [1; 32] });
        bench
    }

    pub fn apply(&mut self, header: HeaderV1) -> Applied {
        let entry = entry(1, self.now_ns, vec![command(header)]);
        self.ledger.apply_entry(1, &entry).remove(0)
    }

    /// Applies an update to the cluster's configuration, using the next revision number.
    pub fn apply_update(&mut self, update: ControlUpdate) -> Applied {
        let from = self.ledger.control_revision().0;
        self.apply(control(from, from + 1, vec![update]))
    }

    /// Builds a decision command with an up-to-date evaluation, a cost of `requests: 1` and no
    /// findings.
    pub fn decision(&self, agent: &str) -> DecideV1 {
        let actor = actor("t", agent);
        DecideV1 {
            request: request("", "", self.now_ns / 1_000_000),
            actor,
            session: KeyedId::NONE,
            cohort: KeyedId::NONE,
            tool: id("search"),
            tool_aliases: vec![],
            patterns_rev: self.ledger.control_revision(),
            user: KeyedId::NONE,
            region: KeyedId::NONE,
            resource: KeyedId::NONE,
            kind: ActionKind::ToolCall,
            costs: vec![CostV1 { unit: id("requests"), amount: 1, is_reserved: false }],
            policy_rev: self.ledger.policy().map_or(ControlRevision(0), |policy| policy.revision),
            agent_version: self.ledger.agent_version(&actor),
            session_version: 0,
            limit_arguments: vec![],
            reserve_ttl_s: 0,
            billing: Default::default(),
            evaluation: EvaluationV1::default(),
            body_commitment: [0; 32],
            region_in_cluster: KeyedId::NONE,
            detector_failure: None,
            review: ApprovalInputV1 {
                digest: id("the action"),
                ttl_s: 3_600,
                terms: Some(Box::new(ApprovalTermsV1::any_approver())),
                ..ApprovalInputV1::default()
            },
            is_critical: false,
            has_requested_lease: false,
            named_user: KeyedId::NONE,
            is_self_reported: true,
            is_observed: false,
            encryption: None,
            taint_update: None,
        }
    }

    pub fn decide(&mut self, decide: DecideV1) -> DecidedV1 {
        match self.apply(HeaderV1::Decide(decide)).outcome {
            OutcomeV1::Decided(decided) => decided,
            other => panic!("not decided: {other:?}"),
        }
    }

    /// Builds an approver's answer to an approval of tenant `t`.
    pub fn review(&self, decision: u64, approves: bool, name: &str) -> ApprovalDecisionV1 {
        let approver = approver(name);
        let approve = ApprovalChangeV1::Approve {
            approver,
            eligible_for: 1,
            ttl_s: None,
            seen_leaf_index: self.ledger.leaf_count(),
        };
        let change = if approves { approve } else { ApprovalChangeV1::Deny(approver) };
        ApprovalDecisionV1 { approver: approver.name, ..self.change_approval(decision, change) }
    }

    /// Builds a command that changes an approval of tenant `t`.
    pub fn change_approval(&self, decision: u64, change: ApprovalChangeV1) -> ApprovalDecisionV1 {
        ApprovalDecisionV1 {
            slot: actor("t", "a").slot,
            decision,
            change,
            approver: KeyedId::NONE,
            targets: Vec::new(),
            body_commitment: [0; 32],
            encryption: None,
        }
    }

    pub fn hold_command(&self, agent: &str, effect: HoldEffect, ttl_ns: u64) -> HoldCommandV1 {
        let request = request("", "", self.now_ns / 1_000_000);
        HoldCommandV1 {
            request,
            actor: actor("t", agent),
            effect,
            ttl_ns,
            body_commitment: [0; 32],
            approvers: 0,
            approver_names: vec![],
            approver: KeyedId::NONE,
            authority: Default::default(),
            control_rev: self.ledger.control_revision(),
            encryption: None,
        }
    }
}

pub fn control(from: u64, to: u64, updates: Vec<ControlUpdate>) -> HeaderV1 {
    let updates = (from + 1..).zip(updates).map(|(at, update)| RevisionedUpdate {
        revision: ControlRevision(at),
        by: String::new(),
        update,
    });
    HeaderV1::ApplyControl(ApplyControlV1 {
        from_rev: ControlRevision(from),
        to_rev: ControlRevision(to),
        updates: updates.collect(),
    })
}

/// Returns the targets with these names, separated by `+`, of an action that user `ben` requests about
/// the person `maria`.
pub fn targets(names: &str) -> TargetsV1 {
    TargetsV1 { ids: names.split('+').map(id).collect(), people: [id("maria"), id("ben")] }
}

/// Builds a command that approves [`targets`] of agent `a` for `ttl_s` seconds, or revokes them if that
/// is 0.
pub fn change_targets(names: &str, ttl_s: u64) -> HeaderV1 {
    let approve =
        TargetChangeV1::Approve { ttl_s, author: TargetAuthor::from_credential("key"), follows_answer: false };
    HeaderV1::ChangeTargets(Box::new(ChangeTargetsV1 {
        actor: actor("t", "a"),
        named_user: id("user ben"),
        targets: targets(names),
        decision: RecordPosition { group: GroupId(2), leaf_index: 1 },
        change: if ttl_s == 0 { TargetChangeV1::Revoke } else { approve },
        approver: id("ann"),
        body_commitment: [0; 32],
        encryption: None,
    }))
}

pub fn subject(agent: &str) -> LimitSubject<'static> {
    LimitSubject::for_agent(actor("t", agent))
}

/// Parses a duration such as `5s` or `250ms` and returns it in nanoseconds.
pub fn nanoseconds(text: &str) -> Result<u64, Box<dyn std::error::Error>> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).ok_or("a time needs a unit")?;
    let unit_ns = match &text[digits..] {
        "ns" => 1,
        "ms" => 1_000_000,
        "s" => SECOND_NS,
        "m" => 60 * SECOND_NS,
        "h" => 3_600 * SECOND_NS,
        "d" => 86_400 * SECOND_NS,
        unit => return Err(format!("no such unit of time: {unit}").into()),
    };
    Ok(text[..digits].parse::<u64>()? * unit_ns)
}

/// Formats nanoseconds as a duration such as `5s` or `250ms`.
pub fn duration(ns: u64) -> String {
    match ns {
        _ if ns.is_multiple_of(SECOND_NS) => format!("{}s", ns / SECOND_NS),
        _ if ns.is_multiple_of(1_000_000) => format!("{}ms", ns / 1_000_000),
        _ => format!("{ns}ns"),
    }
}

/// Returns an approver whose credential has the same name.
pub fn approver(name: &str) -> ApproverV1 {
    ApproverV1 { person: id(name), name: id(name), author: TargetAuthor::from_credential(name) }
}
