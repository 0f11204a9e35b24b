//! The control state is the cluster's configuration, such as tenants, limits, policy bundles,
//! credentials and holds on more than one agent. A dedicated Raft group, the control group,
//! replicates it.
//!
//! The state is a set of typed maps and a log of recent changes ([`config::Config`]). A command is
//! validated against the maps and yields events. Each event gets a sequence number, called its
//! control revision, updates the maps and is appended to the log ([`log`]).
//!
//! Every node applies the same events to its own copy ([`view::ControlView`]). Partitions never
//! read this state directly. Instead, each event is translated into a control update, which
//! contains no names and is appended to every partition's own log. This module does not decide
//! actions.
//!
//! This file declares all commands ([`ControlCommandV1`]) and events ([`EventV1`]), and how an
//! event is described in the audit trail. Their other properties are declared in [`properties`].
//! The other submodules contain the validation and the state of each kind of configuration.

use std::collections::BTreeMap;
use std::ops::Deref;

use nethical_audit::keys::shared::KeyRecord;
use nethical_protocol::action::money;
use nethical_protocol::api::{EventType, PriceChange};
use nethical_protocol::control::{
    Author, Credential, CredentialMatch, HoldScope, HoldSpec, IssuerSpec, LimitEdit, LimitSpec, TenantSpec,
};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};
use nethical_protocol::limits::{CONTROL_STATE_BYTES_MAX, NAME_BYTES_MAX};
use nethical_protocol::settings::quarantine::QuarantineSpec;
use nethical_protocol::tables::ControlTable;
use nethical_protocol::time;

use authors::Item;
use config::{Config, StoredTenant};
use properties::WhenFull;
use signing_keys::{EventPosition, SigningCommandV1, SigningEventV1};
use tenant_policies::{TenantPolicyCommandV1, TenantPolicyEventV1};
use topology::TopologyChangeV1;

pub(crate) mod authors;
pub(crate) mod blocklist;
pub(crate) mod bundle_store;
pub mod cache;
mod change;
pub(crate) mod channels;
pub(crate) mod check;
pub(crate) mod cluster_log;
pub mod compile_cache;
pub(crate) mod config;
pub mod contact;
pub mod credentials;
pub(crate) mod deleted_tenants;
mod erasures;
pub mod holds;
pub(crate) mod home_dependents;
pub(crate) mod homes;
mod key_records;
pub(crate) mod legal_holds;
pub mod log;
mod machine;
pub(crate) mod policies;
mod prices;
pub(crate) mod properties;
mod quarantine;
mod restore;
pub(crate) mod revoked_changes;
pub(crate) mod sessions;
pub mod signing_keys;
mod table;
mod table_usage;
pub(crate) mod tenant_policies;
pub(crate) mod tools;
pub mod topology;
pub mod transfer;
mod updates;
pub mod validation;
pub mod view;

pub use change::{ChangeResult, ChangeV1, ControlEntryV1};
pub use machine::ControlMachine;

/// The change log is compacted once its events take this many encoded bytes.
const COMPACT_AFTER_BYTES: u64 = 4 * 1024 * 1024;

