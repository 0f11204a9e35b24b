//! Replays recorded decisions with a candidate bundle and reports the policy verdicts that would
//! change.
//!
//! All input comes from the encrypted bodies: the action, the original detections and the agent's
//! state at that time. Missing data is reported, never guessed. Decisions by a canary are included
//! and marked. Holds, limits and risk are not replayed, because different verdicts would have
//! changed the agents' later state. Only reads; each page is bounded in leaves.

use std::sync::Arc;

use nethical_audit::leaf::codec::FLAG_CANARY;
use nethical_audit::leaf::{DecisionLeaf, LeafEvent, LeafV1};
use nethical_audit_store::body::BodyV1;
use nethical_governance::policy::{AgentFacts, Bundle, input};
use nethical_protocol::api::{Flip, Lacking, ReplayPage, ReplayQuery};
use nethical_protocol::control::Redaction;
use nethical_protocol::decision::Verdict;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, LogId};

use crate::audit::reader::first_at;
use crate::audit::reader::open_body::{self, Opened};
use crate::policy::Policies;

pub mod explain;

/// Number of leaves read at once.
const READ_LEAVES: u64 = 256;
/// Maximum number of leaves per page.
const PAGE_LEAVES: u64 = 2_048;

/// Start of a page: a group and a leaf index. Without a leaf index, the first leaf in the time
/// range must be found.
type ReplayCursor = (GroupId, Option<u64>);

/// One page of a replay.
pub async fn replay(policy: Arc<Policies>, query: ReplayQuery, text: String) -> Result<ReplayPage, Problem> {
    let prepared = policy.prepared.bundle(&text);
    let bundle = prepared.map_err(|error| Problem::new(Code::InvalidPolicy, error.to_string()))?;
    let groups: Vec<GroupId> = policy.topology.partitions().collect();
    let start = place_of(query.cursor.as_deref(), &groups)?;
    let mut page = Page { bundle, out: ReplayPage::default(), is_broken: false };
    let mut looked_at = 0;
    for group in groups.iter().filter(|group| **group >= start.0) {
        if *group > start.0 && policy.reader.replicas.residency().check_partition(*group).is_err() {
            // The request for the next page is redirected.
            page.out.cursor = Some(group.to_string());
            break;
        }
        let mut at = match start {
            (first, Some(at)) if first == *group => at,
            _ => first_at(&policy.reader, *group, query.from_ns).await?,
        };
        loop {
            let found = policy.reader.leaves(*group, at, READ_LEAVES.min(PAGE_LEAVES - looked_at)).await?;
            let stored = (at..).zip(&found.records).map(|(index, (_, stored))| (index, stored.as_slice()));
            let opened = open_body::open(&policy.reader, *group, &stored.collect::<Vec<_>>()).await;
            let seen = found.records.iter().zip(opened);
            let in_time = seen.filter(|((leaf, _), opened)| page.see(leaf, opened, query.to_ns)).count();
            (at, looked_at) = (at + in_time as u64, looked_at + in_time as u64);
            if page.is_broken {
                let detail = format!("leaf {at} of group {group} does not read; see `nethical audit verify`");
                return Err(Problem::new(Code::Internal, detail));
            }
            if in_time < found.records.len() || found.records.is_empty() {
                break;
            }
            if looked_at >= PAGE_LEAVES {
                page.out.cursor = Some(format!("{}.{at}", group.0));
                break;
            }
        }
        if page.out.cursor.is_some() {
            break;
        }
    }
    page.out.leaves = looked_at;
    Ok(page.out)
}

fn place_of(cursor: Option<&str>, groups: &[GroupId]) -> Result<ReplayCursor, Problem> {
    let first = groups.first().copied().unwrap_or(GroupId::META);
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

/// A page that is being built.
struct Page {
    bundle: Arc<Bundle>,
    out: ReplayPage,
    /// True after an unreadable leaf.
    is_broken: bool,
}

impl Page {
    /// Replays a leaf. Returns `false` if it is after the end or unreadable.
    fn see(&mut self, bytes: &[u8], opened: &Opened, to_ns: u64) -> bool {
        let Ok(leaf) = LeafV1::decode(bytes) else {
            self.is_broken = true;
            return false;
        };
        if leaf.now_ns > to_ns {
            return false;
        }
        if let LeafEvent::Decision(found) = &leaf.event {
            self.out.decisions += 1;
            match self.judge(&leaf, found, opened) {
                Ok(Some(flip)) => self.out.flips.push(flip),
                Ok(None) => self.out.same += 1,
                Err(why) => self.out.lacking.push(Lacking { decision_id: id_of(&leaf), why }),
            }
        }
        true
    }

    /// Compares the verdicts. Returns the change, if there is one. The error names data missing
    /// from the body.
    fn judge(&self, leaf: &LeafV1, found: &DecisionLeaf, opened: &Opened) -> Result<Option<Flip>, String> {
        let body = match opened {
            Opened::Body(body) => body,
            Opened::None => return Err("there is no body".to_owned()),
            Opened::Erased => return Err("its subject was erased".to_owned()),
            Opened::Expired => return Err("its body has expired".to_owned()),
            Opened::Unavailable(why) => return Err(why.clone()),
        };
        let BodyV1::Decision { action, evaluation, seen, redaction, .. } = body else {
            return Err("the body holds no action".to_owned());
        };
        if let Some(limit) = seen.lacks(&self.bundle) {
            return Err(format!(
                "the remaining capacity under limit {limit} was not recorded: no bundle named it then"
            ));
        }
        let (bands, analysis) = (seen.bands_for(&self.bundle), seen.read.analysis(action, evaluation));
        let input = input(action, &analysis, evaluation, AgentFacts::from(seen), &bands);
        if *redaction != Redaction::None
            && let Some(what) = self.bundle.redacted(&input)
        {
            // The same bundle said the same of what is gone.
            return match seen.bundle == self.bundle.id() {
                true => Ok(None),
                false => Err(format!("{what} was redacted before it was stored")),
            };
        }
        let evaluated = self.bundle.evaluate(&input);
        let recorded = evaluation.verdict.0;
        if evaluated.verdict == recorded {
            return Ok(None);
        }
        let named = |rule: &[u8; 8]| self.bundle.describe(*rule).map(|rule| rule.id.to_string());
        Ok(Some(Flip {
            decision_id: id_of(leaf),
            at_ns: leaf.now_ns,
            tenant: action.tenant.clone(),
            agent: action.agent.clone(),
            action: action.name.clone(),
            policy: found.policy_rev,
            canary: found.flags & FLAG_CANARY != 0,
            recorded,
            candidate: evaluated.verdict,
            rules: evaluated.rules.iter().filter_map(named).collect(),
            decided: Verdict::ALL.get(usize::from(found.verdict)).copied().unwrap_or(Verdict::Block),
        }))
    }
}

fn id_of(leaf: &LeafV1) -> DecisionId {
    DecisionId { log: LogId { group: GroupId(leaf.group), era: leaf.era }, leaf_index: leaf.leaf_index }
}

#[cfg(test)]
mod tests;
