//! The cluster's configuration at one revision: a typed map for each kind of item, and the log of
//! recent changes.
//!
//! The control group validates commands against a [`Config`], and every node serves requests from
//! its own copy. Both change only by applying events, so they agree at equal revisions.
//! A clone takes constant time, and an update takes time logarithmic in the number of tenants,
//! limits and credentials (see [`super::table`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_audit::keys::shared::KeyRecord;
use nethical_protocol::control::{Credential, HoldScope, LimitSpec, TenantSpec};
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};
use nethical_protocol::topology::{Change, Topology};

use super::authors::{Authors, Item};
use super::blocklist::{self, BlockedNetworks};
use super::bundle_store::BundleStore;
use super::channels::Channels;
use super::credentials::issuers::Issuers;
use super::credentials::{self, Credentials};
use super::deleted_tenants::{DeletedTenant, DeletedTenants};
use super::erasures::OpenErasures;
use super::holds::{Holds, StoredHold};
use super::legal_holds::{self, LegalHolds};
use super::log::ChangeLog;
use super::prices::Prices;
use super::properties::{Reset, reset_steps};
use super::quarantine::QuarantineRuleSets;
use super::sessions::Sessions;
use super::signing_keys::SigningKeyHistory;
use super::table::{Table, Tombstones};
use super::{ChangeSummaryV1, ErasureV1, EventV1, RevisionedEventV1, policies, tenant_policies};
use crate::runtime::cbor::encoded_bytes;

/// A tenant, as stored in the control state.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct StoredTenant {
    /// The tenant's name and settings.
    pub spec: TenantSpec,
    /// The tenant's secret key, encrypted with a key-encryption key.
    #[serde(with = "nethical_protocol::binary::byte_string")]
    pub wrapped_key: Vec<u8>,
    /// Revision that last changed the tenant.
    pub revision: ControlRevision,
}

/// The cluster's configuration at one revision.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct Config {
    pub(super) tenants: Table<String, Arc<StoredTenant>>,
    /// The deleted tenants whose agents have not all been erased. A lagging partition may still
    /// need updates that are derived from their keys.
    pub(super) erasing_tenants: Table<String, Arc<StoredTenant>>,
    deleted_tenants: DeletedTenants,
    limits: Table<LimitNumber, Arc<LimitSpec>>,
    /// The number of each current limit, keyed by tenant and limit id.
    limit_numbers: Table<String, Table<String, LimitNumber>>,
    /// The id of each recently removed limit.
    removed_limits: Tombstones<LimitNumber, String>,
    /// The highest number that has been assigned to a limit.
    last_limit_number: LimitNumber,
    pub(super) holds: Holds,
    quarantine: QuarantineRuleSets,
    cluster_bundles: Arc<BundleStore>,
    /// The bundles of each tenant that has ever stored a bundle, keyed by the tenant's keyed id.
    tenant_bundles: Table<KeyedId, Arc<BundleStore>>,
    pub(super) erasures: OpenErasures,
    /// The revision of the latest erasure of an agent or person, by tenant name.
    last_erasures: Table<String, ControlRevision>,
    legal_holds: LegalHolds,
    signing: Arc<SigningKeyHistory>,
    credentials: Credentials,
    issuers: Issuers,
    #[serde(default)]
    sessions: Sessions,
    /// The records of the master key and of the backup keys, by home.
    #[serde(default)]
    key_records: Table<String, Arc<KeyRecord>>,
    pub(super) blocked_networks: BlockedNetworks,
    prices: Arc<Prices>,
    channels: Channels,
    topology: Option<Arc<Topology>>,
    authors: Authors,
    /// Revision that began the latest handoff of hash slots, or 0 if there was none.
    pub(super) last_handoff: ControlRevision,
    /// Sum of [`Config::item_bytes`] over all items.
    pub(super) items_bytes: u64,
    log: ChangeLog,
}

impl Config {
    /// Applies the event of the next revision to the maps, and appends it to the log.
    pub(super) fn apply(&mut self, event: &RevisionedEventV1) {
        while let Some(id) = self.holds.redact_next_expired(event.at_ns) {
            self.log.redact(id);
        }

        // Replace the item's old size with its new size.
        self.items_bytes = self.items_bytes.saturating_sub(self.item_bytes(event) as u64);
        self.update_maps(event);
        self.authors.apply_event(event);
        self.items_bytes = self.items_bytes.saturating_add(self.item_bytes(event) as u64);
        self.log.push(event);
    }

