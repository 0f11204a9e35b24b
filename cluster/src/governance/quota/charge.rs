//! Charges without a reservation. The leader of the agent's partition turns a charge into a ledger
//! command, and then informs the parents of the shared budgets that the charge has overdrawn.
//!
//! [`super::reported`] charges model calls that have already happened, and [`super::adjust`] makes
//! an operator's corrections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;

use nethical_audit::leaf::LeafEvent;
use nethical_audit_store::body::BodyV1;
use nethical_ledger::command::{ChargeV1, HeaderV1, LeaseDemandV1, RequestKey};
use nethical_ledger::outcome::{ChargedLimitV1, OutcomeV1};
use nethical_protocol::action::price::{IN_FLIGHT, INPUT, OUTPUT, TOKENS, UNITS};
use nethical_protocol::action::{Action, money};
use nethical_protocol::api::{check_bytes, check_name};
use nethical_protocol::charge::ChargeEffect;
use nethical_protocol::control::LimitOwner;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, KeyedId, LimitNumber, NodeId};
use nethical_protocol::limits::{COSTS_PER_ACTION_MAX, NAME_BYTES_MAX};

use crate::audit::reader::{details, entry};
use crate::control::state::view::{ControlView, Tenant};
use crate::decide::actor::command::actor_keys;
use crate::decide::actor::encryption::BodyEncryptor;
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::actor::lease_requests::LeaseStage;
use crate::governance::quota::{Quota, lease};
use crate::replicas::leaders::{call_owner, confirmed_local_leader, group_of_agent, local_leader};
use crate::runtime::message::message;
use crate::runtime::rpc::{LeaderError, REQUEST_TIMEOUT, leader_responses};

mod backdate;
pub(super) mod correction;

/// Timeout for a charge, including retries after a change of leader.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum absolute amount in one unit. For dollars, this is one billion.
const AMOUNT_MAX: u64 = 1_000_000_000_000_000;

message! {
    rkyv;

    /// Charges or credits an agent's budgets without a reservation.
    struct ChargeRequestV1 {
        /// The call that is charged, and the request id. Its arguments and costs are ignored.
        pub call: Action,
        /// The signed amounts, by the name of their unit. Only an adjustment may have custom units.
        pub amounts: Vec<(String, i64)>,
        /// Whether the cost of reported usage is an estimate.
        pub is_estimated: bool,
        /// Set for an operator's adjustment, and `None` for reported usage.
        pub correction: Option<CorrectionV1>,
    }

    /// The parts of an adjustment that reported usage does not have.
    struct CorrectionV1 {
        /// The operator's name.
        pub by: String,
        /// The party that the operator belongs to.
        pub party: LimitOwner,
        /// The reason that the operator gave.
        pub reason: String,
        /// The decision whose charge is corrected.
        pub decision: Option<DecisionId>,
        /// The effective date, as the operator wrote it. It is empty if there is none.
        pub date: String,
        /// The person whose key encrypts that decision. It takes the place of the user's key.
        pub person: Option<KeyedId>,
    }

    /// A recorded charge.
    struct ChargeReceiptV1 {
        /// Id of the audit record.
        pub entry: DecisionId,
        /// Whether an earlier request with the same id made the charge.
        pub is_replayed: bool,
        /// The effect on each matching budget.
        pub limits: Vec<(LimitNumber, ChargeEffect)>,
        /// Whether the parent of an overdrawn shared budget could not be informed. Repeating the
        /// request, or any later charge to that budget in this partition, tries again.
        pub is_pending: bool,
    }
}

leader_responses! {
    rkyv;

    /// The recorded charge. If the request was already executed, this is the earlier charge.
    ChargeResponseV1 = ChargeReceiptV1;
}

/// Sends a charge to the leader of the agent's partition.
pub(super) async fn submit(quota: &Quota, mut request: ChargeRequestV1) -> Result<ChargeReceiptV1, Problem> {
    request.call = budget_attributes(&request.call)?;
    let call = &request.call;
    match call_owner(&quota.replicas, &call.tenant, &call.agent, &request, TIMEOUT).await {
        // One of the attempts may have been committed.
        Err(problem) if matches!(problem.code, Code::NoQuorum | Code::OutcomeUnknown) => Err(Problem::new(
            Code::OutcomeUnknown,
            format!("{}; repeat the charge with the request id {}", problem.detail, call.request_id),
        )),
        result => result,
    }
}

/// Returns the context of a call that is made for `user`, who may be empty.
fn context_of(user: &str) -> String {
    if user.is_empty() { "{}".to_owned() } else { serde_json::json!({ "user": user }).to_string() }
}

