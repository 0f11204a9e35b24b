//! Starts the laptop node of a user installation when a hook or a command needs it, for example
//! after a reboot or a crash. The node then keeps running. It needs no service manager.
//!
//! These files in the node's directory coordinate concurrent clients:
//!
//! | File | Meaning |
//! |---|---|
//! | `pid` | Holds the node's process id. It is locked (`flock`) for as long as the node runs. |
//! | `starting` | Exists from the latest start until a client has seen the node become ready. |
//! | `log`, `log.old` | The output of the latest start, and of the one before it. |
//!
//! The client that gets the lock starts the node, and passes it the locked file as standard input.
//! The lock is therefore held without a gap, and the kernel releases it when the node exits.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use nethical_audit::keys::Keyring;

use crate::connect::certificates::load_certificates;
use crate::connect::layout::Layout;
use crate::connect::listener::{self, Probe};

/// Path of the node's configuration file, relative to the laptop node's directory.
pub const NODE_CONFIG_FILE: &str = "node-1/config.toml";
/// The environment variable and value that limit the node's thread count, so that it uses few
/// resources on a machine with many cores.
pub const THREADS_ENV: (&str, &str) = ("TOKIO_WORKER_THREADS", "2");
/// How long a node may take to become ready.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum interval between the starts of a node that exits before it is ready.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node may take to shut down before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a killed node may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// If a node fails to start with less free space than this, the disk is reported as the cause.
const FREE_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// Runs its arguments in the background and prints their process id. The shell exits at once, so the
/// node is not a descendant of a coding agent, which may kill its process tree (a double fork).
const DETACH_SCRIPT: &str = r#"exec 3<&0; "$0" "$@" <&3 3<&- >&2 & echo $!"#;
/// The advice for a failure that has no more specific one.
pub const REPAIR_ADVICE: &str = "To repair the installation, run `nethical hook install` in a terminal.";

/// The reason why the node is not available.
#[derive(Debug, thiserror::Error)]
#[error("{message}. {}", .advice.as_deref().unwrap_or(REPAIR_ADVICE))]
pub struct StartError {
    /// What failed, in the node's own words if it has exited.
    pub message: String,
    /// The next step as a sentence, or `None` if the installation needs to be repaired.
    pub advice: Option<String>,
}

/// The absolute paths that are needed to start a node. The profile stores them, because a hook must
/// not derive them from its environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnDemandNode {
    binary: PathBuf,
    directory: PathBuf,
    profile: PathBuf,
}

/// Returns the arguments with which the binary runs the laptop node in `directory`.
pub fn node_arguments(directory: &Path, profile: &Path) -> [String; 5] {
    let to_text = |path: &Path| path.to_string_lossy().into_owned();
    [
        "node".into(),
        "--config".into(),
        to_text(&directory.join(NODE_CONFIG_FILE)),
        "--watch-hooks".into(),
        to_text(profile),
    ]
}

/// Fails if an incompatible build created the laptop node in `directory`, which the installer cannot repair.
pub fn check_node_format(directory: &Path, is_system: bool) -> Result<(), StartError> {
    let Ok(keyring) = fs::read(directory.join(NODE_CONFIG_FILE).with_file_name("keyring")) else { return Ok(()) };
    let Err(error) = Keyring::check_version(&keyring) else { return Ok(()) };

    let (sudo, system) = if is_system { ("sudo ", " --system") } else { ("", "") };
    let message =
        format!("an incompatible build of Nethical created the local node in {} ({error})", directory.display());
    let advice = format!(
        "Keep using that build, or run `{sudo}nethical hook uninstall{system} --purge` and then `{sudo}nethical hook \
         install{system}` in a terminal. That deletes the node's audit trail and policies, so copy the directory first \
         if you need them."
    );
    Err(StartError { message, advice: Some(advice) })
}

impl OnDemandNode {
    /// Returns the node of a user installation.
    pub fn from_layout(layout: &Layout) -> Self {
        Self { binary: layout.binary.clone(), directory: layout.node.clone(), profile: layout.profile.clone() }
    }

