//! Control changes: an administrator's commands, and the facts that partitions receive from them.
//!
//! *Specs* are the administrator's text. They hold names in clear, and the control group keeps
//! them. *Facts* travel in `ApplyControl` entries to the partitions. They hold only keyed ids
//! and numbers (ARCHITECTURE 2, 4).

use std::collections::BTreeSet;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::control::caller::HoldAuthority;
use crate::error::{Code, Problem};
use crate::ids::{ControlRevision, KeyedId, LimitNumber};
use crate::is_default;
use crate::limits::{HOLD_APPROVER_NAMES_MAX, HOLD_APPROVERS_MAX, NAME_BYTES_MAX};
use crate::settings::model::ModelBlending;
use crate::settings::privacy::PrivacyMode;
use crate::settings::quarantine::{HoldEffect, QuarantineFact};
use crate::settings::retention::{LegalHoldFact, RetentionAges, RetentionSpec};
use crate::settings::sla::SlaTargets;
use crate::settings::tiers::TierAges;
use crate::wildcard;

pub mod caller;
mod credential;
mod issuer;
mod limit;

pub use credential::{Credential, CredentialMatch, KEY_PREFIX, Lineage, Proof};
pub use issuer::{Grant, IssuerSpec, claim_of};
pub use limit::{
    CalendarWindow, EVERY_TENANT, KeyPart, LimitFact, LimitKind, LimitSpec, Overrun, PLANS, ToolsFact, ZoneOffset,
};

word_enum! {
    /// Distribution of a tenant's agents over partitions.
    #[derive(Default)]
    pub enum Placement {
        /// All agents in one partition. Every limit is exact. One partition bounds the throughput.
        Single = "single",
        /// Agents over all partitions of their homes. A limit without the agent in its key is leased to the
        /// partitions.
        #[default]
        Spread = "spread",
    }
}

word_enum! {
    /// Amount of redaction in texts.
    #[derive(Default)]
    pub enum Redaction {
        /// Nothing.
        #[default]
        None = "none",
        /// Cards, account and social security numbers, secrets.
        Minimal = "minimal",
        /// Also mail addresses, telephone numbers and host addresses.
        Standard = "standard",
        /// Also every number of five or more digits: dates of birth, passports, licences, postal
        /// codes.
        Aggressive = "aggressive",
    }
}

/// A tenant's settings. An absent setting keeps its value; a new tenant gets the default.
#[skip_serializing_none]
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
pub struct TenantSpec {
    /// Its name. A request may leave it to the path.
    #[serde(default)]
    pub tenant: String,
    /// Placement of its agents. Fixed at creation.
    #[serde(default)]
    pub placement: Placement,
    /// Home of its agents. Fixed at creation. Default: the home in the region of the node that is
    /// asked.
    pub home: Option<String>,
    /// Other homes for agents whose names fit a pattern. The first rule that fits counts. Rules are
    /// only ever added, and only if no agent that has acted or is held would get another home. A
    /// new rule goes before the first one whose pattern includes its own, or else last.
    pub agent_homes: Option<Vec<AgentHome>>,
    /// What `agent_homes` becomes if the check that is under way succeeds. Ignored in requests.
    pub pending_agent_homes: Option<Vec<AgentHome>>,
    /// Redaction of actions before they are sealed. Default: none.
    pub storage_redaction: Option<Redaction>,
    /// Names of detectors that are off for this tenant. Default: none.
    pub detectors_off: Option<Vec<String>>,
    /// Service level targets. Absent for the default.
    pub sla: Option<SlaTargets>,
    /// Use of scores from its callers' models. Default: off.
    pub model_blending: Option<ModelBlending>,
    /// Privacy mode of its statistics. Default: exact counts.
    pub privacy_mode: Option<PrivacyMode>,
    /// Retention times of the bodies of its records. Absent for the defaults.
    pub retention: Option<RetentionSpec>,
    /// True to index the words of its bodies for text search. Default: false.
    pub text_search: Option<bool>,
    /// Age at which its records move to the next storage tier. Absent for each node's own setting.
    pub tier_ages: Option<TierAges>,
    /// Time zone of its clocks by IANA name, such as `Europe/Berlin`. Policies see the time there.
    /// Default: `UTC`.
    pub time_zone: Option<String>,
    /// Other names of tools, each with the tool that it means. Default: none.
    pub tool_aliases: Option<BTreeMap<String, String>>,
}

