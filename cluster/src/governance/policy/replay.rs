//! Replays recorded decisions against a candidate bundle, and reports the policy verdicts that
//! would change.
//!
//! All input comes from the bodies of the audit records: the action, the original detector findings
//! and the agent's state at the time. If data is permanently missing, the decision is reported as
//! skipped and nothing is guessed.
//!
//! Holds, limits and risk scores are not replayed. They depend on an agent's history, and that
//! history would have been different with different verdicts. A replay is read-only. It returns its
//! results in pages, and each page is limited in both the number of records and the evaluation
//! time.
//!
//! A decision is evaluated against the cluster's bundle and the tenant's bundle. The candidate
//! replaces one of them. For the other, the replay uses the bundle that was active when the
//! decision was made.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_audit_store::body::BodyV1;
use nethical_env::run_blocking;
use nethical_policy::layer::Layered;
use nethical_policy::{AgentAttributes, Bundle, DecidingBundles, policy_input};
use nethical_protocol::api::{ReplayPage, ReplayQuery, SkippedDecision, VerdictChange};
use nethical_protocol::control::Redaction;
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId};
use nethical_protocol::limits::PAGE_CONTENT_BYTES_MAX;

use crate::audit::reader::decrypt_body::{self, DecryptedBody};
use crate::audit::reader::details::id_of;
use crate::audit::reader::leaf_ranges_within;
use crate::control::state::compile_cache::BundleOwner;
use crate::control::state::validation::ValidBundle;
use crate::control::state::view::ControlView;
use crate::governance::policy::Policies;

pub(crate) mod activation;
pub(crate) mod explain;

/// Number of audit records that are read per batch.
const BATCH_LEAVES: u64 = 256;
/// Maximum number of audit records per page.
const PAGE_LEAVES: u64 = 2_048;
/// Maximum evaluation time per page.
const PAGE_EVALUATION_TIME: Duration = Duration::from_millis(200);

/// The position at which a page starts: a partition and an index in its audit log.
type ReplayCursor = (GroupId, u64);

/// Replays one page of recorded decisions against the candidate bundle `text`.
pub async fn replay(policies: Arc<Policies>, query: ReplayQuery, text: String) -> Result<ReplayPage, Problem> {
    let tenant = query.tenant.as_deref();
    let candidate = policies.control.draft_validator().validate(BundleOwner::for_tenant(tenant), &text).await?;
    let permit = policies.draft_semaphore.clone().lock_owned().await;
    let (mut page, groups) = PageBuilder::for_candidate(&policies, tenant, candidate, Some(permit)).await?;
    page.results.lost_records = policies.topology.latest().unreadable_records(&groups, query.from_ns);
    page.results.lost_partitions = lost_partitions(&policies, tenant)?;

    let era = policies.topology.latest().era();
    let (start_group, start_index) = parse_cursor(query.cursor.as_deref(), era, &groups)?;
    let mut leaves_read = 0;
    let mut time_left = PAGE_EVALUATION_TIME;
    'page: for group in groups.iter().filter(|group| **group >= start_group) {
        if *group > start_group && policies.reader.replicas.residency().check_partition(*group).is_err() {
            // Data residency does not allow this node to read the partition. End the page here, so
            // that the request for the next page is redirected to a node that may read it.
            page.results.cursor = Some(format!("{era}.{}.0", group.0));
            break;
        }

        let resume_index = if *group == start_group { start_index } else { 0 };
        let period_ns = query.from_ns..query.to_ns.saturating_add(1);
        for leaves in leaf_ranges_within(&policies.reader, *group, period_ns).await? {
            let mut leaf_index = leaves.start.max(resume_index);
            while leaf_index < leaves.end {
                let count = BATCH_LEAVES.min(PAGE_LEAVES - leaves_read).min(leaves.end - leaf_index);
                let fetched = policies.reader.leaves(*group, leaf_index, count).await?;
                if fetched.lost.is_some() {
                    // Skip the gap, which `lost_records` reports.
                    leaf_index = fetched.next;
                    continue;
                }

                let stored =
                    (leaf_index..).zip(&fetched.records).map(|(index, (_, stored))| (index, stored.as_slice()));
                let stored: Vec<(u64, &[u8])> = stored.collect();
                let decrypted =
                    decrypt_body::decrypt_leading(&policies.reader, *group, &stored, PAGE_CONTENT_BYTES_MAX).await;
                // The cursor must not pass a decision that a later attempt could replay.
                decrypted.iter().try_for_each(DecryptedBody::check_available)?;
                let records: Vec<Record> =
                    fetched.records.iter().map(|(leaf, _)| leaf.to_vec()).zip(decrypted).collect();

                let batch = replay_batch(&policies, page, records, time_left).await?;
                page = batch.page;
                time_left = batch.time_left;
                leaf_index += batch.replayed_count;
                leaves_read += batch.replayed_count;

                if batch.is_unreadable {
                    let detail = format!(
                        "cannot read audit record {leaf_index} of partition {group}; run `nethical audit \
                        verify`"
                    );
                    return Err(Problem::new(Code::Internal, detail));
                }
                if leaves_read >= PAGE_LEAVES || time_left.is_zero() {
                    page.results.cursor = Some(format!("{era}.{}.{leaf_index}", group.0));
                    break 'page;
                }
            }
        }
    }

    page.results.leaves = leaves_read;
    page.results.base = Layered::split(&text).base;
    Ok(page.results)
}