/// A command that changes the control state.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ControlCommandV1 {
    /// Creates a tenant or updates its settings.
    PutTenant {
        /// The tenant's name and settings.
        spec: TenantSpec,
        /// The tenant's secret key, encrypted with a key-encryption key. Ignored if the tenant
        /// already exists.
        #[serde(with = "nethical_protocol::binary::byte_string")]
        wrapped_key: Vec<u8>,
    },
    /// Creates or replaces a limit.
    PutLimit(LimitSpec, LimitEdit),
    /// Removes a limit.
    RemoveLimit {
        /// The tenant that the limit applies to.
        tenant: String,
        /// Id of the limit.
        id: String,
    },
    /// Stores and activates a policy bundle.
    PutPolicy {
        /// SHA-256 digest of the bundle's text.
        digest: [u8; 32],
        /// The bundle's text, which the proposer has already validated.
        text: String,
    },
    /// Places a hold on more than one agent.
    PlaceHold(HoldSpec),
    /// Lifts a hold with the given scope.
    LiftHold(HoldSpec),
    /// Lifts the automatic holds on a user or session, which the partitions store.
    ReleaseOffender {
        /// Name of the tenant.
        tenant: String,
        /// Keyed id of the user or session.
        id: KeyedId,
    },
    /// Stores and activates the cluster's first policy bundle. Has no effect if a bundle has ever
    /// been activated before.
    PutFirstPolicy {
        /// SHA-256 digest of the bundle's text.
        digest: [u8; 32],
        /// The bundle's text, which the proposer has already validated.
        text: String,
    },
    /// Stores a policy bundle without activating it.
    StoreBundle {
        /// SHA-256 digest of the bundle's text.
        digest: [u8; 32],
        /// The bundle's text, which the proposer has already validated.
        text: String,
    },
    /// Activates a stored bundle.
    ActivateBundle {
        /// Digest of the bundle.
        digest: [u8; 32],
    },
    /// Reactivates the previous bundle.
    RollbackPolicy,
    /// Removes a stored bundle.
    RemoveBundle {
        /// Digest of the bundle.
        digest: [u8; 32],
    },
    /// Sets the automatic quarantine rules of a tenant or of the cluster.
    PutQuarantine(QuarantineSpec),
    /// Erases the encrypted content of all audit records about one agent or person.
    Erase(ErasureV1),
    /// Sets a legal hold, which exempts audit records from expiry and erasure.
    SetLegalHold(legal_holds::LegalHoldV1),
    /// Lifts a legal hold.
    LiftLegalHold {
        /// Revision that set the hold.
        id: ControlRevision,
        /// Name of the person who lifts the hold, as supplied in the request.
        by: String,
    },
    /// Rotates or retires signing keys.
    Signing(SigningCommandV1),
    /// Changes the cluster's membership, or the nodes that host a Raft group. The first such change
    /// also records the cluster's initial topology, so the command includes that topology.
    Topology(TopologyChangeV1),
    /// Creates a credential.
    PutCredential {
        /// The new credential. Its timestamps are set when the command is applied.
        credential: Credential,
        /// Lifetime of the credential in seconds, or 0 if it never expires.
        ttl_s: u64,
        /// For a key rotation, the id of the old credential and the number of seconds for which it
        /// remains valid.
        replaces: Option<(String, u64)>,
    },
    /// Registers the admin token with this digest, unless it has ever been registered before.
    AddAdminToken(CredentialMatch),
    /// Revokes a credential.
    RevokeCredential {
        /// Id of the credential.
        id: String,
        /// Whether to keep the credentials that were created with this credential.
        keep_children: bool,
    },
    /// Removes items that a revoked credential has set, given with the revisions that set them. An item
    /// is skipped if it has changed since, or cannot be removed automatically.
    RemoveItems(BTreeMap<Item, ControlRevision>),
    /// Registers an OIDC issuer or updates its configuration.
    PutIssuer(IssuerSpec),
    /// Removes an OIDC issuer.
    RemoveIssuer {
        /// Name of the issuer.
        name: String,
        /// Whether to keep the credentials that were created with this issuer's tokens.
        keep_children: bool,
    },
    /// Deletes a tenant.
    DeleteTenant(deleted_tenants::TenantDeletedV1),
    /// Removes the key of a deleted tenant's pseudonyms.
    EraseTenant(deleted_tenants::TenantErasedV1),
    /// Adds a network to the block list.
    BlockNetwork {
        /// The network, as written in the request.
        network: String,
        /// The reason supplied in the request.
        reason: String,
    },
    /// Removes a network from the block list. The value is the network as written in the request.
    UnblockNetwork(String),
    /// Activates or discards a tenant's new rules for assigning agents to homes. New rules stay
    /// pending until the partitions have checked that they would not move an existing agent.
    ResolvePendingHomes(homes::HomeRulesResultV1),
    /// Changes a tenant's own policy bundles.
    TenantPolicy(TenantPolicyCommandV1),
    /// Sets and removes model prices.
    ChangePrices(PriceChange),
    /// Creates or replaces a notification channel.
    PutChannel(channels::ChannelV1),
    /// Removes a notification channel.
    RemoveChannel {
        /// The tenant that owns the channel, or empty for a cluster-wide channel.
        tenant: String,
        /// Name of the channel.
        name: String,
    },
    /// Marks the erasure requests that were made at these revisions as complete. This command is
    /// sent once all partitions of the affected tenants have erased the data.
    CloseErasures(Vec<ControlRevision>),
    /// Starts a login session. Its start time is set when the command is applied.
    StartSession(sessions::SessionV1),
    /// Ends the login session with this id.
    EndSession(String),
    /// Activates a new master key, or a new backup key of a home.
    PutKeys(KeyRecord),
    /// Activates a new master key, together with a recovery key that the caller has chosen.
    ReplaceRecoveryKey(KeyRecord),
}

