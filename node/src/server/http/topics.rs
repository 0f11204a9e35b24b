//! Computes the live feed of a tenant, or of the cluster, once a second for all of its readers.
//!
//! A topic holds only its newest frame (conflation). The cost is the same at any rate of decisions
//! and for any number of readers, and a slow reader skips frames instead of queueing them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::Utf8Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde_with::skip_serializing_none;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use utoipa::ToSchema;

use nethical_cluster::api::Service;
use nethical_env::Scope;
use nethical_protocol::api::{EntryQuery, EntryView, GetStats, ListEntries, StatsQuery};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;

use super::mask;
use crate::server::admission::fair_share::{FairShare, holder_of};

/// Time between two frames.
const INTERVAL: Duration = Duration::from_secs(1);
/// Decisions in a frame.
const DECISIONS: usize = 20;
/// Samples of rates in a frame. A topic outlives its last reader by as many intervals.
const SAMPLES: usize = 120;
/// Characters of a decision's arguments.
const ARGUMENTS_CHARS_MAX: usize = 160;
/// Topics of a node. Each makes two queries an interval.
const TOPICS_MAX: usize = 128;
/// Age at which the totals behind the rates begin again, so that they stay cheap to sum.
const TOTALS_AGE_MAX_NS: u64 = 3 * 3_600_000_000_000;

/// What happens now.
#[derive(Serialize, ToSchema)]
pub struct LiveFeed {
    /// The newest decisions, newest first.
    decisions: Vec<LiveDecision>,
    /// Decisions a second that were allowed, escalated and refused, for each of the last seconds and
    /// oldest first. Null where the node does not know.
    rates: Vec<Option<Vec<u64>>>,
    /// Partitions whose decisions are missing.
    missing_partitions: Vec<u32>,
}

/// A decision in short. Names are absent if its body cannot be read.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
struct LiveDecision {
    id: DecisionId,
    /// Log time in RFC 3339.
    at: String,
    tenant: Option<String>,
    agent: Option<String>,
    /// The kind of action.
    kind: Option<String>,
    /// The tool or the model.
    name: Option<String>,
    /// The beginning of the arguments as JSON, masked.
    arguments: Option<String>,
    verdict: Verdict,
    /// The first reason, unless the action was simply allowed.
    reason: Option<String>,
}

impl LiveDecision {
    fn of(EntryView { decision_id: id, decision, body, details, .. }: EntryView) -> Option<Self> {
        let decision = decision?;
        let kind = body.as_ref().and_then(|body| body["kind"].as_str()).map(str::to_owned);
        let verdict = decision.verdict;
        let arguments = body.map(|body| mask::excerpt(&body, ARGUMENTS_CHARS_MAX));
        let reason = decision.reasons.into_iter().next().filter(|_| verdict != Verdict::Allow).map(|it| it.detail);
        let at = details.at;
        let tenant = details.tenant;
        let agent = details.agent;
        let name = details.name;
        Some(Self { id, at, tenant, agent, kind, name, arguments, verdict, reason })
    }
}

/// A [`LiveFeed`] as JSON, or the reason why there is none. `None` before the first one.
pub type Frame = Option<Result<Utf8Bytes, Problem>>;

/// The topics of a node, by tenant.
pub struct Topics {
    open: Arc<Mutex<BTreeMap<Option<String>, watch::Sender<Frame>>>>,
    permits: Arc<FairShare>,
}

impl Default for Topics {
    fn default() -> Self {
        Self { open: Arc::default(), permits: FairShare::new(TOPICS_MAX) }
    }
}

impl Topics {
    /// Joins a topic, and starts it if it is new. The caller must be allowed to read its tenant.
    ///
    /// # Errors
    /// `overloaded` if the caller has started its share of topics.
    pub fn subscribe(
        &self,
        (service, scope): (&Arc<dyn Service>, &Scope),
        caller: &Caller,
        tenant: Option<String>,
    ) -> Result<watch::Receiver<Frame>, Problem> {
        let mut open = self.open.lock();
        if let Some(sender) = open.get(&tenant) {
            return Ok(sender.subscribe());
        }
        let full = || Problem::new(Code::Overloaded, "this node has live feeds of too many tenants; ask another one");
        let permit = self.permits.take(&holder_of(caller, None), 1).ok_or_else(full)?;
        let (sender, receiver) = watch::channel(None);
        let topics = self.open.clone();
        open.insert(tenant.clone(), sender.clone());
        let mut topic = Topic { service: service.clone(), tenant, totals: None, rates: VecDeque::new() };
        scope.spawn(async move {
            let _permit = permit;
            let mut ticks = tokio::time::interval(INTERVAL);
            let mut unread = 0;
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let frame = Some(topic.frame().await);
                let has_failed = matches!(frame, Some(Err(_)));
                sender.send_if_modified(|last| std::mem::replace(last, frame.clone()) != frame);
                // Readers subscribe under this lock, so none joins a topic that ends.
                let mut open = topics.lock();
                unread = if sender.receiver_count() == 0 { unread + 1 } else { 0 };
                if unread > SAMPLES || has_failed {
                    return drop(open.remove(&topic.tenant));
                }
            }
        });
        Ok(receiver)
    }
}

