//! Handles the operations that create and list tenants.

use std::sync::Arc;

use nethical_env::Env;
use nethical_protocol::api::*;
use nethical_protocol::control::TenantSpec;
use nethical_protocol::error::{Code, Problem};

use crate::agents::{Agents, homes};
use crate::api::Handlers;
use crate::audit::reader::AuditReader;
use crate::control::ControlClient;
use crate::replicas::LocalReplicas;
use crate::rules::cache::Rules;
use crate::runtime::rpc::rpcs;
use crate::runtime::topology::TopologyWatch;
use crate::tenants::deletion::{AgentsLeftRequestV1, AgentsLeftResponseV1};

pub mod deletion;

/// Creates, lists and deletes tenants.
pub struct Tenants {
    pub env: Env,
    pub topology: Arc<TopologyWatch>,
    pub rules: Arc<Rules>,
    pub replicas: Arc<LocalReplicas>,
    pub control: Arc<ControlClient>,
    pub reader: Arc<AuditReader>,
    pub agents: Arc<Agents>,
}

/// Registers the API handlers that list, create and update tenants.
pub fn register(tenants: &Arc<Tenants>, handlers: &mut Handlers) {
    handlers
        .of(tenants)
        .on(async |tenants, caller, ListTenants {}| {
            let view = tenants.rules.view();
            Ok(view.tenants().map(|tenant| &tenant.spec).filter(|spec| caller.sees(&spec.tenant)).cloned().collect())
        })
        .on(async |tenants, caller, PutTenant { tenant, body }| {
            if !body.tenant.is_empty() && body.tenant != tenant {
                return Err(Problem::new(
                    Code::InvalidChange,
                    "the tenant names in the request body and the URL path \
                    differ; use the same name in both",
                ));
            }
            body.sla.map_or(Ok(()), |targets| targets.check())?;
            body.retention.map_or(Ok(()), |retention| retention.check())?;
            body.tier_ages.map_or(Ok(()), |ages| ages.check())?;
            homes::put_tenant(&tenants.agents, caller, TenantSpec { tenant, ..body }).await
        });
}

rpcs! {
    Tenants;
    117: AgentsLeftRequestV1 => AgentsLeftResponseV1;
}