impl TenantSpec {
    /// A tenant with default settings.
    pub fn named(tenant: impl Into<String>) -> Self {
        Self { tenant: tenant.into(), ..Self::default() }
    }

    /// Name of the tenant's own home.
    pub fn default_home_name(&self) -> &str {
        self.home.as_deref().unwrap_or_default()
    }

    /// Name of an agent's home.
    pub fn home_of(&self, agent: &str) -> &str {
        self.home_by(self.agent_homes.as_deref().unwrap_or_default(), agent)
    }

    /// True if pending rules would give an agent another home. It has no partition meanwhile.
    pub fn is_home_pending(&self, agent: &str) -> bool {
        self.pending_agent_homes.as_ref().is_some_and(|rules| self.home_by(rules, agent) != self.home_of(agent))
    }

    fn home_by<'a>(&'a self, rules: &'a [AgentHome], agent: &str) -> &'a str {
        let rule = rules.iter().find(|rule| wildcard::matches(&rule.agents, agent));
        rule.map_or(self.default_home_name(), |rule| &rule.home)
    }

    /// Names of all homes in which the tenant may have agents.
    pub fn homes(&self) -> BTreeSet<&str> {
        self.agent_homes.iter().flatten().map(|rule| rule.home.as_str()).chain([self.default_home_name()]).collect()
    }
}

/// Gives some agents of a tenant a home of their own.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct AgentHome {
    /// Pattern of the agents' names, in which `*` stands for any text.
    pub agents: String,
    /// Name of their home.
    pub home: String,
}

/// Scope of a hold.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case", tag = "scope")]
pub enum HoldScope {
    /// One agent: one entry in the agent's own partition.
    Agent {
        /// Its tenant.
        tenant: String,
        /// Its name.
        agent: String,
    },
    /// All agents of a cohort.
    Cohort {
        /// Its tenant.
        tenant: String,
        /// Its name.
        cohort: String,
    },
    /// One tool of a tenant, in any spelling, or all that match a pattern.
    Tool {
        /// The tenant.
        tenant: String,
        /// Its name. `*` stands for any text: `write_*`, `books/*`.
        tool: String,
    },
    /// All agents of a tenant.
    Tenant {
        /// The tenant.
        tenant: String,
    },
    /// Everything in the cluster (kill switch).
    All,
    /// One session of a tenant's agents, as they name it.
    Session {
        /// The tenant.
        tenant: String,
        /// The session.
        session: String,
    },
    /// Everything in a region. The action names its region. Otherwise the region is that of the
    /// node that leads the agent's partition.
    Region {
        /// The tenant; empty for all.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        tenant: String,
        /// The region.
        region: String,
    },
}

impl HoldScope {
    /// The tenant whose agents the scope covers. `None` if it covers several tenants.
    pub fn tenant(&self) -> Option<&str> {
        match self {
            Self::All => None,
            Self::Agent { tenant, .. }
            | Self::Cohort { tenant, .. }
            | Self::Tool { tenant, .. }
            | Self::Tenant { tenant }
            | Self::Session { tenant, .. }
            | Self::Region { tenant, .. } => Some(tenant.as_str()).filter(|tenant| !tenant.is_empty()),
        }
    }

    /// What the scope names within a tenant: the kind of name, such as `tool`, and the name. `None`
    /// for a whole tenant and for everything.
    pub fn target(&self) -> Option<(&'static str, &str)> {
        match self {
            Self::All | Self::Tenant { .. } => None,
            Self::Agent { agent, .. } => Some(("agent", agent.as_str())),
            Self::Cohort { cohort, .. } => Some(("cohort", cohort.as_str())),
            Self::Tool { tool, .. } => Some(("tool", tool.as_str())),
            Self::Session { session, .. } => Some(("session", session.as_str())),
            Self::Region { region, .. } => Some(("region", region.as_str())),
        }
    }
}

