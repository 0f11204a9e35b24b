//! Compacts the history of configuration events and serves it in pages.
//!
//! This is key-based log compaction, as in Apache Kafka. An event is *superseded* if a later event
//! sets or removes the same configuration item. Superseded events are dropped up to the *compacted*
//! revision. The events that remain up to that revision form a snapshot of the configuration at
//! that point. The history after the compacted revision is complete.
//!
//! ```text
//! revision  1 ............. horizon ...................... compacted ................ latest
//! retained  current items   | also tombstones, summaries   | every event
//! ```
//!
//! - Events are dropped only after every partition has applied them, so no partition needs them
//!   again.
//! - A lagging node resumes from its own revision. It learns about removed items from the events
//!   that removed them (tombstones), and about dropped events from their short descriptions
//!   (summaries).
//! - Tombstones and summaries are dropped up to an older revision, the *horizon*. A node whose
//!   revision is older than the horizon reloads the whole snapshot (see
//!   [`super::view::ControlView::apply_page`]).
//!
//! Signing key events are never dropped, because verifiers need every key that was ever used.
//! Tenant deletions are also retained, because a deleted tenant's name cannot be reused.

use std::collections::BTreeSet;

use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::RULES_BYTES_MAX;
use nethical_protocol::size::page_len;

use super::legal_holds::LegalHoldLiftedV1;
use super::policies::{BundleDigest, POLICY_REVISIONS_KEPT};
use super::{ControlState, EventV1, RevisedEventV1, RuleKey, RulesPageV1, is_long_expired};

/// The history is compacted after it has grown by this many encoded bytes.
const COMPACT_AFTER_BYTES: u64 = 4 * 1024 * 1024;

/// What compaction does with an event.
enum Disposition {
    Keep,
    Discard,
    /// Replace the event with the part of it that is still needed.
    Rewrite(Box<EventV1>),
}

impl Disposition {
    fn keep_if(is_needed: bool) -> Self {
        if is_needed { Self::Keep } else { Self::Discard }
    }
}

impl ControlState {
    /// Returns `true` if it is worth proposing a compaction up to `through`. That is the case if
    /// the compaction covers at least `revisions_min` new revisions, if the history has grown by
    /// `COMPACT_AFTER_BYTES`, or if it has reached its maximum size.
    pub fn is_compaction_due(&self, through: ControlRevision, revisions_min: u64) -> bool {
        let revisions = through.0.saturating_sub(self.compacted.0);
        let has_grown = self.bytes >= (self.bytes_compacted + COMPACT_AFTER_BYTES).min(RULES_BYTES_MAX);
        revisions > 0 && (revisions >= revisions_min || has_grown)
    }

    /// Drops the events that are superseded as of revision `through`, which every partition must
    /// have applied. Tombstones and summaries are kept for the last `retained` revisions up to
    /// `through`.
    pub fn compact(&mut self, through: ControlRevision, retained: u64) {
        self.compacted = self.compacted.max(through.min(self.revision));
        self.horizon = self.horizon.max(ControlRevision(self.compacted.0.saturating_sub(retained)));
        let compacted = self.compacted;
        let horizon = self.horizon;
        let covered = self.events.partition_point(|event| event.revision <= compacted);
        super::credentials::record_adoptions(&mut self.events[..covered]);
        super::topology::fold_into_last(&mut self.events[..covered]);
        let mut planned = dispositions(&self.events[..covered], horizon, self.now_ns);
        for mut event in std::mem::take(&mut self.events) {
            match planned.pop().unwrap_or(Disposition::Keep) {
                Disposition::Keep => self.events.push(event),
                Disposition::Discard => self.summaries.push(event.summary()),
                Disposition::Rewrite(part) => {
                    self.summaries.push(event.summary());
                    event.event = *part;
                    self.events.push(event);
                }
            }
        }
        // An event that an earlier compaction rewrote may now have two summaries. The stable sort
        // and `dedup_by_key` keep the older summary, which describes the original event.
        self.summaries.sort_by_key(|summary| summary.revision);
        self.summaries.dedup_by_key(|summary| summary.revision);
        self.summaries.retain(|summary| summary.revision > horizon);
        self.bytes = self.events.iter().map(RevisedEventV1::counted_bytes).sum();
        self.bytes_compacted = self.bytes;
    }

