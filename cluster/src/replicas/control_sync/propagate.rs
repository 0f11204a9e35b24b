//! Fetches the control state from the control group, and propagates it to every partition that this
//! node leads.

use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::sha256::Sha256;
use rkyv::rancor::Error;

use nethical_audit::body;
use nethical_env::timeout;
use nethical_ledger::command::{ApplyControlV1, CommandV1, HeaderV1};
use nethical_policy::default_bundle_text;
use nethical_protocol::control::{Author, RevisionedUpdate, TenantSpec};
use nethical_protocol::ids::{ControlRevision, GroupId, NodeId};
use nethical_protocol::limits::{ENTRY_BYTES_MAX, FRAME_BYTES_MAX};
use nethical_protocol::probe;
use nethical_protocol::size::page_len;

use crate::control::state::compile_cache::BundleOwner;
use crate::control::state::view::ControlView;
use crate::control::state::{ControlCommandV1, ControlEntryV1};
use crate::decide::replica::PartitionReplica;
use crate::replicas::ControlReplica;
use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::change::{propose_as_leader, submit_change};
use crate::replicas::control_sync::messages::{ControlChangeV1, FetchControlRequestV1, FetchControlResponseV1};
use crate::replicas::leaders::{
    CALL_TIMEOUT, confirmed_control_leader, control_leader, local_control_leader, update_control_leader_hint,
};

/// Polling interval for control events when no notification arrives.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);

/// Retry interval after a failed fetch. It is short because a node refuses all callers once it has
/// been out of contact with the control group for too long.
const FETCH_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum encoded size in bytes of the events or the snapshot chunk in one fetch.
const FETCH_BYTES_MAX: u64 = 1024 * 1024;
const _: () = assert!(FETCH_BYTES_MAX as usize + ENTRY_BYTES_MAX < FRAME_BYTES_MAX);

/// Maximum number of control updates in one `ApplyControl` command. One revocation can produce
/// an update for each of a tenant's keys. A partition stops making decisions unless it applies them
/// all within the revocation bound, and each command takes several round trips.
const UPDATES_MAX: usize = 1_024;
/// Maximum encoded size in bytes of the control updates in one `ApplyControl` command. The command
/// contains them twice, in its header and in its body.
const UPDATES_BYTES_MAX: usize = ENTRY_BYTES_MAX / 4;

impl FetchControlRequestV1 {
    /// Returns new control events to a node, and records the revisions that the node's partitions
    /// have applied.
    pub(crate) async fn handle(self, client: Arc<ControlClient>, _: NodeId) -> FetchControlResponseV1 {
        let control = match confirmed_control_leader(&client.replicas).await {
            Ok(control) => control,
            Err(hint) => return FetchControlResponseV1::NotLeader(hint),
        };
        if !record_bootstrapped(&client, &control, &self.applied).await {
            return FetchControlResponseV1::NotLeader(None);
        }
        let term = control.group.leadership().borrow().term;
        let now = client.env.clock.now();
        client.partition_progress.record_report(term, self.node, self.node_revision, &self.applied, now);
        let config = control.machine.lock().state.config().clone();
        let bytes_max = probe::knob("control.fetch-bytes", FETCH_BYTES_MAX) as usize;
        FetchControlResponseV1::Page(client.page_source.page(
            &config,
            ControlRevision(self.node_revision),
            self.cursor,
            bytes_max,
            now,
        ))
    }
}

/// Records that the partitions in `led_partitions` have been bootstrapped, unless that is known
/// already. Returns `false` if the entry could not be committed.
///
/// A partition's leader makes decisions only after a successful fetch. No partition can therefore
/// make a decision before its bootstrap is recorded.
async fn record_bootstrapped(client: &ControlClient, control: &ControlReplica, led_partitions: &[(u32, u64)]) -> bool {
    let mut groups: Vec<GroupId> = {
        let machine = control.machine.lock();
        led_partitions
            .iter()
            .map(|(group, _)| GroupId(*group))
            .filter(|group| !machine.bootstrapped.contains(group))
            .collect()
    };
    groups.retain(|group| client.topology.has_partition(*group));
    if groups.is_empty() {
        return true;
    }

    let entry = control.encode(&ControlEntryV1::Bootstrapped(groups), &client.topology);
    let committed = async { control.group.propose(entry).await.ok()?.await.ok() };
    timeout(&*client.env.clock, CALL_TIMEOUT, committed).await.flatten().is_some()
}

