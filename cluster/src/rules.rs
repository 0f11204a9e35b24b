//! State of the control group: tenants, limits, policy bundles and holds on more than one
//! agent, as numbered revisions.
//!
//! Each revision is one event. Partitions never read this state: a pump writes the *facts* of each
//! event into their own logs (ARCHITECTURE 2). Nodes build a [`view::ControlView`] with all names
//! from the same events. Superseded events are dropped ([`compaction`]). Actions are not decided
//! here.
//!
//! This file declares every change ([`ControlCommandV1`]) and every event ([`EventV1`]), with the properties
//! that differ between them. The checks and the state of each kind of rule are in a module below.

use std::collections::BTreeMap;

use nethical_protocol::action::money;
use nethical_protocol::api::{EventType, PriceChange};
use nethical_protocol::control::{Credential, HoldScope, HoldSpec, IssuerSpec, LimitSpec, Placement, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};
use nethical_protocol::limits::{NAME_BYTES_MAX, RULES_BYTES_MAX};
use nethical_protocol::settings::quarantine::QuarantineSpec;
use nethical_protocol::size::encoded_bytes;
use nethical_protocol::{probe, time};

use crate::rules::signing_keys::{EventPosition, SigningCommandV1, SigningEventV1};
use crate::rules::tenant_policies::{BundleEventV1, TenantPolicyCommandV1, TenantPolicyEventV1};
use crate::rules::topology::TopologyChangeV1;

pub mod blocklist;
pub mod cache;
mod change;
pub mod channels;
pub mod check;
pub mod cluster_log;
pub mod compaction;
pub mod compiled;
pub mod contact;
pub mod credentials;
pub mod ended;
pub mod erasures;
mod facts;
pub mod homes;
pub mod legal_holds;
mod machine;
pub mod policies;
pub mod prices;
pub mod quarantine;
mod restore;
pub mod signing_keys;
pub mod tenant_policies;
pub mod tools;
pub mod topology;
pub mod undo;
pub mod validation;
pub mod view;

pub use change::{ChangeResult, ChangeV1, ControlEntryV1};
pub use machine::ControlMachine;

/// Requests to the control group.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ControlCommandV1 {
    /// Create a tenant.
    PutTenant {
        /// The tenant.
        spec: TenantSpec,
        /// Encrypted key of the tenant. Unused if the tenant exists.
        wrapped_key: Vec<u8>,
    },
    /// Set a limit.
    PutLimit(LimitSpec),
    /// Remove a limit.
    RemoveLimit {
        /// Tenant of the limit.
        tenant: String,
        /// Id of the limit.
        id: String,
    },
    /// Store and activate a policy bundle.
    PutPolicy {
        /// SHA-256 of the text.
        digest: [u8; 32],
        /// Text of the bundle, validated by the proposer.
        text: String,
    },
    /// Place a hold.
    PlaceHold(HoldSpec),
    /// Lift the holds of this scope.
    LiftHold(HoldSpec),
    /// Activate a policy bundle if the cluster never had one.
    FirstPolicy {
        /// SHA-256 of the text.
        digest: [u8; 32],
        /// Text of the bundle, validated by the proposer.
        text: String,
    },
    /// Store a policy bundle.
    StoreBundle {
        /// SHA-256 of the text.
        digest: [u8; 32],
        /// Text of the bundle, validated by the proposer.
        text: String,
    },
    /// Activate a stored bundle.
    ActivateBundle {
        /// Digest of the bundle.
        digest: [u8; 32],
    },
    /// End the canary. Without one, activate the previous bundle again.
    RollbackPolicy,
    /// Remove a stored bundle.
    RemoveBundle {
        /// Digest of the bundle.
        digest: [u8; 32],
    },
    /// Evaluate a stored bundle in the shadow of the active one.
    ShadowPolicy {
        /// Digest of the bundle. `None` ends the shadow policy.
        digest: Option<[u8; 32]>,
    },
    /// Let a stored bundle decide for a share of agents.
    CanaryBundle {
        /// Digest of the bundle.
        digest: [u8; 32],
        /// Percentage of agents, from 1 to 100.
        percent: u8,
    },
    /// Set the rules for automatic quarantine of a tenant or the cluster.
    PutQuarantine(QuarantineSpec),
    /// Erase the bodies about a subject.
    Erase(ErasureV1),
    /// Set a legal hold.
    SetLegalHold(legal_holds::LegalHoldV1),
    /// Lift a legal hold.
    LiftLegalHold {
        /// Revision that set the hold.
        id: ControlRevision,
        /// Name of the person who asks, as given.
        by: String,
    },
    /// Rotate or retire signing keys.
    Signing(SigningCommandV1),
    /// Change the members, or the nodes of a group. Contains the topology at bootstrap, which
    /// the first change records.
    Topology(TopologyChangeV1),
    /// Create a credential.
    PutCredential {
        /// The credential. Its times are set by apply.
        credential: Credential,
        /// Seconds until it ends; 0 for never.
        ttl_s: u64,
        /// Credential that it replaces, with the seconds for which that one stays valid.
        replaces: Option<(String, u64)>,
    },
    /// Revoke a credential.
    RevokeCredential {
        /// Id of the credential.
        id: String,
        /// True to keep the credentials that it created.
        keep_children: bool,
    },
    /// Declare an issuer of tokens.
    PutIssuer(IssuerSpec),
    /// Remove an issuer of tokens.
    RemoveIssuer {
        /// Name of the issuer.
        name: String,
        /// True to keep the credentials that bearers of its tokens created.
        keep_children: bool,
    },
    /// End a tenant.
    EndTenant(ended::TenantDeletedV1),
    /// Give up keys of an ended tenant's agents.
    EraseTenant(ended::TenantErasedV1),
    /// Block a network.
    Block {
        /// The network as given.
        network: String,
        /// Reason, as given.
        reason: String,
    },
    /// Remove a network, as given, from the block list.
    Unblock(String),
    /// Put a tenant's pending rules for the homes of its agents in force, or drop them.
    SettleAgentHomes(homes::HomeRulesResultV1),
    /// Change a tenant's own policy bundles.
    TenantPolicy(TenantPolicyCommandV1),
    /// Set and remove prices of models.
    ChangePrices(PriceChange),
    /// Create or replace a channel.
    PutChannel(channels::ChannelV1),
    /// Remove a channel.
    RemoveChannel {
        /// Its tenant; empty for the cluster.
        tenant: String,
        /// Its name.
        name: String,
    },
    /// Close these erasures, which every partition of their tenants has completed.
    CloseErasures(Vec<ControlRevision>),
}

