//! A fake audit trail that tests can append to. It consists of a single log. A cursor is the letter
//! `c` followed by the number of preceding entries, for example `c3`. A cursor beyond the
//! end of the log counts as one from before a restore.

use nethical_protocol::api::{EntryPage, EntryQuery, EntryView, LostRecords};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, LogId};
use nethical_protocol::json::Json;

/// The state of the fake audit trail.
#[derive(Default)]
pub(super) struct Trail {
    size: u64,
    /// The partitions that are reported as unreachable.
    unreachable: Vec<u32>,
}

impl super::Scripted {
    /// Appends the given number of entries to the audit trail.
    pub(crate) fn append(&self, entries: u64) {
        self.trail.lock().size += entries;
    }

    /// Makes subsequent audit queries report the given partitions as unreachable.
    pub(crate) fn set_unreachable(&self, groups: Vec<u32>) {
        self.trail.lock().unreachable = groups;
    }
}

/// Returns the sample entry at `leaf_index`.
pub(crate) fn entry(leaf_index: u64) -> EntryView {
    EntryView {
        details: Default::default(),
        decision_id: DecisionId { log: LogId { group: GroupId(2), era: 1 }, leaf_index },
        kind: "decision".into(),
        at_ns: 1_700_000_000_000_000_000 + leaf_index,
        leaf_hash: String::new(),
        decision: None,
        body: Some(Json::from_serializable(&serde_json::json!({ "agent": "agent-1", "name": "search" }))),
        body_state: None,
    }
}

impl Trail {
    /// Returns the page of entries that `query` selects, oldest first.
    pub(super) fn page(&self, query: &EntryQuery) -> Result<EntryPage, Problem> {
        let from = match &query.cursor {
            Some(cursor) => cursor.strip_prefix('c').and_then(|from| from.parse().ok()),
            None => Some(if query.from_end { self.size } else { 0 }),
        };
        let from: u64 = from.ok_or_else(|| {
            Problem::new(Code::MalformedRequest, "invalid cursor: send the cursor of the previous page unchanged")
        })?;
        let discarded = (from > self.size).then(|| LostRecords { partition: 2, first: self.size, last: from - 1 });
        let from = from.min(self.size);
        let end = self.size.min(from + query.limit.unwrap_or(50) as u64);
        let cursors = if query.cursors { (from..end).map(|at| format!("c{}", at + 1)).collect() } else { Vec::new() };
        Ok(EntryPage {
            entries: (from..end).map(entry).collect(),
            provisional_entries: Vec::new(),
            cursor: format!("c{end}"),
            more: end < self.size,
            missing_partitions: self.unreachable.clone(),
            lost_records: Vec::new(),
            discarded_records: discarded.into_iter().collect(),
            remote_homes: Vec::new(),
            cursors,
        })
    }
}
