//! One process of a run: starts it, disturbs it, and says what became of it.
//!
//! Only processes that this program has started get signals. A process id is used only while the
//! process has not been collected, so it cannot belong to another program.
#![allow(clippy::disallowed_methods, reason = "the outermost layer of a tool that starts processes")]

use std::fs::OpenOptions;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use tokio::process::{Child, Command};

/// Interval between two looks at a process.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A child process. Dropping it kills it.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    /// Starts a command. Appends its output to the log.
    pub fn start(mut command: Command, log: &Path) -> anyhow::Result<Self> {
        let open = || OpenOptions::new().create(true).append(true).open(log);
        let (out, errors) = (open(), open());
        let at = || format!("opening {}", log.display());
        command.stdin(Stdio::null()).stdout(out.with_context(at)?).stderr(errors.with_context(at)?);
        // With its own process group, Ctrl-C reaches only this program, which ends the others in
        // order.
        command.process_group(0).kill_on_drop(true);
        Ok(Self(command.spawn().context("starting a process")?))
    }

    /// Returns the id of the process until it has been collected.
    pub fn id(&self) -> Option<u32> {
        self.0.id()
    }

    fn pid(&self) -> anyhow::Result<Pid> {
        let id = self.0.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        id.context("the process has ended")
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        kill_process(self.pid()?, signal).context("sending a signal")
    }

    /// Lets all writes to files fail, or lets them succeed again.
    pub fn refuse_writes(&self, is_refused: bool) -> anyhow::Result<()> {
        // The process has inherited the limit of this one.
        let own = getrlimit(Resource::Fsize);
        let limit = if is_refused { Rlimit { current: Some(0), ..own } } else { own };
        prlimit(Some(self.pid()?), Resource::Fsize, limit).map(drop).context("limiting the sizes of files")
    }

    /// Waits for the end of the process. `None` if it still runs after this time.
    pub async fn end(&mut self, within: Duration) -> Option<ExitStatus> {
        tokio::time::timeout(within, self.0.wait()).await.ok()?.ok()
    }

    /// Returns true until the process has ended.
    pub fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }

    /// Waits until the system reports the process as stopped. Returns false if it does not.
    pub async fn is_frozen(&self, within: Duration) -> bool {
        let begun = Instant::now();
        while begun.elapsed() < within {
            if self.state() == Some('T') {
                return true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Returns the state letter of `/proc/PID/stat`.
    fn state(&self) -> Option<char> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.0.id()?)).ok()?;
        stat.rsplit_once(") ")?.1.chars().next()
    }

    /// Asks the process to stop, and kills it if it does not.
    pub async fn stop(mut self, within: Duration) {
        // An error means that it has already ended.
        let _ = self.signal(Signal::CONT);
        let _ = self.signal(Signal::TERM);
        if self.end(within).await.is_none() {
            let _ = self.0.kill().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    fn sleeper(directory: &Path) -> Process {
        let mut command = Command::new("sleep");
        command.arg("60");
        Process::start(command, &directory.join("log")).expect("it starts")
    }

    #[tokio::test]
    async fn a_frozen_process_is_seen_as_such_and_a_killed_one_too() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut process = sleeper(directory.path());
        assert!(!process.is_frozen(Duration::from_millis(50)).await);
        process.signal(Signal::STOP).expect("it runs");
        assert!(process.is_frozen(Duration::from_secs(10)).await);
        assert!(process.is_running());
        process.signal(Signal::KILL).expect("it runs");
        assert_eq!(process.end(Duration::from_secs(10)).await.and_then(|status| status.signal()), Some(9));
        assert!(process.signal(Signal::TERM).is_err(), "its id may belong to another process");
    }

    #[tokio::test]
    async fn writes_fail_while_they_are_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let (log, file) = (directory.path().join("log"), directory.path().join("file"));
        let script = "trap '' XFSZ; until [ -e go ]; do sleep 0.02; done; echo more 2>/dev/null >> file; exit $?";
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(directory.path());
        let mut process = Process::start(command, &log).expect("it starts");
        process.refuse_writes(true).expect("it runs");
        std::fs::write(directory.path().join("go"), "").expect("written");
        let status = process.end(Duration::from_secs(10)).await.expect("it ends");
        assert!(!status.success());
        assert_eq!(std::fs::read(&file).expect("made").len(), 0);
    }
}
