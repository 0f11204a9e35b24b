//! Handles the operations that create and list tenants.

use std::sync::Arc;

use nethical_env::Env;
use nethical_protocol::api::*;
use nethical_protocol::control::TenantSpec;
use nethical_protocol::error::{Code, Problem};

use crate::control::state::cache::ControlCache;
use crate::governance::agents::{Agents, homes};
use crate::governance::erasure::Erasure;
use crate::replicas::LocalReplicas;
use crate::replicas::control_sync::ControlClient;
use crate::runtime::api::Handlers;
use crate::runtime::topology::TopologyWatch;

pub mod deletion;

/// Creates, lists and deletes tenants.
pub struct Tenants {
    pub env: Env,
    pub topology: Arc<TopologyWatch>,
    pub control_cache: Arc<ControlCache>,
    pub replicas: Arc<LocalReplicas>,
    pub control: Arc<ControlClient>,
    pub agents: Arc<Agents>,
    pub erasure: Arc<Erasure>,
}

/// Registers the API handlers that list, create and update tenants.
pub fn register(tenants: &Arc<Tenants>, handlers: &mut Handlers) {
    handlers
        .for_feature(tenants)
        .on(async |tenants, caller, ListTenants {}| {
            let view = tenants.control_cache.view();
            Ok(view
                .tenants()
                .map(|tenant| &tenant.spec)
                .filter(|spec| caller.may_access_tenant(&spec.tenant))
                .cloned()
                .collect())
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
