//! Decides actions in a partition that this node leads. Each agent has an *actor*, a task that
//! processes each session's actions in order. This module submits actions to the actors, and converts
//! the actors' replies to responses.
//!
//! If an action exceeds the partition's portion of a shared limit (its *lease*), this module
//! requests a larger lease and submits the action again.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;

use nethical_analysis::detect::external::ExternalScan;
use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_env::{self, timeout};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::action::Action;
use nethical_protocol::decision::{Decision, ItemAnswer};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::sometimes;

use crate::audit::proofs::publish;
use crate::audit::signing;
use crate::decide::actor::redact;
use crate::decide::actor::request::{ActorReply, ReturnedAction};
use crate::decide::actor::term::LeaderState;
use crate::decide::apply::AppliedEntry;
use crate::decide::reply::{
    NameSources, ReplyOptions, check_obligations_known, decision_of, missing_user, name_unpriced,
};
use crate::decide::scheduler::SMALL_BYTES_MAX;
use crate::quota::{lease, shortfall};
use crate::replicas::leaders::wrong_partition_error;
use crate::route::{Router, denial, external_spans};
use crate::rules::view::Tenant;
use crate::runtime::spans;

/// Maximum number of rounds of lease requests for one action. Each round requests more units for
/// every lease that is too small.
const LEASES_ASKED_MAX: u32 = 6;

/// Returns one result per action, each containing the error `problem`.
pub fn all(actions: &[impl Borrow<Action>], problem: Problem) -> Vec<ItemAnswer> {
    actions
        .iter()
        .map(|action| ItemAnswer { request_id: action.borrow().request_id.clone(), result: Err(problem.clone()) })
        .collect()
}

/// The data that is needed, in addition to the outcome, to build an action's response.
struct ReplyContext {
    action: Arc<Action>,
    tenant: Option<Arc<Tenant>>,
}

/// The state of one action of a batch: waiting for the actor's reply, replied to, or refused before
/// submission.
enum Pending {
    Waiting(oneshot::Receiver<ActorReply>),
    Arrived(Result<ActorReply, oneshot::error::RecvError>),
    Refused(Problem),
}

/// Starts deciding actions on a partition that this node leads. By the time this function returns,
/// the actions have been submitted to their actors in order.
pub fn decide_as_leader(
    router: Arc<Router>,
    leader_state: Arc<LeaderState>,
    actions: Vec<Arc<Action>>,
    until: Duration,
) -> BoxFuture<'static, Attempt> {
    if let Err(problem) = leader_state.check_may_decide() {
        let leader = None;
        let answers = all(&actions, problem);
        return async move { Attempt { answers, leader } }.boxed();
    }
    let view = router.rules.view();
    let mut items: Vec<(ReplyContext, Pending)> = actions
        .into_iter()
        .map(|mut action| {
            let tenant = view.tenant(&action.tenant);
            if let Some(tenant) = tenant.filter(|tenant| tenant.is_alias(&action.name)) {
                tenant.resolve_alias(Arc::make_mut(&mut action));
            }
            let asked = ReplyContext { action: action.clone(), tenant: tenant.cloned() };
            let pending = match tenant {
                Some(tenant) if !router.replicas.owns_agent(&leader_state, &tenant.spec, &action.agent) => {
                    let detail = "the assignment of agents to partitions changed while the action was in transit; try \
                        again";
                    Pending::Refused(Problem::new(Code::NotReady, detail).retry_after_ms(200))
                }
                Some(tenant) => leader_state
                    .submit(tenant.clone(), action, until, false, None)
                    .map_or_else(Pending::Refused, Pending::Waiting),
                None => {
                    let detail = "the partition's leader has not received the tenant's settings yet; try again";
                    Pending::Refused(Problem::new(Code::NotReady, detail).retry_after_ms(100))
                }
            };
            (asked, pending)
        })
        .collect();
    async move {
        let left = until.saturating_sub(leader_state.now());
        timeout(&*router.env.clock, left, receive_in_order(&mut items)).await;
        let answers = items.into_iter().map(|(asked, pending)| answer(&router, &leader_state, asked, pending, until));
        Attempt { answers: join_all(answers).await, leader: None }
    }
    .boxed()
}

