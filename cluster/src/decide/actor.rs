//! The partition leader runs one actor per active agent. The actor processes the agent's actions
//! one at a time. For each action, it runs the detectors and the policy, encrypts the body of the
//! audit record and proposes a command to Raft. Actors never modify replicated state. That state
//! changes only when a committed command is applied.
//!
//! The evaluation itself needs a permit of the node's [fair queue](super::scheduler). The actor has
//! at most one job there, and collects the actions that arrive meanwhile for the next job.
//!
//! An evaluation that misses an update of its session would be rejected as stale. While such an
//! update is being replicated, the actor therefore pauses that session and continues with the
//! others.
//!
//! Actors are built on the `ractor` crate, without its name registry or process groups. An actor
//! lives for at most one leadership term, and is linked to that term's [`supervisor`]. The actor's
//! handle stops working when the term ends.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::task::JoinHandle;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent};
use nethical_ledger::command::{ActorKeys, HeaderV1};
use nethical_ledger::outcome::OutcomeV1;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, Slot};
use nethical_protocol::limits::STALE_RETRIES_MAX;
use nethical_protocol::sometimes;
use nethical_raft::group::ProposeError;

use crate::decide::actor::evaluate::EvaluationJob;
use crate::decide::actor::leader_state::LeaderState;
use crate::decide::actor::lease_requests::LeaseAttempt;
use crate::decide::actor::permits::session_name;
use crate::decide::actor::repeated_denials::DenialCache;
use crate::decide::actor::request::{ActionRequest, ActorReply, BuiltCommand, Envelope, Evaluation};
use crate::decide::agent_names::NameSighting;
use crate::decide::apply::AppliedCommand;
use crate::decide::match_details::MatchDetails;
use crate::decide::propose::{Proposal, ProposalResult};
use crate::decide::scheduler::{EXPIRY_INTERVAL, JobClass, SMALL_BYTES_MAX};

pub mod agents;
mod budget_gate;
pub mod command;
mod costs;
pub(crate) mod digests;
mod dry_runs;
pub(crate) mod encryption;
mod evaluate;
mod facts;
pub(crate) mod leader_state;
pub(crate) mod lease_requests;
mod permits;
pub(crate) mod pseudonym;
pub mod redact;
mod repeated_denials;
pub mod request;
mod scan;
pub mod supervisor;
pub mod targets;

/// Maximum number of actions in one job. No more than this fit into a time slice.
const JOB_ACTIONS_MAX: usize = 64;

/// A message to an agent's actor.
pub enum Message {
    /// Decide an action.
    Decide(Envelope),
    /// The actor's job has returned from the fair queue.
    Evaluated(Box<EvaluationJob>),
    /// The command that updates the session with this name has been applied or has failed.
    ResumeSession(String),
    /// The [`ExpiryTimer`] has fired.
    ExpireBacklog,
}

impl ractor::Message for Message {}

/// The ractor [`Actor`] implementation for an agent. All of its state is in [`AgentState`].
pub struct AgentActor;

/// State that an actor keeps between messages. Applying a command never depends on this state.
pub struct AgentState {
    leader_state: Arc<LeaderState>,
    denials: Arc<DenialCache>,
    /// The actor's job, unless it is in the fair queue.
    job: Option<Box<EvaluationJob>>,
    /// The requests for the next jobs, in order.
    backlog: VecDeque<Envelope>,
    /// The earliest time at which a request in the backlog or in a paused session may expire.
    backlog_expires_at: Duration,
    expiry_timer: Option<ExpiryTimer>,
    /// Whether the agent's name has been added to this node's directory of agent names.
    is_name_recorded: Arc<AtomicBool>,
    /// The paused sessions by name, with their waiting requests. The requests' permits bound the queues.
    paused: BTreeMap<String, VecDeque<Envelope>>,
}

/// A task that sends [`Message::ExpireBacklog`]. The fair queue expires only the requests in the actor's job,
/// so a request with a short deadline would otherwise wait for a job with a longer one.
struct ExpiryTimer {
    expires_at: Duration,
    task: JoinHandle<()>,
}

impl Drop for ExpiryTimer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Actor for AgentActor {
    type Msg = Message;
    type State = AgentState;
    type Arguments = Arc<LeaderState>;

