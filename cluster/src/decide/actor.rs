//! The partition leader runs one actor per active agent. The actor processes the agent's actions
//! one at a time. For each action, it runs the detectors and the policy, encrypts the content of
//! the audit record (its *body*) and proposes a command to Raft. Actors never modify replicated
//! state. That state changes only when a committed command is applied.
//!
//! An evaluation that misses an update of its session would be rejected as stale. While such an
//! update is being replicated, the actor therefore *pauses* that session and continues with the others.
//!
//! Actors are built on the `ractor` crate, without its name registry or process groups. An actor
//! lives for at most one leadership term, and is linked to that term's [`supervisor`]. The actor's
//! handle stops working when the term ends.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef};

use nethical_audit::leaf::{DecisionLeaf, LeafEvent};
use nethical_ledger::command::{ActorKeys, HeaderV1};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, Slot};
use nethical_protocol::limits::STALE_RETRIES_MAX;
use nethical_protocol::sometimes;
use nethical_raft::group::ProposeError;

use crate::decide::LeaderContext;
use crate::decide::actor::command::BuiltCommand;
use crate::decide::actor::repeated_denials::DenialCache;
use crate::decide::actor::request::{ActionRequest, ActorReply, Envelope, Message, session_name};
use crate::decide::actor::term::LeaderState;
use crate::decide::agent_names::NameSighting;
use crate::decide::apply::AppliedCommand;
use crate::decide::grounds::Grounds;
use crate::decide::propose::{Proposal, ProposalResult};

pub mod agents;
mod canonical;
pub mod command;
pub mod content;
mod costs;
pub mod dry_runs;
mod gate;
pub mod grants;
pub mod lease_requests;
pub mod pseudonym;
pub mod redact;
pub mod repeated_denials;
pub mod request;
mod scan;
pub mod seal;
pub mod supervisor;
pub mod term;
pub mod waiting;

/// The ractor [`Actor`] implementation for an agent. All of its state is in [`AgentState`].
pub struct AgentActor;

/// State that an actor keeps between messages. Applying a command never depends on this state.
pub struct AgentState {
    leader_state: Arc<LeaderState>,
    denials: Arc<DenialCache>,
    builder: command::Builder,
    /// Whether the agent's name has been added to this node's directory of agent names.
    is_named: Arc<AtomicBool>,
    /// The paused sessions by name, with their waiting requests. The requests' permits bound the queues.
    paused: BTreeMap<String, VecDeque<Envelope>>,
}

impl Actor for AgentActor {
    type Msg = Message;
    type State = AgentState;
    type Arguments = Arc<LeaderState>;

    async fn pre_start(
        &self,
        _myself: ActorRef<Message>,
        leader_state: Arc<LeaderState>,
    ) -> Result<AgentState, ActorProcessingErr> {
        let (denials, builder, is_named, paused) = Default::default();
        Ok(AgentState { leader_state, denials, builder, is_named, paused })
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut AgentState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Decide(envelope) => state.process(myself, envelope).await,
            Message::ResumeSession(session) => {
                // If one of these requests pauses the session again, the rest return to its queue.
                for envelope in state.paused.remove(&session).unwrap_or_default() {
                    state.process(myself.clone(), envelope).await?;
                }
                Ok(())
            }
        }
    }
}

impl AgentState {
    /// Evaluates and proposes a request, or queues it if its session is paused.
    async fn process(&mut self, myself: ActorRef<Message>, mut envelope: Envelope) -> Result<(), ActorProcessingErr> {
        let Some(request) = envelope.request_mut() else { return Ok(()) };
        if let Some(queue) = self.paused.get_mut(session_name(&request.action)) {
            // A stale request goes before the new ones, which may depend on its update.
            let is_new = |queued: &mut Envelope| queued.request_mut().is_some_and(|queued| queued.stale == 0);
            let position = if request.stale > 0 { queue.iter_mut().position(is_new) } else { None };
            queue.insert(position.unwrap_or(queue.len()), envelope);
            return Ok(());
        }
        if let Some(pending) = request.pending_scan.take() {
            request.scan = pending.finish().await.map(Arc::new);
        }

        let LeaderContext { env, scheduler, .. } = &**self.leader_state.context();
        let action = &request.action;
        if scheduler.must_offload(&*env.clock, &action.tenant, action.text_bytes()) {
            // Offloading is rare. Box its future, so that it does not enlarge the future of every actor.
            return Box::pin(self.decide_in_pool(action.clone(), myself, envelope)).await;
        }
        self.decide(myself, envelope);
        Ok(())
    }

