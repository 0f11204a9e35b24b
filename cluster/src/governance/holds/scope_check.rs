//! Checks that the scope of a new hold matches at least one past decision. Without this check, a
//! hold with a misspelt name would look effective while stopping nothing.
//!
//! The partition leaders search their audit logs for a decision within the hold's scope. One match
//! is enough. The hold is refused only if every leader has searched its entire log without finding
//! a match. If a partition does not respond, or its log is too long to search in time, the hold is
//! placed with a warning. A hold that matches nothing is harmless, whereas a wrongly refused hold
//! could leave a dangerous agent running.
//!
//! A limit, or a hold with `allow_unmatched`, is never refused. The same search runs after it has
//! been committed, and only produces a warning ([`unmatched_warning`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};

use nethical_analysis as analysis;
use nethical_audit::filter::Filter;
use nethical_audit_store::body::BodyV1;
use nethical_audit_store::search::{Order, Search};
use nethical_env::timeout;
use nethical_protocol::action::Action;
use nethical_protocol::control::HoldScope;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::sometimes;

use crate::audit::reader::decrypt_body::{DecryptedBody, decrypt_each};
use crate::audit::reader::query;
use crate::control::state::tools::{canonical_id, is_pattern};
use crate::control::state::view::Tenant;
use crate::governance::holds::Holds;
use crate::governance::holds::messages::{HasActedRequestV1, HasActedResponseV1};
use crate::replicas::leaders::{call_leader, confirmed_local_leader, group_of_agent, unknown_home_error};

/// Maximum time to wait for a partition's response.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time that a leader spends searching its log.
const SCAN_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The value of an audit leaf's kind byte that marks it as a decision.
const DECISION_KIND: u8 = 1;
/// Maximum number of recent decisions that are read to find similar names.
const RECENT_DECISIONS_MAX: usize = 1_000;
/// Maximum number of names to suggest.
const SUGGESTIONS_MAX: usize = 3;
/// Minimum Jaro-Winkler similarity of a suggested name, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.8;

/// Whether any past decision is within a scope.
enum ScopeMatch {
    Matched,
    /// A complete search found no decision. Contains the scope's tenant, if it has one.
    Unmatched(Option<Arc<Tenant>>),
    /// An incomplete search found no decision. Contains the warning for the caller.
    Inconclusive(String),
}

/// Checks that a hold's scope matches a past decision. Returns a warning if the hold may be placed
/// although no match was found, for example because the search was incomplete.
///
/// # Errors
/// Returns `hold-target-not-found`, with the most similar known names, if the scope matches
/// nothing.
pub async fn check(holds: &Arc<Holds>, scope: &HoldScope) -> Result<Option<String>, Problem> {
    match search(holds, scope).await? {
        ScopeMatch::Matched => Ok(None),
        ScopeMatch::Unmatched(tenant) => refuse_unmatched(holds, scope, tenant.as_deref()).await,
        ScopeMatch::Inconclusive(warning) => Ok(Some(warning)),
    }
}

/// Returns a warning unless a past decision within `scope` is found in two seconds. It cannot fail,
/// because its callers have already committed their change.
pub async fn unmatched_warning(holds: &Arc<Holds>, scope: &HoldScope) -> Option<String> {
    match timeout(&*holds.env.clock, TIMEOUT, Box::pin(search(holds, scope))).await {
        Some(Ok(ScopeMatch::Matched)) => None,
        Some(Ok(ScopeMatch::Unmatched(_))) => Some(unmatched_message(scope)),
        Some(Ok(ScopeMatch::Inconclusive(warning))) => Some(warning),
        Some(Err(_)) | None => Some(format!("the search for earlier actions of {scope} did not complete")),
    }
}