/// Returns the lost partitions of a tenant, or of the whole cluster.
fn lost_partitions(policies: &Policies, tenant: Option<&str>) -> Result<Vec<u32>, Problem> {
    let stored_tenant = tenant.map(|name| policies.control_cache.tenant(name)).transpose()?;
    let is_replayed =
        |home: &str| stored_tenant.as_ref().is_none_or(|stored_tenant| stored_tenant.spec.homes().contains(home));
    let topology = policies.topology.latest();
    Ok(topology.lost_partitions().filter(|lost| is_replayed(&lost.home)).map(|lost| lost.group.0).collect())
}

/// An audit record: its encoded leaf and the result of decrypting its body.
type Record = (Vec<u8>, DecryptedBody);

/// The result of [`replay_batch`].
struct BatchResult {
    page: PageBuilder,
    /// Number of records that were replayed.
    replayed_count: u64,
    /// Whether the next record is missing or unreadable.
    is_unreadable: bool,
    time_left: Duration,
}

/// Replays records on the blocking pool until all of them are done or `time_left` is used up.
async fn replay_batch(
    policies: &Policies,
    page: PageBuilder,
    records: Vec<Record>,
    time_left: Duration,
) -> Result<BatchResult, Problem> {
    let clock = policies.reader.env.clock.clone();
    let permit = policies.draft_semaphore.clone().lock_owned().await;
    let work = move || {
        let _permit = permit;
        let deadline = clock.now() + time_left;
        let mut batch = BatchResult { page, replayed_count: 0, is_unreadable: records.is_empty(), time_left };
        for (leaf, decrypted) in &records {
            if !batch.page.replay_record(leaf, decrypted) {
                batch.is_unreadable = true;
                break;
            }
            batch.replayed_count += 1;
            batch.time_left = deadline.saturating_sub(clock.now());
            if batch.time_left.is_zero() {
                break;
            }
        }
        batch
    };
    let batch = run_blocking(&*policies.reader.env.blocking_pool, work).await;
    batch.ok_or_else(|| Problem::new(Code::Internal, "internal error: the replay of recorded decisions failed"))
}

