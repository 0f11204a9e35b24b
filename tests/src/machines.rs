//! Runs clusters in the way that an operator would. Each
//! node is a separate process with its own directory, and commands run in a shell.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::ensure;
use serde_json::Value;

use nethical_launcher::ports::Ports;
use nethical_launcher::process::{Process, clear_inherited_settings};

use crate::cluster::{binary, check_condition, isolated_directories, print_failure};
use crate::permit::ClusterPermit;
use crate::wait::{assert_read_only, wait_for};

/// The HTTP, QUIC and peer ports that `nethical init` assigns to the first node on a host.
const DEFAULT_PORTS: [u16; 3] = [8000, 9000, 9100];
/// Maximum number of nodes on one host. They use consecutive ports.
const NODES_PER_HOST_MAX: u16 = 10;

/// Returns the ports that replace [`DEFAULT_PORTS`], which another program may have bound on all
/// addresses. One reservation serves all clusters of this process, because their hosts differ.
fn reserved_ports() -> [u16; 3] {
    static RESERVED: LazyLock<([u16; 3], Ports)> = LazyLock::new(|| {
        let mut ports = Ports::default();
        let first = DEFAULT_PORTS.map(|_| ports.reserve(NODES_PER_HOST_MAX).expect("free ports"));
        (first, ports)
    });
    RESERVED.0
}

/// Replaces the default ports in a configuration file with the reserved ones. This is idempotent.
fn use_reserved_ports(config: &Path) {
    let mut text = std::fs::read_to_string(config).expect("the node's configuration");
    for (default, reserved) in DEFAULT_PORTS.into_iter().zip(reserved_ports()) {
        for offset in 0..NODES_PER_HOST_MAX {
            for delimiter in ['"', ','] {
                text = text.replace(
                    &format!(":{}{delimiter}", default + offset),
                    &format!(":{}{delimiter}", reserved + offset),
                );
            }
        }
    }
    std::fs::write(config, text).expect("the configuration is writable");
}

/// Returns the `host:port` of the HTTP listener of the first node on `host`.
pub fn http_address(host: &str) -> String {
    let [http, ..] = reserved_ports();
    format!("{host}:{http}")
}

/// Returns the `http://` URL of the first node on `host`.
pub fn endpoint(host: &str) -> String {
    format!("http://{}", http_address(host))
}

/// Returns the `host:port` of the QUIC listener of the first node on `host`.
pub fn quic_address(host: &str) -> String {
    let [_, quic, _] = reserved_ports();
    format!("{host}:{quic}")
}

/// Returns the `host:port` at which new nodes join the first node on `host`.
pub fn peer_address(host: &str) -> String {
    let [.., peer] = reserved_ports();
    format!("{host}:{peer}")
}

/// Returns the shell assignments for a node in `eu-west-1` that has no configuration file.
pub fn node_variables(data_dir: &str, host: &str) -> String {
    let [http, quic, peer] = reserved_ports();
    format!(
        "NETHICAL_NODE_DATA_DIR={data_dir} NETHICAL_NODE_HOST={host} NETHICAL_NODE_REGION=eu-west-1 \
         NETHICAL_LISTEN_HTTP={host}:{http} NETHICAL_LISTEN_QUIC={host}:{quic} NETHICAL_LISTEN_PEER={host}:{peer}"
    )
}

/// A temporary directory and the nodes that run in it. Dropping this value kills the nodes.
pub struct Machines {
    /// Declared before `dir`, so that the nodes are killed before their files are removed.
    nodes: BTreeMap<String, Process>,
    variables: BTreeMap<&'static str, String>,
    dir: tempfile::TempDir,
    _permit: ClusterPermit,
}

impl Machines {
    /// Waits for a [`ClusterPermit`] to run `nodes` nodes at a time, and creates an empty directory.
    pub fn for_nodes(nodes: u16) -> Self {
        let _permit = ClusterPermit::for_nodes(nodes);
        let dir = tempfile::tempdir().expect("a directory");
        Self { nodes: BTreeMap::new(), variables: BTreeMap::new(), dir, _permit }
    }

