//! Repeatedly reads the oldest entries of the audit trail during faults, and compares them with the
//! responses that clients received.

use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_env::Clock;

use super::Workload;
use nethical_protocol::api::*;

use crate::administrator::Execute;
use crate::world::sightings::Owner;

/// Pause between two page requests.
const PAUSE: Duration = Duration::from_millis(250);
/// Number of entries per page.
const PAGE: usize = 30;
/// Number of pages after which the reader restarts from the first entry.
const PAGES: u32 = 8;

/// What a reader expects of the bodies of audit records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Bodies {
    MayBeUnavailable,
    MustBeAvailable,
}

impl Workload {
    /// Reads the oldest entries repeatedly for `for_ms`. Each page is requested from a random node.
    pub(super) async fn read_repeatedly(self, for_ms: u64, bodies: Bodies, rng: &mut ChaCha12Rng) {
        let until = self.fleet.clock().now() + Duration::from_millis(for_ms);
        let mut cursor = None;
        let mut pages = 0;
        while self.fleet.clock().now() < until {
            self.fleet.clock().sleep(PAUSE).await;
            let query = EntryQuery {
                order: Some("asc".to_owned()),
                limit: Some(PAGE),
                cursor: cursor.clone(),
                ..EntryQuery::default()
            };
            let node = self.any_node(rng);
            let Some(running) = self.fleet.node(node) else { continue };
            let service = running.service.clone();
            let asked = running.scope.spawn(async move { service.execute(ListEntries { query }).await });
            if let Ok(Ok(page)) = asked.await {
                for id in page.entries.iter().map(|entry| entry.decision_id) {
                    self.fleet.sightings().note(Owner::Group(id.log.group), node, || format!("a page with entry {id}"));
                }
                self.check_against_history(&page.entries);
                if bodies == Bodies::MustBeAvailable {
                    self.check_available(&page.entries);
                }
                pages += 1;
                cursor = (page.more && pages % PAGES > 0).then_some(page.cursor);
            }
        }
    }

    /// Checks that no body was reported as unavailable.
    fn check_available(&self, entries: &[EntryView]) {
        if let Some(entry) = entries.iter().find(|entry| entry.body_state.as_deref() == Some("unavailable")) {
            let what = format!("the body of {} is unexpectedly in state unavailable", entry.decision_id);
            self.fleet.watch().violated("erasure", what);
        }
    }

    /// Checks that no audit entry was returned with the body of another entry. The request id in
    /// the body identifies a client request. The decision id in the response to that request must
    /// equal the entry's decision id.
    fn check_against_history(&self, entries: &[EntryView]) {
        let operations = self.history.operations();
        for entry in entries {
            let Some(request) = entry.decision.as_ref().map(|decision| &decision.request_id) else { continue };
            let response = operations.get(request).and_then(|operation| operation.response.as_ref());
            if let Some(response) = response.filter(|response| response.id != entry.decision_id) {
                let what = format!("entry {} was returned with the body of entry {}", entry.decision_id, response.id);
                self.fleet.watch().violated("search", what);
            }
        }
    }
}
