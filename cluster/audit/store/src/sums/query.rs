//! Filters and groups the rows of the hourly aggregates.

use std::collections::BTreeMap;
use std::io;

use rkyv::rancor::Error;

use nethical_protocol::action::ActionKind;
use nethical_protocol::api::{StatsBy, StatsSort};
use nethical_protocol::taxonomy::{Category, Classification, OwaspId};

use super::table::{ArchivedCounts, ArchivedKey, Id, Rows, VerdictCause, add_spend};

/// Maximum number of example decisions stored for each result group. The examples are used to look
/// up the names behind keyed ids. Each example is from a different agent, in case some of the
/// bodies cannot be read.
const EXAMPLES_MAX: usize = 3;

/// The time buckets of a query.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Buckets {
    /// A single bucket that spans the whole period.
    #[default]
    Whole,
    /// One bucket per hour.
    Hourly,
    /// Buckets that start at these hours, in ascending order. Calendar days and months differ in
    /// length, so they cannot be described by a width.
    Starting(Vec<u64>),
}

impl Buckets {
    /// Returns the first hour of the bucket that contains `hour`, or 0 if no bucket starts by then.
    pub fn start_of(&self, hour: u64) -> u64 {
        match self {
            Self::Whole => 0,
            Self::Hourly => hour,
            Self::Starting(starts) => {
                starts[..starts.partition_point(|start| *start <= hour)].last().map_or(0, |start| *start)
            }
        }
    }
}

/// A query over the hourly aggregates of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct SumsQuery {
    /// The half-open range of hours to query, counted from the Unix epoch.
    pub hours: (u64, u64),
    /// The tenants to include. The list must be sorted.
    pub tenants: Vec<Id>,
    /// If set, only this agent is included.
    pub agent: Option<Id>,
    /// If set, only actions with this name are included.
    pub tool: Option<Id>,
    /// If set, only decisions with this verdict are included.
    pub verdict: Option<u8>,
    /// Includes only decisions with an observed verdict, and counts them by that verdict and its causes.
    pub observed: bool,
    /// The properties to group rows by. Grouping by `Model` excludes all actions other than model
    /// calls.
    pub by: Vec<StatsBy>,
    /// The time buckets to group rows by.
    pub buckets: Buckets,
    /// The keyed ids of the unit `tokens`. The list must be sorted.
    pub tokens: Vec<Id>,
    /// The sort order of the groups.
    pub sort: StatsSort,
    /// The keyed ids of the units that represent money. When groups are sorted by spending, the
    /// amounts in these units are added up. The list must be sorted.
    pub money: Vec<Id>,
}

/// The values that all rows of a group have in common. Properties that the query does not group by
/// are zero or `None`.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct GroupKey {
    /// The tenant is always set, because the other keyed ids are meaningful only within their
    /// tenant.
    pub tenant: Id,
    pub agent: Id,
    pub tool: Id,
    pub region: Id,
    pub verdict: u8,
    pub ground: Option<VerdictCause>,
    pub category: Option<Category>,
    pub owasp: Option<OwaspId>,
    /// First hour of the group's time bucket.
    pub hour: u64,
}

/// The aggregated values of one group.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Totals {
    /// Number of decisions per verdict, indexed by position in `Verdict::ALL`.
    pub verdicts: [u64; 5],
    /// Number of approvals that were opened, approved, denied and expired, in that order.
    pub approvals: [u64; 4],
    /// Amounts charged, by unit.
    pub spend: Vec<(Id, i64)>,
    /// The part of `spend` that is estimated.
    pub estimated: Vec<(Id, i64)>,
    /// Tokens of the model calls that were charged no money.
    pub unpriced_tokens: u64,
    /// Example decisions from the group, as `(agent, leaf index)` pairs.
    pub examples: Vec<(Id, u64)>,
}

