//! Filters and groups the rows of sums.

use std::collections::BTreeMap;
use std::io;

use rkyv::rancor::Error;

use nethical_protocol::action::ActionKind;
use nethical_protocol::api::{StatsBy, StatsSort};
use nethical_protocol::taxonomy::{Category, Classification, OwaspId};

use super::table::{ArchivedCounts, ArchivedKey, Id, Rows, VerdictCause, add_spend};

/// Decisions of different agents that a group keeps, in case some bodies cannot be read.
const EXAMPLES_MAX: usize = 3;

/// A question to the sums of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SumsQuery {
    /// First hour since 1970, and the first one that is left out.
    pub hours: (u64, u64),
    /// Only these tenants, sorted.
    pub tenants: Vec<Id>,
    /// Only this agent.
    pub agent: Option<Id>,
    /// Only this action name.
    pub tool: Option<Id>,
    /// Only this verdict.
    pub verdict: Option<u8>,
    /// Properties by which rows are grouped. `Model` leaves out other actions.
    pub by: Vec<StatsBy>,
    /// Hours in each step of time: 1 or 24, or 0 for the whole period.
    pub step_hours: u64,
    /// The order of the groups.
    pub sort: StatsSort,
    /// The units that count for the order by spending, sorted.
    pub money: Vec<Id>,
}

/// The values that the rows of a group share. Properties that are not asked for are zero.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct GroupKey {
    /// Always set, because the other ids are the tenant's own.
    pub tenant: Id,
    pub agent: Id,
    pub tool: Id,
    pub region: Id,
    pub verdict: u8,
    pub ground: Option<VerdictCause>,
    pub category: Option<Category>,
    pub owasp: Option<OwaspId>,
    /// First hour of its step.
    pub hour: u64,
}

/// The sums of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Totals {
    /// Decisions by their verdicts' positions.
    pub verdicts: [u64; 5],
    /// Approvals that were opened, approved, denied, and that expired.
    pub approvals: [u64; 4],
    /// Amounts charged, by unit.
    pub spend: Vec<(Id, i64)>,
    /// Some of the decisions as (agent, leaf index).
    pub examples: Vec<(Id, u64)>,
}

impl Totals {
    fn add_row(&mut self, key: &ArchivedKey, counts: &ArchivedCounts) {
        let decisions = &mut self.verdicts[usize::from(key.verdict).min(4)];
        *decisions = decisions.saturating_add(counts.decisions.to_native());
        self.approvals.iter_mut().zip(&counts.approvals).for_each(|(sum, count)| *sum += count.to_native());
        counts.spend.iter().for_each(|spent| add_spend(&mut self.spend, spent.0, spent.1.to_native()));
        let example = counts.example.to_native();
        let is_full = self.examples.len() >= EXAMPLES_MAX;
        match self.examples.iter_mut().find(|(agent, _)| *agent == key.agent) {
            Some((_, known)) => *known = example.max(*known),
            None if is_full => self
                .examples
                .iter_mut()
                .min_by_key(|(_, known)| *known)
                .filter(|(_, known)| *known < example)
                .into_iter()
                .for_each(|oldest| *oldest = (key.agent, example)),
            None => self.examples.push((key.agent, example)),
        }
    }

    /// Adds the counts of another group, without its examples.
    pub fn add(&mut self, other: &Self) {
        self.verdicts.iter_mut().zip(other.verdicts).for_each(|(sum, count)| *sum = sum.saturating_add(count));
        self.approvals.iter_mut().zip(other.approvals).for_each(|(sum, count)| *sum += count);
        other.spend.iter().for_each(|(unit, amount)| add_spend(&mut self.spend, *unit, *amount));
    }

    /// The number by which a query orders groups, the largest first.
    pub fn rank(&self, query: &SumsQuery) -> i128 {
        let sum = |counts: &[u64]| counts.iter().map(|count| i128::from(*count)).sum();
        match query.sort {
            StatsSort::Decisions => sum(&self.verdicts),
            StatsSort::Blocked => sum(&self.verdicts[3..]),
            StatsSort::Approvals => self.approvals[0].into(),
            StatsSort::Spend => {
                let money = self.spend.iter().filter(|(unit, _)| query.money.binary_search(unit).is_ok());
                money.map(|(_, amount)| i128::from(*amount)).sum()
            }
        }
    }
}

