//! The laptop node: a local cluster with one node and one partition, which authorizes the tool
//! calls of one user's coding agents. Its directory has this layout:
//!
//! ```text
//! DIR/admin-token, ca/, node-1/    created by `nethical init`
//! DIR/pid, starting, log, log.old  the state of a node that starts on demand
//! ```

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use itertools::Itertools;
use reqwest::Method;
use serde::Deserialize;

use nethical_protocol::api::{CreateKey, GetCaller, KeySpec, ListTenants, PutTenant};
use nethical_protocol::control::TenantSpec;
use nethical_protocol::control::caller::Role;
use nethical_protocol::decision::EnforcementMode;
use nethical_protocol::status::ReadyCheck;

use super::ports::Ports;
use super::runner::Runner;
use super::{policy, system};
use crate::connect::certificates::{load_certificates, read_pem};
use crate::connect::http::{AdminClient, describe_transport_error};
use crate::connect::layout::Layout;
use crate::connect::listener::{self, Probe};
use crate::connect::local;
use crate::connect::on_demand::{NODE_CONFIG_FILE, START_TIMEOUT, StartError};
use crate::files::{read_text, replace_durably, with_suffix};
use crate::output::{Exit, eprint_line, exit_error, require_acknowledged};

/// The default tenant for coding agents.
pub const DEFAULT_TENANT: &str = "coding";
/// The CA certificate, relative to the node's directory. The node updates it after a rotation.
const CA_FILE: &str = "node-1/ca.pem";
/// Timeout for one readiness check.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a stopped node's process to release its ports.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the node moves to other ports after losing a race for its port.
const PORT_RETRIES_MAX: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longest time for which a laptop may be asleep or switched off, in seconds. A larger jump is more
/// likely to come from a wrong clock.
const SLEEP_S_MAX: u64 = 180 * 24 * 3_600;
/// Size of the node's ballast file. Decisions stop when the disk has less than four times as much free
/// space, so it is half of a server's.
const BALLAST_BYTES: u64 = 32 * 1024 * 1024;

/// A handle to the running laptop node, authenticated as its administrator.
pub struct LaptopNode {
    admin: AdminClient,
}

impl LaptopNode {
    /// Creates the node if it does not exist, and waits until it is ready. The node is restarted if
    /// `is_upgrade` is set, or if it is not already ready and running as the installation requires. It
    /// moves to other ports if another program has taken one of its own.
    ///
    /// # Errors
    /// Fails if no ports are free, or if the node does not become ready.
    pub async fn start(layout: &Layout, is_upgrade: bool) -> anyhow::Result<Self> {
        let directory = layout.node.clone();
        // This creates the user of a system installation, without which its service cannot start.
        user_id(layout)?;
        if !directory.exists() {
            create_node(layout)?;
            eprint_line(&format!("the node's data and keys are in {}", directory.display()));
        }
        let has_new_config = enable_tls(layout)?;
        let runner = Runner::for_layout(layout);
        if is_upgrade
            || has_new_config
            || !runner.is_current(&layout.binary)
            || check_readiness(&connect(layout)?).await.is_err()
        {
            runner.restart(|| reassign_ports_if_taken(layout))?;
        }

        // Another user's installation may have chosen the same free ports, and bound them first.
        let mut ready = wait_until_ready(layout).await;
        for _ in 0..PORT_RETRIES_MAX {
            if ready.is_ok() || !is_port_taken(layout)? {
                break;
            }
            runner.restart(|| reassign_ports_if_taken(layout))?;
            ready = wait_until_ready(layout).await;
        }
        let admin = ready?;
        policy::prepare_cluster(&admin).await?;
        Ok(Self { admin })
    }

    /// Creates the tenant if it does not exist, and updates the base of its own policy.
    pub async fn prepare_tenant(&self, tenant: &str) -> anyhow::Result<()> {
        if !self.admin.call(ListTenants {}).await?.iter().any(|spec| spec.tenant == tenant) {
            let body = TenantSpec { text_search: Some(true), ..TenantSpec::new(tenant) };
            let request = PutTenant { tenant: tenant.to_owned(), body };
            require_acknowledged(&self.admin.call(request).await?)?;
        }
        policy::prepare_tenant(&self.admin, tenant).await;
        Ok(())
    }

    /// Returns the node's HTTP endpoint.
    pub fn endpoint(&self) -> String {
        self.admin.origin()
    }

