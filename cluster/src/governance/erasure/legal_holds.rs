//! Sets, lifts and lists legal holds, and reports retention periods. Each partition's ledger
//! enforces both the legal holds and the retention periods.
//!
//! Changes are committed through [`crate::replicas::control_sync::change`].

use std::sync::Arc;
use std::time::Duration;

use nethical_ledger::retention::grace_ns;
use nethical_protocol::api::{LegalHoldView, RetentionView};
use nethical_protocol::control::Author;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::probe;
use nethical_protocol::settings::retention::{LegalHoldSpec, LegalScope};

use crate::control::state::ControlCommandV1;
use crate::control::state::legal_holds::{LegalHoldLiftedV1, LegalHoldV1};
use crate::control::state::view::ControlView;
use crate::governance::erasure::{Erasure, erase, request};
use crate::replicas::control_sync::change::{self, pseudonymize_legal_hold};
use crate::replicas::control_sync::messages::ControlChangeV1;
use crate::runtime::problem::not_found;

/// Maximum time to wait for this node to receive a committed change.
const REVISION_TIMEOUT: Duration = Duration::from_secs(2);
/// Polling interval while waiting for this node to receive a committed change.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of legal holds in one response.
const VIEWS_MAX: usize = 1_000;

/// Sets a legal hold. Repeating the request returns the existing hold.
pub async fn set(erasure: Arc<Erasure>, by: &Author, spec: LegalHoldSpec) -> Result<LegalHoldView, Problem> {
    let tenant = erasure.control_cache.tenant(&spec.tenant)?;
    let requested = pseudonymize_legal_hold(&tenant, spec)?;
    let ack =
        change::submit_change_as(&erasure.control, by, ControlChangeV1::SetLegalHold(tenant.id, requested.clone()))
            .await?;
    let view = wait_for_revision(&erasure, ack.revision).await?;
    if probe::planted("legal-hold-id-from-revision") && view.legal_holds().contains_key(&ack.revision) {
        return legal_hold_view(erasure, ack.revision).await;
    }
    // Find the legal hold by its content instead of its revision. A repeated request creates no new
    // revision, so `ack.revision` is then just the latest revision, which may have created a
    // different hold.
    let matching = view.legal_holds().range(..=ack.revision).rfind(|(_, (hold, _))| hold.is_same(&requested));
    let already_lifted = || Problem::new(Code::OutcomeUnknown, "the legal hold was set, but has since been lifted");
    let id = *matching.ok_or_else(already_lifted)?.0;
    let warning = request::legal_hold_warning(&erasure, &tenant, &requested).await;
    Ok(LegalHoldView { unchanged: ack.unchanged, warning, ..legal_hold_view(erasure, id).await? })
}

/// Lifts a legal hold. Repeating the request has no effect.
pub async fn lift(erasure: Arc<Erasure>, author: &Author, id: u64, by: String) -> Result<LegalHoldView, Problem> {
    let id = ControlRevision(id);
    let ack = change::submit_change_as(&erasure.control, author, ControlCommandV1::LiftLegalHold { id, by }).await?;
    wait_for_revision(&erasure, ack.revision).await?;
    Ok(LegalHoldView { unchanged: ack.unchanged, ..legal_hold_view(erasure, id).await? })
}

async fn legal_hold_view(erasure: Arc<Erasure>, id: ControlRevision) -> Result<LegalHoldView, Problem> {
    legal_hold_views(erasure, Some(id.0), None).await.pop().ok_or_else(|| not_found("legal hold", id))
}

/// Returns legal holds, newest first, optionally filtered by hold id or tenant. Each hold lists the
/// partitions that have not applied it yet. An unreachable partition is listed too, because it may
/// not know of the hold and may still delete expired audit bodies.
pub async fn legal_hold_views(
    erasure: Arc<Erasure>,
    only_id: Option<u64>,
    tenant: Option<String>,
) -> Vec<LegalHoldView> {
    let view = erasure.control_cache.view();
    let reports_of = erase::query_reports(&erasure).await;
    let awaiting = |tenant: &str, revision: ControlRevision| {
        let behind = reports_of(tenant)
            .open
            .into_iter()
            .filter(|(_, report)| report.as_ref().is_none_or(|report| report.state.control_rev < revision));
        behind.map(|(group, _)| group).collect()
    };
    let selected = view.legal_holds().iter().rev().filter(|(id, (hold, _))| {
        only_id.is_none_or(|only_id| id.0 == only_id) && tenant.as_ref().is_none_or(|tenant| hold.tenant == *tenant)
    });
    selected.take(VIEWS_MAX).map(|(id, (hold, lifting))| build_view(*id, hold, lifting.as_ref(), awaiting)).collect()
}

/// Returns the retention periods of a tenant's audit bodies, and the tenant's active legal holds.
pub async fn retention_view(erasure: Arc<Erasure>, tenant: String) -> Result<RetentionView, Problem> {
    let view = erasure.control_cache.view();
    let tenant_state = view.tenant(&tenant).ok_or_else(|| erasure.control_cache.unknown_tenant_error(&tenant))?;
    let ages = tenant_state.spec.retention.unwrap_or_default().ages();
    let mut legal_holds = legal_hold_views(erasure, None, Some(tenant.clone())).await;
    legal_holds.retain(|hold| hold.lifted_at_ns.is_none());
    Ok(RetentionView { tenant, ages, dropped_after_s: grace_ns() / 1_000_000_000, legal_holds })
}

/// Waits until this node has received `revision`, and returns its view of the control state. Fails
/// with `outcome-unknown` after `REVISION_TIMEOUT`.
pub(crate) async fn wait_for_revision(
    erasure: &Erasure,
    revision: ControlRevision,
) -> Result<Arc<ControlView>, Problem> {
    let clock = &erasure.env.clock;
    let deadline = clock.now() + REVISION_TIMEOUT;
    loop {
        let view = erasure.control_cache.view();
        if view.revision() >= revision {
            return Ok(view);
        }
        if clock.now() >= deadline {
            let detail = format!("this node has not received control revision {revision} yet; repeat the same request");
            return Err(Problem::new(Code::OutcomeUnknown, detail));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Describes the legal hold `id`. `lifting` is the revision and the event that lifted it, if any.
/// `awaiting` returns the partitions of a tenant that have not applied a revision yet.
fn build_view(
    id: ControlRevision,
    hold: &LegalHoldV1,
    lifting: Option<&(ControlRevision, LegalHoldLiftedV1)>,
    awaiting: impl Fn(&str, ControlRevision) -> Vec<u32>,
) -> LegalHoldView {
    let subject = match hold.scope {
        LegalScope::Tenant => None,
        LegalScope::Agent(id) | LegalScope::Person(id, _) => Some(id.to_string()),
    };
    LegalHoldView {
        id: id.0,
        tenant: hold.tenant.clone(),
        scope: hold.scope.as_str().to_owned(),
        subject,
        from_ns: (hold.from_ns != 0).then_some(hold.from_ns),
        to_ns: (hold.to_ns != 0).then_some(hold.to_ns),
        reason: hold.reason.clone(),
        set_by: hold.by.clone(),
        set_at_ns: hold.at_ns,
        lifted_by: lifting.map(|(_, lifting)| lifting.by.clone()),
        lifted_at_ns: lifting.map(|(_, lifting)| lifting.at_ns),
        awaiting: awaiting(&hold.tenant, lifting.map_or(id, |(lifted, _)| *lifted)),
        warning: None,
        unchanged: false,
    }
}
