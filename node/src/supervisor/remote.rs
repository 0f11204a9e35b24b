//! Makes this node's task supervisor an actor of ractor_cluster, and reaches those of other nodes.
//!
//! Each task supervisor is the only member of a process group with its node's name. It is present
//! for others as long as their tunnel to its node is open.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use ractor::rpc::CallResult;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, pg};
use ractor_cluster::{BoxRead, BoxWrite, ClusterBidiStream, NodeServer, NodeServerMessage, RactorClusterMessage};
use tokio::io::DuplexStream;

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
        pg::join(name(self.0.shared.options.node), vec![myself.get_cell()]);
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

/// Runs the actor until the node stops. The node goes on without one that does not start.
pub async fn run(supervisor: TaskSupervisor, tunnels: Arc<Tunnels>) {
    let server = match start(&supervisor).await {
        Ok(server) => server,
        Err(error) => return tracing::error!(%error, "the task supervisor answers for this node only"),
    };
    let opened = move |stream, is_server| {
        let _ =
            server.cast(NodeServerMessage::ConnectionOpenedExternal { stream: Box::new(Stream(stream)), is_server });
    };
    tunnels.keep(supervisor.0, Box::new(opened)).await;
}

async fn start(supervisor: &TaskSupervisor) -> anyhow::Result<ActorRef<NodeServerMessage>> {
    let shared = &supervisor.0.shared;
    // The cookie protects nothing. Certificates and membership guard the tunnels.
    let (cookie, own) = (hex::encode(shared.keyring.cluster_id), name(shared.options.node));
    let server = NodeServer::new(0, cookie, own.clone(), own.clone(), None, None);
    let server = server.with_listen_addr(Ipv4Addr::LOCALHOST.into()).with_max_inbound_frame_size(MESSAGE_BYTES_MAX);
    let (server, _) = Actor::spawn(None, server, ()).await?;
    // The server always opens a port for plain TCP. Its listener ends before our actor starts.
    for listener in server.get_children() {
        listener.unlink(server.get_cell());
        listener.kill_and_wait(None).await.map_err(|error| anyhow::anyhow!("closing the TCP port: {error}"))?;
    }
    let (actor, _) = Actor::spawn_linked(None, supervisor.clone(), (), server.get_cell()).await?;
    let ended = server.clone();
    shared.world.scope.on_kill(move || {
        pg::leave(own, vec![actor.get_cell()]);
        ended.kill();
    });
    Ok(server)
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
