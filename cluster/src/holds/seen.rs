//! Checks that the scope of a new hold (kill switch) matches at least one past decision. Without
//! this check, a hold with a misspelt name would look effective while stopping nothing.
//!
//! The partition leaders search their audit logs for a decision within the hold's scope. One match
//! is enough. The hold is refused only if every leader has searched its entire log without finding
//! a match. If a partition does not respond, or its log is too long to search in time, the hold is
//! placed with a warning. A hold that matches nothing is harmless, whereas a wrongly refused hold
//! could leave a dangerous agent running.
//!
//! A limit, or a hold with `allow_unmatched`, is never refused. The same search runs after it has
//! been committed, and only produces a [`warning`].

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

use crate::audit::reader::open_body::{Opened, open_each};
use crate::audit::reader::query;
use crate::control::sync;
use crate::holds::Holds;
use crate::holds::messages::{HasActedRequestV1, HasActedResponseV1};
use crate::replicas::leaders::{call_leader, confirmed_local_leader, group_of_agent, unknown_home};
use crate::rules::tools::{canonical_id, is_pattern};
use crate::rules::view::Tenant;

/// Maximum time to wait for a partition's response.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time that a leader spends searching its log.
const SCAN_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The value of an audit leaf's kind byte that marks it as a decision.
const DECISION: u8 = 1;
/// Maximum number of recent decisions that are read to find similar names.
const READ_MAX: usize = 1_000;
/// Maximum number of names to suggest.
const NEAREST_MAX: usize = 3;
/// Minimum Jaro-Winkler similarity of a suggested name, from 0 to 1.
const ALIKE: f64 = 0.8;

/// Whether any past decision is within a scope.
enum Finding {
    Seen,
    /// A complete search found no decision. Contains the scope's tenant, if it has one.
    Never(Option<Arc<Tenant>>),
    /// An incomplete search found no decision. Contains a warning that says so.
    Doubtful(String),
}

/// Checks that a hold's scope matches a past decision. Returns a warning if the hold may be placed
/// although no match was found, for example because the search was incomplete.
///
/// # Errors
/// Returns `hold-target-not-found`, with the most similar known names, if the scope matches
/// nothing.
pub async fn check(holds: &Arc<Holds>, scope: &HoldScope) -> Result<Option<String>, Problem> {
    match search(holds, scope).await? {
        Finding::Seen => Ok(None),
        Finding::Never(tenant) => refuse_unmatched(holds, scope, tenant.as_deref()).await,
        Finding::Doubtful(warning) => Ok(Some(warning)),
    }
}

/// Returns a warning unless a past decision within `scope` is found in two seconds. It cannot fail,
/// because its callers have already committed their change.
pub async fn warning(holds: &Arc<Holds>, scope: &HoldScope) -> Option<String> {
    match timeout(&*holds.env.clock, TIMEOUT, Box::pin(search(holds, scope))).await {
        Some(Ok(Finding::Seen)) => None,
        Some(Ok(Finding::Never(_))) => Some(never(scope)),
        Some(Ok(Finding::Doubtful(warning))) => Some(warning),
        Some(Err(_)) | None => Some(format!("the search for earlier actions of {scope} did not complete")),
    }
}

async fn search(holds: &Arc<Holds>, scope: &HoldScope) -> Result<Finding, Problem> {
    if *scope == HoldScope::All {
        return Ok(Finding::Seen);
    }
    let tenant = match scope.tenant() {
        Some(name) => Some(tenant_of(holds, name).await?),
        // The search covers only the tenants that this node knows, and a node that has just started
        // may not know any.
        None if !sync::catch_up(&holds.control).await => {
            let why = "this node could not fetch the list of tenants from the control group";
            return Ok(Finding::Doubtful(format!("{}, but the search was incomplete: {why}", never(scope))));
        }
        None => None,
    };
    if let HoldScope::Tool { tool, .. } = scope
        && is_pattern(tool)
    {
        let known = names(holds, tenant.as_deref(), |action| &action.name).await;
        let is_used = known.iter().any(|name| analysis::names::matches(tool, name));
        let doubt = format!("{}, judging by recent decisions only", never(scope));
        return Ok(if is_used { Finding::Seen } else { Finding::Doubtful(doubt) });
    }
    let partitions = holds.topology.partitions().count();
    let is_ours = |region: &str| holds.topology.now().present().any(|member| member.region == region);
    let groups = match scope {
        // An action that specifies no region belongs to the region of its partition's leader. Any
        // node can become the leader, so future actions may match any region that contains a node.
        // A hold on such a region is always accepted.
        HoldScope::Region { region, .. } if is_ours(region) => return Ok(Finding::Seen),
        // If partitions have been added to the home, the agent may have acted in another partition
        // before it was moved. Search all of the home's partitions in that case.
        HoldScope::Agent { tenant, agent } => {
            let group = group_of_agent(&holds.replicas, tenant, agent)?;
            let topology = holds.topology.now();
            let home = topology.home_of(group).ok_or_else(unknown_home)?;
            let all: Vec<GroupId> = topology.partitions_of(&home.spec.name).collect();
            if all == home.first_partitions { vec![group] } else { all }
        }
        _ => holds.topology.partitions().collect(),
    };
    let any: Vec<Filter> = filters(holds, scope, tenant.as_deref());
    let asked: FuturesUnordered<_> = groups.into_iter().map(|group| query_group(holds, group, any.clone())).collect();
    match first_match(asked).await {
        MatchResult::Seen => Ok(Finding::Seen),
        MatchResult::Never
            if !sync::catch_up(&holds.control).await || holds.topology.partitions().count() > partitions =>
        {
            Ok(Finding::Doubtful(format!("{}, but the search may have missed some partitions", never(scope))))
        }
        MatchResult::Never => Ok(Finding::Never(tenant)),
        MatchResult::Unsure(groups) => {
            sometimes!(true, "a hold was placed although the affected agents were unknown");
            Ok(Finding::Doubtful(format!(
                "{}, but partitions {groups:?} could not be searched completely",
                never(scope)
            )))
        }
    }
}

