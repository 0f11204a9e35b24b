//! Starts, signals and reaps child processes.
//!
//! A [`Process`] signals only its own child, and only until that child has been reaped. The kernel
//! does not reuse a process id before then, so a signal cannot reach an unrelated process.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

/// How often an asynchronous wait checks whether the process has exited. [`Process`] polls instead
/// of relying on Tokio's process support, so that synchronous tests can use it without a runtime.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of bytes that [`log_tail`] reads.
const LOG_TAIL_BYTES: u64 = 2_000;

/// A child process. Dropping it kills the process and blocks until it has exited.
#[derive(Debug)]
pub struct Process {
    child: Child,
    is_reaped: bool,
}

impl Process {
    /// Starts a command.
    ///
    /// By default, the child stays in the parent's process group. It therefore also receives
    /// Ctrl-C, and the signal that a test runner sends to a test that has timed out.
    pub fn spawn(command: &mut Command) -> anyhow::Result<Self> {
        let child = command.spawn().with_context(|| format!("starting {}", command.get_program().display()))?;
        Ok(Self { child, is_reaped: false })
    }

    /// Starts a command in its own process group, and appends its output to the file `log`.
    ///
    /// Ctrl-C then reaches only the parent, which can shut its children down gracefully. Pass
    /// `--die-with-parent` to a node, so that it also exits if the parent is killed.
    pub fn spawn_in_background(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        let context = || format!("opening {}", log.display());
        let stdout = OpenOptions::new().create(true).append(true).open(log).with_context(context)?;
        let stderr = stdout.try_clone().with_context(context)?;

        Self::spawn(command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).process_group(0))
    }

    /// Returns the process id for display. The id may have been reused if the process has exited,
    /// so use [`Process::pid`] for system calls.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the process id for a system call. Fails once the process has been reaped, because the
    /// id may have been reused.
    pub fn pid(&self) -> anyhow::Result<Pid> {
        ensure!(!self.is_reaped, "process {} has already exited", self.id());
        Ok(Pid::from_child(&self.child))
    }

    /// Sends a signal. Fails once the process has been reaped.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        kill_process(self.pid()?, signal).with_context(|| format!("signalling process {}", self.id()))
    }

    /// Requests a graceful shutdown with SIGTERM. Does nothing if the process has already exited.
    pub fn terminate(&self) {
        // A process that was suspended with SIGSTOP must resume before it can handle SIGTERM.
        let _ = self.signal(Signal::CONT);
        let _ = self.signal(Signal::TERM);
    }

    /// Returns the exit status if the process has exited. Does not block.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = self.child.try_wait()?;
        self.is_reaped = status.is_some();
        Ok(status)
    }

    /// Returns `true` if the process has not exited yet.
    pub fn is_running(&mut self) -> bool {
        matches!(self.try_wait(), Ok(None))
    }

    /// Blocks the thread until the process has exited.
    pub fn wait_blocking(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait()?;
        self.is_reaped = true;
        Ok(status)
    }

    /// Waits for the process to exit. Returns `None` if it is still running after `timeout`.
    pub async fn wait_timeout(&mut self, timeout: Duration) -> Option<ExitStatus> {
        tokio::time::timeout(timeout, self.wait()).await.ok()?.ok()
    }

    /// Waits up to `timeout` for the process to exit, and then kills it. Returns `true` if it had
    /// to be killed.
    pub async fn wait_or_kill(mut self, timeout: Duration) -> anyhow::Result<bool> {
        if self.wait_timeout(timeout).await.is_some() {
            return Ok(false);
        }
        self.kill().await?;
        Ok(true)
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub async fn kill(mut self) -> anyhow::Result<()> {
        let id = self.id();
        self.child.kill().with_context(|| format!("killing process {id}"))?;
        self.wait().await.with_context(|| format!("waiting for process {id}"))?;
        Ok(())
    }

    async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls do nothing if the child has already been reaped.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Prevents a command from inheriting `NETHICAL_*` environment variables, which would override a
/// node's configuration file or point a client at another cluster. Call this before setting any
/// `NETHICAL_*` variable on the command.
pub fn clear_inherited_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("NETHICAL_") {
            command.env_remove(name);
        }
    }
}

/// Returns the end of a log file, for use in an error message.
pub fn log_tail(log: &Path) -> String {
    let read = || -> io::Result<String> {
        let mut file = File::open(log)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;

        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    read().unwrap_or_else(|error| format!("(cannot read {}: {error})", log.display()))
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;
    use rustix::process::test_kill_process;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn shell(script: &str, log: &Path) -> Process {
        Process::spawn_in_background(Command::new("sh").args(["-c", script]), log).expect("the shell starts")
    }

    #[tokio::test]
    async fn an_exited_process_has_a_status_and_a_log_and_cannot_be_signalled() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let log = dir.path().join("log");
        let mut process = shell("echo it broke >&2; exit 7", &log);

        let status = process.wait_timeout(TIMEOUT).await.expect("the process exits");

        assert_eq!(status.code(), Some(7));
        assert!(!process.is_running());
        assert!(log_tail(&log).contains("it broke"));
        assert!(process.signal(Signal::TERM).is_err(), "the id may have been reused");
    }

    #[tokio::test]
    async fn a_process_is_killed_only_if_it_ignores_sigterm() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let log = dir.path().join("log");
        let graceful = shell("trap 'echo bye; exit 0' TERM; echo up; while :; do sleep 0.02; done", &log);
        let ignoring = shell("trap '' TERM; echo up; while :; do sleep 0.02; done", &log);
        while log_tail(&log).matches("up").count() < 2 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        graceful.terminate();
        assert!(!graceful.wait_or_kill(TIMEOUT).await.expect("the process exits"));
        assert!(log_tail(&log).contains("bye"));

        let pid = ignoring.pid().expect("the process runs");
        ignoring.terminate();
        assert!(ignoring.wait_or_kill(Duration::ZERO).await.expect("the process is killed"));
        assert_eq!(test_kill_process(pid), Err(Errno::SRCH));
    }

    #[test]
    fn dropping_a_process_kills_and_reaps_it_without_a_runtime() {
        let process = Process::spawn(Command::new("sleep").arg("600")).expect("sleep starts");
        let pid = process.pid().expect("the process runs");
        assert_eq!(test_kill_process(pid), Ok(()));

        drop(process);

        assert_eq!(test_kill_process(pid), Err(Errno::SRCH));
    }
}
