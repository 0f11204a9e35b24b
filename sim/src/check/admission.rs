//! Checks that limits are never exceeded (guarantee G5 in ARCHITECTURE.md). No agent may exceed its
//! rate and burst in any interval of log time, and no budget may be overspent, even if all
//! partitions share it. If a limit changes during the run, the check uses its highest value.

use std::collections::BTreeMap;

use nethical_protocol::ids::KeyedId;

use super::CheckInput;
use crate::plan::tenants::{SINGLE_TENANT, SPREAD_TENANT};

const SECOND_NS: u128 = 1_000_000_000;

/// Finds limits that allowed more than their configured amount.
pub fn check(input: &CheckInput<'_>) -> Vec<String> {
    let mut agent_times: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut credits_spent: u64 = 0;
    let mut window_counts: BTreeMap<u64, u64> = BTreeMap::new();
    let mut user_counts: BTreeMap<(KeyedId, u64), u64> = BTreeMap::new();
    let mut tenant_times: Vec<u64> = Vec::new();
    let mut micros_spent: u64 = 0;
    let mut single_agent_times: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let extra_limits = &input.plan.workload.extra_limits;
    let shared_budget = input.plan.workload.shared_budget;
    let shared_limits = &input.plan.workload.shared_limits;
    for recorded in input.all_decisions().into_iter().filter(|recorded| recorded.decision.verdict < 2) {
        let Some(operation) = recorded.operation else { continue };
        if operation.tenant == SPREAD_TENANT {
            if let Some((_, window_s)) = shared_budget {
                *window_counts.entry(recorded.leaf.now_ns / (window_s * SECOND_NS as u64)).or_default() += 1;
            }
            if let Some((_, window_s)) = shared_limits.user_budget {
                let window = recorded.leaf.now_ns / (window_s * SECOND_NS as u64);
                *user_counts.entry((recorded.decision.user, window)).or_default() += 1;
            }
            tenant_times.push(recorded.leaf.now_ns);
            agent_times.entry(operation.agent.clone()).or_default().push(recorded.leaf.now_ns);
        }
        if operation.tenant == SINGLE_TENANT {
            credits_spent += operation.credits;
            micros_spent += operation.cost_micros;
            single_agent_times.entry(operation.agent.clone()).or_default().push(recorded.leaf.now_ns);
        }
    }
    let (rate, burst) = input.plan.workload.agent_rate;
    let mut violations: Vec<String> =
        agent_times.iter().filter_map(|(agent, times)| check_rate(agent, times, rate, burst)).collect();
    violations.extend(
        shared_limits
            .rate
            .and_then(|(rate, burst)| check_rate("the multi-partition tenant", &tenant_times, rate, burst)),
    );
    violations.extend(
        shared_limits.rolling_window.and_then(|(cap, window_s)| check_rolling_window(&tenant_times, cap, window_s)),
    );
    if let Some((rate, burst)) = extra_limits.agent_rate {
        violations.extend(single_agent_times.iter().filter_map(|(agent, times)| check_rate(agent, times, rate, burst)));
    }
    if let Some(cap) = extra_limits.cost_micros.filter(|cap| micros_spent > *cap) {
        violations.push(format!(
            "actions costing {micros_spent} millionths of a dollar were allowed, but the budget is {cap}"
        ));
    }
    let budget = input.plan.workload.daily_budget;
    if credits_spent > budget {
        violations.push(format!("actions costing {credits_spent} credits were allowed, but the budget is {budget}"));
    }
    if let Some((cap, window_s)) = shared_budget {
        for (window, count) in window_counts.into_iter().filter(|(_, count)| *count > cap) {
            let at_s = window * window_s;
            violations.push(format!(
                "{count} requests were allowed in the window that starts at {at_s} s; the shared cap is {cap}"
            ));
        }
    }
    if let Some((cap, _)) = shared_limits.user_budget {
        for ((user, window), count) in user_counts.into_iter().filter(|(_, count)| *count > cap) {
            violations.push(format!("user {user} was allowed {count} requests in window {window}; the cap is {cap}"));
        }
    }
    violations
}

/// Describes the first sliding window of `window_s` seconds in which more than `cap` requests were
/// allowed. `times` must be sorted.
fn check_rolling_window(times: &[u64], cap: u64, window_s: u64) -> Option<String> {
    let window_ns = window_s * SECOND_NS as u64;
    let mut first = 0;
    for (last, time_ns) in times.iter().enumerate() {
        while time_ns - times[first] >= window_ns {
            first += 1;
        }
        if (last - first + 1) as u64 > cap {
            return Some(format!(
                "{} requests were allowed in the {window_s} s before time {time_ns} ns; the cap is {cap}",
                last - first + 1
            ));
        }
    }
    None
}

/// Describes the first interval in which an agent was allowed more than `rate · span + burst`
/// actions.
///
/// Let n(t) be the number of actions allowed in the first t seconds, and let f(t) = n(t) − rate·t.
/// The limit is exceeded if f rises by more than `burst` above its lowest earlier value. The code
/// scales all terms by 10⁹ to use integer nanoseconds.
fn check_rate(agent: &str, times: &[u64], rate: u64, burst: u64) -> Option<String> {
    let rate = i128::from(rate);
    let capacity = (u128::from(burst) * SECOND_NS) as i128;
    let first_ns = *times.first()?;
    let mut lowest = i128::MAX;
    for (count, time) in (0i128..).zip(times) {
        let refilled = i128::from(time.saturating_sub(first_ns)) * rate;
        let excess = count * SECOND_NS as i128 - refilled;
        lowest = lowest.min(excess);
        if excess + SECOND_NS as i128 - lowest > capacity {
            return Some(format!(
                "{agent} was allowed more than its limit ({rate} actions/s, burst {burst}) at time {time} ns"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cap_applies_to_every_sliding_window() {
        let second = SECOND_NS as u64;
        assert_eq!(check_rolling_window(&[0, 1, second, second + 1], 2, 1), None);
        assert!(check_rolling_window(&[0, 1, second - 1], 2, 1).is_some());
    }

    #[test]
    fn exactly_the_burst_plus_the_rate_is_allowed() {
        let second = SECOND_NS as u64;
        assert_eq!(check_rate("a", &[0, 0, 0, second, 2 * second, 3 * second], 1, 3), None);
        assert!(check_rate("a", &[0, 0, 0, 0], 1, 3).is_some());
        assert!(check_rate("a", &[0, 0, 0, second - 1], 1, 3).is_some());
        assert!(check_rate("a", &[0, 9 * second, 9 * second, 9 * second, 9 * second], 1, 3).is_some());
    }
}
