//! The whole records of one group's damaged log. They wait in a file until the repair is complete,
//! so that the node's log can start over and serve the other groups.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use rkyv::rancor::Error;
use sha2::{Digest, Sha256};

use nethical_env::Disk;
use nethical_protocol::ids::{GroupId, ReplicaId};

use super::{Inventory, runs_of};
use crate::codec::{LogIdV1, VoteV1};
use crate::log_store::{Command, entry_of};
use crate::types::EntryPayload;
use crate::wal::salvage::{Step, steps};
use crate::wal::{RecoveredGroup, Wal, WalEntry};

/// The file lies beside the group's snapshot, and is deleted with it.
const DIRECTORY: &str = "snap";
const EXTENSION: &str = ".salvage";

/// The whole records of a group. Frozen, because it is the content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Salvage {
    vote: Option<VoteV1>,
    committed: Option<LogIdV1>,
    /// In the order of their indexes, possibly with holes.
    entries: Vec<Salvaged>,
}

#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct Salvaged {
    id: LogIdV1,
    /// Term of the entry before it, if no gap can hide that that one was replaced.
    previous_term: Option<u64>,
    payload: Bytes,
}

/// A salvage while the log is read.
#[derive(Default)]
struct Reader {
    vote: Option<VoteV1>,
    committed: Option<LogIdV1>,
    entries: BTreeMap<u64, Salvaged>,
    /// The entries below this index were read before a gap, which may hide that they were replaced.
    doubtful_below: u64,
}

impl Reader {
    fn append(&mut self, WalEntry { term, index, payload }: WalEntry) {
        let id = LogIdV1 { term, index };
        // A misdirected write repeats records. Another entry at an index replaces all from there on.
        if self.entries.get(&index).is_some_and(|known| known.id == id) {
            return;
        }
        self.entries.split_off(&index);
        let previous = self.entries.last_key_value().map(|(_, last)| last.id).filter(|last| last.index + 1 == index);
        let is_committed = |id: &LogIdV1| self.committed.is_some_and(|at| at.term == id.term && at.index >= id.index);
        let previous_term = previous.filter(|id| id.index >= self.doubtful_below || is_committed(id)).map(|id| id.term);
        self.entries.insert(index, Salvaged { id, previous_term, payload });
        self.doubtful_below = self.doubtful_below.min(index);
    }
}

impl Salvage {
    /// Reads the whole records of a node's damaged log. `None` if the log has lost its end: all
    /// replicas may have lost theirs for the same reason, and nothing would show it.
    ///
    /// # Errors
    /// Fails if the disk does.
    pub async fn from_damaged_log(disk: &dyn Disk) -> io::Result<Option<BTreeMap<GroupId, Self>>> {
        steps(disk).await?.map(Self::of_steps).transpose()
    }