/// Keeps this node's view of the control state, and the partitions that it leads, up to date. Runs
/// until the node stops.
pub async fn run(client: Arc<ControlClient>) {
    loop {
        let revision_before = client.control_cache.view().revision();
        let outcome = fetch_once(&client).await;
        let is_behind = propagate_all(&client).await;
        // After receiving a new revision, fetch again immediately. The fetch reports to the leader
        // that this node has the revision. The leader may be waiting for that report before it
        // acknowledges a change.
        let has_new_revision = client.control_cache.view().revision() > revision_before;
        if outcome != FetchOutcome::Incomplete && !is_behind && !has_new_revision {
            let wakeup = async {
                tokio::select! {
                    biased;
                    () = client.revision_announced.notified() => {}
                    () = client.control_cache.contact.contact_requested.notified() => {}
                }
            };
            let interval = if outcome == FetchOutcome::Failed { FETCH_RETRY_INTERVAL } else { FETCH_INTERVAL };
            let _ = timeout(&*client.env.clock, client.env.clock.until_tick(interval), wakeup).await;
        } else if is_behind {
            client.env.clock.sleep(Duration::from_millis(10)).await;
        }
    }
}

fn applied_revisions(client: &ControlClient) -> Vec<(u32, u64)> {
    let led_partitions = client.replicas.partitions().into_iter().filter(|replica| replica.leader_state().is_some());
    led_partitions.map(|replica| (replica.group.id().0, replica.machine.lock().ledger.control_revision().0)).collect()
}

/// The result of one fetch from the control group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchOutcome {
    /// This node's view has reached the leader's revision.
    UpToDate,
    /// There are more pages, or the leader has not been found. The next fetch may follow at once.
    Incomplete,
    /// The leader did not respond, or its page could not be applied.
    Failed,
}

/// Sends one fetch to the control group's leader, reporting the applied revisions, and adds the
/// returned events to this node's view.
pub(super) async fn fetch_once(client: &Arc<ControlClient>) -> FetchOutcome {
    let clock = &client.env.clock;
    nethical_env::fault_point(&**clock, "topology.poll").await;
    let cursor = client.control_cache.snapshot_cursor();
    let revision = client.control_cache.view().revision();
    let applied = applied_revisions(client);

    // Do not count this fetch as contact with the control group for a new partition that does not
    // accept actions yet. Changes are acknowledged without waiting for such a partition, so it may
    // lack some of them. Without recent contact, the partition cannot make decisions from that
    // outdated configuration.
    let led_partitions = applied.iter().map(|(group, _)| GroupId(*group));
    let led_partitions: Vec<GroupId> = led_partitions.filter(|group| client.topology.is_open(*group)).collect();
    let request = FetchControlRequestV1 { node: client.options.node.0, cursor, node_revision: revision.0, applied };

    // The topology still has the previous value if the node has just been restarted with a shorter bound.
    let recorded_extension = client.topology.latest().revocation_extension([client.options.node]);
    let extension = recorded_extension.min(Duration::from_secs(client.options.revocation_extension_s));

    let sent_at = clock.now();
    let fetch_number = client.control_cache.fetches.start();
    let Some(leader) = control_leader(&client.replicas) else {
        clock.sleep(Duration::from_millis(50)).await;
        return FetchOutcome::Incomplete;
    };
    let call = client.rpc.call_any(leader, &request, CALL_TIMEOUT);
    let Some(response) = client.replicas.while_leading(GroupId::CONTROL, leader, call).await.flatten() else {
        update_control_leader_hint(&client.replicas, Some(leader), None);
        return FetchOutcome::Failed;
    };
    match response {
        FetchControlResponseV1::Page(page) => {
            client.control_cache.contact.record_contact(sent_at, extension, page.latest, led_partitions.into_iter());
            match client.control_cache.apply_page(&page) {
                Ok(new_revision) if new_revision < page.latest => FetchOutcome::Incomplete,
                Ok(_) => {
                    client.topology.update_from_control(client.control_cache.view().topology());
                    client.control_cache.fetches.record_completed(fetch_number);
                    FetchOutcome::UpToDate
                }
                Err(error) => {
                    tracing::warn!(%error, "this node's configuration is out of date; will retry");
                    FetchOutcome::Failed
                }
            }
        }
        FetchControlResponseV1::NotLeader(hint) => {
            update_control_leader_hint(&client.replicas, Some(leader), hint);
            clock.sleep(Duration::from_millis(50)).await;
            FetchOutcome::Incomplete
        }
    }
}

