//! Channels for notifications, with their encrypted addresses and secrets.

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_protocol::api::{ChannelSpec, EventType};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;

use super::credentials::check_groups;
use super::{ControlState, EventV1, check_name, check_tenant, invalid, or_cluster};

/// Most channels of one tenant, and of the cluster itself.
const PER_TENANT_MAX: usize = 16;
/// Most channels in all. Every partition keeps a cursor for each.
const CHANNELS_MAX: usize = 4_096;

/// A channel.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ChannelV1 {
    /// The revision that created it. Set by apply.
    pub id: ControlRevision,
    /// The revision that last changed it. Set by apply.
    pub version: ControlRevision,
    /// All that is no secret.
    pub spec: ChannelSpec,
    /// The rest, encrypted under the cluster's key-encryption key.
    pub sealed: Vec<u8>,
}

impl ChannelV1 {
    /// Says where it sends what, for the audit trail.
    pub(super) fn describe(&self) -> String {
        let ChannelSpec { kind, host, events, approvers, arguments, .. } = &self.spec;
        let events: Vec<&str> = events.iter().map(|event| event.as_str()).collect();
        let events = if events.is_empty() { "all events".to_owned() } else { events.join(", ") };
        let approvers = if approvers.is_empty() { String::new() } else { format!(" for {}", approvers.join(", ")) };
        format!("{} to {host}: {events}{approvers}{}", kind.as_str(), if *arguments { ", with arguments" } else { "" })
    }

    /// True if it takes this kind of event, and is the tenant's or the cluster's. An event without a
    /// tenant concerns everybody.
    pub fn takes(&self, kind: EventType, tenant: &str) -> bool {
        let is_own = self.spec.tenant.is_empty() || tenant.is_empty() || self.spec.tenant == tenant;
        is_own && (self.spec.events.is_empty() || self.spec.events.contains(&kind))
    }

    /// True if it reaches one of these groups of approvers.
    pub fn reaches(&self, groups: &[Arc<str>]) -> bool {
        self.spec.approvers.iter().any(|own| groups.iter().any(|group| **group == **own))
    }
}

/// All channels, by tenant and name.
#[derive(Debug, Clone, Default)]
pub struct Channels(BTreeMap<(String, String), Arc<ChannelV1>>);

impl Channels {
    fn of(state: &ControlState) -> Self {
        let mut channels = Self::default();
        state.events().iter().for_each(|event| channels.fold(&event.event));
        channels
    }

    /// Applies one more event.
    pub fn fold(&mut self, event: &EventV1) {
        match event {
            EventV1::Channel(channel) => {
                self.0.insert((channel.spec.tenant.clone(), channel.spec.name.clone()), Arc::new(channel.clone()));
            }
            EventV1::ChannelRemoved { tenant, name, .. } => drop(self.0.remove(&(tenant.clone(), name.clone()))),
            _ => {}
        }
    }

    /// One channel.
    ///
    /// # Errors
    /// `not-found`.
    pub fn get(&self, tenant: &str, name: &str) -> Result<&Arc<ChannelV1>, Problem> {
        let missing = || Problem::new(Code::NotFound, format!("{} has no channel {name:?}", or_cluster(tenant)));
        self.0.get(&(tenant.to_owned(), name.to_owned())).ok_or_else(missing)
    }

    /// True if there is none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All channels.
    pub fn all(&self) -> impl Iterator<Item = &Arc<ChannelV1>> {
        self.0.values()
    }

    /// The channels of a tenant, or with an empty name those of the cluster.
    pub fn of_tenant<'a>(&'a self, tenant: &'a str) -> impl Iterator<Item = &'a Arc<ChannelV1>> {
        let from = self.0.range((tenant.to_owned(), String::new())..);
        from.map(|(_, channel)| channel).take_while(move |channel| channel.spec.tenant == tenant)
    }

    /// The channels that take an event of a tenant.
    pub fn subscribed_to<'a>(&'a self, kind: EventType, tenant: &'a str) -> impl Iterator<Item = &'a Arc<ChannelV1>> {
        self.of_tenant("").chain(self.of_tenant(tenant)).filter(move |channel| channel.takes(kind, tenant))
    }
}

/// Event for a new or changed channel.
pub(super) fn put(state: &ControlState, asked: &ChannelV1) -> Result<Option<EventV1>, Problem> {
    let ChannelSpec { tenant, name, approvers, .. } = &asked.spec;
    let channels = Channels::of(state);
    check_name("a channel's name", name)?;
    check_groups(None, approvers)?;
    if !tenant.is_empty() {
        check_tenant(state, tenant)?;
    }
    let version = ControlRevision(state.revision().0 + 1);
    let id = match channels.get(tenant, name) {
        Ok(old) if old.sealed == asked.sealed => return Ok(None),
        Ok(old) => old.id,
        Err(_) if channels.of_tenant(tenant).count() >= PER_TENANT_MAX || channels.0.len() >= CHANNELS_MAX => {
            return Err(invalid(format!(
                "a tenant has at most {PER_TENANT_MAX} channels, and a cluster {CHANNELS_MAX}"
            )));
        }
        Err(_) => version,
    };
    Ok(Some(EventV1::Channel(ChannelV1 { id, version, ..asked.clone() })))
}

/// Event for the removal of a channel.
pub(super) fn remove(state: &ControlState, tenant: &str, name: &str) -> Result<Option<EventV1>, Problem> {
    Channels::of(state).get(tenant, name).map(|channel| Some(removal(channel)))
}

/// Events that remove the channels of a tenant that has ended.
pub(super) fn cleanup_events(state: &ControlState, tenant: &str) -> Vec<EventV1> {
    Channels::of(state).of_tenant(tenant).map(|channel| removal(channel)).collect()
}

fn removal(channel: &ChannelV1) -> EventV1 {
    EventV1::ChannelRemoved { id: channel.id, tenant: channel.spec.tenant.clone(), name: channel.spec.name.clone() }
}
