//! Reads the oldest entries of the audit trail repeatedly while faults occur, and compares them
//! with the clients' record.

use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_env::Clock;

use super::Stage;
use nethical_protocol::api::*;

use crate::administrator::Execute;

/// Pause between two pages.
const PAUSE: Duration = Duration::from_millis(250);
/// Number of entries of a page.
const PAGE: usize = 30;
/// Number of pages before it starts again.
const PAGES: u32 = 8;

impl Stage {
    /// Reads the oldest entries repeatedly for `for_ms`, each page through any node.
    pub async fn read_on(self, for_ms: u64, rng: &mut ChaCha12Rng) {
        let until = self.fleet.clock().now() + Duration::from_millis(for_ms);
        let (mut cursor, mut pages) = (None, 0);
        while self.fleet.clock().now() < until {
            self.fleet.clock().sleep(PAUSE).await;
            let query = EntryQuery {
                order: Some("asc".to_owned()),
                limit: Some(PAGE),
                cursor: cursor.clone(),
                ..EntryQuery::default()
            };
            let node = self.any_node(rng);
            let Some(living) = self.fleet.node(node) else { continue };
            let service = living.service.clone();
            let asked = living.scope.spawn(async move { service.execute(ListEntries { query }).await });
            if let Ok(Ok(page)) = asked.await {
                self.hold_against_told(&page.entries);
                pages += 1;
                cursor = (page.more && pages % PAGES > 0).then_some(page.cursor);
            }
        }
    }

    /// Checks that a body's request belongs to this entry: its client received this decision and no
    /// other.
    fn hold_against_told(&self, entries: &[EntryView]) {
        let operations = self.history.operations();
        for entry in entries {
            let Some(request) = entry.decision.as_ref().map(|decision| &decision.request_id) else { continue };
            let response = operations.get(request).and_then(|operation| operation.response.as_ref());
            if let Some(response) = response.filter(|response| response.id != entry.decision_id) {
                let what = format!("{} is shown with what was said in {}", entry.decision_id, response.id);
                self.fleet.watch().violated("search", what);
            }
        }
    }
}