/// Writes pending control updates to every partition that this node leads. Returns `true` if any
/// partition had pending updates, in which case more may remain.
async fn propagate_all(client: &Arc<ControlClient>) -> bool {
    let led_partitions: Vec<_> =
        client.replicas.partitions().into_iter().filter(|replica| replica.leader_state().is_some()).collect();
    let propagations = led_partitions.iter().map(|replica| propagate(client, replica));
    futures::future::join_all(propagations).await.into_iter().any(|is_behind| is_behind)
}

/// Proposes the next control updates to a partition that this node leads. Returns `true` if there
/// were any, even if the proposal failed.
async fn propagate(client: &ControlClient, replica: &Arc<PartitionReplica>) -> bool {
    let Some(leader_state) = replica.leader_state() else { return false };
    let view = client.control_cache.view();
    let from = replica.machine.lock().ledger.control_revision();
    // A newly added partition does not replay the control group's history. It copies its initial
    // control state from another partition.
    let awaits_control_state = from.0 == 0 && !client.topology.is_open(leader_state.group());
    if from >= view.revision() || awaits_control_state {
        return false;
    }
    let Some(CommandV1 { header, body }) = updates_after(&view, from) else {
        // The updates were compacted, which happens only after every partition has applied them.
        // This replica has not applied them, so another replica must now be the leader.
        tracing::warn!(
            partition = %leader_state.group(),
            %from,
            "cannot update this partition's configuration: the required changes were already compacted; a newer \
             leader of the partition has probably applied them"
        );
        return false;
    };
    if let Err(problem) = replica.propose(&leader_state, header, body, CALL_TIMEOUT).await {
        tracing::debug!(partition = %leader_state.group(), %problem, "cannot write configuration changes to the \
            partition's Raft log; will retry");
    }
    true
}

/// Builds the command that carries the next control updates for a partition at revision `from`.
/// Returns `None` if `view` has no updates after `from`, or if some of them have been removed by
/// compaction.
pub fn updates_after(view: &ControlView, from: ControlRevision) -> Option<CommandV1> {
    let mut updates = view.updates_after(from, UPDATES_MAX);
    updates.truncate(page_len(&updates, UPDATES_BYTES_MAX));
    let to_rev = updates.last().map_or(from, |update| update.revision);
    let summaries = updates.iter().filter_map(|update| view.change_summary(update.revision.0));
    let lines = summaries.map(|summary| format!("{}\n{}\n{}", summary.revision, summary.author, summary.description));
    let digests: Vec<[u8; 32]> = lines.map(Sha256::digest).collect();
    if digests.is_empty() || digests.len() as u64 != to_rev.0 - from.0 {
        return None;
    }
    let record_body = ControlUpdatesV2 { updates: updates.clone(), digests };
    let bytes = rkyv::to_bytes::<Error>(&record_body).expect("encoding into memory cannot fail");
    let header = HeaderV1::ApplyControl(ApplyControlV1 { from_rev: from, to_rev, updates });
    Some(CommandV1 { header, body: body::encode_plaintext(&bytes).0 })
}