    async fn pre_start(
        &self,
        myself: ActorRef<Message>,
        leader_state: Arc<LeaderState>,
    ) -> Result<AgentState, ActorProcessingErr> {
        let denials = Arc::<DenialCache>::default();
        let job = Some(Box::new(EvaluationJob::new(leader_state.clone(), denials.clone(), myself)));
        let (backlog, expiry_timer, is_name_recorded, paused) = Default::default();
        let backlog_expires_at = Duration::MAX;
        Ok(AgentState {
            leader_state,
            denials,
            job,
            backlog,
            backlog_expires_at,
            expiry_timer,
            is_name_recorded,
            paused,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut AgentState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Decide(envelope) => state.enqueue(envelope),
            Message::Evaluated(job) => state.receive_job(&myself, job)?,
            Message::ResumeSession(session) => state.resume(&session),
            Message::ExpireBacklog => state.expire_backlog(),
        }
        state.submit_job().await;
        state.set_expiry_timer(myself);
        Ok(())
    }
}

impl AgentState {
    /// Adds a new request to the end of the backlog, or a stale one near the front of its queue.
    fn enqueue(&mut self, mut envelope: Envelope) {
        self.start_waiting(&mut envelope);
        if envelope.request().stale_retries == 0 {
            return self.backlog.push_back(envelope);
        }

        // A stale request goes before the new ones, which may depend on its update.
        let queue = self.paused.get_mut(envelope.session()).unwrap_or(&mut self.backlog);
        let last_stale = queue.iter().rposition(|queued| queued.request().stale_retries > 0);
        queue.insert(last_stale.map_or(0, |index| index + 1), envelope);
    }

    /// Returns a paused session's requests to the front of the backlog.
    fn resume(&mut self, session: &str) {
        for mut envelope in self.paused.remove(session).unwrap_or_default().into_iter().rev() {
            self.start_waiting(&mut envelope);
            self.backlog.push_front(envelope);
        }
    }

    fn start_waiting(&mut self, envelope: &mut Envelope) {
        envelope.start_waiting(self.leader_state.now());
        self.backlog_expires_at = self.backlog_expires_at.min(envelope.request().expires_at);
    }

    /// Starts the timer, unless no request can be waiting or the running timer fires early enough.
    fn set_expiry_timer(&mut self, myself: ActorRef<Message>) {
        if self.backlog.is_empty() && self.paused.is_empty() {
            self.backlog_expires_at = Duration::MAX;
            return;
        }
        let expires_at = self.backlog_expires_at;
        if expires_at >= self.expiry_timer.as_ref().map_or(Duration::MAX, |timer| timer.expires_at) {
            return;
        }

        let env = &self.leader_state.context().env;
        let sleep = env.clock.sleep(expires_at.saturating_sub(env.clock.now()).max(EXPIRY_INTERVAL));
        let task = env.scope.spawn(async move {
            sleep.await;
            let _ = myself.send_message(Message::ExpireBacklog);
        });
        self.expiry_timer = Some(ExpiryTimer { expires_at, task });
    }

    /// Rejects the expired requests in the backlog and in the paused sessions, and recomputes the
    /// earliest expiry of the others.
    fn expire_backlog(&mut self) {
        sometimes!(!self.backlog.is_empty(), "the expiry timer fired while actions waited in an agent's backlog");
        let now = self.leader_state.now();
        self.backlog_expires_at = Duration::MAX;
        for queue in self.paused.values_mut().chain([&mut self.backlog]) {
            queue.retain_mut(|envelope| !envelope.reject_if_expired(now));
            let remaining = queue.iter().map(|envelope| envelope.request().expires_at);
            self.backlog_expires_at = remaining.fold(self.backlog_expires_at, Duration::min);
        }
        self.expiry_timer = None;
    }