impl ControlCommandV1 {
    /// Validates the command against the current control state. Returns the resulting event, or
    /// `None` if the command would change nothing.
    fn to_event(
        &self,
        state: &ControlState,
        author: &Author,
        position: EventPosition,
    ) -> Result<Option<EventV1>, Problem> {
        let bundles = state.cluster_bundles();
        match self {
            Self::PutTenant { spec, wrapped_key } => check::put_tenant(state, spec, wrapped_key),
            Self::PutLimit(spec, edit) => check::limit::put(state, author, spec, edit),
            Self::RemoveLimit { tenant, id } => check::limit::remove(state, tenant, id),
            Self::PutPolicy { digest, text } => policies::commands::put(bundles, digest, text),
            Self::PutFirstPolicy { .. } if state.has_had_policy() => Ok(None),
            Self::PutFirstPolicy { digest, text } => policies::commands::put(bundles, digest, text),
            Self::PlaceHold(spec) => check::place_hold(state, author, spec),
            Self::LiftHold(spec) => check::lift_hold(state, author, spec),
            Self::ReleaseOffender { tenant, id } => {
                Ok(Some(EventV1::OffenderReleased { tenant: tenant.clone(), id: *id }))
            }
            Self::StoreBundle { digest, text } => policies::commands::store(bundles, digest, text),
            Self::ActivateBundle { digest } => policies::commands::activate(bundles, digest),
            Self::RollbackPolicy => policies::commands::rollback(bundles),
            Self::RemoveBundle { digest } => policies::commands::remove(bundles, digest),
            Self::PutQuarantine(spec) => quarantine::event_of(state, spec),
            Self::Erase(erasure) => erasures::open(state, erasure),
            Self::CloseErasures(ids) => Ok(erasures::close(state, ids)),
            Self::SetLegalHold(hold) => legal_holds::set(state, hold),
            Self::LiftLegalHold { id, by: author } => legal_holds::lift(state, *id, author),
            Self::Signing(command) => signing_keys::event_of(state, command, position),
            Self::Topology(command) => topology::event_of(state, command),
            Self::PutCredential { credential, ttl_s, replaces } => {
                credentials::put(state, author, credential, *ttl_s, replaces.as_ref())
            }
            Self::AddAdminToken(token_digest) => credentials::add_admin_token(state, author, token_digest),
            Self::RevokeCredential { id, .. } => credentials::revoke(state, id),
            Self::RemoveItems(items) => Ok(revoked_changes::removal_events(state, author, items).into_iter().next()),
            Self::StartSession(session) => Ok(sessions::start(state, session)),
            Self::EndSession(id) => Ok(sessions::end(state, id)),
            Self::PutKeys(record) | Self::ReplaceRecoveryKey(record) => key_records::put(state, record),
            Self::PutIssuer(spec) => credentials::issuers::put(state, spec),
            Self::RemoveIssuer { name, .. } => credentials::issuers::remove(state, name),
            Self::DeleteTenant(command) => check::tenant_deletion::delete(state, command),
            Self::EraseTenant(erased) => check::tenant_deletion::erase(state, erased),
            Self::BlockNetwork { network, reason } => blocklist::add(state, network, reason),
            Self::UnblockNetwork(network) => blocklist::remove(state, network),
            Self::ResolvePendingHomes(result) => homes::resolve_pending(state, result),
            Self::TenantPolicy(command) => Ok(tenant_policies::events(state, command)?.into_iter().next()),
            Self::ChangePrices(change) => prices::event_of(state, change),
            Self::PutChannel(channel) => channels::put(state, channel),
            Self::RemoveChannel { tenant, name } => channels::remove(state, tenant, name),
        }
    }
}

