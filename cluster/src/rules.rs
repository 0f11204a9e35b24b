//! State of the control group: tenants, limits, policy bundles and holds on more than one
//! agent, as numbered revisions.
//!
//! Each revision is one event. Partitions never read this state: a pump writes the *facts* of each
//! event into their own logs (ARCHITECTURE 2). Nodes build a [`view::ControlView`] with all names
//! from the same events. Superseded events are dropped ([`compaction`]). Actions are not decided
//! here.

use std::collections::BTreeMap;

use nethical_protocol::control::{Credential, HoldSpec, IssuerSpec, LimitSpec, Placement, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, KeyedId, LimitNumber};
use nethical_protocol::limits::{NAME_BYTES_MAX, RULES_BYTES_MAX};
use nethical_protocol::settings::quarantine::QuarantineSpec;
use nethical_protocol::size::encoded_bytes;

use crate::rules::signing_keys::{EventPosition, SigningEventV1};
use crate::rules::topology::TopologyChangeV1;

pub mod cache;
mod change;
pub mod check;
pub mod cluster_log;
pub mod compaction;
pub mod compiled;
pub mod contact;
pub mod credentials;
pub mod ended;
mod facts;
pub mod legal_holds;
mod machine;
pub mod policies;
pub mod quarantine;
pub mod signing_keys;
pub mod tools;
pub mod topology;
pub mod view;

pub use change::{AskV1, ChangeV1, Changed, ControlEntryV1};
pub use machine::ControlMachine;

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
    TenantEnded(ended::TenantEndedV1),
    /// Keys of an ended tenant's agents were given up.
    TenantErased(ended::TenantErasedV1),
    /// A credential was replaced by one that is gone. Only compaction makes this event.
    CredentialExpiry {
        /// Id of the replaced credential.
        id: String,
        /// Time at which it ends.
        until_ns: u64,
    },
}

impl EventV1 {
    /// Text of the bundle in the event. Empty for other events and for removed bundles.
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
            Self::Quarantine(spec) => !spec.rules.is_empty(),
            _ => false,
        }
    }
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
    /// Encoded bytes that count towards [`RULES_BYTES_MAX`]. Bundles have a bound of their own.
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

/// State of the control group: its compacted history of events, from which everything else is
/// derived.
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
    now_ns: u64,
}

impl ControlState {
    /// Newest revision.
    pub fn revision(&self) -> ControlRevision {
        self.revision
    }

    /// Applies a change at a position of the group's log. Gives the same result on every replica.
    pub fn apply(&mut self, entry: &ChangeV1, place: EventPosition) -> Changed {
        self.now_ns = self.now_ns.max(entry.now_ns);
        let cascade = match credentials::cascade::events(self, entry) {
            Ok(events) => events,
            Err(problem) => return Changed::Refused(problem),
        };
        let event = match check::event_of(self, &entry.change, place) {
            Ok(Some(event)) => event,
            Ok(None) => return Changed::Unchanged(self.revision()),
            Err(problem) => return Changed::Refused(problem),
        };
        if event.adds_rule() && self.bytes >= RULES_BYTES_MAX {
            let next = "remove limits, keys or issuers, and check that every partition has a leader";
            return Changed::Refused(invalid(format!(
                "the cluster's rules fill their {RULES_BYTES_MAX} bytes; {next}"
            )));
        }
        if let EventV1::Limit { number, .. } = &event {
            self.limits_numbered = self.limits_numbered.max(number.0);
        }
        self.make_space(event.text().len(), &entry.by);
        let left = match &event {
            EventV1::TenantEnded(ended) => check::ending::left_behind(self, &ended.tenant),
            EventV1::Credential { credential, .. } => credentials::evictions(self, credential),
            _ => cascade,
        };
        self.push(event, &entry.by);
        left.into_iter().for_each(|event| self.push(event, &entry.by));
        Changed::Revision(self.revision())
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
        self.forget_words(&event);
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
    fn forget_words(&mut self, event: &EventV1) {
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
    Problem::new(Code::InvalidControl, detail)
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
