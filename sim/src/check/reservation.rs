//! Checks that every reservation is closed exactly once. It is closed when its client settles it by
//! reporting the actual usage, or when it expires. It must not expire before its time to live has
//! passed. An expiry charges the reserved tokens, and one late settlement may correct that charge.
//!
//! The log must contain every settlement that was acknowledged to a client, and no reservation may
//! stay open indefinitely. Concurrency limits and lifetime caps must be respected across all
//! partitions.

use std::collections::BTreeMap;

use nethical_audit::leaf::{LeafEvent, ReservationLeaf};
use nethical_protocol::decision::ActionOutcome;
use nethical_protocol::ids::{DecisionId, GroupId};
use nethical_protocol::limits::CLOCK_ERROR_MS_MAX;

use super::{CheckInput, LogReplica};

/// Tolerance for the clock difference between two Raft groups. When a reservation is closed in one
/// group, a reservation in another group can reuse its capacity. If the groups' clocks differ, the
/// two reservations may appear to overlap.
const CLOCK_SKEW_NS: u64 = 2 * CLOCK_ERROR_MS_MAX * 1_000_000;
/// Maximum delay before an overdue reservation is recorded as expired. The delay is bounded because
/// a leader records the expiry with its next Raft entry, and every Raft group has a leader at the
/// end of a run.
const EXPIRY_DELAY_NS_MAX: u64 = 10_000_000_000;
const COMMITTED: u8 = 0;
const RELEASED: u8 = 1;
const EXPIRED: u8 = 2;
const LATE: u8 = ReservationLeaf::LATE;

/// A reservation in the log.
struct LoggedReservation {
    from_ns: u64,
    ttl_ns: u64,
    tokens: u64,
    closure: Option<(u64, u8, u64)>,
}

/// Finds reservations that are inconsistent with the clients' settlements or that exceed a limit.
pub fn check(input: &CheckInput<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    let mut reservations: BTreeMap<(GroupId, u64), LoggedReservation> = BTreeMap::new();
    for (group, log) in input.longest_logs() {
        replay_log(input, group, log, &mut reservations, &mut violations);
    }
    let missing = check_acknowledged(input, &reservations);
    violations.extend(missing);
    let shared_limits = &input.plan.workload.shared_limits;
    if let Some(cap) = shared_limits.concurrency {
        violations.extend(check_concurrency(&reservations, cap));
    }
    let used: u64 = reservations
        .values()
        .map(|reservation| reservation.closure.map_or(reservation.tokens, |(_, _, used)| used.min(reservation.tokens)))
        .sum();
    if let Some(cap) = shared_limits.lifetime_tokens.filter(|cap| used > *cap) {
        violations.push(format!("{used} tokens were used or reserved, but the lifetime cap is {cap}"));
    }
    violations
}

fn replay_log(
    input: &CheckInput<'_>,
    group: GroupId,
    log: &LogReplica,
    reservations: &mut BTreeMap<(GroupId, u64), LoggedReservation>,
    violations: &mut Vec<String>,
) {
    for recorded in input.decisions(log).filter(|recorded| recorded.decision.verdict < 2) {
        let Some(operation) = recorded.operation.filter(|operation| operation.reservation.0 > 0) else { continue };
        let (tokens, ttl_s) = operation.reservation;
        let reservation =
            LoggedReservation { from_ns: recorded.leaf.now_ns, ttl_ns: ttl_s * 1_000_000_000, tokens, closure: None };
        reservations.insert((group, recorded.leaf.leaf_index), reservation);
    }
    for leaf in &log.leaves {
        let LeafEvent::ReservationClosed(closing) = &leaf.event else { continue };
        let Some(reservation) = reservations.get_mut(&(group, closing.decision_leaf_index)) else {
            violations.push(format!("leaf {} of partition {group} ends an unknown reservation", leaf.leaf_index));
            continue;
        };
        violations.extend(check_closing_leaf(input, group, leaf.leaf_index, leaf.now_ns, closing, reservation));
        let used = closing.costs.first().map_or(0, |(_, _, used)| *used);
        // A reservation that is settled late stopped being active when it expired.
        let closed_at_ns = reservation.closure.map_or(leaf.now_ns, |(at_ns, ..)| at_ns);
        reservation.closure = Some((closed_at_ns, closing.outcome, used));
    }
    let last_ns = log.leaves.last().map_or(0, |leaf| leaf.now_ns);
    for ((_, index), reservation) in reservations.range((group, 0)..=(group, u64::MAX)) {
        if reservation.closure.is_none() && reservation.from_ns + reservation.ttl_ns + EXPIRY_DELAY_NS_MAX < last_ns {
            violations.push(format!(
                "the reservation made at leaf {index} of partition {group} was never settled and never expired"
            ));
        }
    }
}