    /// Submits the next small actions, or one large action, unless the job is already in the fair queue.
    async fn submit_job(&mut self) {
        let Some(job) = &mut self.job else { return };

        // Move requests from the backlog into the job, or into the queue of their paused session.
        let mut is_large = false;
        while !is_large
            && job.waiting.len() < JOB_ACTIONS_MAX
            && let Some(mut envelope) = self.backlog.pop_front()
        {
            if let Some(queue) = self.paused.get_mut(envelope.session()) {
                queue.push_back(envelope);
                continue;
            }

            // The requests in the job must not wait for a scan or for a large action.
            let request = envelope.request_mut();
            let is_next_large = request.action.text_bytes() > SMALL_BYTES_MAX;
            let is_scanning = request.pending_scan.as_ref().is_some_and(|scan| !scan.0.is_finished());
            if (is_next_large || is_scanning) && !job.waiting.is_empty() {
                self.backlog.push_front(envelope);
                break;
            }

            if let Some(pending) = request.pending_scan.take() {
                request.scan = pending.finish().await.map(Arc::new);
            }
            // Waiting for the detector is not a sign of overload, so it must not expire requests.
            if is_scanning {
                let now = self.leader_state.now();
                for waiting in &mut self.backlog {
                    waiting.start_waiting(now);
                }
                envelope.start_waiting(now);
            }
            if !envelope.reject_if_expired(self.leader_state.now()) {
                is_large = is_next_large;
                job.waiting.push_back(envelope);
            }
        }

        job.has_backlog = !self.backlog.is_empty();
        let Some(job) = self.job.take_if(|job| !job.waiting.is_empty()) else { return };
        let class = JobClass {
            tenant: job.waiting[0].request().tenant.id,
            is_large,
            send_buffer: Some(self.leader_state.proposer().send_buffer().clone()),
            previous_cpu_time: job.cpu_time.unwrap_or_default(),
        };
        self.leader_state.context().scheduler.submit(class, job);
    }

    /// Proposes a job's commands, and returns its remaining requests to the front of the backlog.
    ///
    /// # Errors
    /// Fails if an evaluation panicked. The actor then terminates as if it had panicked itself.
    fn receive_job(
        &mut self,
        myself: &ActorRef<Message>,
        mut job: Box<EvaluationJob>,
    ) -> Result<(), ActorProcessingErr> {
        for (envelope, result) in std::mem::take(&mut job.evaluated) {
            let request = envelope.into_request();
            match result {
                Ok(evaluation) => self.propose(myself.clone(), request, evaluation),
                Err(problem) => request.respond(ActorReply::Problem(problem)),
            }
        }
        if job.cpu_time.is_err() {
            return Err("an evaluation panicked".into());
        }

        while let Some(envelope) = job.waiting.pop_back() {
            self.backlog_expires_at = self.backlog_expires_at.min(envelope.request().expires_at);
            self.backlog.push_front(envelope);
        }
        self.job = Some(job);
        Ok(())
    }

