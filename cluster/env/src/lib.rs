//! Interfaces through which the cluster reaches time, randomness, network, disk and tasks.
//!
//! Production implements them in `cluster/os/`. The simulator implements the same traits in a
//! fake world. Cluster code must not bypass them: clippy's disallowed methods refuse
//! `Instant::now`, `SystemTime::now`, `tokio::spawn`, `std::fs` and similar calls everywhere else.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

use nethical_protocol::ids::NodeId;
use nethical_protocol::probe::{self, Point};

pub mod clock;
pub mod courier;
pub mod rate_limit;
pub mod sandbox;
pub mod scope;

pub use clock::RealClock;
pub use scope::Scope;

/// Everything that a node may access. Cheap to clone.
#[derive(Clone)]
pub struct Env {
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Tasks and random numbers of this node. Ends with the node.
    pub scope: Scope,
    /// The other nodes.
    pub transport: Arc<dyn Transport>,
    /// Services outside the cluster.
    pub http: Arc<dyn HttpClient>,
    /// The receivers of notifications.
    pub courier: Arc<dyn courier::NotificationSender>,
    /// This node's data directory.
    pub disk: Arc<dyn Disk>,
    /// Sealed file with this node's first keys. It is stored apart from the data.
    pub keyring: Arc<dyn KeyringFile>,
    /// Local map that can be rebuilt at any time.
    pub kv: Arc<dyn Kv>,
    /// Presence of the other nodes.
    pub directory: Arc<dyn Directory>,
    /// Runs long computations.
    pub blocking_pool: Arc<dyn BlockingPool>,
    /// Evaluates actions with long texts. It is a pool of its own, so that a verdict never waits
    /// for maintenance.
    pub evaluation_pool: Arc<dyn BlockingPool>,
    /// Validates untrusted policy bundles.
    pub policy_sandbox: Arc<dyn sandbox::Sandbox>,
    /// The object stores of the cluster's backup, if it has one.
    pub backup: Option<BackupStores>,
}

/// The object stores of a backup.
#[derive(Clone)]
pub struct BackupStores {
    /// Has the control group, and all homes without a store of their own.
    pub main: Arc<dyn ObjectStorage>,
    /// Has the key-encryption keys. Without it, they are in the stores of their partitions.
    pub keys: Option<Arc<dyn ObjectStorage>>,
    /// Stores of single homes, by the home's name.
    pub homes: BTreeMap<String, Arc<dyn ObjectStorage>>,
}

/// Time. `now` never goes back; `wall` may jump either way.
pub trait Clock: Send + Sync {
    /// Monotonic time since an arbitrary start.
    fn now(&self) -> Duration;
    /// Nanoseconds since 1970 by this node's wall clock.
    fn wall_ns(&self) -> u64;
    /// Completes after `wait` of monotonic time.
    fn sleep(&self, wait: Duration) -> BoxFuture<'static, ()>;

    /// Time until the next multiple of `period`: more than an eighth of it, and at most nine
    /// eighths. Periodic tasks that wait this long wake an idle node together (timer coalescing).
    fn until_tick(&self, period: Duration) -> Duration {
        let past_ns = (self.now() + period / 8).as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
        period + period / 8 - Duration::from_nanos(past_ns as u64)
    }

    /// Completes after [`Clock::until_tick`].
    fn tick(&self, period: Duration) -> BoxFuture<'static, ()> {
        self.sleep(self.until_tick(period))
    }
}

/// Waits for `work` for at most `wait`. Returns `None` if the time runs out first.
pub async fn timeout<T>(clock: &dyn Clock, wait: Duration, work: impl Future<Output = T>) -> Option<T> {
    let sleep = clock.sleep(wait);
    tokio::pin!(work);
    tokio::select! {
        biased;
        value = &mut work => Some(value),
        () = sleep => None,
    }
}

/// Marks a named place in the code. A simulator may delay this node there or cut its power. Does
/// nothing in production.
pub async fn pass(clock: &dyn Clock, place: &'static str) {
    match probe::point(place) {
        Point::Go => {}
        Point::Wait(wait_ms) => clock.sleep(Duration::from_millis(wait_ms)).await,
        Point::Stop => std::future::pending().await,
    }
}