impl std::fmt::Display for HoldScope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Self::Tenant { tenant } = self {
            return write!(f, "tenant `{}`", tenant.escape_debug());
        }
        let Some((what, name)) = self.target() else { return f.write_str("everything") };
        write!(f, "{what} `{}`", name.escape_debug())?;
        self.tenant().map_or(Ok(()), |tenant| write!(f, " of tenant `{}`", tenant.escape_debug()))
    }
}

/// A hold as an administrator writes it.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct HoldSpec {
    /// Scope of the hold.
    #[serde(flatten)]
    pub scope: HoldScope,
    /// Block or restrict. Default: `block`.
    #[serde(default)]
    pub effect: HoldEffect,
    /// Reason. For a hold on one agent it is kept in the encrypted body of its leaf. For all
    /// others it is kept in the clear until the hold ends.
    #[serde(default)]
    pub reason: String,
    /// Seconds of log time until the hold lapses; 0 for never.
    #[serde(default)]
    pub ttl_s: u64,
    /// Number of different approvers needed for the release. 0 means the same as 1.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schema(maximum = 8)]
    pub approvers: u8,
    /// Names of the people who may approve the release. Empty for anybody. A key that the tenant
    /// created counts only if the tenant placed the hold, and the key is older than the hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 16)]
    pub approver_names: Vec<String>,
    /// Name of the person who asks for the release.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub approver: String,
    /// Name of the person who places it. Kept like the reason.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// Places the hold even if it matches nobody yet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_unmatched: bool,
    /// Authority of the caller who places or lifts it. It comes from the credential, never from the
    /// request. Of a hold that a cluster-wide caller placed, a tenant can lift or weaken nothing.
    #[serde(skip)]
    pub authority: HoldAuthority,
}

impl HoldSpec {
    /// A blocking order on this scope without an end.
    pub fn new(scope: HoldScope) -> Self {
        let (effect, reason, ttl_s, approvers, approver_names, approver, by, allow_unmatched, authority) =
            Default::default();
        Self { scope, effect, reason, ttl_s, approvers, approver_names, approver, by, allow_unmatched, authority }
    }

    /// True if the release needs a named approver, or more than one.
    pub fn is_guarded(&self) -> bool {
        self.approvers > 1 || !self.approver_names.is_empty()
    }

    /// Refuses an order that nobody could release, or that exceeds the bounds on names.
    ///
    /// # Errors
    /// `invalid-change`, with the field.
    pub fn check_release(&self) -> Result<(), Problem> {
        let refuse = |detail: String| Err(Problem::new(Code::InvalidChange, detail));
        let names: BTreeSet<&String> = self.approver_names.iter().collect();
        if usize::from(self.approvers) > HOLD_APPROVERS_MAX || names.len() > HOLD_APPROVER_NAMES_MAX {
            let most = format!("at most {HOLD_APPROVERS_MAX} approvers of {HOLD_APPROVER_NAMES_MAX} names");
            return refuse(format!("approvers: {most} may be asked for"));
        }
        if names.len() != self.approver_names.len() || names.iter().any(|name| !fits(name)) {
            return refuse(format!("approver_names: each once, of 1 to {NAME_BYTES_MAX} bytes"));
        }
        if !names.is_empty() && names.len() < usize::from(self.approvers) {
            return refuse(format!("approvers: {} are needed, but only {} are named", self.approvers, names.len()));
        }
        if self.approver.len() > NAME_BYTES_MAX {
            return refuse(format!("approver: at most {NAME_BYTES_MAX} bytes"));
        }
        if self.by.len() > NAME_BYTES_MAX {
            return refuse(format!("by: at most {NAME_BYTES_MAX} bytes"));
        }
        Ok(())
    }
}

fn fits(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

/// A tenant as partitions know it.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct TenantFact {
    /// Its keyed id.
    pub tenant: KeyedId,
    /// Placement of its agents.
    pub placement: Placement,
}

/// A hold on a tenant or the cluster as partitions know it. A field with [`KeyedId::NONE`]
/// matches everything.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct HoldFact {
    /// Its id: the control revision that placed it.
    pub id: ControlRevision,
    /// The tenant; none for all.
    pub tenant: KeyedId,
    /// The cohort; none for all.
    pub cohort: KeyedId,
    /// The tool's name or a pattern; none for all.
    pub tool: KeyedId,
    /// True if `tool` is a pattern. A command must then come from a node that knows it.
    pub has_pattern: bool,
    /// Block or restrict.
    pub effect: HoldEffect,
    /// Log time at which the order lapses, nanoseconds since 1970; 0 for never.
    pub until_ns: u64,
    /// The session; none for all.
    pub session: KeyedId,
    /// The region (see the ledger's `hold::region_id`); none for all.
    pub region: KeyedId,
}

