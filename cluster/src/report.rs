//! Generates signed compliance reports for auditors.
//!
//! A report is built from hourly statistics and from specific kinds of audit records, which are
//! found through the audit index. It therefore does not have to scan individual decisions. If any
//! partition's data is unavailable, the request fails instead of producing an incomplete report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::try_join_all;
use itertools::Itertools;

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::report::{self, KEY_NAME};
use nethical_audit_store::sums::HOUR_NS;
use nethical_protocol::api::{
    CreateReport, EntryQuery, ReportRequest, ReportView, StatsQuery, StatsSort, StatsStep, StatsView, check_name,
};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;
use nethical_protocol::time::{ABSOLUTE, absolute, rfc3339};
use nethical_protocol::topology::Topology;

use crate::api::Handlers;
use crate::audit::proofs::{Proofs, publish};
use crate::audit::reader::entry::internal;
use crate::audit::signing;
use crate::stats::{Stats, sums};
use document::{Counts, Document};

mod document;
mod html;
mod lists;
mod policies;

/// Maximum length of the reporting period, in hours. The statistics query returns at most 1,000
/// rows, one per calendar day, and a period of 999 days can touch 1,000 calendar days.
const HOURS_MAX: u64 = 999 * 24;
/// Maximum number of rows in a ranking.
const RANKED_MAX: usize = 100;

/// Generates compliance reports.
pub struct Reports {
    pub stats: Arc<Stats>,
    pub proofs: Arc<Proofs>,
}

/// Registers the API handler for reports.
pub fn register(reports: &Arc<Reports>, handlers: &mut Handlers) {
    handlers.of(reports).on(|reports, _, CreateReport { body }| create(reports, body));
}

async fn create(reports: Arc<Reports>, asked: ReportRequest) -> Result<ReportView, Problem> {
    let stats = &reports.stats;
    let signer = &reports.proofs.signer;
    let made_ns = stats.env.clock.wall_ns();
    let (from_ns, to_ns) = period_of(&asked, made_ns)?;
    let partitions = partitions_of(stats, &asked)?;
    // Fail early if this node cannot sign the report.
    signing::signers_named(signer, KEY_NAME)?;
    let ReportRequest { tenant, home, .. } = asked;
    let named = Some(tenant.clone());
    let from = Some(from_ns);
    let to = Some(to_ns);
    let timezone = Some("UTC".to_owned());
    let all = StatsQuery {
        tenant: named.clone(),
        home: home.clone(),
        from_ns: from,
        to_ns: to,
        timezone,
        ..Default::default()
    };
    let counts = Box::pin(counts_of(stats, all)).await?;
    let own = EntryQuery { tenant: named, home: home.clone(), from_ns: from, to_ns: to, ..Default::default() };
    let lists = Box::pin(lists::read(&stats.reader, own, partitions[0])).await?;
    let policies = policies::read(&stats.rules, &tenant, &lists.changes, to_ns)?;
    let locations = locations_of(&stats.topology.now(), &partitions);
    // Fetch the audit logs' signed checkpoints last, so that they cover all records that were read
    // for the report.
    let notes =
        try_join_all(partitions.into_iter().map(|group| publish::newest(reports.proofs.clone(), group))).await?;
    let logs = notes.iter().map(|note| Checkpoint::parse_unverified(note).map_err(internal));
    let logs = logs.collect::<Result<Vec<_>, Problem>>()?;
    let cluster = stats.options.cluster.clone();
    let mut facts = vec![format!("cluster {cluster}"), format!("tenant {tenant}")];
    facts.extend(home.iter().map(|home| format!("home {home}")));
    let times = [("from", from_ns), ("to", to_ns), ("made", made_ns)];
    facts.extend(times.map(|(name, at_ns)| format!("{name} {}", rfc3339(at_ns))));
    facts.extend(logs.iter().map(|log| format!("log {} {} {}", log.origin, log.size, hex::encode(log.root))));
    let content =
        Document { cluster, tenant, home, from_ns, to_ns, made_ns, counts, lists, policies, logs, locations }.render();
    let signers = signing::signers_named(signer, KEY_NAME)?;
    let generations = stats.rules.view().signing().generations();
    Ok(ReportView { html: report::sign(&content, &facts, &generations, &signers) })
}

