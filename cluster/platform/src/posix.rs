//! The implementation for macOS. The functions are documented in `linux.rs` and `seccomp.rs`.

use std::fs::File;
use std::io;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, getpid, kill_process};

use crate::ProcessStatus;

/// Interval at which a process checks whether its parent has exited.
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The sandbox profile of a confined process. Besides `PROGRAM`, it may run only an installed Git.
/// `/usr/bin/git` finds the Git of the developer tools with the help of other programs.
const PROFILE: &str = r#"(version 1)
(deny default)
(allow file-read* sysctl-read process-fork)
(allow file-write-data (literal "/dev/null"))
(allow mach-lookup (global-name "com.apple.system.opendirectoryd.libinfo"))
(allow process-exec (literal (param "PROGRAM"))
  (regex #"^/(usr|opt|Library/Developer|Applications)/.*/(git|xcrun|xcodebuild)$"))"#;

pub fn evict_from_cache(_: &File) -> io::Result<()> {
    Ok(())
}

pub fn open_direct(_: &Path, _block_bytes: u32) -> io::Result<Option<File>> {
    Ok(None)
}

pub fn prefetch(_: &File) {}

pub fn socket_path(directory: &Path, name: &str) -> io::Result<(File, PathBuf)> {
    Ok((File::open(directory)?, directory.join(name)))
}

pub fn is_on_root_mount(_: &Path) -> bool {
    false
}

pub fn disable_huge_pages() {}

pub fn lower_thread_priority(_steps: i32) {}

pub fn protect_memory() -> io::Result<()> {
    Ok(())
}

pub const ENFORCES_DATA_LIMIT: bool = false;

pub fn terminate_with_parent() -> io::Result<()> {
    // An orphan is adopted by another process, so the id of its parent changes.
    let parent = parent_id();
    let watch = move || {
        while parent_id() == parent {
            std::thread::sleep(PARENT_POLL_INTERVAL);
        }
        let _ = kill_process(getpid(), Signal::TERM);
    };
    std::thread::Builder::new().name("parent".to_owned()).spawn(watch).map(drop)
}

pub fn set_limit_of(_: Pid, _: Resource, _: Rlimit) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux can change the limits of another process"))
}

pub fn executable_of(_pid: u32) -> Option<PathBuf> {
    None
}

pub fn own_executable() -> io::Result<PathBuf> {
    std::env::current_exe()
}

pub fn confined_command() -> io::Result<Command> {
    let program = own_executable()?.canonicalize()?;
    let mut command = Command::new("/usr/bin/sandbox-exec");
    command.args(["-p", PROFILE, "-D", &format!("PROGRAM={}", program.display())]).arg(program);
    Ok(command)
}

pub fn confine() -> io::Result<()> {
    Ok(())
}

pub fn status_of(pid: u32) -> Option<ProcessStatus> {
    let line = ps(pid, &["state=", "ppid=", "ucomm="])?;
    let (state, rest) = line.split_once(' ')?;
    let (parent, name) = rest.trim_start().split_once(' ')?;
    Some(ProcessStatus { name: name.trim().to_owned(), state: state.chars().next()?, parent: parent.parse().ok()? })
}

pub fn command_line(pid: u32) -> Option<String> {
    ps(pid, &["args="])
}

pub fn variables_of(_pid: u32) -> Vec<String> {
    Vec::new()
}

/// Returns the given columns of `ps` for one process.
fn ps(pid: u32, columns: &[&str]) -> Option<String> {
    let mut command = Command::new("/bin/ps");
    command.args(["-ww", "-p", &pid.to_string()]).args(columns.iter().flat_map(|column| ["-o", column]));
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub fn cpu_model() -> Option<String> {
    None
}

pub fn describe_process_metrics() {}

pub fn collect_process_metrics() {}
