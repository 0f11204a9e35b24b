//! Replays recorded decisions against a *candidate*, which is a policy bundle that is being tested,
//! and reports the policy verdicts that would change.
//!
//! Each audit record consists of an unencrypted *leaf* and an encrypted *body*. All input comes
//! from the bodies: the action, the original detector findings and the agent's state at the time.
//! If data is permanently missing, the decision is reported as skipped and nothing is guessed.
//!
//! Holds (kill switches), limits and risk scores are not replayed. They depend on an agent's
//! history, and that history would have been different with different verdicts. A replay is
//! read-only. It returns its results in pages, and each page is limited in both the number of
//! records and the evaluation time.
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
use nethical_policy::{AgentFacts, Bundle, DecidingBundles, input};
use nethical_protocol::api::{ReplayPage, ReplayQuery, SkippedDecision, VerdictChange};
use nethical_protocol::control::Redaction;
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{ControlRevision, GroupId, KeyedId};
use nethical_protocol::limits::PAGE_CONTENT_BYTES_MAX;

use crate::audit::reader::details::id_of;
use crate::audit::reader::leaves_within;
use crate::audit::reader::open_body::{self, Opened};
use crate::policy::Policies;
use crate::rules::compiled::Owner;
use crate::rules::validation::ValidBundle;
use crate::rules::view::ControlView;

pub mod activation;
pub mod explain;

/// Number of audit records that are read per batch.
const READ_LEAVES: u64 = 256;
/// Maximum number of audit records per page.
const PAGE_LEAVES: u64 = 2_048;
/// Maximum evaluation time per page.
const PAGE_EVALUATION_TIME: Duration = Duration::from_millis(200);

/// The position at which a page starts: a partition and an index in its audit log. If the index is
/// `None`, the page starts at the partition's first record in the time range.
type ReplayCursor = (GroupId, Option<u64>);

/// Replays one page of recorded decisions against the candidate bundle `text`.
pub async fn replay(policy: Arc<Policies>, query: ReplayQuery, text: String) -> Result<ReplayPage, Problem> {
    let tenant = query.tenant.as_deref();
    let candidate = policy.control.draft_validator().validate(Owner::of(tenant), &text).await?;
    let slot = policy.draft_slot.clone().lock_owned().await;
    let (mut page, groups) = Page::of(&policy, tenant, candidate, Some(slot)).await?;
    page.out.lost_records = policy.topology.now().lost_records(&groups, query.from_ns);
    page.out.lost_partitions = lost_partitions(&policy, tenant)?;

    let start = place_of(query.cursor.as_deref(), &groups)?;
    let mut looked_at = 0;
    let mut time_left = PAGE_EVALUATION_TIME;
    for group in groups.iter().filter(|group| **group >= start.0) {
        if *group > start.0 && policy.reader.replicas.residency().check_partition(*group).is_err() {
            // Data residency does not allow this node to read the partition. End the page here, so
            // that the request for the next page is redirected to a node that may read it.
            page.out.cursor = Some(group.to_string());
            break;
        }
        let resumed = start.1.filter(|_| start.0 == *group).unwrap_or(0);
        'group: for leaves in
            leaves_within(&policy.reader, *group, query.from_ns..query.to_ns.saturating_add(1)).await?
        {
            let mut at = leaves.start.max(resumed);
            while at < leaves.end {
                let count = READ_LEAVES.min(PAGE_LEAVES - looked_at).min(leaves.end - at);
                let found = policy.reader.leaves(*group, at, count).await?;
                if found.lost.is_some() {
                    at = found.next;
                    continue;
                }
                let stored = (at..).zip(&found.records).map(|(index, (_, stored))| (index, stored.as_slice()));
                let stored: Vec<(u64, &[u8])> = stored.collect();
                let opened = open_body::open_leading(&policy.reader, *group, &stored, PAGE_CONTENT_BYTES_MAX).await;
                // The cursor must not pass a decision that a later attempt could replay.
                opened.iter().try_for_each(Opened::check_available)?;
                let records: Vec<Record> = found.records.iter().map(|(leaf, _)| leaf.to_vec()).zip(opened).collect();
                let batch = replay_batch(&policy, page, records, time_left).await?;
                page = batch.page;
                time_left = batch.time_left;
                at += batch.read;
                looked_at += batch.read;
                if batch.is_stuck {
                    let detail = format!(
                        "cannot read audit record {at} of partition {group}; run `nethical audit \
                        verify`"
                    );
                    return Err(Problem::new(Code::Internal, detail));
                }
                if looked_at >= PAGE_LEAVES || time_left.is_zero() {
                    page.out.cursor = Some(format!("{}.{at}", group.0));
                    break 'group;
                }
            }
        }
        if page.out.cursor.is_some() {
            break;
        }
    }
    page.out.leaves = looked_at;
    page.out.base = Layered::of(&text).base;
    Ok(page.out)
}