/// Awaits the actors' replies for a batch one after another. This way, all actions share one timer,
/// and the task wakes once per committed Raft entry instead of once per action. Stops at the first
/// action that needs a larger lease of a shared limit. The caller then awaits the remaining actions
/// individually.
async fn receive_in_order(items: &mut [(ReplyContext, Pending)]) {
    for (_, pending) in items {
        let Pending::Waiting(receiver) = pending else { continue };
        let received = receiver.await;
        let is_short = matches!(received, Ok(ActorReply::Short(_)));
        *pending = Pending::Arrived(received);
        if is_short {
            return;
        }
    }
}

/// Waits for one action's result and builds its response. A batch can have a thousand of these
/// futures at once, so the large futures of rare cases are boxed.
async fn answer(
    router: &Arc<Router>,
    leader_state: &Arc<LeaderState>,
    asked: ReplyContext,
    pending: Pending,
    until: Duration,
) -> ItemAnswer {
    let result = match run_to_completion(router, leader_state, pending, until).await {
        Err(problem) => Err(problem),
        Ok(settled) => match settled {
            Some(Ok(ActorReply::Applied(entry, at, grounds, scan))) => {
                let _span = spans::reply(&asked.action.request_id);
                let mut decided = applied(router, leader_state, &asked, &entry, at, until).await;
                if let Ok(decision) = &mut decided {
                    if !decision.allowed {
                        name_unpriced(&mut decision.reasons, &router.rules.view(), &asked.action.name);
                        decision.reasons.extend(missing_user(&router.rules.view(), &asked.action, &decision.quota));
                    }
                    grounds.add_to(&mut decision.reasons, decision.observed.as_mut());
                    if !decision.obligations.is_empty() {
                        decided = with_transform(router, leader_state, &asked, decision.clone(), scan).boxed().await;
                    }
                }
                decided
            }
            Some(Ok(ActorReply::Problem(problem))) => Err(problem),
            Some(Ok(ActorReply::Short(_))) => {
                let detail = "a shared limit is nearly exhausted, and other actions used the capacity that this \
                    partition had obtained; try again";
                Err(Problem::new(Code::LeaseUnavailable, detail).retry_after_ms(200))
            }
            Some(Ok(ActorReply::Unknown)) => Err(Problem::new(
                Code::OutcomeUnknown,
                "it is unknown whether the decision was recorded; repeat the \
                    request with the same request id",
            )),
            Some(Err(_)) => Err(Problem::new(
                Code::OutcomeUnknown,
                "the task that evaluates this agent's actions stopped before it responded",
            )),
            None => Err(Problem::new(Code::OutcomeUnknown, "the deadline expired while the decision was in progress")),
        },
    };
    ItemAnswer { request_id: asked.action.request_id.clone(), result }
}

/// Adds the redacted arguments that the decision's obligations require. A retried request has the
/// same arguments as the original, so it gets the same result. Large actions are redacted in a slot
/// of the fair queue.
async fn with_transform(
    router: &Router,
    leader_state: &LeaderState,
    asked: &ReplyContext,
    mut decision: Decision,
    scan: Option<Arc<ExternalScan>>,
) -> Result<Decision, Problem> {
    let Some(tenant) = asked.tenant.clone() else { return Ok(decision) };
    let external = external_spans::to_redact(&router.reader, &decision, scan).await?;
    let detectors = router.rules.view().detectors(&router.prepared.detectors);
    let action = asked.action.clone();
    let tenant_id = tenant.id;
    let work = move || {
        redact::apply_obligations(&detectors, &tenant, &action, &external, &mut decision);
        decision
    };
    if asked.action.text_bytes() <= SMALL_BYTES_MAX {
        return Ok(work());
    }
    let redacted = leader_state.context().scheduler.run(tenant_id, &asked.action, work).await;
    redacted.ok_or_else(|| Problem::new(Code::Internal, "the task that redacts the action's arguments panicked"))
}

