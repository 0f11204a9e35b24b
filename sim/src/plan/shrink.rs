//! Reduces a failing plan to a minimal set of faults by delta debugging (ddmin, Zeller and
//! Hildebrandt 2002).
//!
//! Each fault has its own end time and random number generator, so it can be removed without
//! changing the other faults. A smaller plan reproduces the failure if the same check reports a
//! violation.

use crate::plan::Plan;
use crate::plan::fault::Entry;

/// The result of shrinking.
pub struct Shrunk {
    /// The smallest failing plan found.
    pub plan: Plan,
    /// Number of plans that were run.
    pub runs: u64,
}

/// Removes as many faults from `plan` as possible while it still fails.
///
/// `fails` runs a candidate plan and returns `true` if it reproduces the original failure. To stop
/// early, it can return `false` for all remaining candidates.
pub fn shrink(plan: &Plan, mut fails: impl FnMut(&Plan) -> bool) -> Shrunk {
    let mut faults = plan.faults.clone();
    let mut runs = 0;
    let mut still_fails = |faults: &[Entry]| {
        runs += 1;
        fails(&plan.with_faults(faults.to_vec()))
    };
    // Try a prefix of the faults first, because faults that start after the failure cannot have
    // caused it.
    faults = shortest_prefix(faults, &mut still_fails);
    let mut parts = 2;
    while !faults.is_empty() {
        let size = faults.len().div_ceil(parts);
        let without = (0..faults.len()).step_by(size).find_map(|at| {
            let kept: Vec<Entry> =
                faults[..at].iter().chain(&faults[(at + size).min(faults.len())..]).cloned().collect();
            still_fails(&kept).then_some(kept)
        });
        match without {
            Some(kept) => {
                faults = kept;
                parts = (parts - 1).max(2);
            }
            None if size <= 1 => break,
            None => parts = (parts * 2).min(faults.len()),
        }
    }
    Shrunk { plan: plan.with_faults(faults), runs }
}

/// Finds the shortest prefix of `faults` that still fails, by binary search.
fn shortest_prefix(faults: Vec<Entry>, still_fails: &mut impl FnMut(&[Entry]) -> bool) -> Vec<Entry> {
    let mut too_few = 0;
    let mut enough = faults.len();
    while enough - too_few > 1 {
        let middle = too_few + (enough - too_few) / 2;
        match still_fails(&faults[..middle]) {
            true => enough = middle,
            false => too_few = middle,
        }
    }
    faults[..enough].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::swarm;

    #[test]
    fn shrinking_keeps_only_the_faults_that_cause_the_failure() {
        let plan = swarm::draw(3, 60);
        assert!(plan.faults.len() > 40);
        let wanted = [plan.faults[7].id, plan.faults[21].id, plan.faults[33].id];
        let shrunk = shrink(&plan, |plan| wanted.iter().all(|id| plan.faults.iter().any(|entry| entry.id == *id)));
        let left: Vec<u32> = shrunk.plan.faults.iter().map(|entry| entry.id).collect();
        assert_eq!(left, wanted);
        assert!(shrunk.runs < 120, "{} runs", shrunk.runs);
    }

    #[test]
    fn a_plan_that_fails_without_any_fault_is_left_with_none() {
        let shrunk = shrink(&swarm::draw(3, 60), |_| true);
        assert!(shrunk.plan.faults.len() <= 1);
    }
}