impl Totals {
    fn add_row(&mut self, key: &ArchivedKey, verdict: u8, counts: &ArchivedCounts, unpriced: u64) {
        self.unpriced_tokens = self.unpriced_tokens.saturating_add(unpriced);
        let decisions = &mut self.verdicts[usize::from(verdict).min(4)];
        *decisions = decisions.saturating_add(counts.decisions.to_native());
        self.approvals.iter_mut().zip(&counts.approvals).for_each(|(sum, count)| *sum += count.to_native());
        counts.spend.iter().for_each(|spent| add_spend(&mut self.spend, spent.0, spent.1.to_native()));
        counts.estimated.iter().for_each(|spent| add_spend(&mut self.estimated, spent.0, spent.1.to_native()));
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

    /// Adds the counts of another group. Its examples are not copied.
    pub fn add(&mut self, other: &Self) {
        self.unpriced_tokens = self.unpriced_tokens.saturating_add(other.unpriced_tokens);
        self.verdicts.iter_mut().zip(other.verdicts).for_each(|(sum, count)| *sum = sum.saturating_add(count));
        self.approvals.iter_mut().zip(other.approvals).for_each(|(sum, count)| *sum += count);
        other.spend.iter().for_each(|(unit, amount)| add_spend(&mut self.spend, *unit, *amount));
        other.estimated.iter().for_each(|(unit, amount)| add_spend(&mut self.estimated, *unit, *amount));
    }

    /// Returns the value by which `query` sorts this group. Groups with higher values come first.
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

/// Accumulates the result of a query.
pub struct Grouped {
    /// The query that is being run.
    pub query: SumsQuery,
    /// The totals of each group. When grouping by rule, a decision is counted once for each cause
    /// of its verdict.
    pub groups: BTreeMap<GroupKey, Totals>,
    /// The totals of all matching rows per tenant. Each row is counted exactly once.
    pub totals: BTreeMap<Id, Totals>,
    /// `true` if a table reached its row limit, so that some decisions of the queried tenants were
    /// counted without their agent, tool and rules.
    pub has_overflowed: bool,
}

impl Grouped {
    /// Creates an empty result.
    pub fn new(query: SumsQuery) -> Self {
        Self { query, groups: BTreeMap::new(), totals: BTreeMap::new(), has_overflowed: false }
    }

    /// Adds the encoded rows of one hourly or daily table, whose period starts at `hour`.
    pub(super) fn add(&mut self, hour: u64, bytes: &[u8]) -> io::Result<()> {
        let Self { query, groups, totals, has_overflowed } = self;
        let rows = rkyv::access::<rkyv::Archived<Rows>, Error>(bytes).map_err(io::Error::other)?;
        let [agent, tool, model, region, verdict, rule] =
            [StatsBy::Agent, StatsBy::Tool, StatsBy::Model, StatsBy::Region, StatsBy::Verdict, StatsBy::Rule]
                .map(|by| query.by.contains(&by));
        let bucket_of =
            |hour: u64| (query.hours.0..query.hours.1).contains(&hour).then(|| query.buckets.start_of(hour));
        let of_table = bucket_of(hour);
        let pick = |is_asked: bool, id: Id| if is_asked { id } else { Id::default() };
        let mut split = Vec::new();
        for of_tenant in rows.chunk_by(|one, other| one.0.tenant == other.0.tenant) {
            let tenant = of_tenant[0].0.tenant;
            if query.tenants.binary_search(&tenant).is_err() {
                continue;
            }
            let total = totals.entry(tenant).or_default();
            for (key, counts) in of_tenant.iter().map(|row| (&row.0, &row.1)) {
                let bucket = key.effective_hour.as_ref().map_or(of_table, |hour| bucket_of(hour.to_native()));
                let Some(hour) = bucket else { continue };
                *has_overflowed |= key.agent == Id::default();
                let (counted, grounds) = match key.observed.as_ref() {
                    _ if !query.observed => (key.verdict, &key.grounds),
                    Some(observed) => (*observed, &key.observed_grounds),
                    None => continue,
                };
                let is_wanted = query.agent.is_none_or(|agent| agent == key.agent)
                    && query.tool.is_none_or(|tool| tool == key.tool)
                    && query.verdict.is_none_or(|verdict| verdict == counted)
                    && (!model || key.kind == ActionKind::ModelCall as u8);
                if !is_wanted {
                    continue;
                }
                let unpriced = unpriced_tokens(query, key, counts);
                total.add_row(key, counted, counts, unpriced);
                let agent = pick(agent, key.agent);
                let tool = pick(tool || model, key.tool);
                let region = pick(region, key.region);
                let group = GroupKey {
                    tenant,
                    agent,
                    tool,
                    region,
                    verdict: if verdict { counted } else { 0 },
                    hour,
                    ..GroupKey::default()
                };
                split_by_taxonomy(group, key, &query.by, &mut split);
                for &group in &split {
                    if !rule || grounds.is_empty() {
                        groups.entry(group).or_default().add_row(key, counted, counts, unpriced);
                        continue;
                    }
                    for ground in
                        grounds.iter().filter_map(|ground| rkyv::deserialize::<VerdictCause, Error>(ground).ok())
                    {
                        groups
                            .entry(GroupKey { ground: Some(ground), ..group })
                            .or_default()
                            .add_row(key, counted, counts, unpriced);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the tokens of a row of model calls that was charged no money, and 0 for any other row.
fn unpriced_tokens(query: &SumsQuery, key: &ArchivedKey, counts: &ArchivedCounts) -> u64 {
    let amount_in = |units: &[Id]| {
        counts.spend.iter().find(|spent| units.binary_search(&spent.0).is_ok()).map(|spent| spent.1.to_native())
    };
    if key.kind != ActionKind::ModelCall as u8 || key.effective_hour.is_some() || amount_in(&query.money).is_some() {
        return 0;
    }
    amount_in(&query.tokens).and_then(|tokens| u64::try_from(tokens).ok()).unwrap_or(0)
}

/// Fills the reusable buffer `split` with the result groups in which a row is counted. Normally
/// that is only `group`. If the query groups by ethical category or OWASP id, the row is counted
/// once for each distinct value among its findings.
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
    fn only_model_calls_without_a_charge_have_unpriced_tokens() {
        let tokens = [8; 16];
        let money = [9; 16];
        let row = |kind: ActionKind, spend: Vec<(Id, i64)>| {
            (Key { tenant: [1; 16], kind: kind as u8, ..Key::default() }, Counts { spend, ..Counts::default() })
        };
        let rows: Rows = vec![
            row(ActionKind::ModelCall, vec![(tokens, 700)]),
            row(ActionKind::ModelCall, vec![(tokens, 40), (money, 3)]),
            row(ActionKind::ToolCall, vec![(tokens, 5)]),
        ];
        let query = SumsQuery {
            hours: (0, 1),
            tenants: vec![[1; 16]],
            tokens: vec![tokens],
            money: vec![money],
            ..SumsQuery::default()
        };
        let mut grouped = Grouped::new(query);
        grouped.add(0, &encode(&rows)).expect("valid rows");
        assert_eq!(grouped.totals[&[1u8; 16]].unpriced_tokens, 700);
    }

    #[test]
    fn rows_without_an_agent_are_reported_even_if_a_filter_excludes_them() {
        let query = SumsQuery { hours: (0, 1), tenants: vec![[1; 16]], tool: Some([3; 16]), ..SumsQuery::default() };
        let mut grouped = Grouped::new(query);
        for (tenant, agent, expected) in [(1, 7, false), (2, 0, false), (1, 0, true)] {
            let key = Key { tenant: [tenant; 16], agent: [agent; 16], ..Key::default() };
            let rows: Rows = vec![(key, Counts::default())];
            grouped.add(0, &encode(&rows)).expect("valid rows");
            assert_eq!(grouped.has_overflowed, expected);
        }
    }
}
