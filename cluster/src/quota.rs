//! Handles the operations on limits, and the settlement of reservations.

use std::sync::Arc;

use nethical_protocol::api::*;
use nethical_protocol::control::LimitSpec;
use nethical_protocol::decision::{ActionOutcome, Settlement};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;

use super::timezone::clocks_of;
use crate::admin::usage;
use crate::api::Handlers;
use crate::control::change::commit;
use crate::groups::Core;
use crate::groups::ask::{REQUEST_TIMEOUT, ask_leader};
use crate::message::{ChangeRulesV1, SettleAskV1};

/// Registers the handlers.
pub fn register(core: &Arc<Core>, handlers: &mut Handlers) {
    handlers
        .of(core)
        .on(async |core, _, ListLimits { query }| {
            let wanted = |spec: &LimitSpec| query.tenant.as_ref().is_none_or(|name| *name == spec.tenant);
            let view = core.shared.view();
            Ok(view.limits().filter(|(_, spec)| wanted(spec)).map(|(_, spec)| LimitSpec::clone(spec)).collect())
        })
        .on(async |core, by, PutLimit { body }| {
            let mut spec = body.spec()?;
            spec.offsets = clocks_of(&spec.timezone, core.shared.world.clock.wall_ns())?;
            commit(core, by, ChangeRulesV1::PutLimit(spec)).await
        })
        .on(|core, by, RemoveLimit { tenant, id }| commit(core, by, ChangeRulesV1::RemoveLimit { tenant, id }))
        .on(async |core, _, GetLimitUsage { query }| {
            check_name("agent", &query.agent)?;
            usage::of(core, query).await
        });
}

/// Settles a reservation at the leader of its decision's group.
pub async fn settle(core: &Arc<Core>, decision: DecisionId, outcome: ActionOutcome) -> Result<Settlement, Problem> {
    let group = decision.log.group;
    if !group.is_partition() || !core.groups().any(|known| known == group) {
        return Err(Problem::new(Code::NotFound, format!("there is no decision {decision}")));
    }
    ask_leader(core, group, &SettleAskV1 { decision, outcome }, REQUEST_TIMEOUT).await
}