type Awaited = Option<Result<ActorReply, oneshot::error::RecvError>>;

/// Waits for an action's final reply. If the partition's leases on shared limits are too small,
/// requests larger leases for all affected limits at once, and submits the action again.
async fn run_to_completion(
    router: &Arc<Router>,
    leader_state: &Arc<LeaderState>,
    mut pending: Pending,
    until: Duration,
) -> Result<Awaited, Problem> {
    let mut rounds = 0;
    loop {
        let settled = match pending {
            Pending::Refused(problem) => return Err(problem),
            Pending::Arrived(received) => Some(received),
            Pending::Waiting(receiver) => {
                timeout(&*router.env.clock, until.saturating_sub(leader_state.now()), receiver).await
            }
        };
        let Some(Ok(ActorReply::Short(mut short))) = settled else { return Ok(settled) };
        if rounds == LEASES_ASKED_MAX {
            return Ok(Some(Ok(ActorReply::Short(short))));
        }
        rounds += 1;
        // Keep the action in its box across the await, so that this future stays small.
        let asks = std::mem::take(&mut short.demands);
        let left = until.saturating_sub(leader_state.now());
        let fetched =
            timeout(&*router.env.clock, left, lease::fetch_all(&router.quota, leader_state, asks).boxed()).await;
        fetched.unwrap_or_else(|| Err(lease::unavailable("the request's deadline expired")))?;
        let ReturnedAction { tenant, action, scan, .. } = *short;
        pending = Pending::Waiting(leader_state.submit(tenant, action, until, true, scan)?);
    }
}

async fn applied(
    router: &Arc<Router>,
    leader_state: &Arc<LeaderState>,
    asked: &ReplyContext,
    entry: &AppliedEntry,
    at: usize,
    until: Duration,
) -> Result<Decision, Problem> {
    nethical_env::pass(&*router.env.clock, "reply.before").await;
    // A leader that has had no contact with the control group for longer than the revocation bound
    // (10 s) must not return a verdict. It may have missed a new hold (kill switch) or a policy
    // change.
    if leader_state.check_contact().is_err() {
        sometimes!(true, "a verdict was withheld because contact to the control group was lost");
        return Err(Problem::new(
            Code::OutcomeUnknown,
            "the verdict was withheld, because this node lost contact with \
            the control group during the decision and may have missed a policy change or a hold",
        ));
    }
    let result = &entry.results[at];
    match &result.outcome {
        OutcomeV1::Decided(decided) => {
            lease::fetch_ahead(&router.quota, leader_state, &decided.ahead);
            let record = result.record.as_ref().expect("a decision makes a leaf");
            // Read the reason first, so that this future does not hold a decision across an await.
            let explanation = denial::approver_reason(router, &record.leaf, until).await;
            let shortfalls = match &record.leaf.event {
                LeafEvent::Decision(denied) if !denied.is_allowed() => {
                    shortfall::look_up(&router.quota, leader_state, &asked.action, &record.leaf.event, until)
                        .boxed()
                        .await
                }
                _ => Vec::new(),
            };
            let mut decision = decision(router, asked, &record.leaf, &record.hash, false)?;
            shortfall::explain(&mut decision, &shortfalls);
            denial::explain(&mut decision.reasons, &explanation);
            if asked.action.wants_receipt {
                decision.audit.receipt = receipt(router, leader_state, entry, record.leaf.leaf_index);
            }
            Ok(decision)
        }
        OutcomeV1::Duplicate { leaf_index, group } => {
            let group = group.unwrap_or(leader_state.group());
            repeated(router, leader_state, asked, group, *leaf_index, until).boxed().await
        }
        OutcomeV1::Conflict { leaf_index, group } => {
            let detail = format!(
                "this request id was already used for a different action (audit record {leaf_index} of partition {})",
                group.unwrap_or(leader_state.group())
            );
            Err(Problem::new(Code::RequestConflict, detail))
        }
        OutcomeV1::TooOld { low_water_ms } => {
            let detail = format!(
                "the request id is too old: requests issued before {low_water_ms} (Unix time in ms) can no longer be \
                 checked for duplicates"
            );
            Err(Problem::new(Code::RequestTooOld, detail))
        }
        OutcomeV1::SlotElsewhere => Err(wrong_partition_error()),
        OutcomeV1::AgentsFull => Err(agent_capacity_error()),
        OutcomeV1::UnknownTenant => Err(Problem::new(
            Code::NotReady,
            "this partition has not received the tenant's settings yet; try \
                again",
        )
        .retry_after_ms(100)),
        other => Err(Problem::new(
            Code::Internal,
            format!(
                "internal error: unexpected outcome of a decision: \
            {other:?}"
            ),
        )),
    }
}

