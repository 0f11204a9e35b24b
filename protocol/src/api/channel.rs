//! Channels, through which people and programs are told of events.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::TenantQuery;
use crate::control::ControlAck;
use crate::ids::DecisionId;
use crate::schema;

operations! {
    "administration";

    /// List channels with the state of their deliveries.
    ListChannels: GET "/v1/channels" query: TenantQuery, -> ChannelList, Read in (query.tenant);

    /// Create a channel, or replace one. Events that wait for it stay.
    PutChannel: PUT "/v1/channels" body: Json ChannelRequest, -> ChannelAck,
        Manage in (body.tenant), pending if |answer| answer.ack.is_pending();

    /// Send a test event through a channel, and wait for the receiver's answer.
    TestChannel: POST "/v1/channels/{name}/test" (name: String) query: TenantQuery, -> ChannelTest, Manage in (query.tenant);

    /// Remove a channel. Events that wait for it are dropped.
    RemoveChannel: DELETE "/v1/channels/{name}" (name: String) query: TenantQuery, -> ControlAck,
        Manage in (query.tenant), pending if ControlAck::is_pending;
}

word_enum! {
    /// What a notification is about.
    pub enum EventType {
        /// An action waits for a person.
        ApprovalOpened = "approval.opened",
        /// It still waits, and a fifth of its time is left.
        ApprovalExpiring = "approval.expiring",
        /// It was approved, denied, or answered at the agent's keyboard.
        ApprovalDecided = "approval.decided",
        /// Its time is over.
        ApprovalExpired = "approval.expired",
        /// A hold on more than one agent was placed.
        HoldPlaced = "hold.placed",
        /// It was lifted.
        HoldLifted = "hold.lifted",
        /// A person or a rule has stopped an agent.
        AgentQuarantined = "agent.quarantined",
        /// Policy has terminated an agent.
        AgentTerminated = "agent.terminated",
        /// An agent was released.
        AgentReleased = "agent.released",
        /// 80 % or 95 % of a budget are spent.
        LimitWarning = "limit.warning",
        /// A budget has ended.
        LimitExhausted = "limit.exhausted",
        /// An alarm was raised.
        AlarmRaised = "alarm.raised",
        /// A policy bundle came into force.
        PolicyActivated = "policy.activated",
        /// A rule with the obligation `notify` has decided about an action.
        ActionNotify = "action.notify",
        /// Nodes are missing, or nothing is decided. Only channels of the cluster get it.
        ClusterDegraded = "cluster.degraded",
        /// That is over.
        ClusterRecovered = "cluster.recovered",
        /// Somebody tests the channel.
        ChannelTest = "channel.test",
    }
}

word_enum! {
    /// How a channel delivers.
    pub enum ChannelKind {
        /// One signed request for each event (standardwebhooks.com).
        Webhook = "webhook",
        /// A message to an incoming webhook of Slack.
        Slack = "slack",
        /// A mail by SMTP.
        Mail = "mail",
    }
}

/// A channel as an administrator writes it.
#[skip_serializing_none]
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChannelRequest {
    /// Its tenant. Absent for the caller's own, or else the cluster: it then gets all tenants' events.
    pub tenant: Option<String>,
    /// Its name, unique within the tenant.
    #[schema(value_type = schema::Name)]
    pub name: String,
    /// Its kind.
    pub kind: ChannelKind,
    /// The receiver: `https://…`, or for mail `smtp://user:password@host:port` or `smtps://…`. It is
    /// stored encrypted, and only its host is shown again.
    pub url: String,
    /// Secret that signs webhooks: `whsec_` and 24 to 64 bytes in base64. If absent, a channel keeps
    /// its secret, and a new channel gets one. A replaced secret signs too for a day.
    pub secret: Option<String>,
    /// Sender of mails.
    pub from: Option<String>,
    /// Recipients of mails.
    #[serde(default)]
    #[schema(max_items = 16)]
    pub to: Vec<String>,
    /// The events that it gets. Empty for all.
    #[serde(default)]
    pub events: Vec<EventType>,
    /// Groups of approvers that it reaches. It then gets only the approvals that rules leave to them.
    #[serde(default)]
    #[schema(max_items = 16)]
    pub approvers: Vec<String>,
    /// True to include the arguments of actions, with secrets and personal data masked. No erasure
    /// reaches a message that was sent.
    #[serde(default)]
    pub arguments: bool,
}

/// Leaves the secrets out.
impl std::fmt::Debug for ChannelRequest {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("ChannelRequest")
            .field("tenant", &self.tenant)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// All of a channel that is no secret.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct ChannelSpec {
    /// Its tenant; empty for the cluster.
    pub tenant: String,
    /// Its name.
    pub name: String,
    /// Its kind.
    pub kind: ChannelKind,
    /// Host of its receiver.
    pub host: String,
    /// The events that it gets. Empty for all.
    pub events: Vec<EventType>,
    /// Groups of approvers that it reaches.
    pub approvers: Vec<String>,
    /// True if messages include the arguments of actions.
    pub arguments: bool,
}

/// The answer to a change of a channel.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChannelAck {
    /// The change.
    #[serde(flatten)]
    pub ack: ControlAck,
    /// The secret that the cluster has made for a new webhook. It is never shown again.
    pub secret: Option<String>,
}

/// The result of a test.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChannelTest {
    /// True if the receiver has accepted the event.
    pub delivered: bool,
    /// Why it has not.
    pub error: Option<String>,
}

/// Channels in order of tenant and name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChannelList {
    /// The channels.
    pub channels: Vec<ChannelView>,
    /// Partitions that did not answer. Their deliveries are not counted.
    pub missing_partitions: Vec<u32>,
}

/// A channel with the state of its deliveries, as of a few seconds ago.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChannelView {
    /// The channel.
    #[serde(flatten)]
    pub spec: ChannelSpec,
    /// Events delivered.
    pub delivered: u64,
    /// Events that are known to wait.
    pub waiting: u64,
    /// Events given up.
    pub failed: u64,
    /// The newest of them.
    pub failures: Vec<FailedDelivery>,
    /// Why deliveries fail at present.
    pub error: Option<String>,
    /// True if the receiver has answered 410. Nothing is sent until the channel is put again.
    pub disabled: bool,
}

/// A delivery that was given up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailedDelivery {
    /// The audit entry of the event.
    pub entry: DecisionId,
    /// Its log time in RFC 3339.
    pub at: String,
    /// Why the last attempt failed.
    pub error: String,
}
