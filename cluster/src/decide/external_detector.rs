//! Calls the external detector, an optional HTTP service that runs a machine learning model on
//! the text of an action (see docs/how-to/external-detector.md).
//!
//! The partition's leader scans an action once, before it evaluates the policy. The result is
//! stored in the body of the audit record, so replicas, replays and retries never call the
//! detector. A scan is all or nothing: if any part of the text was not scanned, the result is a
//! failure.

use std::sync::Arc;

use futures::future::try_join_all;
use tokio::sync::Semaphore;

use nethical_analysis::detect::external::{Chunk, ExternalScan, ScanText};
use nethical_analysis::detect::redact::{Mode, Redactor};
use nethical_env::{Env, run_blocking, timeout};
use nethical_ledger::command::DetectorFailureV1;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::control::Redaction;
use nethical_protocol::decision::Verdict;
use nethical_protocol::detector::{DetectorFailure, DetectorOptions, DetectorStatus};
use nethical_protocol::ids::{GroupId, KeyedId};
use nethical_protocol::limits::{DETECTOR_ARGS_BYTES_MAX, DETECTOR_REQUESTS_PER_SCAN_MAX, DETECTOR_SCANS_MAX};

use crate::control::state::cache::ControlCache;
use crate::control::state::compile_cache::CompileCache;
use crate::decide::external_detector::health::DetectorHealth;
use crate::decide::external_detector::wire::{ScanBuilder, ScanError};
use crate::runtime::options::Options;
use crate::runtime::topology::TopologyWatch;

mod health;
pub mod storage;
mod wire;

/// Name of the counter of scans. Its label `result` is `ok` or the cause of the failure.
pub const SCANS_TOTAL: &str = "nethical_detector_scans_total";

/// Number of buckets into which tenants are hashed to limit their concurrent scans.
const TENANT_BUCKETS: usize = 64;

/// The node's client for the external detector.
pub struct ExternalDetector {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub compile_cache: Arc<CompileCache>,
    pub control_cache: Arc<ControlCache>,
    pub permits: ScanPermits,
    pub health: DetectorHealth,
}

/// Limits the number of concurrent scans. The tenants in one hash bucket can hold at most half of
/// the permits, so that a busy tenant does not make the scans of other tenants time out.
pub struct ScanPermits {
    node: Semaphore,
    buckets: [Semaphore; TENANT_BUCKETS],
}

impl Default for ScanPermits {
    fn default() -> Self {
        let buckets = std::array::from_fn(|_| Semaphore::new(DETECTOR_SCANS_MAX / 2));
        Self { node: Semaphore::new(DETECTOR_SCANS_MAX), buckets }
    }
}

impl ExternalDetector {
    /// Returns `true` if a detector is configured for this kind of action.
    pub fn covers(&self, kind: ActionKind) -> bool {
        self.options_for(kind).is_some()
    }

    fn options_for(&self, kind: ActionKind) -> Option<&DetectorOptions> {
        self.options.detector.as_ref().filter(|options| options.kinds.contains(&kind))
    }

    /// Returns the detector's status on this node, or `None` if no detector is configured.
    pub fn status(&self) -> Option<DetectorStatus> {
        let settings = self.options.detector.as_ref()?.shared_settings();
        Some(DetectorStatus { settings, failure: self.health.failure(self.env.clock.now()) })
    }

    /// Returns the cause of a failed scan, together with the verdict that is configured for it.
    pub fn failure_of(&self, scan: &ExternalScan) -> Option<DetectorFailureV1> {
        let verdict = self.options.detector.as_ref().map_or(Verdict::Block, |options| options.on_failure);
        scan.failure.map(|cause| DetectorFailureV1 { cause, verdict })
    }

