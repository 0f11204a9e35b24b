//! `nethical audit compare`: compares the decisions that a client received with the audit trail.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::ensure;
use serde::Serialize;

use nethical_protocol::api::EntryQuery;

use super::query::Pages;
use crate::audit::recorded;
use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::Admin;
use crate::load::journal::{self, DecisionRecord, Record};
use crate::output::Format;

/// Maximum number of pages to read, at 1,000 entries per page. This limit allows ten million
/// decisions, which take about 2 GB of memory.
const PAGES_MAX: usize = 10_000;

#[derive(Debug, Serialize)]
struct Report {
    ok: bool,
    sent: usize,
    acknowledged: usize,
    recorded: usize,
    /// Number of recorded actions that were allowed. These are the actions that count against
    /// limits.
    allowed: usize,
    /// Number of recorded decisions that the client never received.
    unacknowledged: usize,
    violations: Vec<String>,
}

/// Runs `nethical audit compare`.
pub async fn run(journal: &Path, endpoint: &EndpointArgs, format: Format) -> anyhow::Result<()> {
    let records = journal::read(journal)?;
    let (sent, acknowledged) = split(&records);
    let admin = endpoint.connect()?;
    let mut own = Vec::new();
    // Other tenants may have far more records than can be read in a reasonable time.
    for tenant in tenants(&records) {
        own.extend(recorded(&admin, Some(tenant)).await?);
    }
    own.retain(|record| sent.contains(record.request_id.as_str()));
    let known: BTreeSet<&str> = acknowledged.iter().map(|record| record.request_id.as_str()).collect();
    let unacknowledged = own.iter().filter(|record| !known.contains(record.request_id.as_str())).count();
    let violations = recorded::acknowledged_decisions_are_recorded_once(&acknowledged, &own);
    let ok = violations.is_empty();
    let allowed = own.iter().filter(|record| record.verdict.is_allowed()).count();
    let sent = sent.len();
    let acknowledged = acknowledged.len();
    let recorded = own.len();
    let report = Report { ok, sent, acknowledged, recorded, allowed, unacknowledged, violations };
    let text = format!(
        "{sent} requests sent, {acknowledged} acknowledged, {recorded} recorded in the audit trail ({unacknowledged} \
         of the recorded ones were never acknowledged)"
    );
    format.line(&report, &text)?;
    ensure!(ok, "{}", report.violations.join("; "));
    Ok(())
}

/// Splits a journal into the ids of the requests that were sent and the decisions that were
/// received.
fn split(records: &[Record]) -> (BTreeSet<&str>, Vec<DecisionRecord>) {
    let mut sent = BTreeSet::new();
    let mut answered = Vec::new();
    for record in records {
        match record {
            Record::Sent { request_id, .. } => drop(sent.insert(request_id.as_str())),
            Record::Answered { record, .. } => answered.push(record.clone()),
            Record::Failed { .. } => {}
        }
    }
    (sent, answered)
}

/// Returns the tenants of the requests in a journal.
fn tenants(records: &[Record]) -> BTreeSet<&str> {
    records
        .iter()
        .filter_map(|record| match record {
            Record::Sent { tenant, .. } => Some(tenant.as_str()),
            Record::Answered { .. } | Record::Failed { .. } => None,
        })
        .collect()
}

/// Reads the decisions of one tenant, or of all tenants, from the audit trail through one node.
pub async fn recorded(admin: &Admin, tenant: Option<&str>) -> anyhow::Result<Vec<DecisionRecord>> {
    let tenant = tenant.map(str::to_owned);
    let query = EntryQuery { tenant, limit: Some(1_000), order: Some("asc".to_owned()), ..Default::default() };
    let mut records = Vec::new();
    let mut pages = Pages::of(admin.clone(), query);
    for _ in 0..PAGES_MAX {
        let page = pages.next().await?;
        pages.require_complete(&page).await?;
        records.extend(page.entries.into_iter().filter_map(|entry| {
            let decision = entry.decision?;
            Some(DecisionRecord {
                request_id: decision.request_id,
                decision_id: entry.decision_id.to_string(),
                verdict: decision.verdict,
                leaf_hash: entry.leaf_hash,
            })
        }));
        if !page.more {
            return Ok(records);
        }
    }
    anyhow::bail!(
        "cannot compare: the audit trail has more than {PAGES_MAX} pages of 1,000 entries; use the journal \
        of a shorter load test"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use nethical_protocol::decision::Verdict;
    use nethical_protocol::error::{Class, Code};

    #[test]
    fn a_journal_splits_into_sent_requests_and_received_decisions() {
        let sent = |id: &str| Record::Sent { request_id: id.into(), tenant: "t".into(), agent: "a".into() };
        let record = DecisionRecord {
            request_id: "r1".into(),
            decision_id: "2.1.0".into(),
            verdict: Verdict::Allow,
            leaf_hash: "h".into(),
        };
        let answered = Record::Answered { record, decided_at_ns: 1 };
        let failed = Record::Failed { request_id: "r2".into(), code: Code::OutcomeUnknown, class: Class::Unknown };
        let records = [sent("r1"), sent("r2"), answered, failed];
        let (sent, received) = split(&records);
        assert_eq!((sent.len(), received.len()), (2, 1));
        assert_eq!(received[0].decision_id, "2.1.0");
        assert_eq!(tenants(&records), BTreeSet::from(["t"]));
    }
}