/// Classes of traffic between two nodes. Each has its own stream, so a snapshot never delays a
/// heartbeat.
///
/// The discriminants are numbers on the wire, and never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Votes, heartbeats, clock probes.
    Pulse = 0,
    /// Log replication.
    Log = 1,
    /// Control facts, holds, administration.
    Control = 2,
    /// Forwarded decisions.
    Decide = 3,
    /// Snapshots and segment copies.
    Bulk = 4,
}

impl Lane {
    /// All lanes, indexed by their numbers.
    pub const ALL: [Lane; 5] = [Lane::Pulse, Lane::Log, Lane::Control, Lane::Decide, Lane::Bulk];
}

/// Reasons for a call without an answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The call was never sent. The other node did not act on it.
    #[error("not sent to node {to}: {why}")]
    NotSent {
        /// The node called.
        to: NodeId,
        /// Reason for not sending it.
        why: String,
    },
    /// The call was sent, but no answer came. The other node may have acted on it.
    #[error("no answer from node {to}: {why}")]
    Lost {
        /// The node called.
        to: NodeId,
        /// Reason for ending the wait.
        why: String,
    },
}

/// Calls to other nodes.
pub trait Transport: Send + Sync {
    /// Sends `body` and returns the answer. The call is queued before this function returns. The
    /// queue is bounded; a full one answers [`TransportError::NotSent`]. Calls on one lane to one
    /// node arrive in the order in which they were made.
    fn call(
        &self,
        to: NodeId,
        lane: Lane,
        kind: u16,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Hands incoming calls to `service` from now on. Called once, before the node starts its
    /// groups.
    fn serve(&self, service: Arc<dyn Service>);

    /// Replaces the table of members with their addresses (`host:port`), which are looked up again
    /// for each new connection. Nodes outside of it are neither called nor heard: a removed one is
    /// cut off at once. A member with an empty address is heard, but cannot be called yet. This
    /// node's own entry is ignored.
    fn set_members(&self, members: &BTreeMap<NodeId, String>);

    /// Binds this node to its cluster; later calls of this function change nothing. A call between
    /// nodes that are bound to different clusters is never delivered. If only one of the two is
    /// bound, it goes to [`Service::handle_unbound`].
    fn set_cluster_id(&self, cluster_id: [u8; 32]);
}

/// Answers calls from other nodes.
pub trait Service: Send + Sync {
    /// Takes one call. Calls on one lane from one peer come in order of arrival. Work that must
    /// keep this order happens before the function returns; the rest happens inside the future.
    /// Never panics, whatever the bytes.
    fn handle(&self, from: NodeId, lane: Lane, kind: u16, body: Bytes) -> BoxFuture<'static, Bytes>;

    /// Like [`Service::handle`], if only one of the two nodes knows the id of its cluster. They may
    /// then belong to different ones. The default ignores the call, and gives an empty answer.
    fn handle_unbound(&self, _from: NodeId, _lane: Lane, _kind: u16, _body: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(std::future::ready(Bytes::new()))
    }
}

/// Answer of a service outside the cluster. Untrusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpResponse {
    /// HTTP status.
    pub status: u16,
    /// The body, bounded by [`HTTP_RESPONSE_BYTES_MAX`].
    pub body: Bytes,
}

/// Maximum bytes read of an outside answer.
pub const HTTP_RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// Services outside the cluster, such as witnesses and issuers of tokens.
pub trait HttpClient: Send + Sync {
    /// Reads a resource of a service that this machine trusts. Returns the reason if there is no
    /// answer within `deadline`.
    fn get(&self, url: &str, deadline: Duration) -> BoxFuture<'static, Result<HttpResponse, String>>;
    /// Posts a text and returns the answer. Returns the reason if there is none within `deadline`;
    /// the text may have arrived all the same.
    fn post(&self, url: &str, body: Bytes, deadline: Duration) -> BoxFuture<'static, Result<HttpResponse, String>>;
}

