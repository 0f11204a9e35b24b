//! Decides actions on this node: hands them to their agents' actors and converts the results to
//! answers.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;

use nethical_audit::leaf::{LeafEvent, LeafV1};
use nethical_env::{self, timeout};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::action::Action;
use nethical_protocol::decision::{Decision, ItemAnswer, Reason};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::sometimes;

use crate::audit::proofs::publish;
use crate::audit::signing;
use crate::decide::actor::redact;
use crate::decide::actor::request::ActorReply;
use crate::decide::actor::term::LeaderState;
use crate::decide::apply::AppliedEntry;
use crate::decide::reply::{NameSources, ReplyOptions, check_obligations_known, decision_of, name_unpriced};
use crate::quota::lease;
use crate::replicas::leaders::wrong_partition_error;
use crate::route::Router;
use crate::rules::view::Tenant;
use crate::runtime::spans;

/// Maximum number of rounds in which larger shares are requested for one action. Each round
/// requests all missing shares.
const LEASES_ASKED_MAX: u32 = 6;

/// Answers every action with the same problem.
pub fn all(actions: &[impl Borrow<Action>], problem: Problem) -> Vec<ItemAnswer> {
    actions
        .iter()
        .map(|action| ItemAnswer { request_id: action.borrow().request_id.clone(), result: Err(problem.clone()) })
        .collect()
}

/// What the answer needs beside the outcome.
struct ReplyContext {
    action: Arc<Action>,
    tenant: Option<Arc<Tenant>>,
}

/// State of an item before its answer is awaited.
enum Pending {
    Waiting(oneshot::Receiver<ActorReply>),
    Arrived(Result<ActorReply, oneshot::error::RecvError>),
    Refused(Problem),
}

/// Starts deciding actions in a term that this node leads. On return, the actors have received them
/// in order.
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
                    let detail = "the action was routed by rules that have changed since";
                    Pending::Refused(Problem::new(Code::NotReady, detail).retry_after_ms(200))
                }
                Some(tenant) => leader_state
                    .submit(tenant.clone(), action, until, false)
                    .map_or_else(Pending::Refused, Pending::Waiting),
                None => {
                    let detail = "the tenant has not reached the partition's leader yet";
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

/// Receives the results of a batch one after the other, so that all share one timer and the task
/// wakes once for an entry. Stops at the first action that needs larger shares: from then on, each
/// action waits for itself.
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

/// Waits for one action's answer. A batch has a thousand of these futures at once, so the large
/// futures of rare cases are boxed.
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
            Some(Ok(ActorReply::Applied(entry, at, grounds))) => {
                let _span = spans::reply(&asked.action.request_id);
                applied(router, leader_state, &asked, (&entry, at), until).await.map(|mut decision| {
                    if !decision.allowed {
                        name_unpriced(&mut decision.reasons, &router.rules.view(), &asked.action.name);
                    }
                    add_danger_reasons(&mut decision.reasons, grounds);
                    // A repeat has the same arguments, and so gets the same transform.
                    if let Some(tenant) = asked.tenant.as_ref().filter(|_| !decision.obligations.is_empty()) {
                        redact::apply_obligations(
                            &router.rules.view().detectors(&router.prepared.detectors),
                            tenant,
                            &asked.action.args_json,
                            &mut decision,
                        );
                    }
                    decision
                })
            }
            Some(Ok(ActorReply::Problem(problem))) => Err(problem),
            Some(Ok(ActorReply::Short(_))) => {
                let detail = "a shared limit is almost used up, and other actions took what was left; try again";
                Err(Problem::new(Code::LeaseUnavailable, detail).retry_after_ms(200))
            }
            Some(Ok(ActorReply::Unknown)) => {
                Err(Problem::new(Code::OutcomeUnknown, "this node does not know if the entry was committed"))
            }
            Some(Err(_)) => Err(Problem::new(Code::OutcomeUnknown, "the agent's actor ended before it answered")),
            None => Err(Problem::new(Code::OutcomeUnknown, "the deadline ran out while the entry was on its way")),
        },
    };
    ItemAnswer { request_id: asked.action.request_id.clone(), result }
}

type Awaited = Option<Result<ActorReply, oneshot::error::RecvError>>;

/// Waits until an action is settled. If the group's shares of limits are too small, requests larger
/// ones for all limits at once and submits the action again.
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
        // The action stays in its box across the await, which keeps this future small.
        let asks = std::mem::take(&mut short.0);
        let left = until.saturating_sub(leader_state.now());
        let fetched =
            timeout(&*router.env.clock, left, lease::fetch_all(&router.quota, leader_state, asks).boxed()).await;
        fetched.unwrap_or_else(|| Err(lease::unavailable("the deadline ran out")))?;
        let (_, tenant, action) = *short;
        pending = Pending::Waiting(leader_state.submit(tenant, action, until, true)?);
    }
}

