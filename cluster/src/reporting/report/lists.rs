//! Reads the approvals, holds and configuration changes for a report from the audit trail.

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_analysis::detect::redact::excerpt;
use nethical_protocol::api::{EntryQuery, EntryView};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;

use crate::audit::reader::{AuditReader, query};
use crate::control::state::view::ControlView;

/// Maximum number of rows in a list.
const ROWS_MAX: usize = 1_000;
/// Number of audit entries per page, and maximum number of pages that are read for one list.
const PAGE_ENTRIES: usize = 250;
const PAGES_MAX: usize = 80;
/// Maximum length of an approver's reason in the report, in characters.
const REASON_CHARS_MAX: usize = 160;
/// Number of recent configuration changes that are searched to find out which tenant owned a
/// credential.
const REVISIONS_MAX: u64 = 100_000;
/// A tenant's report shows a cluster-level change if the change's description starts with one of
/// these prefixes, because such changes apply to every tenant. Other cluster-level changes are
/// hidden, because they may name another tenant.
const SHARED_PREFIXES: [&str; 6] =
    ["policy ", "quarantine ", "hold ", "approval to lift hold ", "signing keys ", "price"];

/// The rows of a table as plain text, oldest first.
#[derive(Default)]
pub struct List {
    pub rows: Vec<Vec<String>>,
    /// Whether the list was truncated, so that later entries are missing.
    pub is_truncated: bool,
}

/// The lists of audit entries in a report.
#[derive(Default)]
pub struct Lists {
    pub approvals: List,
    pub holds_placed: List,
    pub holds_lifted: List,
    /// The configuration changes that place or lift a hold on more than one agent.
    pub wide_holds: List,
    /// All other configuration changes.
    pub changes: List,
    /// Number of changes for which the affected tenant is no longer known.
    pub unknown_changes: u64,
}

/// Fails with `not-ready` if `missing`, the list of partitions whose data is unavailable, is not
/// empty.
pub fn require_all(missing: &[u32]) -> Result<(), Problem> {
    if missing.is_empty() {
        return Ok(());
    }
    let detail = format!(
        "cannot create the report yet: it needs partitions {missing:?}, which are unreachable or \
        still aggregating their statistics"
    );
    Err(Problem::new(Code::NotReady, detail).retry_after_ms(2_000))
}

/// Reads the lists for the tenant and period in the query `base_query`. Every partition records
/// every configuration change, so the changes are read only from the partition `oldest`.
pub async fn read(reader: &Arc<AuditReader>, base_query: EntryQuery, oldest: GroupId) -> Result<Lists, Problem> {
    let query_for = |kind: &str| EntryQuery { kind: Some(kind.to_owned()), ..base_query.clone() };
    let approvals = read_list(reader, query_for("approval-decided"), |entry| vec![approval_row(reader, entry)]).await?;
    let holds_placed = read_list(reader, query_for("hold-placed"), |entry| vec![hold_row(entry)]).await?;
    let holds_lifted = read_list(reader, query_for("hold-lifted"), |entry| vec![hold_row(entry)]).await?;
    let mut change_filter =
        ChangeFilter::of(&reader.control_cache.view(), base_query.tenant.as_deref().unwrap_or_default());
    let control = EntryQuery { tenant: None, home: None, group: Some(oldest.0), ..query_for("control") };
    let (wide_holds, changes) = split_off_holds(read_list(reader, control, |entry| change_filter.rows(entry)).await?);
    Ok(Lists {
        approvals,
        holds_placed,
        holds_lifted,
        wide_holds,
        changes,
        unknown_changes: change_filter.unknown_changes,
    })
}

/// Splits the rows of [`ChangeFilter::rows`] into the changes to holds and all other changes.
fn split_off_holds(List { rows, is_truncated }: List) -> (List, List) {
    let is_hold = |row: &Vec<String>| row[2].starts_with("hold ") || row[2].starts_with("approval to lift hold ");
    let (holds, others): (Vec<_>, Vec<_>) = rows.into_iter().partition(is_hold);
    (List { rows: holds, is_truncated }, List { rows: others, is_truncated })
}

