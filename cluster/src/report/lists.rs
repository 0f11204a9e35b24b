//! Reads the approvals, holds (kill switches) and configuration changes for a report from the audit
//! trail.

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_analysis::detect::redact::excerpt;
use nethical_protocol::api::{EntryQuery, EntryView};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;

use crate::audit::reader::{AuditReader, query};
use crate::rules::view::ControlView;

/// Maximum number of rows in a list.
const ROWS_MAX: usize = 1_000;
/// Number of audit entries per page, and maximum number of pages that are read for one list.
const PAGE: usize = 250;
const PAGES_MAX: usize = 80;
/// Maximum length of an approver's reason in the report, in characters.
const REASON_CHARS_MAX: usize = 160;
/// Number of recent configuration changes that are searched to find out which tenant owned a
/// credential.
const REVISIONS_MAX: u64 = 100_000;
/// A tenant's report shows a cluster-level change if the change's description starts with one of
/// these prefixes, because such changes apply to every tenant. Other cluster-level changes are
/// hidden, because they may name another tenant.
const SHARED: [&str; 6] = ["policy ", "quarantine ", "hold ", "approval to lift hold ", "signing keys ", "price"];

/// The rows of a table as plain text, oldest first.
#[derive(Default)]
pub struct List {
    pub rows: Vec<Vec<String>>,
    /// Whether the list was truncated, so that later entries are missing.
    pub is_cut: bool,
}

/// The lists of audit entries in a report.
#[derive(Default)]
pub struct Lists {
    pub approvals: List,
    pub placed: List,
    pub lifted: List,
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

/// Reads the lists for the tenant and period in the query `own`. Every partition records every
/// configuration change, so the changes are read only from the partition `oldest`.
pub async fn read(reader: &Arc<AuditReader>, own: EntryQuery, oldest: GroupId) -> Result<Lists, Problem> {
    let of = |kind: &str| EntryQuery { kind: Some(kind.to_owned()), ..own.clone() };
    let approvals = list(reader, of("approval-decided"), |entry| vec![approval(reader, entry)]).await?;
    let placed = list(reader, of("hold-placed"), |entry| vec![hold(entry)]).await?;
    let lifted = list(reader, of("hold-lifted"), |entry| vec![hold(entry)]).await?;
    let mut audience = Audience::of(&reader.rules.view(), own.tenant.as_deref().unwrap_or_default());
    let control = EntryQuery { tenant: None, home: None, group: Some(oldest.0), ..of("control") };
    let (wide_holds, changes) = split_off_holds(list(reader, control, |entry| audience.rows(entry)).await?);
    Ok(Lists { approvals, placed, lifted, wide_holds, changes, unknown_changes: audience.unknown })
}

/// Splits the rows of [`Audience::rows`] into the changes to holds and all other changes.
fn split_off_holds(List { rows, is_cut }: List) -> (List, List) {
    let is_hold = |row: &Vec<String>| row[2].starts_with("hold ") || row[2].starts_with("approval to lift hold ");
    let (holds, others): (Vec<_>, Vec<_>) = rows.into_iter().partition(is_hold);
    (List { rows: holds, is_cut }, List { rows: others, is_cut })
}

async fn list(
    reader: &Arc<AuditReader>,
    asked: EntryQuery,
    mut rows_of: impl FnMut(&EntryView) -> Vec<Vec<String>>,
) -> Result<List, Problem> {
    let mut asked = EntryQuery { order: Some("asc".to_owned()), limit: Some(PAGE), ..asked };
    let mut rows = Vec::new();
    let mut more = true;
    for _ in 0..PAGES_MAX {
        let page = Box::pin(query::entries(reader.clone(), asked.clone())).await?;
        require_all(&page.missing_partitions)?;
        rows.extend(page.entries.iter().flat_map(&mut rows_of));
        asked.cursor = Some(page.cursor);
        more = page.more;
        if !more || rows.len() > ROWS_MAX {
            break;
        }
    }
    let is_cut = more || rows.len() > ROWS_MAX;
    rows.truncate(ROWS_MAX);
    Ok(List { rows, is_cut })
}

/// Returns the entry's timestamp, truncated to seconds, and its id.
fn place(entry: &EntryView) -> [String; 2] {
    [entry.details.at.get(..19).unwrap_or_default().replace('T', " "), entry.decision_id.to_string()]
}

/// Returns a string field of the entry's body. If the body is unavailable, returns the reason in
/// parentheses.
fn field(entry: &EntryView, name: &str) -> String {
    match &entry.body_state {
        Some(state) => format!("({state})"),
        None => entry.body.as_deref().and_then(|body| body[name].as_str()).unwrap_or_default().to_owned(),
    }
}

fn or_unreadable(name: Option<&str>) -> String {
    name.unwrap_or("(not readable)").to_owned()
}

fn approval(reader: &AuditReader, entry: &EntryView) -> Vec<String> {
    let details = &entry.details;
    let [time, id] = place(entry);
    let agent = or_unreadable(details.agent.as_deref());
    let action = or_unreadable(details.summary.as_ref().map(|summary| summary.text.as_str()));
    let outcome = details.outcome.clone().unwrap_or_default();
    let approver = field(entry, "approver");
    let reason = excerpt(&reader.prepared.detectors, &field(entry, "reason"), REASON_CHARS_MAX);
    vec![time, id, agent, action, outcome, approver, reason]
}

fn hold(entry: &EntryView) -> Vec<String> {
    let details = &entry.details;
    let [time, id] = place(entry);
    let state = details.outcome.clone().unwrap_or_default();
    let by = Some(field(entry, "by")).filter(|by| !by.is_empty()).unwrap_or_else(|| field(entry, "approver"));
    vec![time, id, or_unreadable(details.agent.as_deref()), state, by, field(entry, "reason")]
}

/// Decides which configuration changes a tenant may see.
#[derive(Default)]
struct Audience {
    tenant: String,
    /// The revision at which an earlier tenant with the same name was deleted, or 0 if there was
    /// none.
    deleted: u64,
    /// The tenant that owns each credential, or an empty string for a cluster credential. This is
    /// needed because a revocation does not name the tenant.
    owners: BTreeMap<String, String>,
    unknown: u64,
}

fn credential_in(what: &str) -> Option<&str> {
    what.strip_prefix("credential ")?.split(' ').next()
}

impl Audience {
    fn of(view: &ControlView, tenant: &str) -> Self {
        let owners = view.credentials().all().map(|known| (known.id.clone(), known.tenant.clone())).collect();
        let mut audience = Self { tenant: tenant.to_owned(), owners, ..Self::default() };
        let newest = view.revision().0;
        let deleted = format!("tenant {tenant} deleted");
        for change in (newest.saturating_sub(REVISIONS_MAX)..=newest).filter_map(|revision| view.change(revision)) {
            if change.what == deleted {
                audience.deleted = change.revision.0;
            } else if let Some(id) = credential_in(&change.what).filter(|_| change.what.contains(" created ")) {
                audience.owners.insert(id.to_owned(), change.tenant.clone());
            }
        }
        audience
    }