/// Validates the attributes that select budgets, and returns a call that has no other content.
fn budget_attributes(call: &Action) -> Result<Action, Problem> {
    let user = call.verified_user().to_owned();
    for (what, name) in [("request_id", &call.request_id), ("tenant", &call.tenant), ("agent", &call.agent)] {
        check_name(what, name)?;
    }
    for (what, name) in [("model", &call.name), ("user", &user), ("session", &call.session)] {
        check_bytes(what, name, NAME_BYTES_MAX)?;
    }
    Ok(Action {
        request_id: call.request_id.clone(),
        issued_at_ms: call.issued_at_ms,
        tenant: call.tenant.clone(),
        agent: call.agent.clone(),
        session: call.session.clone(),
        cohort: call.cohort.clone(),
        region: call.region.clone(),
        kind: call.kind,
        name: call.name.clone(),
        args_json: "{}".to_owned(),
        context_json: context_of(&user),
        user,
        ..Action::default()
    })
}

/// Returns `true` for the units of money and tokens, which every tenant has.
fn is_money_or_tokens(unit: &str) -> bool {
    money::is_money(unit) || (unit.starts_with(TOKENS) && UNITS.contains(&unit))
}

/// Validates the amounts, adds the total token count if it is missing, and drops zeros.
fn normalize_amounts(stated: &[(String, i64)], is_adjustment: bool) -> Result<BTreeMap<String, i64>, Problem> {
    let malformed = |detail: String| Problem::new(Code::MalformedRequest, detail);
    let mut amounts = BTreeMap::new();
    for (unit, amount) in stated {
        check_name("unit", unit)?;
        if !is_adjustment && !is_money_or_tokens(unit) {
            return Err(malformed(format!("{unit:?} is not a money or token unit, such as usd_micros or {INPUT}")));
        }
        if ["requests", IN_FLIGHT].contains(&unit.as_str()) {
            return Err(malformed(format!("the unit {unit} counts calls instead of spending, and cannot be adjusted")));
        }
        if amount.unsigned_abs() > AMOUNT_MAX {
            return Err(malformed(format!("the amount {amount} {unit} is implausibly large")));
        }
        if amounts.insert(unit.clone(), *amount).is_some() {
            return Err(malformed(format!("the unit {unit} is given twice")));
        }
    }
    let total: i64 = [INPUT, OUTPUT].into_iter().filter_map(|unit| amounts.get(unit)).sum();
    amounts.entry(TOKENS.to_owned()).or_insert(total);
    amounts.retain(|_, amount| *amount != 0);
    if !(1..=COSTS_PER_ACTION_MAX).contains(&amounts.len()) {
        return Err(malformed(format!("a charge needs a nonzero amount in 1 to {COSTS_PER_ACTION_MAX} units")));
    }
    Ok(amounts)
}

impl ChargeRequestV1 {
    /// Records the charge, if this node is the leader of the agent's partition.
    pub(crate) async fn handle(self, quota: Arc<Quota>, _: NodeId) -> ChargeResponseV1 {
        let call = &self.call;
        let amounts = normalize_amounts(&self.amounts, self.correction.is_some())?;
        let group = group_of_agent(&quota.replicas, &call.tenant, &call.agent)?;
        // An adjustment can be refused without a log entry, so its checks need current state.
        let (replica, leader_state) = if self.correction.is_some() {
            confirmed_local_leader(&quota.replicas, group, REQUEST_TIMEOUT).await?
        } else {
            local_leader(&quota.replicas, group)?
        };
        let view = quota.control_cache.view();
        let tenant = view.tenant(&call.tenant).ok_or(LeaderError::NotLeader(None))?;
        let mut charge = self.build_command(&quota, &view, tenant, &amounts);
        let is_owner = replica.machine.lock().ledger.owns(charge.actor.slot);
        if !is_owner || !quota.replicas.owns_agent(&leader_state, &tenant.spec, &call.agent) {
            return Err(LeaderError::NotLeader(None));
        }

        // Whether the command may only look up an earlier result, and must not be executed.
        let mut is_replay_only = false;
        if let Some(correction) = &self.correction {
            let checked = Box::pin(correction::prepare(&quota, &replica, &self, correction, &mut charge)).await;
            // A retry can fail the checks because of its own first attempt. It gets the recorded
            // result instead.
            let is_retry = replica.machine.lock().ledger.is_decided(tenant.id, &charge.request);
            is_replay_only = checked.is_err();
            if !is_retry {
                checked?;
            }
        }

        let credit_requests = replica.machine.lock().ledger.credit_requests(&charge, quota.env.clock.wall_ns());
        Box::pin(lease::fetch_all(&quota, &leader_state, credit_requests, LeaseStage::Committed)).await?;

        let body = self.encrypt_body(&leader_state, tenant, &mut charge).map_err(retry_if_temporary)?;
        // The ledger may forget the request id before it applies the command, and would then execute
        // an adjustment that failed its checks. It refuses one that has no amounts.
        let amounts = if is_replay_only { Vec::new() } else { charge.amounts.clone() };
        let header = HeaderV1::Charge(Box::new(ChargeV1 { amounts, ..charge.clone() }));
        let (applied, position) =
            replica.propose(&leader_state, header, body, REQUEST_TIMEOUT).await.map_err(retry_if_temporary)?;
        let result = &applied.results[position];

        // The receipt is built from the audit record, so that a retry gets the same receipt.
        let leaf = match (&result.outcome, &result.record) {
            (OutcomeV1::Charged(_), Some(record)) => record.leaf.as_ref().clone(),
            (OutcomeV1::Duplicate { leaf_index, group: original_group }, _) => {
                quota.reader.leaf(original_group.unwrap_or(group), *leaf_index).await?.0
            }
            (outcome, _) => return Err(outcome_error(&view, &call.request_id, outcome)),
        };
        let LeafEvent::Charge(recorded) = &leaf.event else {
            return Err(entry::internal_error(format!("audit record {} is not a charge", leaf.leaf_index)).into());
        };
        let limits = recorded
            .quota
            .iter()
            .map(|(state, effect)| (LimitNumber(state.limit), ChargeEffect::ALL[usize::from(*effect)]));
        let limits = limits.collect();
        let is_pending = Box::pin(cover_debts(&quota, &leader_state, &charge)).await.is_err();
        Ok(ChargeReceiptV1 { entry: details::id_of(&leaf), is_replayed: result.record.is_none(), limits, is_pending })
    }

