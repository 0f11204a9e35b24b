//! Keeps the laptop node's policy on the newest version of the base for coding agents, without
//! changing the user's own rules.

use anyhow::Context;

use nethical_policy::layer::Base;
use nethical_protocol::api::{ActivateQuery, GetPolicy, PolicyQuery, PolicyView, PutPolicy};

use crate::connect::http::Admin;
use crate::output::{remark, require_acknowledged};

/// Activates the base `coding-agent` on a node that still has its initial policy. Any other policy
/// is kept, and is moved to the newest version of its base.
///
/// The base belongs to the cluster's policy, so it protects every tenant, including tenants that
/// are created later.
pub async fn prepare_cluster(admin: &Admin) -> anyhow::Result<()> {
    let active = admin.call(GetPolicy { query: PolicyQuery::default() }).await?;
    if active.text != Base::DEFAULT.empty_layer() {
        upgrade(admin, None, active).await;
        return Ok(());
    }
    let query = ActivateQuery { tenant: None, force: true };
    let put = admin.call(PutPolicy { query, body: Base::CODING_AGENT.empty_layer() }).await;
    require_acknowledged(&put.context("activating the policy for coding agents")?.ack)?;
    remark("activated the policy for coding agents; add your own rules with `nethical policy put FILE --activate`");
    Ok(())
}

/// Moves the tenant's own policy, if it has one, to the newest version of its base.
pub async fn prepare_tenant(admin: &Admin, tenant: &str) {
    let tenant = Some(tenant.to_owned());
    if let Ok(active) = admin.call(GetPolicy { query: PolicyQuery { tenant: tenant.clone() } }).await {
        upgrade(admin, tenant, active).await;
    }
}

/// Activates the same layer again if the node has a newer version of its base. A failure is only
/// reported, because the active policy still protects the user.
async fn upgrade(admin: &Admin, tenant: Option<String>, active: PolicyView) {
    let Some(base) = active.base.filter(|base| base.latest_version > base.version) else { return };
    let latest = base.latest_version;
    let query = ActivateQuery { tenant, force: false };
    let put = admin.call(PutPolicy { query, body: active.text }).await;
    match put.and_then(|done| require_acknowledged(&done.ack).map(|()| done.replay.message)) {
        Ok(summary) => remark(&format!("moved your policy from the base {base} to version {latest}: {summary}")),
        Err(error) => remark(&format!("could not move your policy from the base {base} to version {latest}: {error}")),
    }
}