    /// Returns whether a change belongs to the tenant or is a cluster-level change that applies to
    /// it. Returns `None` if this cannot be determined.
    fn is_shown(&self, revision: u64, tenant: &str, what: &str) -> Option<bool> {
        let is_own = |owner: &str| owner == self.tenant && revision > self.deleted;
        match credential_in(what) {
            _ if !tenant.is_empty() => Some(is_own(tenant)),
            Some(id) => self.owners.get(id).map(|owner| owner.is_empty() || is_own(owner.as_str())),
            None if ["no longer described", "not known to this node yet"].contains(&what) => None,
            None => Some(SHARED.iter().any(|start| what.starts_with(*start))),
        }
    }

    fn rows(&mut self, entry: &EntryView) -> Vec<Vec<String>> {
        let mut rows = Vec::new();
        let [time, _] = place(entry);
        for change in entry.body.as_deref().and_then(|body| body["changes"].as_array()).into_iter().flatten() {
            let [tenant, what, detail, by] =
                ["tenant", "what", "detail", "by"].map(|name| change[name].as_str().unwrap_or_default().to_owned());
            let revision = change["revision"].as_u64().unwrap_or_default();
            match self.is_shown(revision, &tenant, &what) {
                Some(true) => rows.push(vec![time.clone(), revision.to_string(), what, detail, by]),
                Some(false) => {}
                None => self.unknown += 1,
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
        let row = |what: &str| vec![String::new(), String::new(), what.to_owned()];
        let rows = ["hold placed in shop", "legal hold set in shop", "hold 4 lifted"].map(row).into();
        let (holds, others) = split_off_holds(List { rows, is_cut: false });
        assert_eq!(holds.rows, ["hold placed in shop", "hold 4 lifted"].map(row));
        assert_eq!(others.rows, [row("legal hold set in shop")]);
    }

    #[test]
    fn a_tenant_sees_its_own_and_cluster_wide_changes_but_not_other_tenants_changes() {
        let owners = [("k1", "shop"), ("k2", "bank")].map(|(id, owner)| (id.to_owned(), owner.to_owned())).into();
        let audience = Audience { tenant: "shop".to_owned(), deleted: 3, owners, unknown: 0 };
        for (revision, tenant, what, is_shown) in [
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
            assert_eq!(audience.is_shown(revision, tenant, what), is_shown, "{what}");
        }
    }
}
