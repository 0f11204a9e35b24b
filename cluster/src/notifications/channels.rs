//! API handlers that create, test and list notification channels.

use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;

use nethical_ledger::delivery::{CursorV1, FailureV1};
use nethical_protocol::api::{
    ChannelAck, ChannelKind, ChannelList, ChannelRequest, ChannelSpec, ChannelTest, ChannelView, EventType,
    FailedDelivery, check_bytes,
};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, LogId, NodeId};
use nethical_protocol::time::rfc3339;
use nethical_protocol::topology::Topology;

use crate::control::change::commit;
use crate::notifications::Notifications;
use crate::notifications::event::Event;
use crate::notifications::messages::{CursorsRequestV1, CursorsResponseV1};
use crate::notifications::round::FAILURES_KEPT;
use crate::notifications::target::{Target, key_of, secret_of};
use crate::replicas::leaders::{call_leaders, local_leader};
use crate::rules::ControlCommandV1;
use crate::rules::channels::ChannelV1;

/// Timeout for a request to a partition's leader.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long webhooks are also signed with the previous secret after a secret rotation, in
/// nanoseconds (24 hours).
const ROTATION_NS: u64 = 86_400_000_000_000;
/// Maximum length of a URL or an email address, in bytes.
const ADDRESS_BYTES_MAX: usize = 2_048;
/// Maximum number of recipients of an email channel.
const RECIPIENTS_MAX: usize = 16;
/// Maximum number of delivery cursors (the positions of channels in an audit log) in one RPC
/// message.
const CURSORS_PER_MESSAGE: usize = 256;

/// Creates or replaces a channel.
pub async fn put(
    notifications: Arc<Notifications>,
    caller: Arc<Caller>,
    asked: ChannelRequest,
) -> Result<ChannelAck, Problem> {
    let malformed = |detail: String| Problem::new(Code::MalformedRequest, detail);
    let ChannelRequest { tenant, name, kind, url, secret, from, to, events, approvers, arguments } = asked;
    let env = &notifications.env;
    let tenant = tenant.unwrap_or_default();
    [&url]
        .into_iter()
        .chain(&from)
        .chain(&to)
        .try_for_each(|address| check_bytes("an address", address, ADDRESS_BYTES_MAX))?;
    let is_of_cluster = |event: &EventType| matches!(event, EventType::ClusterDegraded | EventType::ClusterRecovered);
    let mistake = match kind {
        ChannelKind::Mail if from.is_none() || !(1..=RECIPIENTS_MAX).contains(&to.len()) => {
            "an email channel requires `from`, and 1 to 16 addresses in `to`"
        }
        ChannelKind::Webhook | ChannelKind::Slack if from.is_some() || !to.is_empty() => {
            "`from` and `to` are only valid for an email channel"
        }
        ChannelKind::Mail | ChannelKind::Slack if secret.is_some() => "`secret` is only valid for a webhook channel",
        _ if !tenant.is_empty() && events.iter().any(is_of_cluster) => {
            "only a cluster-wide channel can subscribe to `cluster.degraded` and `cluster.recovered`"
        }
        _ => "",
    };
    if !mistake.is_empty() {
        return Err(malformed(mistake.to_owned()));
    }
    let host = url::Url::parse(&url).ok().and_then(|url| url.host_str().map(str::to_owned)).unwrap_or_default();
    let spec =
        ChannelSpec { tenant, name, kind, host, events: events.into_iter().unique().collect(), approvers, arguments };
    let view = notifications.rules.view();
    let old = view
        .channels()
        .get(&spec.tenant, &spec.name)
        .ok()
        .and_then(|old| Target::open(&notifications.keyring, old).ok());
    let mut target = Target { url, from: from.unwrap_or_default(), to, ..old.unwrap_or_default() };
    let mut made = None;
    if let Some(key) = secret.as_deref().map(key_of).transpose()?.filter(|key| *key != target.key) {
        let former = Some(std::mem::replace(&mut target.key, key)).filter(|former| !former.is_empty());
        target.former_key = former.map(|former| (former, env.clock.wall_ns().saturating_add(ROTATION_NS)));
    } else if kind == ChannelKind::Webhook && target.key.is_empty() {
        target.key = vec![0; 32];
        env.scope.fill(&mut target.key);
        made = Some(secret_of(&target.key));
    }
    env.courier
        .check(&target.url, target.parcel(kind, &test_event(&notifications, &spec), 0))
        .await
        .map_err(malformed)?;
    let sealed = target.seal(env, &notifications.keyring, &spec)?;
    let channel = ChannelV1 { id: ControlRevision(0), version: ControlRevision(0), spec, sealed };
    let ack = commit(notifications.control.clone(), caller, ControlCommandV1::PutChannel(channel)).await?;
    Ok(ChannelAck { ack, secret: made })
}