/// Looks up the tenant of a hold. If this node does not know the tenant, it first fetches the
/// latest control state.
async fn tenant_of(holds: &Arc<Holds>, name: &str) -> Result<Arc<Tenant>, Problem> {
    if let Some(tenant) = holds.rules.view().tenant(name) {
        return Ok(tenant.clone());
    }
    if !sync::catch_up(&holds.control).await {
        let detail = format!("tenant `{}` is unknown, and the control group is unreachable", name.escape_debug());
        return Err(Problem::new(Code::ControlGroupUnreachable, detail).retry_after_ms(500));
    }
    let view = holds.rules.view();
    let known = view.tenants().map(|tenant| tenant.spec.tenant.clone());
    let none = || format!("there is no tenant `{}`{}", name.escape_debug(), nearest(name, known));
    view.tenant(name).cloned().ok_or_else(|| Problem::new(Code::HoldTargetNotFound, none()))
}

/// Returns the search filters that select the decisions within `scope`.
fn filters(holds: &Holds, scope: &HoldScope, tenant: Option<&Tenant>) -> Vec<Filter> {
    let decision = Filter { kind: Some(DECISION), ..Filter::default() };
    let Some(tenant) = tenant else {
        let HoldScope::Region { region, .. } = scope else { return vec![decision] };
        let view = holds.rules.view();
        let of = |tenant: &Arc<Tenant>| Filter { region: Some(tenant.keys.keyed_id("region", region)), ..decision };
        return view.tenants().map(of).collect();
    };
    let all = Filter { tenant: Some(tenant.id), ..decision };
    let id = |what, name| Some(tenant.keys.keyed_id(what, name));
    vec![match scope {
        HoldScope::Agent { agent, .. } => Filter { agent: id("agent", agent), ..all },
        HoldScope::Cohort { cohort, .. } => Filter { cohort: id("cohort", cohort), ..all },
        HoldScope::Tool { tool, .. } => Filter { tool: Some(canonical_id(&tenant.keys, tool)), ..all },
        HoldScope::Session { session, .. } => Filter { session: id("session", session), ..all },
        HoldScope::User { user, .. } => Filter { user: id("user", user), ..all },
        HoldScope::Region { region, .. } => Filter { region: id("region", region), ..all },
        HoldScope::Tenant { .. } | HoldScope::All => all,
    }]
}

/// The combined search result of all partitions.
#[derive(Debug, PartialEq, Eq)]
enum MatchResult {
    Seen,
    Never,
    /// No match was found, but the listed partitions could not complete their search.
    Unsure(Vec<u32>),
}

/// Waits until a partition reports a match or all partitions have responded.
async fn first_match(mut asked: impl Stream<Item = (u32, Option<bool>)> + Unpin) -> MatchResult {
    let mut unsure = Vec::new();
    while let Some((group, answer)) = asked.next().await {
        match answer {
            Some(true) => return MatchResult::Seen,
            Some(false) => {}
            None => unsure.push(group),
        }
    }
    unsure.sort_unstable();
    if unsure.is_empty() { MatchResult::Never } else { MatchResult::Unsure(unsure) }
}

async fn query_group(holds: &Arc<Holds>, group: GroupId, any: Vec<Filter>) -> (u32, Option<bool>) {
    let request = HasActedRequestV1 { group, any };
    (group.0, call_leader(&holds.replicas, group, &request, TIMEOUT).await.ok().flatten())
}