impl ControlCommandV1 {
    /// Checks the change against the current rules. Returns its event, or `None` if nothing has to
    /// change.
    fn event(&self, state: &ControlState, position: EventPosition) -> Result<Option<EventV1>, Problem> {
        let bundles = || policies::Bundles::of(state.events());
        match self {
            Self::PutTenant { spec, wrapped_key } => check::put_tenant(state, spec, wrapped_key),
            Self::PutLimit(spec) => check::limit::put(state, spec),
            Self::RemoveLimit { tenant, id } => check::limit::remove(state, tenant, id),
            Self::PutPolicy { digest, text } => policies::commands::put(&bundles(), digest, text),
            Self::FirstPolicy { .. } if state.has_had_policy() => Ok(None),
            Self::FirstPolicy { digest, text } => policies::commands::put(&bundles(), digest, text),
            Self::PlaceHold(spec) => check::place_hold(state, spec),
            Self::LiftHold(spec) => check::lift_hold(state, spec),
            Self::StoreBundle { digest, text } => policies::commands::store(&bundles(), digest, text),
            Self::ActivateBundle { digest } => policies::commands::activate(&bundles(), digest),
            Self::RollbackPolicy => policies::commands::rollback(&bundles()),
            Self::RemoveBundle { digest } => policies::commands::remove(&bundles(), digest),
            Self::ShadowPolicy { digest } => policies::commands::shadow(&bundles(), digest),
            Self::CanaryBundle { digest, percent } => policies::commands::canary(&bundles(), digest, *percent),
            Self::PutQuarantine(spec) => quarantine::event_of(state, spec),
            Self::Erase(erasure) => erasures::open(state, erasure),
            Self::CloseErasures(ids) => Ok(erasures::close(state, ids)),
            Self::SetLegalHold(hold) => legal_holds::set(state, hold),
            Self::LiftLegalHold { id, by } => legal_holds::lift(state, *id, by),
            Self::Signing(command) => signing_keys::event_of(state, command, position),
            Self::Topology(command) => topology::event_of(state, command),
            Self::PutCredential { credential, ttl_s, replaces } => {
                credentials::put(state, credential, *ttl_s, replaces.as_ref())
            }
            Self::RevokeCredential { id, .. } => credentials::revoke(state, id),
            Self::PutIssuer(spec) => credentials::issuers::put(state, spec),
            Self::RemoveIssuer { name, .. } => credentials::issuers::remove(state, name),
            Self::EndTenant(command) => check::ending::end(state, command),
            Self::EraseTenant(part) => check::ending::erase(state, part),
            Self::Block { network, reason } => blocklist::add(state, network, reason),
            Self::Unblock(network) => blocklist::remove(state, network),
            Self::SettleAgentHomes(settlement) => homes::settle(state, settlement),
            Self::TenantPolicy(command) => Ok(tenant_policies::events(state, command)?.into_iter().next()),
            Self::ChangePrices(change) => prices::event_of(state, change),
            Self::PutChannel(channel) => channels::put(state, channel),
            Self::RemoveChannel { tenant, name } => channels::remove(state, tenant, name),
        }
    }