    /// Builds the command, without its encrypted body.
    fn build_command(
        &self,
        quota: &Quota,
        view: &ControlView,
        tenant: &Tenant,
        amounts: &BTreeMap<String, i64>,
    ) -> ChargeV1 {
        let call = &self.call;
        let keys = &tenant.keys;
        // The MAC of this content distinguishes a retry from another charge with the same request id.
        let amounts_text = amounts.iter().map(|(unit, amount)| format!("{unit}={amount}")).join(",");
        let correction = self.correction.as_ref();
        let decision = correction.and_then(|correction| correction.decision).map(|id| id.to_string());
        let decision = decision.unwrap_or_default();
        let reason = correction.map_or("", |correction| correction.reason.as_str());
        let date = correction.map_or("", |correction| correction.date.as_str());
        let content: [&str; 8] =
            [&call.agent, &call.session, &call.name, &call.user, &amounts_text, &decision, reason, date];
        // Separate namespaces keep an agent from using up the id of an adjustment, or an id of
        // another agent.
        let id = if correction.is_some() {
            keys.keyed_id("adjustment", &call.request_id)
        } else {
            keys.keyed_id("usage", format!("{}:{}{}", call.agent.len(), call.agent, call.request_id))
        };
        let request = RequestKey {
            id,
            content: keys.content_mac(&content.map(str::as_bytes)),
            issued_at_ms: quota.replicas.clock_monitor.to_log_time_ms(call.issued_at_ms, &*quota.env.clock),
            client_chosen: true,
        };
        let model = view.tool_matcher(tenant, &call.name);
        let region = if call.region.is_empty() { quota.options.region() } else { call.region.as_str() };
        ChargeV1 {
            request,
            actor: actor_keys(tenant, &call.agent),
            session: keys.keyed_id("session", &call.session),
            cohort: keys.keyed_id("cohort", &call.cohort),
            tool: model.id,
            tool_aliases: model.other_ids,
            patterns_rev: view.revision(),
            region: keys.keyed_id("region", region),
            user: keys.keyed_id("user", &call.user),
            named_user: keys.keyed_id("user", &call.user),
            kind: call.kind,
            amounts: amounts.iter().map(|(unit, amount)| (keys.keyed_id("unit", unit), *amount)).collect(),
            is_adjustment: correction.is_some(),
            is_estimated: self.is_estimated,
            corrects: None,
            effective_ns: None,
            body_commitment: [0; 32],
            encryption: None,
        }
    }

    /// Encrypts the audit body with the agent's and person's keys, and adds them to `charge`.
    fn encrypt_body(
        &self,
        leader_state: &LeaderState,
        tenant: &Tenant,
        charge: &mut ChargeV1,
    ) -> Result<Vec<u8>, Problem> {
        let (by, reason, person) = match self.correction.clone() {
            Some(CorrectionV1 { by, reason, person, .. }) => (by, reason, person),
            None => (String::new(), String::new(), None),
        };
        let user = (!self.call.user.is_empty()).then(|| tenant.keys.keyed_id("person", &self.call.user));
        let body = BodyV1::Charge { action: self.call.clone(), by, reason };
        let encrypted =
            BodyEncryptor::default().encrypt(leader_state, &charge.actor, person.or(user), &body.to_bytes())?;
        charge.body_commitment = encrypted.commitment;
        charge.encryption = Some(encrypted.encryption);
        Ok(encrypted.bytes)
    }
}

