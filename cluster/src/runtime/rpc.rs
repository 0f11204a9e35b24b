//! RPC between nodes: the client, and the table of handlers.
//!
//! A feature declares its requests with `rpcs!`, which also adds them to the [`RpcHandlers`].

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};

use nethical_env::{Env, Lane, TransportError};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};

use crate::runtime::message::Message;
use crate::runtime::options::Options;
use crate::runtime::topology::TopologyWatch;

/// Time limit for an RPC on behalf of a caller.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends requests to nodes.
pub struct Rpc {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    /// Handles the requests to this node itself. Weak, because features hold the client.
    pub(crate) handlers: OnceLock<Weak<RpcHandlers>>,
}

/// Whose data a request or its response has. That decides which nodes may send it (SPEC G8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataScope<'a> {
    /// Only what every node may know: rules, the topology, checkpoints, hashes and counts.
    Global,
    /// Actions, records, keys or the state of agents of this partition.
    Partition(GroupId),
    /// The name or state of this agent.
    Agent { tenant: &'a str, agent: &'a str },
}

/// A request that every node handles.
pub trait RpcRequest: Message + Clone + Sync + 'static {
    /// Message kind. Never changes and is never used again.
    const KIND: u16;
    /// Lane on which the question is sent.
    const LANE: Lane = Lane::Control;
    /// Type of the response. An `Option` can be missing, which is sent as no bytes.
    type Response: Message;
    /// The feature that handles the request.
    type Feature: Send + Sync + 'static;

    /// Whose data the request or its response has.
    fn carries(&self) -> DataScope<'_> {
        DataScope::Global
    }

    /// Handles the request on this node. `from` is its sender.
    fn respond(self, feature: Arc<Self::Feature>, from: NodeId) -> impl Future<Output = Self::Response> + Send;
}

/// Declares the RPCs of a feature, and defines `register_rpcs`, which adds them to the table.
///
/// The first line names the feature, and the functions for kinds that it decodes itself. Each other
/// line is `kind [on Lane]: Request => Response`. The request's own method `handle` handles it.
///
/// A request that is not [`DataScope::Global`] must say so: `, carries |request| Partition(…)`.
macro_rules! rpcs {
    (
        $feature:ty $(, $raw_kind:ident => $raw_handler:ident)*;
        $($kind:literal $(on $lane:ident)?: $request:ty => $response:ty $(, carries |$own:ident| $carries:expr)?;)+
    ) => {
        $(impl $crate::runtime::rpc::RpcRequest for $request {
            const KIND: u16 = $kind;
            $(const LANE: nethical_env::Lane = nethical_env::Lane::$lane;)?
            type Response = $response;
            type Feature = $feature;

            $(fn carries(&self) -> $crate::runtime::rpc::DataScope<'_> {
                use $crate::runtime::rpc::DataScope::*;
                let $own = self;
                $carries
            })?

            async fn respond(self, feature: std::sync::Arc<$feature>, from: nethical_protocol::ids::NodeId) -> $response {
                self.handle(feature, from).await
            }
        })+

        /// Registers the handlers of this feature's requests from nodes.
        pub fn register_rpcs(feature: &std::sync::Arc<$feature>, handlers: &mut $crate::runtime::rpc::RpcHandlers) {
            $(handlers.add::<$request>(feature);)+
            $(handlers.add_raw($raw_kind, feature, $raw_handler);)*
        }
    };
}
pub(crate) use rpcs;

/// A response that only the leader of a group can give.
pub type LeaderResponse<T> = Result<T, LeaderError>;

/// Why a request to a group's leader has no result.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum LeaderError {
    /// The receiver cannot answer as leader, so the sender asks again. Names the node to ask, if
    /// known.
    NotLeader(Option<u64>),
    /// The request failed, and the sender does not ask again.
    Problem(Problem),
}

/// Converts the error of `local_leader` and `confirmed_local_leader`, which names the node to ask.
impl From<Option<u64>> for LeaderError {
    fn from(hint: Option<u64>) -> Self {
        Self::NotLeader(hint)
    }
}

/// The problem `not-leader` makes the sender ask again.
impl From<Problem> for LeaderError {
    fn from(problem: Problem) -> Self {
        if problem.code == Code::NotLeader { Self::NotLeader(None) } else { Self::Problem(problem) }
    }
}

/// The feature that handles a request on this node. `None` once the node has been dropped.
fn local_feature<Q: RpcRequest>(handlers: &OnceLock<Weak<RpcHandlers>>) -> Option<Arc<Q::Feature>> {
    let feature = handlers.get()?.upgrade()?.features.get(&Q::KIND).cloned();
    feature.expect("every request has a handler").downcast().ok()
}

/// The encoded response, once it is ready. `None` if the request is invalid or has no response.
pub type PendingResponse = Option<BoxFuture<'static, Bytes>>;

type RawHandler = Box<dyn Fn(NodeId, &[u8]) -> PendingResponse + Send + Sync>;

