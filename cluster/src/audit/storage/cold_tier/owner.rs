//! Keeps clusters of the same name apart that are given the same object store by mistake. They
//! would remove each other's objects as garbage.
//!
//! The first node that writes puts an object with its cluster's id into the directory of the
//! cluster's name. A node of another cluster then reads and writes nothing there, and says why in
//! place of every answer. Every use of the store goes through here.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use nethical_env::{Clock, ObjectError, ObjectInfo, Objects};
use nethical_protocol::sometimes;

use crate::runtime::topology::TopologyWatch;

/// Time after which the owner is read again. Two clusters that write first at the same moment both
/// take the store for theirs for at most that long.
const OWNER_TTL: Duration = Duration::from_secs(60);

/// An object store that is used only while it is the own cluster's. Clones share it.
#[derive(Clone)]
pub struct OwnObjects {
    inner: Arc<Inner>,
}

struct Inner {
    objects: Arc<dyn Objects>,
    clock: Arc<dyn Clock>,
    /// Name of the object that names the owner.
    name: String,
    /// Name and id of this node's cluster. The object has the id in hex, then the name.
    cluster: String,
    cluster_id: Arc<OnceLock<[u8; 32]>>,
    /// Names the clusters that this one was restored from.
    topology: OnceLock<Arc<TopologyWatch>>,
    /// Time of the last read that found this node's cluster.
    confirmed: Mutex<Option<Duration>>,
    is_refused: AtomicBool,
}

impl OwnObjects {
    /// Guards a store for a cluster. Sends nothing yet. Every use fails until the id is known.
    pub fn new(
        objects: Arc<dyn Objects>,
        clock: Arc<dyn Clock>,
        cluster: &str,
        cluster_id: Arc<OnceLock<[u8; 32]>>,
    ) -> Self {
        let (name, cluster) = (format!("{cluster}/cluster"), cluster.to_owned());
        let (topology, confirmed, is_refused) = Default::default();
        Self { inner: Arc::new(Inner { objects, clock, name, cluster, cluster_id, topology, confirmed, is_refused }) }
    }

    /// Lets a restored cluster take the store over from those that its topology names.
    pub fn inherit(&self, topology: Arc<TopologyWatch>) {
        self.inner.topology.get_or_init(|| topology);
    }

    /// Runs `work` on the store if it is not another cluster's.
    fn call<T: Send + 'static>(
        &self,
        writes: bool,
        work: impl FnOnce(&dyn Objects) -> BoxFuture<'static, Result<T, ObjectError>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, ObjectError>> {
        let inner = self.inner.clone();
        async move {
            inner.check(writes).await?;
            work(&*inner.objects).await
        }
        .boxed()
    }
}

impl Inner {
    /// Fails if the store is another cluster's. A writer first takes over a store without an owner.
    async fn check(&self, writes: bool) -> Result<(), ObjectError> {
        let now = self.clock.now();
        if self.confirmed.lock().is_some_and(|at| now.saturating_sub(at) < OWNER_TTL) {
            return Ok(());
        }
        let unknown = || ObjectError::Unavailable("this node does not know its cluster's id yet".to_owned());
        let own =
            Bytes::from(format!("{} {}\n", hex::encode(self.cluster_id.get().ok_or_else(unknown)?), self.cluster));
        let mut owner = self.owner(&own).await?;
        let is_former = |owner: &Bytes| {
            let topology = self.topology.get().map(|topology| topology.now());
            let mut restores = topology.iter().flat_map(|topology| &topology.restores);
            restores.any(|restore| owner.starts_with(hex::encode(restore.former_cluster_id).as_bytes()))
        };
        if (owner.is_none() && writes) || owner.as_ref().is_some_and(is_former) {
            self.objects.put(&self.name, own.clone()).await?;
            // Another cluster may have written at the same time.
            owner = self.owner(&own).await?;
        }
        match owner {
            Some(owner) if owner != own => return Err(self.refusal(&owner, &own)),
            Some(_) => *self.confirmed.lock() = Some(now),
            None => {}
        }
        self.is_refused.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Content of the object that names the owner. `None` if there is no such object.
    async fn owner(&self, own: &[u8]) -> Result<Option<Bytes>, ObjectError> {
        match self.objects.get(&self.name, 0..own.len() as u64 + 1).await {
            Ok(owner) => Ok(Some(owner)),
            Err(ObjectError::Missing) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn refusal(&self, owner: &[u8], own: &[u8]) -> ObjectError {
        let short = |text: &[u8]| String::from_utf8_lossy(&text[..text.len().min(8)]).escape_debug().to_string();
        let (owner, own, name) = (short(owner), short(own), &self.name);
        let why = format!(
            "it belongs to cluster {owner}…, and this node to cluster {own}… of the same name, so nothing is read or written there; give each cluster its own audit.cold_url, or remove the object {name} if only this cluster uses the store"
        );
        if !self.is_refused.swap(true, Ordering::Relaxed) {
            sometimes!(true, "a node refused another cluster's object store");
            tracing::error!(why, "the object store is another cluster's");
        }
        ObjectError::Unavailable(why)
    }
}

impl Objects for OwnObjects {
    fn put(&self, name: &str, bytes: Bytes) -> BoxFuture<'static, Result<(), ObjectError>> {
        let name = name.to_owned();
        self.call(true, move |objects| objects.put(&name, bytes))
    }

    fn get(&self, name: &str, range: Range<u64>) -> BoxFuture<'static, Result<Bytes, ObjectError>> {
        let name = name.to_owned();
        self.call(false, move |objects| objects.get(&name, range))
    }

    fn list(&self, directory: &str) -> BoxFuture<'static, Result<Vec<ObjectInfo>, ObjectError>> {
        let directory = directory.to_owned();
        self.call(false, move |objects| objects.list(&directory))
    }