    /// True if any node may request the change as it is. The others contain something that only the
    /// leader may provide, such as a key, a keyed id or the digest of a validated bundle.
    pub fn is_requestable(&self) -> bool {
        matches!(
            self,
            Self::PutLimit(_)
                | Self::RemoveLimit { .. }
                | Self::PlaceHold(_)
                | Self::LiftHold(_)
                | Self::ActivateBundle { .. }
                | Self::RollbackPolicy
                | Self::RemoveBundle { .. }
                | Self::ShadowPolicy { .. }
                | Self::CanaryBundle { .. }
                | Self::PutQuarantine(_)
                | Self::LiftLegalHold { .. }
                | Self::Signing(SigningCommandV1::Rotate { .. } | SigningCommandV1::Cosigner { .. })
                | Self::PutCredential { .. }
                | Self::RevokeCredential { .. }
                | Self::PutIssuer(_)
                | Self::RemoveIssuer { .. }
                | Self::EraseTenant(_)
                | Self::Block { .. }
                | Self::Unblock(_)
                | Self::SettleAgentHomes(_)
                | Self::ChangePrices(_)
                | Self::PutChannel(_)
                | Self::RemoveChannel { .. }
        )
    }

    /// Parties that must confirm the change.
    pub(crate) fn awaited(&self) -> AckScope {
        let is_planted = probe::planted("revocation-counts-partitions");
        match self {
            Self::Signing(_) | Self::Topology(_) | Self::CloseErasures(_) => AckScope::Nobody,
            Self::PutCredential { .. } | Self::RevokeCredential { .. } if !is_planted => AckScope::Nodes,
            Self::PutIssuer(_) | Self::RemoveIssuer { .. } | Self::Block { .. } | Self::Unblock(_) => AckScope::Nodes,
            Self::EndTenant(_) => AckScope::Everybody,
            _ => AckScope::Partitions,
        }
    }

    /// The account of a tenant on which the change counts, if its rate is limited.
    pub(crate) fn rate_limit_account(&self) -> Option<&'static str> {
        match self {
            Self::PlaceHold(_) | Self::LiftHold(_) => Some("holds"),
            Self::PutLimit(_) | Self::RemoveLimit { .. } | Self::PutQuarantine(_) | Self::PutCredential { .. } => {
                Some("rules")
            }
            Self::PutChannel(_) | Self::RemoveChannel { .. } => Some("rules"),
            _ => None,
        }
    }
}

/// Parties that must confirm a change before it is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AckScope {
    /// Every partition, because its ledger enforces the change.
    Partitions,
    /// Every node, because its listeners enforce the change.
    Nodes,
    /// Both.
    Everybody,
    /// Nobody.
    Nobody,
}