    /// Returns a `denial-repeated` error if the action repeats a cached denial that is still valid.
    fn repeated(&self, request: &ActionRequest) -> Option<Problem> {
        if self.denials.is_empty() {
            return None;
        }
        let key = content::request_key(&request.tenant, &request.action);
        let actor = command::actor_keys(&request.tenant, &request.action.agent);
        let found =
            self.denials.lookup(&self.leader_state.machine().lock().ledger, &actor, &key, self.leader_state.now());
        let (of, wait) = found?;
        self.leader_state.repeats.count(actor, pseudonym::user_id(&request.tenant, &request.action.user), of);
        Some(repeated_denials::problem(of, wait))
    }

    /// Evaluates a request. Returns its command and the monotonic time at which the evaluation
    /// began.
    fn evaluate(&mut self, request: &ActionRequest) -> Result<(BuiltCommand, Duration), Problem> {
        if self.leader_state.has_ended() {
            return Err(Problem::new(Code::NotLeader, "the partition's leader has changed; try again"));
        }
        if self.leader_state.now() >= request.deadline {
            return Err(Problem::new(
                Code::DeadlineBeforeProposal,
                "the deadline expired before the action was submitted to the Raft log, so nothing was decided",
            ));
        }
        if let Some(problem) = self.repeated(request) {
            return Err(problem);
        }
        let asked = self.leader_state.now();
        let LeaderContext { env, scheduler, .. } = &**self.leader_state.context();
        let build = || self.builder.build(&self.leader_state, request);
        Ok((scheduler.measure(&*env.clock, &request.action.tenant, request.action.text_bytes(), build)?, asked))
    }

    /// Evaluates and proposes an action on a thread of an evaluation pool. The actor waits until
    /// the command has been proposed, which keeps the agent's actions in order.
    ///
    /// # Errors
    /// Fails if the evaluation panicked. The actor then terminates as if it had panicked itself.
    async fn decide_in_pool(
        &mut self,
        action: Arc<Action>,
        myself: ActorRef<Message>,
        envelope: Envelope,
    ) -> Result<(), ActorProcessingErr> {
        let mut moved = Self {
            leader_state: self.leader_state.clone(),
            denials: self.denials.clone(),
            builder: std::mem::take(&mut self.builder),
            is_named: self.is_named.clone(),
            paused: std::mem::take(&mut self.paused),
        };
        let work = move || {
            moved.decide(myself, envelope);
            moved
        };
        let LeaderContext { env, scheduler, .. } = &**self.leader_state.context();
        let moved = scheduler.offload(&*env.clock, &action.tenant, action.text_bytes(), work).await;
        *self = moved.ok_or("an offloaded evaluation panicked")?;
        Ok(())
    }

    fn decide(&mut self, myself: ActorRef<Message>, envelope: Envelope) {
        let (mut request, evaluated) = envelope.open(|request| self.evaluate(request));
        let (BuiltCommand { command, grounds }, asked) = match evaluated {
            Ok(evaluated) => evaluated,
            Err(problem) => return request.settle(ActorReply::Problem(problem)),
        };
        request.span.propose(&request.action.request_id);
        let updates_session = matches!(&command.header, HeaderV1::Decide(decide) if decide.marks.is_some());
        let paused_session = updates_session.then(|| session_name(&request.action).to_owned());
        if let Some(session) = &paused_session {
            self.paused.insert(session.clone(), VecDeque::new());
        }

        let leader_state = self.leader_state.clone();
        let denials = self.denials.clone();
        let is_named = self.is_named.clone();
        // The request is attached to the proposal, so that this actor can evaluate it again if the
        // state has changed by the time the command is applied.
        let done = move |result: ProposalResult| {
            remember(&leader_state, &denials, asked, &result);
            report_name(&leader_state, &is_named, &request.action.agent, &result);
            complete(&leader_state, &myself, request, result, grounds);
            if let Some(session) = paused_session {
                // If the actor has stopped, it has already refused the waiting requests.
                let _ = myself.send_message(Message::ResumeSession(session));
            }
        };
        let proposal = Proposal { command, done: Box::new(done) };
        if let Err(refused) = self.leader_state.proposer().propose(proposal) {
            let full = "the partition is overloaded: its queue of pending writes is full; try again later";
            (refused.done)(Err(ProposeError::Refused(Problem::new(Code::Overloaded, full).retry_after_ms(200))));
        }
    }
}

