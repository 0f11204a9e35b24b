//! Submits a caller's actions to the cluster, and returns one [`ItemResult`] per action in the
//! original order.
//!
//! A single pass over the batch checks size limits and permissions, and splits the batch by tenant
//! and by mode (decision or dry run). Refused items never reach the cluster. If the cluster misses
//! its deadline, the result is `outcome-unknown`, because the actions may already be in the Raft
//! log.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;

use nethical_cluster::decide::scheduler::{SMALL_BYTES_MAX, Scheduler};
use nethical_protocol::action::{Action, Cost};
use nethical_protocol::api::RequestOutcomes;
use nethical_protocol::control::caller::{Permission, forbidden};
use nethical_protocol::decision::ItemAnswer;
use nethical_protocol::decision::dry_run::DryRunAnswer;
use nethical_protocol::error::{Class, Code, Problem};
use nethical_protocol::ids::{GroupId, KeyedId};
use nethical_protocol::media::Media;
use nethical_protocol::request::{Mode, extract_user};
use nethical_protocol::topology::Addresses;

use super::{Authorized, claims};
use crate::server::admission::rates::{ActionRateLimiter, weight};
use crate::server::submit::{Item, ItemResult, Refusal, check, id, refuse};
use crate::telemetry::metrics::count_remaining_items;
use crate::telemetry::traces::Spans;

/// How long the listener waits for the cluster after the deadline before it returns an error
/// itself.
const DEADLINE_GRACE: Duration = Duration::from_secs(1);
/// Minimum response time of a request whose actions are all rejected with `overloaded`.
const REJECTION_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of partition leaders whose addresses one response reports to the client.
const LEADERS_MAX: usize = 32;

/// The items of a batch that share the same tenant and mode.
struct SubBatch {
    actions: Vec<Action>,
    /// For each action, its position in the original batch, its request id and its agent.
    item_ids: Vec<(usize, String, String)>,
}

impl SubBatch {
    /// Returns the same error for every action.
    fn fail_all(&self, mode: Mode, problem: &Problem) -> Vec<ItemResult> {
        self.item_ids
            .iter()
            .map(|(_, request_id, _)| ItemResult::failed(mode, request_id.clone(), problem.clone()))
            .collect()
    }
}

/// A batch whose items have been validated. A position is the index of an item in the original batch.
#[derive(Default)]
struct SplitBatch {
    /// The valid actions, by tenant and mode.
    sub_batches: BTreeMap<(String, Mode), SubBatch>,
    /// The errors of the refused items.
    refusals: Vec<ItemResult>,
    /// The position of each of the `refusals`.
    refusal_positions: Vec<usize>,
    /// The media that was removed from an item, with that item's position.
    removed_media: Vec<(usize, Media)>,
}