    /// Starts the node unless a program listens at `endpoint`, and blocks for up to `timeout` until
    /// a starting node is ready. A node that listens but does not become ready counts as running,
    /// so that the caller's request gets the node's own error. `ca` is the node's CA certificate in
    /// PEM format.
    ///
    /// # Errors
    /// Fails if the node exits before it is ready, or does not listen in time. After such an exit,
    /// calls return the same error without starting the node until [`RETRY_INTERVAL`] has passed.
    pub fn ensure_running(&self, endpoint: &str, ca: &str, timeout: Duration) -> Result<(), StartError> {
        let deadline = Instant::now() + timeout;
        let mut has_started = false;
        loop {
            let is_listening = listener::is_listening(endpoint);
            // Only a node that has just been started is worth the cost of a readiness check.
            if is_listening && !self.started_within(START_TIMEOUT) {
                return Ok(());
            }
            if is_listening {
                match listener::probe(endpoint, &load_certificates(ca).unwrap_or_default()) {
                    Probe::Ready => {
                        // Another client may have removed the file already.
                        let _ = fs::remove_file(self.marker_path());
                        return Ok(());
                    }
                    Probe::Unverified => {
                        return Err(StartError { message: listener::UNVERIFIED.to_owned(), advice: None });
                    }
                    Probe::NotReady => {}
                }
            }

            // The lock is free only if no node is running.
            if let Some(lock) = self.try_lock().map_err(|error| self.start_io_error(&error))? {
                if has_started || self.started_within(RETRY_INTERVAL) {
                    return Err(self.exit_reason());
                }
                // `nethical hook uninstall` deletes the profile before it stops the node.
                if !self.profile.exists() {
                    return Err(StartError { message: "the hooks have been uninstalled".to_owned(), advice: None });
                }
                self.start(lock)?;
                has_started = true;
            }

            if Instant::now() >= deadline {
                return if is_listening { Ok(()) } else { Err(self.not_listening_error(endpoint)) };
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Starts the node without waiting for it. `lock` is the result of [`OnDemandNode::stop`].
    ///
    /// The node inherits no environment variable, open file, working directory or terminal from this
    /// process. A sandbox that keeps this process from writing to the node's directory also keeps it
    /// from starting the node.
    ///
    /// # Errors
    /// Fails if the node's directory cannot be written, or if no process can be created.
    pub fn start(&self, lock: File) -> Result<(), StartError> {
        self.spawn(lock).map_err(|error| self.start_io_error(&error))
    }

    /// Starts the node as a detached process that inherits `lock`, and writes its id to that file.
    fn spawn(&self, mut lock: File) -> io::Result<()> {
        File::create(self.marker_path())?.set_modified(std::time::SystemTime::now())?;
        if self.log_path().exists() {
            fs::rename(self.log_path(), self.directory.join("log.old"))?;
        }
        let log = OpenOptions::new().create(true).append(true).mode(0o600).open(self.log_path())?;

        // A coding agent would wait forever for a pipe that the node keeps open.
        close_fds::set_fds_cloexec_threadsafe(3, &[]);
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", DETACH_SCRIPT])
            .arg(&self.binary)
            .args(node_arguments(&self.directory, &self.profile))
            .arg("--detach");
        shell.env_clear().env(THREADS_ENV.0, THREADS_ENV.1).current_dir(&self.directory);
        let output = shell.stdin(lock.try_clone()?).stderr(log).output()?;

        // Overwriting the old id, instead of truncating the file first, needs no space on a full disk.
        let pid = output.stdout.trim_ascii();
        lock.write_all(pid)?;
        lock.set_len(pid.len() as u64)
    }

    /// Stops the node, and blocks until it has exited. No client can start it until the returned lock
    /// is dropped.
    ///
    /// # Errors
    /// Fails if the node's directory does not exist, or if the node does not exit.
    pub fn stop(&self) -> anyhow::Result<File> {
        let started = Instant::now();
        let mut last_signal = None;
        loop {
            if let Some(lock) =
                self.try_lock().with_context(|| format!("stopping the node in {}", self.directory.display()))?
            {
                return Ok(lock);
            }
            ensure!(
                started.elapsed() < STOP_TIMEOUT + KILL_TIMEOUT,
                "the node did not stop; see {}",
                self.log_path().display()
            );

            // Send each signal to each process only once. The id changes if a client has started
            // the node again since the last attempt.
            let signal = if started.elapsed() < STOP_TIMEOUT { Signal::TERM } else { Signal::KILL };
            if let Some(pid) = self.pid().and_then(Pid::from_raw)
                && last_signal.replace((pid, signal)) != Some((pid, signal))
            {
                let _ = kill_process(pid, signal);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the id of the node's process, if it is running. Process ids are reused, so the process
    /// must also have a path inside the node's directory as an argument.
    pub fn pid(&self) -> Option<i32> {
        let pid = fs::read_to_string(self.directory.join("pid")).ok()?.trim().parse::<i32>().ok()?;
        nethical_platform::runs_from(u32::try_from(pid).ok()?, &self.directory).then_some(pid)
    }

    /// Returns the path of the log of the latest start.
    pub fn log_path(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// Returns the reason why the node has exited, or `None` if it is running.
    pub fn exit_error_if_stopped(&self) -> Option<StartError> {
        self.try_lock().ok()?.map(|_| self.exit_reason())
    }

    /// Returns the locked `pid` file, or `None` if the node or another client holds the lock.
    fn try_lock(&self) -> io::Result<Option<File>> {
        let mut options = OpenOptions::new();
        let file = options.create(true).truncate(false).read(true).write(true).open(self.directory.join("pid"))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn marker_path(&self) -> PathBuf {
        self.directory.join("starting")
    }

    /// Returns `true` if the node was started less than `period` ago, and has not been ready since.
    fn started_within(&self, period: Duration) -> bool {
        let started = fs::metadata(self.marker_path()).and_then(|marker| marker.modified());
        // The start is in the future if the clock has been set back.
        started.is_ok_and(|started| started.elapsed().unwrap_or_else(|ahead| ahead.duration()) < period)
    }

    /// Explains why the node has exited, using the first error in its log, or else the last line.
    fn exit_reason(&self) -> StartError {
        if let Err(error) = check_node_format(&self.directory, false) {
            return error;
        }
        let log = fs::read_to_string(self.log_path()).unwrap_or_default();
        let error = log.lines().find_map(|line| line.strip_prefix("error: "));
        let reason = error.or_else(|| log.lines().next_back()).unwrap_or("its log is empty");
        self.start_error(format!("the local node exited: {reason}; see {}", self.log_path().display()))
    }

    fn start_io_error(&self, error: &io::Error) -> StartError {
        self.start_error(format!("cannot start the local node in {}: {error}", self.directory.display()))
    }

    /// Adds advice if the disk is full. The node may have been unable to log that.
    fn start_error(&self, message: String) -> StartError {
        let disk = rustix::fs::statvfs(&self.directory);
        let is_full = disk.is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN);
        let advice = is_full.then(|| format!("Free space on the disk of {}, and retry.", self.directory.display()));
        StartError { message, advice }
    }

    fn not_listening_error(&self, endpoint: &str) -> StartError {
        if self.started_within(START_TIMEOUT) {
            let advice = Some("Retry in a few seconds.".to_owned());
            return StartError { message: "the local node is still starting".to_owned(), advice };
        }
        self.start_error(format!(
            "the local node is running but does not listen at {endpoint}; see {}",
            self.log_path().display()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An endpoint at which nothing listens.
    const CLOSED: &str = "https://127.0.0.1:1";

    /// Returns a node that counts its starts in the file `starts`, and then runs a shell script.
    fn scripted(directory: &Path, script: &str) -> OnDemandNode {
        // The shell reads its script from the file that the first argument, `node`, names.
        fs::write(directory.join("node"), format!("echo >>starts\n{script}")).expect("written");
        OnDemandNode { binary: "/bin/sh".into(), directory: directory.to_owned(), profile: directory.join("node") }
    }

    fn starts(node: &OnDemandNode) -> usize {
        fs::read_to_string(node.directory.join("starts")).unwrap_or_default().lines().count()
    }

    #[test]
    fn a_node_that_cannot_start_is_retried_only_after_a_pause_and_its_error_is_passed_on() {
        let directory = tempfile::tempdir().expect("a directory");
        let node = scripted(directory.path(), "echo starting; echo 'error: the keyring is corrupt' >&2");
        let fails = || node.ensure_running(CLOSED, "", START_TIMEOUT).expect_err("it exits").to_string();

        assert!(fails().contains("exited: the keyring is corrupt"));
        let set_start =
            |time| File::create(node.marker_path()).and_then(|marker| marker.set_modified(time)).expect("set");
        set_start(std::time::SystemTime::now());
        assert!(fails().contains("exited: the keyring is corrupt"));
        assert_eq!(starts(&node), 1);

        // A start time in the future, as after a clock correction, must not prolong the pause.
        set_start(std::time::SystemTime::now() + Duration::from_secs(7_200));
        fails();
        assert_eq!(starts(&node), 2);
    }

    #[test]
    fn concurrent_clients_start_one_node_that_inherits_no_environment() {
        let directory = tempfile::tempdir().expect("a directory");
        let node = scripted(directory.path(), "export -p >own; /bin/mv own seen; while :; do /bin/sleep 0.05; done");

        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| node.ensure_running(CLOSED, "", Duration::ZERO).is_err());
            }
        });
        let started = Instant::now();
        while !directory.path().join("seen").exists() && started.elapsed() < START_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
        let was_running = node.exit_error_if_stopped().is_none();
        node.stop().expect("it stops");

        assert!(was_running);
        assert_eq!(starts(&node), 1);
        let variables = fs::read_to_string(directory.path().join("seen")).expect("the script has run");
        assert!(variables.contains(THREADS_ENV.0) && !variables.contains("CARGO_MANIFEST_DIR"), "{variables}");
    }

    #[test]
    fn the_advice_for_the_node_of_an_incompatible_build_is_to_replace_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let node = scripted(directory.path(), "");
        fs::create_dir(directory.path().join("node-1")).expect("created");
        // The magic bytes, format version 6 and the checksum of both.
        fs::write(directory.path().join("node-1/keyring"), b"NTHLKEYS\x06\x00\xb0\xba\x3c\x73").expect("written");

        let error = node.ensure_running(CLOSED, "", START_TIMEOUT).expect_err("it exits").to_string();

        assert!(error.contains("incompatible build") && error.contains("`nethical hook uninstall --purge`"), "{error}");
    }

    #[test]
    fn an_uninstalled_node_is_not_started() {
        let directory = tempfile::tempdir().expect("a directory");
        let node = OnDemandNode { profile: directory.path().join("deleted"), ..scripted(directory.path(), "") };

        let error = node.ensure_running(CLOSED, "", START_TIMEOUT).expect_err("there is no profile");

        assert!(error.message.contains("uninstalled") && !node.marker_path().exists(), "{error}");
    }
}