    /// Returns an API key that can only request decisions, and only in `tenant`. This is the `saved`
    /// key if it is still such a key, and otherwise a new one.
    pub async fn prepare_key(&self, tenant: &str, saved: Option<String>) -> anyhow::Result<String> {
        if let Some(key) = saved
            && let Ok(caller) = self.admin.with_token(&key).call(GetCaller {}).await
            && (caller.role, caller.tenant.as_deref()) == (Role::Agent, Some(tenant))
        {
            return Ok(key);
        }
        let body = KeySpec {
            groups: Vec::new(),
            name: "local-agents".to_owned(),
            role: Role::Agent,
            tenant: tenant.to_owned(),
            agents: vec!["*".to_owned()],
            home: None,
            ttl_s: 0,
            certificate: None,
            regions: Vec::new(),
        };
        let new_key = self.admin.call(CreateKey { body }).await?;
        require_acknowledged(&new_key.ack)?;
        new_key.key.context("the node did not return an API key")
    }
}

/// Puts a tenant of the running node into observe mode, or enforces it. Returns `true` if its mode has changed.
pub async fn set_observe_mode(layout: &Layout, tenant: &str, observe: bool) -> anyhow::Result<bool> {
    let admin = wait_until_ready(layout).await?;
    let tenants = admin.call(ListTenants {}).await?;
    let is_observed = tenants.iter().any(|spec| spec.tenant == tenant && spec.mode == Some(EnforcementMode::Observe));
    if is_observed == observe {
        return Ok(false);
    }
    let mode = Some(if observe { EnforcementMode::Observe } else { EnforcementMode::Enforce });
    let request = PutTenant { tenant: tenant.to_owned(), body: TenantSpec { mode, ..TenantSpec::new(tenant) } };
    require_acknowledged(&admin.call(request).await?)?;
    Ok(true)
}

/// Returns the id of the user that the node runs as. Creates the system installation's user if it
/// does not exist.
pub fn user_id(layout: &Layout) -> anyhow::Result<u32> {
    if layout.is_system { system::create_user() } else { Ok(rustix::process::geteuid().as_raw()) }
}

