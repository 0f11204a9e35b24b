//! The client: assigns request ids, cuts batches, and asks the nodes.

use std::net::SocketAddr;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use serde::de::IgnoredAny;
use tokio::sync::OnceCell;
use uuid::Uuid;

use nethical_protocol::action::Action;
use nethical_protocol::decision::{ActionOutcome, ItemAnswer, Settlement};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;
use nethical_protocol::limits::{
    ACTION_BYTES_MAX, BATCH_ACTIONS_MAX, BODY_BYTES_DEFAULT, CLIENT_RETRY_MS_MAX, DEADLINE_DEFAULT_MS, DEADLINE_MAX_MS,
};

use crate::error::ClientError;
use crate::http::HttpTransport;
use crate::quic::{Credential, QuicTransport};
use crate::retry::{Attempt, Policy, ServerPool, SettleAttempt, Transport};
use crate::ruling::observation::{Source, observations, ruling_for_observation};
use crate::ruling::result::{readable, source_of};

/// Maximum size of a batch's texts, so that the batch with its field names fits the HTTP listener's
/// default body.
const BATCH_BYTES_MAX: usize = BODY_BYTES_DEFAULT / 2;
/// Approximate size of an action's field names in JSON.
const ACTION_ENVELOPE_BYTES: usize = 320;

const _: () = assert!(ACTION_BYTES_MAX + ACTION_ENVELOPE_BYTES < BATCH_BYTES_MAX);

/// The protocol of a node's listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// JSON over HTTP/1.1. Endpoints are base addresses such as `http://127.0.0.1:8101`.
    #[default]
    Http,
    /// Frames over QUIC. Endpoints are socket addresses such as `127.0.0.1:7443`.
    Quic,
}

/// The reasons why a client cannot be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// No endpoint was given.
    #[error("name at least one endpoint")]
    NoEndpoints,
    /// An endpoint does not fit the protocol.
    #[error("endpoint {endpoint:?}: {why}")]
    Endpoint {
        /// The endpoint as given.
        endpoint: String,
        /// The problem with the endpoint.
        why: String,
    },
    /// QUIC needs a certificate authority to trust.
    #[error("QUIC needs the cluster's certificate authority")]
    NoAuthority,
}

/// Builds a client.
#[derive(Debug, Clone)]
pub struct Builder {
    endpoints: Vec<String>,
    protocol: Protocol,
    deadline: Duration,
    attempt: Duration,
    server_name: String,
    root_certificates: Vec<CertificateDer<'static>>,
    key: Option<String>,
    follows_leaders: bool,
}

impl Default for Builder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            protocol: Protocol::default(),
            deadline: Duration::from_secs(30),
            attempt: Duration::from_millis(DEADLINE_DEFAULT_MS),
            server_name: "localhost".to_owned(),
            root_certificates: Vec::new(),
            key: None,
            follows_leaders: true,
        }
    }
}

impl Builder {
    /// Sets the nodes, in order of preference. Any node can decide for any agent, or redirects
    /// to the nodes within the residency of the agent's home.
    pub fn endpoints<S: Into<String>>(mut self, endpoints: impl IntoIterator<Item = S>) -> Self {
        self.endpoints = endpoints.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the protocol: HTTP (the default) or QUIC.
    pub fn protocol(mut self, protocol: Protocol) -> Self {
        self.protocol = protocol;
        self
    }

    /// Sets the time limit of a call with its retries: 30 s by default, at most a minute.
    ///
    /// Once a call has run out of time at endpoints that are all down, later calls fail at once
    /// with `not-ready`, until an endpoint answers one of the probes.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline.min(Duration::from_millis(CLIENT_RETRY_MS_MAX));
        self
    }

    /// Sets the time limit of one attempt at one node: 5 s by default.
    pub fn attempt_deadline(mut self, attempt: Duration) -> Self {
        self.attempt = attempt.min(Duration::from_millis(DEADLINE_MAX_MS));
        self
    }

