//! The checks that a partition's leader makes before it records an operator's adjustment.
//!
//! The ledger limits a credit to the spending in a budget's counter, but one counter can cover many
//! agents and models. The leader therefore first checks in the audit trail that the named agent,
//! model or decision was charged at least the credited amount.

use std::collections::BTreeMap;
use std::time::Duration;

use nethical_audit::filter::Filter;
use nethical_audit::leaf::codec::KIND_CHARGE;
use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_audit_store::aggregates::HOUR_NS;
use nethical_audit_store::aggregates::query::{AggregateQuery, GroupedTotals};
use nethical_audit_store::search::{Order, Search};
use nethical_env::timeout;
use nethical_ledger::command::{ChargeV1, CorrectedV1};
use nethical_ledger::outcome::ReservationOutcomeV1;
use nethical_ledger::quota::reservation::ReservationKey;
use nethical_protocol::action::{Action, money};
use nethical_protocol::api::StatsBy;
use nethical_protocol::control::caller::forbidden;
use nethical_protocol::control::{LimitKind, LimitOwner};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, DecisionId, KeyedId};

use crate::audit::reader::{details, entry};
use crate::decide::replica::PartitionReplica;
use crate::decide::reply::unit_name;
use crate::governance::quota::Quota;
use crate::governance::quota::charge::backdate::{self, Backdate};
use crate::governance::quota::charge::{ChargeRequestV1, CorrectionV1, is_money_or_tokens};
use crate::governance::quota::usage::last_decision;
use crate::runtime::problem::not_found;

/// The kind byte of a settlement.
const RESERVATION_CLOSED: u8 = 6;
/// Maximum number of pages that are searched for each kind of record, and the size of a page.
const PAGES_MAX: usize = 64;
const PAGE_RECORDS_MAX: usize = 1_000;
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum time that a credit waits for the hourly aggregates to catch up with the audit log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for reading the spending of a user.
const USER_TIMEOUT: Duration = Duration::from_secs(2);

/// Net charged amounts, by unit.
type NetCharges = BTreeMap<KeyedId, i128>;

/// Returns the error for an adjustment that changes nothing.
pub(in crate::governance::quota) fn adjustment_refused(reason: String) -> Problem {
    Problem::new(Code::InvalidChange, format!("nothing was adjusted: {reason}"))
}

/// Completes an adjustment's command from the audit trail, and checks its units, its credits and the
/// owners of its budgets. This runs on the leader of the agent's partition.
pub(super) async fn prepare(
    quota: &Quota,
    replica: &PartitionReplica,
    request: &ChargeRequestV1,
    correction: &CorrectionV1,
    charge: &mut ChargeV1,
) -> Result<(), Problem> {
    check_custom_units(quota, request)?;

    let call = &request.call;
    if let Some(id) = correction.decision {
        let (at_ns, decided) = corrected_decision(quota, replica, id, charge).await?;
        if !decided.user.is_none() {
            charge.named_user = decided.user;
        }
        let control_rev = ControlRevision(decided.control_rev);
        charge.region = decided.region;
        charge.corrects = Some(CorrectedV1 { leaf_index: id.leaf_index, control_rev });
        charge.effective_ns = Some(at_ns);
        check_owners(quota, replica, correction.party, charge)?;
        if has_credit(charge) {
            let charged = net_charge_of(quota, replica, id.leaf_index, &decided).await?;
            check_credit(quota, charge, &charged, &format!("decision {id}"))?;
        }
        return Ok(());
    }

    let tenant = quota.control_cache.tenant(&call.tenant)?;
    let backdate = backdate::resolve(&correction.date, tenant.time_zone(), quota.env.clock.wall_ns())?;
    charge.effective_ns = backdate.as_ref().map(|backdate| backdate.at_ns);

    // Budgets can select by cohort and region, which are taken from the agent's latest action.
    let is_known = replica.machine.lock().ledger.has_agent(&charge.actor);
    match last_decision(quota, replica, &charge.actor).await {
        Some((_, last)) => {
            charge.cohort = last.cohort;
            charge.region = last.region;
        }
        None if is_known => {}
        None => return Err(not_found("agent", format!("{:?} in tenant {:?}", call.agent, call.tenant))),
    }
    check_owners(quota, replica, correction.party, charge)?;
    if has_credit(charge) {
        check_agent_credit(quota, replica, call, charge, backdate.as_ref()).await?;
    }
    Ok(())
}

/// Refuses a custom unit unless one of the tenant's limits counts its amounts. A backdated
/// adjustment needs no budget, so it would otherwise record a misspelt unit and report success.
fn check_custom_units(quota: &Quota, request: &ChargeRequestV1) -> Result<(), Problem> {
    let view = quota.control_cache.view();
    for (unit, _) in &request.amounts {
        let is_counted = view
            .limits_of(&request.call.tenant)
            .any(|(_, spec)| spec.unit == *unit && !matches!(spec.kind, LimitKind::Concurrency { .. }));
        if !is_counted && !is_money_or_tokens(unit) {
            return Err(adjustment_refused(format!(
                "{unit:?} is not money, tokens or the unit of one of the tenant's budgets or rate limits"
            )));
        }
    }
    Ok(())
}