    fn remove(&self, name: &str) -> BoxFuture<'static, Result<(), ObjectError>> {
        let name = name.to_owned();
        self.call(true, move |objects| objects.remove(&name))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use nethical_env::RealClock;

    use super::*;

    /// A store in memory. Clones share it.
    #[derive(Clone, Default)]
    struct Memory(Arc<Mutex<BTreeMap<String, Bytes>>>);

    impl Objects for Memory {
        fn put(&self, name: &str, bytes: Bytes) -> BoxFuture<'static, Result<(), ObjectError>> {
            self.0.lock().insert(name.to_owned(), bytes);
            async { Ok(()) }.boxed()
        }

        fn get(&self, name: &str, _: Range<u64>) -> BoxFuture<'static, Result<Bytes, ObjectError>> {
            let found = self.0.lock().get(name).cloned().ok_or(ObjectError::Missing);
            async { found }.boxed()
        }

        fn list(&self, _: &str) -> BoxFuture<'static, Result<Vec<ObjectInfo>, ObjectError>> {
            async { Ok(Vec::new()) }.boxed()
        }

        fn remove(&self, name: &str) -> BoxFuture<'static, Result<(), ObjectError>> {
            self.0.lock().remove(name);
            async { Ok(()) }.boxed()
        }
    }

    fn seen_by(store: &Memory, cluster: &str, id: u8) -> OwnObjects {
        OwnObjects::new(
            Arc::new(store.clone()),
            Arc::new(RealClock::new()),
            cluster,
            Arc::new(OnceLock::from([id; 32])),
        )
    }

    const FILE: &str = "bank/00002-1/file";

    #[tokio::test]
    async fn the_first_writer_owns_the_store_and_another_cluster_of_the_name_leaves_it_alone() {
        let store = Memory::default();
        store.0.lock().insert(FILE.to_owned(), Bytes::from_static(b"from before"));
        let (own, other) = (seen_by(&store, "bank", 1), seen_by(&store, "bank", 2));
        assert_eq!(own.get(FILE, 0..99).await.expect("readable"), "from before");
        assert_eq!(store.0.lock().len(), 1, "who reads owns nothing");
        own.put("bank/00002-1/next", Bytes::new()).await.expect("stored");
        let mark = store.0.lock()["bank/cluster"].clone();
        assert_eq!(mark, format!("{} bank\n", "01".repeat(32)));

        let before = store.0.lock().clone();
        let refused = [
            other.get(FILE, 0..99).await.map(drop),
            other.list("bank").await.map(drop),
            other.put(FILE, Bytes::new()).await,
            other.remove(FILE).await,
        ];
        for refused in refused {
            let why = refused.expect_err("it is another's").to_string();
            assert!(why.contains("cluster 01010101…, and this node to cluster 02020202…"), "{why}");
        }
        assert_eq!(*store.0.lock(), before);
        seen_by(&store, "bank", 1).remove(FILE).await.expect("another node of the same cluster");
    }

    #[tokio::test]
    async fn clusters_of_other_names_share_a_store_since_their_directories_differ() {
        let store = Memory::default();
        for (cluster, id) in [("bank", 1), ("zoo", 2), ("bank", 1)] {
            let name = format!("{cluster}/00002-1/file");
            seen_by(&store, cluster, id).put(&name, Bytes::new()).await.expect("stored");
        }
        assert_eq!(store.0.lock().len(), 4);
    }
}
