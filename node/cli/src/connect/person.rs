//! Prevents coding agents from using the stored credentials of the user whose account they run
//! under. A coding agent is detected from environment variables and from the ancestors of this
//! process.
//!
//! This is only defence in depth. A process running as that user can hide its ancestor processes or
//! read the credential file directly (see SECURITY.md).

use std::fs::OpenOptions;
use std::io::{self, BufRead, BufReader, Write};
use std::sync::OnceLock;

use nethical_platform::{status_of, variables_of};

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
/// program name that revealed it. On macOS, only the names of ancestor processes are inspected.
pub fn coding_agent() -> Option<&'static str> {
    let own = VARIABLES.into_iter().find(|name| std::env::var_os(name).is_some());
    own.or_else(|| {
        let mut pid = std::os::unix::process::parent_id();
        for _ in 0..ANCESTORS_MAX {
            let status = status_of(pid)?;
            if let Some(sign) = sign_of_agent(&status.name, &variables_of(pid)) {
                return Some(sign);
            }
            pid = status.parent;
        }
        None
    })
}

/// Returns the program name or environment variable that identifies a process as a coding agent, if
/// any.
fn sign_of_agent(program: &str, variables: &[String]) -> Option<&'static str> {
    let program = PROGRAMS.into_iter().find(|name| *name == program);
    program.or_else(|| VARIABLES.into_iter().find(|name| variables.iter().any(|variable| variable == name)))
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
        assert_eq!(sign_of_agent("claude", &[]), Some("claude"));
        assert_eq!(sign_of_agent("bash", &["A".into(), "CODEX_THREAD_ID".into()]), Some("CODEX_THREAD_ID"));
        assert_eq!(sign_of_agent("bash", &["CODEX_HOME".into()]), None);
    }
}
