//! Lists the hooks that `nethical hook install` has installed for this user, and notices when one of
//! them is gone from its agent's settings.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::client::Hook;
use super::settings;
use crate::connect::session;
use crate::files::{read_text_if_exists, replace_durably};

/// Interval between two looks at the settings.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// A hook in a settings file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installed {
    /// Absolute path of the settings file.
    pub settings: PathBuf,
    /// The program that the agent runs.
    pub binary: PathBuf,
    /// The hook.
    pub hook: Hook,
}

impl Installed {
    /// Returns its entries in the settings, by event.
    pub fn entries(&self) -> Vec<(&'static str, Value)> {
        self.hook.coder.entries(&self.hook.command(&self.binary), self.hook.options.observe)
    }

    /// True if the settings still run it for every event and tool.
    pub fn is_currently_active(&self) -> bool {
        std::fs::read_to_string(&self.settings).is_ok_and(|text| settings::runs(&text, &self.entries()))
    }
}

/// Returns the path of the list.
pub fn list_path() -> anyhow::Result<PathBuf> {
    Ok(session::directory()?.join("hooks.json"))
}

/// Reads the list.
pub fn load() -> anyhow::Result<Vec<Installed>> {
    load_from(&list_path()?)
}

fn load_from(path: &Path) -> anyhow::Result<Vec<Installed>> {
    let Some(text) = read_text_if_exists(path)? else { return Ok(Vec::new()) };
    serde_json::from_str(&text).with_context(|| format!("{} is damaged; remove it", path.display()))
}

/// Changes the list while no other command does.
pub fn change(change: impl FnOnce(&mut Vec<Installed>)) -> anyhow::Result<()> {
    let _lock = session::lock()?;
    let path = list_path()?;
    let mut all = load_from(&path)?;
    change(&mut all);
    let text = serde_json::to_string_pretty(&all)?;
    replace_durably(&path, text.as_bytes(), 0o600).with_context(|| format!("writing {}", path.display()))
}

/// Starts a thread that reports the hooks in the list at `path` while they are gone from their
/// settings. It ends with the process.
///
/// # Errors
/// Fails if the system starts no thread.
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
        // A single look may catch a file while it is being written.
        for one in gone.iter().filter(|one| before.contains(one)) {
            one.hook.report_removal().await;
        }
        before = gone;
    }
}
