//! The laptop node: a local cluster with one node and one partition, which authorizes the tool
//! calls of one user's coding agents. Its directory has this layout:
//!
//! ```text
//! DIR/admin-token, ca/, node-1/    created by `nethical init`
//! DIR/hook-<agent>.key             the hook's API key, which can only request decisions
//! DIR/pid, log                     process id and log, if there is no service manager
//! ```

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use reqwest::Method;

use nethical_protocol::api::{CreateKey, GetCaller, KeySpec, ListTenants, PutTenant};
use nethical_protocol::control::TenantSpec;
use nethical_protocol::control::caller::Role;

use super::{installed, policy, service};
use crate::connect::http::Admin;
use crate::connect::local::{self, LAPTOP_ENDPOINT};
use crate::files::{read_text, read_text_if_exists, replace_durably, with_suffix};
use crate::output::{Exit, remark, require_acknowledged, stop};

/// The default tenant for coding agents.
pub const TENANT: &str = "coding";
/// Path of the node's configuration file, relative to the laptop node's directory.
const CONFIG: &str = "node-1/config.toml";
/// Maps each default port of `nethical init` to the port that the laptop node uses instead, to
/// avoid conflicts with other clusters.
const PORTS: [(u16, u16); 3] = [(8000, 8601), (9000, 9601), (9100, 9701)];
/// Timeout for the node to start or stop.
const WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A handle to the running laptop node, authenticated as its administrator.
pub struct Laptop {
    admin: Admin,
}

impl Laptop {
    /// Creates the node if it does not exist, starts it with `binary` if it is not running, and
    /// waits until it is ready.
    ///
    /// # Errors
    /// Fails if another program is using the node's port, or if the node does not become ready.
    pub async fn start(binary: &Path) -> anyhow::Result<Self> {
        let directory = local::laptop_directory()?;
        let is_running = local::is_listening(LAPTOP_ENDPOINT);
        if !local::has_laptop_node() {
            ensure!(
                !is_running,
                "another program is listening on {LAPTOP_ENDPOINT}; stop it, or specify a node with --endpoint"
            );
            create(&directory, binary)?;
            remark(&format!("the node's data and keys are in {}", directory.display()));
        }
        if !is_running {
            let config = directory.join(CONFIG);
            let hooks = installed::list_path()?;
            let config = config.display().to_string();
            let hooks = hooks.display().to_string();
            let arguments = ["node".to_owned(), "--config".to_owned(), config, "--watch-hooks".to_owned(), hooks];
            service::start(&directory, &binary.to_string_lossy(), &arguments)?;
        }
        let admin = Admin::new(LAPTOP_ENDPOINT, local::token_in(&directory))?;
        let probe = admin.clone().anonymous();
        let deadline = Instant::now() + WAIT;
        while !matches!(probe.request(Method::GET, &["readyz"], &[]).within(WAIT).answer().await, Ok((200, _))) {
            if Instant::now() > deadline {
                let log = service::log_place(&directory);
                return Err(stop(Exit::Unhealthy, format!("the node at {LAPTOP_ENDPOINT} is not ready; see {log}")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        policy::prepare_cluster(&admin).await?;
        Ok(Self { admin })
    }

    /// Creates the tenant if it does not exist, and updates the base of its own policy.
    pub async fn prepare_tenant(&self, tenant: &str) -> anyhow::Result<()> {
        if !self.admin.call(ListTenants {}).await?.iter().any(|spec| spec.tenant == tenant) {
            let created = PutTenant { tenant: tenant.to_owned(), body: TenantSpec::named(tenant) };
            require_acknowledged(&self.admin.call(created).await?)?;
        }
        policy::prepare_tenant(&self.admin, tenant).await;
        Ok(())
    }

    /// Ensures that the file at [`token_file`] contains an API key that can only request decisions,
    /// and only for this agent.
    pub async fn prepare_key(&self, tenant: &str, agent: &str) -> anyhow::Result<()> {
        let file = token_file(agent)?;
        if let Some(key) = read_text_if_exists(&file)?
            && let Ok(caller) = self.admin.with_token(&key).call(GetCaller {}).await
            && (caller.role, caller.tenant.as_deref()) == (Role::Agent, Some(tenant))
            && caller.agents == [agent]
        {
            return Ok(());
        }
        let body = KeySpec {
            groups: Vec::new(),
            name: format!("hook-{}", file_name(agent)),
            role: Role::Agent,
            tenant: tenant.to_owned(),
            agents: vec![agent.to_owned()],
            home: None,
            ttl_s: 0,
            certificate: None,
        };
        let made = self.admin.call(CreateKey { body }).await?;
        require_acknowledged(&made.ack)?;
        let key = made.key.context("the node did not return an API key")?;
        replace_durably(&file, key.as_bytes(), 0o600).with_context(|| format!("writing {}", file.display()))
    }
}

/// Returns the path of the file that contains the API key of an agent's hook.
pub fn token_file(agent: &str) -> anyhow::Result<PathBuf> {
    Ok(local::laptop_directory()?.join(format!("hook-{}.key", file_name(agent))))
}

/// Stops the node and removes its service. The node's directory is not deleted, because it contains
/// the audit trail.
pub async fn shut_down() -> anyhow::Result<()> {
    let directory = local::laptop_directory()?;
    let deadline = Instant::now() + WAIT;
    service::stop(&directory)?;
    while local::is_listening(LAPTOP_ENDPOINT) {
        ensure!(Instant::now() < deadline, "a node is still running at {LAPTOP_ENDPOINT}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    remark(&format!("the node is stopped; its audit trail and keys stay in {}", directory.display()));
    Ok(())
}

fn file_name(name: &str) -> String {
    name.replace(|letter: char| !letter.is_alphanumeric() && letter != '-', "_")
}

/// Bootstraps the node in a temporary directory and then renames it, so that `directory` is never
/// left incomplete.
fn create(directory: &Path, binary: &Path) -> anyhow::Result<()> {
    let draft = with_suffix(directory, ".draft");
    if draft.exists() {
        std::fs::remove_dir_all(&draft).with_context(|| format!("removing {}", draft.display()))?;
    }
    let mut init = Command::new(binary);
    init.arg("init").arg(&draft).args(["--name=laptop", "--region=local", "--host=127.0.0.1", "--partitions=1"]);
    let output = init.output().context("running `nethical init`")?;
    ensure!(output.status.success(), "`nethical init` failed: {}", String::from_utf8_lossy(&output.stderr));
    let path = draft.join(CONFIG);
    let token = local::token_in(&draft).context("`nethical init` did not create an admin token")?;
    replace_durably(&path, for_laptop(&read_text(&path)?, &token).as_bytes(), 0o600)?;
    std::fs::rename(&draft, directory).with_context(|| format!("creating {}", directory.display()))
}

/// Rewrites a configuration to use the laptop node's ports. It also sets `listener.developer_token`
/// to `token`, the admin token. The holder of a developer token may approve or deny actions under
/// any approver name.
fn for_laptop(config: &str, token: &str) -> String {
    let config = config.replace("[listener]\n", &format!("[listener]\ndeveloper_token = \"{token}\"\n"));
    PORTS.iter().fold(config, |config, (from, to)| config.replace(&format!(":{from}\""), &format!(":{to}\"")))
}