/// Parses a cursor of the form `era.partition.leaf_index`. Without a cursor, the replay starts at the
/// first of `groups`.
///
/// # Errors
/// Returns `malformed-request` if the cursor is invalid or not from `current_era`. Earlier pages have then
/// counted decisions that a restore may have discarded.
fn parse_cursor(cursor: Option<&str>, current_era: u32, groups: &[GroupId]) -> Result<ReplayCursor, Problem> {
    let Some(text) = cursor else { return Ok((groups.first().copied().unwrap_or_default(), 0)) };
    let parts: Vec<&str> = text.split('.').collect();
    let parsed = match parts[..] {
        [era, group, leaf_index] => (era.parse::<u32>().ok(), group.parse().ok(), leaf_index.parse().ok()),
        _ => (None, None, None),
    };
    let (Some(era), Some(group), Some(leaf_index)) = parsed else {
        let detail = "invalid cursor: send the cursor of the previous page unchanged";
        return Err(Problem::new(Code::MalformedRequest, detail));
    };
    if era != current_era {
        let detail = "the cluster was restored after the previous page; start the replay again without a cursor";
        return Err(Problem::new(Code::MalformedRequest, detail));
    }
    Ok((GroupId(group), leaf_index))
}

/// A page of replay results that is being built.
struct PageBuilder {
    /// The candidate bundle.
    candidate: Arc<Bundle>,
    /// The tenant whose bundle the candidate would replace, or `None` if it would replace the
    /// cluster's bundle.
    tenant: Option<KeyedId>,
    view: Arc<ControlView>,
    results: ReplayPage,
}

impl PageBuilder {
    /// Compiles the candidate, and returns an empty page together with the partitions to read.
    /// `tenant` is `None` for a cluster bundle. `permit` is held until the compilation ends.
    async fn for_candidate(
        policies: &Policies,
        tenant: Option<&str>,
        candidate: ValidBundle,
        permit: Option<OwnedMutexGuard<()>>,
    ) -> Result<(Self, Vec<GroupId>), Problem> {
        let (tenant, groups) = match tenant {
            None => (None, policies.topology.partitions().collect::<Vec<GroupId>>()),
            Some(name) => {
                let stored_tenant = policies.control_cache.tenant(name)?;
                (Some(stored_tenant.id), policies.topology.latest().partitions_of_tenant(&stored_tenant.spec))
            }
        };
        let compile_cache = policies.compile_cache.clone();
        let work = move || {
            let _permit = permit;
            candidate.compile(&compile_cache)
        };
        let compiled = run_blocking(&*policies.reader.env.blocking_pool, work).await;
        let bundle = compiled.ok_or_else(|| Problem::new(Code::Internal, "failed to compile the policy bundle"))??;
        Ok((
            Self { candidate: bundle, tenant, view: policies.control_cache.view(), results: ReplayPage::default() },
            groups,
        ))
    }

    /// Returns `true` if the candidate would apply to this decision.
    fn covers(&self, decision: &DecisionLeaf) -> bool {
        self.tenant.is_none_or(|tenant| tenant == decision.tenant)
    }

    /// Returns the cluster and tenant bundles to replay a decision with. These are the bundles that
    /// made the decision, except that the candidate replaces one of them. The flag is `true` if the
    /// candidate is identical to the bundle that it replaces.
    ///
    /// `cluster_bundle_id` is the id of the cluster bundle that made the decision.
    fn bundles_for(
        &self,
        decision: &DecisionLeaf,
        cluster_bundle_id: [u8; 8],
    ) -> Result<(DecidingBundles, bool), String> {
        let tenant_bundle = self.view.tenant_bundle_at(decision.tenant, ControlRevision(decision.control_rev));
        // `None` means that the bundle is unavailable, and `Some(None)` that the tenant had none.
        let tenant_bundle = tenant_bundle.and_then(|tenant_bundle| tenant_bundle.compile().ok());
        if self.tenant.is_none() {
            let tenant = tenant_bundle.ok_or("the tenant's policy bundle is no longer stored")?;
            return Ok((
                DecidingBundles { cluster: self.candidate.clone(), tenant },
                cluster_bundle_id == self.candidate.id(),
            ));
        }
        let cluster = self.view.bundle_at(ControlRevision(decision.policy_rev));
        let cluster =
            cluster.ok_or("the cluster bundle that was active at the time of the decision is no longer stored")?;
        let is_same_bundle =
            tenant_bundle.flatten().is_some_and(|tenant_bundle| tenant_bundle.digest() == self.candidate.digest());
        Ok((DecidingBundles { cluster, tenant: Some(self.candidate.clone()) }, is_same_bundle))
    }

