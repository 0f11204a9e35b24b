//! Passes a caller's actions to the cluster, and returns one answer for each, in order.
//!
//! One pass checks bounds and permissions, and splits the batch by tenant and mode. Refused items
//! never reach the cluster. If the cluster exceeds its own deadline, the answer is
//! `outcome-unknown`, because the actions may have been proposed. Answers are large, so they are
//! put in order in place.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all, ready};

use nethical_cluster::admission::floods::weight;
use nethical_protocol::action::{Action, Cost};
use nethical_protocol::api::Answered;
use nethical_protocol::control::caller::{Permission, forbidden};
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::decision::dry_run::DryRunAnswer;
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::GroupId;
use nethical_protocol::request::Mode;
use nethical_protocol::topology::Addresses;

use super::{Authorized, claims};
use crate::server::admission::fair_share::holder_for;
use crate::server::admission::rates::failed;
use crate::server::submit::{Answer, Item, Refusal, check, id, refuse};
use crate::telemetry::metrics::Batch;
use crate::telemetry::traces::Spans;

/// Time after the deadline at which the listener answers instead of the cluster.
const DEADLINE_GRACE: Duration = Duration::from_secs(1);
/// Maximum number of leaders that one response names.
const LEADERS_MAX: usize = 32;

/// The items of a batch that have one tenant and one mode.
struct SubBatch {
    actions: Vec<Action>,
    /// Each action's position in the batch, its request id and its agent.
    slots: Vec<(usize, String, String)>,
}

impl Authorized {
    /// Has items decided.
    pub async fn decide(&self, items: Vec<Item>, deadline: Duration) -> Vec<ItemAnswer> {
        let answers = self.submit(items.into_iter().map(|item| (item, Mode::Enforce)).collect(), deadline).await;
        answers
            .into_iter()
            .filter_map(|answer| if let Answer::Decided(it) = answer { Some(it) } else { None })
            .collect()
    }

    /// Has items judged without deciding them.
    pub async fn dry_run(&self, items: Vec<Item>, deadline: Duration) -> Vec<DryRunAnswer> {
        let answers = self.submit(items.into_iter().map(|item| (item, Mode::DryRun)).collect(), deadline).await;
        answers.into_iter().filter_map(|answer| if let Answer::DryRun(it) = answer { Some(it) } else { None }).collect()
    }

    /// Has each item decided or judged, as its mode says.
    pub async fn submit(&self, items: Vec<(Item, Mode)>, deadline: Duration) -> Vec<Answer> {
        let batch = Batch::start(self.origin.listener);
        let permit = self.admission.admit_batch(&self.caller, items.len());
        let total = items.len();
        let mut answers = Vec::<Answer>::new();
        let mut positions = Vec::<usize>::new();
        let mut split: BTreeMap<(String, Mode), SubBatch> = BTreeMap::new();
        for (position, (item, mode)) in items.into_iter().enumerate() {
            match item.and_then(|action| self.admissible(action)) {
                Ok(action) => {
                    self.weight.admissible.fetch_add(weight(&action) as u32, Ordering::Relaxed);
                    // Most batches have one tenant and one mode.
                    let size = if split.is_empty() { total - position } else { 0 };
                    let empty = || SubBatch { actions: Vec::with_capacity(size), slots: Vec::with_capacity(size) };
                    let own = split.entry((action.tenant.clone(), mode)).or_insert_with(empty);
                    own.slots.push((position, action.request_id.clone(), action.agent.clone()));
                    own.actions.push(action);
                }
                Err(Refusal { request_id, problem, tenant, agent }) => {
                    self.trace(&problem, &request_id, (&tenant, &agent));
                    answers.reserve_exact(total - answers.len());
                    answers.push(Answer::failed(mode, request_id, problem));
                    positions.push(position);
                }
            }
        }
        let passed: Vec<Vec<Answer>> = if let Some(shed) = permit.as_ref().err() {
            split.iter_mut().map(|((_, mode), own)| failed(std::mem::take(&mut own.actions), *mode, shed)).collect()
        } else {
            let passed = split.iter_mut().map(|((tenant, mode), own)| self.pass(tenant, *mode, own, deadline));
            join_all(passed.collect::<Vec<_>>()).await
        };
        for (((tenant, mode), own), passed) in split.into_iter().zip(passed) {
            let mut count = Answered { tenant, decided: 0, failed: 0, took: batch.elapsed() };
            for ((position, _, agent), answer) in own.slots.into_iter().zip(&passed) {
                match answer.outcome() {
                    (_, None) => count.decided += 1,
                    (request_id, Some(problem)) => {
                        // Refusals and redirects are the caller's doing, and count for no service level.
                        count.failed += u64::from(!matches!(problem.code.class(), Class::Refused | Class::Redirect));
                        self.trace(problem, request_id, (&count.tenant, &agent));
                    }
                }
                positions.push(position);
            }
            if answers.is_empty() {
                answers = passed;
            } else {
                answers.extend(passed);
            }
            if mode == Mode::Enforce && count.decided + count.failed > 0 {
                self.service.answered(&count);
            }
        }
        permute(&mut answers, positions);
        batch.finish(answers.iter().map(Answer::verdict));
        answers
    }