/// A node's data directory. Paths are relative to it and use `/`.
pub trait Disk: Send + Sync {
    /// Opens a file for reading and writing. Creates it if `create` is set. The name of a created
    /// file is durable only after [`Disk::sync_dir`].
    fn open(&self, path: &str, create: bool) -> BoxFuture<'static, io::Result<Arc<dyn File>>>;
    /// Names of the files (not directories) in a directory, sorted. Empty if the directory does not
    /// exist.
    fn list(&self, dir: &str) -> BoxFuture<'static, io::Result<Vec<String>>>;
    /// Makes a directory and its parents, durably.
    fn create_dir(&self, dir: &str) -> BoxFuture<'static, io::Result<()>>;
    /// Renames a file and replaces any file at `to`. Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &str, to: &str) -> BoxFuture<'static, io::Result<()>>;
    /// Removes a file. Durable after [`Disk::sync_dir`].
    fn remove(&self, path: &str) -> BoxFuture<'static, io::Result<()>>;
    /// Makes creations, renames and removals in a directory durable.
    fn sync_dir(&self, dir: &str) -> BoxFuture<'static, io::Result<()>>;
}

/// An open file. Positions are absolute; there is no cursor.
#[allow(clippy::len_without_is_empty, reason = "a length in bytes that is asked of the disk, not a collection")]
pub trait File: Send + Sync {
    /// Length in bytes.
    fn len(&self) -> BoxFuture<'static, io::Result<u64>>;
    /// Reads up to `length` bytes at `at`. Returns fewer only at the end of the file.
    fn read_at(&self, at: u64, length: usize) -> BoxFuture<'static, io::Result<Bytes>>;
    /// Writes all of `data` at `at`, extending the file where needed. Not durable yet.
    fn write_at(&self, at: u64, data: Bytes) -> BoxFuture<'static, io::Result<()>>;
    /// Makes all earlier writes durable (data and length).
    fn sync(&self) -> BoxFuture<'static, io::Result<()>>;
    /// Syncs and drops cached pages, so that the next read shows what would survive a power loss.
    /// After a failed sync, a page cache still shows data that never reached the disk, and marks it
    /// clean.
    fn settle(&self) -> BoxFuture<'static, io::Result<()>> {
        self.sync()
    }
    /// [`File::write_at`], then [`File::sync`], in one call.
    fn write_and_sync(&self, at: u64, data: Bytes) -> BoxFuture<'static, io::Result<()>>;
    /// Writes zeros to the first `length` bytes and syncs them. Small writes to that range then
    /// need no new blocks.
    fn fill_with_zeros(&self, length: u64) -> BoxFuture<'_, io::Result<()>> {
        const PIECE_BYTES: u64 = 1024 * 1024;
        Box::pin(async move {
            let zeros = Bytes::from(vec![0; PIECE_BYTES.min(length) as usize]);
            for at in (0..length).step_by(PIECE_BYTES as usize) {
                self.write_at(at, zeros.slice(..PIECE_BYTES.min(length - at) as usize)).await?;
            }
            self.sync().await
        })
    }
    /// Cuts or extends (with zeros) to `length`.
    fn set_len(&self, length: u64) -> BoxFuture<'static, io::Result<()>>;
}

/// The keyring's file.
pub trait KeyringFile: Send + Sync {
    /// Rewrites the file with this seed of the node's own first key, or without one. On return the
    /// new file is durable and the old one is overwritten. After a crash at any point, one of the
    /// two is intact.
    fn set_cosigning_seed(&self, seed: Option<[u8; 32]>) -> BoxFuture<'static, io::Result<()>>;
    /// Rewrites the file with the id of the node's cluster, equally safely.
    fn set_cluster_id(&self, cluster_id: [u8; 32]) -> BoxFuture<'static, io::Result<()>>;
}

/// Runs work that would occupy a core for too long, such as compressing tens of megabytes.
pub trait BlockingPool: Send + Sync {
    /// Runs the work beside the node's other tasks.
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()>;
}

/// Runs the work at once, in the caller. For environments in which computing takes no time.
pub struct InlinePool;

impl BlockingPool for InlinePool {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        work();
        Box::pin(std::future::ready(()))
    }
}

/// Runs long work and returns its result. Returns `None` if the work ended without one.
pub async fn run_blocking<T: Send + 'static>(
    blocking_pool: &dyn BlockingPool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, came) = tokio::sync::oneshot::channel();
    blocking_pool.run(Box::new(move || drop(done.send(work())))).await;
    came.await.ok()
}

/// Runs long work in a caller that cannot await it. On a multi-threaded runtime, another thread takes
/// over the tasks of the calling worker. Prefer [`run_blocking`], which bounds concurrency.
pub fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    use tokio::runtime::{Handle, RuntimeFlavor};

    if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Reasons for a failed call to the object store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// The store answers, but has no object of that name.
    #[error("the object store has no such object")]
    Missing,
    /// The store does not answer, or refuses. A change may or may not have happened.
    #[error("the object store: {0}")]
    Unavailable(String),
}

