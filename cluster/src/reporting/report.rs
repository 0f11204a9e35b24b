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
use nethical_audit_store::aggregates::HOUR_NS;
use nethical_protocol::api::{
    CreateReport, EntryQuery, ReportRequest, ReportView, StatsQuery, StatsSort, StatsStep, StatsView, check_name,
};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;
use nethical_protocol::time::{TIMESTAMP_FORMATS, parse_timestamp, rfc3339};
use nethical_protocol::topology::Topology;

use crate::audit::proofs::{Proofs, publish};
use crate::audit::reader::entry::internal_error;
use crate::audit::signing;
use crate::reporting::stats::{Stats, aggregates};
use crate::runtime::api::Handlers;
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
    handlers.for_feature(reports).on(|reports, _, CreateReport { body }| create(reports, body));
}

/// Collects the statistics, lists and checkpoints of a tenant's period, renders them as HTML, and
/// signs the result.
async fn create(reports: Arc<Reports>, request: ReportRequest) -> Result<ReportView, Problem> {
    let stats = &reports.stats;
    let signer = &reports.proofs.signer;
    let generated_ns = stats.env.clock.wall_ns();
    let (from_ns, to_ns) = period_of(&request, generated_ns)?;
    let partitions = covered_partitions(stats, &request)?;
    // Fail early if this node cannot sign the report.
    signing::signers_named(signer, KEY_NAME)?;

    let ReportRequest { tenant, home, .. } = request;
    let tenant_filter = Some(tenant.clone());
    let from = Some(from_ns);
    let to = Some(to_ns);
    let timezone = Some("UTC".to_owned());
    let base_query = StatsQuery {
        tenant: tenant_filter.clone(),
        home: home.clone(),
        from_ns: from,
        to_ns: to,
        timezone,
        ..Default::default()
    };
    let counts = Box::pin(query_counts(stats, base_query)).await?;
    let entry_query =
        EntryQuery { tenant: tenant_filter, home: home.clone(), from_ns: from, to_ns: to, ..Default::default() };
    let lists = Box::pin(lists::read(&stats.reader, entry_query, partitions[0])).await?;
    let policies = policies::read(&stats.control_cache, &tenant, &lists.changes, to_ns)?;
    let locations = locations_of(&stats.topology.latest(), &partitions);

    // Fetch the audit logs' signed checkpoints last, so that they cover all records that were read
    // for the report.
    let notes =
        try_join_all(partitions.into_iter().map(|group| publish::newest_checkpoint(reports.proofs.clone(), group)))
            .await?;
    let logs = notes.iter().map(|note| Checkpoint::parse_unverified(note).map_err(internal_error));
    let logs = logs.collect::<Result<Vec<_>, Problem>>()?;

    let cluster = stats.options.cluster.clone();
    let mut metadata = vec![format!("cluster {cluster}"), format!("tenant {tenant}")];
    metadata.extend(home.iter().map(|home| format!("home {home}")));
    let times = [("from", from_ns), ("to", to_ns), ("made", generated_ns)];
    metadata.extend(times.map(|(name, at_ns)| format!("{name} {}", rfc3339(at_ns))));
    metadata.extend(logs.iter().map(|log| format!("log {} {} {}", log.origin, log.size, hex::encode(log.root))));

    let content =
        Document { cluster, tenant, home, from_ns, to_ns, generated_ns, counts, lists, policies, logs, locations }
            .render();
    let signers = signing::signers_named(signer, KEY_NAME)?;
    let generations = stats.control_cache.view().signing().generations();
    Ok(ReportView { html: report::sign(&content, &metadata, &generations, &signers) })
}

/// Returns the rows of [`Document::locations`] for the homes of `partitions`. A node that has yet to
/// delete its replica still counts.
fn locations_of(topology: &Topology, partitions: &[GroupId]) -> Vec<Vec<String>> {
    let mut regions: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for placement in partitions.iter().filter_map(|group| topology.placement(*group)) {
        let nodes = placement.desired.iter().chain(&placement.former);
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
fn period_of(request: &ReportRequest, now_ns: u64) -> Result<(u64, u64), Problem> {
    let time =
        |text: &str| parse_timestamp(text).ok_or_else(|| malformed(format!("a time must be {TIMESTAMP_FORMATS}")));
    let from_ns = time(&request.from)?;
    let to_ns = request.to.as_deref().map_or(Ok(now_ns), time)?;
    let from = from_ns / HOUR_NS;
    let to = to_ns.div_ceil(HOUR_NS);
    if from_ns >= to_ns || to - from > HOURS_MAX {
        return Err(malformed(format!("`to` must be after `from`, and at most {} days later", HOURS_MAX / 24)));
    }
    Ok((from * HOUR_NS, to.saturating_mul(HOUR_NS)))
}

/// Returns the partitions that the report covers, oldest first. The result is never empty.
fn covered_partitions(stats: &Stats, request: &ReportRequest) -> Result<Vec<GroupId>, Problem> {
    check_name("tenant", &request.tenant)?;
    let visible = stats.replicas.visible_partitions(Some(request.tenant.as_str()), request.home.as_deref())?;
    if let Some(remote) = visible.remote_homes.first() {
        return Err(malformed(format!(
            "the tenant has data in home {}, which must not be sent to this node's region; use `home` to request one \
             report per home",
            remote.home
        )));
    }
    let topology = stats.topology.latest();
    visible.lost.iter().try_for_each(|group| topology.check_not_lost(*group))?;
    if visible.partitions.is_empty() {
        return Err(malformed("the tenant has no partition in that home"));
    }
    Ok(visible.partitions)
}

async fn query_counts(stats: &Arc<Stats>, base_query: StatsQuery) -> Result<Counts, Problem> {
    let ranked = |by: &str, sort: StatsSort| StatsQuery {
        by: Some(by.to_owned()),
        sort: Some(sort),
        limit: Some(RANKED_MAX),
        ..base_query.clone()
    };
    Ok(Counts {
        days: query_exact(stats, StatsQuery { step: Some(StatsStep::Day), ..base_query.clone() }).await?,
        refused_agents: query_exact(stats, ranked("agent", StatsSort::Blocked)).await?,
        refusing_rules: query_exact(stats, ranked("rule", StatsSort::Blocked)).await?,
        observed: query_exact(stats, StatsQuery { observed: true, ..ranked("rule", StatsSort::Decisions) }).await?,
        categories: query_exact(stats, ranked("category", StatsSort::Decisions)).await?,
        owasp_ids: query_exact(stats, ranked("owasp", StatsSort::Decisions)).await?,
        models: query_exact(stats, ranked("model", StatsSort::Spend)).await?,
        spenders: query_exact(stats, ranked("agent", StatsSort::Spend)).await?,
    })
}

/// Returns exact counts even if the tenant requires differential privacy. A caller that may create
/// a report may also read the audit records that the counts are computed from.
async fn query_exact(stats: &Arc<Stats>, query: StatsQuery) -> Result<StatsView, Problem> {
    let tenants = [stats.control_cache.tenant(query.tenant.as_deref().unwrap_or_default())?];
    let view = Box::pin(aggregates::count(stats, &query, &tenants)).await?;
    lists::require_all(&view.missing_partitions)?;
    // A signed report must not present incomplete counts as complete.
    if let Some(lost) = view.lost_records.first() {
        let detail =
            format!("cannot create the report: {lost}; choose a period that starts at a full hour after the loss");
        return Err(Problem::new(Code::MalformedRequest, detail));
    }
    Ok(view)
}