/// Searches the audit logs of all partitions that could have a decision within `scope`.
async fn search(holds: &Arc<Holds>, scope: &HoldScope) -> Result<ScopeMatch, Problem> {
    if *scope == HoldScope::All {
        return Ok(ScopeMatch::Matched);
    }
    let is_stale = holds.control_cache.fetches.is_stale();
    let tenant = match scope.tenant() {
        Some(name) => Some(resolve_tenant(holds, name)?),
        // The search covers only the tenants that this node knows.
        None if is_stale => {
            let reason = "this node could not fetch the list of tenants from the control group";
            return Ok(ScopeMatch::Inconclusive(format!(
                "{}, but the search was incomplete: {reason}",
                unmatched_message(scope)
            )));
        }
        None => None,
    };

    // Searches match keyed ids, so a pattern can only be tested against decrypted recent names.
    if let HoldScope::Tool { tool, .. } = scope
        && is_pattern(tool)
    {
        let tool_names = recent_names(holds, tenant.as_deref(), |action| &action.name).await;
        let is_used = tool_names.iter().any(|name| analysis::names::matches(tool, name));
        let warning = format!("{}, judging by recent decisions only", unmatched_message(scope));
        return Ok(if is_used { ScopeMatch::Matched } else { ScopeMatch::Inconclusive(warning) });
    }

    let has_node_in = |region: &str| holds.topology.latest().current_members().any(|member| member.region == region);
    let groups = match scope {
        // An action that specifies no region belongs to the region of its partition's leader. Any
        // node can become the leader, so future actions may match any region that contains a node.
        // A hold on such a region is always accepted.
        HoldScope::Region { region, .. } if has_node_in(region) => return Ok(ScopeMatch::Matched),
        // If partitions have been added to the home, the agent may have acted in another partition
        // before it was moved. Search all of the home's partitions in that case.
        HoldScope::Agent { tenant, agent } => {
            let group = group_of_agent(&holds.replicas, tenant, agent)?;
            let topology = holds.topology.latest();
            let home = topology.home_of(group).ok_or_else(unknown_home_error)?;
            let home_partitions: Vec<GroupId> = topology.partitions_of(&home.spec.name).collect();
            if home_partitions == home.first_partitions { vec![group] } else { home_partitions }
        }
        _ => holds.topology.partitions().collect(),
    };

    let any_of: Vec<Filter> = scope_filters(holds, scope, tenant.as_deref());
    let calls: FuturesUnordered<_> =
        groups.into_iter().map(|group| query_group(holds, group, any_of.clone())).collect();
    match first_match(calls).await {
        MatchResult::Matched => Ok(ScopeMatch::Matched),
        // The cluster may have a partition that this node does not know yet.
        MatchResult::Unmatched if is_stale => Ok(ScopeMatch::Inconclusive(format!(
            "{}, but the search may have missed some partitions",
            unmatched_message(scope)
        ))),
        MatchResult::Unmatched => Ok(ScopeMatch::Unmatched(tenant)),
        MatchResult::Incomplete(groups) => {
            sometimes!(true, "a hold was placed although the affected agents were unknown");
            Ok(ScopeMatch::Inconclusive(format!(
                "{}, but partitions {groups:?} could not be searched completely",
                unmatched_message(scope)
            )))
        }
    }
}

/// Looks up the tenant of a hold. If there is no such tenant, the error suggests similar names.
fn resolve_tenant(holds: &Holds, name: &str) -> Result<Arc<Tenant>, Problem> {
    match holds.control_cache.tenant(name) {
        Err(problem) if problem.code == Code::UnknownTenant => {
            let view = holds.control_cache.view();
            let tenant_names = view.tenants().map(|tenant| tenant.spec.tenant.clone());
            let detail = format!("there is no tenant `{}`{}", name.escape_debug(), suggest_names(name, tenant_names));
            Err(Problem::new(Code::HoldTargetNotFound, detail))
        }
        result => result,
    }
}

/// Returns the search filters that select the decisions within `scope`.
fn scope_filters(holds: &Holds, scope: &HoldScope, tenant: Option<&Tenant>) -> Vec<Filter> {
    let decision_filter = Filter { kind: Some(DECISION_KIND), ..Filter::default() };
    let Some(tenant) = tenant else {
        let HoldScope::Region { region, .. } = scope else { return vec![decision_filter] };
        let view = holds.control_cache.view();
        // Each tenant has its own keyed id for the region.
        let region_filter =
            |tenant: &Arc<Tenant>| Filter { region: Some(tenant.keys.keyed_id("region", region)), ..decision_filter };
        return view.tenants().map(region_filter).collect();
    };
    let tenant_filter = Filter { tenant: Some(tenant.id), ..decision_filter };
    let keyed_id = |purpose, name| Some(tenant.keys.keyed_id(purpose, name));
    vec![match scope {
        HoldScope::Agent { agent, .. } => Filter { agent: keyed_id("agent", agent), ..tenant_filter },
        HoldScope::Cohort { cohort, .. } => Filter { cohort: keyed_id("cohort", cohort), ..tenant_filter },
        HoldScope::Tool { tool, .. } => Filter { tool: Some(canonical_id(&tenant.keys, tool)), ..tenant_filter },
        HoldScope::Session { session, .. } => Filter { session: keyed_id("session", session), ..tenant_filter },
        HoldScope::User { user, .. } => Filter { user: keyed_id("user", user), ..tenant_filter },
        HoldScope::Region { region, .. } => Filter { region: keyed_id("region", region), ..tenant_filter },
        HoldScope::Tenant { .. } | HoldScope::All => tenant_filter,
    }]
}

