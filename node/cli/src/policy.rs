//! `nethical policy`: validates, compares, tests and activates bundles of Cedar policies.
//!
//! The commands evaluate policies with `nethical-policy`, the same crate that the cluster uses.

use std::path::Path;

use clap::Subcommand;

use nethical_protocol::limits::POLICY_BYTES_MAX;

use crate::detect;
use crate::files::read_within;
use crate::output::Format;

pub mod bundles;
pub mod cases;
pub mod diff;
pub mod explain;
pub mod replay;
pub mod tool;
pub mod validate;

/// Validate, compare, test and activate policy bundles.
#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Validate a policy bundle offline and report all of its errors.
    #[command(after_help = "Exits with 1 if the bundle is invalid.\n\n\
            Examples:\n  nethical policy validate airline.cedar\n  nethical policy validate airline.cedar -o json")]
    Validate(validate::ValidateArgs),
    /// Show the rules that differ between two bundles.
    #[command(after_help = "Rules are matched by @id and compared by meaning. Changes to whitespace and comments \
        are ignored.\n\n\
        Examples:\n  nethical policy diff active airline.cedar\n  nethical policy diff old.cedar new.cedar -o json")]
    Diff(diff::DiffArgs),
    /// Test a policy bundle offline against expected verdicts.
    #[command(after_help = cases::HELP)]
    Test(cases::TestArgs),
    /// Upload a policy bundle, and optionally activate it.
    #[command(
        after_help = "The cluster validates and stores the bundle, but activates it only with --activate. A bundle \
            is identified by the SHA-256 digest of its text. A cluster stores up to 32 bundles with a total size of \
            4 MiB.\n\n\
            Examples:\n  nethical policy put airline.cedar\n  nethical policy put airline.cedar --activate\n  \
            nethical policy put airline.cedar --tenant airline --activate"
    )]
    Put(bundles::PutArgs),
    /// Activate a stored bundle for all agents, or as a canary.
    #[command(after_help = "With --canary N, the bundle applies to a fixed N percent of agents. If you raise the \
        percentage, the agents that already use the canary keep using it. Use `nethical policy show` to compare the \
        verdicts of the canary and the active bundle.\n\n\
        To promote the canary, activate the bundle again without --canary. To cancel the canary, run `nethical \
        policy rollback`.\n\n\
        Examples:\n  nethical policy activate 3fa9c1d2 --canary 10\n  nethical policy activate 3fa9c1d2")]
    Activate(bundles::ActivateArgs),
    /// Cancel a canary rollout, or roll back to the previous bundle.
    #[command(after_help = "If there is no canary, the previous bundle is activated again. A second rollback \
        undoes the first.\n\n\
        Example:\n  nethical policy rollback")]
    Rollback(bundles::ScopeArgs),
    /// List the stored bundles of the cluster or of a tenant.
    #[command(after_help = "Examples:\n  nethical policy list\n  nethical policy list -o json")]
    List(bundles::ScopeArgs),
    /// Evaluate a stored bundle in shadow mode, without enforcing it.
    #[command(after_help = "The shadow bundle is evaluated in addition to the active bundle and does not affect \
        decisions. Pass `off` to stop shadow mode.\n\n\
        `nethical policy list` and the metric nethical_shadow_verdicts_total show how often the two bundles \
        agree.\n\n\
        Examples:\n  nethical policy shadow 3fa9c1d2\n  nethical policy shadow off")]
    Shadow(bundles::ShadowArgs),
    /// Replay past decisions to see which verdicts a bundle would change.
    #[command(after_help = replay::HELP)]
    Replay(replay::ReplayArgs),
    /// Explain a past decision: its rules and the values that they read.
    #[command(after_help = "Values are shown as they were stored, so data that the tenant's storage redaction \
        removed is missing.\n\n\
        Examples:\n  nethical policy explain 12.1.4\n  nethical policy explain 12.1.4 -o json")]
    Explain(explain::ExplainArgs),
    /// Remove a stored bundle that is not in use.
    #[command(after_help = "The active, previous, canary and shadow bundles cannot be removed.\n\n\
        Example:\n  nethical policy remove 3fa9c1d2")]
    Remove(bundles::DigestArgs),
    /// Show the active and canary bundles, or a stored bundle.
    #[command(
        after_help = "Examples:\n  nethical policy show > current.cedar\n  nethical policy show 3fa9c1d2 -o json"
    )]
    Show(bundles::ShowArgs),
    /// Import tool schemas so that policies can use typed arguments.
    #[command(subcommand)]
    Tool(tool::ToolCommand),
    /// Scan text offline for personal data, secrets and prompt injection.
    Detect(detect::DetectArgs),
}

/// Reads a bundle file. Fails if the file exceeds the maximum bundle size.
pub fn read(path: &Path) -> anyhow::Result<String> {
    read_within(path, POLICY_BYTES_MAX)
}

/// Runs the command.
pub async fn run(command: PolicyCommand, format: Format) -> anyhow::Result<()> {
    match command {
        PolicyCommand::Validate(args) => validate::run(&args, format),
        PolicyCommand::Diff(args) => diff::run(args, format).await,
        PolicyCommand::Test(args) => cases::run(&args, format),
        PolicyCommand::Put(args) => bundles::put(args, format).await,
        PolicyCommand::Activate(args) => bundles::activate(args, format).await,
        PolicyCommand::Rollback(scope) => bundles::rollback(scope, format).await,
        PolicyCommand::List(scope) => bundles::list(scope, format).await,
        PolicyCommand::Shadow(args) => bundles::shadow(args, format).await,
        PolicyCommand::Replay(args) => replay::run(args, format).await,
        PolicyCommand::Explain(args) => explain::run(args, format).await,
        PolicyCommand::Remove(args) => bundles::remove(args, format).await,
        PolicyCommand::Show(args) => bundles::show(args, format).await,
        PolicyCommand::Tool(command) => tool::run(command, format).await,
        PolicyCommand::Detect(args) => detect::run(args, format),
    }
}
