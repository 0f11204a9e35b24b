//! The table of aggregates for one hour or day. This module maps each audit leaf to a row and
//! updates that row's counts.

use std::collections::BTreeMap;
use std::io;

use rkyv::rancor::Error;

use nethical_analysis::detect::taxonomy;
use nethical_audit::leaf::{ChargeLeaf, LeafEvent, LeafV1, reason};
use nethical_protocol::decision::ApprovalEvent;
use nethical_protocol::taxonomy::Classification;

use super::HOUR_NS;

/// Maximum number of rows per tenant and in total. Once a limit is reached, no more detailed rows
/// are created. A leaf without a row is then counted in a coarser row, which is keyed only by
/// tenant, action kind and verdict.
const ROWS_MAX: (usize, usize) = (131_072, 524_288);
/// Maximum number of recent decisions whose row keys are cached. A later leaf that refers to a
/// decision, such as a report of the actual cost, needs that key to be counted in the same row.
const RECENT_KEYS_MAX: usize = 16_384;

/// The raw bytes of a keyed id.
pub type KeyedIdBytes = [u8; 16];

/// The cause of a verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum VerdictCause {
    /// A policy rule, identified by its hash.
    Rule([u8; 8]),
    /// A limit, identified by its number.
    Limit(u32),
    /// A hold or the agent's status.
    Hold,
    /// Any other cause, such as reaching the maximum number of reservations or approvals.
    Other,
}

/// The key of a row: the properties by which decisions are grouped.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RowKey {
    pub tenant: KeyedIdBytes,
    pub agent: KeyedIdBytes,
    pub tool: KeyedIdBytes,
    pub region: KeyedIdBytes,
    /// For backdated adjustments, the hour in which the row counts instead of its table's hour.
    pub effective_hour: Option<u64>,
    /// Position in `ActionKind::ALL`.
    pub kind: u8,
    /// Position in `Verdict::ALL`.
    pub verdict: u8,
    pub causes: Vec<VerdictCause>,
    /// The verdict that observe mode did not enforce.
    pub observed: Option<u8>,
    pub observed_causes: Vec<VerdictCause>,
    /// The distinct classifications of the findings, sorted.
    pub classifications: Vec<Classification>,
}

impl RowKey {
    /// Returns the key of a decision or a charge, or `None` for any other leaf. A charge has the
    /// key of an allowed action. A decision's rules are listed as causes only if they determined
    /// the outcome. For example, a rule that allowed an action is not a cause if a limit then
    /// blocked the action.
    pub fn of(leaf: &LeafV1) -> Option<Self> {
        if let LeafEvent::Charge(charge) = &leaf.event {
            let [tenant, agent, tool, region] =
                [charge.tenant, charge.agent, charge.tool, charge.region].map(|id| id.0);
            let effective_hour = effective_hour(leaf);
            return Some(Self {
                tenant,
                agent,
                tool,
                region,
                effective_hour,
                kind: charge.action_kind,
                ..Self::default()
            });
        }
        let LeafEvent::Decision(decided) = &leaf.event else { return None };

        // Verdicts from 2 upwards do not allow the action.
        let is_by_policy = decided.is_allowed() || decided.policy_verdict >= 2;
        let enforced_causes = verdict_causes(decided.verdict, is_by_policy, &decided.rules, &decided.reasons);
        let observed_causes = decided.observed.as_ref().map_or_else(Vec::new, |observed| {
            let is_denied_by_policy =
                observed.reasons.iter().any(|(kind, verdict)| *kind == reason::POLICY && *verdict >= 2);
            let is_by_policy = observed.verdict < 2 || is_denied_by_policy;
            verdict_causes(observed.verdict, is_by_policy, &observed.rules, &observed.reasons)
        });

        let mut classifications: Vec<Classification> =
            decided.detections.iter().filter_map(|(number, _)| taxonomy::classify_detection(*number)).collect();
        classifications.sort_unstable();
        classifications.dedup();

        let tenant = decided.tenant.0;
        let agent = decided.agent.0;
        let tool = decided.tool.0;
        let region = decided.region.0;
        Some(Self {
            tenant,
            agent,
            tool,
            region,
            effective_hour: None,
            kind: decided.action_kind,
            verdict: decided.verdict,
            causes: enforced_causes,
            classifications,
            observed: decided.observed.as_ref().map(|observed| observed.verdict),
            observed_causes,
        })
    }
}

