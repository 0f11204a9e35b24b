//! Handles the operations on the audit trail: queries, proofs, erasures, legal holds and keys.

use std::sync::Arc;

use nethical_audit::leaf::LeafV1;
use nethical_protocol::action::Action;
use nethical_protocol::api::*;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, NodeId};
use nethical_protocol::limits::{DATA_SUBJECT_BYTES_MAX, NAME_BYTES_MAX};
use nethical_protocol::settings::retention::LegalHoldSpec;
use nethical_protocol::time;
use nethical_trail::body::BodyV1;

use super::status::reports;
use crate::admin::legal_holds;
use crate::api::Handlers;
use crate::control::change::{await_revision, commit};
use crate::groups::Core;
use crate::message::{ChangeRulesV1, TurnKeyV1};
use crate::records::{entry, publish, query};
use crate::upkeep::cold_tier::files;
use crate::upkeep::{erase, scrub, signing_keys, warm_tier};

/// Maximum number of leaves of a raw read.
const RAW_LEAVES_MAX: u64 = 1_024;
const RAW_LEAVES_DEFAULT: u64 = 256;

/// Registers the handlers.
pub fn register(core: &Arc<Core>, handlers: &mut Handlers) {
    handlers
        .of(core)
        .on(async |core, _, ListEntries { query }| {
            query.check()?;
            query::entries(core, query).await
        })
        .on(|core, _, GetReceipt { decision_id }| publish::receipt(core, decision_id))
        .on(|core, _, GetRawLeaves { group, query: RawLeavesQuery { from, count } }| {
            entry::raw_leaves(core, group, from, count.unwrap_or(RAW_LEAVES_DEFAULT).clamp(1, RAW_LEAVES_MAX))
        })
        .on(async |core, caller, EraseSubject { body }| {
            let ack = commit(core.clone(), caller, ChangeRulesV1::Erase(body)).await?;
            erasure_of(core, Some(ack.revision.0)).await
        })
        .on(async |core, caller, DeleteTenant { tenant, body: DeleteTenantRequest { reason } }| {
            commit(core.clone(), caller, ChangeRulesV1::EndTenant { tenant: tenant.clone(), reason }).await?;
            let id = core.shared.view().ended().get(&tenant).map(|ending| ending.revision.0);
            erasure_of(core, id).await
        })
        .on(async |core, _, ListErasures {}| Ok(erase::views(core, None).await))
        .on(async |core, _, GetErasure { id }| {
            erase::views(core, Some(id)).await.pop().ok_or_else(|| no("erasure", id))
        })
        .on(set_legal_hold)
        .on(async |core, _, ListLegalHolds { query }| Ok(legal_holds::views(core, None, query.tenant).await))
        .on(async |core, caller, GetLegalHold { id }| {
            legal_holds::views(core, Some(id), caller.tenant.clone()).await.pop().ok_or_else(|| no("legal hold", id))
        })
        .on(async |core, caller, LiftLegalHold { id, body }| {
            legal_holds::lift(core, &caller.credential, id, caller.person("by", body.by)?).await
        })
        .on(|core, _, GetRetention { query }| legal_holds::retention(core, query.tenant))
        .on(|core, _, GetVerifierKeys {}| verifier_keys(core))
        .on(rotate_keys)
        .on(async |core, _, GetTiers {}| Ok(warm_tier::list(core).await))
        .on(|core, _, ListColdFiles { query }| files::list(core, query))
        .on(|core, _, GiveColdKey { group, first }| files::key(core, group, first))
        .on(async |core, _, GetFsck {}| Ok(scrub::list(core, false).await))
        .on(async |core, _, BeginFsck {}| Ok(scrub::list(core, true).await));
}

fn no(what: &str, id: impl std::fmt::Display) -> Problem {
    Problem::new(Code::NotFound, format!("there is no {what} {id}"))
}

/// Returns the erasure that was just committed under this id.
async fn erasure_of(core: Arc<Core>, id: Option<u64>) -> Result<ErasureView, Problem> {
    let late = || Problem::new(Code::NotReady, "the erasure is on its way to this node").retry_after_ms(200);
    erase::views(core, Some(id.ok_or_else(late)?)).await.pop().ok_or_else(late)
}

async fn set_legal_hold(core: Arc<Core>, caller: Arc<Caller>, request: SetLegalHold) -> Result<LegalHoldView, Problem> {
    let LegalHoldRequest { tenant, agent, person, from, to, reason, by } = request.body;
    let time_of = |name: &str, text: Option<String>| {
        let refuse = || Problem::new(Code::MalformedRequest, format!("{name} must be {}", time::ABSOLUTE));
        text.map_or(Ok(0), |text| time::absolute(&text).ok_or_else(refuse))
    };
    let (from_ns, to_ns) = (time_of("from", from)?, time_of("to", to)?);
    let (agent, person) = (agent.unwrap_or_default(), person.unwrap_or_default());
    check_name("tenant", &tenant)?;
    check_bytes("agent", &agent, NAME_BYTES_MAX)?;
    check_bytes("person", &person, DATA_SUBJECT_BYTES_MAX)?;
    let spec = LegalHoldSpec { tenant, agent, person, from_ns, to_ns, reason, by: caller.person("by", by)? };
    spec.check()?;
    legal_holds::set(core, &caller.credential, spec).await
}

/// Returns all verifier keys, including those with which running nodes vouch.
async fn verifier_keys(core: Arc<Core>) -> Result<VerifierKeys, Problem> {
    let awaits = signing_keys::awaited(&core).await;
    let mut keys = entry::verifier_keys(&core, &awaits)?;
    let cosigners = reports(&core).await.into_iter().map(|report| report.cosigner);
    keys.cosigners = cosigners.filter(|vkey| !vkey.is_empty()).collect();
    keys.cosigners.sort();
    Ok(keys)
}

async fn rotate_keys(core: Arc<Core>, caller: Arc<Caller>, request: RotateKeys) -> Result<VerifierKeys, Problem> {
    let (overlap_s, RotateSpec { node, reason, .. }) = (request.body.overlap_s(), request.body);
    let ack = match node {
        Some(node) => signing_keys::turn_own(&core, &caller.credential, NodeId(node), reason).await?,
        None => commit(core.clone(), caller, ChangeRulesV1::TurnKey(TurnKeyV1::Zone { overlap_s, reason })).await?,
    };
    await_revision(&core, ack.revision).await;
    verifier_keys(core).await
}

/// Returns the action of a decision. `None` for other records, and if its body is gone.
pub async fn action_of(core: &Arc<Core>, id: DecisionId) -> Result<Option<Action>, Problem> {
    Ok(match entry::recorded(core, id).await? {
        (_, Some(BodyV1::Decision { action, .. })) => Some(action),
        _ => None,
    })
}

/// Returns the tenant of a record.
pub async fn tenant_of(core: &Core, id: DecisionId) -> Result<String, Problem> {
    let none = || no("record", id);
    if !id.log.group.is_partition() || !core.groups().any(|known| known == id.log.group) {
        return Err(none());
    }
    let found = core.leaves(id.log.group, id.leaf_index, 1).await?;
    let (bytes, _) = found.records.into_iter().next().ok_or_else(none)?;
    let leaf = LeafV1::decode(&bytes).map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    let (_, tenant, _) = leaf.event.agent().filter(|_| leaf.era == id.log.era).ok_or_else(none)?;
    let view = core.shared.view();
    let named = view.tenants().find(|known| known.id == tenant).map(|known| known.spec.tenant.clone());
    named.ok_or_else(none)
}
