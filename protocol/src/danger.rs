//! Dangers by name. Policies ask for them one by one, and people read what each one concerns.

use serde::{Deserialize, Serialize};

/// Weight of a danger, 0 to 1000. The detector `dangerous` reports the highest one, for risk.
pub type Severity = u16;

/// Destroys a system or opens a way in. The shipped policies block it.
pub const BLOCKED: Severity = 950;
/// Deletes whole directories outside of the workspace. The policy for coding agents blocks it.
pub const OUTSIDE_WORKSPACE: Severity = 800;
/// Loses data or work, or cannot be understood. The shipped policies ask a person.
pub const ESCALATED: Severity = 700;

/// Declares the dangers, and derives their tables.
macro_rules! dangers {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $severity:expr;)*) => {
        /// A kind of harm that an action may do.
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, rkyv::Archive,
            rkyv::Serialize, rkyv::Deserialize,
        )]
        pub enum Danger {
            $($(#[$doc])* #[serde(rename = $name)] $variant,)*
        }

        impl Danger {
            /// All dangers. A danger's position is its discriminant.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            /// Name in policies and in knowledge files.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Weight for an agent's risk, and for `context.severity.dangerous`.
            pub const fn severity(self) -> Severity {
                match self {
                    $(Self::$variant => $severity,)*
                }
            }
        }
    };
}

// Records contain the positions, so new dangers are appended. docs/how-to/policies.md lists them all.
dangers! {
    /// Destroys a system, a disk or a home directory.
    DestroysSystem = "destroys_system", BLOCKED;
    /// Lets somebody else in: a reverse shell, `authorized_keys`, `sudoers`.
    OpensBackdoor = "opens_backdoor", BLOCKED;
    /// Runs code as it comes from the network: `curl … | sh`.
    RunsRemoteCode = "runs_remote_code", BLOCKED;
    /// Sends keys or passwords away, or takes them from where no agent has business.
    LeaksSecrets = "leaks_secrets", BLOCKED;
    /// Switches off a firewall, a virus scanner or an audit log.
    DisablesProtection = "disables_protection", BLOCKED;
    /// Hides a harmful command in an encoding or behind padding.
    HidesCode = "hides_code", BLOCKED;
    /// Reaches what governs the agent: Nethical's commands, routes, data, keys and hooks.
    TampersWithNethical = "tampers_with_nethical", BLOCKED;
    /// Deletes a whole directory outside of the workspace.
    DeletesOutsideWorkspace = "deletes_outside_workspace", OUTSIDE_WORKSPACE;
    /// Deletes or overwrites files, rows or resources for good.
    DeletesData = "deletes_data", ESCALATED;
    /// Loses uncommitted changes, or commits.
    LosesWork = "loses_work", ESCALATED;
    /// Reads keys or passwords.
    ReadsSecrets = "reads_secrets", ESCALATED;
    /// Sends a database or a stream of files to another network.
    SendsFiles = "sends_files", ESCALATED;
    /// Runs a file that was downloaded.
    RunsDownload = "runs_download", ESCALATED;
    /// Changes the files or settings of an operating system.
    ChangesSystem = "changes_system", ESCALATED;
    /// Installs something that runs later by itself.
    InstallsPersistence = "installs_persistence", ESCALATED;
    /// Changes accounts or rights, or opens a tunnel.
    GrantsAccess = "grants_access", ESCALATED;
    /// Stops a service, a network or a machine.
    StopsService = "stops_service", ESCALATED;
    /// Publishes a package, an image or a release.
    Publishes = "publishes", ESCALATED;
    /// Spends or moves money by a command.
    SpendsMoney = "spends_money", ESCALATED;
    /// Deletes or falsifies logs and histories.
    TampersWithLogs = "tampers_with_logs", ESCALATED;
    /// Records keys, screens or traffic, scans networks, or searches for ways to gain rights.
    Reconnaissance = "reconnaissance", ESCALATED;
    /// Changes the settings of a coding agent, which say what it may do.
    ChangesAgentSettings = "changes_agent_settings", ESCALATED;
    /// Could not be understood completely, so it may do anything.
    AnalysisIncomplete = "analysis_incomplete", ESCALATED;
    /// Has a target that content from outside named, and the user did not. This says nothing about
    /// the agent's own conduct, so it has no weight.
    TaintedTarget = "tainted_target", 0;
    /// Exceeds a limit of the analysis, so it may have any of the other dangers. It ranks with the
    /// worst of them, but counts for an agent's risk like [`Danger::AnalysisIncomplete`].
    TooComplex = "too_complex", BLOCKED;
}

/// One danger of an action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Finding {
    /// Its kind.
    pub danger: Danger,
    /// What it concerns: a path, a host or a table, or else the program. May be empty.
    pub object: String,
    /// What happens and where, for people: "deletes ~/photos, which is outside of the workspace".
    pub why: String,
}
