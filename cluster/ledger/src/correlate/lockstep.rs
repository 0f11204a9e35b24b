//! Detects groups of agents that act in *lockstep*, that is, perform exactly the same actions
//! within a minute. Agents are grouped by their *signature*, which is a hash of all actions of one
//! agent in that minute.
//!
//! A single occurrence may be a coincidence, or a script that all agents run. A group is therefore
//! reported only if most of its agents act in lockstep again within a ten-minute window. A
//! signature that several agents shared before that window counts as routine and is not reported.

use std::collections::{BTreeMap, VecDeque};

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::ALARM_AGENTS_MAX;

use super::filter::Filter;
use super::{Pattern, mix};
use crate::correlate::baseline::{Baseline, Excess};

/// Minimum number of agents in a group that is reported.
const CLUSTER_MIN: u64 = 4;
/// Maximum number of groups that are checked for lockstep in each minute. The largest groups are
/// chosen.
const GROUPS_MAX: usize = 8;
/// A group is unusually large only if it has at least 2^`OCTAVES` times the usual number of agents.
const OCTAVES: u32 = 1;
/// Maximum number of signatures stored per minute. If there are more, those shared by the fewest
/// agents are omitted.
const SIGNATURES_MAX: usize = 200;
/// Size of the Bloom filter of known signatures, in 64-bit words. Each of the filter's two
/// generations takes 8 KiB and stores 6,500 signatures.
const SIGNATURES_WORDS: usize = 1_024;

#[derive(Debug, Clone, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct Group {
    count: u64,
    /// A sample of the group, which consists of the agents with the smallest keyed ids.
    sample: Vec<KeyedId>,
}

/// An unusually large group of agents that acted identically in one minute.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct Suspect {
    cell: u64,
    sample: Vec<KeyedId>,
}

/// The lockstep detector of one tenant.
#[derive(Debug, Clone, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(super) struct Lockstep {
    /// Signatures that several agents shared before the current window.
    known: Filter<SIGNATURES_WORDS>,
    /// The signatures that several agents shared within the current window, as
    /// `(minute, signature)` pairs, oldest first.
    shared: VecDeque<(u64, u64)>,
    suspects: VecDeque<Suspect>,
    usual: Baseline,
}

impl Lockstep {
    /// Finishes a minute, and returns the largest group of agents that must be reported for acting
    /// in lockstep. `signed` contains the signature of each agent's actions, ordered by agent, and
    /// `acted` is the number of agents that were active.
    pub fn close(&mut self, cell: u64, signed: Vec<(u64, KeyedId)>, acted: u64) -> Option<(Excess, Vec<KeyedId>)> {
        self.forget(cell);
        let mut groups: BTreeMap<u64, Group> = BTreeMap::new();
        for (signature, agent) in signed {
            let group = groups.entry(signature).or_default();
            group.count += 1;
            if group.sample.len() < ALARM_AGENTS_MAX {
                group.sample.push(agent);
            }
        }
        let mut shared: Vec<(u64, Group)> = groups.into_iter().filter(|(_, group)| group.count > 1).collect();
        shared.sort_by_key(|(signature, group)| (u64::MAX - group.count, *signature));
        let is_minority = |group: &Group| group.count * 2 <= acted;
        let fresh = shared.iter().filter(|(signature, group)| !self.known.knows(mix(*signature)) && is_minority(group));
        let fresh: Vec<&Group> = fresh.take(GROUPS_MAX).map(|(_, group)| group).collect();
        self.shared.extend(shared.iter().take(SIGNATURES_MAX).map(|(signature, _)| (cell, *signature)));
        let found = fresh.iter().filter_map(|group| self.judge(cell, group)).max_by_key(|(excess, _)| excess.observed);
        self.usual.learn(fresh.first().map_or(0, |group| group.count));
        found
    }

    /// Records a group of agents as a suspect if it is unusually large. Reports the group if it
    /// largely overlaps with a suspect group from an earlier minute.
    fn judge(&mut self, cell: u64, group: &Group) -> Option<(Excess, Vec<KeyedId>)> {
        let excess = self.usual.excess(group.count, CLUSTER_MIN, OCTAVES, 0)?;
        let again = self.suspects.iter().any(|suspect| suspect.cell < cell && overlap(&suspect.sample, &group.sample));
        self.suspects.push_back(Suspect { cell, sample: group.sample.clone() });
        again.then(|| (excess, group.sample.clone()))
    }

    fn forget(&mut self, cell: u64) {
        let is_over = |then: u64| cell >= then + Pattern::LockstepAgents.cells();
        let old = self.shared.partition_point(|(then, _)| is_over(*then));
        for (_, signature) in self.shared.drain(..old) {
            self.known.insert(mix(signature));
        }
        self.suspects.retain(|suspect| !is_over(suspect.cell));
    }
}

/// Returns `true` if more than half of the agents in the smaller sample are also in the other
/// sample.
fn overlap(left: &[KeyedId], right: &[KeyedId]) -> bool {
    let both = left.iter().filter(|agent| right.contains(agent)).count();
    both * 2 > left.len().min(right.len())
}
