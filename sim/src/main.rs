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
    /// Run one simulation, from a random seed or a predefined scenario.
    Run(RunArguments),
    /// Run many random simulations, and show how to repeat each failure.
    Fuzz(FuzzArguments),
    /// Repeat a simulation from a plan file, which lists its faults.
    Replay {
        /// File that describes the simulation's machines, workload and faults, written by `run
        /// --plan` or `shrink`.
        plan: PathBuf,
        #[command(flatten)]
        show: OutputOptions,
    },
    /// Find the fewest faults that still make a simulation fail.
    Shrink {
        /// File that describes the failing simulation, written by `run --plan`. If omitted, the
        /// simulation is generated from --seed.
        plan: Option<PathBuf>,
        #[command(flatten)]
        run: RunArguments,
        /// Save the reduced simulation to this file, which `replay` can run.
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Stop after this many minutes, and keep the failing simulation with the fewest faults
        /// found so far.
        #[arg(long, default_value_t = 10)]
        minutes: u64,
    },
    /// Check that each seed produces the same events in two processes.
    ///
    /// If the two runs of a seed differ, the first differing event is printed.
    VerifyDeterminism(FuzzArguments),
    /// Check that the simulation detects deliberately injected bugs.
    ///
    /// A bug counts as detected only if a seed fails with the bug and passes without it. Bugs that
    /// random plans rarely trigger are tested with a scenario, which ignores --from, --seeds and
    /// --seconds.
    Mutants(MutantArguments),
    /// For each situation that tests must cover, count the runs that reach it.
    Coverage(FuzzArguments),
    /// Run the predefined tests (scenarios) and check their results.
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
    /// Test only the deliberately injected bug with this name. Use --list to see the names.
    #[arg(long, value_name = "BUG")]
    bug: Option<String>,
    /// List the bugs that the simulator can deliberately inject, and exit.
    #[arg(long)]
    list: bool,
    /// First random seed to try for each bug. Each seed determines one simulated run.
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
    /// First random seed to run. Each seed determines one simulated run. If omitted, a seed is
    /// chosen at random and printed.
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
    /// How simulated nodes send messages to each other.
    #[arg(long, value_enum, default_value_t = Net::Message)]
    net: Net,
    /// Whether all simulated nodes share one Tokio runtime, or each gets its own. Use per-node to
    /// check that a result does not depend on the shared runtime.
    #[arg(long, value_enum, default_value_t = Runtime::One)]
    runtime: Runtime,
    /// Output format.
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
}

impl FuzzArguments {
    fn plan(&self, seed: u64) -> Plan {
        let shape = nethical_sim::plan::swarm::Shape { net: self.net, runtime: self.runtime, ..Default::default() };
        nethical_sim::plan::swarm::generate_with_shape(seed, self.seconds, &shape)
    }

    fn deadline(&self) -> Option<std::time::Instant> {
        self.minutes.map(|minutes| command::fuzz::now() + std::time::Duration::from_secs(minutes * 60))
    }
}

/// Options that select a single run.
#[derive(Args, Clone)]
struct RunArguments {
    /// Random seed that determines the whole simulation, including its workload and faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Length of the run, in simulated seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(SECONDS_MIN..=SECONDS_MAX))]
    seconds: u64,
    /// How simulated nodes send messages to each other.
    #[arg(long, value_enum, default_value_t = Net::Message)]
    net: Net,
    /// Whether all simulated nodes share one Tokio runtime, or each gets its own. Use per-node to
    /// check that a result does not depend on the shared runtime.
    #[arg(long, value_enum, default_value_t = Runtime::One)]
    runtime: Runtime,
    /// Deliberately inject the bug with this name into the nodes. Use `mutants --list` to see the
    /// available bugs.
    #[arg(long, value_name = "BUG")]
    planted: Option<String>,
    /// Run this predefined test (scenario) instead of generating the workload and faults from the
    /// seed. Use `scenarios --list` to see the available scenarios.
    #[arg(long, value_name = "NAME", conflicts_with = "seconds")]
    scenario: Option<String>,
    #[command(flatten)]
    show: OutputOptions,
}

/// Options that control the output of a run.
#[derive(Args, Clone)]
struct OutputOptions {
    /// Write the events of the simulation to this file, as one JSON object per line.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write a timeline of the run to this HTML file.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the simulation's plan (its machines, workload and faults) to this file, for use with
    /// `replay` or `shrink`.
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
            None => nethical_sim::plan::swarm::generate_with_shape(self.seed, self.seconds, &shape),
        };
        Ok(Plan { planted: self.planted.clone(), ..plan })
    }
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    // A build of the whole workspace cannot enable the probes, because the node would get them too.
    anyhow::ensure!(
        nethical_protocol::probe::ENABLED,
        "this optimised simulator lacks the probes that it needs; build it again with `cargo build --release \
         --package nethical-sim --features probes`"
    );
    // Disable transparent huge pages. The kernel would zero each huge page in full, which takes a
    // third of the time of a short run.
    nethical_platform::disable_huge_pages();
    match arguments.command {
        Command::Run(arguments) => {
            let plan = arguments.plan()?;
            let replay = match &arguments.scenario {
                Some(name) => command::fuzz::scenario_replay_command(name, &plan),
                None => command::fuzz::replay_command(&plan),
            };
            command::run::run(&plan, &replay, &arguments.show)
        }
        Command::Fuzz(arguments) => command::fuzz::fuzz(&arguments),
        Command::One => command::run::run_from_stdin(),
        Command::Replay { plan, show } => {
            command::run::run(&Plan::read(&plan)?, &format!("nethical-sim replay {}", plan.display()), &show)
        }
        Command::Shrink { plan, run, out, minutes } => {
            let plan = plan.map_or_else(|| run.plan(), |path| Plan::read(&path))?;
            command::shrink::run(&plan, out, std::time::Duration::from_secs(minutes * 60))
        }
        Command::VerifyDeterminism(arguments) => command::verify::verify(&arguments),
        Command::Mutants(arguments) => command::mutants::mutants(&arguments),
        Command::Coverage(arguments) => command::coverage::coverage(&arguments),
        Command::Digests { seconds, net, runtime, seeds } => command::run::print_digests(seconds, net, runtime, &seeds),
        Command::Scenarios(arguments) => command::scenarios::scenarios(&arguments),
        Command::Bench(arguments) => command::bench::bench(&arguments),
    }
}
