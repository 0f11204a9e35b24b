//! Exports entries as Parquet: a directory of numbered parts, because a Parquet file cannot be
//! appended to.
//!
//! A part is written to a temporary file, synced and renamed; then the place file records it. A
//! power loss between the two leaves a part that the place file does not know. The next run writes
//! that part again under the same number, so every entry is in exactly one part. `DIR/*.parquet` is
//! the export.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use nethical_protocol::api::EntryView;

use super::columns::Columns;
use super::progress::{ExportProgress, ExportQuery, put, write_error};
use crate::output::{Exit, stop};

/// Rows of a part.
const PART_ROWS: u64 = 50_000;
/// Uncompressed bytes of a part. An export needs this much memory, and twice as much while it
/// compresses a part.
const PART_RAW_BYTES: usize = 64 * 1024 * 1024;
/// Name of the place file in the directory.
const PROGRESS_FILE: &str = "export.place";

/// A directory of parts that is being written.
pub struct Parts {
    dir: PathBuf,
    waiting: Columns,
    /// The cursor after the last page taken.
    cursor: Option<String>,
    /// The place after the last part written.
    pub kept: ExportProgress,
}

impl Parts {
    /// Opens a directory after its last whole part, or creates it.
    ///
    /// # Errors
    /// If `dir` is a file, or the directory holds files of another program, an export of another
    /// query, or fewer parts than were written.
    pub fn open(dir: &Path, question: ExportQuery) -> anyhow::Result<Self> {
        let refuse = |why: &str| Err(stop(Exit::Refused, format!("{} {why}", dir.display())));
        if dir.exists() && !dir.is_dir() {
            return refuse("is not a directory, and Parquet is written as a directory of parts; name another place");
        }
        fs::create_dir_all(dir).with_context(|| write_error(dir))?;
        let kept = match ExportProgress::read(&dir.join(PROGRESS_FILE), dir, &question)? {
            Some(kept) => kept,
            None if is_foreign(dir)? => {
                return refuse(
                    "is neither empty nor an export that can be continued; name another directory, or empty it",
                );
            }
            None => {
                let progress = ExportProgress { question, parts: Some(0), ..ExportProgress::default() };
                progress.save(&dir.join(PROGRESS_FILE))?;
                progress
            }
        };
        let sizes = (0..kept.parts.unwrap_or(0)).map(|number| fs::metadata(part(dir, number)).map(|meta| meta.len()));
        match sizes.sum::<std::io::Result<u64>>() {
            Ok(bytes) if bytes == kept.bytes => {
                Ok(Self { dir: dir.to_owned(), waiting: Columns::default(), cursor: kept.cursor.clone(), kept })
            }
            found => {
                let found = found.map_or_else(|error| error.to_string(), |bytes| format!("{bytes} bytes"));
                let parts = kept.parts.unwrap_or(0);
                let bytes = kept.bytes;
                let hint = "bring them back, or name another directory for a new export";
                refuse(&format!("does not have the {parts} parts of {bytes} bytes that were written ({found}); {hint}"))
            }
        }
    }

    /// Takes a page whose end is `cursor`. Writes a part once it is full.
    ///
    /// # Errors
    /// Errors of [`Parts::write`]. If an entry does not become a row, all rows that are not written
    /// yet are dropped.
    pub fn take(&mut self, entries: &[EntryView], cursor: &str) -> anyhow::Result<()> {
        if let Err(error) = entries.iter().try_for_each(|entry| self.waiting.push(entry)) {
            // Half a page must not be written: neither cursor fits it.
            self.waiting = Columns::default();
            self.cursor = self.kept.cursor.clone();
            return Err(error);
        }
        self.cursor = Some(cursor.to_owned());
        let is_full = self.waiting.rows >= PART_ROWS || self.waiting.raw_bytes >= PART_RAW_BYTES;
        if is_full { self.write() } else { Ok(()) }
    }

    /// Counts the entries so far, including those that are not written yet.
    pub fn entries(&self) -> u64 {
        self.kept.entries + self.waiting.rows
    }