impl Authorized {
    /// Parses the items of a batch with `parse`. A large batch first waits in the node's fair queue, unless its
    /// credential may act for several tenants. Also returns the time that it waited.
    ///
    /// # Errors
    /// Returns `overloaded` if the batch has waited for half of `deadline`.
    pub async fn parse_batch<T: Send + 'static>(
        &self,
        texts: Vec<String>,
        deadline: Duration,
        parse: impl FnOnce(&[String]) -> T + Send + 'static,
    ) -> Result<(T, Duration), Problem> {
        let bytes: usize = texts.iter().map(String::len).sum();
        let Some((scheduler, tenant)) = self.parse_queue(bytes) else { return Ok((parse(&texts), Duration::ZERO)) };

        let count = texts.len();
        let request = self.clone();
        let queued_at = self.admission.clock.now();
        let work = move || {
            let clock = &request.admission.clock;
            let waited = clock.now().saturating_sub(queued_at);
            let before = clock.thread_cpu_time();
            let parsed = parse(&texts);
            request.charge_offloaded(clock.thread_cpu_time().saturating_sub(before));
            (parsed, waited)
        };
        let parsed = scheduler.parse_batch(tenant, &self.caller.credential, bytes, deadline / 2, work).await;
        let parsed = parsed.map_err(|_| Problem::new(Code::Internal, "cannot parse the batch; nothing was decided"))?;
        let parsed = parsed.ok_or_else(|| self.reject_expired_batch(count, deadline / 2))?;

        // The credential may have been revoked during the wait.
        self.service.check_not_revoked(&self.caller)?;
        Ok(parsed)
    }

    /// Returns the scheduler and the tenant under which a batch of `bytes` bytes waits to be parsed.
    /// Returns `None` if the batch is small, or if the caller does not belong to a known tenant.
    fn parse_queue(&self, bytes: usize) -> Option<(&Scheduler, KeyedId)> {
        if bytes <= SMALL_BYTES_MAX {
            return None;
        }
        let queue = self.admission.batch_queue.as_ref()?;
        let tenant = queue.control_cache.view().tenant(self.caller.tenant.as_deref()?)?.id;
        Some((&queue.scheduler, tenant))
    }

    /// Records that a batch of `count` items has waited too long to be parsed, and returns its error.
    pub fn reject_expired_batch(&self, count: usize, waited: Duration) -> Problem {
        // Without this weight, the batch would be charged as padded.
        self.state.admissible_weight.fetch_add(count as u32, Ordering::Relaxed);
        count_remaining_items(Code::Overloaded, count);
        if let Some(tenant) = self.caller.tenant.clone() {
            self.service.record_outcomes(&RequestOutcomes {
                tenant,
                decided: 0,
                failed: count as u64,
                latency: waited,
            });
        }
        let detail = "this node is overloaded, and the batch waited for half of its deadline; nothing was decided, \
            so slow down and retry";
        Problem::new(Code::Overloaded, detail).retry_after_ms(1_000)
    }

    /// Requests a decision for each item.
    pub async fn decide(&self, items: Vec<Item>, deadline: Duration) -> Vec<ItemAnswer> {
        let answers = self.submit(items.into_iter().map(|item| (item, Mode::Enforce)).collect(), deadline).await;
        answers
            .into_iter()
            .filter_map(|answer| if let ItemResult::Decided(inner) = answer { Some(inner) } else { None })
            .collect()
    }

    /// Evaluates each item as a dry run, which records and charges nothing.
    pub async fn dry_run(&self, items: Vec<Item>, deadline: Duration) -> Vec<DryRunAnswer> {
        let answers = self.submit(items.into_iter().map(|item| (item, Mode::DryRun)).collect(), deadline).await;
        answers
            .into_iter()
            .filter_map(|answer| if let ItemResult::DryRun(inner) = answer { Some(inner) } else { None })
            .collect()
    }

    /// Submits each item for either a decision or a dry run, depending on its mode. The cluster gets
    /// only references to the [`Media`] in an item.
    pub async fn submit(&self, items: Vec<(Item, Mode)>, deadline: Duration) -> Vec<ItemResult> {
        let metrics =
            if self.origin.listener == "quic" { &self.admission.quic_metrics } else { &self.admission.http_metrics };
        let timer = metrics.start();
        let permit = self.admission.admit_batch(&self.caller, items.len());
        let total = items.len();
        // The results are collected in any order. `positions` has the index of each one in the response.
        let SplitBatch { mut sub_batches, refusals: mut results, refusal_positions: mut positions, removed_media } =
            self.split_batch(items);

        let results_by_batch: Vec<Vec<ItemResult>> = if let Some(overloaded) = permit.as_ref().err() {
            // No permit covers this batch, so keep only its ids during the delay. They are about as large
            // as the request's body, which the listener counts.
            for sub_batch in sub_batches.values_mut() {
                sub_batch.actions = Vec::new();
            }
            self.admission.clock.sleep(response_time_min(total - results.len(), total, deadline)).await;
            sub_batches.iter().map(|((_, mode), sub_batch)| sub_batch.fail_all(*mode, overloaded)).collect()
        } else {
            let pending = sub_batches
                .iter_mut()
                .map(|((tenant, mode), sub_batch)| self.submit_sub_batch(tenant, *mode, sub_batch, deadline));
            join_all(pending.collect::<Vec<_>>()).await
        };

        for (((tenant, mode), sub_batch), sub_results) in sub_batches.into_iter().zip(results_by_batch) {
            self.record_results(tenant, mode, &sub_batch, &sub_results, timer.elapsed());
            positions.extend(sub_batch.item_ids.iter().map(|(position, ..)| *position));
            // Most batches have one sub-batch and no refusals, and then the results need no copy.
            if results.is_empty() {
                results = sub_results;
            } else {
                results.extend(sub_results);
            }
        }
        permute(&mut results, positions);
        for (position, media) in removed_media {
            if let Some(ItemResult::Decided(item_result)) = results.get_mut(position) {
                media.restore_in(item_result);
            }
        }

        let rejected =
            results.iter().filter(|item_result| item_result.mode_and_verdict().1 == Err(Code::Overloaded)).count();
        let delay = response_time_min(rejected, total, deadline).saturating_sub(timer.elapsed());
        timer.finish(results.iter().map(ItemResult::mode_and_verdict));

        // A batch without a permit has already been delayed above.
        if permit.is_ok() && !delay.is_zero() {
            self.admission.clock.sleep(delay).await;
        }
        results
    }

    /// Validates each item and removes its media. Groups the valid actions by tenant and mode, and
    /// records the refusal of the others.
    fn split_batch(&self, items: Vec<(Item, Mode)>) -> SplitBatch {
        let total = items.len();
        let mut batch = SplitBatch::default();
        for (position, (mut item, mode)) in items.into_iter().enumerate() {
            let media = item.as_mut().ok().map(Media::extract_from).filter(|media| !media.is_empty());
            batch.removed_media.extend(media.map(|media| (position, media)));

            match item.and_then(|action| self.validate_item(action)) {
                Ok(action) => {
                    self.state.admissible_weight.fetch_add(weight(&action), Ordering::Relaxed);
                    // Most batches have a single tenant and mode, so preallocate only the first
                    // sub-batch.
                    let size = if batch.sub_batches.is_empty() { total - position } else { 0 };
                    let sub_batch = batch.sub_batches.entry((action.tenant.clone(), mode)).or_insert_with(|| {
                        SubBatch { actions: Vec::with_capacity(size), item_ids: Vec::with_capacity(size) }
                    });
                    sub_batch.item_ids.push((position, action.request_id.clone(), action.agent.clone()));
                    sub_batch.actions.push(action);
                }
                Err(Refusal { request_id, problem, tenant, agent }) => {
                    self.record_refusal(&problem, &request_id, &tenant, &agent);
                    // The results of all other items are appended to this vector later.
                    batch.refusals.reserve_exact(total - batch.refusals.len());
                    batch.refusals.push(ItemResult::failed(mode, request_id, problem));
                    batch.refusal_positions.push(position);
                }
            }
        }
        batch
    }

    /// Records the errors in the `results` of a sub-batch. Unless it is a dry run, also counts the
    /// results towards the tenant's service level objectives (SLOs).
    fn record_results(
        &self,
        tenant: String,
        mode: Mode,
        sub_batch: &SubBatch,
        results: &[ItemResult],
        latency: Duration,
    ) {
        let mut outcomes = RequestOutcomes { tenant, decided: 0, failed: 0, latency };
        for ((_, _, agent), item_result) in sub_batch.item_ids.iter().zip(results) {
            match item_result.request_id_and_error() {
                (_, None) => outcomes.decided += 1,
                (request_id, Some(problem)) => {
                    // Refusals and redirects are caused by the caller, so they do not count
                    // against any SLO.
                    outcomes.failed += u64::from(!matches!(problem.code.class(), Class::Refused | Class::Redirect));
                    self.record_refusal(problem, request_id, &outcomes.tenant, agent);
                    self.record_overload(problem);
                }
            }
        }
        if mode == Mode::Enforce && outcomes.decided + outcomes.failed > 0 {
            self.service.record_outcomes(&outcomes);
        }
    }

    /// Returns leader hints, which let a client send its next actions directly to the right node.
    ///
    /// Each hint is a partition and the address of its leader. The hints cover the partitions that
    /// decided `answers`, except those that this node leads.
    pub fn leader_hints<'a>(
        &self,
        answers: impl IntoIterator<Item = &'a ItemAnswer>,
        select_address: fn(Addresses) -> String,
    ) -> Vec<(GroupId, String)> {
        let mut leaders = Vec::<(GroupId, String)>::new();
        let mut previous_group = None;
        let groups = answers.into_iter().filter_map(|answer| Some(answer.result.as_ref().ok()?.decision_id.log.group));
        // Consecutive answers mostly come from the same partition, so skip the repeats.
        for group in groups.filter(|group| previous_group.replace(*group) != Some(*group)) {
            if leaders.len() < LEADERS_MAX && leaders.iter().all(|(listed_group, _)| *listed_group != group) {
                let address =
                    self.service.forwarding_target(group).map(select_address).filter(|address| !address.is_empty());
                leaders.extend(address.map(|address| (group, address)));
            }
        }
        leaders
    }

    /// Checks that an action is within the size limits and that the caller may submit it. Fills in
    /// the fields that a client cannot set.
    fn validate_item(&self, mut action: Action) -> Item {
        match self.check_action(&mut action) {
            Ok(()) => Ok(action),
            Err(problem) => {
                let Action { request_id, tenant, agent, .. } = action;
                Err(Refusal { tenant, agent, ..refuse(id::shortened(&request_id), problem) })
            }
        }
    }

    /// Implements [`Authorized::validate_item`] in place, so that a refusal can still name the
    /// tenant and agent. Converts the costs to the units that limits count in, and sets `owner`,
    /// `user` and `is_self_reported`.
    fn check_action(&self, action: &mut Action) -> Result<(), Problem> {
        action.cost = std::mem::take(&mut action.cost).into_iter().map(Cost::counted).collect::<Result<_, _>>()?;
        check(action)?;

        action.owner = self.caller.owner_identity().unwrap_or_default();
        self.check_agent(action)?;
        action.user = extract_user(&action.context_json)?;
        // The result of a self-reported action stays self-reported, whoever submits it.
        action.is_self_reported |= !self.caller.role.has_permission(Permission::Assert);
        if action.is_self_reported { claims::restrict_self_reported(action) } else { Ok(()) }
    }

    /// Checks that the caller may act for the action's tenant and agent on this node.
    pub(super) fn check_agent(&self, action: &Action) -> Result<(), Problem> {
        self.check_permission(Permission::Decide, Some(&action.tenant))?;
        if !self.caller.may_act_for(&action.agent) {
            let agents = self.caller.agents.join(", ");
            return Err(forbidden(format!("this credential may act only for {agents}, not for {:?}", action.agent)));
        }
        // Check data residency before the action is added to a tracing span. Otherwise, this node
        // would export data about an action that it may not process in its region.
        self.service.check_residency(&action.tenant, Some(&action.agent))
    }

    /// Submits a sub-batch to the cluster at its tenant's rate. Returns one result per action, even
    /// if the cluster fails to respond.
    async fn submit_sub_batch(
        &self,
        tenant: &str,
        mode: Mode,
        sub_batch: &mut SubBatch,
        deadline: Duration,
    ) -> Vec<ItemResult> {
        self.admission.cpu.mark_active(tenant);
        let actions = std::mem::take(&mut sub_batch.actions);
        let submission = async {
            match &self.admission.rates {
                Some(rates) => Box::pin(self.call_at_rate(rates, tenant, mode, actions, deadline)).await,
                None => self.call_service(mode, actions, deadline).await,
            }
        };
        let detail = match tokio::time::timeout(deadline + DEADLINE_GRACE, submission).await {
            Ok(answers) if answers.len() == sub_batch.item_ids.len() => return answers,
            Ok(_) => "the cluster did not return a result for every action in the batch",
            Err(_) => "the cluster did not respond before the deadline; retry with the same request ids",
        };

        // A decision may already be in the Raft log, whereas a dry run has no effect and can simply
        // be retried.
        let problem = Problem::new(if mode == Mode::DryRun { Code::NoQuorum } else { Code::OutcomeUnknown }, detail);
        tracing::error!(%problem, actions = sub_batch.item_ids.len(), "failed to get decisions from the cluster");
        sub_batch.fail_all(mode, &problem)
    }

    /// Submits the actions that the tenant's rate allows within half of the deadline, and rejects the rest.
    async fn call_at_rate(
        &self,
        rates: &ActionRateLimiter,
        tenant: &str,
        mode: Mode,
        mut actions: Vec<Action>,
        deadline: Duration,
    ) -> Vec<ItemResult> {
        let expires_at = self.admission.clock.now() + deadline;
        let admitted = rates.admit(tenant, &self.caller.credential, &actions, deadline / 2).await;
        // The credential may have been revoked during the wait.
        if let Err(problem) = self.service.check_not_revoked(&self.caller) {
            return fail_actions(actions, mode, &problem);
        }

        let excess = actions.split_off(admitted);
        let remaining = expires_at.saturating_sub(self.admission.clock.now());
        let mut answers =
            if actions.is_empty() { Vec::new() } else { self.call_service(mode, actions, remaining).await };
        answers.extend(fail_actions(excess, mode, &rates.exceeded_error()));
        answers
    }

    async fn call_service(&self, mode: Mode, actions: Vec<Action>, deadline: Duration) -> Vec<ItemResult> {
        // Only actions that are submitted to the cluster earn the caller a free allowance of CPU
        // time. Actions that were refused earlier because of overload do not.
        self.state.submitted_weight.fetch_add(actions.iter().map(weight).sum::<u32>(), Ordering::Relaxed);
        if mode == Mode::DryRun {
            let answers = self.service.dry_run(actions, deadline).await;
            return answers.into_iter().map(ItemResult::DryRun).collect();
        }

        let spans = Spans::begin(&actions);
        let answers = self.service.decide(actions, deadline).await;
        spans.end(&answers);
        answers.into_iter().map(ItemResult::Decided).collect()
    }
}

/// Returns the minimum response time, which is proportional to the share of `overloaded` results.
/// Without it, a client that retries at once would keep the runtime busy with parsing and rejecting
/// its actions.
fn response_time_min(rejected: usize, total: usize, deadline: Duration) -> Duration {
    REJECTION_DELAY.min(deadline / 2) * rejected as u32 / total.max(1) as u32
}

/// Returns the same error for every action.
fn fail_actions(actions: Vec<Action>, mode: Mode, problem: &Problem) -> Vec<ItemResult> {
    actions.into_iter().map(|action| ItemResult::failed(mode, action.request_id, problem.clone())).collect()
}

/// Moves `results[i]` to index `positions[i]` in place, by following the cycles of the permutation.
fn permute(results: &mut [ItemResult], mut positions: Vec<usize>) {
    for index in 0..results.len() {
        while positions[index] != index {
            let destination = positions[index];
            results.swap(index, destination);
            positions.swap(index, destination);
        }
    }
}
