//! Reverts policies, limits and tenant settings to a point in time. In this module, a *rule* is one
//! policy, limit or setting.
//!
//! The leader of the control group, which stores the configuration, returns the earlier value of
//! each rule ([`crate::rules::undo`]). The node that received the request compares these values
//! with the current ones ([`plan`]). For each difference, it submits an ordinary configuration
//! change on behalf of the caller. A revert is therefore not atomic, but it is safe to repeat.

use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::api::*;
use nethical_protocol::control::caller::{Caller, forbidden};
use nethical_protocol::control::{ControlAck, EVERY_TENANT, LimitEdit, LimitOwner};
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::GroupId;
use nethical_protocol::time;

use crate::api::Handlers;
use crate::control::ControlClient;
use crate::control::change::{await_revision, commit};
use crate::control::messages::{ChangeRulesV1, UndoRequestV1};
use crate::policy::{Candidate, Policies, assess};
use crate::quota::timezone::clocks_of;
use crate::replicas::leaders::call_leader;
use crate::revert::plan::Step;
use crate::rules::ControlCommandV1;
use crate::rules::tenant_policies::BundleChangeV1;
use crate::rules::undo::UndoV1;
use crate::runtime::rpc::REQUEST_TIMEOUT;

mod plan;

/// Time budget of one revert request. Once it is used up, the request finishes the current policy,
/// limit or setting, and returns a cursor from which the next request continues.
const PAGE_TIME: Duration = Duration::from_secs(1);
/// How far in the future the target time may be, in nanoseconds. This allows for a caller whose
/// clock is ahead.
const AHEAD_NS_MAX: u64 = 60_000_000_000;

/// Reverts policies, limits and tenant settings to a point in time.
pub struct Reverts {
    pub control: Arc<ControlClient>,
    pub policy: Arc<Policies>,
}

/// Registers the API handler for reverts.
pub fn register(reverts: &Arc<Reverts>, handlers: &mut Handlers) {
    handlers.of(reverts).on(async |reverts, caller, RevertRules { body }| reverts.page(&caller, &body).await);
}

impl Reverts {
    async fn page(&self, caller: &Arc<Caller>, request: &RevertRequest) -> Result<RevertPage, Problem> {
        let Self { control, .. } = self;
        let clock = &control.env.clock;
        let at_ns = self.time_of(request)?;
        request.tenant.iter().try_for_each(|tenant| check_name("tenant", tenant))?;
        let cursor = request.cursor.clone().unwrap_or_default();
        let asked = UndoRequestV1 { at_ns, tenant: request.tenant.clone(), cursor };
        let past = call_leader(&control.replicas, GroupId::CONTROL, &asked, REQUEST_TIMEOUT).await?;
        await_revision(control, past.revision).await;
        if control.rules.view().revision() < past.revision {
            return Err(Problem::new(
                Code::NotReady,
                "this node's copy of the cluster configuration is not up to date; try again",
            )
            .retry_after_ms(500));
        }
        if let Some(tenant) = request.tenant.as_ref().filter(|name| past.records.is_empty() && *name != EVERY_TENANT) {
            control.rules.tenant(tenant)?;
        }
        let mut page = RevertPage { earliest_ns: past.complete_since_ns, ..RevertPage::default() };
        let until = clock.now() + PAGE_TIME;
        for record in &past.records {
            page.steps.extend(self.revert(caller, request, record, at_ns).await);
            page.cursor = Some(record.cursor());
            if clock.now() >= until {
                break;
            }
        }
        Ok(page)
    }

    fn time_of(&self, request: &RevertRequest) -> Result<u64, Problem> {
        let malformed = || Problem::new(Code::MalformedRequest, format!("`to` must be {}", time::ABSOLUTE));
        let at_ns = time::absolute(&request.to).ok_or_else(malformed)?;
        if at_ns > self.control.env.clock.wall_ns().saturating_add(AHEAD_NS_MAX) {
            let detail = format!("{} is in the future; a time without a zone is UTC", time::rfc3339(at_ns));
            return Err(Problem::new(Code::InvalidChange, detail));
        }
        Ok(at_ns)
    }