/// Returns the rows of [`Document::locations`] for the homes of `partitions`. A node that has yet to
/// delete its replica still counts.
fn locations_of(topology: &Topology, partitions: &[GroupId]) -> Vec<Vec<String>> {
    let mut regions: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for placement in partitions.iter().filter_map(|group| topology.placement(*group)) {
        let nodes = placement.wanted.iter().chain(&placement.former);
        regions.entry(&placement.home).or_default().extend(nodes.map(|node| topology.region(*node)));
    }

    let row = |(name, regions): (&str, BTreeSet<&str>)| {
        let residency = topology.home(name).map(|home| home.spec.residency.join(", "));
        let allowed = residency.filter(|allowed| !allowed.is_empty()).unwrap_or_else(|| "Any".to_owned());
        vec![name.to_owned(), regions.iter().join(", "), allowed]
    };
    regions.into_iter().map(row).collect()
}

fn malformed(detail: impl Into<String>) -> Problem {
    Problem::new(Code::MalformedRequest, detail)
}

/// Returns the start and end of the requested period in nanoseconds, rounded outwards to whole
/// hours.
fn period_of(asked: &ReportRequest, now_ns: u64) -> Result<(u64, u64), Problem> {
    let time = |text: &str| absolute(text).ok_or_else(|| malformed(format!("a time must be {ABSOLUTE}")));
    let from_ns = time(&asked.from)?;
    let to_ns = asked.to.as_deref().map_or(Ok(now_ns), time)?;
    let from = from_ns / HOUR_NS;
    let to = to_ns.div_ceil(HOUR_NS);
    if from_ns >= to_ns || to - from > HOURS_MAX {
        return Err(malformed(format!("`to` must be after `from`, and at most {} days later", HOURS_MAX / 24)));
    }
    Ok((from * HOUR_NS, to.saturating_mul(HOUR_NS)))
}

/// Returns the partitions that the report covers, oldest first. The result is never empty.
fn partitions_of(stats: &Stats, asked: &ReportRequest) -> Result<Vec<GroupId>, Problem> {
    check_name("tenant", &asked.tenant)?;
    let reach = stats.replicas.reach(Some(asked.tenant.as_str()), asked.home.as_deref())?;
    if let Some(remote) = reach.elsewhere.first() {
        return Err(malformed(format!(
            "the tenant has data in home {}, which must not be sent to this node's region; use `home` to request one \
             report per home",
            remote.home
        )));
    }
    let topology = stats.topology.now();
    reach.lost.iter().try_for_each(|group| topology.check_not_lost(*group))?;
    if reach.partitions.is_empty() {
        return Err(malformed("the tenant has no partition in that home"));
    }
    Ok(reach.partitions)
}

async fn counts_of(stats: &Arc<Stats>, all: StatsQuery) -> Result<Counts, Problem> {
    let ranked = |by: &str, sort: StatsSort| StatsQuery {
        by: Some(by.to_owned()),
        sort: Some(sort),
        limit: Some(RANKED_MAX),
        ..all.clone()
    };
    Ok(Counts {
        days: count(stats, StatsQuery { step: Some(StatsStep::Day), ..all.clone() }).await?,
        refused_agents: count(stats, ranked("agent", StatsSort::Blocked)).await?,
        refusing_rules: count(stats, ranked("rule", StatsSort::Blocked)).await?,
        observed: count(stats, StatsQuery { observed: true, ..ranked("rule", StatsSort::Decisions) }).await?,
        categories: count(stats, ranked("category", StatsSort::Decisions)).await?,
        owasp_ids: count(stats, ranked("owasp", StatsSort::Decisions)).await?,
        models: count(stats, ranked("model", StatsSort::Spend)).await?,
        spenders: count(stats, ranked("agent", StatsSort::Spend)).await?,
    })
}

/// Returns exact counts even if the tenant requires differential privacy. A caller that may create
/// a report may also read the audit records that the counts are computed from.
async fn count(stats: &Arc<Stats>, query: StatsQuery) -> Result<StatsView, Problem> {
    let tenants = [stats.rules.tenant(query.tenant.as_deref().unwrap_or_default())?];
    let view = Box::pin(sums::count(stats, &query, &tenants)).await?;
    lists::require_all(&view.missing_partitions)?;
    // A signed report must not present incomplete counts as complete.
    if let Some(lost) = view.lost_records.first() {
        let detail =
            format!("cannot create the report: {lost}; choose a period that starts at a full hour after the restore");
        return Err(Problem::new(Code::MalformedRequest, detail));
    }
    Ok(view)
}