/// Makes the sender retry after a temporary failure, which is safe because charges are idempotent.
fn retry_if_temporary(problem: Problem) -> LeaderError {
    match problem.code {
        Code::NotReady | Code::OutcomeUnknown => LeaderError::NotLeader(None),
        _ => problem.into(),
    }
}

/// Converts the outcome of a charge that was not recorded into an error.
fn outcome_error(view: &ControlView, request_id: &str, outcome: &OutcomeV1) -> LeaderError {
    let (code, detail) = match outcome {
        OutcomeV1::ChargeRefused(limits) if limits.is_empty() => (
            Code::InvalidChange,
            "nothing was adjusted: no budget counts these units for this agent, user and model".to_owned(),
        ),
        OutcomeV1::ChargeRefused(limits) => {
            let unchanged = limits.iter().filter(|limit| limit.effect != ChargeEffect::Applied);
            (
                Code::InvalidChange,
                format!("nothing was adjusted: {}", unchanged.map(|limit| refusal_text(view, limit)).join("; ")),
            )
        }
        OutcomeV1::Conflict { .. } => {
            (Code::RequestConflict, format!("the request id {request_id} was already used for a different charge"))
        }
        OutcomeV1::TooOld { .. } => {
            (Code::RequestTooOld, format!("the request id {request_id} is too old to tell whether it was charged"))
        }
        _ => return LeaderError::NotLeader(None),
    };
    Problem::new(code, detail).into()
}

/// Explains why an adjustment could not be applied to one budget.
fn refusal_text(view: &ControlView, limit: &ChargedLimitV1) -> String {
    let number = limit.key.limit;
    let text = format!("budget `{}` {}", view.limit_name(number), limit.effect.description());
    match view.limit(number).filter(|_| limit.effect == ChargeEffect::ExceedsSpent) {
        Some(spec) => {
            let (spent, unit) = money::format_amount(&spec.unit, limit.spent);
            format!("{text} (at most {spent} {unit} can be credited)")
        }
        None => text,
    }
}

/// Leases the units by which shared budgets are overdrawn, so that other partitions cannot spend
/// them.
async fn cover_debts(quota: &Arc<Quota>, leader_state: &Arc<LeaderState>, charge: &ChargeV1) -> Result<(), Problem> {
    let first_requests = debt_requests(quota, leader_state, charge);
    lease::fetch_all(quota, leader_state, first_requests.clone(), LeaseStage::Committed).await?;

    // Debts and credits are reported only for the lease's current lifetime, and the first response may
    // have started a new one.
    let mut retry_requests = debt_requests(quota, leader_state, charge);
    retry_requests.retain(|new| {
        first_requests
            .iter()
            .any(|old| old.lease == new.lease && old.counters.lifetime_start_ns != new.counters.lifetime_start_ns)
    });
    lease::fetch_all(quota, leader_state, retry_requests, LeaseStage::Committed).await
}

fn debt_requests(quota: &Quota, leader_state: &LeaderState, charge: &ChargeV1) -> Vec<LeaseDemandV1> {
    leader_state.machine().lock().ledger.debt_requests(charge, quota.env.clock.wall_ns())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(stated: &[(&str, i64)]) -> Result<String, Code> {
        let stated: Vec<(String, i64)> = stated.iter().map(|(unit, amount)| ((*unit).to_owned(), *amount)).collect();
        let amounts = normalize_amounts(&stated, true).map_err(|problem| problem.code)?;
        Ok(amounts.iter().map(|(unit, amount)| format!("{unit}={amount}")).join(" "))
    }

    #[test]
    fn the_token_total_is_derived_and_invalid_amounts_are_refused() {
        assert_eq!(listed(&[(INPUT, -3), (OUTPUT, 1)]), Ok("tokens=-2 tokens.input=-3 tokens.output=1".to_owned()));
        assert_eq!(listed(&[(INPUT, 3), (TOKENS, 0)]), Ok("tokens.input=3".to_owned()));
        for invalid in [("requests", -1), ("in_flight", -1), ("usd_micros", 0), ("usd_micros", i64::MIN)] {
            assert_eq!(listed(&[invalid]), Err(Code::MalformedRequest), "{invalid:?}");
        }
        assert_eq!(listed(&[(TOKENS, 1), (TOKENS, 2)]), Err(Code::MalformedRequest));
    }

    #[test]
    fn only_an_adjustment_may_have_a_custom_unit() {
        assert_eq!(listed(&[("credits", -4)]), Ok("credits=-4".to_owned()));
        assert!(normalize_amounts(&[("credits".to_owned(), 4)], false).is_err());
    }
}