/// The combined search result of all partitions.
#[derive(Debug, PartialEq, Eq)]
enum MatchResult {
    Matched,
    Unmatched,
    /// No match was found, but the listed partitions could not complete their search.
    Incomplete(Vec<u32>),
}

/// Waits until a partition reports a match or all partitions have responded.
async fn first_match(mut calls: impl Stream<Item = (u32, Option<bool>)> + Unpin) -> MatchResult {
    let mut incomplete = Vec::new();
    while let Some((group, response)) = calls.next().await {
        match response {
            Some(true) => return MatchResult::Matched,
            Some(false) => {}
            None => incomplete.push(group),
        }
    }
    incomplete.sort_unstable();
    if incomplete.is_empty() { MatchResult::Unmatched } else { MatchResult::Incomplete(incomplete) }
}

/// Returns the partition's number and whether it has a matching decision, or `None` if unknown.
async fn query_group(holds: &Arc<Holds>, group: GroupId, filters: Vec<Filter>) -> (u32, Option<bool>) {
    let request = HasActedRequestV1 { group, filters };
    (group.0, call_leader(&holds.replicas, group, &request, TIMEOUT).await.ok().flatten())
}

impl HasActedRequestV1 {
    /// Searches the partition's audit log for a matching decision, newest first. The node must
    /// first confirm with a quorum that it is the leader.
    pub(crate) async fn handle(self, holds: Arc<Holds>, _: NodeId) -> HasActedResponseV1 {
        let clock = &*holds.env.clock;
        let deadline = clock.now() + SCAN_TIMEOUT;
        let (replica, _) = confirmed_local_leader(&holds.replicas, self.group, SCAN_TIMEOUT).await?;
        for filter in self.filters {
            let mut search = Search { filter, order: Order::Descending, from: None, limit: 1, bytes_max: 1 };
            loop {
                let time_left = deadline.saturating_sub(clock.now());
                let page = replica.store.search(&holds.reader.index_cache, &search);
                match timeout(clock, time_left, page).await {
                    Some(Ok(page)) if !page.hits.is_empty() => return Ok(Some(true)),
                    Some(Ok(page)) if page.is_end => break,
                    Some(Ok(page)) if !time_left.is_zero() => search.from = Some(page.cursor),
                    _ => return Ok(None),
                }
            }
        }
        Ok(Some(false))
    }
}

/// Handles a hold that matches no past decision, by refusing it and suggesting similar names. As an
/// exception, a hold on a tool is placed with a warning if no known name is similar, because tools
/// are usually blocked before their first call.
async fn refuse_unmatched(
    holds: &Arc<Holds>,
    scope: &HoldScope,
    tenant: Option<&Tenant>,
) -> Result<Option<String>, Problem> {
    let (name, field_of): (&str, fn(&Action) -> &str) = match scope {
        HoldScope::Agent { agent, .. } => (agent, |action| &action.agent),
        HoldScope::Cohort { cohort, .. } => (cohort, |action| &action.cohort),
        HoldScope::Tool { tool, .. } => (tool, |action| &action.name),
        HoldScope::Session { session, .. } => (session, |action| &action.session),
        // Similar ids belong to other people, so none is suggested.
        HoldScope::User { .. } => ("", |_| ""),
        HoldScope::Region { region, .. } => (region, |action| &action.region),
        HoldScope::Tenant { .. } | HoldScope::All => ("", |_| ""),
    };
    let mut candidates = if name.is_empty() { BTreeSet::new() } else { recent_names(holds, tenant, field_of).await };
    if matches!(scope, HoldScope::Region { .. }) {
        candidates.extend(holds.topology.latest().current_members().map(|member| member.region.clone()));
    }
    let suggestion = suggest_names(name, candidates.into_iter());
    match scope {
        HoldScope::Tool { .. } if suggestion.is_empty() => Ok(Some(unmatched_message(scope))),
        _ => Err(Problem::new(Code::HoldTargetNotFound, format!("{}{suggestion}", unmatched_message(scope)))),
    }
}

