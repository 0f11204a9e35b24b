//! Names for nodes whose addresses change. The programs of a run get their own `/etc/hosts`, and
//! nothing else on this machine is changed.
//!
//! This needs `unshare` of util-linux, and a system on which users may have their own namespaces.
#![allow(clippy::disallowed_methods, reason = "the outermost layer of a tool that starts processes")]

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use crate::plan::NODES_MAX;

/// Mounts its first argument as `/etc/hosts`, and starts its other arguments as a program.
const WITH_HOSTS: &str = "mount --bind \"$1\" /etc/hosts && shift && exec \"$@\"";

/// The names of all nodes.
#[derive(Debug, Clone)]
pub struct Names(PathBuf);

impl Names {
    /// Creates the hosts file. All names lead to this address.
    pub fn create(hosts: PathBuf, address: &str) -> anyhow::Result<Self> {
        let names = Self(hosts);
        names.resolve_to(address).map(|()| names)
    }

    /// Lets all names lead to another address from now on, also for running programs.
    pub fn resolve_to(&self, address: &str) -> anyhow::Result<()> {
        let names: Vec<String> = (1..=NODES_MAX).map(Self::of).collect();
        let text = format!("127.0.0.1 localhost\n{address} {}\n", names.join(" "));
        std::fs::write(&self.0, text).with_context(|| format!("writing {}", self.0.display()))
    }

    /// Returns the name of a node.
    pub fn of(node: u64) -> String {
        format!("node-{node}.chaos")
    }

    /// Returns a command that starts a program which knows the names.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "--mount", "sh", "-c", WITH_HOSTS, "sh"]);
        command.arg(&self.0).arg(program);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_nodes_have_names_at_the_same_address() {
        let directory = tempfile::tempdir().expect("a directory");
        let hosts = directory.path().join("hosts");
        let names = Names::create(hosts.clone(), "127.0.0.1").expect("written");
        names.resolve_to("127.0.0.2").expect("written");
        let text = std::fs::read_to_string(hosts).expect("there");
        assert!(text.contains("\n127.0.0.2 node-1.chaos node-2.chaos "), "{text}");
    }
}
