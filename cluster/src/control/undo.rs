//! Serves queries of the undo log ([`crate::rules::undo`]), which stores earlier values of the
//! configuration. This code runs on the control group's leader.

use std::sync::Arc;

use nethical_protocol::ids::NodeId;
use nethical_protocol::limits::{ENTRY_BYTES_MAX, UNDO_AGE_S};
use nethical_protocol::time;

use crate::control::ControlClient;
use crate::control::messages::{UndoPageV1, UndoRequestV1, UndoResponseV1};
use crate::replicas::leaders::confirmed_leader;
use crate::rules::invalid;
use crate::runtime::cbor::page_len;

/// Maximum number of records in one response.
const RECORDS_MAX: usize = 256;

impl UndoRequestV1 {
    /// Returns the next page of undo records. Fails if the requested time is before the start of
    /// the undo log.
    pub(crate) async fn handle(self, client: Arc<ControlClient>, _: NodeId) -> UndoResponseV1 {
        let control = confirmed_leader(&client.replicas).await?;
        let machine = control.machine.lock();
        let now_ns = client.env.clock.wall_ns();
        let undo = machine.state.undo();
        let tenant = self.tenant.as_deref();
        let start_ns = undo.start_ns(now_ns);
        if self.at_ns < start_ns {
            let days = UNDO_AGE_S / 86_400;
            let start = time::rfc3339(start_ns);
            return Err(invalid(format!(
                "cannot revert that far: configuration history is kept for {days} days; the earliest time is {start}"
            ))
            .into());
        }
        let mut records: Vec<_> = undo.since(self.at_ns, tenant, &self.cursor).take(RECORDS_MAX).collect();
        records.truncate(page_len(&records, ENTRY_BYTES_MAX));
        let complete_since_ns = undo.complete_since_ns(tenant, now_ns);
        Ok(UndoPageV1 { revision: machine.state.revision(), complete_since_ns, records })
    }
}
