//! `nethical policy`: validates, compares, tests and activates Cedar bundles.
//!
//! Policies are evaluated by `nethical-policy`, which also runs in the cluster.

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
    /// Validate a bundle here, without a cluster, and report all problems at once.
    #[command(after_help = "Exits with 1 if the bundle has problems.\n\n\
            Examples:\n  nethical policy validate airline.cedar\n  nethical policy validate airline.cedar -o json")]
    Validate(validate::ValidateArgs),
    /// Show the rules that differ between two bundles.
    #[command(after_help = "Compares rules by @id and by meaning. Spaces and comments are no change.\n\n\
        Examples:\n  nethical policy diff active airline.cedar\n  nethical policy diff old.cedar new.cedar -o json")]
    Diff(diff::DiffArgs),
    /// Test a bundle on actions with known verdicts, without a cluster.
    #[command(after_help = cases::HELP)]
    Test(cases::TestArgs),
    /// Upload a bundle: the cluster validates and stores it, but does not activate it.
    #[command(
        after_help = "A cluster keeps up to 32 bundles, of 4 MiB in all. The SHA-256 of its text names a bundle.\n\n\
            Examples:\n  nethical policy put airline.cedar\n  nethical policy put airline.cedar --activate\n  \
            nethical policy put airline.cedar --tenant airline --activate"
    )]
    Put(bundles::PutArgs),
    /// Activate a stored bundle, for all agents or for a share of them.
    #[command(after_help = "With --canary N, the bundle decides for N of a hundred agents, always the same ones. A \
        higher share only adds agents. `nethical policy show` compares the two bundles.\n\n\
        Activate the bundle again without --canary to promote it. `nethical policy rollback` \
        ends the canary.\n\n\
        Examples:\n  nethical policy activate 3fa9c1d2 --canary 10\n  nethical policy activate 3fa9c1d2")]
    Activate(bundles::ActivateArgs),
    /// End the canary. If there is none, activate the previous bundle again; a second rollback
    /// returns to the present one.
    #[command(after_help = "Example:\n  nethical policy rollback")]
    Rollback(bundles::ScopeArgs),
    /// List the bundles that the cluster or a tenant stores.
    #[command(after_help = "Examples:\n  nethical policy list\n  nethical policy list -o json")]
    List(bundles::ScopeArgs),
    /// Evaluate a stored bundle beside the active one, without effect on decisions; `off` ends
    /// this.
    #[command(after_help = "`nethical policy list` shows how often the two agree. So does \
        nethical_shadow_verdicts_total in the metrics.\n\n\
        Examples:\n  nethical policy shadow 3fa9c1d2\n  nethical policy shadow off")]
    Shadow(bundles::ShadowArgs),
    /// Replay recorded decisions, and list the verdicts that a candidate bundle would change.
    #[command(after_help = replay::HELP)]
    Replay(replay::ReplayArgs),
    /// Explain a recorded decision: which rules decided, and what they read in the action.
    #[command(after_help = "Shows values as they are stored: what the tenant's storage redaction cut is not \
        there.\n\nExamples:\n  nethical policy explain 12.1.4\n  nethical policy explain 12.1.4 -o json")]
    Explain(explain::ExplainArgs),
    /// Remove a stored bundle that is not in use as active, previous, canary or shadow bundle.
    #[command(after_help = "Example:\n  nethical policy remove 3fa9c1d2")]
    Remove(bundles::DigestArgs),
    /// Show the active bundle and the canary, or a stored bundle.
    #[command(
        after_help = "Examples:\n  nethical policy show > current.cedar\n  nethical policy show 3fa9c1d2 -o json"
    )]
    Show(bundles::ShowArgs),
    /// Make the types of tools' arguments known to policies.
    #[command(subcommand)]
    Tool(tool::ToolCommand),
    /// Run the detectors on a text and show their findings. Needs no cluster.
    Detect(detect::DetectArgs),
}

/// Reads a bundle's file, up to the size limit of bundles.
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