/// Sends a test event to a channel directly from this node.
pub async fn test(notifications: Arc<Notifications>, tenant: String, name: String) -> Result<ChannelTest, Problem> {
    let channel = notifications.rules.view().channels().get(&tenant, &name)?.clone();
    let sent = notifications.send(&channel, &test_event(&notifications, &channel.spec)).await;
    Ok(ChannelTest { delivered: sent.is_ok(), error: sent.err().map(|error| error.why) })
}

fn test_event(notifications: &Notifications, spec: &ChannelSpec) -> Event {
    let text = format!("This is a test of the channel {} in the cluster {}.", spec.name, notifications.options.cluster);
    notifications.unlogged(EventType::ChannelTest, text, "/settings/channels")
}

/// Lists channels with their delivery status. If `tenant` is given, only that tenant's channels are
/// listed.
pub async fn list(notifications: Arc<Notifications>, tenant: Option<String>) -> Result<ChannelList, Problem> {
    notifications.rules.tenant_filter(tenant.as_deref())?;
    let view = notifications.rules.view();
    let mut list = ChannelList::default();
    let is_wanted = |channel: &&Arc<ChannelV1>| tenant.as_ref().is_none_or(|tenant| *tenant == channel.spec.tenant);
    let channels: Vec<Arc<ChannelV1>> = view.channels().all().filter(is_wanted).cloned().collect();
    for some in channels.chunks(CURSORS_PER_MESSAGE) {
        let request = |group: GroupId| {
            (group, CursorsRequestV1 { group, channels: some.iter().map(|channel| channel.id).collect() })
        };
        let requests = notifications.topology.partitions().map(request).collect();
        let (answers, silent) = call_leaders(&notifications.replicas, requests, TIMEOUT).await;
        for (at, channel) in some.iter().enumerate() {
            let cursors = answers.values().filter_map(|(log, cursors)| Some((*log, cursors.get(at)?)));
            list.channels.push(view_of(&notifications.topology.now(), channel, &cursors.collect::<Vec<_>>()));
        }
        list.missing_partitions = list.missing_partitions.into_iter().chain(silent).sorted().dedup().collect();
    }
    Ok(list)
}

fn view_of(topology: &Topology, channel: &ChannelV1, cursors: &[(LogId, &CursorV1)]) -> ChannelView {
    let sum = |of: fn(&CursorV1) -> u64| cursors.iter().map(|(_, cursor)| of(cursor)).sum();
    let failures = cursors.iter().flat_map(|(log, cursor)| cursor.failures.iter().map(move |failure| (*log, failure)));
    let newest = failures.sorted_by_key(|(_, failure)| failure.at_ns).rev().take(FAILURES_KEPT);
    let shown = |(log, FailureV1 { leaf_index, at_ns, why }): (LogId, &FailureV1)| FailedDelivery {
        entry: topology.id_of(log.group, *leaf_index),
        at: rfc3339(*at_ns),
        error: why.clone(),
    };
    ChannelView {
        spec: channel.spec.clone(),
        delivered: sum(|cursor| cursor.delivered),
        waiting: sum(|cursor| cursor.waiting),
        failed: sum(|cursor| cursor.failed),
        failures: newest.map(shown).collect(),
        error: cursors.iter().map(|(_, cursor)| cursor.error.clone()).find(|error| !error.is_empty()),
        disabled: cursors.iter().any(|(_, cursor)| cursor.gone == Some(channel.version)),
    }
}

impl CursorsRequestV1 {
    /// Returns the delivery cursors of the requested channels if this node leads the partition.
    pub(crate) async fn handle(self, notifications: Arc<Notifications>, _: NodeId) -> CursorsResponseV1 {
        let (replica, _) = local_leader(&notifications.replicas, self.group)?;
        let machine = replica.machine.lock();
        let cursor = |id: &ControlRevision| machine.ledger.deliveries().cursor(*id).cloned().unwrap_or_default();
        let cursors =
            self.channels.iter().take(CURSORS_PER_MESSAGE).map(|id| CursorV1 { pending: Vec::new(), ..cursor(id) });
        Ok((machine.log(), cursors.collect()))
    }
}