    /// Returns a page of the history that starts after revision `after`. The events and the
    /// summaries each take at most `bytes_max` encoded bytes, unless the first item alone is
    /// larger.
    pub fn page_after(&self, after: ControlRevision, bytes_max: usize) -> RulesPageV1 {
        let events = &self.events[self.events.partition_point(|event| event.revision <= after)..];
        let summaries = &self.summaries[self.summaries.partition_point(|summary| summary.revision <= after)..];
        let next_event = events.get(page_len(events, bytes_max)).map(|event| event.revision);
        let next_summary = summaries.get(page_len(summaries, bytes_max)).map(|summary| summary.revision);
        let next = next_event.into_iter().chain(next_summary).min();
        let through = next.map_or(self.revision, |next| ControlRevision(next.0 - 1));
        RulesPageV1 {
            after,
            through,
            latest: self.revision,
            compacted: self.compacted,
            horizon: self.horizon,
            events: events.iter().take_while(|event| event.revision <= through).cloned().collect(),
            summaries: summaries.iter().take_while(|summary| summary.revision <= through).cloned().collect(),
        }
    }
}

/// Returns what compaction does with each event, starting with the newest event.
fn dispositions(events: &[RevisedEventV1], horizon: ControlRevision, now_ns: u64) -> Vec<Disposition> {
    let mut later = BTreeSet::new();
    for event in events {
        if matches!(&event.event, EventV1::Hold { until_ns, .. } if is_long_expired(*until_ns, now_ns)) {
            later.insert(RuleKey::Hold(event.revision));
        }
    }
    let mut planned = Vec::with_capacity(events.len());
    let mut policies = LaterPolicies::before(events);
    for event in events.iter().rev() {
        let of_policy = policies.disposition(&event.event, event.revision > horizon);
        planned.push(of_policy.unwrap_or_else(|| disposition(event, &mut later, horizon)));
    }
    planned
}

/// Decides what to do with one event. `later` contains the compaction keys of all later events, and
/// this event's keys are added to it.
fn disposition<'a>(
    revised: &'a RevisedEventV1,
    later: &mut BTreeSet<RuleKey<'a>>,
    horizon: ControlRevision,
) -> Disposition {
    let is_recent = revised.revision > horizon;
    let is_needed = match &revised.event {
        EventV1::TenantEnded(ended) => {
            later.insert(RuleKey::Tenant(&ended.tenant));
            true
        }
        EventV1::Hold { .. } => !later.contains(&RuleKey::Hold(revised.revision)),
        EventV1::HoldVoiced { id, .. } => !later.contains(&RuleKey::Hold(*id)),
        EventV1::HoldLifted { id, .. } | EventV1::LegalHoldLifted(LegalHoldLiftedV1 { id, .. }) => {
            later.insert(RuleKey::Hold(*id));
            is_recent
        }
        EventV1::LegalHold(_) => !later.contains(&RuleKey::Hold(revised.revision)),
        EventV1::Grant(_) => !later.contains(&RuleKey::Grant(revised.revision)),
        EventV1::Topology(_) => later.insert(RuleKey::Topology),
        EventV1::SubjectErased(_) => !later.contains(&RuleKey::Erasure(revised.revision)),
        EventV1::ErasuresClosed(ids) => {
            later.extend(ids.iter().copied().map(RuleKey::Erasure));
            is_recent
        }
        // This event lists a batch of a deleted tenant's agents. Only the partitions need the list,
        // and they have already applied it. The last batch is kept anyway, because it records that
        // all of the agents have been found.
        EventV1::TenantErased(part) => part.is_last,
        EventV1::Credential { credential, replaces } => {
            let is_current = later.insert(RuleKey::Credential(&credential.id));
            if let Some((old, until_ns)) = replaces
                && later.insert(RuleKey::CredentialExpiry(old))
                && !is_current
            {
                // This event is a key rotation whose new credential has since been revoked. The
                // rotation also set an expiry time on the old credential, so keep only that part.
                return Disposition::Rewrite(Box::new(EventV1::CredentialExpiry {
                    id: old.clone(),
                    until_ns: *until_ns,
                }));
            }
            is_current
        }
        EventV1::CredentialRevoked { id, .. } => {
            later.insert(RuleKey::CredentialExpiry(id));
            later.insert(RuleKey::Credential(id)) && is_recent
        }
        EventV1::Prices(change) => {
            change.set.keys().chain(&change.remove).filter(|model| later.insert(RuleKey::Price(model))).count() > 0
        }
        event => event.rule().is_none_or(|(key, is_removal)| later.insert(key) && (is_recent || !is_removal)),
    };
    Disposition::keep_if(is_needed)
}

