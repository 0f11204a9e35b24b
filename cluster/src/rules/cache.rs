//! Shared parts of a node: access to the outside, options, the zone's rules, clocks and contact to
//! the control group.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use nethical_audit::body::{COMMAND_ID_BYTES, command_id};
use nethical_audit::keys::Keyring;
use nethical_audit::note::cosign::Cosigner;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::{INDEX_CACHE_BYTES_MAX, TENANTS_OPEN_MAX};
use nethical_protocol::members::is_slip;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::Topology;
use nethical_replicate::wal::OnFatal;
use nethical_trail::IndexCache;
use nethical_trail::checkpoint::Public;
use nethical_trail::cold::cache::Promoted;
use nethical_trail::cold::parts::ColdParts;
use nethical_trail::text::file::Texts;
use nethical_world::World;

use crate::counts::canary::CanaryCounts;
use crate::counts::correlation::Correlation;
use crate::counts::overshoot::Overshoot;
use crate::counts::refusals::Refusals;
use crate::counts::scores::ScoreCounts;
use crate::counts::shadow_policy::ShadowCounts;
use crate::counts::sla::Monitor;
use crate::node::agent_names::AgentNames;
use crate::node::bans::Bans;
use crate::node::control_contact::Contact;
use crate::node::floods::Floods;
use crate::node::log_time::Timekeeper;
use crate::node::machine::Machine;
use crate::node::options::Options;
use crate::node::ring_keys::RingKeys;
use crate::node::signing_seeds::SigningSeeds;
use crate::node::tokens::Tokens;
use crate::node::topology::Known;
use crate::zone::RulesPageV1;
use crate::zone::compiled::Prepared;
use crate::zone::view::{ControlView, ViewError};

pub mod agent_names;
pub mod bans;
pub mod control_contact;
pub mod floods;
pub mod founding;
pub mod identity;
pub mod key_file;
pub mod log_time;
pub mod machine;
pub mod options;
pub mod ring_keys;
pub mod signing_seeds;
pub mod tokens;
pub mod topology;

/// Parts shared by everything that a node runs.
pub struct Shared {
    /// Access to time, network, disk and tasks.
    pub world: World,
    /// Detectors and compiled policy bundles.
    pub prepared: Arc<Prepared>,
    /// Options set by the operator.
    pub options: Options,
    /// Members of the zone, and the nodes of each group.
    pub topology: Known,
    /// Secrets from the node's keyring file.
    pub keyring: Keyring,
    /// Seeds of the keys with which this node signs and vouches.
    pub seeds: SigningSeeds,
    /// Ring keys of the groups on this node. Subjects' keys are encrypted under them.
    pub ring_keys: RingKeys,
    /// Signer with which this node last vouched, with its public key.
    pub cosigner: Mutex<Option<(Public, Arc<Cosigner>)>>,
    /// Called when the disk fails. In production it ends the process, because nothing is retried on
    /// a failed disk.
    pub on_fatal: OnFatal,
    /// Clocks of the other nodes.
    pub timekeeper: Timekeeper,
    /// State of the machines: disks and certificates.
    pub machine: Machine,
    /// Last contact to the control group.
    pub contact: Contact,
    /// Addresses that the doors ignore.
    pub bans: Arc<Bans>,
    /// Load of each tenant at the doors.
    pub floods: Arc<Floods>,
    /// Agreement of the shadow policy.
    pub shadow: ShadowCounts,
    /// Accuracy of risk scorers.
    pub scores: ScoreCounts,
    /// Independent check of limits.
    pub overshoot: Mutex<Overshoot>,
    /// Correlation of many agents' behaviour.
    pub correlation: Mutex<Correlation>,
    /// Search indexes of audit segments.
    pub index_cache: IndexCache,
    /// Text indexes for tenants that enabled them.
    pub texts: Texts,
    /// Cold-file parts in memory.
    pub cold_parts: ColdParts,
    /// Cold-file parts cached on disk.
    pub promoted: Promoted,
    /// Verdicts of the canary.
    pub canary: CanaryCounts,
    /// Counts of the doors' answers to each tenant.
    pub sla: Monitor,
    /// Calls that this node's doors refused.
    pub refusals: Refusals,
    /// Issuers' keys, and the callers that they prove.
    pub tokens: Tokens,
    /// Directory of agents' names.
    pub agent_names: AgentNames,
    /// Start of this node: monotonic time, and nanoseconds since 1970.
    pub started: (Duration, u64),
    process_random: u64,
    sealed_bodies: AtomicU64,
    view: RwLock<Arc<ControlView>>,
    /// The next view, while it loads a snapshot of the rules. Locked while a page is applied.
    loading: Mutex<Option<ControlView>>,
    revision: watch::Sender<ControlRevision>,
}

