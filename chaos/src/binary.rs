//! Runs commands of the `nethical` binary, as an operator types them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use nethical_launcher::process::clear_inherited_settings;

use crate::names::Names;

/// Starts its arguments as a program for which a write beyond the limit of file sizes is an error.
/// Without this, such a write would end the program by a signal.
const WITHOUT_SIGNAL: &str = "trap '' XFSZ; exec \"$@\"";

/// The binary under test.
#[derive(Debug, Clone)]
pub struct Binary {
    path: PathBuf,
    /// Administrators' token of the cluster; empty before it is bootstrapped.
    token: String,
    /// Names that all its processes know.
    names: Option<Names>,
}

/// The end of a command.
#[derive(Debug)]
pub struct Answer {
    /// Exit code; -1 if a signal ended the command.
    pub code: i32,
    /// JSON that the command printed; `null` if it printed none.
    pub value: Value,
    /// Reason of a failure; empty after a success.
    pub why: String,
}

impl Binary {
    /// Returns the binary at `path`, or the one beside this program.
    pub fn find(path: Option<&Path>) -> anyhow::Result<Self> {
        let path = match path {
            Some(path) => path.to_owned(),
            None => std::env::current_exe().context("finding this program")?.with_file_name("nethical"),
        };
        ensure!(path.is_file(), "there is no nethical binary at {}; name it with --binary", path.display());
        // A path without a directory would be looked up in PATH.
        let path = path.canonicalize().with_context(|| format!("finding {}", path.display()))?;
        Ok(Self { path, token: String::new(), names: None })
    }

    /// Lets all further processes know these names.
    pub fn use_names(&mut self, names: Names) {
        self.names = Some(names);
    }

    fn program(&self, program: &Path) -> Command {
        let mut command = self.names.as_ref().map_or_else(|| Command::new(program), |names| names.command(program));
        clear_inherited_settings(&mut command);
        command
    }

    /// Uses the token for all further commands.
    pub fn authorise(&mut self, token: &str) {
        self.token = token.trim().to_owned();
    }

    /// Returns a command that runs a node. Its environment has no settings of this user.
    pub fn node(&self) -> Command {
        let mut command = self.program(Path::new("sh"));
        command.args(["-c", WITHOUT_SIGNAL, "sh"]).arg(&self.path).arg("node");
        command
    }

    /// Returns a command that is a client of these HTTP listeners, separated by commas.
    pub fn client(&self, servers: &str) -> tokio::process::Command {
        let mut command = tokio::process::Command::from(self.program(&self.path));
        if !servers.is_empty() {
            command.env("NETHICAL_ENDPOINT", servers);
        }
        if !self.token.is_empty() {
            command.env("NETHICAL_TOKEN", &self.token);
        }
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs a command to its end, at most for the given time.
    pub async fn run_command(&self, server: &str, arguments: &[&str], within: Duration) -> anyhow::Result<Answer> {
        let command_line = || format!("nethical {}", arguments.join(" "));
        let output = self.client(server).args(arguments).args(["-o", "json"]).output();
        let output = tokio::time::timeout(within, output).await;
        let output = output.with_context(|| format!("{} takes more than {} s", command_line(), within.as_secs()))?;
        let output = output.with_context(command_line)?;
        let code = output.status.code().unwrap_or(-1);
        let value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let why = if output.status.success() { String::new() } else { reason(&output.stderr) };
        Ok(Answer { code, value, why })
    }
}

impl Answer {
    /// Returns the JSON of a command that succeeded.
    pub fn into_json(self) -> anyhow::Result<Value> {
        ensure!(self.code == 0, "{} (exit code {})", self.why, self.code);
        Ok(self.value)
    }
}

/// Returns the error in the last line of a command's standard error.
fn reason(words: &[u8]) -> String {
    let words = String::from_utf8_lossy(words);
    let last = words.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no reason was given");
    let failure: Value = serde_json::from_str(last).unwrap_or_default();
    failure["error"].as_str().unwrap_or(last).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_of_a_failure_is_found_in_json_and_in_text() {
        assert_eq!(reason(b"a remark\n{\"error\":\"no quorum\",\"exit\":10}\n"), "no quorum");
        assert_eq!(reason(b"a remark\nerror: no quorum\n\n"), "error: no quorum");
        assert_eq!(reason(b""), "no reason was given");
    }
}
