//! Handles the operations on policy bundles.

use std::sync::Arc;

use hex::FromHex;

use nethical_governance::policy::digest_of;
use nethical_protocol::api::*;
use nethical_protocol::error::{Code, Problem};

use crate::api::Handlers;
use crate::audit::reader::AuditReader;
use crate::control::ControlClient;
use crate::control::change::commit;
use crate::control::messages::ChangeRulesV1;
use crate::policy::replay::explain;
use crate::rules::ControlCommandV1;
use crate::rules::cache::Rules;
use crate::rules::compiled::Prepared;
use crate::runtime::report::reports;
use crate::runtime::rpc::Rpc;
use crate::runtime::topology::TopologyWatch;

pub mod bundles;
pub mod replay;

/// Manages and replays policy bundles.
pub struct Policies {
    pub topology: Arc<TopologyWatch>,
    pub prepared: Arc<Prepared>,
    pub rpc: Arc<Rpc>,
    pub rules: Arc<Rules>,
    pub control: Arc<ControlClient>,
    pub reader: Arc<AuditReader>,
}

/// Registers the handlers.
pub fn register(policy: &Arc<Policies>, handlers: &mut Handlers) {
    handlers
        .of(policy)
        .on(async |policy, _, GetPolicy {}| {
            let view = policy.rules.view();
            let reports = if view.store().canary().is_some() { reports(&policy.rpc).await } else { Vec::new() };
            bundles::in_force(&view, &reports)
        })
        .on(async |policy, by, PutPolicy { body }| {
            commit(policy.control.clone(), by, ChangeRulesV1::PutPolicy(bundle(body)?)).await
        })
        .on(|policy, by, RollbackPolicy {}| commit(policy.control.clone(), by, ControlCommandV1::RollbackPolicy))
        .on(async |policy, by, ShadowPolicy { body }| {
            commit(
                policy.control.clone(),
                by,
                ControlCommandV1::ShadowPolicy { digest: body.digest.as_deref().map(parse).transpose()? },
            )
            .await
        })
        .on(async |policy, _, ReplayPolicy { query, body }| replay::replay(policy, query, bundle(body)?).await)
        .on(|policy, _, ExplainDecision { decision_id }| explain::explain(policy, decision_id))
        .on(async |policy, _, ListPolicies {}| {
            let view = policy.rules.view();
            let reports = if view.shadow().is_some() { reports(&policy.rpc).await } else { Vec::new() };
            Ok(bundles::list(&view, &reports))
        })
        .on(async |policy, by, StorePolicy { body }| {
            let digest = hex::encode(digest_of(&body));
            Ok(StoredPolicy {
                digest,
                ack: commit(policy.control.clone(), by, ChangeRulesV1::StoreBundle(bundle(body)?)).await?,
            })
        })
        .on(async |policy, _, GetStoredPolicy { digest }| bundles::kept(&policy.rules.view(), &parse(&digest)?))
        .on(async |policy, by, RemovePolicy { digest }| {
            commit(policy.control.clone(), by, ControlCommandV1::RemoveBundle { digest: parse(&digest)? }).await
        })
        .on(async |policy, by, ActivatePolicy { digest, query }| {
            let change = match query.canary_percent {
                None => ControlCommandV1::ActivateBundle { digest: parse(&digest)? },
                Some(percent) => ControlCommandV1::CanaryBundle { digest: parse(&digest)?, percent },
            };
            commit(policy.control.clone(), by, change).await
        });
}

fn bundle(text: String) -> Result<String, Problem> {
    if text.trim().is_empty() { Err(Problem::new(Code::InvalidPolicy, "the body holds no policy")) } else { Ok(text) }
}

fn parse(digest: &str) -> Result<[u8; 32], Problem> {
    <[u8; 32]>::from_hex(digest)
        .map_err(|_| Problem::new(Code::MalformedRequest, "digest is a SHA-256 of 64 hex digits"))
}
