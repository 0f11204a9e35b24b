//! Erasure of data subjects, legal holds and retention.

use std::sync::Arc;

use nethical_env::Env;
use nethical_protocol::api::*;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::{DATA_SUBJECT_BYTES_MAX, NAME_BYTES_MAX};
use nethical_protocol::settings::retention::LegalHoldSpec;
use nethical_protocol::time;

use crate::audit::reader::AuditReader;
use crate::audit::storage::AuditStorage;
use crate::control::state::cache::ControlCache;
use crate::decide::keys::EncryptionKeys;
use crate::governance::agents::Agents;
use crate::replicas::LocalReplicas;
use crate::replicas::control_sync::ControlClient;
use crate::runtime::api::Handlers;
use crate::runtime::options::Options;
use crate::runtime::problem::not_found;
use crate::runtime::rpc::{Rpc, rpcs};
use crate::runtime::topology::TopologyWatch;
use messages::{
    CountRecordsRequestV1, CountRecordsResponseV1, ErasuresRequestV1, ErasuresResponseV1, KekRequestV1, KekResponseV1,
};

pub(crate) mod close;
mod count;
pub(crate) mod erase;
mod legal_holds;
mod mentions;
pub mod messages;
mod progress;
mod request;

/// The erasure service. It erases the records of data subjects, unless a legal hold prevents it.
pub struct Erasure {
    pub env: Env,
    pub options: Arc<Options>,
    pub topology: Arc<TopologyWatch>,
    pub rpc: Arc<Rpc>,
    pub control_cache: Arc<ControlCache>,
    pub keys: Arc<EncryptionKeys>,
    pub replicas: Arc<LocalReplicas>,
    pub control: Arc<ControlClient>,
    pub reader: Arc<AuditReader>,
    pub storage: Arc<AuditStorage>,
    pub agents: Arc<Agents>,
    pub progress: progress::SearchProgress,
}

/// Registers the API handlers for erasures, tenant deletion, legal holds and retention.
pub fn register(erasure: &Arc<Erasure>, handlers: &mut Handlers) {
    handlers
        .for_feature(erasure)
        .on(|erasure, caller, EraseSubject { body }| request::erase_subject(erasure, caller, body))
        .on(|erasure, caller, DeleteTenant { tenant, body }| request::delete_tenant(erasure, caller, tenant, body))
        .on(async |erasure, _, ListErasures {}| Ok(erase::erasure_views(erasure, None).await))
        .on(async |erasure, _, GetErasure { id }| {
            erase::erasure_views(erasure, Some(id)).await.pop().ok_or_else(|| not_found("erasure", id))
        })
        .on(set_legal_hold)
        .on(async |erasure, _, ListLegalHolds { query }| {
            let holds = legal_holds::legal_hold_views(erasure.clone(), None, query.tenant.clone()).await;
            erasure.control_cache.check_tenant_filter(query.tenant.as_deref(), &holds)?;
            Ok(holds)
        })
        .on(async |erasure, caller, GetLegalHold { id }| {
            legal_holds::legal_hold_views(erasure, Some(id), caller.tenant.clone())
                .await
                .pop()
                .ok_or_else(|| not_found("legal hold", id))
        })
        .on(async |erasure, caller, LiftLegalHold { id, body }| {
            legal_holds::lift(erasure, &caller.author(), id, caller.resolve_person("by", body.by)?).await
        })
        .on(|erasure, _, GetRetention { query }| legal_holds::retention_view(erasure, query.tenant));
}

/// Validates a request for a legal hold, and sets the hold. In the spec, an empty name or a time of
/// 0 stands for a restriction that the request omits.
async fn set_legal_hold(
    erasure: Arc<Erasure>,
    caller: Arc<Caller>,
    request: SetLegalHold,
) -> Result<LegalHoldView, Problem> {
    let LegalHoldRequest { tenant, agent, person, from, to, reason, by } = request.body;
    let parse_time = |name: &str, text: Option<String>| {
        let malformed = || Problem::new(Code::MalformedRequest, format!("{name} must be {}", time::TIMESTAMP_FORMATS));
        text.map_or(Ok(0), |text| time::parse_timestamp(&text).ok_or_else(malformed))
    };
    let from_ns = parse_time("from", from)?;
    let to_ns = parse_time("to", to)?;
    let agent = agent.unwrap_or_default();
    let person = person.unwrap_or_default();
    check_name("tenant", &tenant)?;
    check_bytes("agent", &agent, NAME_BYTES_MAX)?;
    check_bytes("person", &person, DATA_SUBJECT_BYTES_MAX)?;
    let spec = LegalHoldSpec { tenant, agent, person, from_ns, to_ns, reason, by: caller.resolve_person("by", by)? };
    spec.check()?;
    legal_holds::set(erasure, &caller.author(), spec).await
}

rpcs! {
    Erasure;
    81 via Never: KekRequestV1 => KekResponseV1, data_scope |request| Partition(request.group());
    214: CountRecordsRequestV1 => CountRecordsResponseV1;
    83: ErasuresRequestV1 => ErasuresResponseV1;
}