/// A committed change to the control state.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum EventV1 {
    /// A tenant was created or its settings were updated.
    Tenant {
        /// The tenant's name and settings.
        spec: TenantSpec,
        /// The tenant's secret key, encrypted with a key-encryption key.
        #[serde(with = "nethical_protocol::binary::byte_string")]
        wrapped_key: Vec<u8>,
    },
    /// A limit was created or replaced.
    Limit {
        /// Number of the limit. It stays the same when the limit is replaced.
        number: LimitNumber,
        /// The limit's definition, as requested.
        spec: LimitSpec,
    },
    /// A limit was removed.
    LimitRemoved {
        /// Number of the limit.
        number: LimitNumber,
        /// The tenant that owned the limit.
        tenant: String,
        /// Id of the limit.
        id: String,
    },
    /// A policy bundle was stored and activated.
    Policy {
        /// SHA-256 digest of the bundle's text.
        digest: [u8; 32],
        /// The bundle's text, which is cleared when the bundle is removed.
        text: String,
    },
    /// A hold on more than one agent was placed.
    Hold {
        /// The hold as requested. The requester's name and the reason are personal data, so they
        /// are cleared after the hold is lifted or expires.
        spec: HoldSpec,
        /// When the hold expires, or 0 if it never expires. Each partition compares this with the
        /// timestamps in its own Raft log.
        until_ns: u64,
    },
    /// The automatic holds on a user or session were lifted.
    OffenderReleased {
        /// Name of the tenant.
        tenant: String,
        /// Keyed id of the user or session.
        id: KeyedId,
    },
    /// A hold was lifted.
    HoldLifted {
        /// Revision that placed the hold.
        id: ControlRevision,
        /// Name of the last person who approved lifting the hold, or empty if the request named no
        /// person.
        approver: String,
        /// The tenant that the hold applied to, or empty if it applied to several tenants.
        tenant: String,
    },
    /// A policy bundle was stored but not activated.
    BundleStored {
        /// SHA-256 digest of the bundle's text.
        digest: [u8; 32],
        /// The bundle's text, which is cleared when the bundle is removed.
        text: String,
    },
    /// A stored bundle was activated.
    PolicyActivated {
        /// Digest of the bundle.
        digest: [u8; 32],
    },
    /// A bundle was removed together with its text.
    BundleRemoved {
        /// Digest of the bundle.
        digest: [u8; 32],
    },
    /// A person approved lifting a hold, but the hold stays active until more people approve.
    HoldLiftApproved {
        /// Revision that placed the hold.
        id: ControlRevision,
        /// Name of the person who approved.
        approver: String,
        /// The tenant that the hold applies to, or empty if the hold is not limited to one tenant.
        tenant: String,
    },
    /// Automatic quarantine rules were set. An empty list removes the existing rules.
    Quarantine(QuarantineSpec),
    /// The erasure of the audit record content about one agent or person was requested. The event
    /// does not contain the name of that agent or person.
    SubjectErased(ErasureV1),
    /// A legal hold was set, which exempts the covered records from expiry and erasure. The event
    /// does not contain the name of the covered agent or person.
    LegalHold(legal_holds::LegalHoldV1),
    /// A legal hold was lifted.
    LegalHoldLifted(legal_holds::LegalHoldLiftedV1),
    /// The signing keys changed. The event contains no secret key material.
    Signing(SigningEventV1),
    /// The cluster's membership or the placement of a Raft group changed.
    Topology(TopologyChangeV1),
    /// A credential was created.
    Credential {
        /// The new credential.
        credential: Credential,
        /// For a key rotation, the id of the old credential and its new expiry time.
        replaces: Option<(String, u64)>,
    },
    /// A credential was revoked.
    CredentialRevoked {
        /// Id of the credential.
        id: String,
        /// Set if the credential was revoked automatically, because the identity that created it
        /// was revoked or removed. The value is the id of the revoked credential, or the
        /// [`credentials::cascade::issuer_prefix`] of the removed OIDC issuer.
        cause: Option<String>,
    },
    /// An OIDC issuer was registered, or its configuration was replaced.
    Issuer(IssuerSpec),
    /// An OIDC issuer was removed.
    IssuerRemoved {
        /// Name of the issuer.
        name: String,
    },
    /// A tenant was deleted.
    TenantDeleted(deleted_tenants::TenantDeletedV1),
    /// The key of a deleted tenant's pseudonyms was removed.
    TenantErased(deleted_tenants::TenantErasedV1),
    /// Sets the expiry of a credential that was replaced in a key rotation. This event is produced
    /// only when the cluster is restored from a backup.
    CredentialExpiry {
        /// Id of the replaced credential.
        id: String,
        /// When the credential expires, in nanoseconds since the Unix epoch.
        until_ns: u64,
    },
    /// A network was added to the block list, or the reason for blocking it was updated.
    NetworkBlocked {
        /// The network in canonical form.
        network: String,
        /// The reason supplied in the request.
        reason: String,
    },
    /// A network, in canonical form, was removed from the block list.
    NetworkUnblocked(String),
    /// A tenant's own policy bundles changed.
    TenantPolicy(TenantPolicyEventV1),
    /// Model prices changed.
    Prices(PriceChange),
    /// A notification channel was created or replaced.
    Channel(channels::ChannelV1),
    /// A notification channel was removed.
    ChannelRemoved {
        /// Revision that created the channel.
        id: ControlRevision,
        /// The tenant that owned the channel, or empty for a cluster-wide channel.
        tenant: String,
        /// Name of the channel.
        name: String,
    },
    /// The erasures that were requested at these revisions are complete.
    ErasuresClosed(Vec<ControlRevision>),
    /// A new master key, or a new backup key of a home, was activated.
    Keys(KeyRecord),
    /// The master key that the preceding event activated has a new recovery key.
    RecoveryKeyReplaced,
    /// The cluster took an item over from a tenant, by setting the value that it already had.
    ItemClaimed(Item),
    /// A user logged in to the web console.
    SessionStarted(sessions::SessionV1),
    /// A user logged out.
    SessionEnded {
        /// Id of the session.
        id: String,
        /// The tenant of the user's credential, or empty for all tenants.
        tenant: String,
    },
}

