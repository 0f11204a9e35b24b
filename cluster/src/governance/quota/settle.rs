//! Settles reservations, which replaces the estimated cost that a decision reserved with the actual
//! cost. This runs on the leader of the partition that made the decision. The client's usage report
//! is converted to a Raft command, and the resulting audit record is converted to the response.
//!
//! The decision's audit record contains the tenant and the reserved amounts, so the client does not
//! have to repeat them. When the partition applies the command, it checks that the reservation is
//! still open.
//!
//! A model call is priced here, with the prices at the time of its decision. An invalid report is
//! rejected before anything is proposed, so the reservation stays open for a corrected one.

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_ledger::command::{CostBasisV1, HeaderV1, SettleV1};
use nethical_ledger::outcome::{OutcomeV1, ReservationOutcomeV1};
use nethical_ledger::quota::reservation::{Reservation, ReservationKey};
use nethical_protocol::action::price::{CostSource, INPUT, Price, Tokens, UNITS};
use nethical_protocol::action::{ActionKind, money};
use nethical_protocol::decision::usage::UsageReport;
use nethical_protocol::decision::{ActionOutcome, Settlement};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, KeyedId, NodeId, Slot};
use nethical_protocol::limits::COSTS_PER_ACTION_MAX;

use crate::control::state::view::Tenant;
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::replica::PartitionReplica;
use crate::decide::reply::settlement_of;
use crate::governance::quota::messages::{SettleRequestV1, SettleResponseV1};
use crate::governance::quota::{Quota, lease};
use crate::replicas::leaders::local_leader;
use crate::runtime::pricing::{AssumedTokens, Charge, PLAUSIBLE_COST_MICROS_MAX, PLAUSIBLE_TOKENS_MAX, Tariff};
use crate::runtime::rpc::REQUEST_TIMEOUT;

/// Maximum ratio of a settled amount to the reserved amount. It applies only to amounts above
/// [`PLAUSIBLE_COST_MICROS_MAX`] or [`PLAUSIBLE_TOKENS_MAX`]. A settlement above this ratio is
/// rejected as a mistake, because charging it would block every agent that shares the limit.
const OVERRUN_FACTOR_MAX: u64 = 1_000;

impl SettleRequestV1 {
    /// Settles a reservation, if this node is the leader of the partition that made the decision.
    pub(crate) async fn handle(self, quota: Arc<Quota>, _: NodeId) -> SettleResponseV1 {
        let (replica, leader_state) = local_leader(&quota.replicas, self.decision.log.group)?;
        Ok(settle_as_leader(&quota, &replica, &leader_state, &self).await?)
    }
}

/// Commits a settlement and describes it. If the reservation was already closed with the same
/// outcome, returns the earlier settlement. A different earlier outcome is an error.
async fn settle_as_leader(
    quota: &Arc<Quota>,
    replica: &PartitionReplica,
    leader_state: &Arc<LeaderState>,
    request: &SettleRequestV1,
) -> Result<Settlement, Problem> {
    let decided = read_decision_leaf(quota, replica, request.decision).await?;
    let view = quota.control_cache.view();
    let tenant = view.record_tenant(decided.tenant)?;
    let key = ReservationKey { slot: Slot(decided.slot), leaf_index: request.decision.leaf_index };
    let reservation = replica.machine.lock().ledger.reservation(&key).cloned();
    let settle = build_settlement(&tenant, &decided, reservation.as_ref(), &view.prices().table, request)?;
    let (entry, position) =
        replica.propose(leader_state, HeaderV1::SettleReservation(settle), Vec::new(), REQUEST_TIMEOUT).await?;
    if let Some(reservation) = &reservation {
        let overdrawn = replica.machine.lock().ledger.overdrawn_leases(&reservation.reserved_units);
        lease::start_prefetches(quota, leader_state, &overdrawn);
    }

    let cluster = &quota.options.cluster;
    let (leaf, hash, replayed, is_same_outcome) = match &entry.results[position].outcome {
        OutcomeV1::Settled(_) => {
            let record = entry.results[position].record.as_ref().expect("a settlement makes a leaf");
            (LeafV1::clone(&record.leaf), record.hash, false, true)
        }
        OutcomeV1::Duplicate { leaf_index, .. } | OutcomeV1::Conflict { leaf_index, .. } => {
            let (leaf, hash) = quota.reader.leaf(request.decision.log.group, *leaf_index).await?;
            (leaf, hash, true, matches!(entry.results[position].outcome, OutcomeV1::Duplicate { .. }))
        }
        OutcomeV1::Stale(_) => return Err(Problem::new(Code::NotLeader, "the partition's leader changed; try again")),
        _ => return Err(too_old_error(request.decision)),
    };
    let LeafEvent::ReservationClosed(closed) = &leaf.event else {
        return Err(Problem::new(
            Code::Internal,
            format!(
                "internal error: audit record {} is not a settlement of a \
            reservation",
                leaf.leaf_index
            ),
        ));
    };
    let mut units = view.unit_names_of(&tenant);
    units.extend(reported_usage(request).iter().map(|(name, _)| (tenant.keys.keyed_id("unit", name), name.clone())));
    if !is_same_outcome {
        return Err(settle_conflict(&leaf, closed.outcome));
    }
    Ok(settlement_of(cluster, &view, &units, &leaf, &hash, closed, replayed))
}

