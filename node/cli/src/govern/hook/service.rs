//! Runs the laptop node, the local node that `nethical hook install` sets up.
//!
//! A user's node runs as a user service under systemd or launchd, or as a detached process if
//! neither is available. The system installation's node runs as a systemd system service.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use itertools::Itertools;
use rustix::process::{Pid, Signal, getuid, kill_process};

use crate::connect::layout::{Layout, SYSTEM_NAME};
use crate::files::replace_durably;
use crate::output::remark;

/// Path of the node's configuration file, relative to the laptop node's directory.
pub const CONFIG: &str = "node-1/config.toml";
/// Label of the launchd job.
const LABEL: &str = "local.nethical.node";
/// The environment variable and value that limit the node's thread count, so that it uses few
/// resources on a machine with many cores.
const THREADS: (&str, &str) = ("TOKIO_WORKER_THREADS", "2");
const HAS_LAUNCHD: bool = nethical_platform::IS_MACOS;
/// Timeout for the node to stop.
const STOP_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The service that runs an installation's node. Its *definition* is a systemd unit file or a
/// launchd property list.
pub struct Service<'a> {
    layout: &'a Layout,
    /// Name of the systemd unit.
    unit: String,
    /// Path of the definition.
    pub path: PathBuf,
}

impl<'a> Service<'a> {
    /// Returns the service of an installation, whether or not it is installed.
    pub fn of(layout: &'a Layout) -> anyhow::Result<Self> {
        let unit = format!("{}.service", if layout.is_system { SYSTEM_NAME } else { "nethical" });
        let path = if layout.is_system {
            Path::new("/etc/systemd/system").join(&unit)
        } else if HAS_LAUNCHD {
            let home = std::env::var_os("HOME").context("HOME is not set")?;
            Path::new(&home).join("Library/LaunchAgents").join(format!("{LABEL}.plist"))
        } else {
            let config = layout.profile.ancestors().nth(2).context("finding the configuration directory")?;
            config.join("systemd/user").join(&unit)
        };
        Ok(Self { layout, unit, path })
    }

    /// Returns the definition that this version of Nethical installs.
    pub fn wanted(&self) -> String {
        let command = self.command();
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        if HAS_LAUNCHD {
            property_list(&words, &self.layout.node.join("log").to_string_lossy())
        } else {
            unit(&words, self.layout.is_system)
        }
    }

    /// Returns the installed definition, if there is one.
    pub fn saved(&self) -> Option<String> {
        fs::read_to_string(&self.path).ok()
    }

    /// Returns `true` if the service manager starts the node at every login or boot.
    pub fn is_enabled(&self) -> bool {
        self.path.exists() && (HAS_LAUNCHD || self.systemctl(&["is-enabled", &self.unit]).is_some())
    }

    /// Returns `true` if the node runs, and restarting it would change neither its binary nor how it
    /// is started.
    pub fn is_current(&self) -> bool {
        let is_defined = match self.saved() {
            Some(text) => text == self.wanted() && self.is_enabled(),
            None => !HAS_LAUNCHD && self.systemctl(&["show-environment"]).is_none(),
        };
        is_defined && self.pid().is_some() && !self.runs_other_binary()
    }

    /// Returns `true` if the node's process is known not to run the installed binary. Only Linux
    /// reveals this, and only to the node's user and to root.
    pub fn runs_other_binary(&self) -> bool {
        let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let running = self.pid().and_then(|pid| identity(&nethical_platform::executable_of(pid.unsigned_abs())?));
        running.is_some() && running != identity(&self.layout.binary)
    }

    /// Returns the id of the node's process, if it is running.
    pub fn pid(&self) -> Option<i32> {
        let managed = || {
            let text = if HAS_LAUNCHD {
                let job = output_of("launchctl", &["print", &launchd_target()])?;
                job.lines().find_map(|line| line.trim().strip_prefix("pid = "))?.to_owned()
            } else {
                self.property("MainPID")?
            };
            text.parse::<i32>().ok().filter(|pid| *pid > 0)
        };
        self.detached_pid().or_else(|| self.path.exists().then(managed).flatten())
    }