impl Shared {
    /// Creates a node's shared parts, without any rules yet.
    pub fn new(
        (world, prepared): (World, Arc<Prepared>),
        (options, topology): (Options, Topology),
        (keyring, ring_keys, seeds): (Keyring, RingKeys, SigningSeeds),
        (texts, promoted): (Texts, Promoted),
        on_fatal: OnFatal,
    ) -> Arc<Self> {
        let mut random = [0; 8];
        world.scope.fill(&mut random);
        Arc::new(Self {
            started: (world.clock.now(), world.clock.wall_ns()),
            process_random: u64::from_le_bytes(random),
            sealed_bodies: AtomicU64::new(0),
            agent_names: AgentNames::new(world.kv.clone()),
            world,
            prepared,
            options,
            topology: Known::new(topology),
            keyring,
            seeds,
            ring_keys,
            cosigner: Mutex::default(),
            on_fatal,
            timekeeper: Timekeeper::default(),
            machine: Machine::default(),
            contact: Contact::default(),
            floods: Arc::default(),
            bans: Arc::default(),
            shadow: ShadowCounts::default(),
            scores: ScoreCounts::default(),
            overshoot: Mutex::default(),
            correlation: Mutex::default(),
            index_cache: IndexCache::new(INDEX_CACHE_BYTES_MAX),
            texts,
            cold_parts: ColdParts::default(),
            promoted,
            canary: CanaryCounts::default(),
            sla: Monitor::default(),
            refusals: Refusals::default(),
            tokens: Tokens::default(),
            view: RwLock::new(Arc::new(ControlView::default())),
            loading: Mutex::default(),
            revision: watch::channel(ControlRevision(0)).0,
        })
    }

    /// Rules of the zone as known to this node.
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
    pub fn take_in(&self, page: &RulesPageV1) -> Result<ControlRevision, ViewError> {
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

    /// Fails if this node has not heard all of the zone's rules lately, for example after its
    /// start.
    pub fn check_heard(&self) -> Result<(), Problem> {
        self.contact.check(self.view().revision(), self.world.clock.now())
    }

    /// Problem for an unknown tenant. If this node may not have heard of it yet, the caller is
    /// asked to try again.
    pub fn no_tenant(&self, name: &str) -> Problem {
        match self.check_heard() {
            Ok(()) => Problem::new(Code::UnknownTenant, format!("there is no tenant {name:?}")),
            Err(not_heard) => not_heard,
        }
    }

    /// Checks that an unknown tenant may be created. Only open zones allow this, and only if the
    /// name is not probably a misspelling. Only there, the problem reveals a similar tenant's name.
    pub fn may_create(&self, name: &str) -> Result<(), Problem> {
        if !self.options.open_tenants {
            return Err(self.no_tenant(name));
        }
        let view = self.view();
        if view.ended().get(name).is_some() {
            return Err(Problem::new(Code::UnknownTenant, format!("tenant {name:?} was deleted")));
        }
        match view.tenants().map(|tenant| &tenant.spec.tenant).find(|known| is_slip(name, known)) {
            Some(known) => {
                let how = format!("if it is a new one, create it first: `nethical tenant put {name}`");
                let detail = format!("there is no tenant {name:?}: did you mean {known:?}? {how}");
                Err(Problem::new(Code::UnknownTenant, detail))
            }
            None => Ok(()),
        }
    }

    /// Checks that the first action of an unknown tenant may create it. Strangers must not use up
    /// the zone's room for tenants, so a part of it is left to administrators.
    pub fn may_appear(&self, name: &str) -> Result<(), Problem> {
        self.may_create(name)?;
        match self.view().tenants().count() < TENANTS_OPEN_MAX {
            true => Ok(()),
            false => {
                let why = format!("the zone has {TENANTS_OPEN_MAX} tenants, and actions create no more");
                let detail = format!("there is no tenant {name:?}: {why}; create it: `nethical tenant put {name}`");
                Err(Problem::new(Code::UnknownTenant, detail))
            }
        }
    }

    /// Known control revision and all later changes.
    pub fn revision(&self) -> watch::Receiver<ControlRevision> {
        self.revision.subscribe()
    }

    /// Unique id for a sealed body.
    pub fn command_id(&self) -> [u8; COMMAND_ID_BYTES] {
        let counter = self.sealed_bodies.fetch_add(1, Ordering::Relaxed);
        command_id(self.options.node.0, self.process_random, counter)
    }

    /// Number of nodes whose clocks count: a leader needs a majority of them.
    pub fn size(&self) -> usize {
        self.topology.now().active().count()
    }

    /// Region of this node.
    pub fn region(&self) -> &str {
        let own = |node: &&RingNode| node.node == self.options.node;
        self.options.nodes.iter().find(own).map_or("", |node| node.region.as_str())
    }
}
