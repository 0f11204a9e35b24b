//! Handles the operations that create and list tenants.

use std::sync::Arc;

use nethical_protocol::api::*;
use nethical_protocol::control::TenantSpec;
use nethical_protocol::error::{Code, Problem};

use crate::api::Handlers;
use crate::control::change::commit;
use crate::groups::Core;
use crate::message::ChangeRulesV1;

/// Registers the handlers.
pub fn register(core: &Arc<Core>, handlers: &mut Handlers) {
    handlers
        .of(core)
        .on(async |core, caller, ListTenants {}| {
            let view = core.shared.view();
            Ok(view.tenants().map(|tenant| &tenant.spec).filter(|spec| caller.sees(&spec.tenant)).cloned().collect())
        })
        .on(async |core, caller, PutTenant { tenant, body }| {
            if !body.tenant.is_empty() && body.tenant != tenant {
                return Err(Problem::new(Code::InvalidControl, "the body names another tenant than the path"));
            }
            body.sla.map_or(Ok(()), |targets| targets.check())?;
            body.retention.map_or(Ok(()), |retention| retention.check())?;
            body.tier_ages.map_or(Ok(()), |ages| ages.check())?;
            commit(core, caller, ChangeRulesV1::PutTenant(TenantSpec { tenant, ..body })).await
        });
}
