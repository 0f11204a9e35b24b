//! Exports the cluster's configuration, and applies a desired one (configuration as code).
//!
//! The node that receives a request [plans](plan) the changes on a copy of the control state, which
//! validates all of them. It then submits them one at a time on behalf of the caller. Applying is
//! therefore not atomic, but it is safe to repeat.

use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::api::{ApplyConfiguration, ApplyRequest, ApplyResult, ExportConfiguration, ItemState};
use nethical_protocol::control::ControlAck;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Class, Problem};

use crate::governance::agents::{Agents, homes};
use crate::governance::auth::Auth;
use crate::governance::policy::Policies;
use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::change::commit;
use crate::replicas::control_sync::messages::ControlChangeV1;
use crate::reporting::notifications::Notifications;
use crate::runtime::api::Handlers;

mod export;
mod plan;
mod unmanaged;

/// Time after which a request starts no further change.
const APPLY_TIME_MAX: Duration = Duration::from_secs(3);

/// The features whose configuration is exported and applied.
pub struct ConfigurationServices {
    pub control: Arc<ControlClient>,
    pub agents: Arc<Agents>,
    pub auth: Arc<Auth>,
    pub notifications: Arc<Notifications>,
    pub policy: Arc<Policies>,
}

/// Registers the API handlers that export and apply a configuration.
pub fn register(configurations: &Arc<ConfigurationServices>, handlers: &mut Handlers) {
    handlers
        .for_feature(configurations)
        .on(async |services, _, ExportConfiguration {}| {
            export::configuration(&services.control.control_cache.view(), &services.notifications)
        })
        .on(|services, caller, ApplyConfiguration { body }| Box::pin(apply(services, caller, body)));
}

/// Plans the changes and submits them in order. It stops after a change that failed or is not yet
/// acknowledged, or after [`APPLY_TIME_MAX`]. The remaining changes, and all changes of a dry run,
/// are reported as planned.
async fn apply(
    services: Arc<ConfigurationServices>,
    caller: Arc<Caller>,
    request: ApplyRequest,
) -> Result<ApplyResult, Problem> {
    let topology = services.control.topology.latest();
    let (steps, kept) = plan::plan(&services, &caller, topology, &request).await?;

    let clock = &services.control.env.clock;
    let unmanaged = unmanaged::list(&services.control.control_cache.view(), &request.configuration);
    let deadline = clock.now() + APPLY_TIME_MAX;
    let mut is_stopped = request.dry_run;
    let mut changes = Vec::new();
    for plan::Step { mut change, command, secret } in steps {
        if !is_stopped {
            let result = submit(&services, &caller, command).await;
            change.state = match &result {
                Ok(ack) if !ack.is_pending() => ItemState::Applied,
                Err(problem) if problem.code.class() != Class::Unknown => ItemState::Failed,
                _ => ItemState::Pending,
            };
            if let Err(problem) = result {
                change.message = problem.detail;
            }
            if let Some(secret) = secret.filter(|_| change.state != ItemState::Failed) {
                change.message = format!("the signing secret is shown only once: {secret}\n{}", change.message);
            }
            is_stopped = change.state != ItemState::Applied || clock.now() >= deadline;
        }
        changes.push(change);
    }
    Ok(ApplyResult { changes, kept, unmanaged })
}

/// Commits one change. A tenant takes a separate path, because a change of its homes has several steps.
async fn submit(
    services: &ConfigurationServices,
    caller: &Arc<Caller>,
    command: ControlChangeV1,
) -> Result<ControlAck, Problem> {
    match command {
        ControlChangeV1::PutTenant(spec) => homes::put_tenant(&services.agents, caller.clone(), spec).await,
        command => commit(services.control.clone(), caller.clone(), command).await,
    }
}