/// A change of the cluster's rules. Frozen per version.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum EventV1 {
    /// A tenant was created or changed. Its key is encrypted under a key-encryption key.
    Tenant {
        /// Specification as requested.
        spec: TenantSpec,
        /// Encrypted key of the tenant.
        wrapped_key: Vec<u8>,
    },
    /// A limit was set.
    Limit {
        /// Number of the limit. It stays the same when the limit is replaced.
        number: LimitNumber,
        /// Specification as requested.
        spec: LimitSpec,
    },
    /// A limit was removed.
    LimitRemoved {
        /// Number of the limit.
        number: LimitNumber,
        /// Tenant of the limit.
        tenant: String,
        /// Id of the limit.
        id: String,
    },
    /// A policy bundle was stored and activated.
    Policy {
        /// SHA-256 of the text.
        digest: [u8; 32],
        /// Text of the bundle. Cleared after the bundle is removed.
        text: String,
    },
    /// A hold on more than one agent was placed.
    Hold {
        /// Specification as requested. Its personal text, the person and the reason, is cleared
        /// after the hold is lifted or has ended.
        spec: HoldSpec,
        /// Time of the order by the control leader's wall clock, in nanoseconds since 1970.
        at_ns: u64,
        /// Log time at which the order ends. 0 means never.
        until_ns: u64,
    },
    /// A hold was lifted.
    HoldLifted {
        /// Revision that placed the order.
        id: ControlRevision,
        /// The last person who requested the release. Empty if not given.
        approver: String,
        /// Tenant of the hold. Empty if it was about several.
        tenant: String,
    },
    /// A policy bundle was stored without activating it.
    BundleStored {
        /// SHA-256 of the text.
        digest: [u8; 32],
        /// Text of the bundle. Cleared after the bundle is removed.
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
    /// The shadow policy was set or ended.
    PolicyShadowed {
        /// Digest of the bundle. `None` ends the shadow policy.
        digest: Option<[u8; 32]>,
    },
    /// A canary was set: a stored bundle decides for a share of agents, beside the active one.
    CanarySet {
        /// Digest of the bundle.
        digest: [u8; 32],
        /// Percentage of agents, from 1 to 100.
        percent: u8,
    },
    /// The canary ended. The active bundle decides for all agents again.
    CanaryEnded,
    /// A person requested the release of a hold that needs several persons.
    HoldVoiced {
        /// Revision that placed the order.
        id: ControlRevision,
        /// The person.
        approver: String,
    },
    /// Rules for automatic quarantine were set. An empty set ends them.
    Quarantine(QuarantineSpec),
    /// The bodies about a subject were erased. Contains no name.
    SubjectErased(ErasureV1),
    /// A legal hold was set: covered records neither expire nor are erased. Contains no name of an
    /// agent or person.
    LegalHold(legal_holds::LegalHoldV1),
    /// A legal hold was lifted.
    LegalHoldLifted(legal_holds::LegalHoldLiftedV1),
    /// A change of signing keys. Contains no secret.
    Signing(SigningEventV1),
    /// A change of the members, or of the nodes of a group.
    Topology(TopologyChangeV1),
    /// A credential was created.
    Credential {
        /// The credential.
        credential: Credential,
        /// Credential that it replaces, and the time at which that one ends.
        replaces: Option<(String, u64)>,
    },
    /// A credential was revoked.
    CredentialRevoked {
        /// Id of the credential.
        id: String,
        /// The revocation that took it along: the id of a credential, or the
        /// [`credentials::cascade::issuer_prefix`] of an issuer.
        cause: Option<String>,
    },
    /// An issuer of tokens was declared, or its declaration replaced.
    Issuer(IssuerSpec),
    /// An issuer of tokens was removed.
    IssuerRemoved {
        /// Name of the issuer.
        name: String,
    },
    /// A tenant has ended.
    TenantEnded(ended::TenantDeletedV1),
    /// Keys of an ended tenant's agents were given up.
    TenantErased(ended::TenantErasedV1),
    /// The end of a replaced credential. Only compaction and restores make this event.
    CredentialExpiry {
        /// Id of the replaced credential.
        id: String,
        /// Time at which it ends.
        until_ns: u64,
    },
    /// A network was blocked, or the reason for its block was replaced.
    Blocked {
        /// The network in canonical form.
        network: String,
        /// Reason, as given.
        reason: String,
        /// Time of the request by the control leader's wall clock, in nanoseconds since 1970.
        at_ns: u64,
    },
    /// A network, in canonical form, was removed from the block list.
    Unblocked(String),
    /// A tenant's own policy bundles changed.
    TenantPolicy(TenantPolicyEventV1),
    /// Prices of models changed.
    Prices(PriceChange),
    /// A channel was created or replaced.
    Channel(channels::ChannelV1),
    /// A channel was removed.
    ChannelRemoved {
        /// The revision that created it.
        id: ControlRevision,
        /// Its tenant; empty for the cluster.
        tenant: String,
        /// Its name.
        name: String,
    },
    /// The erasures that these revisions ordered are complete.
    ErasuresClosed(Vec<ControlRevision>),
}

impl EventV1 {
    /// Text of the cluster's bundle in the event. Empty for other events and for removed bundles.
    pub fn text(&self) -> &str {
        match self {
            Self::Policy { text, .. } | Self::BundleStored { text, .. } => text,
            _ => "",
        }
    }

    /// True for events that may wait until the cluster has capacity for more rules. Whatever stops
    /// somebody, removes a rule or keeps the cluster running must not.
    fn adds_rule(&self) -> bool {
        match self {
            Self::Tenant { .. } | Self::Limit { .. } | Self::Credential { .. } | Self::Issuer(_) => true,
            Self::Channel(_) => true,
            Self::Prices(change) => !change.set.is_empty(),
            Self::Quarantine(spec) => !spec.rules.is_empty(),
            Self::TenantPolicy(event) => matches!(event.what, BundleEventV1::Stored(..)),
            _ => false,
        }
    }

    /// The rule that the event replaces as a whole, and whether it removes that rule. Compaction
    /// keeps other events, unless it has a case of its own for them.
    fn rule(&self) -> Option<(RuleKey<'_>, bool)> {
        Some(match self {
            Self::Tenant { spec, .. } => (RuleKey::Tenant(&spec.tenant), false),
            Self::Limit { number, .. } => (RuleKey::Limit(*number), false),
            Self::LimitRemoved { number, .. } => (RuleKey::Limit(*number), true),
            Self::Quarantine(spec) => (RuleKey::Quarantine(&spec.tenant), false),
            Self::CredentialExpiry { id, .. } => (RuleKey::CredentialExpiry(id), false),
            Self::Issuer(spec) => (RuleKey::Issuer(&spec.name), false),
            Self::IssuerRemoved { name } => (RuleKey::Issuer(name), true),
            Self::Blocked { network, .. } => (RuleKey::Block(network), false),
            Self::Unblocked(network) => (RuleKey::Block(network), true),
            Self::Channel(channel) => (RuleKey::Channel(channel.id), false),
            Self::ChannelRemoved { id, .. } => (RuleKey::Channel(*id), true),
            Self::TenantPolicy(event) => match &event.what {
                BundleEventV1::Stored(digest, _) => (RuleKey::TenantBundle(&event.tenant, digest), false),
                BundleEventV1::Removed(digest) => (RuleKey::TenantBundle(&event.tenant, digest), true),
                BundleEventV1::Activated { .. } => (RuleKey::TenantPolicy(&event.tenant), false),
            },
            _ => return None,
        })
    }