    /// Writes the waiting rows as a part, and records it.
    ///
    /// # Errors
    /// If the directory cannot be written. The rows then keep waiting.
    pub fn write(&mut self) -> anyhow::Result<()> {
        let mut next = ExportProgress { cursor: self.cursor.clone(), ..self.kept.clone() };
        if self.waiting.rows > 0 {
            let number = next.parts.unwrap_or(0);
            let bytes = self.waiting.encode()?;
            put(&part(&self.dir, number), &bytes)?;
            next.parts = Some(number + 1);
            next.bytes += bytes.len() as u64;
            next.entries += self.waiting.rows;
        }
        next.save(&self.dir.join(PROGRESS_FILE))?;
        self.kept = next;
        self.waiting = Columns::default();
        Ok(())
    }
}

fn part(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("part-{number:05}.parquet"))
}

/// Returns true if a directory has anything in it but a temporary place file of ours.
fn is_foreign(dir: &Path) -> anyhow::Result<bool> {
    let mut names = fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))?;
    Ok(names.any(|name| name.is_ok_and(|name| name.file_name() != "export.place.tmp")))
}

#[cfg(test)]
mod tests {
    use parquet::file::reader::{FileReader, SerializedFileReader};

    use super::super::entries;
    use super::*;

    fn question() -> ExportQuery {
        vec![("lines".to_owned(), "parquet".to_owned())]
    }

    fn rows(dir: &Path) -> Vec<i64> {
        let mut names: Vec<_> =
            fs::read_dir(dir).expect("a directory").map(|name| name.expect("a name").path()).collect();
        names.retain(|name| name.extension().is_some_and(|end| end == "parquet"));
        names.sort();
        let read = |name: &PathBuf| SerializedFileReader::new(fs::File::open(name).expect("a part")).expect("it reads");
        names.iter().map(|name| read(name).metadata().file_metadata().num_rows()).collect()
    }

    #[test]
    fn a_directory_goes_on_behind_its_last_noted_part_and_nothing_comes_twice() {
        let directory = tempfile::tempdir().expect("a directory");
        let dir = directory.path().join("trail");
        let mut parts = Parts::open(&dir, question()).expect("a new directory");
        parts.take(&entries::all(), "c1").expect("taken");
        assert_eq!((rows(&dir), parts.kept.entries, parts.entries()), (vec![], 0, entries::all().len() as u64));
        parts.write().expect("a part");
        parts.take(&[entries::control()], "c2").expect("taken");
        let before = fs::read(dir.join(PROGRESS_FILE)).expect("a place");
        parts.write().expect("a part");
        fs::write(dir.join(PROGRESS_FILE), before).expect("the power went before the place was kept");
        let mut parts = Parts::open(&dir, question()).expect("the same directory");
        assert_eq!((parts.kept.cursor.as_deref(), parts.kept.parts), (Some("c1"), Some(1)));
        parts.take(&[entries::control(), entries::control()], "c3").expect("taken");
        parts.write().expect("a part");
        assert_eq!(rows(&dir), [entries::all().len() as i64, 2]);
        parts.take(&[], "c4").expect("an empty page");
        parts.write().expect("nothing waits");
        assert_eq!((rows(&dir).len(), parts.kept.cursor.as_deref()), (2, Some("c4")));
    }

    #[test]
    fn what_is_somebody_elses_or_has_lost_a_part_is_refused_with_a_way_out() {
        let directory = tempfile::tempdir().expect("a directory");
        let dir = directory.path().join("trail");
        let file = directory.path().join("file");
        let refused = |dir: &Path| Parts::open(dir, question()).map(|_| ()).expect_err("refused").to_string();
        fs::write(&file, "x").expect("written");
        assert!(refused(&file).contains("name another place"));
        assert!(refused(directory.path()).contains("name another directory"));
        let mut parts = Parts::open(&dir, question()).expect("a new directory");
        parts.take(&entries::all(), "c1").expect("taken");
        parts.write().expect("a part");
        assert!(Parts::open(&dir, Vec::new()).is_err(), "another question");
        fs::remove_file(part(&dir, 0)).expect("removed");
        assert!(refused(&dir).contains("bring them back"));
    }
}