    /// Applies an event to the map of the item that it sets or removes.
    fn update_maps(&mut self, revisioned: &RevisionedEventV1) {
        let revision = revisioned.revision;
        let event = &revisioned.event;
        match event {
            EventV1::Tenant { spec, wrapped_key } => {
                let tenant = StoredTenant { spec: spec.clone(), wrapped_key: wrapped_key.clone(), revision };
                self.tenants.insert(spec.tenant.clone(), Arc::new(tenant));
            }
            EventV1::TenantDeleted(deletion) => {
                self.deleted_tenants.apply_event(revisioned);
                if let Some(tenant) = self.tenants.remove(&deletion.tenant) {
                    self.erasing_tenants.insert(deletion.tenant.clone(), tenant);
                }
            }
            EventV1::TenantErased(erased) => {
                self.deleted_tenants.apply_event(revisioned);
                // The tenant's keyed ids are HMACs of names under its key. Without the key, the ids
                // can no longer be linked to the names.
                self.erasing_tenants.remove(&erased.tenant);
                self.log.redact_matching(
                    |earlier| matches!(earlier, EventV1::Tenant { spec, .. } if spec.tenant == erased.tenant),
                );
            }
            EventV1::Limit { number, spec } => {
                self.limits.insert(*number, Arc::new(spec.clone()));
                self.limit_numbers.insert_nested(&spec.tenant, spec.id.clone(), *number);
                self.last_limit_number = self.last_limit_number.max(*number);
            }
            EventV1::LimitRemoved { number, tenant, id } => {
                self.limits.remove(number);
                self.limit_numbers.remove_nested(tenant, id);
                self.removed_limits.insert(revision, *number, id.clone());
            }
            EventV1::Hold { .. } | EventV1::HoldLiftApproved { .. } => self.holds.apply_event(revisioned),
            EventV1::OffenderReleased { .. } | EventV1::RecoveryKeyReplaced | EventV1::ItemClaimed(_) => {}
            EventV1::HoldLifted { id, .. } => {
                self.holds.apply_event(revisioned);
                self.log.redact(*id);
            }
            EventV1::Policy { .. } | EventV1::BundleStored { .. } | EventV1::PolicyActivated { .. } => {
                policies::apply_event(Arc::make_mut(&mut self.cluster_bundles), revisioned)
            }
            EventV1::BundleRemoved { digest: removed } => {
                policies::apply_event(Arc::make_mut(&mut self.cluster_bundles), revisioned);
                // The log's size excludes the texts, so the store's size limit must bound them.
                self.log.redact_matching(|earlier| match earlier {
                    EventV1::Policy { digest, .. } | EventV1::BundleStored { digest, .. } => digest == removed,
                    _ => false,
                });
            }
            EventV1::TenantPolicy(update) => {
                let bundles = Arc::make_mut(self.tenant_bundles.entry(update.id).or_default());
                tenant_policies::apply_event(bundles, revisioned, &update.change);
            }
            EventV1::Quarantine(spec) => self.quarantine.set(spec),
            EventV1::SubjectErased(erasure) => {
                self.erasures.insert(revision, erasure.clone());
                self.last_erasures.insert(erasure.tenant.clone(), revision);
            }
            EventV1::ErasuresClosed(ids) => ids.iter().for_each(|id| drop(self.erasures.remove(id))),
            EventV1::LegalHold(_) | EventV1::LegalHoldLifted(_) => {
                legal_holds::apply_event(&mut self.legal_holds, revisioned)
            }
            EventV1::Signing(_) => Arc::make_mut(&mut self.signing).apply_event(event),
            EventV1::Topology(update) => {
                if let Some(bootstrapped) = &update.initial_topology {
                    self.topology = Some(Arc::new(bootstrapped.clone()));
                }
                Arc::make_mut(self.topology.get_or_insert_default()).apply(&update.change);
                if matches!(update.change, Change::HandoffBegun(..)) {
                    self.last_handoff = revision;
                }
                if matches!(update.change, Change::Restored(_)) && reset_steps().contains(&Reset::Sessions) {
                    self.sessions = Sessions::default();
                }
            }
            EventV1::SessionStarted(_) | EventV1::SessionEnded { .. } => self.sessions.apply_event(revisioned),
            EventV1::Credential { .. } | EventV1::CredentialExpiry { .. } | EventV1::CredentialRevoked { .. } => {
                self.credentials.apply_event(revisioned);
            }
            EventV1::Issuer(_) | EventV1::IssuerRemoved { .. } => {
                self.issuers.apply_event(revisioned);
                self.credentials.apply_event(revisioned);
            }
            EventV1::NetworkBlocked { .. } | EventV1::NetworkUnblocked(_) => {
                blocklist::apply_event(&mut self.blocked_networks, revisioned)
            }
            EventV1::Keys(record) => drop(self.key_records.insert(record.home.clone(), Arc::new(record.clone()))),
            EventV1::Prices(change) => Arc::make_mut(&mut self.prices).apply_change(change),
            EventV1::Channel(_) | EventV1::ChannelRemoved { .. } => self.channels.apply_event(event),
        }
    }