    /// Proposes the command of an evaluated request, and responds once its result is known. If the
    /// command updates its session, the session is paused until then.
    fn propose(&mut self, myself: ActorRef<Message>, mut request: ActionRequest, evaluation: Evaluation) {
        if request.lease_attempt == LeaseAttempt::None
            && let HeaderV1::Decide(decide) = &evaluation.built.command.header
        {
            let now_ns = self.leader_state.context().env.clock.wall_ns();
            let demands = self.leader_state.machine().lock().ledger.first_lease_requests(decide, now_ns);
            if !demands.is_empty() {
                sometimes!(true, "a first lease was requested before its action was proposed");
                request.evaluation = Some(Box::new(evaluation));
                return request.return_to_caller(demands, LeaseAttempt::BeforeProposal);
            }
        }

        request.span.propose(&request.action.request_id);
        let paused_session =
            if evaluation.updates_session() { Some(session_name(&request.action).to_owned()) } else { None };
        let Evaluation { built: BuiltCommand { command, match_details }, started_at } = evaluation;
        if let Some(session) = &paused_session {
            self.paused.insert(session.clone(), VecDeque::new());
        }

        let leader_state = self.leader_state.clone();
        let denials = self.denials.clone();
        let is_name_recorded = self.is_name_recorded.clone();
        // The request is attached to the proposal, so that this actor can evaluate it again if the
        // state has changed by the time the command is applied.
        let on_complete = move |result: ProposalResult| {
            update_denial_cache(&leader_state, &denials, started_at, &result);
            record_agent_name(&leader_state, &is_name_recorded, &request.action.agent, &result);
            handle_proposal_result(&leader_state, &myself, request, result, match_details);
            if let Some(session) = paused_session {
                // If the actor has stopped, it has already refused the waiting requests.
                let _ = myself.send_message(Message::ResumeSession(session));
            }
        };
        let proposal = Proposal::new(command, Box::new(on_complete));
        if let Err(rejected) = self.leader_state.proposer().propose(proposal) {
            let detail = "the partition is overloaded: its queue of pending writes is full; try again later";
            (rejected.on_complete)(Err(ProposeError::Refused(
                Problem::new(Code::Overloaded, detail).retry_after_ms(200),
            )));
        }
    }
}

/// Updates the denial cache with a new decision, because the agent may repeat the same action.
fn update_denial_cache(
    leader_state: &LeaderState,
    denials: &DenialCache,
    started_at: Duration,
    result: &ProposalResult,
) {
    let Ok((entry, index)) = result else { return };
    let AppliedCommand { outcome: OutcomeV1::Decided(decided), record: Some(record) } = &entry.results[*index] else {
        return;
    };
    let LeafEvent::Decision(decision) = &record.leaf.event else { return };
    // In the common case, there is nothing to cache or to remove, so avoid locking the ledger.
    if decided.verdict.is_allowed() && denials.is_empty() {
        return;
    }
    let DecisionLeaf { slot, tenant, agent, .. } = **decision;
    let actor = ActorKeys { slot: Slot(slot), tenant, agent };
    let (log, version) = {
        let machine = leader_state.machine().lock();
        (machine.log(), machine.ledger.agent_version(&actor))
    };
    denials.record(&record.leaf, DecisionId { log, leaf_index: record.leaf.leaf_index }, version, started_at);
}

/// Adds the agent's name to this node's directory of agent names, once per actor and without
/// blocking.
fn record_agent_name(leader_state: &LeaderState, is_name_recorded: &AtomicBool, name: &str, result: &ProposalResult) {
    let Ok((entry, index)) = result else { return };
    if let Some(record) = &entry.results[*index].record
        && !is_name_recorded.swap(true, Ordering::Relaxed)
        && let Some(sighting) = NameSighting::from_leaf(&record.leaf, name.to_owned())
    {
        leader_state.context().agent_names.enqueue(sighting);
    }
}

/// Responds to a request once the result of its proposal is known. If the policy or the agent's
/// state changed after the evaluation, sends the request back to the actor instead, up to
/// `STALE_RETRIES_MAX` times.
fn handle_proposal_result(
    leader_state: &LeaderState,
    actor: &ActorRef<Message>,
    mut request: ActionRequest,
    result: ProposalResult,
    match_details: MatchDetails,
) {
    if let Ok((entry, index)) = &result
        && let OutcomeV1::LeaseShort(demands) = &entry.results[*index].outcome
    {
        return request.return_to_caller(demands.clone(), LeaseAttempt::AfterShortfall);
    }
    match result {
        Ok((entry, index)) if !matches!(entry.results[index].outcome, OutcomeV1::Stale(_)) => {
            let scan = request.scan.take();
            request.respond(ActorReply::Applied(entry, index, match_details, scan));
        }
        // In this arm and the next, the evaluation was stale.
        Ok(_)
            if request.stale_retries < STALE_RETRIES_MAX
                && leader_state.now() < request.deadline
                && !leader_state.is_stopped() =>
        {
            request.stale_retries += 1;
            sometimes!(true, "a stale evaluation was retried");
            metrics::counter!("nethical_stale_evaluations_total").increment(1);
            request.span.actor(&request.action.request_id);
            Envelope::send(request, actor);
        }
        Ok(_) => {
            let detail = "the agent's state changed while its action was being evaluated; try again";
            request.respond(ActorReply::Problem(Problem::new(Code::StaleEvaluation, detail).retry_after_ms(100)));
        }
        Err(ProposeError::Refused(problem)) => request.respond(ActorReply::Problem(problem)),
        Err(ProposeError::NotLeader) => {
            request.respond(ActorReply::Problem(Problem::new(
                Code::NotLeader,
                "this node is not the leader of the agent's partition",
            )));
        }
        Err(_) => request.respond(ActorReply::Unknown),
    }
}