/// One object in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectInfo {
    /// Full name, directories included.
    pub name: String,
    /// Length in bytes.
    pub bytes: u64,
}

/// An object store shared by all nodes of a cluster. Objects never change, and all but the one that
/// names the owner are named by their content. Callers do not trust the bytes they get back. Every
/// implementation bounds the time and the size of each call.
pub trait ObjectStorage: Send + Sync {
    /// Stores an object. Durable on return. Replaces an object of the same name atomically.
    fn put(&self, name: &str, bytes: Bytes) -> BoxFuture<'static, Result<(), ObjectError>>;
    /// Reads a range of an object. Returns fewer bytes only at the end of the object.
    fn get(&self, name: &str, range: Range<u64>) -> BoxFuture<'static, Result<Bytes, ObjectError>>;
    /// All objects in a directory and its subdirectories, sorted by name.
    fn list(&self, directory: &str) -> BoxFuture<'static, Result<Vec<ObjectInfo>, ObjectError>>;
    /// Removes an object. Removing a missing object is not an error.
    fn remove(&self, name: &str) -> BoxFuture<'static, Result<(), ObjectError>>;
}

/// A local map that may be deleted at any time and is rebuilt at start. Durable state must not
/// depend on it.
pub trait Kv: Send + Sync {
    /// The value of a key.
    fn get(&self, key: &[u8]) -> Option<Vec<u8>>;
    /// Sets a key.
    fn put(&self, key: &[u8], value: &[u8]);
    /// Removes a key.
    fn remove(&self, key: &[u8]);
    /// Up to `limit` pairs whose key starts with `prefix` and is greater than `after`, in order.
    fn scan(&self, prefix: &[u8], after: &[u8], limit: usize) -> Vec<(Vec<u8>, Vec<u8>)>;
}

/// Presence of other nodes, for status and administration. Advisory only: nothing that must be safe
/// depends on it.
pub trait Directory: Send + Sync {
    /// Nodes heard from recently, sorted, this one included.
    fn present(&self) -> Vec<NodeId>;
    /// Other nodes heard from since the start, with the time since then.
    fn silence(&self) -> BTreeMap<NodeId, Duration>;
    /// Records that a node was heard from.
    fn record_contact(&self, node: NodeId, now: Duration);
}

/// Reads a whole file.
pub async fn read_all(disk: &dyn Disk, path: &str) -> io::Result<Bytes> {
    let file = disk.open(path, false).await?;
    let length = file.len().await?;
    file.read_at(0, length as usize).await
}

/// Makes the names in a directory durable, if it exists. A start calls this before it believes
/// them: a process that was killed before its [`Disk::sync_dir`] leaves names that the next power
/// loss takes back.
pub async fn sync_dir_if_exists(disk: &dyn Disk, dir: &str) -> io::Result<()> {
    match disk.sync_dir(dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Replaces a file atomically: after a crash, either the old or the new bytes are there in full.
/// Writes a second file, syncs it, renames it and syncs the directory.
pub async fn replace(disk: &dyn Disk, dir: &str, name: &str, data: Bytes) -> io::Result<()> {
    write_temporary(disk, dir, name, data).await?;
    rename_temporary(disk, dir, name).await
}

/// First half of [`replace`]: makes the new bytes durable in a second file.
pub async fn write_temporary(disk: &dyn Disk, dir: &str, name: &str, data: Bytes) -> io::Result<()> {
    let file = disk.open(&format!("{dir}/{name}.tmp"), true).await?;
    file.set_len(0).await?;
    file.write_and_sync(0, data).await
}

/// Second half of [`replace`]: renames the second file over the old one.
pub async fn rename_temporary(disk: &dyn Disk, dir: &str, name: &str) -> io::Result<()> {
    disk.rename(&format!("{dir}/{name}.tmp"), &format!("{dir}/{name}")).await?;
    disk.sync_dir(dir).await
}

impl From<Fault> for io::Error {
    fn from(fault: Fault) -> Self {
        io::Error::other(fault)
    }
}

/// The group detected an internal error. It stops until a person has looked at it.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Fault(pub String);
