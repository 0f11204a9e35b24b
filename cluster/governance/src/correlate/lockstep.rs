//! Finds agents that do exactly the same in a minute. Once may be chance, or a script that
//! everybody runs. It is a cluster if most of the same agents do it again within the window, and
//! nobody did the same before.

use std::collections::{BTreeMap, VecDeque};

use nethical_protocol::ids::KeyedId;
use nethical_protocol::limits::ALARM_AGENTS_MAX;

use super::filter::Filter;
use super::{Pattern, mix};
use crate::correlate::baseline::{Excess, Usual};

/// Fewest agents in a cluster.
const CLUSTER_MIN: u64 = 4;
/// Largest groups of one minute that are compared with later ones.
const GROUPS_MAX: usize = 8;
/// Octaves above the usual size of such a group.
const OCTAVES: u32 = 1;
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
#[derive(Debug, Clone)]
pub(super) struct Lockstep {
    /// Signatures shared before the window.
    known: Filter,
    /// Signatures shared within the window, with their minutes, oldest first.
    shared: VecDeque<(u64, u64)>,
    suspects: VecDeque<Suspect>,
    usual: Usual,
}

impl Lockstep {
    pub fn new() -> Self {
        let (shared, suspects, usual) = (VecDeque::new(), VecDeque::new(), Usual::default());
        Self { known: Filter::new(SIGNATURES_WORDS), shared, suspects, usual }
    }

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
        let known = &self.known;
        let fresh = shared.iter().filter(|(signature, group)| !known.knows(mix(*signature)) && is_minority(group));
        let fresh: Vec<Group> = fresh.take(GROUPS_MAX).map(|(_, group)| group.clone()).collect();
        self.remember(cell, shared.iter().map(|(signature, _)| *signature));
        let found = fresh.iter().filter_map(|group| self.judge(cell, group)).max_by_key(|(excess, _)| excess.observed);
        let suspect = |group: &&Group| self.excess(group).is_some();
        let suspects: Vec<Vec<KeyedId>> = fresh.iter().filter(suspect).map(|group| group.sample.clone()).collect();
        self.suspects.extend(suspects.into_iter().map(|sample| Suspect { cell, sample }));
        self.usual.learn(fresh.first().map_or(0, |group| group.count));
        found
    }

    fn excess(&self, group: &Group) -> Option<Excess> {
        self.usual.excess(group.count, CLUSTER_MIN, OCTAVES, 0)
    }

    /// Reports a group if it contains most agents of an earlier group.
    fn judge(&self, cell: u64, group: &Group) -> Option<(Excess, Vec<KeyedId>)> {
        let excess = self.excess(group)?;
        let again = self.suspects.iter().any(|suspect| suspect.cell < cell && overlap(&suspect.sample, &group.sample));
        again.then(|| (excess, group.sample.clone()))
    }

    /// Remembers up to 200 signatures per minute. With more, each is shared by too few agents to
    /// matter.
    fn remember(&mut self, cell: u64, signatures: impl Iterator<Item = u64>) {
        self.shared.extend(signatures.take(200).map(|signature| (cell, signature)));
    }

    fn forget(&mut self, cell: u64) {
        let over = |then: u64| cell >= then + Pattern::AnomalousCluster.cells();
        let (shared, suspects) = (&self.shared, &self.suspects);
        let (old, ended) = (
            shared.iter().take_while(|(then, _)| over(*then)).count(),
            suspects.iter().take_while(|suspect| over(suspect.cell)).count(),
        );
        let known = &mut self.known;
        self.shared.drain(..old).for_each(|(_, signature)| known.insert(mix(signature)));
        self.suspects.drain(..ended);
    }
}

/// True if more than half of the smaller sample is also in the other one.
fn overlap(left: &[KeyedId], right: &[KeyedId]) -> bool {
    let both = left.iter().filter(|agent| right.contains(agent)).count();
    both * 2 > left.len().min(right.len())
}