/// One fact of a control revision. Partitions apply each fact once, in order of revision.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ControlFact {
    /// A tenant exists.
    Tenant(TenantFact),
    /// A limit is set. It replaces the limit of the same number and keeps its counters.
    Limit(LimitFact),
    /// A limit and its counters are removed.
    LimitRemoved(LimitNumber),
    /// A policy bundle comes into force.
    Policy {
        /// SHA-256 of the bundle's text.
        digest: [u8; 32],
    },
    /// A hold is in force.
    Hold(HoldFact),
    /// A hold is lifted.
    HoldLifted(ControlRevision),
    /// Nothing that partitions keep has changed.
    Nothing,
    /// A canary bundle decides for a share of agents.
    PolicyCanary {
        /// SHA-256 of the other bundle's text.
        digest: [u8; 32],
        /// Percentage of agents, 1 to 100.
        percent: u8,
    },
    /// The canary ended. The active bundle decides for all agents.
    PolicyCanaryEnded,
    /// A set of rules for automatic quarantine replaces the previous set.
    Quarantine(QuarantineFact),
    /// Everything sealed so far under this subject's keys becomes unreadable.
    Erase {
        /// The tenant.
        tenant: KeyedId,
        /// The agent, or the person.
        subject: KeyedId,
    },
    /// Like [`ControlFact::Tenant`], with new retention times for the tenant's bodies.
    TenantRetention {
        /// The tenant.
        tenant: TenantFact,
        /// The ages.
        ages: RetentionAges,
    },
    /// A legal hold is in force. Records that it covers neither expire nor can be erased.
    LegalHold(LegalHoldFact),
    /// A legal hold is lifted.
    LegalHoldLifted(ControlRevision),
    /// A tenant has ended. Nothing is decided for it any more.
    TenantEnded(KeyedId),
    /// Everything sealed for these agents of a tenant that has ended becomes unreadable.
    TenantErased {
        /// The tenant.
        tenant: KeyedId,
        /// The agents.
        agents: Vec<KeyedId>,
    },
    /// This tenant's own policy bundle has changed. Earlier evaluations are stale, and the tenant's
    /// open approvals are void.
    TenantPolicy(KeyedId),
    /// The channel with this id gets the events from here on.
    Channel(ControlRevision),
    /// The channel with this id was removed.
    ChannelRemoved(ControlRevision),
}

/// A request to erase everything about one subject.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
#[serde(deny_unknown_fields)]
pub struct EraseSpec {
    /// The tenant.
    pub tenant: String,
    /// The agent; empty for a person.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// The person, as actions name it in `context.data_subject`; empty for an agent.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub person: String,
    /// Reason for the record: a ticket or a legal basis, at most 256 bytes. Kept in the clear.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// A fact with its control revision.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RevisedFact {
    /// Its revision. Revisions are consecutive from 1.
    pub revision: ControlRevision,
    /// Id of the credential that asked for the change. Empty for the cluster itself.
    pub by: String,
    /// The change.
    pub fact: ControlFact,
}

/// Progress of a control change towards all partitions.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct ControlAck {
    /// The revision of the change.
    pub revision: ControlRevision,
    /// `acknowledged` or `pending`.
    pub state: AckState,
    /// Partitions that have not confirmed the change.
    pub awaiting: Vec<u32>,
    /// Nodes that may still admit callers by what was in force before. Only changes of credentials
    /// wait for nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaiting_nodes: Vec<u64>,
}

impl ControlAck {
    /// True if some partition or node has not confirmed the change yet.
    pub fn is_pending(&self) -> bool {
        self.state == AckState::Pending
    }
}

word_enum! {
    /// Says whether every partition in scope enforces a change.
    pub enum AckState {
        /// Every partition in scope enforces it.
        Acknowledged = "acknowledged",
        /// Some partitions have not confirmed it yet.
        Pending = "pending",
    }
}
