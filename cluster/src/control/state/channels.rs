//! Notification channels, including their encrypted addresses and secrets.

use std::sync::Arc;

use nethical_protocol::api::{ChannelSpec, EventType};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::tables::ControlTable;

use super::credentials::check_groups;
use super::table::Table;
use super::{ControlState, EventV1, check_name, check_tenant, invalid, tenant_or_cluster};

/// Maximum number of channels per tenant. The same maximum applies to cluster-wide channels.
const PER_TENANT_MAX: usize = 16;

/// A notification channel, as stored in the control state.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ChannelV1 {
    /// Revision that created the channel. It is assigned when the command is applied.
    pub id: ControlRevision,
    /// Revision that last changed the channel. It is assigned when the command is applied.
    pub version: ControlRevision,
    /// The channel's non-secret settings.
    pub spec: ChannelSpec,
    /// The channel's secret settings, encrypted with the cluster's key-encryption key.
    #[serde(with = "nethical_protocol::binary::byte_string")]
    pub encrypted_secrets: Vec<u8>,
}

impl ChannelV1 {
    /// Describes the channel's destination and subscribed events for the audit trail.
    pub(super) fn describe(&self) -> String {
        let ChannelSpec { kind, host, region, events, approvers, arguments, .. } = &self.spec;
        let events: Vec<&str> = events.iter().map(|event| event.as_str()).collect();
        let events = if events.is_empty() { "all events".to_owned() } else { events.join(", ") };
        let approvers =
            if approvers.is_empty() { String::new() } else { format!(" for approvers {}", approvers.join(", ")) };
        let region = if region.is_empty() { String::new() } else { format!(" in {region}") };
        format!(
            "{} to {host}{region}: {events}{approvers}{}",
            kind.as_str(),
            if *arguments { ", with arguments" } else { "" }
        )
    }

    /// Returns `true` if the channel subscribes to this event type and either belongs to `tenant`
    /// or is cluster-wide. An event with an empty `tenant` matches the channels of all tenants.
    pub fn is_subscribed_to(&self, kind: EventType, tenant: &str) -> bool {
        let is_tenant_match = self.spec.tenant.is_empty() || tenant.is_empty() || self.spec.tenant == tenant;
        is_tenant_match && (self.spec.events.is_empty() || self.spec.events.contains(&kind))
    }

    /// Returns `true` if the channel notifies at least one of the given approver groups.
    pub fn notifies_any_group(&self, groups: &[Arc<str>]) -> bool {
        self.spec.approvers.iter().any(|approver_group| groups.iter().any(|group| **group == **approver_group))
    }
}

/// All channels, keyed by tenant and name.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct Channels(Table<(String, String), Arc<ChannelV1>>);

impl Channels {
    /// Applies an event to the set of channels. Unrelated events are ignored.
    pub fn apply_event(&mut self, event: &EventV1) {
        match event {
            EventV1::Channel(channel) => {
                self.0.insert((channel.spec.tenant.clone(), channel.spec.name.clone()), Arc::new(channel.clone()));
            }
            EventV1::ChannelRemoved { tenant, name, .. } => drop(self.0.remove(&(tenant.clone(), name.clone()))),
            _ => {}
        }
    }

    /// Looks up a channel by tenant and name.
    ///
    /// # Errors
    /// Returns `not-found` if the channel does not exist.
    pub fn get(&self, tenant: &str, name: &str) -> Result<&Arc<ChannelV1>, Problem> {
        let not_found =
            || Problem::new(Code::NotFound, format!("{} has no channel {name:?}", tenant_or_cluster(tenant)));
        self.0.get(&(tenant.to_owned(), name.to_owned())).ok_or_else(not_found)
    }

    /// Returns `true` if there are no channels.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all channels.
    pub fn all(&self) -> impl Iterator<Item = &Arc<ChannelV1>> {
        self.0.values()
    }

    /// Returns a tenant's channels, or the cluster-wide channels if `tenant` is empty.
    pub fn of_tenant<'a>(&'a self, tenant: &'a str) -> impl Iterator<Item = &'a Arc<ChannelV1>> {
        let entries = self.0.range((tenant.to_owned(), String::new())..);
        entries.map(|(_, channel)| channel).take_while(move |channel| channel.spec.tenant == tenant)
    }

    /// Returns the cluster-wide channels and the channels of `tenant` that subscribe to this event
    /// type.
    pub fn subscribed_to<'a>(&'a self, kind: EventType, tenant: &'a str) -> impl Iterator<Item = &'a Arc<ChannelV1>> {
        self.of_tenant("").chain(self.of_tenant(tenant)).filter(move |channel| channel.is_subscribed_to(kind, tenant))
    }
}

/// Returns the event that creates or updates a channel, or `None` if the channel is unchanged.
pub(super) fn put(state: &ControlState, requested: &ChannelV1) -> Result<Option<EventV1>, Problem> {
    let ChannelSpec { tenant, name, approvers, .. } = &requested.spec;
    let channels = state.channels();
    check_name("a channel's name", name)?;
    check_groups(None, approvers)?;
    if !tenant.is_empty() {
        check_tenant(state, tenant)?;
    }
    let version = ControlRevision(state.revision().0 + 1);
    let id = match channels.get(tenant, name) {
        // Every request encrypts the secrets anew, so equal ciphertexts indicate a retried command.
        Ok(old) if old.encrypted_secrets == requested.encrypted_secrets => return Ok(None),
        Ok(old) => old.id,
        Err(_) if channels.of_tenant(tenant).count() >= PER_TENANT_MAX => {
            return Err(invalid(format!("a tenant can have at most {PER_TENANT_MAX} channels; remove one first")));
        }
        Err(_) if channels.0.len() >= ControlTable::Channels.capacity() => {
            return Err(invalid(ControlTable::Channels.full_message()));
        }
        Err(_) => version,
    };
    Ok(Some(EventV1::Channel(ChannelV1 { id, version, ..requested.clone() })))
}

/// Returns the event that removes a channel.
pub(super) fn remove(state: &ControlState, tenant: &str, name: &str) -> Result<Option<EventV1>, Problem> {
    state.channels().get(tenant, name).map(|channel| Some(removal_event(channel)))
}

/// Returns the events that remove a deleted tenant's channels.
pub(super) fn cleanup_events(state: &ControlState, tenant: &str) -> Vec<EventV1> {
    state.channels().of_tenant(tenant).map(|channel| removal_event(channel)).collect()
}

fn removal_event(channel: &ChannelV1) -> EventV1 {
    EventV1::ChannelRemoved { id: channel.id, tenant: channel.spec.tenant.clone(), name: channel.spec.name.clone() }
}
