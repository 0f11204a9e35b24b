//! The supervisor of all agent actors in one leadership term.
//!
//! When an actor panics, the supervisor logs and counts the panic. Other actors are not affected
//! (one-for-one supervision, as in Erlang/OTP). The supervisor does not restart the actor: all
//! lasting state is in the log, so the agent's next action simply starts a new actor.
//! [`Envelope`](super::request::Envelope) sends an error reply for each action that the failed
//! actor had not processed.

use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, ActorRuntime, SupervisionEvent};

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::GroupId;

use crate::runtime::tasks::NoMessage;

/// Name of the metric that counts panics in agent actors.
pub const ACTOR_PANICS_TOTAL: &str = "nethical_actor_panics_total";

struct AgentSupervisor {
    partition: GroupId,
}

/// Starts a supervisor. Actors can be linked to it immediately, and killing the supervisor kills
/// them too.
pub(super) fn start(partition: GroupId) -> Result<ActorCell, Problem> {
    let (supervisor, _starting) =
        ActorRuntime::spawn_instant(None, AgentSupervisor { partition }, ()).map_err(|error| {
            Problem::new(
                Code::Internal,
                format!(
                    "cannot start the supervisor of the tasks that evaluate \
            agents' actions: {error}"
                ),
            )
        })?;
    Ok(supervisor.get_cell())
}

impl Actor for AgentSupervisor {
    type Msg = NoMessage;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<NoMessage>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<NoMessage>,
        event: SupervisionEvent,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorFailed(_, error) = event {
            metrics::counter!(ACTOR_PANICS_TOTAL).increment(1);
            tracing::error!(partition = %self.partition, %error, "the task that evaluates an agent's actions has \
                panicked");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
    use tokio::sync::oneshot;

    use nethical_audit::keys::TenantKeys;
    use nethical_env::{Clock, RealClock};
    use nethical_protocol::action::Action;
    use nethical_protocol::control::TenantSpec;
    use nethical_protocol::ids::KeyedId;

    use super::*;
    use crate::control::state::view::Tenant;
    use crate::decide::actor::Message;
    use crate::decide::actor::permits::PendingActions;
    use crate::decide::actor::permits::QueuePermits;
    use crate::decide::actor::request::ActionRequest;
    use crate::decide::actor::request::ActorReply;
    use crate::decide::actor::request::Envelope;

    /// Test actor that panics on the action named `poison` and replies `Unknown` to all other
    /// actions.
    struct FragileActor;

    impl Actor for FragileActor {
        type Msg = Message;
        type State = ();
        type Arguments = ();

        async fn pre_start(&self, _: ActorRef<Message>, (): ()) -> Result<(), ActorProcessingErr> {
            Ok(())
        }

        async fn handle(&self, _: ActorRef<Message>, sent: Message, (): &mut ()) -> Result<(), ActorProcessingErr> {
            let Message::Decide(mut sent) = sent else { return Ok(()) };
            sent.evaluate(|request| assert_ne!(request.action.name, "poison"));
            sent.into_request().respond(ActorReply::Unknown);
            Ok(())
        }
    }

    /// Metrics recorder that captures the panic counter.
    #[derive(Default)]
    struct PanicCount(Arc<AtomicU64>);

    impl Recorder for PanicCount {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
            assert_eq!(key.name(), ACTOR_PANICS_TOTAL);
            Counter::from_arc(self.0.clone())
        }
        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::noop()
        }
        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::noop()
        }
    }

    fn send(actor: &ActorRef<Message>, pending: &PendingActions, name: &str) -> oneshot::Receiver<ActorReply> {
        let tenant = Tenant { spec: TenantSpec::new("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
        let permits = (
            QueuePermits::default().acquire(tenant.id).expect("capacity"),
            pending.acquire(&Arc::default()).expect("capacity"),
        );
        let action = Arc::new(Action { name: name.into(), ..Action::default() });
        let tenant = Arc::new(tenant);
        let (reply, answer) = oneshot::channel();
        let span = Default::default();
        let request = ActionRequest {
            action,
            tenant,
            deadline: Duration::MAX,
            expires_at: Duration::MAX,
            lease_attempt: crate::decide::actor::lease_requests::LeaseAttempt::None,
            stale_retries: 0,
            pending_scan: None,
            scan: None,
            evaluation: None,
            reply,
            permits,
            span,
        };
        Envelope::send(request, actor);
        answer
    }

    async fn refusal(answer: oneshot::Receiver<ActorReply>) -> Option<Code> {
        match answer.await.expect("every action gets a response") {
            ActorReply::Problem(problem) => Some(problem.code),
            _ => None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_fails_its_own_action_refuses_the_waiting_ones_and_spares_other_actors() {
        let panics = PanicCount::default();
        let _recording = metrics::set_default_local_recorder(&panics);
        let supervisor = start(GroupId(2)).expect("it starts");
        let pending = PendingActions::default();
        let spawn = || ActorRuntime::spawn_linked_instant(None, FragileActor, (), supervisor.clone());
        let failing = spawn().expect("it starts").0;
        let other = spawn().expect("it starts").0;
        let [before, poison, queued_behind] = ["read", "poison", "write"].map(|name| send(&failing, &pending, name));
        assert_eq!(refusal(before).await, None);
        assert_eq!(refusal(poison).await, Some(Code::Internal));
        assert_eq!(refusal(queued_behind).await, Some(Code::Overloaded));
        RealClock::new().sleep(Duration::from_secs(1)).await;
        assert_eq!(panics.0.load(Ordering::Relaxed), 1);
        assert_eq!(refusal(send(&failing, &pending, "late")).await, Some(Code::Overloaded));
        for actor in [other, spawn().expect("it starts").0] {
            assert_eq!(refusal(send(&actor, &pending, "write")).await, None);
        }
        assert!(!pending.is_busy());
    }
}
