//! Commands that are clients of a cluster. A change here does not compile the cluster again.

use std::str::FromStr;

use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};

use callers::{console, issuer, key, login};

use govern::{guard, hook};
use member::MemberCommand;
use output::Format;
use watch::status;

#[macro_use]
pub mod output;

pub mod agent;
pub mod approval;
pub mod audit;
pub mod backup;
pub mod callers;
pub mod channel;
pub mod cluster;
pub mod connect;
pub mod detect;
pub mod files;
pub mod govern;
pub mod hold;
pub mod limit;
pub mod load;
pub mod member;

pub mod policy;
pub mod price;
pub mod report;
pub mod revert;
pub mod rules;
mod serve;
pub mod settle;
pub mod stats;
pub mod submit;
pub mod tenant;
pub mod watch;
pub mod when;

/// All commands that need no node in this process.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Submit the actions in a file.
    Submit(submit::SubmitArgs),
    /// Check the hooks of coding agents and their nodes.
    #[command(after_help = hook::doctor::HELP)]
    Doctor,
    /// Run an MCP server behind a guard that asks before each tool call.
    Guard(guard::GuardArgs),
    /// Put load on a cluster and measure its latency.
    Load(load::LoadArgs),
    /// Show the health of nodes and partitions.
    Status(status::StatusArgs),
    /// Open the console in a browser.
    Console(console::ConsoleArgs),
    /// Show, quarantine and release agents.
    #[command(subcommand)]
    Agent(agent::AgentCommand),
    /// Stop tenants, sessions, regions or the cluster, and release them.
    #[command(subcommand)]
    Hold(hold::HoldCommand),
    /// List, approve and deny actions that policy escalated.
    #[command(subcommand)]
    Approval(approval::ApprovalCommand),
    /// Say who is told of approvals, holds, budgets and alarms.
    #[command(subcommand)]
    Channel(channel::ChannelCommand),
    /// Create, list and delete tenants, and set their quarantine rules.
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
    /// Create, list, renew and revoke credentials of callers.
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Manage rate limits, budgets and model prices.
    #[command(subcommand)]
    Limit(limit::LimitCommand),
    /// Test and activate policies; inspect tools and detectors.
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Count decisions and spending; show service levels and alarms.
    Stats(stats::StatsArgs),
    /// Query, verify and export the audit trail, and create reports.
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Manage homes, partitions and blocked networks; revert changes.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Log in and out, and manage identity providers.
    #[command(subcommand)]
    Auth(AuthCommand),
}

/// The commands of `nethical auth`.
#[allow(clippy::large_enum_variant, reason = "parsed once a process")]
#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Declare, list and remove identity providers whose tokens count as credentials.
    #[command(subcommand)]
    Issuer(issuer::IssuerCommand),
    /// Log in at the identity provider. All commands then use your token.
    Login(login::LoginArgs),
    /// Show who the caller is for the cluster, and what its credential grants.
    #[command(name = "whoami", after_help = "Example:\n  nethical auth whoami")]
    WhoAmI(connect::endpoint::EndpointArgs),
    /// Forget the token of `nethical auth login`, and give it back to its issuer.
    #[command(after_help = "Example:\n  nethical auth logout")]
    Logout(connect::endpoint::EndpointArgs),
}

impl Command {
    /// Runs the command to its end.
    ///
    /// This is not `async`: the code of a future is compiled in the crate that awaits it, and the
    /// node's crate is optimised at a higher cost.
    pub fn run(self, format: Format) -> anyhow::Result<()> {
        match self {
            Self::Submit(args) => block_on(submit::run(args, format)),
            Self::Doctor => block_on(hook::doctor::run(format)),
            Self::Guard(args) => guard::run(args),
            Self::Load(args) => {
                output::warn_if_unoptimised();
                block_on(load::run(args, format))
            }
            Self::Status(args) => block_on(status::run(args, format)),
            Self::Console(args) => block_on(console::run(args, format)),
            Self::Agent(command) => block_on(agent::run(command, format)),
            Self::Hold(command) => block_on(hold::run(command, format)),
            Self::Approval(command) => block_on(approval::run(command, format)),
            Self::Channel(command) => block_on(channel::run(command, format)),
            Self::Tenant(command) => block_on(tenant::run(command, format)),
            Self::Key(command) => block_on(key::run(command, format)),
            Self::Limit(command) => block_on(limit::run(command, format)),
            Self::Policy(command) => block_on(policy::run(command, format)),
            Self::Stats(args) => block_on(stats::run(args, format)),
            Self::Cluster(command) => block_on(cluster::run(command, format)),
            Self::Auth(AuthCommand::Issuer(command)) => block_on(issuer::run(command, format)),
            Self::Auth(AuthCommand::Login(args)) => block_on(login::login(args, format)),
            Self::Auth(AuthCommand::WhoAmI(args)) => block_on(issuer::whoami(args, format)),
            Self::Auth(AuthCommand::Logout(args)) => block_on(login::logout(args, format)),
            Self::Audit(command) => block_on(audit::run(command, format)),
        }
    }
}

/// Runs a command about a cluster's members, like [`Command::run`].
pub fn run_member(command: MemberCommand, format: Format) -> anyhow::Result<()> {
    block_on(member::run(command, format))
}

/// Runs a command's work on a runtime of its own.
pub fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(work)
}

/// Returns the parser of a flag that takes one of `values`, each written as `word` names it.
pub fn one_of<T: Copy + Send + Sync + 'static, const N: usize>(
    values: [T; N],
    word: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(values.map(word)).map(move |typed: String| {
        values.into_iter().find(|value| word(*value) == typed).expect("clap accepts only these words")
    })
}

/// Parses a decimal number with up to `places` digits on each side of the point, without a float.
/// Returns it in units of its last place: `0.5` with three places is 500.
fn fixed_point<T: FromStr>(text: &str, places: usize) -> Option<T> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_digits = |part: &str| (1..=places).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    format!("{whole}{fraction:0<places$}").parse().ok()
}