/// Says if a node may be answered a request with this data.
type Guard = Arc<dyn Fn(NodeId, DataScope<'_>) -> bool + Send + Sync>;

/// The handler of each kind of request.
pub struct RpcHandlers {
    guard: Guard,
    by_kind: BTreeMap<u16, RawHandler>,
    features: BTreeMap<u16, Arc<dyn Any + Send + Sync>>,
}

impl RpcHandlers {
    /// Creates an empty table. A request that `admits` refuses for its sender gets no answer.
    pub fn new(admits: impl Fn(NodeId, DataScope<'_>) -> bool + Send + Sync + 'static) -> Self {
        Self { guard: Arc::new(admits), by_kind: BTreeMap::new(), features: BTreeMap::new() }
    }

    /// Lets a feature handle a request.
    pub fn add<Q: RpcRequest>(&mut self, feature: &Arc<Q::Feature>) {
        self.features.insert(Q::KIND, feature.clone());
        let admits = self.guard.clone();
        self.add_raw(Q::KIND, feature, move |feature, from, body| {
            let request = Q::from_bytes(body).ok().filter(|request| admits(from, request.carries()))?;
            let response = request.respond(feature.clone(), from);
            Some(async move { response.await.to_bytes() }.boxed())
        });
    }

    /// Lets a feature handle a kind of request that it decodes itself. It must check the residency
    /// of what it carries itself too.
    ///
    /// # Panics
    /// If the kind has a handler already.
    pub fn add_raw<F: Send + Sync + 'static>(
        &mut self,
        kind: u16,
        feature: &Arc<F>,
        handler: impl Fn(&Arc<F>, NodeId, &[u8]) -> PendingResponse + Send + Sync + 'static,
    ) {
        let feature = feature.clone();
        let handler: RawHandler = Box::new(move |from, body| handler(&feature, from, body));
        assert!(self.by_kind.insert(kind, handler).is_none(), "two requests have the kind {kind}");
    }

    /// Begins to handle a request from another node.
    pub fn dispatch(&self, from: NodeId, kind: u16, body: &[u8]) -> PendingResponse {
        self.by_kind.get(&kind)?(from, body)
    }
}

impl Rpc {
    /// Sends a question to another node, before this function returns. The answer is `None` if it
    /// cannot be decoded.
    pub fn call<Q: RpcRequest>(
        &self,
        node: NodeId,
        request: &Q,
        timeout: Duration,
    ) -> impl Future<Output = Result<Option<Q::Response>, TransportError>> + Send + use<Q> {
        let answer = self.env.transport.call(node, Q::LANE, Q::KIND, request.to_bytes(), timeout);
        async move { Ok(Q::Response::from_bytes(&answer.await?).ok()) }
    }

    /// Asks any node. This node answers without the transport.
    pub async fn call_any<Q: RpcRequest>(&self, node: NodeId, request: &Q, timeout: Duration) -> Option<Q::Response> {
        match node == self.options.node {
            true => Some(request.clone().respond(local_feature::<Q>(&self.handlers)?, node).boxed().await),
            false => self.call(node, request, timeout).await.ok().flatten(),
        }
    }

    /// Asks all nodes of the cluster. This node's answer comes first.
    pub async fn call_all<Q: RpcRequest>(&self, request: &Q, timeout: Duration) -> Vec<(NodeId, Option<Q::Response>)> {
        let own = self.options.node;
        let mut answers = vec![(own, self.call_any(own, request, timeout).await)];
        let asked = self
            .topology
            .peers()
            .into_iter()
            .map(|peer| async move { (peer, self.call_any(peer, request, timeout).await) });
        answers.extend(join_all(asked).await);
        answers
    }

    /// Asks all nodes. Returns the answers by node id, and the nodes that gave none.
    pub async fn gather<Q: RpcRequest>(
        &self,
        request: &Q,
        timeout: Duration,
    ) -> (BTreeMap<u64, Q::Response>, Vec<u64>) {
        let mut answers = BTreeMap::new();
        let mut awaiting = Vec::new();
        for (node, answer) in self.call_all(request, timeout).await {
            if let Some(answer) = answer {
                answers.insert(node.0, answer);
            } else {
                awaiting.push(node.0);
            }
        }
        awaiting.sort_unstable();
        (answers, awaiting)
    }
}

/// Defines the responses of leaders, each as `Name = Value;`. No two may have the same value type.
macro_rules! leader_responses {
    ($($(#[$doc:meta])* $name:ident = $value:ty;)*) => {$(
        $(#[$doc])*
        pub type $name = $crate::runtime::rpc::LeaderResponse<$value>;

        $crate::runtime::message::encoded!($name);
    )*};
}
pub(crate) use leader_responses;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::message::message;

    message! {
        /// Asks for itself.
        struct EchoV1 {
            /// Its partition.
            pub group: GroupId,
        }
    }

    impl EchoV1 {
        async fn handle(self, _: Arc<()>, _: NodeId) -> Self {
            self
        }
    }

    rpcs! {
        ();
        1: EchoV1 => EchoV1, carries |request| Partition(request.group);
    }

    #[test]
    fn a_request_is_answered_only_if_its_sender_may_have_what_it_carries() {
        let mut handlers = RpcHandlers::new(|from, carries| from.0 == 1 || carries != DataScope::Partition(GroupId(7)));
        register_rpcs(&Arc::new(()), &mut handlers);
        let is_answered =
            |(from, group)| handlers.dispatch(NodeId(from), 1, &EchoV1 { group: GroupId(group) }.to_bytes()).is_some();
        assert_eq!([(1, 7), (2, 7), (2, 8)].map(is_answered), [true, false, true]);
    }
}
