//! Reads and writes the profile together with its list of installed hooks, and detects when a hook
//! is removed from its agent's settings.

use std::fs::{DirBuilder, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::client::{HookClient, HookOptions, Metering, shell_quote};
use super::coding_agent::CodingAgent;
use super::sandbox::EnabledSandbox;
use super::settings;
use crate::connect::layout::Layout;
use crate::connect::profile::{self, Profile};
use crate::files::{FileLock, replace_durably};

/// Interval between checks of the settings files.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// The complete contents of a profile file.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Installation {
    /// The connection that all hooks share.
    #[serde(flatten)]
    pub profile: Profile,
    /// The installed hooks, one for each settings file.
    #[serde(default)]
    pub hooks: Vec<InstalledHook>,
    /// The sandboxes that were enabled with the hooks, at most one for each coding agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sandboxes: Vec<EnabledSandbox>,
    /// Whether this was read from the system installation's profile.
    #[serde(skip)]
    is_system: bool,
}

/// A hook that is installed in a settings file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledHook {
    /// The coding agent that reads the settings file.
    pub coding_agent: CodingAgent,
    /// Absolute path of the settings file.
    pub settings: PathBuf,
    /// The shell command that the agent runs.
    pub command: String,
    /// The options of this hook.
    pub options: HookOptions,
    /// When the hook was first installed, in seconds since the Unix epoch. Earlier model calls are
    /// not charged.
    #[serde(default)]
    pub installed_at_s: u64,
}

impl Installation {
    /// Reads the profile at `path`. The result is empty if there is no such file.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupt.
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let stored = profile::read::<Self>(path)?.unwrap_or_default();
        Ok(Self { is_system: path == Layout::system().profile, ..stored })
    }

    /// Replaces the profile atomically. The caller must hold the [`lock`].
    pub fn save(&self, layout: &Layout) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        let mode = if layout.is_system { 0o644 } else { 0o600 };
        let path = &layout.profile;
        replace_durably(path, text.as_bytes(), mode).with_context(|| format!("writing {}", path.display()))
    }

    /// Returns the hook of `coding_agent` in the file `settings`.
    pub fn find_hook(&self, coding_agent: CodingAgent, settings: &Path) -> Option<&InstalledHook> {
        self.hooks.iter().find(|hook| hook.coding_agent == coding_agent && hook.settings == settings)
    }

    /// Returns the sandbox that was enabled for `coding_agent`.
    pub fn sandbox(&self, coding_agent: CodingAgent) -> Option<&EnabledSandbox> {
        self.sandboxes.iter().find(|sandbox| sandbox.coding_agent == coding_agent)
    }

    /// Returns a client for `coding_agent` that uses this installation's connection.
    pub fn hook_client(&self, coding_agent: CodingAgent, options: &HookOptions) -> HookClient {
        HookClient {
            coding_agent,
            profile: self.profile.clone(),
            options: options.clone(),
            is_system: self.is_system,
            metering: Metering::default(),
        }
    }
}

impl InstalledHook {
    /// Describes a hook in the file `settings`.
    ///
    /// The command contains only paths that never change, because Codex stops running a hook whose
    /// command has changed. It names the profile explicitly, so that variables such as `HOME`, which
    /// a project's settings can set, do not affect the hook.
    pub fn new(layout: &Layout, coding_agent: CodingAgent, settings: PathBuf, options: HookOptions) -> Self {
        let quote = |path: &Path| shell_quote(&path.to_string_lossy());
        let command = format!(
            "{} hook run {} --profile {} --settings {}",
            quote(&layout.binary),
            coding_agent.name(),
            quote(&layout.profile),
            quote(&settings)
        );
        Self {
            coding_agent,
            settings,
            command,
            options,
            installed_at_s: jiff::Timestamp::now().as_second().unsigned_abs(),
        }
    }

    /// Returns the entries that this hook needs in the settings file, each with its event name.
    pub fn entries(&self) -> Vec<(&'static str, Value)> {
        self.coding_agent.hook_entries(&self.command)
    }

    /// Returns `true` if the settings file still runs this hook for all of its events and for every
    /// tool.
    pub fn is_currently_active(&self) -> bool {
        std::fs::read_to_string(&self.settings).is_ok_and(|text| settings::has_active_hooks(&text, &self.entries()))
    }
}

/// Returns the path of the file that [`lock`] locks.
pub fn lock_path(layout: &Layout) -> PathBuf {
    layout.profile.with_extension("lock")
}

/// Waits for an exclusive lock on an installation, creating the profile's directory if necessary.
pub fn lock(layout: &Layout) -> anyhow::Result<FileLock> {
    let path = lock_path(layout);
    let acquire = || -> std::io::Result<FileLock> {
        let mode = if layout.is_system { 0o755 } else { 0o700 };
        DirBuilder::new().recursive(true).mode(mode).create(path.parent().unwrap_or(&path))?;
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&path)?;
        FileLock::acquire(file)
    };
    acquire().with_context(|| format!("locking {}", path.display()))
}

/// Starts a thread that watches the hooks listed in the profile at `path`. For as long as a hook is
/// missing from its settings file, the thread reports it to the cluster. The thread runs until the
/// process exits.
///
/// # Errors
/// Fails if the thread or its runtime cannot be created.
pub fn watch(path: PathBuf) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("hook-watch".to_owned()).spawn(move || runtime.block_on(watch_loop(&path)))?;
    Ok(())
}

async fn watch_loop(path: &Path) {
    let mut previously_missing: Vec<InstalledHook> = Vec::new();
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let installation = Installation::load(path).unwrap_or_default();
        let missing: Vec<InstalledHook> =
            installation.hooks.iter().filter(|hook| !hook.is_currently_active()).cloned().collect();
        // Report a hook only if it is missing in two consecutive checks, because one check may read
        // the file while it is being written.
        for hook in missing.iter().filter(|hook| previously_missing.contains(hook)) {
            installation.hook_client(hook.coding_agent, &hook.options).report_removal().await;
        }
        previously_missing = missing;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_has_no_options_and_a_shell_reads_each_path_as_one_word() {
        let layout = Layout { binary: "/a b/n".into(), profile: "/ann's/$p".into(), ..Layout::system() };
        let options = HookOptions { agent: Some("ann".into()), headless: true, ..HookOptions::default() };

        let command = InstalledHook::new(&layout, CodingAgent::Codex, "/s;t".into(), options).command;

        let words = ["/a b/n", "hook", "run", "codex", "--profile", "/ann's/$p", "--settings", "/s;t"];
        assert_eq!(shlex::split(&command).expect("valid shell syntax"), words);
    }
}