    /// Sets the trusted authorities for QUIC and `https://`. `server_name` is the name in the
    /// nodes' certificates, for QUIC.
    pub fn root_certificates(
        mut self,
        server_name: impl Into<String>,
        root_certificates: Vec<CertificateDer<'static>>,
    ) -> Self {
        self.server_name = server_name.into();
        self.root_certificates = root_certificates;
        self
    }

    /// Sets the key with which the client identifies itself: `nth_…`. A development cluster needs
    /// none on its own machine.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets whether an agent's actions go straight to the leader of its partition, if that is one
    /// of the endpoints. They do by default, which saves a hop.
    pub fn follow_leaders(mut self, follows_leaders: bool) -> Self {
        self.follows_leaders = follows_leaders;
        self
    }

    /// Builds the client. It connects on first use.
    pub fn build(self) -> Result<Client, BuildError> {
        if self.endpoints.is_empty() {
            return Err(BuildError::NoEndpoints);
        }
        if self.protocol == Protocol::Quic && self.root_certificates.is_empty() {
            return Err(BuildError::NoAuthority);
        }
        let servers = self.endpoints.iter().map(|endpoint| Ok((endpoint.clone(), self.server(endpoint)?)));
        let servers = servers.collect::<Result<Vec<_>, BuildError>>()?;
        let policy = Policy {
            overall: self.deadline,
            attempt: self.attempt,
            pause: Duration::from_millis(50),
            pause_max: Duration::from_secs(1),
            rest: Duration::from_secs(1),
            follows_leaders: self.follows_leaders,
        };
        Ok(Client { servers: ServerPool::new(servers, Box::new(move |endpoint| self.redirected(endpoint)), policy) })
    }

    /// Returns a client of a listener that a redirect names. `None` if it speaks another protocol,
    /// or would get the credential in clear text although an endpoint was configured with TLS.
    fn redirected(&self, endpoint: &str) -> Option<Box<dyn Transport>> {
        let needs_tls = self.endpoints.iter().any(|configured| configured.starts_with("https://"));
        match (self.protocol, endpoint.split_once("://")?) {
            (Protocol::Quic, ("quic", address)) => Some(self.quic(address)),
            (Protocol::Http, ("https", _)) => self.server(endpoint).ok(),
            (Protocol::Http, ("http", _)) if !needs_tls => self.server(endpoint).ok(),
            _ => None,
        }
    }

    fn quic(&self, address: &str) -> Box<dyn Transport> {
        Box::new(LazyQuic { address: address.to_owned(), options: self.clone(), server: OnceCell::new() })
    }

    fn server(&self, endpoint: &str) -> Result<Box<dyn Transport>, BuildError> {
        let refuse = |why: String| BuildError::Endpoint { endpoint: endpoint.to_owned(), why };
        match self.protocol {
            Protocol::Http => {
                let server = HttpTransport::new(endpoint, &self.root_certificates, self.key.as_deref());
                Ok(Box::new(server.map_err(|error| refuse(error.to_string()))?))
            }
            Protocol::Quic => {
                endpoint.parse::<SocketAddr>().map_err(|_| refuse("it is not a socket address".to_owned()))?;
                Ok(self.quic(endpoint))
            }
        }
    }
}

/// A client of a cluster. Share it behind an `Arc`.
pub struct Client {
    servers: ServerPool,
}

impl Client {
    /// Returns a builder.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Decides actions. Returns one answer for each, in order. Larger batches are cut and sent one
    /// part after the other, so that an agent's actions keep their order.
    ///
    /// Actions without a request id get a UUIDv7. A given id is kept. The cluster remembers it for
    /// an hour if it is a UUIDv7 or the action has `issued_at_ms`, otherwise for a minute.
    pub async fn decide(&self, actions: Vec<Action>) -> Vec<ItemAnswer> {
        let mut answers: Vec<Option<ItemAnswer>> = Vec::with_capacity(actions.len());
        let mut sound = Vec::with_capacity(actions.len());
        for action in actions.into_iter().map(identified) {
            match check(&action) {
                Ok(()) => {
                    sound.push(action);
                    answers.push(None);
                }
                Err(problem) => answers.push(Some(ItemAnswer { request_id: action.request_id, result: Err(problem) })),
            }
        }
        let mut decided = Vec::with_capacity(sound.len());
        for batch in cut(sound) {
            decided.extend(self.servers.decide(batch).await);
        }
        let mut decided = decided.into_iter();
        let merged = answers.into_iter().map(|answer| answer.or_else(|| decided.next()));
        merged.map(|answer| answer.expect("every sound action is answered")).collect()
    }

