//! Handles the operations on policy bundles.

use std::sync::Arc;

use nethical_governance::policy::digest_of;
use nethical_protocol::api::*;
use nethical_protocol::error::{Code, Problem};

use super::status::reports;
use crate::admin::policies;
use crate::admin::replay::{self, explain};
use crate::api::Handlers;
use crate::control::change::commit;
use crate::groups::Core;
use crate::message::ChangeRulesV1;

/// Registers the handlers.
pub fn register(core: &Arc<Core>, handlers: &mut Handlers) {
    handlers
        .of(core)
        .on(async |core, _, GetPolicy {}| {
            let view = core.shared.view();
            let reports = if view.store().canary().is_some() { reports(&core).await } else { Vec::new() };
            policies::in_force(&view, &reports)
        })
        .on(async |core, by, PutPolicy { body }| commit(core, by, ChangeRulesV1::PutPolicy(bundle(body)?)).await)
        .on(|core, by, RollbackPolicy {}| commit(core, by, ChangeRulesV1::RollbackPolicy))
        .on(async |core, by, ShadowPolicy { body }| {
            commit(core, by, ChangeRulesV1::ShadowPolicy(body.digest.as_deref().map(parse).transpose()?)).await
        })
        .on(async |core, _, ReplayPolicy { query, body }| replay::replay(core, query, bundle(body)?).await)
        .on(|core, _, ExplainDecision { decision_id }| explain::explain(core, decision_id))
        .on(async |core, _, ListPolicies {}| {
            let view = core.shared.view();
            let reports = if view.shadow().is_some() { reports(&core).await } else { Vec::new() };
            Ok(policies::list(&view, &reports))
        })
        .on(async |core, by, StorePolicy { body }| {
            let digest = hex::encode(digest_of(&body));
            Ok(StoredPolicy { digest, ack: commit(core, by, ChangeRulesV1::StoreBundle(bundle(body)?)).await? })
        })
        .on(async |core, _, GetStoredPolicy { digest }| policies::kept(&core.shared.view(), &parse(&digest)?))
        .on(async |core, by, RemovePolicy { digest }| {
            commit(core, by, ChangeRulesV1::RemoveBundle(parse(&digest)?)).await
        })
        .on(async |core, by, ActivatePolicy { digest, query }| {
            let change = match query.canary_percent {
                None => ChangeRulesV1::ActivateBundle(parse(&digest)?),
                Some(percent) => ChangeRulesV1::CanaryBundle(parse(&digest)?, percent),
            };
            commit(core, by, change).await
        });
}

fn bundle(text: String) -> Result<String, Problem> {
    if text.trim().is_empty() { Err(Problem::new(Code::InvalidPolicy, "the body holds no policy")) } else { Ok(text) }
}

fn parse(digest: &str) -> Result<[u8; 32], Problem> {
    let bytes = hex::decode(digest).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| Problem::new(Code::MalformedRequest, "digest is a SHA-256 of 64 hex digits"))
}