    /// Describes the event for readers of the audit trail. The text names no agent, session or
    /// person, because those can be erased. Control leaves contain its digest, so it must never
    /// change.
    fn describe(&self) -> String {
        let policy = |digest: &[u8; 32]| format!("policy {}", hex::encode(&digest[..6]));
        match self {
            Self::Tenant { spec, .. } => format!("tenant {} set", spec.tenant),
            Self::TenantEnded(ended) => format!("tenant {} deleted", ended.tenant),
            Self::TenantErased(part) => format!("keys of {} agents of {} given up", part.agents.len(), part.tenant),
            Self::Limit { spec, .. } => format!("limit {} of {} set", spec.id, spec.tenant),
            Self::LimitRemoved { tenant, id, .. } => format!("limit {id} of {tenant} removed"),
            Self::Policy { digest, .. } | Self::PolicyActivated { digest } => format!("{} activated", policy(digest)),
            Self::BundleStored { digest, .. } => format!("{} stored", policy(digest)),
            Self::BundleRemoved { digest } => format!("{} removed", policy(digest)),
            Self::PolicyShadowed { digest: Some(digest) } => format!("{} put in the shadow", policy(digest)),
            Self::PolicyShadowed { digest: None } => "shadow policy ended".to_owned(),
            Self::CanarySet { digest, percent } => format!("{} given to {percent} % of agents", policy(digest)),
            Self::CanaryEnded => "canary ended".to_owned(),
            Self::Hold { spec, .. } => format!("hold in {} placed", or_cluster(spec.scope.tenant().unwrap_or(""))),
            Self::HoldVoiced { id, .. } => format!("release of hold {id} asked for"),
            Self::HoldLifted { id, .. } => format!("hold {id} lifted"),
            Self::Quarantine(spec) => format!("quarantine rules of {} set", or_cluster(&spec.tenant)),
            Self::SubjectErased(erasure) => format!("erasure in {} ordered", erasure.tenant),
            Self::ErasuresClosed(ids) => format!("{} erasures complete", ids.len()),
            Self::LegalHold(hold) => format!("legal hold in {} set", hold.tenant),
            Self::LegalHoldLifted(lifted) => format!("legal hold {} lifted", lifted.id),
            Self::Signing(_) => "signing keys changed".to_owned(),
            Self::Topology(changed) => changed.describe(),
            Self::Credential { credential: Credential { id, role, tenant, .. }, replaces } => {
                let old = replaces.as_ref().map_or(String::new(), |(old, _)| format!(" in place of {old}"));
                format!("credential {id} ({} of {}) created{old}", role.as_str(), or_cluster(tenant))
            }
            Self::CredentialExpiry { id, .. } => format!("credential {id} replaced"),
            Self::CredentialRevoked { id, .. } => format!("credential {id} revoked"),
            Self::Issuer(spec) => format!("issuer {} declared", spec.name),
            Self::IssuerRemoved { name } => format!("issuer {name} removed"),
            Self::Blocked { network, .. } => format!("network {network} blocked"),
            Self::Unblocked(network) => format!("network {network} unblocked"),
            Self::TenantPolicy(event) => event.describe(),
            Self::Prices(change) => prices::describe(change),
            Self::Channel(channel) => {
                format!("channel {} of {} set", channel.spec.name, or_cluster(&channel.spec.tenant))
            }
            Self::ChannelRemoved { tenant, name, .. } => format!("channel {name} of {} removed", or_cluster(tenant)),
        }
    }
}

impl EventV1 {
    /// The tenant whose rules the event changes. Empty for the cluster's.
    fn tenant(&self) -> &str {
        match self {
            Self::Tenant { spec, .. } => &spec.tenant,
            Self::Limit { spec, .. } => &spec.tenant,
            Self::LimitRemoved { tenant, .. }
            | Self::HoldLifted { tenant, .. }
            | Self::ChannelRemoved { tenant, .. } => tenant,
            Self::Channel(channel) => &channel.spec.tenant,
            Self::Hold { spec, .. } => spec.scope.tenant().unwrap_or_default(),
            Self::Quarantine(spec) => &spec.tenant,
            Self::SubjectErased(erasure) => &erasure.tenant,
            Self::LegalHold(hold) => &hold.tenant,
            Self::Credential { credential, .. } => &credential.tenant,
            Self::TenantEnded(ended) => &ended.tenant,
            Self::TenantPolicy(event) => &event.tenant,
            _ => "",
        }
    }