    /// Returns the partitions of these answers that another node leads, each with the `listener` of
    /// that node. Clients can send their next actions there.
    pub fn leaders<'a>(
        &self,
        answers: impl IntoIterator<Item = &'a ItemAnswer>,
        listener: fn(Addresses) -> String,
    ) -> Vec<(GroupId, String)> {
        let mut leaders = Vec::<(GroupId, String)>::new();
        let mut last = None;
        let groups = answers.into_iter().filter_map(|answer| Some(answer.result.as_ref().ok()?.decision_id.log.group));
        for group in groups.filter(|group| last.replace(*group) != Some(*group)) {
            if leaders.len() < LEADERS_MAX && leaders.iter().all(|(known, _)| *known != group) {
                let address = self.service.forwards_to(group).map(listener).filter(|address| !address.is_empty());
                leaders.extend(address.map(|address| (group, address)));
            }
        }
        leaders
    }

    /// Returns an action that is within its bounds and that the caller may ask for, without facts
    /// that the caller may not state.
    fn admissible(&self, mut action: Action) -> Item {
        match self.check_action(&mut action) {
            Ok(()) => Ok(action),
            Err(problem) => {
                let Action { request_id, tenant, agent, .. } = action;
                Err(Refusal { tenant, agent, ..refuse(id::shortened(&request_id), problem) })
            }
        }
    }

    fn check_action(&self, action: &mut Action) -> Result<(), Problem> {
        action.cost = std::mem::take(&mut action.cost).into_iter().map(Cost::counted).collect::<Result<_, _>>()?;
        check(action)?;
        self.check(Permission::Decide, Some(&action.tenant))?;
        if !self.caller.may_act_for(&action.agent) {
            let agents = self.caller.agents.join(", ");
            return Err(forbidden(format!("this credential asks for {agents}, not for {:?}", action.agent)));
        }
        // Before the action is in a span, which would be exported from here.
        self.service.check_residency(&action.tenant, Some(&action.agent))?;
        if self.caller.role.may(Permission::Assert) { Ok(()) } else { claims::demote(action) }
    }

    /// Passes actions to the cluster at their tenant's rate. Returns one answer for each, even if the
    /// cluster fails.
    async fn pass(&self, tenant: &str, mode: Mode, own: &mut SubBatch, deadline: Duration) -> Vec<Answer> {
        let call_service = |actions, left| self.call_service(mode, actions, left);
        let actions = (std::mem::take(&mut own.actions), mode, deadline);
        let passed = self.admission.rates.pass((holder_for(tenant), &self.caller.credential), actions, &call_service);
        let detail = match tokio::time::timeout(deadline + DEADLINE_GRACE, passed).await {
            Ok(answers) if answers.len() == own.slots.len() => return answers,
            Ok(_) => "answers are missing in the batch",
            Err(_) => "no answer came inside the deadline",
        };
        let problem = Problem::new(if mode == Mode::DryRun { Code::NoQuorum } else { Code::OutcomeUnknown }, detail);
        tracing::error!(%problem, actions = own.slots.len(), "the cluster failed to answer");
        own.slots.iter().map(|(_, request_id, _)| Answer::failed(mode, request_id.clone(), problem.clone())).collect()
    }

    /// Asks the cluster, unless the credential was revoked while the actions waited.
    fn call_service(&self, mode: Mode, actions: Vec<Action>, deadline: Duration) -> BoxFuture<'_, Vec<Answer>> {
        // Actions that are shed before this point earn no allowance of CPU time.
        self.weight.passed.fetch_add(actions.iter().map(weight).sum::<u64>() as u32, Ordering::Relaxed);
        match (self.service.check_admitted(&self.caller), mode) {
            (Err(problem), _) => ready(failed(actions, mode, &problem)).boxed(),
            (Ok(()), Mode::Enforce) => {
                let spans = Spans::begin(&actions);
                let decided = self.service.decide(actions, deadline).inspect(|answers| spans.end(answers));
                decided.map(|answers| answers.into_iter().map(Answer::Decided).collect()).boxed()
            }
            (Ok(()), Mode::DryRun) => self
                .service
                .dry_run(actions, deadline)
                .map(|answers| answers.into_iter().map(Answer::DryRun).collect())
                .boxed(),
        }
    }
}

/// Moves each answer to its position, by following the cycles of the permutation.
fn permute(answers: &mut [Answer], mut positions: Vec<usize>) {
    for at in 0..answers.len() {
        while positions[at] != at {
            let to = positions[at];
            answers.swap(at, to);
            positions.swap(at, to);
        }
    }
}