/// The body of the audit record for a configuration change. It contains only keyed ids, numbers and
/// digests.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ControlUpdatesV2 {
    /// The control updates, each with its revision.
    pub updates: Vec<RevisionedUpdate>,
    /// For each change, the SHA-256 digest of its revision, credential and description, joined by
    /// line feeds.
    pub digests: Vec<[u8; 32]>,
}

impl ControlUpdatesV2 {
    /// Decodes the stored body of a configuration change's audit record. Returns `None` if the
    /// bytes are not such a body.
    pub fn from_stored(stored: &[u8]) -> Option<Self> {
        let (bytes, _) = body::decode_plaintext(stored).ok()?;
        rkyv::from_bytes::<Self, Error>(&bytes).ok()
    }
}

/// Activates the first policy of a new cluster, and creates the tenants that are queued for
/// creation. Runs until the node stops.
pub async fn provision(client: Arc<ControlClient>) {
    loop {
        activate_first_policy(&client).await;
        for tenant in client.take_requested_tenants() {
            let created = submit_change(&client, ControlChangeV1::PutTenant(TenantSpec::new(&tenant))).await;
            let Err(problem) = created else { continue };

            // A failure is harmless if a node in another region has already created the tenant.
            fetch_once(&client).await;
            if client.control_cache.view().tenant(&tenant).is_none() {
                tracing::warn!(%problem, "cannot create a tenant automatically");
            }
        }
        let _ = timeout(
            &*client.env.clock,
            client.env.clock.until_tick(FETCH_INTERVAL),
            client.tenant_requested.notified(),
        )
        .await;
    }
}

/// Activates the initial policy bundle if this node leads the control group and the cluster has
/// never had a policy.
///
/// The state machine repeats this check when it applies the command. The check here can be
/// outdated, because this leader may not have applied its entire log yet, or an administrator may
/// activate a policy first.
async fn activate_first_policy(client: &Arc<ControlClient>) {
    let is_missing_policy = |control: &ControlReplica| !control.machine.lock().state.has_had_policy();
    if !local_control_leader(&client.replicas).is_some_and(|control| is_missing_policy(&control)) {
        return;
    }
    let text = client.options.initial_policy.clone();
    if text != default_bundle_text()
        && let Err(error) = client.validator().validate(BundleOwner::Cluster, &text).await
    {
        return tracing::error!(%error, "the initial policy is invalid; activate a policy to enable decisions");
    }
    let Ok(control) = confirmed_control_leader(&client.replicas).await else { return };
    if is_missing_policy(&control) {
        // If the proposal fails, the next iteration of `provision` retries it.
        let _ = propose_as_leader(
            client,
            &control,
            &Author::cluster(),
            ControlCommandV1::PutFirstPolicy { digest: Sha256::digest(&text), text },
        )
        .await;
    }
}

#[cfg(test)]
mod tests {
    use nethical_audit::keys::Keyring;

    use super::*;
    use crate::control::state::compile_cache::CompileCache;
    use crate::control::state::signing_keys::EventPosition;
    use crate::control::state::{ChangeV1, ControlState};

    #[test]
    fn a_thousand_empty_updates_fit_into_one_command() {
        let mut state = ControlState::default();
        for round in 0..1_000 {
            let change = ControlCommandV1::BlockNetwork { network: "192.0.2.1".to_owned(), reason: round.to_string() };
            state.apply(
                &ChangeV1 { now_ns: 1, author: Author::cluster_wide("4f1c9a27d0e3"), command: change },
                EventPosition::default(),
            );
        }

        let view = ControlView::from_config(&state, &Keyring::default(), &CompileCache::default()).expect("it loads");
        let command = updates_after(&view, ControlRevision(0)).expect("there are updates");
        assert!(matches!(command.header, HeaderV1::ApplyControl(control) if control.to_rev.0 == 1_000));
    }
}
