//! Requests the erasure of agents and verifies the result. The earlier audit records of an erased
//! agent must be unreadable. Once the erasure is complete, no disk may store a key that decrypts
//! those records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_audit_store::text::file::TextIndexes;
use nethical_cluster::audit::storage::text_index::decode_subject;
use nethical_cluster::decide::kek_store::KekStore;
use nethical_env::Clock;
use nethical_ledger::subject::SubjectId;
use nethical_protocol::api::*;
use nethical_protocol::control::EraseSpec;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId, LogId, NodeId};
use nethical_protocol::sometimes;

use super::Workload;
use crate::engine::trace::Field;
use crate::environment::RunningNode;
use crate::environment::administrator::Execute;
use crate::plan::tenants::SPREAD_TENANT;

/// Interval between two polls of an erasure's state.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time that an erasure may take to complete. It is longer than any fault in a plan.
const ERASURE_TIMEOUT: Duration = Duration::from_secs(300);
/// Number of decisions that are read again on every node after the erasure.
const ENTRIES_CHECKED: usize = 100;

impl Workload {
    /// Erases an agent, and follows the erasure until it is complete or the run ends.
    pub async fn erase(self, agent: String, rng: &mut ChaCha12Rng) {
        let decisions = self.decisions_of(&agent);
        let keks_before = self.kek_ids();
        let started_at = self.now();
        // A plan may erase an agent that has not acted, or whose partition is unavailable.
        let spec = EraseSpec {
            tenant: SPREAD_TENANT.to_owned(),
            agent: agent.clone(),
            allow_unmatched: true,
            ..EraseSpec::default()
        };
        let response = self.admin_call(rng, move |service| {
            let spec = spec.clone();
            async move { service.execute(EraseSubject { body: spec }).await.and_then(require_propagated) }
        });
        let response = response.await;
        self.history.record_admin_op(response.is_ok());
        let description = response.as_ref().map_or_else(ToString::to_string, |view| format!("{agent} as {}", view.id));
        self.fleet.trace_event(None, "erase", &[("what", Field::Text(&description))]);
        self.check_legal_holds(&agent, started_at, response.as_ref());
        let Ok(view) = response else { return };
        let newly_erased = self.history.mark_erased(&decisions);
        self.check_bodies_erased(&agent, &decisions).await;
        while let Err(reason) = self.poll_erasure(view.id, rng).await {
            if self.now() - started_at > ERASURE_TIMEOUT {
                let message = format!("{agent} is not erased after {} s: {reason}", ERASURE_TIMEOUT.as_secs());
                return self.fleet.invariants().record_violation("erasure", message);
            }
            self.fleet.clock().sleep(POLL_INTERVAL).await;
        }
        // Check only the partitions in which the agent has new records since its previous erasure.
        // The other partitions had no encryption key to destroy.
        let groups: BTreeSet<GroupId> = newly_erased.iter().map(|id| id.log.group).collect();
        self.check_keys_erased(&groups, &keks_before).await;
        self.check_index_erased(&agent, rng).await;
    }

    /// Checks the response to an erasure request against the legal holds, which forbid erasure. The
    /// cluster must not accept the request while a legal hold is certainly active. It may refuse
    /// with `LegalHold` only if a hold could have been active during the request.
    fn check_legal_holds(&self, agent: &str, started_at: Duration, response: Result<&ErasureView, &Problem>) {
        let message = match response {
            Ok(view) if self.history.is_legally_held(agent, started_at) => {
                format!("erasure of {agent} was accepted with id {}, although the agent is under a legal hold", view.id)
            }
            Err(problem) if problem.code == Code::LegalHold && !self.history.may_be_legally_held(agent, started_at) => {
                format!("the erasure of {agent} was refused for a legal hold that was not set: {problem}")
            }
            Err(problem) if problem.code == Code::LegalHold => {
                return sometimes!(true, "a legal hold prevented an erasure");
            }
            _ => return,
        };
        self.fleet.invariants().record_violation("retention", message);
    }

    /// Returns the agent's decisions that clients have received so far.
    fn decisions_of(&self, agent: &str) -> Vec<DecisionId> {
        let operations = self.history.operations();
        let agent_operations =
            operations.values().filter(|operation| operation.tenant == SPREAD_TENANT && operation.agent == agent);
        agent_operations.filter_map(|operation| Some(operation.response.as_ref()?.id)).collect()
    }

    /// Returns the ids of each partition's key-encryption keys, collected from all its running
    /// replicas.
    fn kek_ids(&self) -> BTreeMap<GroupId, BTreeSet<u64>> {
        let mut kek_ids: BTreeMap<GroupId, BTreeSet<u64>> = BTreeMap::new();
        for (_, running) in self.fleet.running_nodes() {
            for replica in running.handles.replicas.partitions() {
                let machine = replica.machine.lock();
                kek_ids.entry(replica.group.id()).or_default().extend(machine.ledger.subjects().current_kek_id());
            }
        }
        kek_ids
    }