    /// Returns the current size of the item that `event` sets or removes. The size is 0 for the
    /// kinds of item that are small in total because their number is limited.
    fn item_bytes(&self, event: &RevisionedEventV1) -> usize {
        let tenant_bytes = |name: &str| self.tenants.get(name).map(|tenant| encoded_bytes(&tenant.spec));
        let channel_bytes =
            |tenant: &str, name: &str| self.channels.get(tenant, name).ok().map(|channel| encoded_bytes(&**channel));
        let bytes = match &event.event {
            EventV1::Tenant { spec, .. } => tenant_bytes(&spec.tenant),
            EventV1::TenantDeleted(deletion) => {
                tenant_bytes(&deletion.tenant).or_else(|| Some(encoded_bytes(deletion)))
            }
            EventV1::Limit { number, .. } | EventV1::LimitRemoved { number, .. } => {
                self.limits.get(number).map(|spec| encoded_bytes(&**spec))
            }
            EventV1::Credential { credential: Credential { id, .. }, .. } | EventV1::CredentialRevoked { id, .. } => {
                self.credentials.get(id).map(|credential| credentials::counted_bytes(credential) as usize)
            }
            EventV1::Channel(channel) => channel_bytes(&channel.spec.tenant, &channel.spec.name),
            EventV1::ChannelRemoved { tenant, name, .. } => channel_bytes(tenant, name),
            EventV1::TenantPolicy(change) => self.tenant_bundles(change.id).map(|bundles| bundles.bytes()),
            EventV1::TenantErased(_)
            | EventV1::Prices(_)
            | EventV1::Policy { .. }
            | EventV1::BundleStored { .. }
            | EventV1::PolicyActivated { .. }
            | EventV1::BundleRemoved { .. }
            | EventV1::Hold { .. }
            | EventV1::HoldLiftApproved { .. }
            | EventV1::HoldLifted { .. }
            | EventV1::OffenderReleased { .. }
            | EventV1::Quarantine(_)
            | EventV1::SubjectErased(_)
            | EventV1::ErasuresClosed(_)
            | EventV1::LegalHold(_)
            | EventV1::LegalHoldLifted(_)
            | EventV1::CredentialExpiry { .. }
            | EventV1::Issuer(_)
            | EventV1::IssuerRemoved { .. }
            | EventV1::SessionStarted(_)
            | EventV1::SessionEnded { .. }
            | EventV1::NetworkBlocked { .. }
            | EventV1::NetworkUnblocked(_)
            | EventV1::ItemClaimed(_)
            | EventV1::Topology(_)
            | EventV1::Signing(_)
            | EventV1::Keys(_)
            | EventV1::RecoveryKeyReplaced => None,
        };
        bytes.unwrap_or(0)
    }

    /// Drops the log's events up to revision `compacted`, and the summaries and tombstones up to
    /// revision `horizon`.
    pub(super) fn truncate(&mut self, compacted: ControlRevision, horizon: ControlRevision) {
        self.log.truncate(compacted, horizon);
        for id in self.holds.remove_expired(self.log.compacted(), self.log.latest_ns()) {
            self.authors.remove(&Item::Hold(id));
        }

        let horizon = self.log.horizon();
        self.removed_limits.expire(horizon);
        for id in self.credentials.forget_revoked(horizon) {
            self.authors.retire_credential(&id);
        }
        self.issuers.removed.expire(horizon);
        legal_holds::remove_lifted(&mut self.legal_holds, horizon);
    }

