//! Sets, lifts and lists legal holds, and reports retention periods. A *legal hold* exempts audit
//! records from expiry and erasure. Each partition's ledger enforces both the legal holds and the
//! retention periods.
//!
//! Changes are committed through [`crate::control::change`].

use std::sync::Arc;
use std::time::Duration;

use nethical_ledger::retention::grace_ns;
use nethical_protocol::api::{LegalHoldView, RetentionView};
use nethical_protocol::control::Author;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::probe;
use nethical_protocol::settings::retention::{LegalHoldSpec, LegalScope};

use crate::control::change::{self, hold_of};
use crate::control::messages::ChangeRulesV1;
use crate::erasure::{Erasure, erase, request, tenant_of};
use crate::rules::ControlCommandV1;
use crate::rules::legal_holds::{LegalHoldLiftedV1, LegalHoldV1};
use crate::rules::view::ControlView;
use crate::runtime::problem::not_found;

/// Maximum time to wait for this node to receive a committed change.
const REVISION_TIMEOUT: Duration = Duration::from_secs(2);
/// Polling interval while waiting for this node to receive a committed change.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of legal holds in one response.
const VIEWS_MAX: usize = 1_000;

/// Sets a legal hold. Repeating the request returns the existing hold.
pub async fn set(erasure: Arc<Erasure>, by: &Author, spec: LegalHoldSpec) -> Result<LegalHoldView, Problem> {
    let tenant = tenant_of(&erasure, &spec.tenant).await?;
    let asked = hold_of(&tenant, spec)?;
    let ack =
        change::submit_change_as(&erasure.control, by, ChangeRulesV1::SetLegalHold(tenant.id, asked.clone())).await?;
    let view = wait_for_revision(&erasure, ack.revision).await?;
    if probe::planted("legal-hold-id-from-revision") && view.legal_holds().contains_key(&ack.revision) {
        return one(erasure, ack.revision).await;
    }
    // Find the legal hold by its content instead of its revision. A repeated request creates no new
    // revision, so `ack.revision` is then just the latest revision, which may have created a
    // different hold.
    let same = view.legal_holds().range(..=ack.revision).rfind(|(_, (hold, _))| hold.is_same(&asked));
    let gone = || Problem::new(Code::OutcomeUnknown, "the legal hold was set, but has since been lifted");
    let id = *same.ok_or_else(gone)?.0;
    let warning = request::legal_hold_warning(&erasure, &tenant, &asked).await;
    Ok(LegalHoldView { unchanged: ack.unchanged, warning, ..one(erasure, id).await? })
}

/// Lifts a legal hold. Repeating the request has no effect.
pub async fn lift(erasure: Arc<Erasure>, author: &Author, id: u64, by: String) -> Result<LegalHoldView, Problem> {
    let id = ControlRevision(id);
    let ack = change::submit_change_as(&erasure.control, author, ControlCommandV1::LiftLegalHold { id, by }).await?;
    wait_for_revision(&erasure, ack.revision).await?;
    Ok(LegalHoldView { unchanged: ack.unchanged, ..one(erasure, id).await? })
}

async fn one(erasure: Arc<Erasure>, id: ControlRevision) -> Result<LegalHoldView, Problem> {
    views(erasure, Some(id.0), None).await.pop().ok_or_else(|| not_found("legal hold", id))
}

/// Returns legal holds, newest first, optionally filtered by hold id or tenant. Each hold lists the
/// partitions that have not applied it yet. An unreachable partition is listed too, because it may
/// not know of the hold and may still delete expired audit bodies.
pub async fn views(erasure: Arc<Erasure>, only: Option<u64>, tenant: Option<String>) -> Vec<LegalHoldView> {
    let view = erasure.rules.view();
    let reports_of = erase::reports(&erasure).await;
    let awaiting = |tenant: &str, revision: ControlRevision| {
        let behind = reports_of(tenant)
            .open
            .into_iter()
            .filter(|(_, report)| report.as_ref().is_none_or(|report| report.state.control_rev < revision));
        behind.map(|(group, _)| group).collect()
    };
    let asked = view.legal_holds().iter().rev().filter(|(id, (hold, _))| {
        only.is_none_or(|only| id.0 == only) && tenant.as_ref().is_none_or(|tenant| hold.tenant == *tenant)
    });
    asked.take(VIEWS_MAX).map(|(id, (hold, end))| view_of(*id, hold, end.as_ref(), awaiting)).collect()
}

/// Returns the retention periods of a tenant's audit bodies, and the tenant's active legal holds.
pub async fn retention(erasure: Arc<Erasure>, tenant: String) -> Result<RetentionView, Problem> {
    let view = erasure.rules.view();
    let known = view.tenant(&tenant).ok_or_else(|| erasure.rules.unknown_tenant_error(&tenant))?;
    let ages = known.spec.retention.unwrap_or_default().ages();
    let mut legal_holds = views(erasure, None, Some(tenant.clone())).await;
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
    let until = clock.now() + REVISION_TIMEOUT;
    loop {
        let view = erasure.rules.view();
        if view.revision() >= revision {
            return Ok(view);
        }
        if clock.now() >= until {
            let detail = format!("this node has not received control revision {revision} yet; repeat the same request");
            return Err(Problem::new(Code::OutcomeUnknown, detail));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

fn view_of(
    id: ControlRevision,
    hold: &LegalHoldV1,
    end: Option<&(ControlRevision, LegalHoldLiftedV1)>,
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
        lifted_by: end.map(|(_, end)| end.by.clone()),
        lifted_at_ns: end.map(|(_, end)| end.at_ns),
        awaiting: awaiting(&hold.tenant, end.map_or(id, |(lifted, _)| *lifted)),
        warning: None,
        unchanged: false,
    }
}
