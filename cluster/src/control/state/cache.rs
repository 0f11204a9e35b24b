//! This node's cached copy of the control state, and the checks that depend on how up to date the
//! copy is.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use nethical_env::Env;
use nethical_protocol::control::ALL_TENANTS;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::is_typo;
use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::TENANTS_AUTO_CREATED_MAX;

use crate::control::state::compile_cache::CompileCache;
use crate::control::state::contact::ControlContact;
use crate::control::state::transfer::{ControlPageV1, SnapshotCursorV1, SnapshotLoader};
use crate::control::state::view::{ControlView, Tenant, ViewError};
use crate::runtime::live_keyring::LiveKeyring;
use crate::runtime::options::Options;

/// This node's cached copy of the control state, together with its freshness.
pub struct ControlCache {
    pub env: Env,
    pub options: Arc<Options>,
    pub keyring: Arc<LiveKeyring>,
    pub compile_cache: Arc<CompileCache>,
    /// Tracks when this node last reached the control group.
    pub contact: ControlContact,
    pub fetches: FetchCounters,
    pub(crate) view: RwLock<Arc<ControlView>>,
    /// The chunks of a snapshot that have arrived so far. The lock is held while a page is applied.
    pub(crate) snapshot_loader: Mutex<SnapshotLoader>,
    pub(crate) revision: watch::Sender<ControlRevision>,
}

/// Numbers this node's fetches from the control group, starting at 1, so that a read can wait for a
/// fetch that started after it.
#[derive(Default)]
pub struct FetchCounters {
    started: AtomicU64,
    /// The latest fetch that brought this node up to date.
    completed: AtomicU64,
    /// The latest fetch that a read has given up waiting for.
    missed: AtomicU64,
}

impl FetchCounters {
    /// Returns the number that the next fetch will get.
    pub fn next_number(&self) -> u64 {
        self.started.load(Ordering::SeqCst) + 1
    }

    /// Returns the number of a fetch that is about to be sent.
    pub fn start(&self) -> u64 {
        self.started.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Records that this node has applied everything that the fetch `number` reported.
    pub fn record_completed(&self, number: u64) {
        self.completed.fetch_max(number, Ordering::SeqCst);
    }

    /// Records that a read has given up waiting for the fetch `number`.
    pub fn record_missed(&self, number: u64) {
        self.missed.fetch_max(number, Ordering::SeqCst);
    }

    /// Returns `true` if the fetch `number` or a later one has completed.
    pub fn has_completed(&self, number: u64) -> bool {
        self.completed.load(Ordering::SeqCst) >= number
    }

    /// Returns `true` from the moment that a read gives up, until this node has caught up again.
    pub fn is_stale(&self) -> bool {
        !self.has_completed(self.missed.load(Ordering::SeqCst))
    }
}

impl ControlCache {
    /// Returns this node's current view of the control state.
    pub fn view(&self) -> Arc<ControlView> {
        self.view.read().clone()
    }

    /// Returns how much of a snapshot this node has received.
    pub fn snapshot_cursor(&self) -> SnapshotCursorV1 {
        self.snapshot_loader.lock().cursor()
    }

    /// Applies a page of configuration changes, and returns the revision of the view that this node
    /// then uses. If the page is part of a multi-page snapshot, the node keeps using its previous
    /// view until the last page has been applied.
    pub fn apply_page(&self, page: &ControlPageV1) -> Result<ControlRevision, ViewError> {
        let mut loading = self.snapshot_loader.lock();
        let current = self.view();
        if page.latest > current.revision() {
            let mut next = ControlView::clone(&current);
            let applied = next.apply_page(page, &mut loading, &self.keyring.latest(), &self.compile_cache);
            applied.inspect_err(|_| self.keyring.report_missing_key())?;
            *self.view.write() = Arc::new(next);
        }
        let revision = self.view().revision();
        self.revision.send_replace(revision);
        Ok(revision)
    }

    /// Fails if this node has not recently been up to date with the control group, for example just
    /// after it starts.
    pub fn check_caught_up(&self) -> Result<(), Problem> {
        self.contact.check(self.view().revision(), self.env.clock.now())
    }