    /// The values that [`Self::describe`] leaves out. Like it, they name no agent, session or person.
    fn detail(&self) -> String {
        let json = |value: serde_json::Result<serde_json::Value>, without: &[&str]| {
            let mut fields = value.ok().and_then(|value| value.as_object().cloned()).unwrap_or_default();
            fields.retain(|name, _| !without.contains(&name.as_str()));
            serde_json::Value::Object(fields).to_string()
        };
        match self {
            Self::Tenant { spec, .. } => json(serde_json::to_value(spec), &["tenant", "agent_homes"]),
            Self::Quarantine(spec) => json(serde_json::to_value(spec), &["tenant"]),
            Self::Limit { spec, .. } => {
                let key: String = spec.key.iter().map(|part| format!(", by {}", part.as_str())).collect();
                let tools: String = spec.tools_named().map(|tool| format!(", of {tool}")).collect();
                let agent = if spec.agent.is_empty() { "" } else { ", of one agent" };
                let cohort =
                    if spec.cohort.is_empty() { String::new() } else { format!(", in the cohort {}", spec.cohort) };
                let except =
                    if spec.except.is_empty() { String::new() } else { format!(", with {} exempt", spec.except.len()) };
                format!(
                    "{}: {}{key}{agent}{cohort}{except}{tools}; {}",
                    money::written(&spec.unit, 0).1,
                    spec.amount_text(),
                    spec.mode.as_str()
                )
            }
            Self::Hold { spec, .. } => {
                let whom = match &spec.scope {
                    HoldScope::Tool { tool, .. } => format!("the tool {tool}"),
                    HoldScope::Region { region, .. } => format!("the region {region}"),
                    HoldScope::Cohort { cohort, .. } => format!("the cohort {cohort}"),
                    HoldScope::Session { .. } | HoldScope::Agent { .. } => "one session".to_owned(),
                    HoldScope::Tenant { .. } | HoldScope::All => "all agents".to_owned(),
                };
                let until = if spec.ttl_s == 0 {
                    "until it is lifted".to_owned()
                } else {
                    format!("for {}", time::length(spec.ttl_s))
                };
                format!("{} {whom} {until}", spec.effect.as_str())
            }
            Self::Credential { credential, .. } if !credential.groups.is_empty() => {
                format!("in {}", credential.groups.join(", "))
            }
            Self::Issuer(spec) => spec.url.clone(),
            Self::Channel(channel) => channel.describe(),
            _ => String::new(),
        }
    }

    /// The event of which channels are told.
    fn notifies(&self) -> Option<EventType> {
        match self {
            Self::Hold { .. } => Some(EventType::HoldPlaced),
            Self::HoldLifted { .. } => Some(EventType::HoldLifted),
            Self::Policy { .. } | Self::PolicyActivated { .. } | Self::CanarySet { .. } => {
                Some(EventType::PolicyActivated)
            }
            Self::TenantPolicy(event) if matches!(event.what, BundleEventV1::Activated { .. }) => {
                Some(EventType::PolicyActivated)
            }
            _ => None,
        }
    }
}

fn or_cluster(tenant: &str) -> &str {
    if tenant.is_empty() { "the cluster" } else { tenant }
}