/// Rebuilds the decision for a retried request from the audit record of the original request.
async fn repeated(
    router: &Arc<Router>,
    leader_state: &Arc<LeaderState>,
    asked: &ReplyContext,
    group: GroupId,
    leaf_index: u64,
    until: Duration,
) -> Result<Decision, Problem> {
    let (leaf, hash) = router.reader.leaf(group, leaf_index).boxed().await?;
    let explanation = denial::approver_reason(router, &leaf, until).await;
    let mut decision = decision(router, asked, &leaf, &hash, true)?;
    denial::explain(&mut decision.reasons, &explanation);
    if asked.action.wants_receipt {
        let left = until.saturating_sub(leader_state.now());
        let found = publish::receipt(router.proofs.clone(), decision.decision_id).boxed();
        let found = timeout(&*router.env.clock, left, found).await;
        decision.audit.receipt = found.and_then(Result::ok).map(|view| view.receipt);
    }
    Ok(decision)
}

/// Returns a receipt, which proves that an audit record is in the log. The receipt consists of a
/// Merkle inclusion proof and a signed checkpoint of the log as of the record's Raft entry.
///
/// Returns `None` if this node may not sign checkpoints. The decision is then returned without a
/// receipt instead of being delayed, because the client can fetch the receipt later.
fn receipt(router: &Router, leader_state: &LeaderState, entry: &AppliedEntry, leaf_index: u64) -> Option<String> {
    let replica = router.replicas.partition(leader_state.group())?;
    let proof = entry.proofs.of(leaf_index, |size, root| signing::sign(&router.signer, &replica.store, size, root));
    sometimes!(proof.is_some(), "a decision was returned with its inclusion proof");
    proof
}

fn decision(
    router: &Router,
    asked: &ReplyContext,
    leaf: &LeafV1,
    hash: &[u8; 32],
    replayed: bool,
) -> Result<Decision, Problem> {
    let LeafEvent::Decision(recorded) = &leaf.event else {
        return Err(Problem::new(Code::Internal, format!("audit record {} is not a decision", leaf.leaf_index)));
    };
    let cluster = &router.options.cluster;
    let view = router.rules.view();
    check_obligations_known(&view, recorded)?;
    let options = ReplyOptions { explain: asked.action.explain, replayed };
    Ok(decision_of(NameSources { cluster, view: &view }, &asked.action.request_id, leaf, hash, recorded, options))
}

/// Returns the error for an action of a new agent whose tenant has no capacity for more agents.
pub(super) fn agent_capacity_error() -> Problem {
    let detail = "the partition cannot add another agent for this tenant, because too many of the tenant's agents \
        are under a hold, are terminated, or were denied in the last hour; release some of them";
    Problem::new(Code::TooManyAgents, detail)
}

/// The result of one attempt to decide a set of actions.
pub struct Attempt {
    /// One result per action, in order.
    pub answers: Vec<ItemAnswer>,
    /// The node to try next, if the node that handled this attempt was not the leader.
    pub leader: Option<NodeId>,
}