fn unmatched_message(scope: &HoldScope) -> String {
    let tenant = scope.tenant().map_or_else(String::new, |name| format!(" for tenant `{}`", name.escape_debug()));
    let Some((kind, name)) = scope.target() else { return format!("no agent has ever acted{tenant}") };
    let name = name.escape_debug();
    match scope {
        HoldScope::Agent { .. } => format!("no agent `{name}` has ever acted{tenant}"),
        HoldScope::Tool { .. } => format!("no agent has ever used a tool `{name}`{tenant}"),
        HoldScope::User { .. } => format!("no agent has ever served a user `{name}`{tenant}"),
        _ => format!("no agent has ever acted in a {kind} `{name}`{tenant}"),
    }
}

/// Collects the names that `field_of` extracts from the most recent decisions. Bodies that cannot
/// be decrypted are skipped, and the result is empty on a timeout.
async fn recent_names(holds: &Arc<Holds>, tenant: Option<&Tenant>, field_of: fn(&Action) -> &str) -> BTreeSet<String> {
    let filter = Filter { tenant: tenant.map(|tenant| tenant.id), kind: Some(DECISION_KIND), ..Filter::default() };
    let read = async {
        let records = query::sample_newest(&holds.reader, filter, RECENT_DECISIONS_MAX).await;
        let mut names = BTreeSet::new();
        let mut bodies = decrypt_each(&holds.reader, &records);
        while let Some(decrypted) = bodies.next().await {
            if let DecryptedBody::Body(BodyV1::Decision { action, .. }) = decrypted {
                names.insert(field_of(&action).to_owned());
            }
        }
        names.remove("");
        names
    };
    timeout(&*holds.env.clock, TIMEOUT, read).await.unwrap_or_default()
}

/// Returns a suffix for an error message that lists the known names most similar to `name`, or an
/// empty string if none is similar.
pub fn suggest_names(name: &str, candidates: impl Iterator<Item = String>) -> String {
    let lowercase_name = name.to_lowercase();
    let similar =
        candidates.map(|candidate| (strsim::jaro_winkler(&lowercase_name, &candidate.to_lowercase()), candidate));
    let mut similar: Vec<(f64, String)> =
        similar.filter(|(similarity, candidate)| *similarity >= SIMILARITY_MIN && candidate != name).collect();
    similar.sort_by(|left, right| right.0.total_cmp(&left.0).then_with(|| left.1.cmp(&right.1)));
    let nearest_names: Vec<String> =
        similar.iter().take(SUGGESTIONS_MAX).map(|(_, name)| format!("`{}`", name.escape_debug())).collect();
    if nearest_names.is_empty() { String::new() } else { format!("; nearest: {}", nearest_names.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn combine(responses: &[(u32, Option<bool>)]) -> MatchResult {
        first_match(futures::stream::iter(responses.to_vec())).await
    }

    #[tokio::test]
    async fn a_hold_is_refused_only_if_every_partition_searched_and_found_no_match() {
        let seen = Some(true);
        let never = Some(false);
        let incomplete = None;
        assert_eq!(combine(&[(2, never), (3, never)]).await, MatchResult::Unmatched);
        assert_eq!(combine(&[(2, incomplete), (3, seen), (4, never)]).await, MatchResult::Matched);
        assert_eq!(combine(&[(4, incomplete), (3, never), (2, incomplete)]).await, MatchResult::Incomplete(vec![2, 4]));
    }

    #[test]
    fn the_intended_name_is_suggested_for_a_misspelt_name() {
        let known = ["booking-bot", "refund-bot", "eu-west-1", "search_flights", "s-17"];
        for (name, meant) in [
            ("bookingbot", "`booking-bot`"),
            ("Booking-Bot", "`booking-bot`"),
            ("serach_flights", "`search_flights`"),
            ("eu-wset-1", "`eu-west-1`"),
            ("s-71", "`s-17`"),
        ] {
            let suggestions = suggest_names(name, known.iter().map(|name| (*name).to_owned()));
            assert!(suggestions.starts_with(&format!("; nearest: {meant}")), "{name}{suggestions}");
        }
        assert_eq!(suggest_names("zebra", known.iter().map(|name| (*name).to_owned())), "");
    }
}
