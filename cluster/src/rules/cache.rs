//! This node's copy of the cluster's rules, and the checks that depend on its freshness.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use nethical_audit::keys::Keyring;
use nethical_env::Env;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::is_typo;
use nethical_protocol::ids::{ControlRevision, KeyedId};
use nethical_protocol::limits::TENANTS_OPEN_MAX;

use crate::rules::RulesPageV1;
use crate::rules::compiled::Prepared;
use crate::rules::contact::ControlContact;
use crate::rules::view::{ControlView, Tenant, ViewError};
use crate::runtime::options::Options;

/// This node's copy of the cluster's rules, and how fresh it is.
pub struct Rules {
    pub env: Env,
    pub options: Arc<Options>,
    pub keyring: Arc<Keyring>,
    pub prepared: Arc<Prepared>,
    /// Last contact to the control group.
    pub contact: ControlContact,
    pub(crate) view: RwLock<Arc<ControlView>>,
    /// The next view, while it loads a snapshot of the rules. Locked while a page is applied.
    pub(crate) loading: Mutex<Option<ControlView>>,
    pub(crate) revision: watch::Sender<ControlRevision>,
}

impl Rules {
    /// Rules of the cluster as known to this node.
    pub fn view(&self) -> Arc<ControlView> {
        self.view.read().clone()
    }

    /// Revision after which this node needs the next page of the rules.
    pub fn fetched_revision(&self) -> ControlRevision {
        let loading = self.loading.lock().as_ref().map(ControlView::revision);
        loading.unwrap_or_else(|| self.view().revision())
    }

    /// Applies a page of the rules, and returns the revision of the view in use. A snapshot of
    /// several pages replaces that view only once it is complete.
    pub fn apply_page(&self, page: &RulesPageV1) -> Result<ControlRevision, ViewError> {
        let mut loading = self.loading.lock();
        let current = self.view();
        if page.latest > current.revision() {
            let mut next = loading.take().unwrap_or_else(|| ControlView::clone(&current));
            next.apply_page(page, &self.keyring, &self.prepared)?;
            if next.is_complete() && next.revision() >= current.revision() {
                *self.view.write() = Arc::new(next);
            } else {
                *loading = Some(next);
            }
        }
        let revision = self.view().revision();
        self.revision.send_replace(revision);
        Ok(revision)
    }

    /// Fails if this node has not heard all of the cluster's rules lately, for example after its
    /// start.
    pub fn check_caught_up(&self) -> Result<(), Problem> {
        self.contact.check(self.view().revision(), self.env.clock.now())
    }

    /// Rules by which callers are admitted. A node admits nobody unless it was up to date lately:
    /// it may not have heard of a revocation. A revocation therefore counts a silent node as one
    /// that knows.
    pub fn view_for_admission(&self) -> Result<Arc<ControlView>, Problem> {
        let view = self.view();
        self.contact.check_admission(view.revision(), self.env.clock.now())?;
        Ok(view)
    }

    /// A tenant that a caller names. Fails with [`Rules::unknown_tenant_error`].
    pub fn tenant(&self, name: &str) -> Result<Arc<Tenant>, Problem> {
        self.view().tenant(name).cloned().ok_or_else(|| self.unknown_tenant_error(name))
    }

    /// Keyed id of the tenant to which a query is restricted, if any.
    pub fn tenant_filter(&self, name: Option<&str>) -> Result<Option<KeyedId>, Problem> {
        name.map(|name| self.tenant(name).map(|tenant| tenant.id)).transpose()
    }

    /// Problem for an unknown tenant. If this node may not have heard of it yet, the caller is
    /// asked to try again.
    pub fn unknown_tenant_error(&self, name: &str) -> Problem {
        match self.check_caught_up() {
            Ok(()) => Problem::new(Code::UnknownTenant, format!("there is no tenant {name:?}")),
            Err(not_heard) => not_heard,
        }
    }

    /// Checks that an unknown tenant may be created. Only open clusters allow this, and only if the
    /// name is not probably a misspelling. Only there, the problem reveals a similar tenant's name.
    pub fn may_create(&self, name: &str) -> Result<(), Problem> {
        if !self.options.open_tenants {
            return Err(self.unknown_tenant_error(name));
        }
        let view = self.view();
        if view.ended().get(name).is_some() {
            return Err(Problem::new(Code::UnknownTenant, format!("tenant {name:?} was deleted")));
        }
        match view.tenants().map(|tenant| &tenant.spec.tenant).find(|known| is_typo(name, known)) {
            Some(known) => {
                let how = format!("if it is a new one, create it first: `nethical tenant put {name}`");
                let detail = format!("there is no tenant {name:?}: did you mean {known:?}? {how}");
                Err(Problem::new(Code::UnknownTenant, detail))
            }
            None => Ok(()),
        }
    }

    /// Checks that the first action of an unknown tenant may create it. Strangers must not use up
    /// the cluster's capacity for tenants, so a part of it is left to administrators.
    pub fn may_appear(&self, name: &str) -> Result<(), Problem> {
        self.may_create(name)?;
        match self.view().tenants().count() < TENANTS_OPEN_MAX {
            true => Ok(()),
            false => {
                let why = format!("the cluster has {TENANTS_OPEN_MAX} tenants, and actions create no more");
                let detail = format!("there is no tenant {name:?}: {why}; create it: `nethical tenant put {name}`");
                Err(Problem::new(Code::UnknownTenant, detail))
            }
        }
    }

    /// Known control revision and all later changes.
    pub fn revision(&self) -> watch::Receiver<ControlRevision> {
        self.revision.subscribe()
    }
}