    pub(super) fn of_steps(steps: Vec<Step>) -> io::Result<BTreeMap<GroupId, Self>> {
        let mut groups: BTreeMap<GroupId, Reader> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Gap => groups.values_mut().for_each(|reader| reader.doubtful_below = u64::MAX),
                Step::Entry(group, entry) => groups.entry(group).or_default().append(entry),
                Step::Vote(group, vote) => {
                    let reader = groups.entry(group).or_default();
                    let vote = VoteV1::from_bytes(&vote)?;
                    reader.vote = reader.vote.filter(|known| known.term > vote.term).or(Some(vote));
                }
                Step::Committed(group, position) => {
                    let reader = groups.entry(group).or_default();
                    reader.committed = reader.committed.max(Some(LogIdV1::from_bytes(&position)?));
                }
                Step::Truncate(group, after) => {
                    groups.entry(group).or_default().entries.split_off(&after.map_or(0, |after| after + 1));
                }
                Step::Purge(group, up_to) => {
                    let entries = &mut groups.entry(group).or_default().entries;
                    *entries = entries.split_off(&(up_to + 1));
                }
                Step::Forget(group) => drop(groups.remove(&group)),
            }
        }
        let salvage = |Reader { vote, committed, entries, .. }| Self {
            vote,
            committed,
            entries: entries.into_values().collect(),
        };
        Ok(groups.into_iter().map(|(group, reader)| (group, salvage(reader))).collect())
    }

    /// Copies a log that is whole, for a replica whose snapshot is not.
    ///
    /// # Errors
    /// Fails if the disk does.
    pub async fn from_intact_log(wal: &Wal, group: GroupId, recovered: &RecoveredGroup) -> io::Result<Self> {
        let mut steps: Vec<Step> = recovered.vote.iter().map(|vote| Step::Vote(group, vote.clone())).collect();
        // What was purged had been committed.
        let positions = recovered.committed.iter().chain(recovered.purged.as_ref().map(|(_, position)| position));
        steps.extend(positions.map(|position| Step::Committed(group, position.clone())));
        steps.extend(wal.read(group, 0..u64::MAX).await?.into_iter().map(|entry| Step::Entry(group, entry)));
        Ok(Self::of_steps(steps)?.remove(&group).unwrap_or_default())
    }

    /// The inventory of the replica, without its snapshot.
    pub fn inventory(&self, replica: ReplicaId) -> Inventory {
        let runs = runs_of(self.entries.iter().map(|entry| (entry.id, entry.previous_term)));
        Inventory { replica: replica.0, vote: self.vote, committed: self.committed, snapshot: None, runs }
    }

    /// The entries from an index on.
    pub fn entries(&self, first: u64) -> impl Iterator<Item = WalEntry> {
        let entries = &self.entries[self.entries.partition_point(|entry| entry.id.index < first)..];
        entries.iter().map(|Salvaged { id, payload, .. }| WalEntry {
            term: id.term,
            index: id.index,
            payload: payload.clone(),
        })
    }

    /// The commands from an index on, up to the first entry that is missing or in doubt.
    ///
    /// # Errors
    /// Fails if an entry cannot be decoded, or if `first` is 0 and the log has lost its beginning:
    /// no commands would pass for a group in which nothing has happened.
    pub fn commands(&self, first: u64) -> io::Result<Vec<Command>> {
        if first == 0 && self.entries.first().is_none_or(|entry| entry.id.index > 0) {
            return Err(io::Error::other("it has neither a snapshot nor the beginning of its log"));
        }
        let mut commands = Vec::new();
        let mut next = first;
        for run in self.inventory(ReplicaId(0)).runs.into_iter().filter(|run| run.last >= first) {
            if run.first > next || (next > first && run.previous_term.is_none()) {
                break;
            }
            for entry in self.entries(next).take_while(|entry| entry.index <= run.last) {
                let term = entry.term;
                let index = entry.index;
                if let EntryPayload::Normal(payload) = entry_of(entry)?.payload {
                    commands.push((term, index, payload.0));
                }
            }
            next = run.last + 1;
        }
        Ok(commands)
    }

    /// The groups that have a salvage on a disk.
    ///
    /// # Errors
    /// Fails if the disk does.
    pub async fn groups(disk: &dyn Disk) -> io::Result<Vec<GroupId>> {
        let names = disk.list(DIRECTORY).await?;
        Ok(names.iter().filter_map(|name| name.strip_suffix(EXTENSION)?.parse().ok()).map(GroupId).collect())
    }

    /// Saves this as a group's salvage, durably.
    ///
    /// # Errors
    /// Fails if the disk does.
    pub async fn save(&self, disk: &dyn Disk, group: GroupId) -> io::Result<()> {
        let body = rkyv::to_bytes::<Error>(self).map_err(io::Error::other)?;
        let file = [Sha256::digest(&body).as_slice(), &body].concat();
        disk.create_dir(DIRECTORY).await?;
        nethical_env::replace(disk, DIRECTORY, &format!("{group}{EXTENSION}"), file.into()).await
    }

    /// Loads a group's salvage, if it has one.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged too.
    pub async fn load(disk: &dyn Disk, group: GroupId) -> io::Result<Option<Self>> {
        if !Self::groups(disk).await?.contains(&group) {
            return Ok(None);
        }
        let file = nethical_env::read_all(disk, &format!("{DIRECTORY}/{group}{EXTENSION}")).await?;
        let whole = file.split_first_chunk::<32>().filter(|(digest, body)| Sha256::digest(body).as_slice() == *digest);
        let salvage = whole.and_then(|(_, body)| rkyv::from_bytes::<Self, Error>(body).ok());
        let damaged =
            || io::Error::new(io::ErrorKind::InvalidData, format!("the salvage of partition {group} is damaged"));
        salvage.map(Some).ok_or_else(damaged)
    }

    /// Deletes a group's salvage durably. The replica may run again afterwards.
    ///
    /// # Errors
    /// Fails if the disk does.
    pub async fn remove(disk: &dyn Disk, group: GroupId) -> io::Result<()> {
        disk.remove(&format!("{DIRECTORY}/{group}{EXTENSION}")).await?;
        disk.sync_dir(DIRECTORY).await
    }
}