/// Returns the distinct causes of a verdict, sorted. The rules count only if `is_by_policy` is set.
fn verdict_causes(verdict: u8, is_by_policy: bool, rules: &[[u8; 8]], reasons: &[(u8, u64)]) -> Vec<VerdictCause> {
    let rules = rules.iter().filter(|_| is_by_policy).map(|rule| VerdictCause::Rule(*rule));
    let is_refused = verdict >= 2;
    let other_causes = reasons.iter().filter(|_| is_refused).filter_map(|(kind, number)| match *kind {
        reason::QUOTA_EXCEEDED
        | reason::COST_ABOVE_CAP
        | reason::COUNTERS_FULL
        | reason::UNPRICED
        | reason::UNCOUNTABLE => Some(VerdictCause::Limit(*number as u32)),
        reason::AGENT_STATE
        | reason::AGENT_HOLD
        | reason::HOLD
        | reason::AUTOMATIC_HOLD
        | reason::OFFENDER_HOLD_PLACED
        | reason::OFFENDER_HOLD => Some(VerdictCause::Hold),
        reason::RESERVATIONS_FULL | reason::APPROVALS_FULL => Some(VerdictCause::Other),
        _ => None,
    });
    let mut causes: Vec<VerdictCause> = rules.chain(other_causes).collect();
    causes.sort_unstable();
    causes.dedup();
    causes
}

/// Returns the hour in which a leaf counts, if it is an adjustment that is dated in an earlier hour.
pub(super) fn effective_hour(leaf: &LeafV1) -> Option<u64> {
    let LeafEvent::Charge(charge) = &leaf.event else { return None };
    charge.backdated_ns().map(|at_ns| at_ns / HOUR_NS).filter(|hour| *hour < leaf.now_ns / HOUR_NS)
}

/// The values that are aggregated under one key.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Counts {
    /// Number of decisions, including repeated denials that were served from the cache.
    pub decisions: u64,
    /// Number of approvals that were opened, approved, denied and expired, in that order.
    pub approvals: [u64; 4],
    /// Amounts charged, by unit.
    pub spend: Vec<(KeyedIdBytes, i64)>,
    /// The part of `spend` that is estimated.
    pub estimated: Vec<(KeyedIdBytes, i64)>,
    /// Leaf index of the newest decision in this row. The row's key contains only keyed ids, so the
    /// names are looked up in this decision's body.
    pub example_leaf_index: u64,
}

/// Adds `amount` to the total for `unit` in `spend`.
pub fn add_spend(spend: &mut Vec<(KeyedIdBytes, i64)>, unit: KeyedIdBytes, amount: i64) {
    match spend.iter_mut().find(|(existing, _)| *existing == unit) {
        Some((_, sum)) => *sum = sum.saturating_add(amount),
        None if amount != 0 => spend.push((unit, amount)),
        None => {}
    }
}

/// The rows of a table, sorted by key.
pub type Rows = Vec<(RowKey, Counts)>;

/// A mutable table in which rows are accumulated.
#[derive(Default)]
pub struct Table {
    rows: BTreeMap<RowKey, Counts>,
    rows_per_tenant: BTreeMap<KeyedIdBytes, usize>,
    has_overflowed: bool,
    recent_keys: BTreeMap<u64, RowKey>,
}

impl Table {
    /// Returns a copy of the rows.
    pub fn rows(&self) -> Rows {
        self.rows.iter().map(|(key, counts)| (key.clone(), counts.clone())).collect()
    }

    /// Returns `true` if a row limit was reached, so that some leaves were counted without their
    /// agent, tool and rules.
    pub fn has_overflowed(&self) -> bool {
        self.has_overflowed
    }

    /// Clears the rows for the next hour. The cached decision keys are retained.
    pub fn clear_rows(&mut self) {
        *self = Self { recent_keys: std::mem::take(&mut self.recent_keys), ..Self::default() };
    }

