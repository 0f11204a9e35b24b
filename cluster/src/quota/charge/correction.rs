//! The checks that a partition's leader makes before it records an operator's adjustment.
//!
//! The ledger limits a credit to the spending in a budget's counter, but one counter can cover many
//! agents and models. The leader therefore first checks in the audit trail that the named agent,
//! model or decision was charged at least the credited amount.

use std::collections::BTreeMap;
use std::time::Duration;

use nethical_audit::filter::Filter;
use nethical_audit::leaf::codec::CHARGE;
use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_audit_store::search::{Order, Search};
use nethical_audit_store::sums::HOUR_NS;
use nethical_audit_store::sums::query::{Grouped, SumsQuery};
use nethical_env::timeout;
use nethical_ledger::command::{ChargeV1, CorrectedV1};
use nethical_ledger::outcome::ReservationEndV1;
use nethical_ledger::quota::reservation::ReservationKey;
use nethical_protocol::action::{Action, money};
use nethical_protocol::api::StatsBy;
use nethical_protocol::control::LimitOwner;
use nethical_protocol::control::caller::forbidden;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, DecisionId, KeyedId};

use crate::audit::reader::{details, entry};
use crate::decide::replica::PartitionReplica;
use crate::decide::reply::unit_name;
use crate::quota::Quota;
use crate::quota::charge::backdate::{self, Backdate};
use crate::quota::charge::{ChargeRequestV1, CorrectionV1};
use crate::quota::usage::last_decision;
use crate::runtime::problem::not_found;

/// The kind byte of a settlement.
const RESERVATION_ENDED: u8 = 6;
/// Maximum number of pages that are searched for each kind of record, and the size of a page.
const PAGES_MAX: usize = 64;
const PAGE_RECORDS_MAX: usize = 1_000;
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum time that a credit waits for the hourly aggregates to catch up with the audit log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for reading the spending of a user.
const USER_TIMEOUT: Duration = Duration::from_secs(2);

/// Net charged amounts, by unit.
type Charged = BTreeMap<KeyedId, i128>;

/// Returns the error for an adjustment that changes nothing.
pub(in crate::quota) fn refused(why: String) -> Problem {
    Problem::new(Code::InvalidChange, format!("nothing was adjusted: {why}"))
}

/// Completes an adjustment's command from the audit trail, and checks its credits and the owners of
/// its budgets. This runs on the leader of the agent's partition.
pub(super) async fn prepare(
    quota: &Quota,
    replica: &PartitionReplica,
    request: &ChargeRequestV1,
    correction: &CorrectionV1,
    charge: &mut ChargeV1,
) -> Result<(), Problem> {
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
            let charged = charged_for(quota, replica, id.leaf_index, &decided).await?;
            check_credit(quota, charge, &charged, &format!("decision {id}"))?;
        }
        return Ok(());
    }

    let tenant = quota.rules.tenant(&call.tenant)?;
    let backdate = backdate::resolve(&correction.date, tenant.time_zone(), quota.env.clock.wall_ns())?;
    charge.effective_ns = backdate.as_ref().map(|backdate| backdate.at_ns);

    // Budgets can select by cohort and region, which are taken from the agent's latest action.
    let is_known = replica.machine.lock().ledger.knows(&charge.actor);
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