/// The rule that an event sets or removes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RuleKey<'a> {
    Tenant(&'a str),
    Limit(LimitNumber),
    Hold(ControlRevision),
    Quarantine(&'a str),
    Credential(&'a str),
    /// The expiry that a credential got when another one replaced it.
    CredentialExpiry(&'a str),
    Issuer(&'a str),
    Block(&'a str),
    /// A bundle that a tenant has stored.
    TenantBundle(&'a str, &'a [u8; 32]),
    /// Which of its bundles a tenant has in force.
    TenantPolicy(&'a str),
    Price(&'a str),
    Channel(ControlRevision),
    Erasure(ControlRevision),
    Topology,
}

/// An erasure as recorded in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ErasureV1 {
    /// Tenant of the subject.
    pub tenant: String,
    /// Keyed id of the agent or person.
    pub subject: KeyedId,
    /// True for a person, false for an agent.
    pub is_person: bool,
    /// Reason for the erasure.
    pub reason: String,
    /// Time of the request by the control leader's wall clock, in nanoseconds since 1970.
    pub at_ns: u64,
}

/// An event with its revision.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RevisedEventV1 {
    /// Revision. Consecutive from 1.
    pub revision: ControlRevision,
    /// Id of the credential that asked for the change. Empty for the cluster itself.
    pub by: String,
    /// The change.
    pub event: EventV1,
}

impl RevisedEventV1 {
    fn summary(&self) -> ChangeSummaryV1 {
        /// Summaries of many revisions stay in memory, and a limit can name kilobytes of tools.
        const DETAIL_CHARS_MAX: usize = 400;
        let Self { revision, by, event } = self;
        let what = event.describe();
        let tenant = event.tenant().to_owned();
        let mut detail = event.detail();
        if let Some((end, _)) = detail.char_indices().nth(DETAIL_CHARS_MAX) {
            detail = format!("{}…", &detail[..end]);
        }
        let erasure = if let EventV1::SubjectErased(erasure) = event { Some(Box::new(erasure.clone())) } else { None };
        let notifies = event.notifies();
        ChangeSummaryV1 { revision: *revision, by: by.clone(), what, tenant, detail, notifies, erasure }
    }

    /// Encoded bytes that count towards [`RULES_BYTES_MAX`]. The cluster's bundles have their own bound.
    fn counted_bytes(&self) -> u64 {
        encoded_bytes(self).saturating_sub(self.event.text().len()) as u64
    }
}

/// A revision as readers of the audit trail see it. It outlives an event that is superseded.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ChangeSummaryV1 {
    /// The revision.
    pub revision: ControlRevision,
    /// Id of the credential that asked for the change. Empty for the cluster itself.
    pub by: String,
    /// Description of the change.
    pub what: String,
    /// The tenant whose rules changed. Empty for the cluster's.
    pub tenant: String,
    /// The new values, if the description leaves them out.
    pub detail: String,
    /// The event of which channels are told.
    pub notifies: Option<EventType>,
    /// The erasure that the revision ordered, so that it can still be shown once it is closed.
    pub erasure: Option<Box<ErasureV1>>,
}

/// All that the control group keeps of a range of revisions.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RulesPageV1 {
    /// Revision before the range.
    pub after: ControlRevision,
    /// Last revision of the range.
    pub through: ControlRevision,
    /// Newest revision of the control group.
    pub latest: ControlRevision,
    /// Revision up to which superseded events are missing.
    pub compacted: ControlRevision,
    /// Revision up to which removals and summaries are missing too.
    pub horizon: ControlRevision,
    /// Events in order.
    pub events: Vec<RevisedEventV1>,
    /// Summaries of superseded events, in order.
    pub summaries: Vec<ChangeSummaryV1>,
}

/// State of the control group: its compacted history of events, from which the rules in force are
/// derived, and their earlier values.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ControlState {
    events: Vec<RevisedEventV1>,
    /// Summaries of the superseded events after the horizon, in order.
    summaries: Vec<ChangeSummaryV1>,
    revision: ControlRevision,
    compacted: ControlRevision,
    horizon: ControlRevision,
    /// Counted bytes of the events.
    bytes: u64,
    /// Counted bytes of the events right after the last compaction.
    bytes_compacted: u64,
    limits_numbered: u32,
    erasures_open: u64,
    now_ns: u64,
    undo: undo::UndoLog,
}

impl ControlState {
    /// Newest revision.
    pub fn revision(&self) -> ControlRevision {
        self.revision
    }

    /// Applies a change at a position of the group's log. Gives the same result on every replica.
    pub fn apply(&mut self, entry: &ChangeV1, position: EventPosition) -> ChangeResult {
        self.now_ns = self.now_ns.max(entry.now_ns);
        self.undo.set_time(entry.now_ns);
        let cascade = match credentials::cascade::events(self, entry) {
            Ok(events) => events,
            Err(problem) => return ChangeResult::Refused(problem),
        };
        let event = match entry.change.event(self, position) {
            Ok(Some(event)) => event,
            Ok(None) => return ChangeResult::Unchanged(self.revision()),
            Err(problem) => return ChangeResult::Refused(problem),
        };
        let ends_wait = matches!(entry.change, ControlCommandV1::SettleAgentHomes(_));
        if event.adds_rule() && !ends_wait && self.bytes >= RULES_BYTES_MAX {
            let next = "remove limits, keys or issuers, and check that every partition has a leader";
            return ChangeResult::Refused(invalid(format!(
                "the cluster's rules fill their {RULES_BYTES_MAX} bytes; {next}"
            )));
        }
        if let EventV1::Limit { number, .. } = &event {
            self.limits_numbered = self.limits_numbered.max(number.0);
        }
        self.make_space(event.text().len(), &entry.by);
        let left = match (&event, &entry.change) {
            (EventV1::TenantEnded(ended), _) => {
                let bundles = tenant_policies::cleanup_events(self, &ended.tenant, ended.id);
                [
                    check::ending::cleanup_events(self, &ended.tenant),
                    bundles,
                    channels::cleanup_events(self, &ended.tenant),
                ]
                .concat()
            }
            (EventV1::Credential { credential, .. }, _) => credentials::evictions(self, credential),
            (_, ControlCommandV1::TenantPolicy(command)) => {
                tenant_policies::events(self, command).unwrap_or_default().into_iter().skip(1).collect()
            }
            _ => cascade,
        };
        self.push(event, &entry.by);
        left.into_iter().for_each(|event| self.push(event, &entry.by));
        ChangeResult::Revision(self.revision())
    }

    /// Removes old bundles to make space for a new one, each with its own event.
    fn make_space(&mut self, bytes: usize, by: &str) {
        if bytes > 0 {
            let leaving = policies::Bundles::of(&self.events).capacity_for(bytes).unwrap_or_default();
            leaving.into_iter().for_each(|digest| self.push(EventV1::BundleRemoved { digest }, by));
        }
    }

    /// Appends an event. The text of a removed bundle is also cleared in the history, which would
    /// otherwise grow with every bundle.
    fn push(&mut self, event: EventV1, by: &str) {
        if let Some(before) = undo::PreviousValueV1::of(self, &event) {
            self.undo.record(event.tenant(), before);
        }
        if let EventV1::BundleRemoved { digest: leaving } = &event {
            self.events.iter_mut().for_each(|held| match &mut held.event {
                EventV1::Policy { digest, text } | EventV1::BundleStored { digest, text } if digest == leaving => {
                    *text = String::new();
                }
                _ => {}
            });
        }
        if let EventV1::TenantErased(ended::TenantErasedV1 { tenant, is_last: true, .. }) = &event {
            self.forget_key(tenant);
        }
        match &event {
            EventV1::SubjectErased(_) => self.erasures_open += 1,
            EventV1::ErasuresClosed(ids) => self.erasures_open -= ids.len() as u64,
            _ => {}
        }
        self.clear_personal_text(&event);
        self.revision = ControlRevision(self.revision.0 + 1);
        let revised = RevisedEventV1 { revision: self.revision, by: by.to_owned(), event };
        self.bytes += revised.counted_bytes();
        self.events.push(revised);
    }

    /// Clears the key of a tenant whose records are given up, so that nobody can relate its keyed
    /// ids to names.
    fn forget_key(&mut self, tenant: &str) {
        for held in &mut self.events {
            if let EventV1::Tenant { spec, wrapped_key } = &mut held.event
                && spec.tenant == tenant
            {
                wrapped_key.clear();
            }
        }
    }

    /// Clears the personal text (person and reason) of the hold that this event lifts, and of
    /// orders that have ended by now.
    fn clear_personal_text(&mut self, event: &EventV1) {
        let lifted = if let EventV1::HoldLifted { id, .. } = event { Some(*id) } else { None };
        for held in &mut self.events {
            let is_lifted = lifted == Some(held.revision);
            if let EventV1::Hold { spec, until_ns, .. } = &mut held.event
                && (is_lifted || (*until_ns != 0 && *until_ns <= self.now_ns))
            {
                (spec.reason, spec.by) = Default::default();
            }
        }
    }

    /// True if a bundle was ever activated.
    pub fn has_had_policy(&self) -> bool {
        self.events.iter().any(|event| matches!(event.event, EventV1::Policy { .. } | EventV1::PolicyActivated { .. }))
    }

    /// All events that compaction has kept, in order.
    pub fn events(&self) -> &[RevisedEventV1] {
        &self.events
    }

    /// The earlier values of rules.
    pub fn undo(&self) -> &undo::UndoLog {
        &self.undo
    }

    pub(crate) fn next_limit(&self) -> LimitNumber {
        LimitNumber(self.limits_numbered + 1)
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.now_ns
    }
}

/// True if a hold that ends at `until_ns` can be forgotten. That is an hour later, because it
/// ends by the log time of each partition, which may lag.
fn is_long_expired(until_ns: u64, now_ns: u64) -> bool {
    until_ns != 0 && now_ns.saturating_sub(until_ns) >= 3_600_000_000_000
}

/// Problem for an invalid change.
pub(crate) fn invalid(detail: impl Into<String>) -> Problem {
    Problem::new(Code::InvalidChange, detail)
}

pub(super) fn tenants(state: &ControlState) -> BTreeMap<&str, Placement> {
    let mut found = BTreeMap::new();
    for event in state.events() {
        match &event.event {
            EventV1::Tenant { spec, .. } => {
                found.insert(spec.tenant.as_str(), spec.placement);
            }
            EventV1::TenantEnded(ended) => {
                found.remove(ended.tenant.as_str());
            }
            _ => {}
        }
    }
    found
}

/// The newest settings of a tenant, with its encrypted key.
fn last_tenant_event<'a>(state: &'a ControlState, name: &str) -> Option<(&'a TenantSpec, &'a [u8])> {
    state.events().iter().rev().find_map(|event| match &event.event {
        EventV1::Tenant { spec, wrapped_key } if spec.tenant == name => Some((spec, wrapped_key.as_slice())),
        _ => None,
    })
}

/// Refuses a tenant that does not exist.
fn check_tenant(state: &ControlState, tenant: &str) -> Result<(), Problem> {
    match tenants(state).contains_key(tenant) {
        true => Ok(()),
        false => Err(Problem::new(Code::UnknownTenant, format!("there is no tenant {tenant:?}"))),
    }
}

/// Refuses a free text that is longer than a name may be.
fn check_length(what: &str, text: &str) -> Result<(), Problem> {
    match text.len() > NAME_BYTES_MAX {
        true => Err(invalid(format!("{what} has more than {NAME_BYTES_MAX} bytes"))),
        false => Ok(()),
    }
}

/// Refuses names that are empty, too long or hold control characters.
pub(crate) fn check_name(what: &str, name: &str) -> Result<(), Problem> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(invalid(format!("{what} must have 1 to {NAME_BYTES_MAX} bytes; it has {}", name.len())));
    }
    match name.chars().any(char::is_control) {
        true => Err(invalid(format!("{what} holds a control character"))),
        false => Ok(()),
    }
}
