//! A client's journal: records each action before it is sent, and then its answer. A comparison
//! with the audit trail shows lost decisions and actions that were executed twice.
//!
//! The journal holds one JSON object a line. Its `event` is `sent`, and later `answered` or
//! `failed`. A line reaches the operating system before the request leaves, so it survives a killed
//! client, but not a power loss.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::Context;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use nethical_protocol::action::Action;
use nethical_protocol::decision::{Decision, ItemAnswer, Verdict};
use nethical_protocol::error::{Class, Code};

use crate::output::unreadable;

/// The facts that identify a decision, as a client received it or as the audit trail has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecisionRecord {
    /// Request id that the client chose.
    pub request_id: String,
    /// Id of the decision, and so the place of its record.
    pub decision_id: String,
    /// Verdict of the decision.
    pub verdict: Verdict,
    /// RFC 6962 leaf hash, hex.
    pub leaf_hash: String,
}

impl DecisionRecord {
    /// Returns the record of a decision that a client received for `request_id`. The id that the
    /// decision states is not trusted: it would hide an answer to another request.
    pub fn of(request_id: &str, decision: &Decision) -> Self {
        Self {
            request_id: request_id.to_owned(),
            decision_id: decision.decision_id.to_string(),
            verdict: decision.verdict,
            leaf_hash: decision.audit.leaf_hash.clone(),
        }
    }
}

/// One line of the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "event")]
pub enum Record {
    /// The action is about to be sent.
    Sent {
        /// Request id that the client chose.
        request_id: String,
        /// Tenant of the action.
        tenant: String,
        /// Agent of the action.
        agent: String,
    },
    /// A decision was received.
    Answered {
        /// The decision.
        #[serde(flatten)]
        record: DecisionRecord,
        /// Log time of the decision.
        decided_at_ns: u64,
    },
    /// No decision was received.
    Failed {
        /// Request id that the client chose.
        request_id: String,
        /// Error code.
        code: Code,
        /// Class of the error, which tells whether the action may have been decided.
        class: Class,
    },
}

/// An open journal. Clones share it. The lock is held only while lines are copied.
#[derive(Debug)]
pub struct Journal {
    file: Mutex<BufWriter<File>>,
}

impl Journal {
    /// Creates a journal. Replaces an older file of that name.
    pub fn create(path: &Path) -> anyhow::Result<Self> {
        let file = File::create(path).with_context(|| format!("opening the journal {}", path.display()))?;
        Ok(Self { file: Mutex::new(BufWriter::new(file)) })
    }

    /// Records actions that are about to be sent.
    pub fn sending(&self, actions: &[Action]) -> anyhow::Result<()> {
        self.write(actions.iter().map(|action| Record::Sent {
            request_id: action.request_id.clone(),
            tenant: action.tenant.clone(),
            agent: action.agent.clone(),
        }))
    }

    /// Records the answers to actions.
    pub fn record_answers(&self, answers: &[ItemAnswer]) -> anyhow::Result<()> {
        self.write(answers.iter().map(record_of))
    }

    fn write(&self, records: impl Iterator<Item = Record>) -> anyhow::Result<()> {
        let mut file = self.file.lock();
        for record in records {
            serde_json::to_writer(&mut *file, &record).context("writing the journal")?;
            file.write_all(b"\n").context("writing the journal")?;
        }
        file.flush().context("writing the journal")
    }
}

fn record_of(answer: &ItemAnswer) -> Record {
    match &answer.result {
        Ok(decision) => Record::Answered {
            record: DecisionRecord::of(&answer.request_id, decision),
            decided_at_ns: decision.decided_at_ns,
        },
        Err(problem) => {
            Record::Failed { request_id: answer.request_id.clone(), code: problem.code, class: problem.code.class() }
        }
    }
}

/// Reads a journal. Skips an incomplete last line, which a killed client leaves; any other bad line
/// is an error.
pub fn read(path: &Path) -> anyhow::Result<Vec<Record>> {
    let text = std::fs::read_to_string(path).map_err(|error| unreadable(path, &error))?;
    let mut records = Vec::new();
    let count = text.lines().count();
    for (number, line) in (1..).zip(text.lines()) {
        match serde_json::from_str(line) {
            Ok(record) => records.push(record),
            Err(_) if number == count => {}
            Err(error) => anyhow::bail!("{}:{number}: {error}", path.display()),
        }
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::actions::{Generator, stamp};
    use crate::load::latency::tests::{decided, failed};

    #[test]
    fn what_was_sent_and_what_came_back_is_read_again_and_a_cut_tail_is_left_out() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("journal");
        let journal = Journal::create(&path).expect("a new file");
        let mut action = Generator::new(1, 1).action("t", 0);
        stamp(&mut action);
        journal.sending(std::slice::from_ref(&action)).expect("written");
        let answers = [decided(&action.request_id, 4, Verdict::Block), failed("other", Code::OutcomeUnknown)];
        journal.record_answers(&answers).expect("written");
        let mut file = std::fs::OpenOptions::new().append(true).open(&path).expect("there");
        file.write_all(b"{\"event\":\"se").expect("written");
        let records = read(&path).expect("readable");
        assert_eq!(records.len(), 3);
        assert!(matches!(&records[0], Record::Sent { agent, .. } if *agent == action.agent));
        let Record::Answered { record, .. } = &records[1] else { panic!("an answer") };
        assert_eq!((record.decision_id.as_str(), record.verdict), ("2.1.4", Verdict::Block));
        assert!(matches!(&records[2], Record::Failed { class: Class::Unknown, .. }));
    }

    #[test]
    fn a_swapped_answer_is_recorded_under_the_clients_own_request_id() {
        let swapped = ItemAnswer { request_id: "mine".to_owned(), ..decided("other", 4, Verdict::Allow) };
        let Record::Answered { record, .. } = record_of(&swapped) else { panic!("an answer") };
        assert_eq!(record.request_id, "mine");
    }
}
