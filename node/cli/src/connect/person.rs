//! Prevents coding agents from using the stored credentials of the user whose account they run
//! under. A coding agent is detected from environment variables and from the ancestors of this
//! process.
//!
//! This is only defence in depth. A process running as that user can hide its ancestor processes or
//! read the credential file directly (see SECURITY.md).

use std::fs::{self, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::sync::OnceLock;

/// Environment variables that coding agents set for the commands they run. Variables that users set
/// themselves, such as `CODEX_HOME`, are deliberately excluded.
const VARIABLES: [&str; 10] = [
    "CLAUDECODE",
    "CLAUDE_CODE_ENTRYPOINT",
    "CODEX_CI",
    "CODEX_MANAGED_BY_NPM",
    "CODEX_SANDBOX",
    "CODEX_SANDBOX_NETWORK_DISABLED",
    "CODEX_THREAD_ID",
    "COPILOT_CLI",
    "CURSOR_AGENT",
    "GEMINI_CLI",
];
/// The process names of coding agents.
const PROGRAMS: [&str; 4] = ["claude", "codex", "copilot", "gemini"];
/// Maximum number of ancestor processes to inspect.
const ANCESTORS_MAX: usize = 64;

/// Detects whether a coding agent started this process, and returns the environment variable or
/// program name that revealed it. Ancestor processes are inspected only on systems with `/proc`.
pub fn coding_agent() -> Option<&'static str> {
    let own = VARIABLES.into_iter().find(|name| std::env::var_os(name).is_some());
    let ancestors = std::iter::successors(Some(std::os::unix::process::parent_id()), |pid| parent_of(*pid));
    own.or_else(|| ancestors.take(ANCESTORS_MAX).find_map(agent_in))
}

fn parent_of(pid: u32) -> Option<u32> {
    let status = fs::read(format!("/proc/{pid}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

fn agent_in(pid: u32) -> Option<&'static str> {
    let read = |file: &str| fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    sign_of_agent(&String::from_utf8_lossy(&read("comm")), &String::from_utf8_lossy(&read("environ")))
}

/// Returns the program name or environment variable that identifies a process as a coding agent, if
/// any. `environment` is NUL-separated, as in `/proc/<pid>/environ`.
fn sign_of_agent(program: &str, environment: &str) -> Option<&'static str> {
    let is_set = |name: &str| environment.split('\0').any(|pair| pair.split('=').next() == Some(name));
    let program = PROGRAMS.into_iter().find(|name| *name == program.trim());
    program.or_else(|| VARIABLES.into_iter().find(|name| is_set(name)))
}

/// Asks a yes/no question on the controlling terminal. The first answer is reused for the rest of
/// the process. Returns `false` if there is no terminal.
pub fn confirms(question: &str) -> bool {
    static ANSWER: OnceLock<bool> = OnceLock::new();
    *ANSWER.get_or_init(|| ask(question).unwrap_or(false))
}

fn ask(question: &str) -> io::Result<bool> {
    let mut terminal = OpenOptions::new().read(true).write(true).open("/dev/tty")?;
    write!(terminal, "{question} [y/N] ")?;
    let mut answer = String::new();
    BufReader::new(terminal).read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coding_agent_is_detected_by_its_program_or_variables_but_not_by_user_settings() {
        assert_eq!(sign_of_agent("claude\n", ""), Some("claude"));
        assert_eq!(sign_of_agent("bash\n", "A=1\0CODEX_THREAD_ID=7\0"), Some("CODEX_THREAD_ID"));
        assert_eq!(sign_of_agent("bash\n", "CODEX_HOME=/x\0NOTE=CLAUDECODE=1\0"), None);
    }
}
