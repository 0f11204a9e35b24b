//! Makes this node's task supervisor an actor of ractor_cluster, and reaches those of other nodes.
//!
//! Each task supervisor is the only member of a process group with its node's name. It is present
//! for others as long as their tunnel to its node is open.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use ractor::rpc::CallResult;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, RpcReplyPort, pg};
use ractor_cluster::{BoxRead, BoxWrite, ClusterBidiStream, NodeServer, NodeServerMessage, RactorClusterMessage};
use tokio::io::DuplexStream;

use nethical_cluster::runtime::tasks::Kind;
use nethical_protocol::ids::NodeId;

use super::tunnel::Tunnels;
use super::{Reply, Request, TaskSupervisor};

/// Time limit for another task supervisor.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum bytes of a message between task supervisors.
const MESSAGE_BYTES_MAX: u64 = 64 * 1024;

/// A [`Request`] and the way back for its [`Reply`]. Both are JSON, because the decoders of
/// ractor_cluster may panic.
#[derive(RactorClusterMessage)]
pub enum Message {
    #[rpc]
    Ask(Vec<u8>, RpcReplyPort<Vec<u8>>),
}

impl Actor for TaskSupervisor {
    type Msg = Message;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<Message>, (): ()) -> Result<(), ActorProcessingErr> {
        pg::join(name(self.0.options.node), vec![myself.get_cell()]);
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<Message>,
        Message::Ask(request, back): Message,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        let request = serde_json::from_slice(&request).map_err(|error| format!("unknown request: {error}"));
        let reply: Reply = request.and_then(|request| self.answer(request));
        let _ = back.send(serde_json::to_vec(&reply)?);
        Ok(())
    }
}

fn name(node: NodeId) -> String {
    format!("supervisor-{node}")
}

/// Runs ractor_cluster as a supervised background task of the node.
pub fn spawn(supervisor: TaskSupervisor, tunnels: Arc<Tunnels>) {
    let supervision = supervisor.0.clone();
    let task = (supervision.options.node, "ractor-cluster", Kind::Talks);
    let env = &supervision.env;
    let start = move || run(supervisor.clone(), tunnels.clone()).boxed();
    supervision.tasks.spawn(task, (env.scope.clone(), env.clock.clone()), start);
}

/// Kills an actor and its children when it is dropped.
struct KillOnDrop(ActorCell);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill();
    }
}

/// Runs the server of ractor_cluster with this node's actor. Fails when either has stopped.
async fn run(supervisor: TaskSupervisor, tunnels: Arc<Tunnels>) -> Result<(), ActorProcessingErr> {
    let supervision = supervisor.0.clone();
    // The cookie protects nothing. Certificates and membership guard the tunnels.
    let cookie = hex::encode(supervision.keyring.id);
    let own = name(supervision.options.node);
    let server = NodeServer::new(0, cookie, own.clone(), own, None, None);
    let server = server.with_listen_addr(Ipv4Addr::LOCALHOST.into()).with_max_inbound_frame_size(MESSAGE_BYTES_MAX);
    let (server, _) = Actor::spawn(None, server, ()).await?;
    let _server = KillOnDrop(server.get_cell());
    // The server always opens a port for plain TCP. Its listener ends before our actor starts.
    for listener in server.get_children() {
        listener.unlink(server.get_cell());
        listener.kill_and_wait(None).await.map_err(|error| format!("closing the TCP port: {error}"))?;
    }
    // The actor is a child of the server, so it also ends when the server does.
    let (_, running) = Actor::spawn_linked(None, supervisor, (), server.get_cell()).await?;
    let opened = move |stream, is_server| {
        let _ =
            server.cast(NodeServerMessage::ConnectionOpenedExternal { stream: Box::new(Stream(stream)), is_server });
    };
    tokio::select! {
        () = tunnels.maintain(supervision, Arc::new(opened)) => {}
        _ = running => {}
    }
    Err("an actor of ractor_cluster has stopped".into())
}

/// Asks the task supervisor of another node.
pub(super) async fn ask(node: NodeId, request: &Request) -> Reply {
    let supervisor = pg::get_members(&name(node)).into_iter().max_by_key(|cell| cell.get_id().node());
    let supervisor: ActorRef<Message> =
        supervisor.ok_or_else(|| format!("the task supervisor of node {node} is not present"))?.into();
    let request = serde_json::to_vec(request).map_err(|error| error.to_string())?;
    match supervisor.call(|back| Message::Ask(request, back), Some(CALL_TIMEOUT)).await {
        Ok(CallResult::Success(reply)) => {
            serde_json::from_slice(&reply).map_err(|error| format!("node {node}: {error}"))?
        }
        _ => Err(format!("the task supervisor of node {node} has not answered; it may have got the request")),
    }
}

struct Stream(DuplexStream);

impl ClusterBidiStream for Stream {
    fn split(self: Box<Self>) -> (BoxRead, BoxWrite) {
        let (read, write) = tokio::io::split(self.0);
        (Box::new(read), Box::new(write))
    }
}
