//! The state machine of the meta group. This Raft group stores only the bootstrap record, which
//! contains the cluster's id and initial members ([`crate::runtime::bootstrap`]). It never stores
//! tenant data.

use bytes::Bytes;

use nethical_env::Fault;
use nethical_raft::machine::{Machine, SnapshotEncoder};
use nethical_raft::types::Reply;

use crate::runtime::bootstrap::BootstrapRecordV1;
use crate::runtime::message::Message;

/// State of the meta group.
#[derive(Default)]
pub struct MetaMachine {
    /// The bootstrap record, or `None` until it has been written.
    pub bootstrap_record: Option<BootstrapRecordV1>,
}

impl Machine for MetaMachine {
    fn apply(&mut self, _term: u64, _index: u64, payload: &Bytes, _wanted: bool) -> Result<Reply, Fault> {
        let record = BootstrapRecordV1::from_bytes(payload).map_err(unreadable)?;
        // The first record wins. A later leader may have proposed a second record, with a different
        // cluster id, before it saw the first.
        self.bootstrap_record.get_or_insert(record);
        Ok(Reply::of(()))
    }

    fn snapshot(&mut self) -> SnapshotEncoder {
        let bytes = self.bootstrap_record.to_bytes();
        Box::new(move || Ok(bytes.to_vec()))
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.bootstrap_record = Option::from_bytes(bytes).map_err(unreadable)?;
        Ok(())
    }

    fn passed(&mut self, _term: u64, _index: u64) {}
}

fn unreadable(error: rkyv::rancor::Error) -> Fault {
    Fault(format!("cannot decode the bootstrap record: {error}"))
}