/// Reads the decision that made the reservation from the audit trail.
async fn read_decision_leaf(
    quota: &Quota,
    replica: &PartitionReplica,
    id: DecisionId,
) -> Result<DecisionLeaf, Problem> {
    let missing = || Problem::new(Code::NotFound, format!("there is no decision {id}"));
    let size = replica.machine.lock().tree_size_and_root().0;
    if quota.topology.latest().decision_id(replica.group.id(), id.leaf_index) != id || id.leaf_index >= size {
        return Err(missing());
    }
    let (leaf, _) = quota.reader.leaf(id.log.group, id.leaf_index).await?;
    match leaf.event {
        LeafEvent::Decision(decided) if decided.reserved_mask != 0 && decided.is_allowed() => Ok(*decided),
        LeafEvent::Decision(_) => Err(Problem::new(
            Code::NoReservation,
            format!(
                "there is nothing to settle: decision {id} made no \
                reservation or was denied"
            ),
        )),
        _ => Err(missing()),
    }
}

fn reported_usage(request: &SettleRequestV1) -> &[(String, u64)] {
    match &request.outcome {
        ActionOutcome::Used(used) => used,
        ActionOutcome::Reported(report) => &report.used,
        ActionOutcome::Released => &[],
    }
}

/// Creates the settlement command, which identifies each cost unit by an HMAC of its name.
/// `reservation` is `None` if the reservation is already closed.
///
/// The command contains a MAC of the usage report, by which the partition recognises a retry. The
/// MAC covers only what the client reported, not the amounts derived from the model's price. A
/// retry therefore has the same MAC even when the price is no longer available.
fn build_settlement(
    tenant: &Tenant,
    decided: &DecisionLeaf,
    reservation: Option<&Reservation>,
    overrides: &BTreeMap<String, Price>,
    request: &SettleRequestV1,
) -> Result<SettleV1, Problem> {
    if let Some((reservation, owner)) = reservation.zip(request.owner.as_ref())
        && reservation.billing.owner != tenant.keys.keyed_id("owner", owner)
    {
        let detail = format!(
            "the reservation of decision {} belongs to another API key; settle it with the key that requested the \
             decision, or with the admin token",
            request.decision
        );
        return Err(Problem::new(Code::Forbidden, detail));
    }

    let report = match &request.outcome {
        ActionOutcome::Reported(report) => UsageReport::clone(report),
        ActionOutcome::Used(used) => UsageReport { used: used.clone(), ..UsageReport::default() },
        ActionOutcome::Released => UsageReport::default(),
    };
    let is_release = request.outcome == ActionOutcome::Released;
    let index = request.decision.leaf_index;
    let mac = report_mac(tenant, index, is_release, &report);
    let release = SettleV1::release(Slot(decided.slot), decided.tenant, index, mac);
    if is_release {
        return Ok(release);
    }

    let costs = DecidedCosts { tenant, decided };
    costs.check(&report, request.decision)?;
    let charge = if costs.is_model_call() {
        costs.charge(reservation, overrides, &report)?
    } else {
        Charge { amounts: report.used.into_iter().collect(), source: None, is_estimated: report.is_estimated }
    };

    // Only reserved units are settled, except for one monetary cost of a call that had no price.
    let mut settle = SettleV1 { is_release: false, ..release };
    let mut has_money = false;
    for (name, amount) in &charge.amounts {
        let is_money = money::is_money(name);
        if costs.reserved(name).is_some() {
            settle.used.push((costs.unit_id(name), *amount));
            has_money |= is_money;
        } else if is_money && settle.unreserved_cost.is_none() && costs.accepts_any_currency() {
            settle.unreserved_cost = Some((costs.unit_id(name), *amount));
            has_money = true;
        }
    }
    let source = has_money.then(|| charge.source.unwrap_or(CostSource::Stated));
    // Without a cost, the reserved money is charged. For a model call, that is only an estimate.
    let keeps_estimate =
        !has_money && costs.is_model_call() && costs.currencies().any(|name| costs.reserved(&name).is_some());
    settle.basis = CostBasisV1 { source, is_estimated: charge.is_estimated || keeps_estimate };
    Ok(settle)
}