    /// Returns the cached key of the recent decision at leaf index `decision`.
    pub fn recent_key(&self, decision: u64) -> Option<RowKey> {
        self.recent_keys.get(&decision).cloned()
    }

    /// Counts an event under `key`. The event is either the decision at leaf index `decision` or a
    /// later event that refers to that decision.
    pub fn add(&mut self, key: RowKey, decision: u64, event: &LeafEvent) {
        // Only these decisions have follow-ups: a settlement, an approval's outcome or repeated
        // denials.
        if matches!(event, LeafEvent::Decision(decided) if decided.reserved_mask != 0 || !decided.is_allowed()) {
            self.recent_keys.insert(decision, key.clone());
            if self.recent_keys.len() > RECENT_KEYS_MAX {
                self.recent_keys.pop_first();
            }
        }

        let counts = self.row(key);
        counts.example_leaf_index = counts.example_leaf_index.max(decision);
        let mut charge = |(unit, amount): (nethical_protocol::ids::KeyedId, i128)| {
            add_spend(&mut counts.spend, unit.0, amount.clamp(i64::MIN.into(), i64::MAX.into()) as i64);
        };
        match event {
            LeafEvent::Decision(decided) => {
                decided.charged_amounts().for_each(&mut charge);
                counts.decisions += 1;
                counts.approvals[0] += u64::from(decided.reason_value(reason::APPROVAL_OPENED).is_some());
            }
            LeafEvent::Charge(leaf) => {
                leaf.charged_amounts().for_each(charge);
                if leaf.source == ChargeLeaf::ESTIMATE {
                    leaf.amounts.iter().for_each(|(unit, amount)| add_spend(&mut counts.estimated, unit.0, *amount));
                }
            }
            LeafEvent::ReservationClosed(closed) => {
                closed.charged_amounts().for_each(charge);
                for (unit, amount) in closed.charged_as_estimate() {
                    add_spend(&mut counts.estimated, unit.0, amount.clamp(i64::MIN.into(), i64::MAX.into()) as i64);
                }
            }
            LeafEvent::DenialsRepeated(repeats) => counts.decisions = counts.decisions.saturating_add(repeats.count),
            LeafEvent::ApprovalDecided(decided) if decided.event <= ApprovalEvent::Expired as u8 => {
                counts.approvals[usize::from(decided.event)] += 1;
            }
            _ => {}
        }
    }

    /// Merges encoded rows into the table.
    ///
    /// # Errors
    /// Fails if the rows cannot be decoded.
    pub fn merge(&mut self, bytes: &[u8]) -> io::Result<()> {
        for (key, other) in rkyv::from_bytes::<Rows, Error>(bytes).map_err(io::Error::other)? {
            let counts = self.row(key);
            counts.decisions = counts.decisions.saturating_add(other.decisions);
            counts.example_leaf_index = counts.example_leaf_index.max(other.example_leaf_index);
            counts.approvals.iter_mut().zip(other.approvals).for_each(|(sum, count)| *sum += count);
            other.spend.into_iter().for_each(|(unit, amount)| add_spend(&mut counts.spend, unit, amount));
            other.estimated.into_iter().for_each(|(unit, amount)| add_spend(&mut counts.estimated, unit, amount));
        }
        Ok(())
    }

    /// Returns the counts of a key's row, and creates the row if necessary. If that would exceed
    /// [`ROWS_MAX`], returns the coarse row that stands in for the key.
    fn row(&mut self, mut key: RowKey) -> &mut Counts {
        if !self.rows.contains_key(&key) {
            let tenant_rows = self.rows_per_tenant.entry(key.tenant).or_default();
            *tenant_rows += 1;
            let (tenant_rows_max, total_rows_max) = ROWS_MAX;
            if *tenant_rows > tenant_rows_max || self.rows.len() >= total_rows_max {
                self.has_overflowed = true;
                key = RowKey {
                    tenant: key.tenant,
                    kind: key.kind,
                    verdict: key.verdict,
                    observed: key.observed,
                    effective_hour: key.effective_hour,
                    ..RowKey::default()
                };
            }
        }
        self.rows.entry(key).or_default()
    }
}