/// Updates the denial cache with a new decision, because the agent may repeat the same action.
fn remember(leader_state: &LeaderState, denials: &DenialCache, asked: Duration, result: &ProposalResult) {
    let Ok((entry, at)) = result else { return };
    let AppliedCommand { outcome: OutcomeV1::Decided(decided), record: Some(record) } = &entry.results[*at] else {
        return;
    };
    let LeafEvent::Decision(decision) = &record.leaf.event else { return };
    if decided.verdict.is_allowed() && denials.is_empty() {
        return;
    }
    let DecisionLeaf { slot, tenant, agent, .. } = **decision;
    let actor = ActorKeys { slot: Slot(slot), tenant, agent };
    let (log, version) = {
        let machine = leader_state.machine().lock();
        (machine.log(), machine.ledger.agent_version(&actor))
    };
    denials.note(&record.leaf, DecisionId { log, leaf_index: record.leaf.leaf_index }, version, asked);
}

/// Adds the agent's name to this node's directory of agent names, once per actor and without
/// blocking.
fn report_name(leader_state: &LeaderState, is_named: &AtomicBool, name: &str, result: &ProposalResult) {
    let Ok((entry, at)) = result else { return };
    if let Some(record) = &entry.results[*at].record
        && !is_named.swap(true, Ordering::Relaxed)
    {
        NameSighting::of(&record.leaf, name.to_owned())
            .into_iter()
            .for_each(|named| leader_state.context().agent_names.note(named));
    }
}

/// Responds to a request once the result of its proposal is known. If the policy or the agent's
/// state changed after the evaluation, sends the request back to the actor instead, up to
/// `STALE_RETRIES_MAX` times.
fn complete(
    leader_state: &LeaderState,
    actor: &ActorRef<Message>,
    mut request: ActionRequest,
    result: ProposalResult,
    grounds: Grounds,
) {
    if let Ok((entry, at)) = &result
        && let OutcomeV1::LeaseShort(short) = &entry.results[*at].outcome
    {
        return request.return_to_caller(short.clone());
    }
    match result {
        Ok((entry, at)) if !matches!(entry.results[at].outcome, OutcomeV1::Stale(_)) => {
            let scan = request.scan.take();
            request.settle(ActorReply::Applied(entry, at, grounds, scan));
        }
        Ok(_)
            if request.stale < STALE_RETRIES_MAX
                && leader_state.now() < request.deadline
                && !leader_state.has_ended() =>
        {
            request.stale += 1;
            sometimes!(true, "a stale evaluation was retried");
            metrics::counter!("nethical_stale_evaluations_total").increment(1);
            request.span.actor(&request.action.request_id);
            Envelope::send(request, actor);
        }
        Ok(_) => {
            let detail = "the agent's state changed while its action was being evaluated; try again";
            request.settle(ActorReply::Problem(Problem::new(Code::StaleEvaluation, detail).retry_after_ms(100)));
        }
        Err(ProposeError::Refused(problem)) => request.settle(ActorReply::Problem(problem)),
        Err(ProposeError::NotLeader) => {
            request.settle(ActorReply::Problem(Problem::new(
                Code::NotLeader,
                "this node is not the leader of the agent's partition",
            )));
        }
        Err(_) => request.settle(ActorReply::Unknown),
    }
}