async fn applied(
    router: &Arc<Router>,
    leader_state: &Arc<LeaderState>,
    asked: &ReplyContext,
    (entry, at): (&AppliedEntry, usize),
    until: Duration,
) -> Result<Decision, Problem> {
    nethical_env::pass(&*router.env.clock, "reply.before").await;
    // After the revocation bound, a verdict must not be returned (ARCHITECTURE 2).
    if leader_state.check_contact().is_err() {
        sometimes!(true, "a verdict was withheld because contact to the control group was lost");
        return Err(Problem::new(Code::OutcomeUnknown, "contact to the control group was lost while it was decided"));
    }
    let result = &entry.results[at];
    match &result.outcome {
        OutcomeV1::Decided(decided) => {
            lease::fetch_ahead(&router.quota, leader_state, &decided.ahead);
            let record = result.record.as_ref().expect("a decision makes a leaf");
            let mut decision = decision(router, asked, &record.leaf, &record.hash, false)?;
            if asked.action.wants_receipt {
                decision.audit.receipt = receipt(router, leader_state, entry, record.leaf.leaf_index);
            }
            Ok(decision)
        }
        OutcomeV1::Duplicate { leaf_index, group } => {
            let first = (group.unwrap_or(leader_state.group()), *leaf_index);
            repeated(router, leader_state, asked, first, until).boxed().await
        }
        OutcomeV1::Conflict { leaf_index, group } => {
            let detail = format!(
                "this request id was used for another action, which is leaf {leaf_index} of partition {}",
                group.unwrap_or(leader_state.group())
            );
            Err(Problem::new(Code::RequestConflict, detail))
        }
        OutcomeV1::TooOld { low_water_ms } => {
            let detail = format!("requests issued before {low_water_ms} ms since 1970 are not remembered any more");
            Err(Problem::new(Code::RequestTooOld, detail))
        }
        OutcomeV1::SlotElsewhere => Err(wrong_partition_error()),
        OutcomeV1::AgentsFull => Err(agent_capacity_error()),
        OutcomeV1::UnknownTenant => {
            Err(Problem::new(Code::NotReady, "the tenant has not reached this partition yet").retry_after_ms(100))
        }
        other => Err(Problem::new(Code::Internal, format!("a decision ended as {other:?}"))),
    }
}

/// Rebuilds the decision of a repeated request from its leaf.
async fn repeated(
    router: &Arc<Router>,
    leader_state: &Arc<LeaderState>,
    asked: &ReplyContext,
    (group, leaf_index): (GroupId, u64),
    until: Duration,
) -> Result<Decision, Problem> {
    let (leaf, hash) = router.reader.leaf(group, leaf_index).boxed().await?;
    let mut decision = decision(router, asked, &leaf, &hash, true)?;
    if asked.action.wants_receipt {
        let left = until.saturating_sub(leader_state.now());
        let found = publish::receipt(router.proofs.clone(), decision.decision_id).boxed();
        let found = timeout(&*router.env.clock, left, found).await;
        decision.audit.receipt = found.and_then(Result::ok).map(|view| view.receipt);
    }
    Ok(decision)
}

/// Proof that a leaf is in a checkpoint of the tree that ends with its entry. `None` if this node
/// may not sign. The proof is also available later, so a missing one does not delay the decision.
fn receipt(router: &Router, leader_state: &LeaderState, entry: &AppliedEntry, leaf_index: u64) -> Option<String> {
    let replica = router.replicas.partition(leader_state.group())?;
    let proof = entry.proofs.of(leaf_index, |size, root| signing::sign(&router.signer, &replica.store, size, root));
    sometimes!(proof.is_some(), "a decision was answered with its proof");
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
        return Err(Problem::new(Code::Internal, format!("leaf {} is not a decision", leaf.leaf_index)));
    };
    let cluster = &router.options.cluster;
    let view = router.rules.view();
    check_obligations_known(&view, recorded)?;
    let options = ReplyOptions { explain: asked.action.explain, replayed };
    Ok(decision_of(NameSources { cluster, view: &view }, &asked.action.request_id, leaf, hash, recorded, options))
}

/// Problem for an action of a new agent that the tenant has no capacity for.
pub(super) fn agent_capacity_error() -> Problem {
    let detail = "the tenant has so many agents that are held or terminated, or were denied within the hour, \
        that the partition keeps no new one for it: release some";
    Problem::new(Code::TooManyAgents, detail)
}

/// Adds what made an action's rules match to the reasons of its answer.
pub(super) fn add_danger_reasons(reasons: &mut Vec<Reason>, grounds: Vec<String>) {
    reasons.extend(grounds.into_iter().map(|detail| Reason { code: "danger".to_owned(), detail }));
}

/// Result of one attempt.
pub struct Attempt {
    /// Answers, one per action, in order.
    pub answers: Vec<ItemAnswer>,
    /// Leader for the next attempt, if this node was not the leader.
    pub leader: Option<NodeId>,
}
