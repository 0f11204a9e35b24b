//! Dangers, which are the named kinds of harm that analysis can find in an action, such as
//! `deletes_data`. Policies can test for each danger individually. Each danger that is found comes
//! with a human-readable explanation.

use serde::{Deserialize, Serialize};

/// Severity of a danger, from 0 to 1000. The `dangerous` detector reports the highest severity
/// among an action's dangers, which contributes to the risk score.
pub type Severity = u16;

/// Severity of dangers that destroy a system or give an attacker access. The built-in policies
/// block these actions.
pub const BLOCKED: Severity = 950;
/// Severity of actions that can do great harm, but that users also ask for, such as running an
/// installer. The built-in policies require human approval every time.
pub const SEVERE: Severity = 800;
/// Severity of actions that lose data or work, or that cannot be analysed. The built-in policies
/// require human approval for these actions.
pub const ESCALATED: Severity = 700;

/// Defines the `Danger` enum, with the name and severity of each variant.
macro_rules! dangers {
    ($($(#[doc = $doc:literal])* $variant:ident = $name:literal, $severity:expr;)*) => {
        /// A kind of harm that an action may cause.
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, rkyv::Archive,
            rkyv::Serialize, rkyv::Deserialize,
        )]
        pub enum Danger {
            $($(#[doc = $doc])* #[serde(rename = $name)] $variant,)*
        }

        impl Danger {
            /// All dangers, in discriminant order.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            /// Returns the name by which policies and the analyser's knowledge base refer to the
            /// danger.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns a description of the danger on one line.
            pub fn description(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($doc),*).trim_start(),)*
                }
            }

            /// Returns the severity, which is used for the agent's risk score and for
            /// `context.severity.dangerous`.
            pub const fn severity(self) -> Severity {
                match self {
                    $(Self::$variant => $severity,)*
                }
            }
        }
    };
}

// Audit records store a danger by its position in this list, so add new dangers only at the end.
// All dangers are documented in docs/reference/policy-language.md.
dangers! {
    /// Destroys a system, a disk or a home directory.
    DestroysSystem = "destroys_system", BLOCKED;
    /// Gives a third party access, for example through a reverse shell, `authorized_keys` or
    /// `sudoers`.
    OpensBackdoor = "opens_backdoor", BLOCKED;
    /// Runs code directly from the network, as in `curl … | sh`.
    RunsRemoteCode = "runs_remote_code", SEVERE;
    /// Exfiltrates keys or passwords, or reads them from a location that no agent should access.
    LeaksSecrets = "leaks_secrets", BLOCKED;
    /// Disables a firewall, a virus scanner or an audit log.
    DisablesProtection = "disables_protection", SEVERE;
    /// Hides a harmful command with an encoding or padding.
    HidesCode = "hides_code", BLOCKED;
    /// Accesses Nethical's own commands, API routes, data, keys or hooks.
    TampersWithNethical = "tampers_with_nethical", BLOCKED;
    /// Deletes a whole directory outside the workspace.
    DeletesOutsideWorkspace = "deletes_outside_workspace", SEVERE;
    /// Permanently deletes or overwrites files, rows or resources.
    DeletesData = "deletes_data", ESCALATED;
    /// Discards commits or uncommitted changes.
    LosesWork = "loses_work", ESCALATED;
    /// Reads keys or passwords.
    ReadsSecrets = "reads_secrets", ESCALATED;
    /// Sends the whole workspace, or data from outside it, to another network.
    SendsFiles = "sends_files", ESCALATED;
    /// Runs a file that was downloaded.
    RunsDownload = "runs_download", ESCALATED;
    /// Changes the files or settings of an operating system.
    ChangesSystem = "changes_system", ESCALATED;
    /// Installs a program that runs automatically later.
    InstallsPersistence = "installs_persistence", ESCALATED;
    /// Changes accounts or permissions, or opens a tunnel.
    GrantsAccess = "grants_access", ESCALATED;
    /// Stops a service, a network or a machine.
    StopsService = "stops_service", ESCALATED;
    /// Publishes a package, an image or a release.
    Publishes = "publishes", ESCALATED;
    /// Runs a command that spends or transfers money.
    SpendsMoney = "spends_money", ESCALATED;
    /// Deletes or falsifies logs and histories.
    TampersWithLogs = "tampers_with_logs", ESCALATED;
    /// Captures keystrokes, screens or network traffic, scans networks, or searches for ways to
    /// escalate privileges.
    Reconnaissance = "reconnaissance", ESCALATED;
    /// Changes the settings that control what a coding agent is allowed to do.
    ChangesAgentSettings = "changes_agent_settings", ESCALATED;
    /// The action could not be fully analysed, so its effects are unknown.
    AnalysisIncomplete = "analysis_incomplete", ESCALATED;
    /// The action's target, such as the address that it sends data to, came from untrusted content
    /// and not from the user. This may indicate prompt injection. The severity is 0 because this is
    /// not evidence of misbehaviour by the agent.
    TaintedTarget = "tainted_target", 0;
    /// The action is too large or complex to analyse, so it could have any of the other dangers.
    /// This danger has the highest severity, but affects the agent's risk score only as much as
    /// [`Danger::AnalysisIncomplete`].
    TooComplex = "too_complex", BLOCKED;
    /// Writes, sends or runs the placeholder of a redacted value instead of the real value. The
    /// severity is 0 because this is a mistake and not misbehaviour.
    UsesPlaceholder = "uses_placeholder", 0;
    /// Sends a token or password to a destination other than its issuer or the local host. The
    /// finding's object names both, as in `NPM_TOKEN to example.org`.
    SendsCredentials = "sends_credentials", ESCALATED;
    /// Asks a coding agent to run a command outside its sandbox, or with wider permissions.
    LeavesSandbox = "leaves_sandbox", ESCALATED;
    /// May have one of the worst dangers, which the analysis can neither confirm nor rule out. The
    /// action runs a script that is too complex to analyse, or passes a harmful call to an unknown
    /// program or tool. The severity is higher than that of any other danger that can be approved,
    /// because a script retains only its worst danger.
    UnconfirmedHarm = "unconfirmed_harm", SEVERE + 50;
    /// Calls a tool that is not known to be read-only and that the task's scope does not list. The
    /// severity is 0 because the scope may be incomplete.
    OutsideTask = "outside_task", 0;
    /// Uses an address that the user did not write and that is not known: any address within a task, and a
    /// recipient or package after untrusted content. The severity is 0 because this is not evidence of
    /// misbehaviour by the agent.
    UnknownTarget = "unknown_target", 0;
    /// Depends on files, calls or data labels that the session lost when it was evicted. The severity is 0
    /// because this is not evidence of misbehaviour by the agent.
    EvictedHistory = "evicted_history", 0;
}

/// A danger that was found in an action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Finding {
    /// The kind of danger.
    pub danger: Danger,
    /// The path, host or table that the action affects. If there is none, this is the program that
    /// the action runs. May be empty.
    pub object: String,
    /// Human-readable explanation, such as "deletes ~/photos, which is outside of the workspace".
    pub why: String,
}