    /// Returns a loopback address that no other cluster uses. Each cluster needs its own address,
    /// because all clusters use the same ports.
    pub fn new_host() -> String {
        static HOSTS: AtomicU32 = AtomicU32::new(1);
        let pid = std::process::id();
        format!("127.{}.{}.{}", 1 + pid / 256 % 254, pid % 256, HOSTS.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the path of `name` inside the temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Sets an environment variable for all commands and nodes that are started later.
    pub fn set_variable(&mut self, name: &'static str, value: impl Into<String>) {
        self.variables.insert(name, value.into());
    }

    fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("sh");
        clear_inherited_settings(&mut shell);
        shell.envs(isolated_directories()).envs(&self.variables).env("BINARY", binary());
        shell.arg("-c").arg(format!("nethical() {{ \"$BINARY\" \"$@\"; }}\n{line}")).current_dir(self.dir.path());
        shell
    }

    /// Sets the wall clock `seconds` ahead for all processes that are started later. Requires
    /// libfaketime.
    pub fn set_clocks_ahead(&mut self, seconds: u64) {
        let library = self.run_ok("ls /usr/lib/*/faketime/libfaketimeMT.so.1");
        self.set_variable("LD_PRELOAD", library.trim());
        self.set_variable("FAKETIME", format!("+{seconds}"));
        self.set_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }

    /// Runs a shell command. Returns its exit code, and its standard output followed by its
    /// standard error.
    pub fn run(&self, line: &str) -> (i32, String) {
        let output = self.shell(line).output().expect("a shell");
        let printed = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&printed).into_owned())
    }

    /// Runs a shell command and returns its output. Panics if the command fails.
    pub fn run_ok(&self, line: &str) -> String {
        let (code, printed) = self.run(line);
        assert_eq!(code, 0, "{line}\n{printed}");
        printed
    }

    /// Runs a command with `-o json` and returns its output, ignoring the exit code. Returns `null`
    /// if the output is not JSON.
    pub fn json(&self, line: &str) -> Value {
        let output = self.shell(&format!("{line} -o json")).output().expect("a shell");
        print_failure(line, &output);
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Submits actions with `nethical load`, and asserts that all of them were decided. The exit
    /// code is ignored, because it also depends on latency and therefore on the speed of the host.
    pub fn load(&self, options: &str) {
        let report = self.json(&format!("nethical load {options}"));
        assert!(report["errors"] == 0 && report["achieved_rps"].as_f64() > Some(0.0), "{report}");
    }

    /// Runs `nethical load` in the background, one run after another, until [`Machines::finish_load`].
    ///
    /// Few requests are in flight, so that a slow host lowers the rate. Otherwise, requests would queue
    /// up in the nodes until they time out.
    pub fn start_load(&mut self, options: &str) {
        let run = format!("echo >>load.runs; nethical load {options} --in-flight 16 -o json >>load.json 2>>load.err");
        self.spawn("load", &format!("until [ -e load.stop ]; do {run}; done; echo done >load.finished"));
    }

    /// Waits for the end of the current background run, and asserts that every run decided all its actions.
    pub fn finish_load(&self) {
        self.run_ok("touch load.stop");
        self.wait_for_output("cat load.finished", "done");

        let runs = self.run_ok("cat load.runs").lines().count();
        let printed = self.run_ok("cat load.json");
        let reports: Vec<Value> = serde_json::Deserializer::from_str(&printed).into_iter().flatten().collect();
        assert!(
            reports.len() == runs && reports.iter().all(|report| report["errors"] == 0),
            "{runs} runs:\n{printed}\n{}",
            self.run_ok("cat load.err")
        );
    }

    /// Polls a read-only command until its output contains `fragment`, and returns that output. Panics
    /// if `line` is not a single command that is known to be read-only.
    #[track_caller]
    pub fn wait_for_output(&self, line: &str, fragment: &str) -> String {
        assert_read_only(line);
        wait_for(&format!("{fragment:?} in the output of `{line}`"), || {
            let (code, printed) = self.run(line);
            ensure!(printed.contains(fragment), "exit code {code}: {printed}");
            Ok(printed)
        })
    }

    /// Waits until `nethical status` reports that all nodes are ready and all partitions can make decisions.
    #[track_caller]
    pub fn wait_until_healthy(&self) {
        wait_for("a healthy cluster", || check_condition(&self.status()?, &["healthy"]));
    }

    /// Waits until `nethical status` reports that all partitions can make decisions, even if a node is down.
    #[track_caller]
    pub fn wait_until_available(&self) {
        wait_for("an available cluster", || check_condition(&self.status()?, &["healthy", "degraded"]));
    }

    fn status(&self) -> anyhow::Result<Value> {
        let output = self.shell("nethical status -o json").output()?;
        let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        ensure!(status["condition"].is_string(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(status)
    }

    /// Starts the given nodes of the cluster whose directory is `cluster`, on reserved ports.
    pub fn start(&mut self, cluster: &str, nodes: &[u32]) {
        for node in nodes {
            let name = format!("{cluster}/node-{node}");
            use_reserved_ports(&self.path(&name).join("config.toml"));
            let line = format!("exec \"$BINARY\" node --config {name}/config.toml 2>>{cluster}-{node}.log");
            self.spawn(&name, &line);
        }
    }

    /// Starts a node from environment variables alone. `variables` is a list of shell assignments, and
    /// `name` identifies the node for [`Machines::kill`].
    pub fn start_with(&mut self, name: &str, variables: &str) {
        let line = format!("exec env {variables} \"$BINARY\" node 2>>{name}.log");
        self.spawn(name, &line);
    }

    /// Runs a shell command in the background. `name` identifies it for [`Machines::kill`].
    pub fn spawn(&mut self, name: &str, line: &str) {
        let process = Process::spawn(self.shell(line).stdout(Stdio::null())).expect("it starts");
        self.nodes.insert(name.to_owned(), process);
    }

    /// Kills the nodes whose directories are below `prefix` (`kill -9`).
    pub fn kill(&mut self, prefix: &str) {
        self.nodes.retain(|name, _| !Path::new(name).starts_with(prefix));
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.run("tail -n 20 *.log").1);
        }
    }
}
