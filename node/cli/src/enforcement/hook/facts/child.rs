//! The child process that collects local facts, and the hook's side of it.
//!
//! The child is this binary, started with an internal argument. It [confines](nethical_platform::confine)
//! itself before it reads its request from standard input, and exits without output if it cannot.
//! It prints lines of JSON, the slowest last, so that a timeout loses only the later ones.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use nethical_analysis::local::LocalFactQueries;
use nethical_os::sandbox::limit_resources;

use super::super::event::Event;
use super::super::sandbox;
use super::losses::Inspector;
use super::paths::KnownDirectories;
use super::session::SessionStore;
use super::{links, scripts};

/// The internal argument that starts this binary as the child. It is not part of the public command line.
const CHILD_ARGUMENT: &str = "--internal-collect-facts";
/// Limit on the CPU time of the child, and of each Git process, in seconds.
const CPU_S_MAX: u64 = 10;
/// Limit on the memory of the child, and of each Git process, in bytes. The stacks of Git's threads count too.
const MEMORY_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// The input of the child.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    /// The agent's project directory, if it has one.
    pub workspace: Option<String>,
    pub store: SessionStore,
    pub job: Job,
}

/// What the child collects.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Job {
    /// Prints the session's new baseline.
    ScanBaseline,
    /// Prints the session's baseline, with the user's files in further work trees.
    ExtendBaseline { work_trees: Vec<PathBuf> },
    /// Prints the [`InitialFacts`], the scripts and the losses. If `sandbox_event` has the JSON text of an event,
    /// the child also determines whether Claude Code's sandbox confines that event's command.
    Inspect { local_fact_queries: LocalFactQueries, sandbox_event: Option<String> },
}

/// The facts that are collected before Git runs.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct InitialFacts {
    pub is_sandboxed: bool,
    pub links: BTreeMap<String, Option<Vec<String>>>,
}

/// Runs the child, and returns at most `bytes_max` bytes of what it printed within `timeout`. The output
/// is untrusted, and is truncated or empty if the child failed.
pub(super) async fn run(request: &Request, timeout: Duration, bytes_max: u64) -> Vec<u8> {
    let mut output = Vec::new();
    let Ok(mut child) = spawn() else { return output };
    let _ = tokio::time::timeout(timeout, exchange(&mut child, request, bytes_max, &mut output)).await;

    // This also ends a Git process that is blocked, for example on a named pipe. The child has not been
    // reaped yet, so its id still belongs to its process group.
    if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        let _ = kill_process_group(group, Signal::KILL);
    }
    output
}

fn spawn() -> io::Result<Child> {
    let mut command = Command::from(nethical_platform::confined_command()?);
    // Otherwise the allocator's first reservation would exceed the memory limit.
    command.arg(CHILD_ARGUMENT).env("MIMALLOC_ARENA_EAGER_COMMIT", "0").process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()
}

async fn exchange(child: &mut Child, request: &Request, bytes_max: u64, output: &mut Vec<u8>) -> io::Result<()> {
    let (Some(mut stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else { return Ok(()) };
    stdin.write_all(&serde_json::to_vec(request)?).await?;
    drop(stdin);

    let mut stdout = stdout.take(bytes_max);
    while stdout.read_buf(output).await? > 0 {}
    Ok(())
}

/// Returns `true` if a hook started this process to collect facts.
pub fn is_child() -> bool {
    std::env::args_os().nth(1).is_some_and(|argument| argument == CHILD_ARGUMENT)
}

/// Runs the child, and returns its exit code.
pub fn serve() -> ExitCode {
    let result = limit_resources(CPU_S_MAX, MEMORY_BYTES_MAX)
        .and_then(|()| nethical_platform::confine())
        .and_then(|()| handle_request(serde_json::from_reader(io::stdin().lock())?, &mut io::stdout().lock()));
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the request's job, and prints the lines that [`Job`] describes.
fn handle_request(Request { workspace, store, job }: Request, output: &mut impl Write) -> io::Result<()> {
    let directories = KnownDirectories::new(workspace.as_deref());
    let inspector = || Inspector::new(&directories, store.load(&directories));
    let (local_fact_queries, sandbox_event) = match job {
        Job::ScanBaseline => {
            return print_json_line(&inspector().scan_baseline(&store.work_trees(), store.idle_since_ns()), output);
        }
        Job::ExtendBaseline { work_trees } => {
            return print_json_line(&inspector().extend_baseline(&work_trees), output);
        }
        Job::Inspect { local_fact_queries, sandbox_event } => (local_fact_queries, sandbox_event),
    };

    let event = sandbox_event.and_then(|text| Event::parse(&text).ok());
    let is_sandboxed = event.is_some_and(|event| sandbox::settings_confine(&event));
    let links = links::resolve_all(&local_fact_queries.followed, &directories);
    print_json_line(&InitialFacts { is_sandboxed, links }, output)?;
    let find_losses = |queries: LocalFactQueries| inspector().losses(queries);
    let read_scripts = scripts::read_all(&local_fact_queries.scripts, workspace.as_deref(), &directories, find_losses);
    print_json_line(&read_scripts, output)?;
    if local_fact_queries.removals.is_empty() {
        return Ok(());
    }
    print_json_line(&inspector().losses(local_fact_queries), output)
}

fn print_json_line(value: &impl Serialize, output: &mut impl Write) -> io::Result<()> {
    writeln!(output, "{}", serde_json::to_string(value)?)?;
    output.flush()
}