    /// Returns the view of the control state that is used to authenticate callers.
    ///
    /// Fails if this node has not been up to date recently, because it may have missed a credential
    /// revocation. A node that cannot reach the control group thus stops accepting callers on its
    /// own. This lets a revocation complete without a confirmation from that node.
    pub fn view_for_admission(&self) -> Result<Arc<ControlView>, Problem> {
        let view = self.view();
        self.contact.check_admission(view.revision(), self.env.clock.now())?;
        Ok(view)
    }

    /// Looks up a tenant by name. Fails with [`ControlCache::unknown_tenant_error`] if the tenant is not
    /// in this node's view.
    pub fn tenant(&self, name: &str) -> Result<Arc<Tenant>, Problem> {
        self.view().tenant(name).cloned().ok_or_else(|| self.unknown_tenant_error(name))
    }

    /// Returns the pseudonymous id of the tenant that a query filters by, or `None` if the query
    /// has no tenant filter.
    pub fn tenant_filter(&self, name: Option<&str>) -> Result<Option<KeyedId>, Problem> {
        name.map(|name| self.tenant(name).map(|tenant| tenant.id)).transpose()
    }

    /// Checks the tenant filter of a list, so that a misspelt tenant does not look like a tenant
    /// without entries. The names that stand for the whole cluster and deleted tenants are accepted.
    ///
    /// # Errors
    /// Returns [`ControlCache::unknown_tenant_error`] if `results` is empty and the tenant is unknown.
    pub fn check_tenant_filter<T>(&self, tenant: Option<&str>, results: &[T]) -> Result<(), Problem> {
        let Some(name) = tenant else { return Ok(()) };
        if !results.is_empty()
            || name.is_empty()
            || name == ALL_TENANTS
            || self.view().deleted_tenants().get(name).is_some()
        {
            return Ok(());
        }
        self.tenant(name).map(drop)
    }

    /// Returns the error for an unknown tenant. If this node is out of date, the tenant may exist
    /// after all, so the error tells the caller to retry.
    pub fn unknown_tenant_error(&self, name: &str) -> Problem {
        if let Err(stale_error) = self.check_caught_up() {
            return stale_error;
        }
        if self.fetches.is_stale() {
            let detail =
                format!("this node knows of no tenant {name:?}, but cannot reach the control group to confirm that");
            return Problem::new(Code::NoQuorum, detail).retry_after_ms(500);
        }
        Problem::new(Code::UnknownTenant, format!("there is no tenant {name:?}"))
    }

    /// Checks that an unknown tenant may be created automatically.
    ///
    /// This is allowed only in a cluster without an admin token, such as a development cluster, and
    /// only if the name does not look like a misspelling of an existing tenant's name. For a
    /// misspelling, the error suggests the existing name. A cluster with an admin token never makes
    /// this suggestion, so it does not leak tenant names.
    pub fn check_may_auto_create(&self, name: &str) -> Result<(), Problem> {
        if !self.options.auto_create_tenants {
            return Err(self.unknown_tenant_error(name));
        }
        let view = self.view();
        if view.deleted_tenants().get(name).is_some() {
            return Err(Problem::new(Code::UnknownTenant, format!("tenant {name:?} was deleted")));
        }
        match view.tenants().map(|tenant| &tenant.spec.tenant).find(|existing| is_typo(name, existing)) {
            Some(existing) => {
                let advice = format!("to create a new tenant, run `nethical tenant put {name}`");
                let detail = format!("there is no tenant {name:?}: did you mean {existing:?}? {advice}");
                Err(Problem::new(Code::UnknownTenant, detail))
            }
            None => Ok(()),
        }
    }

    /// Checks that an unknown tenant may be created by its first action. Automatic creation stops
    /// at `TENANTS_AUTO_CREATED_MAX` tenants. Otherwise, unauthenticated clients could use up the tenant
    /// limit and leave no room for administrators.
    pub fn check_may_create_on_first_action(&self, name: &str) -> Result<(), Problem> {
        self.check_may_auto_create(name)?;
        if self.view().tenant_count() < TENANTS_AUTO_CREATED_MAX {
            return Ok(());
        }

        let reason = format!("tenants are no longer created automatically once there are {TENANTS_AUTO_CREATED_MAX}");
        let detail = format!("there is no tenant {name:?}: {reason}; run `nethical tenant put {name}`");
        Err(Problem::new(Code::UnknownTenant, detail))
    }

    /// Returns a receiver that yields this node's current control revision and every later update.
    pub fn watch_revision(&self) -> watch::Receiver<ControlRevision> {
        self.revision.subscribe()
    }
}