    /// Returns the size of the items, their authors and the log, as counted towards `CONTROL_STATE_BYTES_MAX`.
    pub(super) fn bytes(&self) -> u64 {
        self.items_bytes.saturating_add(self.authors.bytes()).saturating_add(self.log.bytes())
    }

    /// Returns the newest applied revision.
    pub fn revision(&self) -> ControlRevision {
        self.log.latest()
    }

    /// Returns the log of recent changes.
    pub fn log(&self) -> &ChangeLog {
        &self.log
    }

    /// Returns the summary of a revision, or `None` if it has not been applied yet or is older than
    /// the compaction horizon.
    pub fn change_summary(&self, revision: u64) -> Option<Arc<ChangeSummaryV1>> {
        self.log.summary(ControlRevision(revision)).cloned()
    }

    /// Returns the authors of all items.
    pub fn authors(&self) -> &Authors {
        &self.authors
    }

    /// Returns a tenant's settings and its encrypted key.
    pub fn stored_tenant(&self, name: &str) -> Option<&StoredTenant> {
        self.tenants.get(name).map(|tenant| &**tenant)
    }

    /// Returns the number of tenants, excluding deleted tenants.
    pub fn tenant_count(&self) -> usize {
        self.tenants.len()
    }

    /// Returns the record of a home's backup keys, or of the master keys.
    pub fn key_record(&self, home: &str) -> Option<&KeyRecord> {
        self.key_records.get(home).map(|record| &**record)
    }

    /// Returns the records of the master keys and of all homes.
    pub fn key_records(&self) -> impl Iterator<Item = &KeyRecord> {
        self.key_records.values().map(|record| &**record)
    }

    /// Returns the deleted tenants.
    pub fn deleted_tenants(&self) -> &DeletedTenants {
        &self.deleted_tenants
    }

    /// Returns the deleted tenants whose agents have not all been erased, sorted by name.
    pub fn unfinished_deletions(&self) -> Vec<&DeletedTenant> {
        self.erasing_tenants.keys().filter_map(|name| self.deleted_tenants.get(name)).collect()
    }

    /// Returns the current limit with this number.
    pub fn limit(&self, number: LimitNumber) -> Option<&Arc<LimitSpec>> {
        self.limits.get(&number)
    }

    /// Returns all current limits with their numbers.
    pub fn limits(&self) -> impl Iterator<Item = (LimitNumber, &Arc<LimitSpec>)> {
        self.limits.iter().map(|(number, spec)| (*number, spec))
    }

    /// Returns the number of the tenant's current limit with this id.
    pub fn limit_number(&self, tenant: &str, id: &str) -> Option<LimitNumber> {
        self.limit_numbers.get(tenant)?.get(id).copied()
    }

    /// Returns the tenant's current limit with this id.
    pub fn limit_by_id(&self, tenant: &str, id: &str) -> Option<&LimitSpec> {
        self.limit(self.limit_number(tenant, id)?).map(Arc::as_ref)
    }

    /// Returns a tenant's current limits with their numbers, sorted by id.
    pub fn limits_of(&self, tenant: &str) -> impl Iterator<Item = (LimitNumber, &Arc<LimitSpec>)> {
        self.limit_numbers.iter_nested(tenant).filter_map(|(_, number)| Some((*number, self.limits.get(number)?)))
    }

    /// Returns how many limits a tenant has.
    pub(super) fn limit_count(&self, tenant: &str) -> usize {
        self.limit_numbers.len_nested(tenant)
    }

    /// Returns the number for the next new limit.
    pub(super) fn next_limit_number(&self) -> LimitNumber {
        LimitNumber(self.last_limit_number.0 + 1)
    }

    /// Returns the id of the limit with this number, or `#<number>` if it is unknown. This also
    /// works for limits that were removed after the compaction horizon.
    pub fn limit_name(&self, number: LimitNumber) -> String {
        let id = self.limit(number).map(|spec| &spec.id).or_else(|| self.removed_limits.get(&number));
        id.cloned().unwrap_or_else(|| format!("#{number}"))
    }

