//! One actor per active agent on the group's leader. It orders the agent's actions, evaluates each
//! one (detections and policy), encrypts the body and proposes a command. Only apply changes state.
//!
//! An actor exists during one term of leadership. It is a ractor actor without a name or process
//! group, linked to the term's [`supervisor`], and its handle stops working when the term ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef};

use nethical_audit::leaf::{DecisionLeaf, LeafEvent};
use nethical_env::run_blocking;
use nethical_ledger::command::ActorKeys;
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, Slot};
use nethical_protocol::limits::STALE_RETRIES_MAX;
use nethical_protocol::sometimes;
use nethical_raft::group::ProposeError;

use crate::decide::actor::command::{BuiltCommand, Observations};
use crate::decide::actor::repeated_denials::DenialCache;
use crate::decide::actor::request::{ActionRequest, ActorReply, Envelope};
use crate::decide::actor::term::LeaderState;
use crate::decide::apply::AppliedCommand;
use crate::decide::observers::agent_names::NameSighting;
use crate::decide::propose::{Proposal, ProposalResult};

pub mod agents;
pub mod command;
pub mod content;
mod costs;
pub mod dry_runs;
pub mod lease_requests;
pub mod redact;
pub mod repeated_denials;
pub mod request;
pub mod seal;
pub mod supervisor;
pub mod term;
pub mod waiting;

/// Most text of an action that is evaluated on the runtime's own threads, which takes about half a
/// millisecond. More would delay heartbeats and other agents' actions.
const INLINE_BYTES_MAX: usize = 16 * 1024;

/// Behaviour of the actor. All state is in [`AgentState`].
pub struct AgentActor;

/// State of an actor between messages. Apply never needs it.
pub struct AgentState {
    leader_state: Arc<LeaderState>,
    denials: Arc<DenialCache>,
    builder: command::Builder,
    /// True once the directory has been told the agent's name.
    is_named: Arc<AtomicBool>,
}

impl Actor for AgentActor {
    type Msg = Envelope;
    type State = AgentState;
    type Arguments = Arc<LeaderState>;

    async fn pre_start(
        &self,
        _myself: ActorRef<Envelope>,
        leader_state: Arc<LeaderState>,
    ) -> Result<AgentState, ActorProcessingErr> {
        let (denials, builder, is_named) = Default::default();
        Ok(AgentState { leader_state, denials, builder, is_named })
    }

    async fn handle(
        &self,
        myself: ActorRef<Envelope>,
        envelope: Envelope,
        state: &mut AgentState,
    ) -> Result<(), ActorProcessingErr> {
        if envelope.text_bytes() <= INLINE_BYTES_MAX {
            state.decide(myself, envelope);
            return Ok(());
        }
        // Boxed, so that the future of every actor stays small.
        Box::pin(state.decide_in_pool(myself, envelope)).await
    }
}

impl AgentState {
    /// Refusal from memory, if the action repeats a denial that is still valid.
    fn repeated(&self, request: &ActionRequest) -> Option<Problem> {
        if self.denials.is_empty() {
            return None;
        }
        let (key, _) = content::request_key(&request.tenant, &request.action);
        let actor = command::actor_keys(&request.tenant, &request.action.agent);
        let found =
            self.denials.lookup(&self.leader_state.machine().lock().ledger, &actor, &key, self.leader_state.now());
        let (of, wait) = found?;
        self.leader_state.repeats.count(actor, of);
        Some(repeated_denials::problem(of, wait))
    }

    /// Returns the command of an ask, and the time at which its evaluation began.
    fn evaluate(&mut self, request: &ActionRequest) -> Result<(BuiltCommand, Duration), Problem> {
        if self.leader_state.has_ended() {
            return Err(Problem::new(Code::NotLeader, "leadership moved"));
        }
        if self.leader_state.now() >= request.deadline {
            return Err(Problem::new(
                Code::DeadlineBeforeProposal,
                "the deadline ran out before anything was proposed",
            ));
        }
        if let Some(problem) = self.repeated(request) {
            return Err(problem);
        }
        let asked = self.leader_state.now();
        Ok((self.builder.build(&self.leader_state, request)?, asked))
    }

