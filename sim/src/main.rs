//! The simulator's command-line interface.
//!
//! The simulator depends on the probes in production code. An optimised build includes them only
//! with the `probes` feature, which `just sim …` enables.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};

use nethical_sim::engine::runtimes::Runtime;
use nethical_sim::plan::{Net, Plan, SECONDS_MAX, SECONDS_MIN};

mod command;
#[cfg(not(test))]
mod entropy;

/// A run must not depend on memory addresses, so the allocator is chosen purely for speed.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Test the cluster in a deterministic simulation.
///
/// Time, network, disks and clocks are simulated, and a single seed determines the whole run.
#[derive(Parser)]
#[command(
    name = "nethical-sim",
    version,
    after_help = "Examples:
  nethical-sim run --seed 42                       run one seed and print the result
  nethical-sim run --seed 42 --html run.html       also write an HTML timeline
  nethical-sim fuzz --seeds 500 --jobs 2           run many seeds and print a replay command per failure
  nethical-sim shrink --seed 42                    reduce a failing run to the fewest faults
  nethical-sim scenarios                           run all named scenarios
  nethical-sim mutants                             check that every injected bug is detected"
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one seed or one named scenario.
    Run(RunArguments),
    /// Run many seeds and print a replay command for each failure.
    Fuzz(FuzzArguments),
    /// Run a plan from a file.
    Replay {
        /// Plan file written by `run --plan` or `shrink`.
        plan: PathBuf,
        #[command(flatten)]
        show: Show,
    },
    /// Reduce a failing plan to the fewest faults that still make it fail.
    Shrink {
        /// Plan file to shrink. If omitted, the plan is generated from the seed.
        plan: Option<PathBuf>,
        #[command(flatten)]
        run: RunArguments,
        /// File to write the reduced plan to.
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Stop after this many minutes and write the smallest failing plan found so far.
        #[arg(long, default_value_t = 10)]
        minutes: u64,
    },
    /// Check that each seed produces the same trace in two processes.
    ///
    /// If the trace digests differ, the first differing event is printed.
    VerifyDeterminism(FuzzArguments),
    /// Check that every injected bug is detected (mutation testing).
    ///
    /// A detection counts only if the same seed passes all checks without the bug.
    Mutants(MutantArguments),
    /// Count how many runs reach each coverage goal.
    Coverage(FuzzArguments),
    /// Run the named scenarios and check their expected results.
    Scenarios(command::scenarios::Arguments),
    /// Measure simulation speed on one thread under fixed conditions.
    Bench(command::bench::BenchArguments),
    /// Run the plan from standard input and print the result as JSON.
    #[command(hide = true)]
    One,
    /// Print the trace digest of each given seed, one per line.
    #[command(hide = true)]
    Digests {
        #[arg(long)]
        seconds: u64,
        #[arg(long, value_enum, default_value_t = Net::Message)]
        net: Net,
        #[arg(long, value_enum, default_value_t = Runtime::One)]
        runtime: Runtime,
        seeds: Vec<u64>,
    },
}

/// Options of the `mutants` command.
#[derive(Args, Clone)]
struct MutantArguments {
    /// Test only this injected bug.
    #[arg(long, value_name = "BUG")]
    bug: Option<String>,
    /// List all injected bugs and exit.
    #[arg(long)]
    list: bool,
    /// First seed to run.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Maximum number of seeds to try for each bug.
    #[arg(long, default_value_t = 300)]
    seeds: u64,
    /// Number of runs to execute in parallel.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Length of each run, in simulated seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(SECONDS_MIN..=SECONDS_MAX))]
    seconds: u64,
    /// Output format.
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
}

/// Options of the commands that run a range of seeds (a campaign).
#[derive(Args, Clone)]
struct FuzzArguments {
    /// First seed to run. If omitted, a random seed is chosen and printed.
    #[arg(long)]
    from: Option<u64>,
    /// Number of consecutive seeds to run.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Number of runs to execute in parallel.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Stop after this many minutes, even if not all seeds have run.
    #[arg(long)]
    minutes: Option<u64>,
    /// Length of each run, in simulated seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(SECONDS_MIN..=SECONDS_MAX))]
    seconds: u64,
    /// Transport for calls between nodes.
    #[arg(long, value_enum, default_value_t = Net::Message)]
    net: Net,
    /// Whether all nodes share one Tokio runtime, or each node gets its own as a cross-check.
    #[arg(long, value_enum, default_value_t = Runtime::One)]
    runtime: Runtime,
    /// Output format.
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
}