    /// Returns the location of the node's log for use in messages: a `journalctl` command or a file.
    pub fn log_place(&self) -> String {
        if HAS_LAUNCHD || !self.path.exists() {
            return self.layout.node.join("log").display().to_string();
        }
        format!("`journalctl {}-u {}`", if self.layout.is_system { "" } else { "--user " }, self.unit)
    }

    /// Installs `definition` and starts the node, which must be stopped. Does not wait for the node
    /// to become ready.
    ///
    /// # Errors
    /// Fails if the node can be started neither as a service nor as a detached process.
    pub fn start(&self, definition: &str) -> anyhow::Result<()> {
        let needs_manager = self.layout.is_system || self.path.exists();
        let made = self.path.parent().map_or(Ok(()), fs::create_dir_all);
        if made.and_then(|()| replace_durably(&self.path, definition.as_bytes(), 0o644)).is_ok() && self.enable() {
            remark(&format!("the node runs as a service: {}", self.path.display()));
            return Ok(());
        }
        ensure!(!needs_manager, "the service manager did not start {}; see {}", self.path.display(), self.log_place());

        // No service manager accepted the definition. Remove it, so that it is not mistaken for an
        // installed service.
        let _ = fs::remove_file(&self.path);
        let directory = &self.layout.node;
        let log = OpenOptions::new().create(true).append(true).open(directory.join("log"));
        let log = log.context("opening the node's log")?;
        let mut command = Command::new(&self.layout.binary);
        command.args(self.command().into_iter().skip(1)).env_clear().env(THREADS.0, THREADS.1);
        command.current_dir(directory).process_group(0).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let pid = command.spawn().context("starting the node")?.id();
        fs::write(directory.join("pid"), pid.to_string()).context("writing the node's process id")?;
        remark("no user service manager (systemd or launchd) is available, so the node will not survive a reboot");
        Ok(())
    }

    /// Stops the node, and waits until it has exited.
    ///
    /// # Errors
    /// Fails if the node is still running after [`STOP_WAIT`].
    pub async fn stop(&self) -> anyhow::Result<()> {
        // Failures are ignored here, because the loop below checks the result.
        if self.path.exists() && HAS_LAUNCHD {
            output_of("launchctl", &["bootout", &launchd_target()]);
        } else if self.path.exists() {
            self.systemctl(&["stop", &self.unit]);
        }
        if let Some(pid) = self.detached_pid().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::TERM);
        }

        let deadline = Instant::now() + STOP_WAIT;
        while let Some(pid) = self.pid() {
            ensure!(Instant::now() < deadline, "the node (process {pid}) did not stop; see {}", self.log_place());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Stops the node, and removes its service.
    pub async fn remove(&self) -> anyhow::Result<()> {
        self.stop().await?;
        if self.path.exists() {
            self.systemctl(&["disable", &self.unit]);
            fs::remove_file(&self.path).with_context(|| format!("removing {}", self.path.display()))?;
            self.systemctl(&["daemon-reload"]);
        }
        Ok(())
    }

    fn command(&self) -> Vec<String> {
        let Layout { binary, profile, node, .. } = self.layout;
        let word = |path: &Path| path.to_string_lossy().into_owned();
        let config = word(&node.join(CONFIG));
        vec![word(binary), "node".into(), "--config".into(), config, "--watch-hooks".into(), word(profile)]
    }

    /// Returns the id of the node's process if it runs without a service manager. Process ids are
    /// reused, so the process must also have a path inside the node's directory as an argument.
    fn detached_pid(&self) -> Option<i32> {
        let directory = &self.layout.node;
        let pid = fs::read_to_string(directory.join("pid")).ok()?.trim().parse::<i32>().ok()?;
        nethical_platform::runs_from(u32::try_from(pid).ok()?, directory).then_some(pid)
    }

    /// Asks the service manager to start the service now and at every login or boot. Returns `false`
    /// if that fails, for example because there is no service manager.
    fn enable(&self) -> bool {
        if HAS_LAUNCHD {
            let domain = format!("gui/{}", getuid().as_raw());
            return output_of("launchctl", &["bootstrap", &domain, &self.path.to_string_lossy()]).is_some();
        }
        // Under a different `HOME`, the user's service manager does not see this definition, and the
        // unit's name refers to the user's real node.
        let is_own = |path: String| fs::canonicalize(path).ok() == fs::canonicalize(&self.path).ok();
        self.systemctl(&["daemon-reload"]).is_some()
            && self.property("FragmentPath").is_some_and(is_own)
            && self.systemctl(&["enable", &self.unit]).is_some()
            && self.systemctl(&["restart", &self.unit]).is_some()
    }

    fn property(&self, name: &str) -> Option<String> {
        self.systemctl(&["show", "--value", "--property", name, &self.unit])
    }

    fn systemctl(&self, arguments: &[&str]) -> Option<String> {
        let scope = if self.layout.is_system { "--system" } else { "--user" };
        let mut command = Command::new("systemctl");
        // `su` and `cron` do not set the variable by which `systemctl` finds the user's manager.
        if self.path.exists() && std::env::var_os("XDG_RUNTIME_DIR").is_none() {
            command.env("XDG_RUNTIME_DIR", format!("/run/user/{}", getuid().as_raw()));
        }
        stdout_of(command.arg(scope).args(arguments))
    }
}