impl EventV1 {
    /// Returns the text of the cluster policy bundle that this event stores. The text is empty for
    /// other events and for bundles that have since been removed.
    pub fn bundle_text(&self) -> &str {
        match self {
            Self::Policy { text, .. } | Self::BundleStored { text, .. } => text,
            _ => "",
        }
    }

    /// Describes the event for the audit trail.
    ///
    /// The text never names an agent, session or person, because those names must be erasable. The
    /// audit record of a configuration change contains a digest of this text, so the wording must
    /// never change.
    fn describe(&self) -> String {
        let policy_name = |digest: &[u8; 32]| format!("policy {}", hex::encode(&digest[..6]));
        match self {
            Self::Tenant { spec, .. } => format!("tenant {} configured", spec.tenant),
            Self::TenantDeleted(deletion) => format!("tenant {} deleted", deletion.tenant),
            Self::TenantErased(erased) => format!("pseudonym key of {} removed", erased.tenant),
            Self::Limit { spec, .. } => format!("limit {} set for {}", spec.id, spec.tenant),
            Self::LimitRemoved { tenant, id, .. } => format!("limit {id} removed from {tenant}"),
            Self::Policy { digest, .. } | Self::PolicyActivated { digest } => {
                format!("{} activated", policy_name(digest))
            }
            Self::BundleStored { digest, .. } => format!("{} stored", policy_name(digest)),
            Self::BundleRemoved { digest } => format!("{} removed", policy_name(digest)),
            Self::Hold { spec, .. } => {
                format!("hold placed in {}", tenant_or_cluster(spec.scope.tenant().unwrap_or("")))
            }
            Self::HoldLiftApproved { id, .. } => format!("approval to lift hold {id} recorded"),
            Self::HoldLifted { id, .. } => format!("hold {id} lifted"),
            Self::OffenderReleased { tenant, .. } => format!("automatic hold on a user or session lifted in {tenant}"),
            Self::Quarantine(spec) => format!("quarantine rules set for {}", tenant_or_cluster(&spec.tenant)),
            Self::SubjectErased(erasure) => format!("erasure requested in {}", erasure.tenant),
            Self::ErasuresClosed(ids) => format!("{} erasures completed", ids.len()),
            Self::LegalHold(hold) => format!("legal hold set in {}", hold.tenant),
            Self::LegalHoldLifted(lifted) => format!("legal hold {} lifted", lifted.id),
            Self::Signing(_) => "signing keys changed".to_owned(),
            Self::Topology(topology_change) => topology_change.describe(),
            Self::Credential { credential: Credential { id, role, tenant, .. }, replaces } => {
                let replaced =
                    replaces.as_ref().map_or(String::new(), |(replaced, _)| format!(" to replace {replaced}"));
                format!(
                    "credential {id} created with role {} in {}{replaced}",
                    role.as_str(),
                    tenant_or_cluster(tenant)
                )
            }
            Self::CredentialExpiry { id, .. } => format!("credential {id} replaced"),
            Self::CredentialRevoked { id, .. } => format!("credential {id} revoked"),
            Self::SessionStarted(session) => format!("login session {} started", session.id),
            Self::SessionEnded { id, .. } => format!("login session {id} ended"),
            Self::Keys(record) => key_records::describe(record),
            Self::RecoveryKeyReplaced => "recovery key replaced".to_owned(),
            Self::ItemClaimed(item) => format!("{item} taken over by the cluster"),
            Self::Issuer(spec) => format!("OIDC issuer {} configured", spec.name),
            Self::IssuerRemoved { name } => format!("OIDC issuer {name} removed"),
            Self::NetworkBlocked { network, .. } => format!("network {network} blocked"),
            Self::NetworkUnblocked(network) => format!("network {network} unblocked"),
            Self::TenantPolicy(event) => event.describe(),
            Self::Prices(change) => prices::describe(change),
            Self::Channel(channel) => {
                format!("channel {} configured for {}", channel.spec.name, tenant_or_cluster(&channel.spec.tenant))
            }
            Self::ChannelRemoved { tenant, name, .. } => {
                format!("channel {name} removed from {}", tenant_or_cluster(tenant))
            }
        }
    }

