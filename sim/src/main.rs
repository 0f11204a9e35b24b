//! The simulator's command line.
//!
//! It needs the probes of the production code, which an optimised build has only with the feature
//! `probes`. `just sim …` enables it.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};

use nethical_sim::engine::runtimes::Runtime;
use nethical_sim::plan::{Net, Plan, SECONDS_MAX, SECONDS_MIN};

mod command;
#[cfg(not(test))]
mod entropy;

/// Memory addresses must not influence a run, so the allocator can be chosen for speed.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run the cluster's code in a simulated world: time, network, disks and clocks, all from one seed.
#[derive(Parser)]
#[command(
    name = "nethical-sim",
    version,
    after_help = "Examples:
  nethical-sim run --seed 42                       one run, its verdict
  nethical-sim run --seed 42 --html run.html       the same, to look at
  nethical-sim fuzz --seeds 500 --jobs 2           many seeds; every failure with its replay command
  nethical-sim shrink --seed 42                    the fewest faults that still fail
  nethical-sim scenarios                           everything that has a name
  nethical-sim mutants                             prove that planted bugs are found"
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one seed, or one named scenario.
    Run(RunArguments),
    /// Run many seeds. Print one line for each failure, with the command that replays it.
    Fuzz(FuzzArguments),
    /// Run a plan from a file.
    Replay {
        /// Plan file that `run --plan` or `shrink` wrote.
        plan: PathBuf,
        #[command(flatten)]
        show: Show,
    },
    /// Find the fewest faults with which a failing run still fails, and write them as a plan.
    Shrink {
        /// Plan file; without one, the plan is drawn from the seed.
        plan: Option<PathBuf>,
        #[command(flatten)]
        run: RunArguments,
        /// File for the smaller plan.
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Stop after this many minutes, with the best result so far.
        #[arg(long, default_value_t = 10)]
        minutes: u64,
    },
    /// Run each seed in two processes, and compare the digests. Print the first event that differs.
    VerifyDeterminism(FuzzArguments),
    /// Verify that the checks find every planted bug, and find nothing in the same seeds without
    /// it.
    Mutants(MutantArguments),
    /// Count the runs that reach each goal that must be reached sometimes.
    Coverage(FuzzArguments),
    /// Run the named scenarios, and compare each with its expected result.
    Scenarios(command::scenarios::Arguments),
    /// Measure the speed of runs, on one thread and under fixed conditions.
    Bench(command::bench::BenchArguments),
    /// Run the plan on the standard input, and write its result as JSON.
    #[command(hide = true)]
    One,
    /// Print the digests of some seeds, one a line.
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

/// The options of `mutants`.
#[derive(Args, Clone)]
struct MutantArguments {
    /// Look only for this planted bug.
    #[arg(long, value_name = "BUG")]
    bug: Option<String>,
    /// List all planted bugs and exit.
    #[arg(long)]
    list: bool,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Number of seeds in which each bug must be found.
    #[arg(long, default_value_t = 300)]
    seeds: u64,
    /// Number of runs at the same time.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Simulated seconds of each run.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(SECONDS_MIN..=SECONDS_MAX))]
    seconds: u64,
    /// Format of the output.
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
}

/// The options of campaigns.
#[derive(Args, Clone)]
struct FuzzArguments {
    /// First seed. If omitted, a new one is drawn and printed.
    #[arg(long)]
    from: Option<u64>,
    /// Number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Number of runs at the same time.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Stop after this many minutes, even if seeds are left.
    #[arg(long)]
    minutes: Option<u64>,
    /// Simulated seconds of each run.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(SECONDS_MIN..=SECONDS_MAX))]
    seconds: u64,
    /// Transport of calls between nodes.
    #[arg(long, value_enum, default_value_t = Net::Message)]
    net: Net,
    /// Runtimes of the nodes: one for all, or one for each incarnation of a node as a second
    /// opinion.
    #[arg(long, value_enum, default_value_t = Runtime::One)]
    runtime: Runtime,
    /// Format of the output.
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

/// The options that select a run.
#[derive(Args, Clone)]
struct RunArguments {
    /// Seed of the run, from which everything follows.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Simulated seconds of the run.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(SECONDS_MIN..=SECONDS_MAX))]
    seconds: u64,
    /// Transport of calls between nodes.
    #[arg(long, value_enum, default_value_t = Net::Message)]
    net: Net,
    /// Runtimes of the nodes: one for all, or one for each incarnation of a node as a second
    /// opinion.
    #[arg(long, value_enum, default_value_t = Runtime::One)]
    runtime: Runtime,
    /// Planted bug to activate; `mutants --list` names them.
    #[arg(long, value_name = "BUG")]
    planted: Option<String>,
    /// Named scenario to run instead of the seed's own plan; `scenarios --list` names them.
    #[arg(long, value_name = "NAME", conflicts_with = "seconds")]
    scenario: Option<String>,
    #[command(flatten)]
    show: Show,
}

/// The outputs of a run.
#[derive(Args, Clone)]
struct Show {
    /// Write the trace to this file, as one JSON event a line.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write a timeline of the run to this HTML file.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the plan to this file.
    #[arg(long = "plan", id = "plan-file", value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Format of the output.
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// Print the nodes' logs to standard error with simulated times. Takes a filter: `warn`,
    /// `info,nethical_raft=debug` …
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
}

/// The format of the output.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    /// For people.
    Text,
    /// For programs.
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
        "this simulator has no probes; build it with `--features probes`"
    );
    // Disable huge pages. The kernel would clear each one completely, which takes a third of a
    // short run's time.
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
        Command::Digests { seconds, net, runtime, seeds } => command::run::digests(seconds, (net, runtime), &seeds),
        Command::Scenarios(arguments) => command::scenarios::scenarios(&arguments),
        Command::Bench(arguments) => command::bench::bench(&arguments),
    }
}
