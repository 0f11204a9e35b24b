//! API handlers for policy bundles.

use std::sync::Arc;

use hex::FromHex;

use nethical_policy::digest_of;
use nethical_policy::layer::Layered;
use nethical_protocol::api::*;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{ControlAck, TenantSpec};
use nethical_protocol::error::{Code, Problem};

use crate::audit::reader::AuditReader;
use crate::control::state::cache::ControlCache;
use crate::control::state::compile_cache::{BundleOwner, CompileCache};
use crate::control::state::tenant_policies::BundleChangeV1;
use crate::control::state::validation::invalid_policy_error;
use crate::control::state::{ControlCommandV1, invalid};
use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::change::commit;
use crate::replicas::control_sync::messages::ControlChangeV1;
use crate::runtime::api::Handlers;
use crate::runtime::topology::TopologyWatch;
use replay::{activation, explain};

pub(crate) mod bundles;
mod draft;
pub(crate) mod layering;
mod replay;
pub mod tenants;

/// Manages policy bundles, and tests them by replaying recorded decisions.
pub struct Policies {
    pub topology: Arc<TopologyWatch>,
    pub compile_cache: Arc<CompileCache>,
    pub control_cache: Arc<ControlCache>,
    pub control: Arc<ControlClient>,
    pub reader: Arc<AuditReader>,
    /// Limits draft checks and replays to one job on the blocking pool. The job owns the permit,
    /// because it keeps running if the client disconnects. Policy changes do not take this lock.
    pub draft_semaphore: Arc<tokio::sync::Mutex<()>>,
}

/// Registers the API handlers for policy bundles.
pub fn register(policies: &Arc<Policies>, handlers: &mut Handlers) {
    handlers
        .for_feature(policies)
        .on(async |policies, _, GetPolicy { query }| get_active(&policies, query.tenant.as_deref()))
        .on(|policies, caller, PutPolicy { query, body }| put(policies, caller, query, body))
        .on(|policies, caller, RollbackPolicy { query }| rollback(policies, caller, query.tenant))
        .on(async |policies, _, ReplayPolicy { query, body }| {
            let text = expand_layer(&policies, query.tenant.as_deref(), &body)?;
            replay::replay(policies, query, text).await
        })
        .on(|policies, _, CheckPolicy { query, body }| draft::check(policies, query.tenant, body))
        .on(|policies, _, ExplainDecision { decision_id }| explain::explain(policies, decision_id))
        .on(async |policies, _, ListPolicies { query }| list(&policies, query.tenant.as_deref()))
        .on(|policies, caller, StorePolicy { query, body }| store(policies, caller, query.tenant, body))
        .on(async |policies, _, GetStoredPolicy { digest, query }| {
            get_stored(&policies, query.tenant.as_deref(), &digest)
        })
        .on(async |policies, caller, RemovePolicy { digest, query }| {
            commit_change(policies, caller, query.tenant, BundleChangeV1::Remove(parse_digest(&digest)?)).await
        })
        .on(|policies, caller, ActivatePolicy { digest, query }| activate(policies, caller, digest, query));
}

fn get_active(policies: &Policies, tenant: Option<&str>) -> Result<PolicyView, Problem> {
    match tenant {
        Some(tenant) => tenants::get_active(&policies.control_cache, tenant),
        None => bundles::get_active(&policies.control_cache.view()),
    }
}

fn list(policies: &Policies, tenant: Option<&str>) -> Result<PolicyList, Problem> {
    match tenant {
        Some(tenant) => tenants::list(&policies.control_cache, tenant),
        None => Ok(bundles::list(&policies.control_cache.view())),
    }
}

fn get_stored(policies: &Policies, tenant: Option<&str>, digest: &str) -> Result<PolicyView, Problem> {
    match tenant {
        Some(tenant) => tenants::get_stored(&policies.control_cache, tenant, &parse_digest(digest)?),
        None => bundles::get_stored(&policies.control_cache.view(), &parse_digest(digest)?),
    }
}

/// Stores a bundle without activating it.
async fn store(
    policies: Arc<Policies>,
    caller: Arc<Caller>,
    tenant: Option<String>,
    text: String,
) -> Result<StoredPolicy, Problem> {
    let text = expand_layer(&policies, tenant.as_deref(), &text)?;
    let digest = hex::encode(digest_of(&text));
    let base = Layered::split(&text).base;
    Ok(StoredPolicy { digest, base, ack: commit_change(policies, caller, tenant, BundleChangeV1::Store(text)).await? })
}

/// Stores and activates a bundle, and reports the effects of the activation.
async fn put(
    policies: Arc<Policies>,
    caller: Arc<Caller>,
    query: ActivateQuery,
    text: String,
) -> Result<Activation, Problem> {
    let tenant = query.tenant.as_deref();
    let text = expand_layer(&policies, tenant, &text)?;
    let replay = assess_activation(&policies, tenant, Candidate::Text(&text), query.force).await?;
    Ok(Activation { ack: commit_change(policies, caller, query.tenant, BundleChangeV1::Put(text)).await?, replay })
}