    /// Returns the details that [`Self::describe`] omits. Like the description, they never name an
    /// agent, session or person.
    fn detail(&self) -> String {
        let json_without = |value: serde_json::Result<serde_json::Value>, omitted_fields: &[&str]| {
            let mut fields = value.ok().and_then(|value| value.as_object().cloned()).unwrap_or_default();
            fields.retain(|name, _| !omitted_fields.contains(&name.as_str()));
            serde_json::Value::Object(fields).to_string()
        };
        match self {
            Self::Tenant { spec, .. } => json_without(serde_json::to_value(spec), &["tenant", "agent_homes"]),
            Self::Quarantine(spec) => json_without(serde_json::to_value(spec), &["tenant"]),
            Self::Limit { spec, .. } => {
                let key: String = spec.key.iter().map(|key_part| format!(", per {}", key_part.as_str())).collect();
                let tools: String = spec.tool_patterns().map(|tool| format!(", for tool {tool}")).collect();
                let agent = if spec.agent.is_empty() { "" } else { ", for one agent only" };
                let cohort =
                    if spec.cohort.is_empty() { String::new() } else { format!(", only for cohort {}", spec.cohort) };
                let except =
                    if spec.except.is_empty() { String::new() } else { format!(", exemptions: {}", spec.except.len()) };
                format!(
                    "{}: {}{key}{agent}{cohort}{except}{tools}; {} mode",
                    money::format_amount(&spec.unit, 0).1,
                    spec.amount_text(),
                    spec.mode.as_str()
                )
            }
            Self::Hold { spec, .. } => {
                let scope_text = match &spec.scope {
                    HoldScope::Tool { tool, .. } => format!("tool {tool}"),
                    HoldScope::Region { region, .. } => format!("region {region}"),
                    HoldScope::Cohort { cohort, .. } => format!("cohort {cohort}"),
                    HoldScope::Session { .. } | HoldScope::Agent { .. } => "one session".to_owned(),
                    HoldScope::User { .. } => "one user".to_owned(),
                    HoldScope::Tenant { .. } | HoldScope::All => "all agents".to_owned(),
                };
                let duration = if spec.ttl_s == 0 {
                    "until the hold is lifted".to_owned()
                } else {
                    format!("for {}", time::format_duration(spec.ttl_s))
                };
                format!("{} {scope_text} {duration}", spec.effect.as_str())
            }
            Self::Credential { credential, .. } if !credential.groups.is_empty() => {
                format!("groups: {}", credential.groups.join(", "))
            }
            Self::Credential { credential, .. } if !credential.regions.is_empty() => {
                format!("regions: {}", credential.regions.join(", "))
            }
            Self::Issuer(spec) => spec.url.clone(),
            Self::Channel(channel) => channel.describe(),
            _ => String::new(),
        }
    }
}

fn tenant_or_cluster(tenant: &str) -> &str {
    if tenant.is_empty() { "the cluster" } else { tenant }
}

/// An erasure request, as stored in the control state.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ErasureV1 {
    /// The tenant that the data subject belongs to.
    pub tenant: String,
    /// Pseudonym of the agent or person, which is an HMAC of the name.
    pub subject: KeyedId,
    /// `true` if the data subject is a person, or `false` if it is an agent.
    pub is_person: bool,
    /// The legal holds that the requesting node found to cover none of the subject's records.
    pub unrelated_holds: Vec<ControlRevision>,
    /// Reason for the erasure.
    pub reason: String,
    /// Time of the request, in nanoseconds since the Unix epoch on the control group leader's wall
    /// clock.
    pub at_ns: u64,
}

/// An event with its revision.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RevisionedEventV1 {
    /// The event's control revision. Revisions are consecutive and start at 1.
    pub revision: ControlRevision,
    /// Who requested the change.
    pub author: Author,
    /// Time of the change, in nanoseconds since the Unix epoch.
    pub at_ns: u64,
    /// The change.
    pub event: EventV1,
}

