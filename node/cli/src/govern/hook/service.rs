//! Runs the laptop node as a service of the user: under systemd or launchd, else as a detached
//! process.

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
/// Variable that keeps the node small on a machine with many cores, and its value.
const THREADS: (&str, &str) = ("TOKIO_WORKER_THREADS", "2");
const HAS_LAUNCHD: bool = cfg!(target_os = "macos");

/// Returns the path of the file that defines the service.
fn definition_path() -> anyhow::Result<PathBuf> {
    if HAS_LAUNCHD {
        let home = std::env::var_os("HOME").context("HOME is not set")?;
        return Ok(Path::new(&home).join("Library/LaunchAgents").join(format!("{LABEL}.plist")));
    }
    Ok(session::directory()?.with_file_name("systemd").join("user").join(UNIT))
}

/// True if a service manager starts the node when the user logs in.
pub fn is_installed() -> bool {
    definition_path().is_ok_and(|path| path.exists())
}

/// Says where the log of the node in `directory` is.
pub fn log_place(directory: &Path) -> String {
    match is_installed() && !HAS_LAUNCHD {
        true => format!("`journalctl --user -u {UNIT}`"),
        false => directory.join("log").display().to_string(),
    }
}

/// Starts the node in `directory` by running `binary` with `arguments`. It is not ready yet.
///
/// # Errors
/// Fails if not even a detached process can be started.
pub fn start(directory: &Path, binary: &str, arguments: &[String]) -> anyhow::Result<()> {
    let path = definition_path()?;
    let log = directory.join("log");
    let words: Vec<&str> = std::iter::once(binary).chain(arguments.iter().map(String::as_str)).collect();
    let text = if HAS_LAUNCHD { property_list(&words, &log.to_string_lossy()) } else { unit(&words) };
    let made = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    if made.and_then(|()| std::fs::write(&path, text)).is_ok() && enable(&path) {
        remark(&format!("the node runs as a service of your user: {}", path.display()));
        return Ok(());
    }
    // A definition that no manager has taken must not look like a service.
    let _ = std::fs::remove_file(&path);
    let log = OpenOptions::new().create(true).append(true).open(&log).context("opening the node's log")?;
    let mut command = Command::new(binary);
    command.args(arguments).env_clear().env(THREADS.0, THREADS.1).current_dir(directory).process_group(0);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let pid = command.spawn().context("starting the node")?.id();
    std::fs::write(directory.join("pid"), pid.to_string()).context("writing the node's process id")?;
    remark("neither systemd nor launchd runs services for this user, so the node will not survive a reboot");
    Ok(())
}

/// Stops the node in `directory`, and removes its service.
///
/// # Errors
/// Fails if the service's definition cannot be removed.
pub fn stop(directory: &Path) -> anyhow::Result<()> {
    if is_installed() {
        let is_stopped = if HAS_LAUNCHD { unload() } else { systemctl(&["disable", "--now", UNIT]) };
        if !is_stopped {
            remark("the service manager has not stopped the node");
        }
        let path = definition_path()?;
        std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
    }
    let pid = std::fs::read_to_string(directory.join("pid")).unwrap_or_default();
    if let Some(pid) = pid.trim().parse::<i32>().ok().filter(|pid| runs_from(*pid, directory)).and_then(Pid::from_raw) {
        // The only possible error is that the process has just ended, as intended.
        let _ = kill_process(pid, Signal::TERM);
    }
    Ok(())
}

/// True if a process was started with a path inside `directory`. Process ids are reused, so the id
/// alone proves nothing.
fn runs_from(pid: i32, directory: &Path) -> bool {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&line).split('\0').any(|word| Path::new(word).starts_with(directory))
}

/// Has the service manager start the service now, and at each login. False if there is no manager.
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

/// Returns a systemd unit (systemd.service(5)).
fn unit(words: &[&str]) -> String {
    let escaped = |word: &&str| word.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
    let command = words.iter().map(|word| format!("\"{}\"", escaped(word))).join(" ");
    let (name, value) = THREADS;
    format!(
        "[Unit]\nDescription=Nethical, which decides about the calls of coding agents\n\n\
         [Service]\nExecStart={command}\nEnvironment={name}={value}\nRestart=always\nRestartSec=2\n\n\
         [Install]\nWantedBy=default.target\n"
    )
}

/// Returns a launchd job (launchd.plist(5)).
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
    fn both_managers_read_a_path_as_it_is() {
        let words = ["/a b/100%$&<\"", "node"];
        assert!(unit(&words).contains("\nExecStart=\"/a b/100%%$$&<\\\"\" \"node\"\n"), "{}", unit(&words));
        let array = "<array><string>/a b/100%$&amp;&lt;&quot;</string><string>node</string></array>";
        assert!(property_list(&words, "log").contains(array));
    }
}