/// Refuses a tenant's adjustment if it matches a budget that the cluster owns. Skipping only that
/// budget would make its usage disagree with the statistics. `charge` must already have all the
/// attributes that select budgets.
fn check_owners(
    quota: &Quota,
    replica: &PartitionReplica,
    party: LimitOwner,
    charge: &ChargeV1,
) -> Result<(), Problem> {
    let of_cluster = replica.machine.lock().ledger.cluster_budget_of(charge);
    let Some(number) = of_cluster.filter(|_| party == LimitOwner::Tenant) else { return Ok(()) };
    Err(forbidden(format!(
        "nothing was adjusted: budget `{}` was set by a cluster administrator, and only a cluster administrator can \
         adjust the spending that it counts",
        quota.rules.view().limit_name(number)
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
        return Err(refused(format!(
            "the agent of decision {id} has moved to another partition; name the agent instead"
        )));
    }
    let (leaf, _) = quota.reader.leaf(id.log.group, id.leaf_index).await?;
    let LeafEvent::Decision(decided) = leaf.event else { return Err(not_found("decision", id)) };
    if !decided.is_allowed() {
        return Err(refused(format!("decision {id} did not allow the action, so it was not charged")));
    }
    // A later settlement would refund the same units again.
    let key = ReservationKey { slot: charge.actor.slot, leaf_index: id.leaf_index };
    if replica.machine.lock().ledger.reservation(&key).is_some() {
        return Err(refused(format!("decision {id} can still be settled; use `nethical limit settle`")));
    }
    Ok((leaf.now_ns, *decided))
}

/// Returns the net charge of a decision, including its settlement and earlier adjustments.
async fn charged_for(
    quota: &Quota,
    replica: &PartitionReplica,
    leaf_index: u64,
    decided: &DecisionLeaf,
) -> Result<Charged, Problem> {
    let mut charged: Charged = decided.charged().collect();
    let of_agent = Filter { tenant: Some(decided.tenant), agent: Some(decided.agent), ..Filter::default() };
    'kinds: for kind in [RESERVATION_ENDED, CHARGE] {
        if kind == RESERVATION_ENDED && decided.reserved == 0 {
            continue;
        }
        let filter = Filter { kind: Some(kind), ..of_agent };
        let mut from = Some(leaf_index);
        for _ in 0..PAGES_MAX {
            let search =
                Search { filter, order: Order::Ascending, from, limit: PAGE_RECORDS_MAX, bytes_max: PAGE_BYTES_MAX };
            let page = replica.store.search(&quota.reader.index_cache, &search).await.map_err(entry::internal)?;
            for hit in &page.hits {
                match LeafV1::decode(&hit.leaf).map_err(entry::internal)?.event {
                    LeafEvent::ReservationEnded(ended) if ended.decision == leaf_index => {
                        add(&mut charged, ended.charged());
                        // Only an expiry can be followed by another settlement.
                        if ended.end != ReservationEndV1::Expired as u8 {
                            continue 'kinds;
                        }
                    }
                    LeafEvent::Charge(earlier) if earlier.decision == leaf_index => {
                        add(&mut charged, earlier.charged())
                    }
                    _ => {}
                }
            }
            if page.is_end {
                continue 'kinds;
            }
            from = Some(page.reached);
        }
        return Err(refused(
            "too many records follow the decision to check its charge; name its agent instead".to_owned(),
        ));
    }
    Ok(charged)
}

fn add(charged: &mut Charged, amounts: impl Iterator<Item = (KeyedId, i128)>) {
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
    let until = clock.now() + CATCH_UP_TIMEOUT;
    while !replica.store.advance_sums(pool).await.map_err(entry::internal)? {
        if clock.now() >= until {
            let detail = "nothing was adjusted: the partition's statistics are not up to date yet; try again";
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(1_000));
        }
    }
    let query = |hours: (u64, u64)| SumsQuery {
        hours,
        tenants: vec![charge.actor.tenant.0],
        agent: Some(charge.actor.agent.0),
        by: vec![StatsBy::Tool],
        ..SumsQuery::default()
    };
    if let Some(hours) = window {
        let sums = replica.store.query_sums(pool, query(hours)).await.map_err(entry::internal)?;
        if !sums.has_overflowed {
            let period = "in the current window; to correct earlier spending, give its date";
            check_sums(quota, call, charge, &sums, period)?;
        }
    }

    let Some(backdate) = backdate else { return Ok(()) };
    let period = if may_have_moved { "in that month in its current partition" } else { "in that month" };
    let month = query(backdate.month_hours);
    let sums = replica.store.query_sums(pool, month.clone()).await.map_err(entry::internal)?;
    check_sums(quota, call, charge, &sums, period)?;
    if charge.named_user.is_none() {
        return Ok(());
    }

    let reading = Box::pin(replica.store.query_user_sums(pool, &quota.reader.index_cache, charge.named_user, month));
    let sums = timeout(&**clock, USER_TIMEOUT, reading).await.transpose().map_err(entry::internal)?;
    let Some(sums) = sums.flatten() else {
        return Err(refused("the user has too many records to check; name a decision instead".to_owned()));
    };
    check_sums(quota, call, charge, &sums, &format!("on behalf of this user {period}"))
}

/// Checks a credit against the total of `sums`, and against the model's part if one is named.
fn check_sums(quota: &Quota, call: &Action, charge: &ChargeV1, sums: &Grouped, period: &str) -> Result<(), Problem> {
    let mut of_agent = Charged::new();
    let mut of_model = Charged::new();
    for (key, totals) in &sums.groups {
        let spend = totals.spend.iter().map(|(unit, amount)| (KeyedId(*unit), i128::from(*amount)));
        if key.tool == charge.tool.0 {
            add(&mut of_model, spend.clone());
        }
        add(&mut of_agent, spend);
    }
    check_credit(quota, charge, &of_agent, &format!("agent {:?} {period}", call.agent))?;
    if call.name.is_empty() {
        return Ok(());
    }
    check_credit(quota, charge, &of_model, &format!("this agent's calls to {:?} {period}", call.name))
}

/// Refuses a credit that exceeds `charged`, which is the net charge of `what`.
fn check_credit(quota: &Quota, charge: &ChargeV1, charged: &Charged, what: &str) -> Result<(), Problem> {
    for (unit, amount) in &charge.amounts {
        let spent = details::clamped(charged.get(unit).copied().unwrap_or(0)).max(0);
        if *amount < -spent {
            let view = quota.rules.view();
            let tenant = view.tenant_of(charge.actor.tenant)?;
            let name = unit_name(&view.units_of(&tenant), *unit);
            let (credit, shown) = money::written(&name, amount.unsigned_abs());
            let spent = money::format_signed(&name, spent);
            return Err(refused(format!(
                "the credit of {credit} {shown} exceeds the {spent} {shown} charged for {what}"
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