impl RevisionedEventV1 {
    fn summary(&self) -> ChangeSummaryV1 {
        /// Maximum length of a summary's `detail` field, in characters. Many summaries are kept in
        /// memory, and the tool names of a single limit can take kilobytes.
        const DETAIL_CHARS_MAX: usize = 400;
        let Self { revision, author, event, .. } = self;
        let description = event.describe();
        let properties = event.properties();
        let tenant = properties.tenant.to_owned();
        let mut detail = event.detail();
        if let Some((end, _)) = detail.char_indices().nth(DETAIL_CHARS_MAX) {
            detail = format!("{}…", &detail[..end]);
        }
        let erasure = if let EventV1::SubjectErased(erasure) = event { Some(Box::new(erasure.clone())) } else { None };
        let notification_type = properties.notification;
        let edited_item = authors::edited_item(event);
        let author = author.credential.clone();
        ChangeSummaryV1 {
            revision: *revision,
            author,
            description,
            tenant,
            detail,
            notification_type,
            erasure,
            edited_item,
        }
    }
}

/// A human-readable summary of a revision for the audit trail. The summary remains available after
/// compaction has dropped the event.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ChangeSummaryV1 {
    /// The revision.
    pub revision: ControlRevision,
    /// Id of the credential that requested the change, or empty if the cluster made the change
    /// automatically.
    pub author: String,
    /// Description of the change.
    pub description: String,
    /// The tenant whose configuration changed, or empty for a cluster-wide change.
    pub tenant: String,
    /// The new values, if the description omits them.
    pub detail: String,
    /// The event type that is sent to notification channels for this change, if any.
    pub notification_type: Option<EventType>,
    /// The erasure that this revision requested, if any. It is stored in the summary so that
    /// completed erasures can still be listed.
    pub erasure: Option<Box<ErasureV1>>,
    /// The item that the revision changed, if later changes of that item keep the settings that they omit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edited_item: Option<Item>,
}

/// The replicated state of the control group: the configuration, to which it dereferences, and the
/// time of the latest change.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct ControlState {
    config: Config,
    now_ns: u64,
}

impl Deref for ControlState {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}

impl ControlState {
    /// Returns a copy of a configuration on which changes can be tried without committing them.
    pub(crate) fn for_dry_run(config: Config) -> Self {
        Self { config, ..Self::default() }
    }

    /// Applies a change at the given position in the control group's log. The result is
    /// deterministic, so it is the same on every replica.
    pub fn apply(&mut self, change: &ChangeV1, position: EventPosition) -> ChangeResult {
        match credentials::check_author(self, change) {
            Ok(()) => self.reapply(change, position),
            Err(problem) => ChangeResult::Refused(problem),
        }
    }

    /// Like [`Self::apply`], but accepts a revoked author. A restore uses this to repeat earlier changes.
    pub(crate) fn reapply(&mut self, change: &ChangeV1, position: EventPosition) -> ChangeResult {
        self.now_ns = self.now_ns.max(change.now_ns);
        let before = self.revision();
        if let Err(problem) = self.execute(change, position) {
            return ChangeResult::Refused(problem);
        }
        for claim in authors::claim_events(self, &change.author, &change.command) {
            self.commit_event(claim, &change.author);
        }

        let after = self.revision();
        if after == before { ChangeResult::Unchanged(after) } else { ChangeResult::Applied(after) }
    }

    /// Validates a change and commits its events. Commits nothing if it fails.
    fn execute(&mut self, change: &ChangeV1, position: EventPosition) -> Result<(), Problem> {
        authors::check_owner(self, &change.author, &change.command)?;
        let cascade = credentials::cascade::revocation_events(self, change)?;
        let Some(event) = change.command.to_event(self, &change.author, position)? else { return Ok(()) };

        // Pending homes must be resolved even if the state is full, or they would stay pending.
        let resolves_pending_homes = matches!(change.command, ControlCommandV1::ResolvePendingHomes(_));
        let adds_configuration = event.properties().when_full == WhenFull::Refuse;
        let is_full = self.bytes() >= ControlTable::Configuration.capacity() as u64;
        if adds_configuration && !resolves_pending_homes && is_full {
            return Err(invalid(ControlTable::Configuration.full_message()));
        }
        self.evict_bundles_for(event.bundle_text().len(), &change.author);

        // A command can yield several events, of which `to_event` returned only the first. The
        // others are computed before that event changes the state.
        let follow_up_events = match (&event, &change.command) {
            (EventV1::TenantDeleted(deletion), _) => {
                let bundles = tenant_policies::cleanup_events(self, &deletion.tenant, deletion.id);
                [
                    check::tenant_deletion::cleanup_events(self, &deletion.tenant),
                    bundles,
                    channels::cleanup_events(self, &deletion.tenant),
                ]
                .concat()
            }
            (EventV1::Credential { credential, .. }, _) => credentials::evictions(self, credential),
            (_, ControlCommandV1::TenantPolicy(command)) => {
                tenant_policies::events(self, command).unwrap_or_default().into_iter().skip(1).collect()
            }
            (_, ControlCommandV1::ReplaceRecoveryKey(_)) => vec![EventV1::RecoveryKeyReplaced],
            (_, ControlCommandV1::RemoveItems(items)) => {
                revoked_changes::removal_events(self, &change.author, items).into_iter().skip(1).collect()
            }
            _ => cascade,
        };

        self.commit_event(event, &change.author);
        follow_up_events.into_iter().for_each(|event| self.commit_event(event, &change.author));
        Ok(())
    }