/// Checks the leaf that closes a reservation. Only a late settlement may follow an earlier closure,
/// a settlement must match a client's request, and an expiry must not be early or refund tokens.
fn check_closing_leaf(
    input: &CheckInput<'_>,
    group: GroupId,
    index: u64,
    now_ns: u64,
    closing: &ReservationLeaf,
    reservation: &LoggedReservation,
) -> Option<String> {
    let position = format!("leaf {index} of partition {group}");
    let (reserved, used) = closing.costs.first().map_or((0, 0), |(_, reserved, used)| (*reserved, *used));
    let follows_expiry = matches!(reservation.closure, Some((_, EXPIRED, _)));
    if closing.outcome == LATE && !follows_expiry {
        return Some(format!("{position} is a late settlement that does not follow an expiry"));
    }
    if closing.outcome != LATE && reservation.closure.is_some() {
        return Some(format!(
            "{position} ends the reservation made at leaf {}, which had already ended",
            closing.decision_leaf_index
        ));
    }
    if reserved != reservation.tokens {
        return Some(format!("{position} records {reserved} reserved tokens; expected {}", reservation.tokens));
    }
    let matches_outcome = |settlement: &ActionOutcome| match settlement {
        ActionOutcome::Released => matches!(closing.outcome, RELEASED | LATE) && used == 0,
        ActionOutcome::Reported(_) => false,
        ActionOutcome::Used(amounts) => {
            matches!(closing.outcome, COMMITTED | LATE) && amounts.iter().any(|(_, amount)| *amount == used)
        }
    };
    let settlement = input.history.settlements();
    let is_this_reservation = |id: &DecisionId| id.log.group == group && id.leaf_index == closing.decision_leaf_index;
    let was_reported = settlement.iter().any(|(id, attempts)| {
        is_this_reservation(id) && attempts.iter().any(|settlement| matches_outcome(&settlement.outcome))
    });
    match closing.outcome {
        COMMITTED | RELEASED | LATE => {
            (!was_reported).then(|| format!("{position} settles {used} tokens that no client reported"))
        }
        _ if now_ns < reservation.from_ns + reservation.ttl_ns => {
            Some(format!("{position} expires a reservation too early"))
        }
        _ if used != reserved => Some(format!("{position} expires {reserved} reserved tokens, but charges {used}")),
        _ => None,
    }
}

/// Checks that the logs contain every settlement that was acknowledged to a client.
fn check_acknowledged(
    input: &CheckInput<'_>,
    reservations: &BTreeMap<(GroupId, u64), LoggedReservation>,
) -> Vec<String> {
    let mut violations = Vec::new();
    for (id, settlements) in input.history.settlements() {
        let closure = reservations.get(&(id.log.group, id.leaf_index)).and_then(|reservation| reservation.closure);
        for settlement in settlements.iter().filter(|settlement| settlement.is_confirmed) {
            let is_logged = match (&settlement.outcome, closure) {
                (ActionOutcome::Released, Some((_, RELEASED | LATE, 0))) => true,
                (ActionOutcome::Used(amounts), Some((_, COMMITTED | LATE, used))) => {
                    amounts.iter().any(|(_, amount)| *amount == used)
                }
                _ => false,
            };
            if !is_logged {
                violations.push(format!(
                    "reservation {id}: the settlement {:?} was acknowledged, but the log has {closure:?}",
                    settlement.outcome
                ));
            }
        }
    }
    violations
}

/// Checks that no more than `cap` reservations were ever active at the same time, allowing for
/// clock differences between Raft groups.
fn check_concurrency(reservations: &BTreeMap<(GroupId, u64), LoggedReservation>, cap: u64) -> Option<String> {
    let mut deltas: Vec<(u64, i64)> = Vec::new();
    for reservation in reservations.values() {
        let from_ns = reservation.from_ns + CLOCK_SKEW_NS;
        let until_ns = reservation.closure.map_or(u64::MAX, |(at_ns, ..)| at_ns - CLOCK_SKEW_NS);
        if from_ns < until_ns {
            deltas.extend([(from_ns, 1), (until_ns, -1)]);
        }
    }
    deltas.sort_unstable();
    let mut active = 0i64;
    deltas.into_iter().find_map(|(at_ns, delta)| {
        active += delta;
        (active > cap as i64).then(|| format!("{active} reservations were active at {at_ns} ns; the cap is {cap}"))
    })
}
