//! An agent's event on its way to a node. The hook adds what only this machine knows, and leaves the
//! bytes of all other fields as they are.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use itertools::Itertools;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};

/// Names of the events that come too late to stop a tool, in lower case.
const REPORTS: [&str; 6] =
    ["posttooluse", "posttoolusefailure", "aftertool", "userpromptsubmit", "userpromptsubmitted", "beforeagent"];
/// Fields by which a report without a name is known.
const CONTENTS: [&str; 5] = ["tool_response", "tool_result", "toolResult", "error", "prompt"];
/// Maximum number of new directories that an event names.
const DIRECTORIES_MAX: usize = 16;
/// Maximum number of a command's words that are looked up on the disk.
const WORDS_MAX: usize = 256;

/// An event: a JSON object whose values are not parsed.
#[derive(Debug, Serialize)]
pub struct Event(BTreeMap<String, Box<RawValue>>);

impl Event {
    /// Reads an event.
    ///
    /// # Errors
    /// Fails if the text is not a JSON object.
    pub fn read(text: &str) -> serde_json::Result<Self> {
        serde_json::from_str(text).map(Self)
    }

    /// True if the event only reports what the model is shown. Every other one may precede a tool.
    pub fn is_report(&self) -> bool {
        match self.field::<String>("hook_event_name").or_else(|| self.field("hookEventName")) {
            Some(name) => REPORTS.contains(&name.to_ascii_lowercase().as_str()),
            None => CONTENTS.iter().any(|name| self.0.get(*name).is_some_and(|value| value.get() != "null")),
        }
    }

    /// Sets `workspace`, and `new_directories` before a shell command. Values that the event has
    /// brought along never stay. An empty list counts too: it overrules forged reports of `mkdir`.
    pub fn add_local_facts(&mut self, workspace: Option<String>) {
        let directories = if self.is_report() { None } else { self.new_directories() };
        self.set("workspace", workspace.filter(|workspace| !workspace.is_empty()));
        self.set("new_directories", directories);
    }

    /// Returns the directories that the command names and that were created during the session.
    /// `None` also where the file system keeps no birth times.
    fn new_directories(&self) -> Option<Vec<String>> {
        let command = Self::read(self.0.get("tool_input")?.get()).ok()?.field::<String>("command")?;
        let begun = std::fs::metadata(self.field::<PathBuf>("transcript_path")?).ok()?.created().ok()?;
        Some(created_after(begun, &command, &self.field::<PathBuf>("cwd")?))
    }

    fn field<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_str(self.0.get(name)?.get()).ok()
    }

    fn set(&mut self, name: &str, value: Option<impl Serialize>) {
        match value.and_then(|value| to_raw_value(&value).ok()) {
            Some(value) => self.0.insert(name.to_owned(), value),
            None => self.0.remove(name),
        };
    }
}

/// Returns the absolute paths of the directories among a command's words that are younger than `begun`.
fn created_after(begun: SystemTime, command: &str, cwd: &Path) -> Vec<String> {
    // Without a slash at its end, the path of a symbolic link names the link.
    let resolved = |word: String| cwd.join(word.trim_end_matches("/*")).components().collect::<PathBuf>();
    // Behind a symbolic link, `..` is not where the text suggests.
    let is_plain = |path: &PathBuf| path.is_absolute() && !path.components().any(|part| part == Component::ParentDir);
    let is_new = |path: &PathBuf| {
        let found = std::fs::symlink_metadata(path);
        found.is_ok_and(|found| found.is_dir() && found.created().is_ok_and(|born| born > begun))
    };
    let paths = words(command).into_iter().map(resolved).filter(is_plain).unique().take(WORDS_MAX);
    paths.filter(is_new).filter_map(|path| path.to_str().map(str::to_owned)).take(DIRECTORIES_MAX).collect()
}

/// Splits a command at spaces and operators outside of quotes. A word that is misread is only not
/// found on the disk.
fn words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    for letter in command.chars() {
        match quote {
            Some(open) if letter == open => quote = None,
            None if letter == '\'' || letter == '"' => quote = Some(letter),
            None if letter.is_whitespace() || ";&|()<>".contains(letter) => words.push(std::mem::take(&mut word)),
            _ => word.push(letter),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hook_states_its_own_facts_and_changes_no_argument() {
        let text = r#"{"new_directories":["/"],"tool_input":{"n":1e999,"n":2},"workspace":"/"}"#;
        let mut event = Event::read(text).expect("an object");
        event.add_local_facts(Some("/shop".into()));
        let sent = serde_json::to_string(&event).expect("JSON");
        assert_eq!(sent, r#"{"tool_input":{"n":1e999,"n":2},"workspace":"/shop"}"#);
    }

    #[test]
    fn an_unknown_event_may_precede_a_tool() {
        let is_report = |text| Event::read(text).expect("an object").is_report();
        assert!(is_report(r#"{"hook_event_name":"PostToolUseFailure"}"#) && is_report(r#"{"toolResult":1}"#));
        assert!(!is_report(r#"{"hook_event_name":"Next","prompt":1}"#) && !is_report(r#"{"error":null}"#));
    }

    #[test]
    fn only_real_directories_that_were_born_later_are_new() {
        let cwd = tempfile::tempdir().expect("a directory");
        let (cwd, new) = (cwd.path(), cwd.path().join("a b"));
        std::fs::create_dir(&new).expect("made");
        std::fs::write(cwd.join("file"), "").expect("written");
        std::os::unix::fs::symlink(&new, cwd.join("link")).expect("linked");
        let command = "rm -rf './a b/' file link/ missing;ls 'a b/../a b'";
        let Ok(born) = std::fs::metadata(&new).expect("there").created() else {
            return assert!(created_after(SystemTime::UNIX_EPOCH, command, cwd).is_empty());
        };
        assert_eq!(created_after(SystemTime::UNIX_EPOCH, command, cwd), [new.display().to_string()]);
        assert!(created_after(born, command, cwd).is_empty());
    }
}
