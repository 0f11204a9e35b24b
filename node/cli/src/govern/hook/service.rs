//! Runs the laptop node, the local node that `nethical hook install` sets up. The node runs as a
//! user service under systemd or launchd, or as a detached process if neither is available.

use std::fs::OpenOptions;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use itertools::Itertools;
use rustix::process::{Pid, Signal, getuid, kill_process};

use crate::connect::session;
use crate::output::remark;

/// Name of the systemd unit.
const UNIT: &str = "nethical.service";
/// Label of the launchd job.
const LABEL: &str = "local.nethical.node";
/// The environment variable and value that limit the node's thread count, so that it uses few
/// resources on a machine with many cores.
const THREADS: (&str, &str) = ("TOKIO_WORKER_THREADS", "2");
const HAS_LAUNCHD: bool = cfg!(target_os = "macos");

/// Returns the path of the systemd unit file or launchd property list.
fn definition_path() -> anyhow::Result<PathBuf> {
    if HAS_LAUNCHD {
        let home = std::env::var_os("HOME").context("HOME is not set")?;
        return Ok(Path::new(&home).join("Library/LaunchAgents").join(format!("{LABEL}.plist")));
    }
    Ok(session::directory()?.with_file_name("systemd").join("user").join(UNIT))
}

/// Returns `true` if the service is installed, so that the node starts when the user logs in.
pub fn is_installed() -> bool {
    definition_path().is_ok_and(|path| path.exists())
}

/// Returns the location of the node's log for use in messages: a `journalctl` command, or a file in
/// `directory`.
pub fn log_place(directory: &Path) -> String {
    match is_installed() && !HAS_LAUNCHD {
        true => format!("`journalctl --user -u {UNIT}`"),
        false => directory.join("log").display().to_string(),
    }
}

/// Starts the node in `directory` by running `binary` with `arguments`. Does not wait for the node
/// to become ready.
///
/// # Errors
/// Fails if the node can be started neither as a service nor as a detached process.
pub fn start(directory: &Path, binary: &str, arguments: &[String]) -> anyhow::Result<()> {
    let path = definition_path()?;
    let log = directory.join("log");
    let words: Vec<&str> = std::iter::once(binary).chain(arguments.iter().map(String::as_str)).collect();
    let text = if HAS_LAUNCHD { property_list(&words, &log.to_string_lossy()) } else { unit(&words) };
    let made = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    if made.and_then(|()| std::fs::write(&path, text)).is_ok() && enable(&path) {
        remark(&format!("the node runs as a user service: {}", path.display()));
        return Ok(());
    }
    // No service manager accepted the definition. Remove it, so that `is_installed` does not report
    // a service.
    let _ = std::fs::remove_file(&path);
    let log = OpenOptions::new().create(true).append(true).open(&log).context("opening the node's log")?;
    let mut command = Command::new(binary);
    command.args(arguments).env_clear().env(THREADS.0, THREADS.1).current_dir(directory).process_group(0);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let pid = command.spawn().context("starting the node")?.id();
    std::fs::write(directory.join("pid"), pid.to_string()).context("writing the node's process id")?;
    remark("no user service manager (systemd or launchd) is available, so the node will not survive a reboot");
    Ok(())
}

/// Stops the node in `directory`, and removes its service.
///
/// # Errors
/// Fails if the service definition cannot be removed.
pub fn stop(directory: &Path) -> anyhow::Result<()> {
    if is_installed() {
        let is_stopped = if HAS_LAUNCHD { unload() } else { systemctl(&["disable", "--now", UNIT]) };
        if !is_stopped {
            remark("the service manager failed to stop the node");
        }
        let path = definition_path()?;
        std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
    }
    let pid = std::fs::read_to_string(directory.join("pid")).unwrap_or_default();
    if let Some(pid) = pid.trim().parse::<i32>().ok().filter(|pid| runs_from(*pid, directory)).and_then(Pid::from_raw) {
        // This can only fail if the process has just exited, which is the desired result.
        let _ = kill_process(pid, Signal::TERM);
    }
    Ok(())
}

/// Returns `true` if the command line of process `pid` contains a path inside `directory`. Process
/// ids are reused, so the id alone does not identify the node.
fn runs_from(pid: i32, directory: &Path) -> bool {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&line).split('\0').any(|word| Path::new(word).starts_with(directory))
}

/// Asks the service manager to start the service now and at every login. Returns `false` if that
/// fails, for example because there is no service manager.
fn enable(definition: &Path) -> bool {
    if HAS_LAUNCHD {
        unload();
        let domain = format!("gui/{}", getuid().as_raw());
        return succeeds("launchctl", &["bootstrap", &domain, &definition.to_string_lossy()]);
    }
    systemctl(&["daemon-reload"]) && systemctl(&["enable", UNIT]) && systemctl(&["restart", UNIT])
}

fn unload() -> bool {
    succeeds("launchctl", &["bootout", &format!("gui/{}/{LABEL}", getuid().as_raw())])
}

fn systemctl(arguments: &[&str]) -> bool {
    succeeds("systemctl", &[&["--user"][..], arguments].concat())
}

fn succeeds(program: &str, arguments: &[&str]) -> bool {
    Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
}

/// Generates the systemd unit file (see systemd.service(5)).
fn unit(words: &[&str]) -> String {
    let escaped = |word: &&str| word.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
    let command = words.iter().map(|word| format!("\"{}\"", escaped(word))).join(" ");
    let (name, value) = THREADS;
    format!(
        "[Unit]\nDescription=Nethical authorization node for coding agents\n\n\
         [Service]\nExecStart={command}\nEnvironment={name}={value}\nRestart=always\nRestartSec=2\n\n\
         [Install]\nWantedBy=default.target\n"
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
        assert!(unit(&words).contains("\nExecStart=\"/a b/100%%$$&<\\\"\" \"node\"\n"), "{}", unit(&words));
        let array = "<array><string>/a b/100%$&amp;&lt;&quot;</string><string>node</string></array>";
        assert!(property_list(&words, "log").contains(array));
    }
}
