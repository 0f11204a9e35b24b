//! Reads bodies from files of the cold tier. Only for the group's leader, which may decrypt bodies
//! ([`crate::audit::reader::open_body`]).
//!
//! Reads one part of a file at a time and keeps it briefly, because readers usually want
//! neighbouring bodies too. A part that is fetched again is cached on disk
//! ([`nethical_audit_store::cold::cache`]). The caller checks each body against its leaf.

use std::sync::Arc;

use bytes::Bytes;

use nethical_audit_store::cold::cache::{Fetched, HITS_TOTAL};
use nethical_audit_store::cold::file::{self, Body, Footer, Tail};
use nethical_audit_store::cold::parts::BodyChunk;
use nethical_env::{Objects, run_blocking};
use nethical_ledger::subject::{ColdFile, WrappedV1};
use nethical_protocol::ids::LogId;
use nethical_protocol::sometimes;

use crate::audit::Failure;
use crate::audit::reader::AuditReader;
use crate::decide::actor::seal;
use crate::decide::replica::PartitionReplica;

/// Body of a leaf whose stored record refers to the cold tier.
///
/// # Errors
/// Returns a message if the store does not answer, or if the file is lost or was changed.
pub async fn body(reader: &AuditReader, replica: &PartitionReplica, leaf_index: u64) -> Result<Vec<u8>, Failure> {
    let (file, wrapped) =
        file_with(replica, leaf_index).ok_or("the body is in the cold tier, and the log names no file of it")?;
    let inside = (leaf_index - file.first) as usize;
    let (group, position) = (inside / file::GROUP_LEAVES, inside % file::GROUP_LEAVES);
    let part = match reader.cold_parts.get((file.object, group)) {
        Some(part) => part,
        None => {
            let opens = seal::open(&reader.keys, replica.group.id(), &wrapped).map_err(|problem| problem.detail)?;
            let wanted = Wanted { file, group, opens };
            let part =
                wanted.read(reader, replica).await.map_err(|why| format!("the body is in the cold tier: {why}"))?;
            reader.cold_parts.put((file.object, group), part.clone());
            part
        }
    };
    let body = part.get(position).cloned().flatten();
    Ok(body.ok_or("the body is in the cold tier, and its file does not have it")?)
}

/// A part of a file, and its key.
struct Wanted {
    file: ColdFile,
    group: usize,
    opens: [u8; 32],
}

impl Wanted {
    /// Reads the part from the disk cache if it is there and decrypts. Otherwise fetches it from
    /// the store.
    async fn read(&self, reader: &AuditReader, replica: &PartitionReplica) -> Result<BodyChunk, Failure> {
        let key = (self.file.object, self.group);
        if let Some(kept) = reader.promoted.get(key).await {
            if let Ok(part) = self.open(reader, kept).await {
                metrics::counter!(HITS_TOTAL).increment(1);
                sometimes!(true, "a body was read from a promoted part");
                return Ok(part);
            }
            sometimes!(true, "a promoted part did not open and was fetched again");
            reader.promoted.forget(key).await;
        }
        let objects = reader.env.objects.as_ref().ok_or("this node has no object store (audit.cold_url)")?;
        let name = object_name(&reader.options.cluster, replica.store.log(), self.file.first, &self.file.object);
        let to_message = |why: Failure| format!("{why} ({name})");
        let fetched = self.fetch(&**objects, &name).await.map_err(to_message)?;
        let part = self.open(reader, fetched.clone()).await.map_err(to_message)?;
        reader.promoted.offer(key, &fetched).await;
        Ok(part)
    }

    async fn fetch(&self, objects: &dyn Objects, name: &str) -> Result<Fetched, Failure> {
        let (tail, footer) = footer(objects, name, self.file.bytes, &self.opens).await?;
        if self.group >= footer.groups() {
            return Err("the file is shorter than the log says".into());
        }
        let part = objects.get(name, footer.whole_range(self.group)).await?;
        let tail = tail.slice(tail.len() - file::footer_bytes(&tail)..);
        Ok(Fetched { tail, part })
    }

    async fn open(&self, reader: &AuditReader, Fetched { tail, part }: Fetched) -> Result<BodyChunk, Failure> {
        let (bytes, group, opens) = (self.file.bytes, self.group, self.opens);
        let read = move || match file::footer(&tail, bytes, &opens)? {
            Tail::Read(footer) if group < footer.groups() => footer.read_whole(group, &part).map(Some),
            _ => Ok(None),
        };
        let records = run_blocking(&*reader.env.blocking_pool, read).await.ok_or("reading it did not end")?;
        let records = records?.ok_or("its end does not read")?;
        let clear = |body: Body| if let Body::Clear { plaintext, .. } = body { Some(plaintext) } else { None };
        Ok(Arc::new(records.into_iter().map(|record| clear(record.body)).collect()))
    }
}

async fn footer(objects: &dyn Objects, name: &str, bytes: u64, key: &[u8; 32]) -> Result<(Bytes, Footer), Failure> {
    let mut wanted = file::TAIL_BYTES.min(bytes);
    // The end of the file contains the footer's length, so a second attempt is enough.
    for _ in 0..2 {
        let tail: Bytes = objects.get(name, bytes - wanted..bytes).await?;
        match file::footer(&tail, bytes, key)? {
            Tail::Read(footer) => return Ok((tail, footer)),
            Tail::More(more) => wanted = more.min(bytes),
        }
    }
    Err("the file's end does not read".into())
}

/// Object name of a file. It reveals no more than the log.
pub fn object_name(cluster: &str, log: LogId, first: u64, object: &[u8; 32]) -> String {
    format!("{}/{first:020}-{}.parquet", directory(cluster, log), hex::encode(object))
}

pub(crate) fn directory(cluster: &str, log: LogId) -> String {
    format!("{cluster}/{:05}-{}", log.group.0, log.first_era().era)
}

/// File that contains a leaf and its encrypted key, according to this replica's applied state.
pub(crate) fn file_with(replica: &PartitionReplica, leaf_index: u64) -> Option<(ColdFile, WrappedV1)> {
    let machine = replica.machine.lock();
    let subjects = machine.ledger.subjects();
    subjects.cold_at(subjects.cold_with(leaf_index)?.first)
}