/// Refuses a tenant's adjustment if it matches a budget that the cluster owns. Skipping only that
/// budget would make its usage disagree with the statistics. `charge` must already have all the
/// attributes that select budgets.
fn check_owners(
    quota: &Quota,
    replica: &PartitionReplica,
    party: LimitOwner,
    charge: &ChargeV1,
) -> Result<(), Problem> {
    let cluster_budget = replica.machine.lock().ledger.cluster_budget_of(charge);
    let Some(number) = cluster_budget.filter(|_| party == LimitOwner::Tenant) else { return Ok(()) };
    Err(forbidden(format!(
        "nothing was adjusted: budget `{}` was set by a cluster administrator, and only a cluster administrator can \
         adjust the spending that it counts",
        quota.control_cache.view().limit_name(number)
    )))
}

fn has_credit(charge: &ChargeV1) -> bool {
    charge.amounts.iter().any(|(_, amount)| *amount < 0)
}

/// Returns the log time and the leaf of a decision whose charge can be adjusted.
async fn corrected_decision(
    quota: &Quota,
    replica: &PartitionReplica,
    id: DecisionId,
    charge: &ChargeV1,
) -> Result<(u64, DecisionLeaf), Problem> {
    if id.log.group != replica.group.id() {
        return Err(adjustment_refused(format!(
            "the agent of decision {id} has moved to another partition; name the agent instead"
        )));
    }
    let (leaf, _) = quota.reader.leaf(id.log.group, id.leaf_index).await?;
    let LeafEvent::Decision(decided) = leaf.event else { return Err(not_found("decision", id)) };
    if !decided.is_allowed() {
        return Err(adjustment_refused(format!("decision {id} did not allow the action, so it was not charged")));
    }
    // A later settlement would refund the same units again.
    let key = ReservationKey { slot: charge.actor.slot, leaf_index: id.leaf_index };
    if replica.machine.lock().ledger.reservation(&key).is_some() {
        return Err(adjustment_refused(format!("decision {id} can still be settled; use `nethical limit settle`")));
    }
    Ok((leaf.now_ns, *decided))
}

/// Returns the net charge of a decision, including its settlement and earlier adjustments.
async fn net_charge_of(
    quota: &Quota,
    replica: &PartitionReplica,
    leaf_index: u64,
    decided: &DecisionLeaf,
) -> Result<NetCharges, Problem> {
    let mut charged: NetCharges = decided.charged_amounts().collect();
    let agent_filter = Filter { tenant: Some(decided.tenant), agent: Some(decided.agent), ..Filter::default() };

    // Search the agent's later records once for settlements and once for adjustments.
    'kinds: for kind in [RESERVATION_CLOSED, KIND_CHARGE] {
        // A decision without a reservation has no settlement.
        if kind == RESERVATION_CLOSED && decided.reserved_mask == 0 {
            continue;
        }
        let filter = Filter { kind: Some(kind), ..agent_filter };
        let mut from = Some(leaf_index);
        for _ in 0..PAGES_MAX {
            let search =
                Search { filter, order: Order::Ascending, from, limit: PAGE_RECORDS_MAX, bytes_max: PAGE_BYTES_MAX };
            let page = replica.store.search(&quota.reader.index_cache, &search).await.map_err(entry::internal_error)?;
            for hit in &page.hits {
                match LeafV1::decode(&hit.leaf).map_err(entry::internal_error)?.event {
                    LeafEvent::ReservationClosed(closed) if closed.decision_leaf_index == leaf_index => {
                        add_amounts(&mut charged, closed.charged_amounts());
                        // Only an expiry can be followed by another settlement.
                        if closed.outcome != ReservationOutcomeV1::Expired as u8 {
                            continue 'kinds;
                        }
                    }
                    LeafEvent::Charge(earlier) if earlier.decision_leaf_index == leaf_index => {
                        add_amounts(&mut charged, earlier.charged_amounts())
                    }
                    _ => {}
                }
            }
            if page.is_end {
                continue 'kinds;
            }
            from = Some(page.cursor);
        }
        return Err(adjustment_refused(
            "too many records follow the decision to check its charge; name its agent instead".to_owned(),
        ));
    }
    Ok(charged)
}

fn add_amounts(charged: &mut NetCharges, amounts: impl Iterator<Item = (KeyedId, i128)>) {
    for (unit, amount) in amounts {
        *charged.entry(unit).or_default() += amount;
    }
}

/// Returns the hours of the longest matching window, unless the adjustment takes effect before it.
fn window_hours(start_ns: Option<u64>, effective_ns: Option<u64>) -> Option<(u64, u64)> {
    let start_ns = start_ns?;
    effective_ns.is_none_or(|at_ns| at_ns >= start_ns).then_some((start_ns / HOUR_NS, u64::MAX))
}