/// Returns the lost partitions of a tenant, or of the whole cluster.
fn lost_partitions(policy: &Policies, tenant: Option<&str>) -> Result<Vec<u32>, Problem> {
    let known = tenant.map(|name| policy.rules.tenant(name)).transpose()?;
    let is_replayed = |home: &str| known.as_ref().is_none_or(|known| known.spec.homes().contains(home));
    let topology = policy.topology.now();
    Ok(topology.lost_partitions().filter(|lost| is_replayed(&lost.home)).map(|lost| lost.group.0).collect())
}

/// An audit record: its encoded leaf and the result of decrypting its body.
type Record = (Vec<u8>, Opened);

/// The result of [`replay_batch`].
struct Batch {
    page: Page,
    /// Number of records that were replayed.
    read: u64,
    /// Whether the next record is missing or unreadable.
    is_stuck: bool,
    time_left: Duration,
}

/// Replays records on the blocking pool until all of them are done or `time_left` is used up.
async fn replay_batch(
    policy: &Policies,
    page: Page,
    records: Vec<Record>,
    time_left: Duration,
) -> Result<Batch, Problem> {
    let clock = policy.reader.env.clock.clone();
    let slot = policy.draft_slot.clone().lock_owned().await;
    let work = move || {
        let _slot = slot;
        let deadline = clock.now() + time_left;
        let mut batch = Batch { page, read: 0, is_stuck: records.is_empty(), time_left };
        for (leaf, opened) in &records {
            if !batch.page.see(leaf, opened) {
                batch.is_stuck = true;
                break;
            }
            batch.read += 1;
            batch.time_left = deadline.saturating_sub(clock.now());
            if batch.time_left.is_zero() {
                break;
            }
        }
        batch
    };
    let batch = run_blocking(&*policy.reader.env.blocking_pool, work).await;
    batch.ok_or_else(|| Problem::new(Code::Internal, "internal error: the replay of recorded decisions failed"))
}

fn place_of(cursor: Option<&str>, groups: &[GroupId]) -> Result<ReplayCursor, Problem> {
    let first = groups.first().copied().unwrap_or_default();
    let Some(text) = cursor else { return Ok((first, None)) };
    if let Ok(group) = text.parse() {
        return Ok((GroupId(group), None));
    }
    let parts = text.split_once('.').and_then(|(group, at)| Some((group.parse().ok()?, at.parse().ok()?)));
    let (group, at): (u32, u64) = parts.ok_or_else(|| {
        Problem::new(Code::MalformedRequest, "invalid cursor: send the cursor of the previous page unchanged")
    })?;
    Ok((GroupId(group), Some(at)))
}

/// A page of replay results that is being built.
struct Page {
    /// The candidate bundle.
    bundle: Arc<Bundle>,
    /// The tenant whose bundle the candidate would replace, or `None` if it would replace the
    /// cluster's bundle.
    tenant: Option<KeyedId>,
    view: Arc<ControlView>,
    out: ReplayPage,
}

impl Page {
    /// Compiles the candidate, and returns an empty page together with the partitions to read.
    /// `tenant` is `None` for a cluster bundle. `slot` is held until the compilation ends.
    async fn of(
        policy: &Policies,
        tenant: Option<&str>,
        candidate: ValidBundle,
        slot: Option<OwnedMutexGuard<()>>,
    ) -> Result<(Self, Vec<GroupId>), Problem> {
        let (tenant, groups) = match tenant {
            None => (None, policy.topology.partitions().collect::<Vec<GroupId>>()),
            Some(name) => {
                let known = policy.rules.tenant(name)?;
                (Some(known.id), policy.topology.now().partitions_of_tenant(&known.spec))
            }
        };
        let prepared = policy.prepared.clone();
        let work = move || {
            let _slot = slot;
            candidate.compile(&prepared)
        };
        let compiled = run_blocking(&*policy.reader.env.blocking_pool, work).await;
        let bundle = compiled.ok_or_else(|| Problem::new(Code::Internal, "failed to compile the policy bundle"))??;
        Ok((Self { bundle, tenant, view: policy.rules.view(), out: ReplayPage::default() }, groups))
    }

    /// Returns `true` if the candidate would apply to this decision.
    fn covers(&self, found: &DecisionLeaf) -> bool {
        self.tenant.is_none_or(|tenant| tenant == found.tenant)
    }