/// Tracks what later events did to the cluster's bundles while the history is scanned from newest
/// to oldest.
#[derive(Default)]
struct LaterPolicies {
    /// Bundles that a later event stored or removed.
    replaced: BTreeSet<BundleDigest>,
    activated: BTreeSet<BundleDigest>,
    /// Number of activations and canary changes seen so far.
    revisions: usize,
    /// Whether the scan has gone back far enough to determine the active bundle for the last
    /// [`POLICY_REVISIONS_KEPT`] policy changes.
    has_base: bool,
    has_shadow: bool,
    /// The bundle that most recently became the shadow policy. Activating the shadow bundle turns
    /// off the shadow policy. An event that activates this bundle must therefore be retained, or
    /// the compacted history would leave the shadow policy on.
    last_shadow: Option<BundleDigest>,
}

impl LaterPolicies {
    fn before(events: &[RevisedEventV1]) -> Self {
        let last_shadow = events.iter().rev().find_map(|revised| match revised.event {
            EventV1::PolicyShadowed { digest } => Some(digest),
            _ => None,
        });
        Self { last_shadow: last_shadow.flatten(), ..Self::default() }
    }

    /// Returns what compaction does with an event, or `None` if the event is not about the
    /// cluster's bundles.
    fn disposition(&mut self, event: &EventV1, is_recent: bool) -> Option<Disposition> {
        Some(Disposition::keep_if(match event {
            EventV1::Policy { digest, .. } => match (self.needs_activation(digest), self.replaced.insert(*digest)) {
                (true, false) => {
                    return Some(Disposition::Rewrite(Box::new(EventV1::PolicyActivated { digest: *digest })));
                }
                (_, is_stored) => is_stored,
            },
            EventV1::PolicyActivated { digest } => self.needs_activation(digest),
            EventV1::BundleStored { digest, .. } => self.replaced.insert(*digest),
            EventV1::BundleRemoved { digest } => self.replaced.insert(*digest) && is_recent,
            EventV1::PolicyShadowed { .. } => !std::mem::replace(&mut self.has_shadow, true),
            EventV1::CanarySet { .. } | EventV1::CanaryEnded => {
                self.revisions += 1;
                self.revisions <= POLICY_REVISIONS_KEPT
            }
            _ => return None,
        }))
    }

    /// Returns `true` if the event that activated the bundle `digest` must be retained. The newest
    /// activations are needed to explain past decisions. Each stored bundle also keeps its last
    /// activation, because eviction and rollback depend on which bundles were active before.
    fn needs_activation(&mut self, digest: &BundleDigest) -> bool {
        self.revisions += 1;
        let is_new = !self.has_base;
        self.has_base = self.revisions >= POLICY_REVISIONS_KEPT;
        let is_last = self.activated.insert(*digest);
        is_new || (is_last && (!self.replaced.contains(digest) || self.last_shadow == Some(*digest)))
    }
}

#[cfg(test)]
#[path = "compaction_tests.rs"]
mod tests;