    /// Decides on a thread of the evaluation pool. The actor waits until the command is proposed,
    /// so its agent's actions keep their order.
    ///
    /// # Errors
    /// Fails if the evaluation panicked. The actor then ends as if it had panicked itself.
    async fn decide_in_pool(
        &mut self,
        myself: ActorRef<Envelope>,
        envelope: Envelope,
    ) -> Result<(), ActorProcessingErr> {
        let mut moved = Self {
            leader_state: self.leader_state.clone(),
            denials: self.denials.clone(),
            builder: std::mem::take(&mut self.builder),
            is_named: self.is_named.clone(),
        };
        let work = move || {
            moved.decide(myself, envelope);
            moved.builder
        };
        let builder = run_blocking(&*self.leader_state.context().env.evaluation_pool, work).await;
        self.builder = builder.ok_or("the evaluation of a long action panicked")?;
        Ok(())
    }

    fn decide(&mut self, myself: ActorRef<Envelope>, envelope: Envelope) {
        let (mut request, evaluated) = envelope.open(|request| self.evaluate(request));
        let (BuiltCommand { command, counted, grounds }, asked) = match evaluated {
            Ok(evaluated) => evaluated,
            Err(problem) => return request.settle(ActorReply::Problem(problem)),
        };
        request.span.propose(&request.action.request_id);
        let leader_state = self.leader_state.clone();
        let denials = self.denials.clone();
        let is_named = self.is_named.clone();
        // The ask travels with the proposal. If its evaluation was stale, it returns to this actor.
        let done = move |result: ProposalResult| {
            note(&leader_state, counted, &result);
            remember(&leader_state, &denials, asked, &result);
            report_name(&leader_state, &is_named, &request.action.agent, &result);
            complete(&leader_state, myself, request, result, grounds);
        };
        let proposal = Proposal { command, done: Box::new(done) };
        if let Err(refused) = self.leader_state.proposer().propose(proposal) {
            let full = "the partition's queue is full";
            (refused.done)(Err(ProposeError::Refused(Problem::new(Code::Overloaded, full).retry_after_ms(200))));
        }
    }
}

/// Remembers a denial, because the agent may ask for the same again.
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

/// Tells the directory the agent's name, once per actor. Never waits for it.
fn report_name(leader_state: &LeaderState, is_named: &AtomicBool, name: &str, result: &ProposalResult) {
    let Ok((entry, at)) = result else { return };
    if let Some(record) = &entry.results[*at].record
        && !is_named.swap(true, Ordering::Relaxed)
    {
        NameSighting::of(&record.leaf, name.to_owned())
            .into_iter()
            .for_each(|named| leader_state.context().observers.agent_names.note(named));
    }
}

/// Counts the verdicts of scorers, shadow and canary for a new decision. Ignores repeats.
fn note(leader_state: &LeaderState, counted: Observations, result: &ProposalResult) {
    let Ok((entry, at)) = result else { return };
    if let OutcomeV1::Decided(decided) = &entry.results[*at].outcome {
        counted
            .scorer_input
            .iter()
            .for_each(|scorer_input| leader_state.context().observers.scores.note(scorer_input, decided));
        counted.shadow.into_iter().for_each(|pair| leader_state.context().observers.shadow.note(pair));
        counted.canary.into_iter().for_each(|judged| leader_state.context().observers.canary.note(judged));
    }
}

/// Answers an ask after its command was applied, or sends it round again.
fn complete(
    leader_state: &LeaderState,
    actor: ActorRef<Envelope>,
    mut request: ActionRequest,
    result: ProposalResult,
    grounds: Vec<String>,
) {
    if let Ok((entry, at)) = &result
        && let OutcomeV1::LeaseShort(short) = &entry.results[*at].outcome
    {
        return request.return_to_caller(short.clone());
    }
    match result {
        Ok((entry, at)) if !matches!(entry.results[at].outcome, OutcomeV1::Stale(_)) => {
            request.settle(ActorReply::Applied(entry, at, grounds));
        }
        Ok(_)
            if request.stale < STALE_RETRIES_MAX
                && leader_state.now() < request.deadline
                && !leader_state.has_ended() =>
        {
            request.stale += 1;
            sometimes!(true, "a stale evaluation was made again");
            metrics::counter!("nethical_stale_evaluations_total").increment(1);
            request.span.actor(&request.action.request_id);
            Envelope::send(request, &actor);
        }
        Ok(_) => {
            let detail = "the agent changed while its action was evaluated";
            request.settle(ActorReply::Problem(Problem::new(Code::StaleEvaluation, detail).retry_after_ms(100)));
        }
        Err(ProposeError::Refused(problem)) => request.settle(ActorReply::Problem(problem)),
        Err(ProposeError::NotLeader) => {
            request.settle(ActorReply::Problem(Problem::new(
                Code::NotLeader,
                "this node does not lead the agent's partition",
            )));
        }
        Err(_) => request.settle(ActorReply::Unknown),
    }
}
