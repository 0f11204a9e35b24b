//! Handlers for the API operations that report statistics.

use std::sync::Arc;

use parking_lot::Mutex;

use nethical_env::Env;
use nethical_protocol::api::{Answered, RefusedCall, *};
use nethical_protocol::ids::ControlRevision;

use crate::agents::Agents;
use crate::api::Handlers;
use crate::audit::reader::AuditReader;
use crate::audit::segment_writer::SegmentWriterHost;
use crate::replicas::LocalReplicas;
use crate::route::Decider;
use crate::rules::cache::Rules;
use crate::runtime::options::Options;
use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;
use crate::stats::alarms::{AlarmsRequestV1, AlarmsResponseV1};
use crate::stats::messages::{RefusalsRequestV1, RefusalsResponseV1};
use crate::stats::privacy::bound::{BoundedSumsRequestV1, BoundedSumsResponseV1};
use crate::stats::refusal_counts::Refusals;
use crate::stats::sla::Monitor;

pub mod alarms;
mod calendar;
pub mod messages;
pub mod privacy;
pub mod refusal_counts;
pub mod refusals;
pub mod saved_alarms;
pub mod sla;
pub mod sums;

/// Collects statistics.
pub struct Stats {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    pub rules: Arc<Rules>,
    pub replicas: Arc<LocalReplicas>,
    pub reader: Arc<AuditReader>,
    pub segment_writer: Arc<SegmentWriterHost>,
    pub agents: Arc<Agents>,
    /// Per-tenant counts of the listeners' responses, used to report service levels.
    pub sla: Monitor,
    /// Calls that this node's listeners refused.
    pub refusals: Refusals,
    /// The revision up to which erasures have been applied to `refusals`.
    pub refusals_checked: Mutex<ControlRevision>,
}

/// Registers the statistics handlers.
pub fn register(stats: &Arc<Stats>, decider: Decider, handlers: &mut Handlers) {
    handlers
        .of(stats)
        .on(|stats, _, ListAlarms { query }| alarms::list(stats, query))
        .on(|stats, _, GetStats { query }| sums::answer(stats, query))
        .on(move |stats, _, ExportNoisyStats { query, body }| privacy::answer(stats, decider.clone(), query, body))
        .on(|stats, _, ListRefusals { query }| refusals::list(stats, query));
}

impl Stats {
    /// Records a listener's response in the tenant's service level counters.
    pub fn answered(&self, answered: &Answered) {
        let targets = self.rules.view().tenant(&answered.tenant).and_then(|tenant| tenant.spec.sla);
        self.sla.record(answered, targets);
    }

    /// Raises the `hook-bypassed` alarm, which means that a coding agent may be running tools
    /// without requesting decisions. Does nothing if the tenant is unknown.
    pub fn report_missing_hook(&self, tenant: &str, agent: &str) {
        let view = self.rules.view();
        let Some(tenant) = view.tenant(tenant) else { return };
        let agent = tenant.keys.keyed_id("agent", agent);
        let now_ns = self.env.clock.wall_ns();
        self.segment_writer.correlation.lock().report_missing_hook(tenant.id, agent, now_ns);
    }

    /// Records a refused call, so that it can be listed later.
    pub fn refused(&self, call: &RefusedCall) {
        let view = self.rules.view();
        let mut call = call.clone();
        let tenant = view.tenant(&call.tenant);
        let agent = Some(call.agent.as_str()).filter(|agent| !agent.is_empty());
        if tenant.is_some_and(|tenant| self.replicas.residency().check_agent(&tenant.spec, agent).is_err()) {
            refusals::withhold(&mut call);
        }
        refusals::forget_erased(self);
        self.refusals.note(self.env.clock.wall_ns(), &call, tenant.is_some());
    }
}

rpcs! {
    Stats;
    67 via SharedHomes: AlarmsRequestV1 => AlarmsResponseV1;
    72: BoundedSumsRequestV1 => BoundedSumsResponseV1;
    115 via SharedHomes: RefusalsRequestV1 => RefusalsResponseV1;
    163: sums::SumsRequestV1 => sums::SumsResponseV1, carries |request| Partition(request.group);
    191 on Bulk: sums::HourRequestV1 => Option<nethical_audit_store::sums::HourFile>, carries |request| Partition(request.log.group);
}