    /// Replays one audit record and adds the result to the page. Returns `false` if the record's
    /// leaf cannot be decoded.
    fn replay_record(&mut self, bytes: &[u8], decrypted: &DecryptedBody) -> bool {
        let Ok(leaf) = LeafV1::decode(bytes) else { return false };
        if let LeafEvent::Decision(decision) = &leaf.event
            && self.covers(decision)
        {
            self.results.decisions += 1;
            match self.reevaluate(&leaf, decision, decrypted) {
                Ok(Some(change)) => self.results.changed.push(change),
                Ok(None) => self.results.unchanged += 1,
                Err(reason) => self.results.skipped.push(SkippedDecision { decision_id: id_of(&leaf), reason }),
            }
        }
        true
    }

    /// Re-evaluates a decision and returns the verdict change, if there is one. The error describes
    /// the missing data that prevents the evaluation.
    fn reevaluate(
        &self,
        leaf: &LeafV1,
        decision: &DecisionLeaf,
        decrypted: &DecryptedBody,
    ) -> Result<Option<VerdictChange>, String> {
        let body = match decrypted {
            DecryptedBody::Body(body) => body,
            DecryptedBody::None => return Err("the audit record has no stored content".to_owned()),
            DecryptedBody::Erased => return Err("the data of the record's agent or person was erased".to_owned()),
            DecryptedBody::Expired => return Err("the audit record's content has expired".to_owned()),
            DecryptedBody::Corrupt => return Err("the audit record's content is corrupt".to_owned()),
            DecryptedBody::Unavailable(reason) => return Err(reason.clone()),
        };
        let BodyV1::Decision { action, evaluation, attributes, redaction, .. } = body else {
            return Err("the audit record's content includes no action".to_owned());
        };

        let (bundles, is_same_bundle) = self.bundles_for(decision, attributes.bundle)?;
        if let Some(limit) = bundles.iter().find_map(|bundle| attributes.first_unrecorded_limit(bundle)) {
            return Err(format!(
                "the remaining capacity of limit {limit} was not recorded, because no policy used that limit when the \
                 decision was made"
            ));
        }
        let agent = AgentAttributes::from(attributes);
        let mut analysis = attributes.analysis.to_analysis(action, evaluation);
        if bundles.iter().any(|bundle| bundle.needs_reach()) {
            analysis.restore_reach(action);
        }
        if *redaction != Redaction::None
            && let Some(redacted_field) = bundles.iter().find_map(|bundle| {
                bundle.first_redacted_attribute(&policy_input(action, &analysis, evaluation, agent, &[]))
            })
        {
            // A value was redacted before it was stored, so the decision cannot be evaluated again.
            // If the candidate is identical to the original bundle, the verdict is still known to
            // be unchanged.
            if is_same_bundle {
                return Ok(None);
            }
            return Err(format!("{redacted_field} was redacted before it was stored"));
        }

        let evaluated = bundles.evaluate(|bundle| {
            bundle.evaluate(&policy_input(action, &analysis, evaluation, agent, &attributes.quota_levels_for(bundle)))
        });
        let recorded = evaluation.verdict.0;
        if evaluated.verdict == recorded {
            return Ok(None);
        }
        let rule_id = |rule: &[u8; 8]| bundles.describe(*rule).map(|rule| rule.id.to_string());
        Ok(Some(VerdictChange {
            decision_id: id_of(leaf),
            at_ns: leaf.now_ns,
            tenant: action.tenant.clone(),
            agent: action.agent.clone(),
            action: action.name.clone(),
            policy: decision.policy_rev,
            recorded,
            candidate: evaluated.verdict,
            rules: evaluated.rules.iter().filter_map(rule_id).collect(),
            decided: Verdict::ALL.get(usize::from(decision.verdict)).copied().unwrap_or(Verdict::Block),
        }))
    }
}

#[cfg(test)]
mod tests;