/// Waits until the node is ready, and returns a client with its admin token.
///
/// # Errors
/// Fails with exit code 10 if the node exits or is not ready within [`START_TIMEOUT`], or if
/// another program listens on its port.
pub async fn wait_until_ready(layout: &Layout) -> anyhow::Result<AdminClient> {
    let endpoint = configured_ports(layout)?.endpoint();
    let admin = connect(layout)?;
    let runner = Runner::for_layout(layout);
    let deadline = Instant::now() + START_TIMEOUT;
    let mut problem = "it does not listen".to_owned();
    while Instant::now() < deadline {
        if is_port_taken(layout)? {
            let message = format!("another program listens at {endpoint}; run `nethical hook install` again");
            return Err(exit_error(Exit::Unhealthy, message));
        }
        if let Runner::OnDemand(node) = &runner
            && let Some(StartError { message, advice }) = node.exit_error_if_stopped()
        {
            return Err(exit_error(Exit::Unhealthy, [message].into_iter().chain(advice).join(". ")));
        }
        match check_readiness(&admin).await {
            Ok(()) => return Ok(admin),
            Err(reason) => problem = reason,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(exit_error(
        Exit::Unhealthy,
        format!("the node at {endpoint} is not ready ({problem}); see {}", runner.log_location()),
    ))
}

/// Returns the node's CA certificate in PEM format.
pub fn read_ca(layout: &Layout) -> anyhow::Result<String> {
    read_pem(&layout.node.join(CA_FILE))
}

/// Returns a client with the node's admin token, which trusts only the node's CA.
fn connect(layout: &Layout) -> anyhow::Result<AdminClient> {
    let endpoint = configured_ports(layout)?.endpoint();
    AdminClient::with_ca(&endpoint, local::read_admin_token(&layout.node), Some(&layout.node.join(CA_FILE)))
}

/// Returns `true` if a program other than the node responds at the node's endpoint.
fn is_port_taken(layout: &Layout) -> anyhow::Result<bool> {
    let roots = load_certificates(&read_ca(layout)?)?;
    Ok(listener::probe(&configured_ports(layout)?.endpoint(), &roots) == Probe::Unverified)
}

/// Checks that the node is ready. The error is the node's own explanation, if it responds.
async fn check_readiness(admin: &AdminClient) -> Result<(), String> {
    #[derive(Default, Deserialize)]
    struct Readiness {
        checks: Vec<ReadyCheck>,
    }
    let request = admin.clone().anonymous().request(Method::GET, &["readyz"], &[]).with_timeout(READY_TIMEOUT);
    let (status, body) = request.status_and_text().await.map_err(|error| describe_transport_error(&error))?;
    if status == 200 {
        return Ok(());
    }
    let Readiness { checks } = serde_json::from_str(&body).unwrap_or_default();
    Err(checks.iter().map(|check| format!("{}: {}", check.name, check.detail)).join("; "))
}

fn configured_ports(layout: &Layout) -> anyhow::Result<Ports> {
    let path = layout.node.join(NODE_CONFIG_FILE);
    Ports::from_config(&read_text(&path)?).with_context(|| format!("reading the node's ports from {}", path.display()))
}

/// Replaces the node's configuration file, and keeps its owner.
fn replace_config(path: &Path, config: &str) -> anyhow::Result<()> {
    let owner = std::fs::metadata(path)?;
    replace_durably(path, config.as_bytes(), 0o600)
        .and_then(|()| lchown(path, Some(owner.uid()), Some(owner.gid())))
        .with_context(|| format!("writing {}", path.display()))
}

/// Assigns other ports to the stopped node if one of its ports is in use.
fn reassign_ports_if_taken(layout: &Layout) -> anyhow::Result<()> {
    let old = configured_ports(layout)?;
    let deadline = Instant::now() + PORT_RELEASE_TIMEOUT;
    while Instant::now() < deadline {
        if old.are_free() {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    let new = Ports::find_free(layout)?;
    let path = layout.node.join(NODE_CONFIG_FILE);
    replace_config(&path, &old.replace_in_config(&read_text(&path)?, new))?;
    eprint_line(&format!("another program uses a port of the node, so the node has moved to {}", new.endpoint()));
    Ok(())
}

/// Bootstraps the node in a temporary directory and then renames it, so that its directory is never
/// left incomplete.
fn create_node(layout: &Layout) -> anyhow::Result<()> {
    let directory: &Path = &layout.node;
    let temporary = with_suffix(directory, ".draft");
    if temporary.exists() {
        std::fs::remove_dir_all(&temporary).with_context(|| format!("removing {}", temporary.display()))?;
    }
    let mut init = Command::new(&layout.binary);
    init.arg("init").arg(&temporary).args(["--name=laptop", "--region=local", "--host=127.0.0.1", "--partitions=1"]);
    let output = init.output().context("running `nethical init`")?;
    ensure!(output.status.success(), "`nethical init` failed: {}", String::from_utf8_lossy(&output.stderr));
    let path = temporary.join(NODE_CONFIG_FILE);
    let token = local::read_admin_token(&temporary).context("`nethical init` did not create an admin token")?;
    let config = adapt_config(&read_text(&path)?, &token, Ports::find_free(layout)?)?;
    replace_durably(&path, config.as_bytes(), 0o600)?;

    // This directory is never copied, and an interrupted installation may be completed days later.
    remove_expiry(&temporary.join("node-1/data/initial-members.json"))?;
    std::fs::rename(&temporary, directory).with_context(|| format!("creating {}", directory.display()))
}

/// Removes the expiry from the permission to create the cluster. Fails if the file has none, so that a
/// change of its format cannot go unnoticed.
fn remove_expiry(path: &Path) -> anyhow::Result<()> {
    let mut permission: serde_json::Map<String, serde_json::Value> =
        serde_json::from_str(&read_text(path)?).with_context(|| format!("reading {}", path.display()))?;
    ensure!(permission.remove("expires_at").is_some(), "{} has no field `expires_at`", path.display());
    replace_durably(path, &serde_json::to_vec_pretty(&permission)?, 0o600)?;
    Ok(())
}

/// Turns TLS on in the node's configuration if it is off, because clients accept no other node.
/// Returns `true` if the file has changed.
fn enable_tls(layout: &Layout) -> anyhow::Result<bool> {
    let path = layout.node.join(NODE_CONFIG_FILE);
    let config = read_text(&path)?;
    let with_tls = with_tls(&config);
    if with_tls == config {
        return Ok(false);
    }
    replace_config(&path, &with_tls)?;
    Ok(true)
}

/// Returns `config` with TLS on the HTTP port, and with a plaintext port for the console.
fn with_tls(config: &str) -> String {
    let config = config.replace("\nhttp = false\n", "\nhttp = true\n");
    if config.contains("\nconsole = \"") {
        return config;
    }
    config.replace("[listen]\n", "[listen]\nconsole = \"127.0.0.1:0\"\n")
}

/// Rewrites a configuration to use `ports` and TLS, with a separate port for the console. It also
/// sets `listener.developer_token` to `token`, the admin token. The holder of a developer token may
/// approve or deny actions under any approver name. The node accepts clock jumps of up to
/// [`SLEEP_S_MAX`] without confirmation, and keeps one replica, so that its status does not ask for
/// more nodes.
fn adapt_config(config: &str, token: &str, ports: Ports) -> anyhow::Result<String> {
    let config = config.replace("[listener]\n", &format!("[listener]\ndeveloper_token = \"{token}\"\n"));
    let config = with_tls(&config);
    let config = config.replace("[cluster]\n", &format!("[cluster]\nclock_jump_max_s = {SLEEP_S_MAX}\n"));
    let config = config.replace("\nreplicas = 3\n", "\nreplicas = 1\n");
    let config = config.replace("[node]\n", &format!("[node]\nballast_bytes = {BALLAST_BYTES}\n"));
    Ok(Ports::from_config(&config)?.replace_in_config(&config, ports))
}
