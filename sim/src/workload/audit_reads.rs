//! Repeatedly reads the oldest entries of the audit trail during faults, and compares them with the
//! responses that clients received.

use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_env::Clock;

use super::Workload;
use nethical_protocol::api::*;
use nethical_protocol::error::Code;
use nethical_protocol::ids::NodeId;
use nethical_protocol::sometimes;

use crate::environment::administrator::Execute;
use crate::environment::residency_observer::DataOwner;

/// Pause between two page requests.
const PAUSE: Duration = Duration::from_millis(250);
/// Number of entries per page.
const PAGE_ENTRIES: usize = 30;
/// Number of pages after which the reader restarts from the first entry.
const PAGES: u32 = 8;

/// What a reader expects of the bodies of audit records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyAvailability {
    MayBeUnavailable,
    MustBeAvailable,
}

impl Workload {
    /// Reads the oldest entries repeatedly for `for_ms`. Each page is requested from a random node.
    pub(super) async fn read_repeatedly(self, for_ms: u64, availability: BodyAvailability, rng: &mut ChaCha12Rng) {
        let until = self.fleet.clock().now() + Duration::from_millis(for_ms);
        let mut cursor = None;
        let mut pages = 0;
        while self.fleet.clock().now() < until {
            self.fleet.clock().sleep(PAUSE).await;
            let query = EntryQuery {
                order: Some("asc".to_owned()),
                limit: Some(PAGE_ENTRIES),
                cursor: cursor.clone(),
                ..EntryQuery::default()
            };
            let node = self.random_node(rng);
            let Some(running) = self.fleet.node(node) else { continue };
            let service = running.service.clone();
            let sent_at = self.fleet.clock().now();
            let call = running.scope.spawn(async move { service.execute(ListEntries { query }).await });
            if let Ok(Ok(page)) = call.await {
                let waited = self.fleet.clock().now() - sent_at;
                sometimes!(waited > Duration::from_secs(1), "a query waited over a second for its page");
                for id in page.entries.iter().chain(&page.provisional_entries).map(|entry| entry.decision_id) {
                    self.fleet
                        .residency_observations()
                        .record(DataOwner::Group(id.log.group), node, || format!("a page with entry {id}"));
                }
                self.check_against_history(&page.entries);
                if availability == BodyAvailability::MustBeAvailable {
                    self.check_available(&page);
                }
                pages += 1;
                cursor = (page.more && pages % PAGES > 0).then_some(page.cursor);
                if cursor.is_none() && availability == BodyAvailability::MayBeUnavailable {
                    self.check_latest_decision(node).await;
                }
            }
        }
    }

    /// Checks that the page could read all partitions.
    fn check_available(&self, page: &EntryPage) {
        if !page.missing_partitions.is_empty() {
            let message =
                format!("the records of partitions {:?} are unexpectedly unavailable", page.missing_partitions);
            self.fleet.invariants().record_violation("erasure", message);
        }
    }

    /// Checks that `node` either returns the most recently acknowledged decision, or reports that it
    /// cannot read the decision's partition.
    async fn check_latest_decision(&self, node: NodeId) {
        let latest = self.history.operations().into_values().max_by_key(|operation| operation.completed);
        let Some(id) = latest.and_then(|operation| operation.response).map(|response| response.id) else { return };
        let Some(running) = self.fleet.node(node) else { return };
        let topology = &running.handles.topology;
        if !topology.has_partition(id.log.group) || topology.latest().era() != id.log.era {
            return;
        }

        let service = running.service.clone();
        let call = running.scope.spawn(async move {
            let entry = service.execute(GetEntry { decision_id: id }).await;
            let query = EntryQuery { group: Some(id.log.group.0), limit: Some(1), ..EntryQuery::default() };
            let page = service.execute(ListEntries { query }).await;
            (entry, page)
        });
        let Ok((entry, page)) = call.await else { return };
        let is_not_found = entry.is_err_and(|problem| problem.code == Code::NotFound);
        let is_omitted = page.is_ok_and(|page| {
            let is_older =
                page.entries.first().map_or(!page.more, |entry| entry.decision_id.leaf_index < id.leaf_index);
            is_older && page.missing_partitions.is_empty()
        });
        if is_not_found || is_omitted {
            self.fleet
                .invariants()
                .record_violation("search", format!("node {node} reports that decision {id} does not exist"));
        }
    }

    /// Checks that no audit entry was returned with the body of another entry. The request id in
    /// the body identifies a client request. The decision id in the response to that request must
    /// equal the entry's decision id. Also checks that no body is unavailable.
    fn check_against_history(&self, entries: &[EntryView]) {
        let operations = self.history.operations();
        for entry in entries {
            if entry.body_state == Some(BodyState::Unavailable) {
                let message = format!("a cursor passed entry {}, whose body was unavailable", entry.decision_id);
                self.fleet.invariants().record_violation("search", message);
            }
            let Some(request) = entry.decision.as_ref().map(|decision| &decision.request_id) else { continue };
            let response = operations.get(request).and_then(|operation| operation.response.as_ref());
            if let Some(response) = response.filter(|response| response.id != entry.decision_id) {
                let message =
                    format!("entry {} was returned with the body of entry {}", entry.decision_id, response.id);
                self.fleet.invariants().record_violation("search", message);
            }
        }
    }
}
