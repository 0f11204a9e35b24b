//! Finds agents that do exactly the same in a minute. Once may be chance, or a script that
//! everybody runs. It is a cluster if most of the same agents do it again within the window, and
//! nobody did the same before.

use std::collections::{BTreeMap, VecDeque};

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::ALARM_AGENTS_MAX;

use super::filter::Filter;
use super::{Pattern, mix};
use crate::correlate::baseline::{Baseline, Excess};

/// Fewest agents in a cluster.
const CLUSTER_MIN: u64 = 4;
/// Largest groups of one minute that are compared with later ones.
const GROUPS_MAX: usize = 8;
/// Octaves above the usual size of such a group.
const OCTAVES: u32 = 1;
/// Signatures remembered per minute. With more, each is shared by too few agents to matter.
const SIGNATURES_MAX: usize = 200;
/// 8 KiB a generation: 6,500 signatures.
const SIGNATURES_WORDS: usize = 1_024;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Group {
    count: u64,
    /// Agents with the smallest keyed ids.
    sample: Vec<KeyedId>,
}

/// An unusually large group.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Suspect {
    cell: u64,
    sample: Vec<KeyedId>,
}

/// Lockstep state of a tenant.
#[derive(Debug, Clone, Default)]
pub(super) struct Lockstep {
    /// Signatures shared before the window.
    known: Filter<SIGNATURES_WORDS>,
    /// Signatures shared within the window, with their minutes, oldest first.
    shared: VecDeque<(u64, u64)>,
    suspects: VecDeque<Suspect>,
    usual: Baseline,
}

impl Lockstep {
    /// Ends a minute. `signed` holds the agents' signatures in order of agents, `acted` the number
    /// of agents that acted.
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

    /// Notes an unusually large group as a suspect. Reports it if it contains most agents of an
    /// earlier suspect.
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

/// True if more than half of the smaller sample is also in the other one.
fn overlap(left: &[KeyedId], right: &[KeyedId]) -> bool {
    let both = left.iter().filter(|agent| right.contains(agent)).count();
    both * 2 > left.len().min(right.len())
}