/// Returns the MAC by which the partition recognises a repeated report for the same decision.
fn report_mac(tenant: &Tenant, leaf_index: u64, is_release: bool, report: &UsageReport) -> [u8; 8] {
    let mut amounts = Vec::new();
    for (name, amount) in &report.used {
        amounts.extend_from_slice(&tenant.keys.keyed_id("unit", name).0);
        amounts.extend_from_slice(&amount.to_le_bytes());
    }
    let (format, json) = report.usage.as_ref().map_or(("", ""), |usage| (usage.format.as_str(), usage.json.as_str()));
    tenant.keys.content_mac(&[
        b"settle",
        &leaf_index.to_le_bytes(),
        &[u8::from(is_release), u8::from(report.is_estimated)],
        &amounts,
        format.as_bytes(),
        json.as_bytes(),
        report.model.as_bytes(),
        report.service_tier.as_bytes(),
    ])
}

/// The costs of a decision, by the names of their units.
struct DecidedCosts<'a> {
    tenant: &'a Tenant,
    decided: &'a DecisionLeaf,
}

impl DecidedCosts<'_> {
    fn unit_id(&self, name: &str) -> KeyedId {
        self.tenant.keys.keyed_id("unit", name)
    }

    /// Returns the amount of a unit, and whether it is reserved.
    fn cost(&self, name: &str) -> Option<(u64, bool)> {
        let unit = self.unit_id(name);
        self.decided
            .costs_with_reservation()
            .find(|(candidate, ..)| *candidate == unit)
            .map(|(_, amount, is_reserved)| (amount, is_reserved))
    }

    fn reserved(&self, name: &str) -> Option<u64> {
        self.cost(name).filter(|(_, is_reserved)| *is_reserved).map(|(amount, _)| amount)
    }

    fn is_model_call(&self) -> bool {
        self.decided.action_kind == ActionKind::ModelCall as u8
    }

    /// Returns the monetary units in which the decision has a cost.
    fn currencies(&self) -> impl Iterator<Item = String> {
        let units = money::CURRENCIES.into_iter().map(|code| money::base_unit(code).into_owned());
        units.filter(move |unit| self.cost(unit).is_some())
    }

    /// Returns `true` for a model call that had no price when it was decided. Its settlement may add
    /// a monetary cost, provided that the audit record has room for it.
    fn accepts_any_currency(&self) -> bool {
        let has_room = self.decided.reserved_mask.count_ones() as usize <= COSTS_PER_ACTION_MAX;
        self.is_model_call() && has_room && self.currencies().next().is_none()
    }

    /// Checks that the reported amounts are plausible and in units that the decision reserved.
    fn check(&self, report: &UsageReport, decision: DecisionId) -> Result<(), Problem> {
        let malformed = |detail: String| Err(Problem::new(Code::MalformedRequest, detail));
        if report.usage.is_some() && !self.is_model_call() {
            return malformed(format!("decision {decision} is not a model call; report its cost in `used`"));
        }
        // An SDK cannot know which units the node has derived, so its reports may name any of them.
        let is_from_provider = self.is_model_call() && (report.usage.is_some() || report.is_estimated);
        for (name, amount) in &report.used {
            let is_money = money::is_money(name);
            let is_spend = is_money || UNITS.contains(&name.as_str());
            let reserved = self.reserved(name);
            let is_accepted =
                reserved.is_some() || (is_spend && is_from_provider) || (is_money && self.accepts_any_currency());
            if !is_accepted {
                return malformed(format!("decision {decision} did not reserve the unit {name:?}"));
            }
            let reserved = reserved.unwrap_or(0);
            let plausible = if is_money { PLAUSIBLE_COST_MICROS_MAX } else { PLAUSIBLE_TOKENS_MAX };
            if is_spend && *amount > plausible.max(reserved.saturating_mul(OVERRUN_FACTOR_MAX)) {
                return malformed(format!(
                    "the reported usage of {amount} {name} is implausibly high for a reservation of {reserved}"
                ));
            }
        }
        Ok(())
    }

    /// Computes the token counts and the monetary cost of a model call.
    fn charge(
        &self,
        reservation: Option<&Reservation>,
        overrides: &BTreeMap<String, Price>,
        report: &UsageReport,
    ) -> Result<Charge, Problem> {
        // The reservation is closed, so the partition only compares the MAC.
        let Some(reservation) = reservation else { return Ok(Charge::default()) };
        let mut tokens = Tokens::from_amounts(|name| self.cost(name).map(|(amount, _)| amount));
        let is_input_exact = self.cost(INPUT).is_some_and(|(_, is_reserved)| !is_reserved);
        // Under a hard cap, the reserved input is the worst case instead of the estimate.
        if !reservation.billing.input_charges.is_empty() {
            let estimate_of = |name: &str| {
                let unit = self.unit_id(name);
                reservation
                    .billing
                    .input_charges
                    .iter()
                    .find(|(candidate, _)| *candidate == unit)
                    .map(|(_, amount)| *amount)
            };
            tokens = Tokens { output: tokens.output, ..Tokens::from_amounts(estimate_of) };
        }

        let price = reservation.billing.price.as_deref().cloned();
        let listing = reservation.billing.listing.as_deref().cloned();
        let tariff = Tariff { price, listing }.served_by(overrides, &report.model);
        // A price is useless if the caller has declared the cost in another currency.
        let is_price_usable =
            tariff.unit().is_some_and(|unit| self.reserved(unit).is_some() || self.accepts_any_currency());
        let tariff = if is_price_usable { tariff } else { Tariff::default() };
        tariff.charge(report, AssumedTokens { tokens, is_input_exact }, reservation.at_ns)
    }
}