    /// Has the result of a call judged, and returns what the model may read: `result`, or a
    /// redacted copy. Both are JSON texts. `failed` is true if `result` is the call's error.
    ///
    /// # Errors
    /// A text for the model that says why the result is withheld, also if no node answers.
    pub async fn filter_result(&self, call: &Action, result: &str, failed: bool) -> Result<String, String> {
        let answers = self.decide(observations(&source_of(call, failed), Source::External, result)).await;
        readable(result, ruling_for_observation(&answers, true))
    }

    /// Settles a reservation: reports the actual usage, or that there was none. Repeating the call
    /// is safe, because the decision's id identifies the reservation. A repeat returns the first
    /// settlement, and a different outcome is refused.
    ///
    /// # Errors
    /// Coded problems such as `reservation-expired`, `reservation-conflict` and `no-reservation`.
    /// After `outcome-unknown`, repeat the same call.
    pub async fn settle(&self, decision: DecisionId, outcome: ActionOutcome) -> Result<Settlement, Problem> {
        self.servers.settle(decision, outcome.checked()?).await
    }
}

/// Adds a request id of the client's own, with its time.
fn identified(mut action: Action) -> Action {
    action.client_chosen = true;
    if action.request_id.is_empty() {
        action.request_id = Uuid::now_v7().to_string();
        action.issued_at_ms = 0;
    }
    if let Ok(id) = Uuid::try_parse(&action.request_id)
        && id.get_version_num() == 7
    {
        action.issued_at_ms = (id.as_u128() >> 80) as u64;
    }
    action
}

/// Refuses an action that every node would refuse, so that it does not spoil its batch.
fn check(action: &Action) -> Result<(), Problem> {
    action.check_bounds()?;
    for (what, text) in [("args", &action.args_json), ("context", &action.context_json)] {
        let is_object = text.trim_start().starts_with('{') && serde_json::from_str::<IgnoredAny>(text).is_ok();
        if !is_object {
            return Err(Problem::new(Code::MalformedRequest, format!("{what} is not a JSON object")));
        }
    }
    Ok(())
}

/// Cuts actions into batches within the bounds of every listener, in order.
fn cut(actions: Vec<Action>) -> Vec<Vec<Action>> {
    let mut batches: Vec<Vec<Action>> = Vec::new();
    let mut bytes = usize::MAX;
    for action in actions {
        let more = action.text_bytes() + ACTION_ENVELOPE_BYTES;
        match batches.last_mut() {
            Some(batch) if batch.len() < BATCH_ACTIONS_MAX && bytes + more <= BATCH_BYTES_MAX => {
                bytes += more;
                batch.push(action);
            }
            _ => {
                bytes = more;
                batches.push(vec![action]);
            }
        }
    }
    batches
}

/// A QUIC listener that connects on first use.
struct LazyQuic {
    /// `host:port`. Redirects name members by their hosts' names.
    address: String,
    options: Builder,
    server: OnceCell<QuicTransport>,
}

impl LazyQuic {
    async fn connected(&self, deadline: Duration) -> Result<&QuicTransport, ClientError> {
        let Builder { server_name, root_certificates, key, .. } = &self.options;
        let credential = || Credential { certificate: None, key: key.clone() };
        let dial = || async {
            let found = tokio::net::lookup_host(&self.address).await.ok().and_then(|mut found| found.next());
            let address = found.ok_or_else(|| ClientError::NotSent(format!("{} has no address", self.address)))?;
            QuicTransport::connect_as(address, server_name, root_certificates.clone(), credential()).await
        };
        let server = tokio::time::timeout(deadline, self.server.get_or_try_init(dial)).await;
        server.map_err(|_| ClientError::NotSent("no connection inside the deadline".to_owned()))?
    }
}

