//! The meta group. It holds only the bootstrap record with its slot table
//! ([`crate::runtime::bootstrap`]), never tenant data.

use bytes::Bytes;

use nethical_env::Fault;
use nethical_protocol::ids::GroupId;
use nethical_raft::machine::Machine;
use nethical_raft::types::Reply;

use crate::runtime::bootstrap::BootstrapRecordV3;

/// State of the meta group.
#[derive(Default)]
pub struct MetaMachine {
    /// Bootstrap record, after it is written.
    pub bootstrap_record: Option<BootstrapRecordV3>,
}

impl Machine for MetaMachine {
    fn apply(&mut self, _term: u64, _index: u64, payload: &Bytes, _wanted: bool) -> Result<Reply, Fault> {
        let record =
            BootstrapRecordV3::from_bytes(payload).map_err(|error| Fault(format!("a bootstrap record: {error}")))?;
        // The first record is kept. A second leader may have written the same record before it saw
        // the first.
        self.bootstrap_record.get_or_insert(record);
        Ok(Reply::of(()))
    }

    fn snapshot(&mut self) -> Result<Vec<u8>, Fault> {
        Ok(self.bootstrap_record.as_ref().map(|record| record.to_bytes().to_vec()).unwrap_or_default())
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.bootstrap_record = match bytes {
            [] => None,
            bytes => Some(
                BootstrapRecordV3::from_bytes(bytes).map_err(|error| Fault(format!("a bootstrap record: {error}")))?,
            ),
        };
        Ok(())
    }

    fn passed(&mut self, _term: u64, _index: u64) {}
}

/// Group of a slot.
pub fn group_of(record: &BootstrapRecordV3, slot: nethical_protocol::ids::Slot) -> GroupId {
    GroupId(record.layout.slots[usize::from(slot.0)])
}