/// Decisions that were allowed, escalated and refused between two times.
#[derive(Clone, Copy)]
struct Totals {
    from_ns: u64,
    at_ns: u64,
    counts: [u64; 3],
}

struct Topic {
    service: Arc<dyn Service>,
    tenant: Option<String>,
    totals: Option<Totals>,
    rates: VecDeque<Option<Vec<u64>>>,
}

impl Topic {
    async fn frame(&mut self) -> Result<Utf8Bytes, Problem> {
        let reader = Arc::new(Caller::root("live-feed"));
        let tenant = self.tenant.clone();
        let kind = Some("decision".to_owned());
        let query = EntryQuery { tenant, kind, limit: Some(DECISIONS), ..EntryQuery::default() };
        let (page, totals) = tokio::join!(self.service.call(&reader, ListEntries { query }), self.totals(&reader));
        let before = std::mem::replace(&mut self.totals, totals);
        self.rates.push_back(before.zip(totals).and_then(|(before, after)| rate(before, after)));
        self.rates.drain(..self.rates.len().saturating_sub(SAMPLES));
        let page = page?;
        let decisions = page.entries.into_iter().filter_map(LiveDecision::of).collect();
        let feed = LiveFeed {
            decisions,
            rates: self.rates.iter().cloned().collect(),
            missing_partitions: page.missing_partitions,
        };
        Ok(serde_json::to_string(&feed).expect("texts and numbers serialise").into())
    }

    /// `None` if some counts are missing or withheld.
    async fn totals(&self, reader: &Arc<Caller>) -> Option<Totals> {
        let at_ns = jiff::Timestamp::now().as_nanosecond() as u64;
        let begun = self.totals.map(|last| last.from_ns).filter(|from_ns| at_ns < from_ns + TOTALS_AGE_MAX_NS);
        let from_ns = begun.unwrap_or(at_ns - INTERVAL.as_nanos() as u64);
        let query = StatsQuery { tenant: self.tenant.clone(), from_ns: Some(from_ns), ..StatsQuery::default() };
        let view = self.service.call(reader, GetStats { query }).await.ok()?;
        let remote: usize = view.remote_homes.iter().map(|home| home.partitions.len()).sum();
        let is_known = view.missing_partitions.len() <= remote && (self.tenant.is_none() || view.withheld.is_empty());
        is_known.then_some(Totals {
            from_ns,
            at_ns,
            counts: [view.total.allowed, view.total.escalated, view.total.blocked],
        })
    }
}

/// Decisions a second between two totals, rounded.
fn rate(before: Totals, after: Totals) -> Option<Vec<u64>> {
    let elapsed_ns = after.at_ns.checked_sub(before.at_ns).filter(|_| before.from_ns == after.from_ns)?;
    let per_second = |count: u64| (count.saturating_mul(1_000_000_000) + elapsed_ns / 2).checked_div(elapsed_ns);
    after.counts.into_iter().zip(before.counts).map(|(after, before)| per_second(after.checked_sub(before)?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_by_the_second_and_unknown_where_totals_do_not_compare() {
        let totals =
            |from_ns, at_s: u64, allowed| Totals { from_ns, at_ns: at_s * 1_000_000_000, counts: [allowed, 0, 7] };
        assert_eq!(rate(totals(1, 10, 100), totals(1, 12, 110)), Some(vec![5, 0, 0]));
        for after in [totals(2, 12, 110), totals(1, 12, 99), totals(1, 10, 110), totals(1, 9, 110)] {
            assert_eq!(rate(totals(1, 10, 100), after), None);
        }
    }
}