    /// Evicts old bundles to make room for a new bundle of `bytes` bytes. Each eviction is recorded
    /// as a separate event.
    fn evict_bundles_for(&mut self, bytes: usize, author: &Author) {
        if bytes > 0 {
            let evicted = policies::select_evictions(self.cluster_bundles(), bytes).unwrap_or_default();
            evicted.into_iter().for_each(|digest| self.commit_event(EventV1::BundleRemoved { digest }, author));
        }
    }

    /// Commits an event as the next revision.
    fn commit_event(&mut self, event: EventV1, author: &Author) {
        let revision = ControlRevision(self.revision().0 + 1);
        self.config.apply(&RevisionedEventV1 { revision, author: author.clone(), at_ns: self.now_ns, event });
    }

    /// Returns `true` if it is worth proposing a compaction up to `through`. That is the case if
    /// the compaction covers at least `revisions_min` new revisions, if the log has reached
    /// `COMPACT_AFTER_BYTES`, or if the state has reached its maximum size.
    pub fn is_compaction_due(&self, through: ControlRevision, revisions_min: u64) -> bool {
        let revisions = through.0.saturating_sub(self.log().compacted().0);
        let is_large = self.log().bytes() >= COMPACT_AFTER_BYTES || self.bytes() >= CONTROL_STATE_BYTES_MAX;
        revisions > 0 && (revisions >= revisions_min || is_large)
    }

    /// Drops the events up to revision `through`, which every partition must have applied.
    /// Tombstones and summaries are kept for the last `retained` revisions up to `through`.
    pub fn compact(&mut self, through: ControlRevision, retained: u64) {
        let through = through.min(self.revision());
        self.config.truncate(through, ControlRevision(through.0.saturating_sub(retained)));
    }

    /// Returns the configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the events that compaction has not dropped.
    #[cfg(test)]
    fn retained_events(&self) -> Vec<RevisionedEventV1> {
        self.log().events_after(ControlRevision(0)).cloned().collect()
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.now_ns
    }
}

/// Returns an `invalid-change` error with the given detail.
pub(crate) fn invalid(detail: impl Into<String>) -> Problem {
    Problem::new(Code::InvalidChange, detail)
}

/// Returns a tenant, or fails with `unknown-tenant` if it does not exist.
fn existing_tenant<'a>(state: &'a ControlState, tenant: &str) -> Result<&'a StoredTenant, Problem> {
    state
        .stored_tenant(tenant)
        .ok_or_else(|| Problem::new(Code::UnknownTenant, format!("there is no tenant {tenant:?}")))
}

/// Fails with `unknown-tenant` if the tenant does not exist.
fn check_tenant(state: &ControlState, tenant: &str) -> Result<(), Problem> {
    existing_tenant(state, tenant).map(drop)
}

/// Fails if a free-text field is longer than `NAME_BYTES_MAX` bytes.
fn check_length(field: &str, text: &str) -> Result<(), Problem> {
    if text.len() > NAME_BYTES_MAX {
        return Err(invalid(format!("{field} is longer than {NAME_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// Fails if a name is empty, is too long or contains a control character.
pub(crate) fn check_name(field: &str, name: &str) -> Result<(), Problem> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(invalid(format!("{field} must be 1 to {NAME_BYTES_MAX} bytes long, but has {} bytes", name.len())));
    }
    if name.chars().any(char::is_control) {
        return Err(invalid(format!("{field} must not contain a control character")));
    }
    Ok(())
}
