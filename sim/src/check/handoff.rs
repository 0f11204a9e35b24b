//! Checks that an agent keeps its state when it is handed off to another partition. The log time of
//! the agent's decisions must increase across the handoff. The control revision and the agent's
//! epoch must not decrease. The epoch counts the changes to the agent's status or hold.

use std::collections::BTreeMap;

use super::{Findings, Recorded};

/// Finds agents that lost state in a handoff or received decisions from two partitions at the same
/// time.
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
                "partition {} leaf {} is inconsistent with its agent's previous decision at partition {} leaf {}",
                leaf.group, leaf.leaf_index, before.leaf.group, before.leaf.leaf_index
            ));
        }
    }
    found
}