/// Pages through the matching entries, oldest first, and converts each into table rows with
/// `rows_of`. Fails if a partition is missing from a page.
async fn read_list(
    reader: &Arc<AuditReader>,
    page_query: EntryQuery,
    mut rows_of: impl FnMut(&EntryView) -> Vec<Vec<String>>,
) -> Result<List, Problem> {
    let mut page_query = EntryQuery { order: Some("asc".to_owned()), limit: Some(PAGE_ENTRIES), ..page_query };
    let mut rows = Vec::new();
    let mut has_more = true;
    for _ in 0..PAGES_MAX {
        let page = Box::pin(query::list_entries(reader.clone(), page_query.clone())).await?;
        require_all(&page.missing_partitions)?;
        rows.extend(page.entries.iter().flat_map(&mut rows_of));
        page_query.cursor = Some(page.cursor);
        has_more = page.more;
        if !has_more || rows.len() > ROWS_MAX {
            break;
        }
    }
    let is_truncated = has_more || rows.len() > ROWS_MAX;
    rows.truncate(ROWS_MAX);
    Ok(List { rows, is_truncated })
}

/// Returns the entry's timestamp, truncated to seconds, and its id.
fn time_and_id(entry: &EntryView) -> [String; 2] {
    [entry.details.at.get(..19).unwrap_or_default().replace('T', " "), entry.decision_id.to_string()]
}

/// Returns a string field of the entry's body. If the body is unavailable, returns the reason in
/// parentheses.
fn body_field(entry: &EntryView, name: &str) -> String {
    match entry.body_state {
        Some(state) => format!("({})", state.as_str()),
        None => entry.body.as_deref().and_then(|body| body[name].as_str()).unwrap_or_default().to_owned(),
    }
}

fn or_unreadable(name: Option<&str>) -> String {
    name.unwrap_or("(not readable)").to_owned()
}

fn approval_row(reader: &AuditReader, entry: &EntryView) -> Vec<String> {
    let details = &entry.details;
    let [time, id] = time_and_id(entry);
    let agent = or_unreadable(details.agent.as_deref());
    let action = or_unreadable(details.summary.as_ref().map(|summary| summary.text.as_str()));
    let outcome = details.outcome.clone().unwrap_or_default();
    let approver = body_field(entry, "approver");
    let reason = excerpt(&reader.compile_cache.detectors, &body_field(entry, "reason"), REASON_CHARS_MAX);
    vec![time, id, agent, action, outcome, approver, reason]
}

fn hold_row(entry: &EntryView) -> Vec<String> {
    let details = &entry.details;
    let [time, id] = time_and_id(entry);
    let state = details.outcome.clone().unwrap_or_default();
    let by = Some(body_field(entry, "by")).filter(|by| !by.is_empty()).unwrap_or_else(|| body_field(entry, "approver"));
    vec![time, id, or_unreadable(details.agent.as_deref()), state, by, body_field(entry, "reason")]
}

/// Decides which configuration changes a tenant may see.
#[derive(Default)]
struct ChangeFilter {
    tenant: String,
    /// The revision at which an earlier tenant with the same name was deleted, or 0 if there was
    /// none.
    deleted_rev: u64,
    /// The tenant that owns each credential, or an empty string for a cluster credential. This is
    /// needed because a revocation does not name the tenant.
    owners: BTreeMap<String, String>,
    unknown_changes: u64,
}

/// Returns the id of the credential that a change's description names, if it is about one.
fn credential_in(description: &str) -> Option<&str> {
    description.strip_prefix("credential ")?.split(' ').next()
}

