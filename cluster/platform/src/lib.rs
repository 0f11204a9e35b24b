//! System calls and process information that differ between Linux and macOS. Other crates use
//! [`IS_MACOS`] instead of conditional compilation.
//!
//! The modules `linux` and `seccomp` implement and document the functions for Linux, and `posix` has
//! the same functions for macOS. It uses only POSIX interfaces and other programs, such as `ps`, so
//! the tests also run it on Linux and compare the two.
#![allow(clippy::disallowed_methods, reason = "this crate is the boundary to the operating system")]

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("Nethical supports Linux and macOS. On Windows, use WSL 2.");

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(target_os = "macos", test))]
#[cfg_attr(target_os = "linux", allow(dead_code))]
mod posix;
#[cfg(target_os = "linux")]
mod seccomp;

use std::path::Path;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(target_os = "macos")]
pub use posix::*;
#[cfg(target_os = "linux")]
pub use seccomp::confine;

/// Whether this is macOS, which has its own tools and conventions for directories.
pub const IS_MACOS: bool = cfg!(target_os = "macos");

/// The state of a process at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessStatus {
    /// The file name of the program, which may be truncated.
    pub name: String,
    /// The scheduling state as `ps` shows it, such as `T` for stopped or `Z` for a zombie.
    pub state: char,
    /// The id of the parent process.
    pub parent: u32,
}

/// Returns `true` if the process is running and one of its arguments is a path inside `directory`.
/// This identifies a node from a stored process id, which another process may have reused.
pub fn runs_from(pid: u32, directory: &Path) -> bool {
    let argument = format!(" {}", directory.join("").display());
    command_line(pid).is_some_and(|line| line.contains(&argument))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Child, Command, Stdio};

    use super::*;

    /// Starts a shell with the given argument. It runs until its standard input is closed.
    fn shell(argument: &str) -> Child {
        let mut command = Command::new("bash");
        command.args(["-c", "echo; read line", argument]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
        child
    }

    #[test]
    fn a_process_runs_only_from_the_directory_in_its_arguments() {
        let mut child = shell("/data/Application Support/node-1/config.toml");
        let directory = Path::new("/data/Application Support/node-1");
        assert!(runs_from(child.id(), directory));
        for other in ["/data/Application Support/node", "/node-1", "/data/other"] {
            assert!(!runs_from(child.id(), Path::new(other)), "{other}");
        }

        child.wait().unwrap();
        assert!(!runs_from(child.id(), directory));
    }

    #[test]
    fn both_implementations_describe_a_child_process() {
        let mut child = shell("two words");
        let pid = child.id();
        for line in [command_line(pid), posix::command_line(pid)] {
            assert_eq!(line.as_deref(), Some("bash -c echo; read line two words"));
        }
        for status in [status_of(pid), posix::status_of(pid)] {
            let status = status.unwrap();
            assert_eq!((&*status.name, status.parent), ("bash", std::process::id()));
            assert!("RSDU".contains(status.state), "{status:?}");
        }

        child.wait().unwrap();
        assert_eq!([status_of(pid), posix::status_of(pid)], [None, None]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_path_is_on_the_root_mount_unless_it_is_in_another_mount() {
        for (path, expected) in [("/", true), ("/process", true), ("/proc", false), ("/proc/1", false)] {
            assert_eq!(is_on_root_mount(Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_socket_can_be_bound_in_a_deep_directory() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("d".repeat(200));
        std::fs::create_dir(&directory).unwrap();
        let (_handle, path) = socket_path(&directory, "socket").unwrap();
        std::os::unix::net::UnixListener::bind(path).unwrap();
        assert!(directory.join("socket").exists());
    }
}