/// The answer to a query, while it grows.
pub struct Grouped {
    /// The question.
    pub query: SumsQuery,
    /// The groups. By rule, a decision counts for each of its grounds.
    pub groups: BTreeMap<GroupKey, Totals>,
    /// All matching rows by tenant, each counted once.
    pub totals: BTreeMap<Id, Totals>,
    /// True if a table was full, so that some decisions of the queried tenants were counted without
    /// their agent, tool and rules.
    pub has_overflowed: bool,
}

impl Grouped {
    pub(super) fn new(query: SumsQuery) -> Self {
        Self { query, groups: BTreeMap::new(), totals: BTreeMap::new(), has_overflowed: false }
    }

    /// Adds the encoded rows of a block that begins at this hour.
    pub(super) fn add(&mut self, hour: u64, bytes: &[u8]) -> io::Result<()> {
        let Self { query, groups, totals, has_overflowed } = self;
        let rows = rkyv::access::<rkyv::Archived<Rows>, Error>(bytes).map_err(io::Error::other)?;
        let [agent, tool, model, region, verdict, rule] =
            [StatsBy::Agent, StatsBy::Tool, StatsBy::Model, StatsBy::Region, StatsBy::Verdict, StatsBy::Rule]
                .map(|by| query.by.contains(&by));
        let hour = hour.checked_div(query.step_hours).map_or(0, |steps| steps * query.step_hours);
        let pick = |is_asked: bool, id: Id| if is_asked { id } else { Id::default() };
        let mut split = Vec::new();
        for of_tenant in rows.chunk_by(|one, other| one.0.tenant == other.0.tenant) {
            let tenant = of_tenant[0].0.tenant;
            if query.tenants.binary_search(&tenant).is_err() {
                continue;
            }
            let total = totals.entry(tenant).or_default();
            for (key, counts) in of_tenant.iter().map(|row| (&row.0, &row.1)) {
                *has_overflowed |= key.agent == Id::default();
                let is_wanted = query.agent.is_none_or(|agent| agent == key.agent)
                    && query.tool.is_none_or(|tool| tool == key.tool)
                    && query.verdict.is_none_or(|verdict| verdict == key.verdict)
                    && (!model || key.kind == ActionKind::ModelCall as u8);
                if !is_wanted {
                    continue;
                }
                total.add_row(key, counts);
                let agent = pick(agent, key.agent);
                let tool = pick(tool || model, key.tool);
                let region = pick(region, key.region);
                let group = GroupKey {
                    tenant,
                    agent,
                    tool,
                    region,
                    verdict: if verdict { key.verdict } else { 0 },
                    hour,
                    ..GroupKey::default()
                };
                split_by_taxonomy(group, key, &query.by, &mut split);
                for &group in &split {
                    if !rule || key.grounds.is_empty() {
                        groups.entry(group).or_default().add_row(key, counts);
                        continue;
                    }
                    for ground in
                        key.grounds.iter().filter_map(|ground| rkyv::deserialize::<VerdictCause, Error>(ground).ok())
                    {
                        groups.entry(GroupKey { ground: Some(ground), ..group }).or_default().add_row(key, counts);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Fills `split` with the groups that a row counts for: one for each of its categories and OWASP ids
/// if the query groups by them, and otherwise only `group`. The caller reuses the buffer for all rows.
fn split_by_taxonomy(group: GroupKey, key: &ArchivedKey, by: &[StatsBy], split: &mut Vec<GroupKey>) {
    split.clear();
    for archived in key.classifications.iter() {
        let Ok(classification) = rkyv::deserialize::<Classification, Error>(archived) else { continue };
        let category = by.contains(&StatsBy::Category).then_some(classification.category);
        let owasp = classification.owasp.filter(|_| by.contains(&StatsBy::Owasp));
        let classified = GroupKey { category, owasp, ..group };
        if !split.contains(&classified) {
            split.push(classified);
        }
    }
    if split.is_empty() {
        split.push(group);
    }
}

#[cfg(test)]
mod tests {
    use super::super::files::encode;
    use super::super::table::{Counts, Key};
    use super::*;

    #[test]
    fn rows_without_an_agent_are_reported_even_if_a_filter_excludes_them() {
        let query = SumsQuery { tenants: vec![[1; 16]], tool: Some([3; 16]), ..SumsQuery::default() };
        let mut grouped = Grouped::new(query);
        for (tenant, agent, expected) in [(1, 7, false), (2, 0, false), (1, 0, true)] {
            let key = Key { tenant: [tenant; 16], agent: [agent; 16], ..Key::default() };
            let rows: Rows = vec![(key, Counts::default())];
            grouped.add(0, &encode(&rows)).expect("valid rows");
            assert_eq!(grouped.has_overflowed, expected);
        }
    }
}