impl ChangeFilter {
    /// Creates the filter for `tenant`. Recent changes supply the owners of credentials that no
    /// longer exist, and the last deletion of a tenant with this name.
    fn of(view: &ControlView, tenant: &str) -> Self {
        let owners =
            view.credentials().all().map(|credential| (credential.id.clone(), credential.tenant.clone())).collect();
        let mut change_filter = Self { tenant: tenant.to_owned(), owners, ..Self::default() };
        let newest = view.revision().0;
        let deleted = format!("tenant {tenant} deleted");
        for change in
            (newest.saturating_sub(REVISIONS_MAX)..=newest).filter_map(|revision| view.change_summary(revision))
        {
            if change.description == deleted {
                change_filter.deleted_rev = change.revision.0;
            } else if let Some(id) =
                credential_in(&change.description).filter(|_| change.description.contains(" created "))
            {
                change_filter.owners.insert(id.to_owned(), change.tenant.clone());
            }
        }
        change_filter
    }

    /// Returns whether a change belongs to the tenant or is a cluster-level change that applies to
    /// it. Returns `None` if this cannot be determined.
    fn is_shown(&self, revision: u64, tenant: &str, description: &str) -> Option<bool> {
        let is_own = |owner: &str| owner == self.tenant && revision > self.deleted_rev;
        if !tenant.is_empty() {
            return Some(is_own(tenant));
        }
        match credential_in(description) {
            Some(id) => self.owners.get(id).map(|owner| owner.is_empty() || is_own(owner.as_str())),
            None if ["no longer described", "not known to this node yet"].contains(&description) => None,
            None => Some(SHARED_PREFIXES.iter().any(|prefix| description.starts_with(*prefix))),
        }
    }

    /// Returns a row for each change in a `control` entry that the tenant may see, and counts the
    /// changes for which that is unknown.
    fn rows(&mut self, entry: &EntryView) -> Vec<Vec<String>> {
        let mut rows = Vec::new();
        let [time, _] = time_and_id(entry);
        for change in entry.body.as_deref().and_then(|body| body["changes"].as_array()).into_iter().flatten() {
            let [tenant, description, detail, by] =
                ["tenant", "what", "detail", "by"].map(|name| change[name].as_str().unwrap_or_default().to_owned());
            let revision = change["revision"].as_u64().unwrap_or_default();
            match self.is_shown(revision, &tenant, &description) {
                Some(true) => rows.push(vec![time.clone(), revision.to_string(), description, detail, by]),
                Some(false) => {}
                None => self.unknown_changes += 1,
            }
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_wide_holds_are_listed_with_the_holds() {
        let row = |description: &str| vec![String::new(), String::new(), description.to_owned()];
        let rows = ["hold placed in shop", "legal hold set in shop", "hold 4 lifted"].map(row).into();
        let (holds, others) = split_off_holds(List { rows, is_truncated: false });
        assert_eq!(holds.rows, ["hold placed in shop", "hold 4 lifted"].map(row));
        assert_eq!(others.rows, [row("legal hold set in shop")]);
    }

    #[test]
    fn a_tenant_sees_its_own_and_cluster_wide_changes_but_not_other_tenants_changes() {
        let owners = [("k1", "shop"), ("k2", "bank")].map(|(id, owner)| (id.to_owned(), owner.to_owned())).into();
        let change_filter = ChangeFilter { tenant: "shop".to_owned(), deleted_rev: 3, owners, unknown_changes: 0 };
        for (revision, tenant, description, is_shown) in [
            (9, "shop", "limit l set for shop", Some(true)),
            (9, "", "approval to lift hold 4 recorded", Some(true)),
            (2, "shop", "limit l set for shop", Some(false)),
            (9, "bank", "policy 00 of tenant bank activated", Some(false)),
            (9, "", "policy 00 activated", Some(true)),
            (9, "", "encryption keys of 3 agents in bank marked for destruction", Some(false)),
            (9, "", "credential k1 revoked", Some(true)),
            (9, "", "credential k2 revoked", Some(false)),
            (9, "", "credential k3 revoked", None),
        ] {
            assert_eq!(change_filter.is_shown(revision, tenant, description), is_shown, "{description}");
        }
    }
}