    /// Returns the active holds on more than one agent, each with the revision that placed it.
    pub fn active_holds(&self, now_ns: u64) -> impl Iterator<Item = (ControlRevision, &StoredHold)> {
        self.holds.all().filter(move |(_, hold)| hold.until_ns == 0 || hold.until_ns > now_ns)
    }

    /// Returns how many more approvals are needed to lift the holds on a scope. If the scope has
    /// several holds, this is the maximum over those holds. A hold that any one person can lift
    /// needs one approval.
    pub fn approvals_needed(&self, scope: &HoldScope, now_ns: u64) -> u8 {
        let matching = self.active_holds(now_ns).filter(|(_, hold)| hold.spec.scope == *scope);
        matching.map(|(_, hold)| hold.approvals_needed()).max().unwrap_or(0)
    }

    /// Returns the current automatic quarantine rule sets, with the cluster-wide set first.
    pub fn quarantine(&self) -> &QuarantineRuleSets {
        &self.quarantine
    }

    /// Returns all stored cluster bundles.
    pub fn cluster_bundles(&self) -> &BundleStore {
        &self.cluster_bundles
    }

    /// Returns `true` if a cluster policy bundle has ever been activated.
    pub fn has_had_policy(&self) -> bool {
        self.cluster_bundles.active().is_some()
    }

    /// Returns the text of the active bundle, or an empty string if no bundle is active.
    pub fn policy_text(&self) -> &str {
        self.cluster_bundles.active_text()
    }

    /// Returns a tenant's own bundles, or `None` if it has never stored a bundle.
    pub fn tenant_bundles(&self, tenant: KeyedId) -> Option<&Arc<BundleStore>> {
        self.tenant_bundles.get(&tenant)
    }

    /// Returns the erasures that may not be complete yet.
    pub fn open_erasures(&self) -> &OpenErasures {
        &self.erasures
    }

    /// Returns the revision of a tenant's deletion, or else of its latest erasure.
    pub fn last_erasure(&self, tenant: &str) -> Option<ControlRevision> {
        self.deleted_tenants
            .get(tenant)
            .map(|deleted| deleted.revision)
            .or_else(|| self.last_erasures.get(tenant).copied())
    }

    /// Returns the keyed id of the subject of each known erasure after revision `after`, with the
    /// revision of the subject's latest erasure.
    pub fn erased_subjects(&self, after: ControlRevision) -> BTreeMap<KeyedId, ControlRevision> {
        let newer = self.log.summaries_after(after);
        newer.filter_map(|summary| Some((summary.erasure.as_deref()?.subject, summary.revision))).collect()
    }

    /// Returns the newest `count` completed erasures after the compaction horizon. If `only` is
    /// set, returns only the erasure that was requested at that revision.
    pub fn closed_erasures(&self, only: Option<u64>, count: usize) -> Vec<(ControlRevision, ErasureV1)> {
        let closed_erasure = |summary: &ChangeSummaryV1| {
            let erasure = summary.erasure.as_deref().filter(|_| !self.erasures.contains_key(&summary.revision))?;
            Some((summary.revision, erasure.clone()))
        };
        match only {
            Some(only) => self.change_summary(only).and_then(|summary| closed_erasure(&summary)).into_iter().collect(),
            None => self.log.summaries_after(ControlRevision(0)).rev().filter_map(closed_erasure).take(count).collect(),
        }
    }

    /// Returns the legal holds that are active or were lifted after the compaction horizon.
    pub fn legal_holds(&self) -> &LegalHolds {
        &self.legal_holds
    }

    /// Returns the public signing keys of the cluster and its nodes.
    pub fn signing(&self) -> &Arc<SigningKeyHistory> {
        &self.signing
    }

    /// Returns the callers' credentials.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Returns the login sessions of the web console.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Returns the registered OIDC issuers.
    pub fn issuers(&self) -> &Issuers {
        &self.issuers
    }

    /// Returns the notification channels.
    pub fn channels(&self) -> &Channels {
        &self.channels
    }

    /// Returns the model prices.
    pub fn prices(&self) -> &Prices {
        &self.prices
    }

    /// Returns the cluster's topology, or `None` if it has not changed since bootstrap.
    pub fn topology(&self) -> Option<&Topology> {
        self.topology.as_deref()
    }
}