    /// Scans an action of an agent in the partition `group`, within the configured timeout. Returns
    /// `None` if no detector is configured for the action's kind.
    ///
    /// The timeout includes the wait for permits: first one of `agent_permits`, if given, and then
    /// those of the tenant and the node.
    pub async fn scan(
        &self,
        group: GroupId,
        tenant: KeyedId,
        action: &Action,
        agent_permits: Option<&Semaphore>,
    ) -> Option<ExternalScan> {
        let options = self.options_for(action.kind)?;
        let scanning = Box::pin(self.try_scan(options, group, tenant, action, agent_permits));
        let scanned = timeout(&*self.env.clock, options.timeout, scanning).await;
        let scanned = scanned.unwrap_or_else(|| Err(DetectorFailure::Timeout.into()));

        let result = scanned.as_ref().map_or_else(|error| error.cause.as_str(), |_| "ok");
        metrics::counter!(SCANS_TOTAL, "result" => result).increment(1);
        if let Err(error) = &scanned
            && self.health.record_failure(error.cause, self.env.clock.now())
        {
            tracing::warn!(cause = result, "the external detector did not scan an action: {}", error.detail);
        }
        Some(scanned.unwrap_or_else(|error| ExternalScan::failed(error.cause)))
    }

    async fn try_scan(
        &self,
        options: &DetectorOptions,
        group: GroupId,
        tenant: KeyedId,
        action: &Action,
        agent_permits: Option<&Semaphore>,
    ) -> Result<ExternalScan, ScanError> {
        let is_permitted = self.topology.latest().home_of(group).is_some_and(|home| home.spec.allows(&options.region));
        if !is_permitted {
            return Err(DetectorFailure::Residency.into());
        }
        if action.args_json.len() > DETECTOR_ARGS_BYTES_MAX {
            return Err(DetectorFailure::TooLarge.into());
        }

        // The semaphores are never closed, so each result contains a permit.
        let _agent_permit = match agent_permits {
            Some(permits) => Some(permits.acquire().await),
            None => None,
        };
        let _tenant_permit = self.permits.buckets[usize::from(tenant.0[0]) % TENANT_BUCKETS].acquire().await;
        let _node_permit = self.permits.node.acquire().await;
        let text = self.extract_text(action.args_json.clone()).await.ok_or(DetectorFailure::TooLarge)?;

        let chunks = text.chunks(wire::chunk_bytes_max(options.api));
        let mut builder = ScanBuilder::new(options);
        for batch in chunks.chunks(DETECTOR_REQUESTS_PER_SCAN_MAX) {
            let mut requests = Vec::new();
            for chunk in batch {
                requests.push(self.post(options, *chunk));
            }
            let responses = try_join_all(requests).await?;
            for (chunk, response) in batch.iter().zip(responses) {
                builder.add(*chunk, &response)?;
            }
        }
        // An action without text sends no request, so it does not show that the detector works.
        if !chunks.is_empty() {
            self.health.record_success();
        }
        Ok(builder.finish())
    }

    /// Extracts the text to send. Secrets and account numbers that the built-in detectors find are
    /// withheld. Returns `None` if those detectors cannot scan the arguments completely.
    async fn extract_text(&self, args_json: String) -> Option<ScanText> {
        let detectors = self.control_cache.view().detectors(&self.compile_cache.detectors);
        let extract = move || {
            let withheld = Redactor::new(&detectors, Redaction::Minimal, Mode::Mask).ranges(&args_json)?;
            ScanText::extract(&args_json, &withheld)
        };
        // This bypasses the fair queue, where a backlog would make the scan time out and change the verdict.
        // The scan permits and `DETECTOR_ARGS_BYTES_MAX` bound the work.
        run_blocking(&*self.env.evaluation_pool, extract).await.flatten()
    }

    /// Sends one chunk, and returns the body of the response.
    async fn post(&self, options: &DetectorOptions, chunk: Chunk<'_>) -> Result<bytes::Bytes, ScanError> {
        // The HTTP client's own deadline is later than the scan's, so that a slow detector is
        // always reported as a timeout.
        let request = self.env.http.post_json(&options.url, wire::request(options, chunk).into(), 2 * options.timeout);
        let response = request.await.map_err(unavailable)?;
        if response.status != 200 {
            return Err(unavailable(format!("it responded with status {}", response.status)));
        }
        Ok(response.body)
    }
}

fn unavailable(detail: String) -> ScanError {
    ScanError { cause: DetectorFailure::Unavailable, detail }
}