/// Activates a stored bundle, and reports the effects of the activation.
async fn activate(
    policies: Arc<Policies>,
    caller: Arc<Caller>,
    digest: String,
    query: ActivateQuery,
) -> Result<Activation, Problem> {
    let tenant = query.tenant.as_deref();
    let replay = assess_activation(&policies, tenant, Candidate::Stored(&digest), query.force).await?;
    let digest = parse_digest(&digest)?;
    Ok(Activation {
        ack: commit_change(policies, caller, query.tenant, BundleChangeV1::Activate(digest)).await?,
        replay,
    })
}

/// Activates the previous bundle. It reports the effects like any activation, but no check can
/// refuse it, so that it remains usable in an emergency.
async fn rollback(policies: Arc<Policies>, caller: Arc<Caller>, tenant: Option<String>) -> Result<Activation, Problem> {
    let replay = assess_activation(&policies, tenant.as_deref(), Candidate::Rollback, true).await?;
    Ok(Activation { ack: commit_change(policies, caller, tenant, BundleChangeV1::Rollback).await?, replay })
}

/// The bundle that is about to be activated.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Candidate<'a> {
    /// The bundle with this text. Empty if a tenant will have no bundle.
    Text(&'a str),
    /// The stored bundle with this digest, in hexadecimal.
    Stored(&'a str),
    /// The bundle that a rollback returns to.
    Rollback,
}

/// Reports the effects of activating `candidate`. Every activation calls this function, so that
/// none removes protection without reporting it.
///
/// # Errors
/// Returns `not-found` for an unknown digest. Unless `force` is set, it also validates the bundle,
/// and fails if it does not pass the checks against the active bundle and recent decisions.
pub(crate) async fn assess_activation(
    policies: &Policies,
    tenant: Option<&str>,
    candidate: Candidate<'_>,
    force: bool,
) -> Result<ReplaySummary, Problem> {
    let stored = match candidate {
        Candidate::Stored(digest) => get_stored(policies, tenant, digest)?.effective_text,
        Candidate::Text(_) | Candidate::Rollback => String::new(),
    };
    let view = policies.control_cache.view();
    let active = layering::active_text(&view, tenant);
    let (replaced, text) = match candidate {
        Candidate::Text(text) => (active, text),
        Candidate::Stored(_) => (active, stored.as_str()),
        Candidate::Rollback => layering::rollback_texts(&view, tenant),
    };

    let summary = if force {
        ReplaySummary { message: "replay skipped".to_owned(), ..ReplaySummary::default() }
    } else {
        let valid_bundle = policies.control.validator().validate(BundleOwner::for_tenant(tenant), text).await?;
        layering::check_replacement(tenant, replaced, text)?;
        activation::check(policies, tenant, valid_bundle).await?
    };
    Ok(layering::summarize(replaced, text, summary))
}

/// Applies a change to the bundles of `tenant`, or to the cluster's bundles if `tenant` is `None`.
async fn commit_change(
    policies: Arc<Policies>,
    caller: Arc<Caller>,
    tenant: Option<String>,
    change: BundleChangeV1,
) -> Result<ControlAck, Problem> {
    if let BundleChangeV1::Put(text) | BundleChangeV1::Store(text) = &change {
        // If tenants are created automatically, a bundle may be uploaded before the tenant's first
        // action has created the tenant.
        let new_tenant = tenant.as_deref().filter(|name| policies.control_cache.view().tenant(name).is_none());
        if let Some(name) = new_tenant {
            policies.control_cache.check_may_auto_create(name)?;
        }
        policies.control.validator().validate(BundleOwner::for_tenant(tenant.as_deref()), text).await?;
        if let Some(name) = new_tenant {
            commit(policies.control.clone(), caller.clone(), ControlChangeV1::PutTenant(TenantSpec::new(name))).await?;
        }
    }
    let request = match (tenant, change) {
        (Some(tenant), change) => ControlChangeV1::TenantPolicy(tenant, change),
        (None, BundleChangeV1::Put(text)) => ControlChangeV1::PutPolicy(text),
        (None, BundleChangeV1::Store(text)) => ControlChangeV1::StoreBundle(text),
        (None, BundleChangeV1::Activate(digest)) => {
            ControlChangeV1::Command(ControlCommandV1::ActivateBundle { digest })
        }
        (None, BundleChangeV1::Rollback) => ControlChangeV1::Command(ControlCommandV1::RollbackPolicy),
        (None, BundleChangeV1::Remove(digest)) => ControlChangeV1::Command(ControlCommandV1::RemoveBundle { digest }),
        (None, BundleChangeV1::Deactivate) => {
            return Err(invalid(
                "the cluster's bundle cannot be deactivated; activate \
            another policy bundle instead",
            ));
        }
    };
    commit(policies.control.clone(), caller, request).await
}

/// Returns the text of the bundle for a submitted layer.
fn expand_layer(policies: &Policies, tenant: Option<&str>, layer: &str) -> Result<String, Problem> {
    if layer.trim().is_empty() {
        return Err(Problem::new(Code::InvalidPolicy, "the request body is empty"));
    }
    layering::expand(&policies.control_cache.view(), tenant, layer).map_err(|problems| invalid_policy_error(&problems))
}

/// Parses a digest in hexadecimal.
pub(crate) fn parse_digest(digest: &str) -> Result<[u8; 32], Problem> {
    <[u8; 32]>::from_hex(digest)
        .map_err(|_| Problem::new(Code::MalformedRequest, "digest must be a SHA-256 hash of 64 hex digits"))
}