    /// Returns the cluster and tenant bundles to replay a decision with. These are the bundles that
    /// made the decision, except that the candidate replaces one of them. The flag is `true` if the
    /// candidate is identical to the bundle that it replaces.
    ///
    /// `of_cluster` is the id of the cluster bundle that made the decision.
    fn bundles(&self, found: &DecisionLeaf, of_cluster: [u8; 8]) -> Result<(DecidingBundles, bool), String> {
        let own = self.view.tenant_bundle_at(found.tenant, ControlRevision(found.control_rev));
        let own = own.and_then(|own| own.parsed().ok());
        if self.tenant.is_none() {
            let tenant = own.ok_or("the tenant's policy bundle is no longer stored")?;
            return Ok((DecidingBundles { cluster: self.bundle.clone(), tenant }, of_cluster == self.bundle.id()));
        }
        let cluster = self.view.bundle_at(ControlRevision(found.policy_rev));
        let cluster =
            cluster.ok_or("the cluster bundle that was active at the time of the decision is no longer stored")?;
        let is_same = own.flatten().is_some_and(|own| own.digest() == self.bundle.digest());
        Ok((DecidingBundles { cluster, tenant: Some(self.bundle.clone()) }, is_same))
    }

    /// Replays one audit record and adds the result to the page. Returns `false` if the record's
    /// leaf cannot be decoded.
    fn see(&mut self, bytes: &[u8], opened: &Opened) -> bool {
        let Ok(leaf) = LeafV1::decode(bytes) else { return false };
        if let LeafEvent::Decision(found) = &leaf.event
            && self.covers(found)
        {
            self.out.decisions += 1;
            match self.judge(&leaf, found, opened) {
                Ok(Some(flip)) => self.out.changed.push(flip),
                Ok(None) => self.out.unchanged += 1,
                Err(reason) => self.out.skipped.push(SkippedDecision { decision_id: id_of(&leaf), reason }),
            }
        }
        true
    }

    /// Re-evaluates a decision and returns the verdict change, if there is one. The error describes
    /// the missing data that prevents the evaluation.
    fn judge(&self, leaf: &LeafV1, found: &DecisionLeaf, opened: &Opened) -> Result<Option<VerdictChange>, String> {
        let body = match opened {
            Opened::Body(body) => body,
            Opened::None => return Err("the audit record has no stored content".to_owned()),
            Opened::Erased => return Err("the data of the record's agent or person was erased".to_owned()),
            Opened::Expired => return Err("the audit record's content has expired".to_owned()),
            Opened::Corrupt => return Err("the audit record's content is corrupt".to_owned()),
            Opened::Unavailable(why) => return Err(why.clone()),
        };
        let BodyV1::Decision { action, evaluation, seen, redaction, .. } = body else {
            return Err("the audit record's content includes no action".to_owned());
        };
        let (bundles, is_same) = self.bundles(found, seen.bundle)?;
        if let Some(limit) = bundles.each().find_map(|bundle| seen.lacks(bundle)) {
            return Err(format!(
                "the remaining capacity of limit {limit} was not recorded, because no policy used that limit when the \
                 decision was made"
            ));
        }
        let agent = AgentFacts::from(seen);
        let mut analysis = seen.read.analysis(action, evaluation);
        if bundles.each().any(|bundle| bundle.needs_reach()) {
            analysis.restore_reach(action);
        }
        if *redaction != Redaction::None
            && let Some(what) =
                bundles.each().find_map(|bundle| bundle.redacted(&input(action, &analysis, evaluation, agent, &[])))
        {
            // A value was redacted before it was stored, so the decision cannot be evaluated again.
            // If the candidate is identical to the original bundle, the verdict is still known to
            // be unchanged.
            return match is_same {
                true => Ok(None),
                false => Err(format!("{what} was redacted before it was stored")),
            };
        }
        let evaluated = bundles
            .evaluate(|bundle| bundle.evaluate(&input(action, &analysis, evaluation, agent, &seen.bands_for(bundle))));
        let recorded = evaluation.verdict.0;
        if evaluated.verdict == recorded {
            return Ok(None);
        }
        let named = |rule: &[u8; 8]| bundles.describe(*rule).map(|rule| rule.id.to_string());
        Ok(Some(VerdictChange {
            decision_id: id_of(leaf),
            at_ns: leaf.now_ns,
            tenant: action.tenant.clone(),
            agent: action.agent.clone(),
            action: action.name.clone(),
            policy: found.policy_rev,
            recorded,
            candidate: evaluated.verdict,
            rules: evaluated.rules.iter().filter_map(named).collect(),
            decided: Verdict::ALL.get(usize::from(found.verdict)).copied().unwrap_or(Verdict::Block),
        }))
    }
}

#[cfg(test)]
mod tests;