    /// Queries the agent's audit entries on every running node, and checks that no node returns a
    /// body for the erased `decisions`.
    async fn check_bodies_erased(&self, agent: &str, decisions: &[DecisionId]) {
        for (node, running) in self.fleet.running_nodes() {
            let tenant = Some(SPREAD_TENANT.to_owned());
            let agent = Some(agent.to_owned());
            let query = EntryQuery { tenant, agent, limit: Some(ENTRIES_CHECKED), ..EntryQuery::default() };
            let service = running.service.clone();
            let call = running.scope.spawn(async move { service.execute(ListEntries { query }).await });
            let Ok(Ok(page)) = call.await else { continue };
            let has_erased_body = |entry: &&EntryView| entry.body.is_some() && decisions.contains(&entry.decision_id);
            if let Some(readable) = page.entries.iter().find(has_erased_body) {
                let message =
                    format!("node {node} returns the body of {}, whose agent was erased", readable.decision_id);
                self.fleet.invariants().record_violation("erasure", message);
            }
        }
    }

    /// Queries a random node to see whether an erasure is complete. The error describes why
    /// completion could not be confirmed.
    async fn poll_erasure(&self, id: u64, rng: &mut ChaCha12Rng) -> Result<(), String> {
        let node = self.random_node(rng);
        let Some(running) = self.fleet.node(node) else { return Err(format!("node {node} is down")) };
        let service = running.service.clone();
        let call = running.scope.spawn(async move { service.execute(GetErasure { id }).await.map(|view| vec![view]) });
        let Ok(response) = call.await else { return Err(format!("node {node} stopped")) };
        match response.map_err(|problem| problem.to_string())?.into_iter().next() {
            Some(view) if view.state == ErasureState::Erased => Ok(()),
            view => Err(format!("node {node} reports {view:?}")),
        }
    }

    /// Checks that no text index still contains words from the agent's erased records. The disks of
    /// stopped machines are included. If another erasure of the same agent is in progress, the
    /// check is skipped, and runs when that erasure completes.
    async fn check_index_erased(&self, agent: &str, rng: &mut ChaCha12Rng) {
        let Some((_, running)) = self.fleet.running_nodes().into_iter().next() else { return };
        let view = running.handles.control_cache.view();
        let Some(id) = view.tenant(SPREAD_TENANT).map(|tenant| tenant.keys.keyed_id("agent", agent)) else { return };
        let leftovers_before = self.leftover_index_words(id).await;
        // Use `admin_call` to reach any running node, because a direct call would hang if its node
        // crashed.
        let listing = self.admin_call(rng, |service| async move { service.execute(ListErasures {}).await }).await;
        let Ok(views) = listing else { return };
        if leftovers_before.is_empty()
            || views.iter().any(|view| view.subject == id.to_string() && view.state != ErasureState::Erased)
        {
            return;
        }
        for (node, log, generation) in self.leftover_index_words(id).await.intersection(&leftovers_before) {
            let message = format!(
                "node {node} has words of erased agent {agent} in the text index of {log:?}, under key generation \
                 {generation}"
            );
            self.fleet.invariants().record_violation("erasure", message);
        }
    }

    /// Finds the text indexes that still contain words from the agent's erased records. Each result
    /// is the index's node, its audit log, and the generation of the agent's encryption key under
    /// which the words were indexed.
    async fn leftover_index_words(&self, agent: KeyedId) -> BTreeSet<(NodeId, LogId, u32)> {
        let mut leftovers = BTreeSet::new();
        for node in self.fleet.nodes() {
            let disk = self.fleet.disk(node);
            let stored =
                TextIndexes::indexed_subjects(&disk, &self.fleet.keyring(node), node).await.unwrap_or_default();
            for (log, subject) in stored {
                let Some((id, generation)) = decode_subject(&subject).filter(|(id, _)| id.subject == agent) else {
                    continue;
                };
                if generation < self.generation_of(log.group, &id) {
                    leftovers.insert((node, log, generation));
                }
            }
        }
        leftovers
    }

    /// Returns how many times an agent or person has been erased, according to the most up-to-date
    /// running replica of `group`.
    fn generation_of(&self, group: GroupId, id: &SubjectId) -> u32 {
        let generation_on = |running: &RunningNode| {
            let replica = running.handles.replicas.partition(group)?;
            let machine = replica.machine.lock();
            Some(machine.ledger.subjects().key(id).0)
        };
        self.fleet.running_nodes().iter().filter_map(|(_, running)| generation_on(running)).max().unwrap_or(0)
    }

    /// Checks that, after a partition has replaced a key-encryption key, no disk still stores the
    /// old key. The disks of stopped machines are included.
    async fn check_keys_erased(&self, groups: &BTreeSet<GroupId>, keks_before: &BTreeMap<GroupId, BTreeSet<u64>>) {
        let keks_now = self.kek_ids();
        let contains = |keks: &BTreeMap<GroupId, BTreeSet<u64>>, group: &GroupId, kek: &u64| {
            keks.get(group).is_some_and(|ids| ids.contains(kek))
        };
        for node in self.fleet.nodes() {
            let disk = self.fleet.disk(node);
            let Ok(stored) = KekStore::stored_on_disk(&disk, &self.fleet.keyring(node), node).await else { continue };
            for (group, kek) in stored {
                if groups.contains(&group) && contains(keks_before, &group, &kek) && !contains(&keks_now, &group, &kek)
                {
                    let message = format!(
                        "node {node} remembers key-encryption key {kek:016x} of partition {group}, which the \
                         erasure should have destroyed"
                    );
                    self.fleet.invariants().record_violation("erasure", message);
                }
            }
        }
    }
}

/// Fails if a partition may not have received the erasure yet.
fn require_propagated(view: ErasureView) -> Result<ErasureView, Problem> {
    if view.state == ErasureState::Pending {
        return Err(Problem::new(Code::NoQuorum, "a partition has not received the erasure yet"));
    }
    Ok(view)
}