/// Returns the error for a reservation that the record `leaf` closed with another `outcome`.
fn settle_conflict(leaf: &LeafV1, outcome: u8) -> Problem {
    let leaf_index = leaf.leaf_index;
    if usize::from(outcome) == ReservationOutcomeV1::Expired as usize {
        Problem::new(Code::ReservationExpired, format!("the reservation has expired (audit record {leaf_index})"))
    } else {
        Problem::new(
            Code::ReservationConflict,
            format!("the reservation was already settled with a different outcome (audit record {leaf_index})"),
        )
    }
}

/// Returns the error for a reservation that has ended, if the partition no longer knows how it ended.
fn too_old_error(id: DecisionId) -> Problem {
    let detail = format!(
        "the reservation of decision {id} can no longer be settled: either it ended too long ago, or it expired and \
         its agent has moved to another partition; look up its charge in the audit trail, and correct it with \
         `nethical limit adjust`"
    );
    Problem::new(Code::RequestTooOld, detail)
}

#[cfg(test)]
mod tests {
    use nethical_audit::keys::TenantKeys;
    use nethical_protocol::control::TenantSpec;
    use nethical_protocol::ids::{GroupId, LogId};

    use super::*;
    use crate::runtime::message::Message;

    fn tenant() -> Tenant {
        let spec = TenantSpec::new("t");
        Tenant { spec, keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) }
    }

    fn settle(outcome: ActionOutcome) -> Result<SettleV1, Problem> {
        let tenant = tenant();
        let costs = ["requests", "tokens", "usd"].map(|unit| (tenant.keys.keyed_id("unit", unit), 5)).to_vec();
        let decided = DecisionLeaf { slot: 9, costs, reserved_mask: 0b110, ..DecisionLeaf::default() };
        let log = LogId { group: GroupId(2), era: 1 };
        let request = SettleRequestV1 { decision: DecisionId { log, leaf_index: 42 }, outcome, owner: None };
        let travelled = SettleRequestV1::from_bytes(&request.to_bytes()).expect("our own bytes");
        assert_eq!(travelled, request);
        build_settlement(&tenant, &decided, None, &BTreeMap::new(), &travelled)
    }

    fn used(unit: &str, amount: u64) -> ActionOutcome {
        ActionOutcome::Used(vec![(unit.to_owned(), amount)])
    }

    #[test]
    fn the_error_for_an_unknown_outcome_names_a_move_and_the_remedy() {
        let log = LogId { group: GroupId(2), era: 1 };
        let detail = too_old_error(DecisionId { log, leaf_index: 42 }).detail;
        assert!(detail.contains("moved") && detail.contains("`nethical limit adjust`"), "{detail}");
    }

    #[test]
    fn only_reserved_units_can_be_settled_and_each_outcome_has_a_distinct_mac() {
        let tokens = settle(used("tokens", 3)).expect("tokens are reserved");
        let unit = tenant().keys.keyed_id("unit", "tokens");
        assert_eq!((tokens.slot, tokens.decision, &tokens.used[..]), (Slot(9), 42, &[(unit, 3)][..]));
        assert_eq!(settle(used("tokens", 3)).expect("the same again").content, tokens.content);
        for unit in ["requests", "tokens.input"] {
            assert_eq!(settle(used(unit, 3)).map_err(|problem| problem.code), Err(Code::MalformedRequest), "{unit}");
        }
        assert!(
            settle(used("tokens", PLAUSIBLE_TOKENS_MAX)).is_ok()
                && settle(used("tokens", PLAUSIBLE_TOKENS_MAX + 1)).is_err()
        );
        let others = [used("tokens", 4), used("usd", 3), ActionOutcome::Used(vec![]), ActionOutcome::Released];
        let mut contents: Vec<_> = others.map(|outcome| settle(outcome).expect("well formed").content).into();
        contents.push(tokens.content);
        contents.sort();
        contents.dedup();
        assert_eq!(contents.len(), 5);
    }
}
