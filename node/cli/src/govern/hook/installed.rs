//! Tracks the hooks that `nethical hook install` has installed for this user, and detects when a
//! hook is removed from its agent's settings.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::client::Hook;
use super::settings;
use crate::connect::session;
use crate::files::{read_text_if_exists, replace_durably};

/// Interval between checks of the settings files.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// A hook that is installed in a settings file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installed {
    /// Absolute path of the settings file.
    pub settings: PathBuf,
    /// Path of the `nethical` binary that the agent runs.
    pub binary: PathBuf,
    /// The hook's configuration.
    pub hook: Hook,
}

impl Installed {
    /// Returns the entries that this hook needs in the settings file, each with its event name.
    pub fn entries(&self) -> Vec<(&'static str, Value)> {
        self.hook.coder.entries(&self.hook.command(&self.binary), self.hook.options.observe)
    }

    /// Returns `true` if the settings file still runs this hook for all of its events and for every
    /// tool.
    pub fn is_currently_active(&self) -> bool {
        std::fs::read_to_string(&self.settings).is_ok_and(|text| settings::runs(&text, &self.entries()))
    }
}

/// Returns the path of the file that lists the installed hooks.
pub fn list_path() -> anyhow::Result<PathBuf> {
    Ok(session::directory()?.join("hooks.json"))
}

/// Reads the list of installed hooks.
pub fn load() -> anyhow::Result<Vec<Installed>> {
    load_from(&list_path()?)
}

fn load_from(path: &Path) -> anyhow::Result<Vec<Installed>> {
    let Some(text) = read_text_if_exists(path)? else { return Ok(Vec::new()) };
    serde_json::from_str(&text).with_context(|| {
        format!(
            "the list of installed hooks in {} is corrupt; remove it and run `nethical hook install` again",
            path.display()
        )
    })
}

/// Updates the list of installed hooks, holding a lock that excludes other commands.
pub fn change(change: impl FnOnce(&mut Vec<Installed>)) -> anyhow::Result<()> {
    let _lock = session::lock()?;
    let path = list_path()?;
    let mut all = load_from(&path)?;
    change(&mut all);
    let text = serde_json::to_string_pretty(&all)?;
    replace_durably(&path, text.as_bytes(), 0o600).with_context(|| format!("writing {}", path.display()))
}

/// Starts a thread that watches the hooks listed in the file at `path`. For as long as a hook is
/// missing from its settings file, the thread reports it to the cluster. The thread runs until the
/// process exits.
///
/// # Errors
/// Fails if the thread or its runtime cannot be created.
pub fn watch(path: PathBuf) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("hook-watch".to_owned()).spawn(move || runtime.block_on(keep_watching(&path)))?;
    Ok(())
}

async fn keep_watching(path: &Path) {
    let mut before: Vec<Installed> = Vec::new();
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let mut gone = load_from(path).unwrap_or_default();
        gone.retain(|one| !one.is_currently_active());
        // Report a hook only if it is missing in two consecutive checks, because one check may read
        // the file while it is being written.
        for one in gone.iter().filter(|one| before.contains(one)) {
            one.hook.report_removal().await;
        }
        before = gone;
    }
}
