//! Checks that limits are never exceeded (guarantee G5 in ARCHITECTURE.md). No agent may exceed its
//! rate and burst in any interval of log time, and no budget may be overspent, even if all
//! partitions share it. If a limit changes during the run, the check uses its highest value.

use std::collections::BTreeMap;

use super::Findings;
use crate::plan::tenants::{SINGLE, SPREAD};

const SECOND_NS: u128 = 1_000_000_000;

/// Finds limits that allowed more than their configured amount.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let mut times: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut spent: u64 = 0;
    let mut shared: BTreeMap<u64, u64> = BTreeMap::new();
    let mut everybody: Vec<u64> = Vec::new();
    let mut coins: u64 = 0;
    let mut strides: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let house = &findings.plan.work.house;
    let fleet = findings.plan.work.fleet;
    let limits = &findings.plan.work.shared;
    for recorded in findings.all_decisions().into_iter().filter(|recorded| recorded.decision.verdict < 2) {
        let Some(operation) = recorded.operation else { continue };
        if operation.tenant == SPREAD {
            if let Some((_, window_s)) = fleet {
                *shared.entry(recorded.leaf.now_ns / (window_s * SECOND_NS as u64)).or_default() += 1;
            }
            everybody.push(recorded.leaf.now_ns);
            times.entry(operation.agent.clone()).or_default().push(recorded.leaf.now_ns);
        }
        if operation.tenant == SINGLE {
            spent += operation.credits;
            coins += operation.coins;
            strides.entry(operation.agent.clone()).or_default().push(recorded.leaf.now_ns);
        }
    }
    let (rate, burst) = findings.plan.work.pace;
    let mut found: Vec<String> = times.iter().filter_map(|(agent, times)| over(agent, times, rate, burst)).collect();
    found.extend(limits.tide.and_then(|(rate, burst)| over("the multi-partition tenant", &everybody, rate, burst)));
    found.extend(limits.pond.and_then(|(cap, window_s)| too_many_within(&everybody, cap, window_s)));
    if let Some((rate, burst)) = house.stride {
        found.extend(strides.iter().filter_map(|(agent, times)| over(agent, times, rate, burst)));
    }
    if let Some(cap) = house.coins.filter(|cap| coins > *cap) {
        found.push(format!("actions costing {coins} millionths of a dollar were allowed, but the budget is {cap}"));
    }
    let purse = findings.plan.work.purse;
    if spent > purse {
        found.push(format!("actions costing {spent} credits were allowed, but the budget is {purse}"));
    }
    if let Some((cap, window_s)) = fleet {
        for (window, count) in shared.into_iter().filter(|(_, count)| *count > cap) {
            let at_s = window * window_s;
            found.push(format!(
                "{count} requests were allowed in the window that starts at {at_s} s; the shared cap is {cap}"
            ));
        }
    }
    found
}

/// Describes the first sliding window of `window_s` seconds in which more than `cap` requests were
/// allowed. `times` must be sorted.
fn too_many_within(times: &[u64], cap: u64, window_s: u64) -> Option<String> {
    let window_ns = window_s * SECOND_NS as u64;
    let mut first = 0;
    for (last, at) in times.iter().enumerate() {
        while at - times[first] >= window_ns {
            first += 1;
        }
        if (last - first + 1) as u64 > cap {
            return Some(format!(
                "{} requests were allowed in the {window_s} s before time {at} ns; the cap is {cap}",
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
fn over(agent: &str, times: &[u64], rate: u64, burst: u64) -> Option<String> {
    let rate = i128::from(rate);
    let capacity = (u128::from(burst) * SECOND_NS) as i128;
    let first = *times.first()?;
    let mut least = i128::MAX;
    for (number, time) in (0i128..).zip(times) {
        let earned = i128::from(time.saturating_sub(first)) * rate;
        let before = number * SECOND_NS as i128 - earned;
        least = least.min(before);
        if before + SECOND_NS as i128 - least > capacity {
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
        assert_eq!(too_many_within(&[0, 1, second, second + 1], 2, 1), None);
        assert!(too_many_within(&[0, 1, second - 1], 2, 1).is_some());
    }

    #[test]
    fn exactly_the_burst_plus_the_rate_is_allowed() {
        let second = SECOND_NS as u64;
        assert_eq!(over("a", &[0, 0, 0, second, 2 * second, 3 * second], 1, 3), None);
        assert!(over("a", &[0, 0, 0, 0], 1, 3).is_some());
        assert!(over("a", &[0, 0, 0, second - 1], 1, 3).is_some());
        assert!(over("a", &[0, 9 * second, 9 * second, 9 * second, 9 * second], 1, 3).is_some());
    }
}