/// Checks a credit against the agent's spending in the longest window that it changes. A backdated
/// credit is also checked against the agent's and the user's spending in the month of its date.
async fn check_agent_credit(
    quota: &Quota,
    replica: &PartitionReplica,
    call: &Action,
    charge: &ChargeV1,
    backdate: Option<&Backdate>,
) -> Result<(), Problem> {
    let clock = &quota.env.clock;
    let start_ns = replica.machine.lock().ledger.charge_window_start_ns(charge, clock.wall_ns());
    let may_have_moved = !replica.machine.lock().ledger.ownership().predecessors.is_empty();
    // Without a matching budget, the ledger refuses the adjustment. If the agent has moved here,
    // part of its spending is in another partition's aggregates, so only the ledger checks it.
    // The ledger cannot check a backdated credit, so that is limited to the spending known here.
    let window = window_hours(start_ns, charge.effective_ns).filter(|_| !may_have_moved);
    if window.is_none() && backdate.is_none() {
        return Ok(());
    }

    let pool = &*quota.env.blocking_pool;
    let deadline = clock.now() + CATCH_UP_TIMEOUT;
    while !replica.store.advance_aggregates(pool).await.map_err(entry::internal_error)? {
        if clock.now() >= deadline {
            let detail = "nothing was adjusted: the partition's statistics are not up to date yet; try again";
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(1_000));
        }
    }
    let query = |hours: (u64, u64)| AggregateQuery {
        hours,
        tenants: vec![charge.actor.tenant.0],
        agent: Some(charge.actor.agent.0),
        group_by: vec![StatsBy::Tool],
        ..AggregateQuery::default()
    };
    if let Some(hours) = window {
        let aggregates = replica.store.query_aggregates(pool, query(hours)).await.map_err(entry::internal_error)?;
        // Incomplete totals could refuse a valid credit. The ledger still checks it.
        if !aggregates.has_overflowed {
            let period = "in the current window; to correct earlier spending, give its date";
            check_against_aggregates(quota, call, charge, &aggregates, period)?;
        }
    }

    let Some(backdate) = backdate else { return Ok(()) };
    let period = if may_have_moved { "in that month in its current partition" } else { "in that month" };
    let month = query(backdate.month_hours);
    let aggregates = replica.store.query_aggregates(pool, month.clone()).await.map_err(entry::internal_error)?;
    check_against_aggregates(quota, call, charge, &aggregates, period)?;
    if charge.named_user.is_none() {
        return Ok(());
    }

    let reading =
        Box::pin(replica.store.query_user_aggregates(pool, &quota.reader.index_cache, charge.named_user, month));
    let aggregates = timeout(&**clock, USER_TIMEOUT, reading).await.transpose().map_err(entry::internal_error)?;
    let Some(aggregates) = aggregates.flatten() else {
        return Err(adjustment_refused("the user has too many records to check; name a decision instead".to_owned()));
    };
    check_against_aggregates(quota, call, charge, &aggregates, &format!("on behalf of this user {period}"))
}

/// Checks a credit against the total of `aggregates`, and against the model's part if one is named.
fn check_against_aggregates(
    quota: &Quota,
    call: &Action,
    charge: &ChargeV1,
    aggregates: &GroupedTotals,
    period: &str,
) -> Result<(), Problem> {
    let mut agent_charges = NetCharges::new();
    let mut model_charges = NetCharges::new();
    for (key, totals) in &aggregates.groups {
        let spend = totals.spend.iter().map(|(unit, amount)| (KeyedId(*unit), i128::from(*amount)));
        if key.tool == charge.tool.0 {
            add_amounts(&mut model_charges, spend.clone());
        }
        add_amounts(&mut agent_charges, spend);
    }
    check_credit(quota, charge, &agent_charges, &format!("agent {:?} {period}", call.agent))?;
    if call.name.is_empty() {
        return Ok(());
    }
    check_credit(quota, charge, &model_charges, &format!("this agent's calls to {:?} {period}", call.name))
}

/// Refuses a credit that exceeds `charged`, which is the net charge of `what`.
fn check_credit(quota: &Quota, charge: &ChargeV1, charged: &NetCharges, what: &str) -> Result<(), Problem> {
    for (unit, amount) in &charge.amounts {
        let spent = details::clamp_to_i64(charged.get(unit).copied().unwrap_or(0)).max(0);
        if *amount < -spent {
            let view = quota.control_cache.view();
            let tenant = view.record_tenant(charge.actor.tenant)?;
            let name = unit_name(&view.unit_names_of(&tenant), *unit);
            let (credit, unit_label) = money::format_amount(&name, amount.unsigned_abs());
            let spent = money::format_signed(&name, spent);
            return Err(adjustment_refused(format!(
                "the credit of {credit} {unit_label} exceeds the {spent} {unit_label} charged for {what}"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dated_credit_is_checked_against_the_window_that_it_changes() {
        assert_eq!(window_hours(Some(5 * HOUR_NS), Some(6 * HOUR_NS)), Some((5, u64::MAX)));
        assert_eq!(window_hours(Some(5 * HOUR_NS), Some(4 * HOUR_NS)), None);
    }
}