impl FuzzArguments {
    fn plan(&self, seed: u64) -> Plan {
        let shape = nethical_sim::plan::swarm::Shape { net: self.net, runtime: self.runtime, ..Default::default() };
        nethical_sim::plan::swarm::draw_within(seed, self.seconds, &shape)
    }

    fn until(&self) -> Option<std::time::Instant> {
        self.minutes.map(|minutes| command::fuzz::now() + std::time::Duration::from_secs(minutes * 60))
    }
}

/// Options that select a single run.
#[derive(Args, Clone)]
struct RunArguments {
    /// Seed that determines the whole run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Length of the run, in simulated seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(SECONDS_MIN..=SECONDS_MAX))]
    seconds: u64,
    /// Transport for calls between nodes.
    #[arg(long, value_enum, default_value_t = Net::Message)]
    net: Net,
    /// Whether all nodes share one Tokio runtime, or each node gets its own as a cross-check.
    #[arg(long, value_enum, default_value_t = Runtime::One)]
    runtime: Runtime,
    /// Injected bug to enable. Use `mutants --list` to see the available bugs.
    #[arg(long, value_name = "BUG")]
    planted: Option<String>,
    /// Run this scenario instead of a plan generated from the seed. Use `scenarios --list` to see
    /// the available scenarios.
    #[arg(long, value_name = "NAME", conflicts_with = "seconds")]
    scenario: Option<String>,
    #[command(flatten)]
    show: Show,
}

/// Options that control the output of a run.
#[derive(Args, Clone)]
struct Show {
    /// Write the trace to this file, with one JSON event per line.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write a timeline of the run to this HTML file.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the plan to this file.
    #[arg(long = "plan", id = "plan-file", value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Output format.
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// Print the nodes' logs to standard error, with simulated timestamps. The value is a filter
    /// such as `warn` or `info,nethical_raft=debug`.
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
}

/// Output format.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Human-readable text.
    Text,
    /// Machine-readable JSON.
    Json,
}

impl RunArguments {
    fn plan(&self) -> anyhow::Result<Plan> {
        let shape = nethical_sim::plan::swarm::Shape { net: self.net, runtime: self.runtime, ..Default::default() };
        let plan = match &self.scenario {
            Some(name) => {
                Plan { net: self.net, runtime: self.runtime, ..command::scenarios::find(name)?.plan(self.seed) }
            }
            None => nethical_sim::plan::swarm::draw_within(self.seed, self.seconds, &shape),
        };
        Ok(Plan { planted: self.planted.clone(), ..plan })
    }
}

fn main() -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        nethical_protocol::probe::ENABLED,
        "this simulator was built without probes; rebuild it with `--features probes`"
    );
    // Disable transparent huge pages. The kernel would zero each huge page in full, which takes a
    // third of the time of a short run.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    match Arguments::parse().command {
        Command::Run(arguments) => command::run::run(&arguments.plan()?, &arguments.show),
        Command::Fuzz(arguments) => command::fuzz::fuzz(&arguments),
        Command::One => command::run::one(),
        Command::Replay { plan, show } => command::run::run(&Plan::read(&plan)?, &show),
        Command::Shrink { plan, run, out, minutes } => {
            let plan = plan.map_or_else(|| run.plan(), |path| Plan::read(&path))?;
            command::shrink::run(&plan, out, std::time::Duration::from_secs(minutes * 60))
        }
        Command::VerifyDeterminism(arguments) => command::verify::verify(&arguments),
        Command::Mutants(arguments) => command::mutants::mutants(&arguments),
        Command::Coverage(arguments) => command::coverage::coverage(&arguments),
        Command::Digests { seconds, net, runtime, seeds } => command::run::digests(seconds, net, runtime, &seeds),
        Command::Scenarios(arguments) => command::scenarios::scenarios(&arguments),
        Command::Bench(arguments) => command::bench::bench(&arguments),
    }
}