impl HasActedRequestV1 {
    /// Searches the partition's audit log for a matching decision, newest first. The node must
    /// first confirm with a quorum that it is the leader.
    pub(crate) async fn handle(self, holds: Arc<Holds>, _: NodeId) -> HasActedResponseV1 {
        let clock = &*holds.env.clock;
        let until = clock.now() + SCAN_TIMEOUT;
        let (replica, _) = confirmed_local_leader(&holds.replicas, self.group, SCAN_TIMEOUT).await?;
        for filter in self.any {
            let mut search = Search { filter, order: Order::Descending, from: None, limit: 1, bytes_max: 1 };
            loop {
                let left = until.saturating_sub(clock.now());
                let found = replica.store.search(&holds.reader.index_cache, &search);
                match timeout(clock, left, found).await {
                    Some(Ok(found)) if !found.hits.is_empty() => return Ok(Some(true)),
                    Some(Ok(found)) if found.is_end => break,
                    Some(Ok(found)) if !left.is_zero() => search.from = Some(found.reached),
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
    let (name, part): (&str, fn(&Action) -> &str) = match scope {
        HoldScope::Agent { agent, .. } => (agent, |action| &action.agent),
        HoldScope::Cohort { cohort, .. } => (cohort, |action| &action.cohort),
        HoldScope::Tool { tool, .. } => (tool, |action| &action.name),
        HoldScope::Session { session, .. } => (session, |action| &action.session),
        // Similar ids belong to other people, so none is suggested.
        HoldScope::User { .. } => ("", |_| ""),
        HoldScope::Region { region, .. } => (region, |action| &action.region),
        HoldScope::Tenant { .. } | HoldScope::All => ("", |_| ""),
    };
    let mut known = if name.is_empty() { BTreeSet::new() } else { names(holds, tenant, part).await };
    if matches!(scope, HoldScope::Region { .. }) {
        known.extend(holds.topology.now().present().map(|member| member.region.clone()));
    }
    let near = nearest(name, known.into_iter());
    match scope {
        HoldScope::Tool { .. } if near.is_empty() => Ok(Some(never(scope))),
        _ => Err(Problem::new(Code::HoldTargetNotFound, format!("{}{near}", never(scope)))),
    }
}

fn never(scope: &HoldScope) -> String {
    let tenant = scope.tenant().map_or_else(String::new, |name| format!(" for tenant `{}`", name.escape_debug()));
    let Some((what, name)) = scope.target() else { return format!("no agent has ever acted{tenant}") };
    let name = name.escape_debug();
    match scope {
        HoldScope::Agent { .. } => format!("no agent `{name}` has ever acted{tenant}"),
        HoldScope::Tool { .. } => format!("no agent has ever used a tool `{name}`{tenant}"),
        HoldScope::User { .. } => format!("no agent has ever served a user `{name}`{tenant}"),
        _ => format!("no agent has ever acted in a {what} `{name}`{tenant}"),
    }
}

/// Collects the names that `part` extracts from the most recent decisions. Bodies that cannot be
/// decrypted are skipped, and the result is empty on a timeout.
async fn names(holds: &Arc<Holds>, tenant: Option<&Tenant>, part: fn(&Action) -> &str) -> BTreeSet<String> {
    let filter = Filter { tenant: tenant.map(|tenant| tenant.id), kind: Some(DECISION), ..Filter::default() };
    let read = async {
        let found = query::newest(&holds.reader, filter, READ_MAX).await;
        let mut names = BTreeSet::new();
        let mut bodies = open_each(&holds.reader, &found);
        while let Some(opened) = bodies.next().await {
            if let Opened::Body(BodyV1::Decision { action, .. }) = opened {
                names.insert(part(&action).to_owned());
            }
        }
        names.remove("");
        names
    };
    timeout(&*holds.env.clock, TIMEOUT, read).await.unwrap_or_default()
}

/// Returns a suffix for an error message that lists the known names most similar to `name`, or an
/// empty string if none is similar.
pub fn nearest(name: &str, known: impl Iterator<Item = String>) -> String {
    let wanted = name.to_lowercase();
    let alike = known.map(|known| (strsim::jaro_winkler(&wanted, &known.to_lowercase()), known));
    let mut alike: Vec<(f64, String)> = alike.filter(|(alike, known)| *alike >= ALIKE && known != name).collect();
    alike.sort_by(|left, right| right.0.total_cmp(&left.0).then_with(|| left.1.cmp(&right.1)));
    let nearest_names: Vec<String> =
        alike.iter().take(NEAREST_MAX).map(|(_, name)| format!("`{}`", name.escape_debug())).collect();
    if nearest_names.is_empty() { String::new() } else { format!("; nearest: {}", nearest_names.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn word(answers: &[(u32, Option<bool>)]) -> MatchResult {
        first_match(futures::stream::iter(answers.to_vec())).await
    }

    #[tokio::test]
    async fn a_hold_is_refused_only_if_every_partition_searched_and_found_no_match() {
        let seen = Some(true);
        let never = Some(false);
        let unsure = None;
        assert_eq!(word(&[(2, never), (3, never)]).await, MatchResult::Never);
        assert_eq!(word(&[(2, unsure), (3, seen), (4, never)]).await, MatchResult::Seen);
        assert_eq!(word(&[(4, unsure), (3, never), (2, unsure)]).await, MatchResult::Unsure(vec![2, 4]));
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
            let suggestions = nearest(name, known.iter().map(|name| (*name).to_owned()));
            assert!(suggestions.starts_with(&format!("; nearest: {meant}")), "{name}{suggestions}");
        }
        assert_eq!(nearest("zebra", known.iter().map(|name| (*name).to_owned())), "");
    }
}
