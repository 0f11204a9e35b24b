//! Keeps the place of an export in a small file: the query, and the cursor to continue after.
//!
//! The file is replaced as a whole. It records only durable entries: callers sync the entries first
//! and keep the place afterwards.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::files::replace_durably;
use crate::output::{Exit, stop};

/// The query and the format of the entries, as pairs of name and value.
pub type ExportQuery = Vec<(String, String)>;

/// Suffix of names that hold the resolved times of a first run, such as that of `7d`. They are not
/// part of the query.
pub const MEANT: &str = "_ns";

fn asked(question: &ExportQuery) -> Vec<&(String, String)> {
    question.iter().filter(|(name, _)| !name.ends_with(MEANT)).collect()
}

/// The progress of an export.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportProgress {
    /// The query, and the format of the entries.
    pub question: ExportQuery,
    /// The cursor after the last page written.
    pub cursor: Option<String>,
    /// Bytes written up to the cursor, over all parts.
    pub bytes: u64,
    /// Entries written up to the cursor.
    pub entries: u64,
    /// Parts written up to the cursor, if the export is a directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<u32>,
}

impl ExportProgress {
    /// Reads the place in `file`; `None` if there is no such file.
    ///
    /// # Errors
    /// If the file does not parse, or belongs to another query. `of` names the export in the
    /// message.
    pub fn read(file: &Path, of: &Path, question: &ExportQuery) -> anyhow::Result<Option<Self>> {
        let bytes = match fs::read(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("reading {}", file.display()))?,
        };
        let file = file.display();
        let of = of.display();
        let Ok(progress) = serde_json::from_slice::<Self>(&bytes) else {
            let hint = "name another place for a new export, or remove both and run it again from the start";
            return Err(stop(Exit::Refused, format!("{file} does not say how far {of} has come; {hint}")));
        };
        if asked(&progress.question) != asked(question) {
            let asked = asked(&progress.question).into_iter().map(|(name, value)| format!("{name}={value}")).join(" ");
            let hint = format!("ask the same ({asked}), or name another place");
            return Err(stop(Exit::Refused, format!("{of} is the export of another question; {hint}")));
        }
        Ok(Some(progress))
    }

    /// Replaces `file` with this place, durably.
    pub fn save(&self, file: &Path) -> anyhow::Result<()> {
        put(file, &serde_json::to_vec(self)?)
    }
}

/// Writes a file atomically: writes a temporary file, syncs it and renames it.
pub fn put(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    replace_durably(path, bytes, 0o666).with_context(|| write_error(path))
}

/// Explains a failed write: nothing recorded is lost, and the same command continues the export.
pub fn write_error(path: &Path) -> String {
    let hint = "once it can be written (is there space?), run the same command again: it goes on where it ended";
    format!("writing {}; {hint}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_read_back_for_the_same_question_and_refused_for_any_other() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("trail.place");
        let of = dir.path().join("trail");
        let question = vec![("lines".to_owned(), "ndjson".to_owned())];
        assert_eq!(ExportProgress::read(&file, &of, &question).expect("no file"), None);
        let progress =
            ExportProgress { question: question.clone(), cursor: Some("c".into()), bytes: 7, entries: 1, parts: None };
        progress.save(&file).expect("kept");
        assert_eq!(ExportProgress::read(&file, &of, &question).expect("it reads"), Some(progress));
        let error = ExportProgress::read(&file, &of, &Vec::new()).expect_err("another question").to_string();
        assert!(error.contains("ask the same (lines=ndjson)"), "{error}");
        fs::write(&file, "not a place").expect("written");
        let error = ExportProgress::read(&file, &of, &question).expect_err("it does not read").to_string();
        assert!(error.contains("name another place"), "{error}");
    }
}