impl Transport for LazyQuic {
    fn decide(&self, actions: Vec<Action>, deadline: Duration) -> Attempt<'_> {
        Box::pin(async move { self.connected(deadline).await?.decided(actions, deadline).await })
    }

    fn settle(&self, decision: DecisionId, outcome: ActionOutcome, deadline: Duration) -> SettleAttempt<'_> {
        Box::pin(async move { self.connected(deadline).await?.settle(decision, outcome, deadline).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn action(request_id: &str, args_json: String) -> Action {
        let line = r#"{"tenant":"t","agent_id":"a","kind":"message","name":"n"}"#;
        let action = crate::action::from_line(line).expect("a line");
        Action { request_id: request_id.to_owned(), args_json, ..action }
    }

    #[test]
    fn actions_get_ids_of_their_own_and_given_ones_are_kept() {
        let made = identified(action("", "{}".into()));
        assert!(made.client_chosen && check(&made).is_ok());
        assert_ne!(made.request_id, identified(action("", "{}".into())).request_id);
        let kept = identified(action("017f22e2-79b0-7cc3-98c4-dc0c0c07398f", "{}".into()));
        assert_eq!(
            (kept.request_id.as_str(), kept.issued_at_ms),
            ("017f22e2-79b0-7cc3-98c4-dc0c0c07398f", 1_645_557_742_000)
        );
        let undated = identified(action("order-17", "{}".into()));
        assert!(undated.issued_at_ms == 0 && check(&undated).is_ok());
    }

    #[test]
    fn what_is_no_object_is_refused_here() {
        for args in ["", "[]", "{", "{}x"] {
            assert!(check(&identified(action("", args.into()))).is_err(), "{args}");
        }
    }

    #[test]
    fn batches_stay_within_bounds_and_in_order() {
        let large = format!("{{\"t\":\"{}\"}}", "x".repeat(60_000));
        let actions: Vec<Action> = (0..2_500)
            .map(|number| Action {
                name: number.to_string(),
                ..action("i", if number % 700 == 3 { large.clone() } else { "{}".into() })
            })
            .collect();
        let batches = cut(actions);
        assert!(batches.iter().all(|batch| batch.len() <= BATCH_ACTIONS_MAX));
        let bytes =
            |batch: &Vec<Action>| batch.iter().map(|action| action.text_bytes() + ACTION_ENVELOPE_BYTES).sum::<usize>();
        assert!(batches.iter().all(|batch| bytes(batch) <= BATCH_BYTES_MAX));
        let names: Vec<String> = batches.into_iter().flatten().map(|action| action.name).collect();
        assert_eq!(names, (0..2_500).map(|number| number.to_string()).collect::<Vec<_>>());
        assert!(cut(Vec::new()).is_empty());
    }

    #[test]
    fn a_redirect_is_followed_in_the_same_protocol_and_never_into_clear_text() {
        let followed = |builder: Builder| ["http://b:1", "quic://b:2"].map(|to| builder.redirected(to).is_some());
        assert_eq!(followed(Client::builder().endpoints(["http://a:1"])), [true, false]);
        assert_eq!(followed(Client::builder().endpoints(["http://a:1", "https://a:2"])), [false, false]);
        assert_eq!(followed(Client::builder().endpoints(["127.0.0.1:1"]).protocol(Protocol::Quic)), [false, true]);
    }

    #[test]
    fn a_client_needs_endpoints_that_fit_its_protocol() {
        assert!(matches!(Client::builder().build(), Err(BuildError::NoEndpoints)));
        let https = Client::builder().endpoints(["https://localhost:1"]).build();
        assert!(matches!(https, Err(BuildError::Endpoint { .. })));
        let quic = || Client::builder().protocol(Protocol::Quic).endpoints(["localhost"]);
        assert!(matches!(quic().build(), Err(BuildError::NoAuthority)));
        let trusting = quic().root_certificates("localhost", vec![CertificateDer::from(vec![0])]);
        assert!(matches!(trusting.build(), Err(BuildError::Endpoint { .. })));
    }
}
