//! The locations of the files that `nethical hook install` creates.
//!
//! | | User installation | System installation |
//! |---|---|---|
//! | Binary | `~/.local/share/nethical/bin/nethical` | `/opt/nethical/bin/nethical` |
//! | Profile | `~/.config/nethical/profile.json` | `/etc/nethical/profile.json` |
//! | Node | `~/.local/share/nethical/laptop` | `/var/lib/nethical-laptop` |
//!
//! `config/knowledge/paths.toml` marks the same locations as Nethical's own files.

use std::path::PathBuf;

use crate::output::{Exit, exit_error};

/// The directory of the system installation's profile.
pub const SYSTEM_CONFIG_DIR: &str = "/etc/nethical";
/// The directory that contains the system installation's `bin` directory.
pub const SYSTEM_INSTALL_DIR: &str = "/opt/nethical";
/// The name of the system installation's user account, systemd unit and directory in `/var/lib`. It
/// differs from the name in `deploy/nethical.service`, so that both can exist on one machine.
pub const SYSTEM_NAME: &str = "nethical-laptop";
const PROFILE: &str = "profile.json";
const BINARY: &str = "bin/nethical";

/// The absolute paths of one installation. The files may not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// Whether this is the machine-wide installation, which belongs to root.
    pub is_system: bool,
    /// The copy of `nethical` that the hooks and the laptop node run.
    pub binary: PathBuf,
    /// The connection profile.
    pub profile: PathBuf,
    /// The directory of the laptop node.
    pub node: PathBuf,
}

impl Layout {
    /// Returns the layout of the current user's installation.
    ///
    /// # Errors
    /// Fails with exit code 2 if the environment names no home directory.
    pub fn user() -> anyhow::Result<Self> {
        let data = data_directory()?;
        let profile = config_directory()?.join(PROFILE);
        Ok(Self { is_system: false, binary: data.join(BINARY), profile, node: data.join("laptop") })
    }

    /// Returns the layout of the system installation, which does not depend on the environment.
    pub fn system() -> Self {
        Self {
            is_system: true,
            binary: PathBuf::from(SYSTEM_INSTALL_DIR).join(BINARY),
            profile: PathBuf::from(SYSTEM_CONFIG_DIR).join(PROFILE),
            node: PathBuf::from("/var/lib").join(SYSTEM_NAME),
        }
    }

    /// Returns the installations that have a profile, in order of precedence. The system
    /// installation is first, so that a user's files cannot override it.
    pub fn installed() -> Vec<Self> {
        let all = std::iter::once(Self::system()).chain(Self::user().ok());
        all.filter(|layout| layout.profile.exists()).collect()
    }
}

/// Returns the directories that a coding agent must neither read nor write. They contain the
/// credentials, profiles and nodes of both installations, and the user installation's binary.
///
/// # Errors
/// Fails with exit code 2 if the environment names no home directory.
pub fn private_directories() -> anyhow::Result<Vec<PathBuf>> {
    let mut directories = vec![config_directory()?, data_directory()?];
    // A sandbox hides a missing path by creating it, which only root can do in these places.
    for directory in [PathBuf::from(SYSTEM_CONFIG_DIR), Layout::system().node] {
        if directory.exists() {
            directories.push(directory);
        }
    }
    Ok(directories)
}

/// Returns the user's configuration directory for Nethical.
///
/// # Errors
/// Fails with exit code 2 if neither `$XDG_CONFIG_HOME` nor `$HOME` is set.
pub fn config_directory() -> anyhow::Result<PathBuf> {
    user_directory("XDG_CONFIG_HOME", ".config")
}

/// Returns the user's data directory for Nethical.
///
/// # Errors
/// Fails with exit code 2 if neither `$XDG_DATA_HOME` nor `$HOME` is set.
pub fn data_directory() -> anyhow::Result<PathBuf> {
    let home_relative = if nethical_platform::IS_MACOS { "Library/Application Support" } else { ".local/share" };
    user_directory("XDG_DATA_HOME", home_relative)
}

fn user_directory(variable: &str, home_relative: &str) -> anyhow::Result<PathBuf> {
    let env_path = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let directory = env_path(variable).or_else(|| env_path("HOME").map(|home| home.join(home_relative)));
    let unset = || exit_error(Exit::Usage, format!("cannot find your Nethical directory: set HOME or {variable}"));
    Ok(std::path::absolute(directory.ok_or_else(unset)?.join("nethical"))?)
}