fn launchd_target() -> String {
    format!("gui/{}/{LABEL}", getuid().as_raw())
}

/// Runs a program. Returns its trimmed standard output if it succeeds.
pub fn output_of(program: &str, arguments: &[&str]) -> Option<String> {
    stdout_of(Command::new(program).args(arguments))
}

fn stdout_of(command: &mut Command) -> Option<String> {
    let output = command.output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Generates the systemd unit file (see systemd.service(5)).
fn unit(words: &[&str], is_system: bool) -> String {
    let escaped = |word: &&str| word.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
    let command = words.iter().map(|word| format!("\"{}\"", escaped(word))).join(" ");
    let (name, value) = THREADS;
    // `StateDirectory` also makes the node's user the owner of the files that root has created.
    let isolation = format!(
        "User={SYSTEM_NAME}\nStateDirectory={SYSTEM_NAME}\nStateDirectoryMode=0700\nUMask=0077\n\
         NoNewPrivileges=true\nProtectSystem=strict\nProtectHome=true\nPrivateTmp=true\n"
    );
    let (isolation, target) = if is_system { (isolation.as_str(), "multi-user") } else { ("", "default") };
    format!(
        "[Unit]\nDescription=Nethical authorization node for coding agents\nStartLimitIntervalSec=0\n\n\
         [Service]\nExecStart={command}\nEnvironment={name}={value}\nRestart=always\nRestartSec=2\n{isolation}\n\
         [Install]\nWantedBy={target}.target\n"
    )
}

/// Generates the launchd job definition (see launchd.plist(5)).
fn property_list(words: &[&str], log: &str) -> String {
    let string = |text: &str| maud::html! { string { (text) } }.into_string();
    let arguments = words.iter().map(|word| string(word)).join("");
    let log = string(log);
    let (name, value) = THREADS;
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<plist version=\"1.0\"><dict>\n\
         <key>Label</key><string>{LABEL}</string>\n\
         <key>ProgramArguments</key><array>{arguments}</array>\n\
         <key>EnvironmentVariables</key><dict><key>{name}</key><string>{value}</string></dict>\n\
         <key>StandardOutPath</key>{log}\n<key>StandardErrorPath</key>{log}\n\
         <key>RunAtLoad</key><true/>\n<key>KeepAlive</key><true/>\n</dict></plist>\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_escaped_for_systemd_and_launchd() {
        let words = ["/a b/100%$&<\"", "node"];
        let text = unit(&words, false);
        assert!(text.contains("\nExecStart=\"/a b/100%%$$&<\\\"\" \"node\"\n"), "{text}");
        let array = "<array><string>/a b/100%$&amp;&lt;&quot;</string><string>node</string></array>";
        assert!(property_list(&words, "log").contains(array));
    }
}