    /// Executes the steps that restore one policy, limit or setting to its value at `at_ns`, and
    /// returns the result of each step.
    async fn revert(
        &self,
        caller: &Arc<Caller>,
        request: &RevertRequest,
        record: &UndoV1,
        at_ns: u64,
    ) -> Vec<RevertStep> {
        let mut taken: Vec<RevertStep> = Vec::new();
        let steps = plan::steps(&self.control.rules.view(), record, at_ns);
        for Step { rule, from, to, change, message } in steps {
            let (state, message) = match change {
                None => (RevertState::Refused, message),
                Some(change) => match self.take(caller, request, change).await {
                    Ok((ack, effects)) => {
                        let state = match ack {
                            None => RevertState::Planned,
                            Some(ack) if ack.is_pending() => RevertState::Pending,
                            Some(_) => RevertState::Reverted,
                        };
                        let separator = if message.is_empty() || effects.is_empty() { "" } else { "; " };
                        (state, format!("{message}{separator}{effects}"))
                    }
                    Err(problem) if problem.code.class() == Class::Unknown => (RevertState::Unknown, problem.detail),
                    Err(problem) => (RevertState::Refused, problem.detail),
                },
            };
            taken.push(RevertStep { tenant: record.tenant.clone(), rule, from, to, state, message });
        }
        taken
    }

    /// Runs the same checks as the change's regular API operation, and then commits the change.
    /// Returns the acknowledgement, which is `None` in a dry run, and the effects of an activation,
    /// which are empty for other changes.
    async fn take(
        &self,
        caller: &Arc<Caller>,
        request: &RevertRequest,
        mut change: ChangeRulesV1,
    ) -> Result<(Option<ControlAck>, String), Problem> {
        authorize(caller, &change)?;
        let effects = if let Some((tenant, digest)) = activation(&change) {
            let digest = hex::encode(digest);
            assess(&self.policy, tenant, Candidate::Stored(&digest), request.force).await?.message
        } else if let ChangeRulesV1::TenantPolicy(tenant, BundleChangeV1::Deactivate) = &change {
            assess(&self.policy, Some(tenant.as_str()), Candidate::Text(""), true).await?.message
        } else {
            String::new()
        };
        if let ChangeRulesV1::Command(command) = &mut change {
            self.complete_limit_change(command, LimitOwner::of(caller), request.force)?;
        }
        if request.dry_run {
            return Ok((None, effects));
        }
        Ok((Some(commit(self.control.clone(), caller.clone(), change).await?), effects))
    }

    /// If `command` changes a limit, adds the caller's authority and the limit's UTC offsets. Also
    /// runs the control group's checks on the edit, so that a dry run reports a refusal.
    fn complete_limit_change(
        &self,
        command: &mut ControlCommandV1,
        caller: LimitOwner,
        force: bool,
    ) -> Result<(), Problem> {
        let view = self.control.rules.view();
        match command {
            ControlCommandV1::PutLimit(spec, edit) => {
                spec.offsets = clocks_of(&spec.timezone, self.control.env.clock.wall_ns())?;
                *edit = LimitEdit { by: caller, create_only: false, reset_usage: force };
                edit.check(view.limit_named(&spec.tenant, &spec.id), spec).map_err(|mut problem| {
                    if problem.code == Code::UsageWouldReset {
                        problem.detail += "; use --force to revert it anyway";
                    }
                    problem
                })
            }
            ControlCommandV1::RemoveLimit { tenant, id, by } => {
                *by = caller;
                view.limit_named(tenant, id).map_or(Ok(()), |old| caller.check_may_change(old))
            }
            _ => Ok(()),
        }
    }
}

/// If `change` activates a bundle, returns the tenant and the bundle's digest.
fn activation(change: &ChangeRulesV1) -> Option<(Option<&str>, &[u8; 32])> {
    match change {
        ChangeRulesV1::TenantPolicy(tenant, BundleChangeV1::Activate(digest)) => Some((Some(tenant), digest)),
        ChangeRulesV1::Command(ControlCommandV1::ActivateBundle { digest }) => Some((None, digest)),
        _ => None,
    }
}

/// Checks that the caller has the permission that the change's regular API operation requires.
fn authorize(caller: &Caller, change: &ChangeRulesV1) -> Result<(), Problem> {
    use ControlCommandV1 as Command;
    let activate =
        |tenant| ActivatePolicy { digest: String::new(), query: ActivateQuery { tenant, ..Default::default() } };
    let authorized = match change.clone() {
        ChangeRulesV1::PutTenant(body) => PutTenant { tenant: body.tenant.clone(), body }.authorize(caller),
        ChangeRulesV1::TenantPolicy(tenant, _) => activate(Some(tenant)).authorize(caller),
        ChangeRulesV1::Command(command) => match command {
            Command::PutLimit(spec, _) => {
                PutLimit { query: PutLimitQuery::default(), body: LimitRequest::from(&spec) }.authorize(caller)
            }
            Command::RemoveLimit { tenant, id, .. } => RemoveLimit { tenant, id }.authorize(caller),
            Command::PutQuarantine(body) => PutQuarantineRules { body }.authorize(caller),
            Command::ActivateBundle { .. } => activate(None).authorize(caller),
            _ => Err(forbidden("a revert cannot make this kind of change")),
        },
        _ => Err(forbidden("a revert cannot make this kind of change")),
    };
    authorized.map(drop)
}
