//! An agent that moves to another partition stays the same agent (ARCHITECTURE.md 1). Its log time
//! rises across the move, and neither its epoch nor its control revision goes back.

use std::collections::BTreeMap;

use super::{Findings, Recorded};

/// Finds agents that lost something in a move, or were decided in two partitions at once.
pub fn check(findings: &Findings<'_>) -> Vec<String> {
    let mut last = BTreeMap::new();
    let mut found = Vec::new();
    for recorded in findings.all_decisions() {
        let Recorded { leaf, decision, .. } = recorded;
        let Some(before) = last.insert((decision.tenant, decision.agent), recorded) else { continue };
        let goes_on = before.leaf.now_ns < leaf.now_ns
            && before.decision.epoch <= decision.epoch
            && before.decision.control_rev <= decision.control_rev;
        if before.leaf.group != leaf.group && !goes_on {
            found.push(format!(
                "partition {} leaf {} does not continue its agent from partition {} leaf {}",
                leaf.group, leaf.leaf_index, before.leaf.group, before.leaf.leaf_index
            ));
        }
    }
    found
}
