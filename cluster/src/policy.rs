//! API handlers for policy bundles. A bundle is one version of a set of Cedar policies.

use std::sync::Arc;

use hex::FromHex;

use nethical_policy::digest_of;
use nethical_policy::layer::{Layered, names_base};
use nethical_protocol::api::*;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{ControlAck, TenantSpec};
use nethical_protocol::error::{Code, Problem};

use crate::api::Handlers;
use crate::audit::reader::AuditReader;
use crate::control::ControlClient;
use crate::control::change::commit;
use crate::control::messages::ChangeRulesV1;
use crate::control::sync;
use crate::policy::replay::{activation, explain};
use crate::rules::cache::Rules;
use crate::rules::compiled::{Owner, Prepared};
use crate::rules::tenant_policies::BundleChangeV1;
use crate::rules::validation::refusal;
use crate::rules::{ControlCommandV1, invalid};
use crate::runtime::topology::TopologyWatch;

pub mod bundles;
mod draft;
pub(crate) mod layering;
pub mod replay;
pub mod tenants;

/// Manages policy bundles, and tests them by replaying recorded decisions.
pub struct Policies {
    pub topology: Arc<TopologyWatch>,
    pub prepared: Arc<Prepared>,
    pub rules: Arc<Rules>,
    pub control: Arc<ControlClient>,
    pub reader: Arc<AuditReader>,
    /// Limits draft checks and replays to one slot of the blocking pool. The job owns the guard, because
    /// it keeps running if the client disconnects. Policy changes do not take this lock.
    pub draft_slot: Arc<tokio::sync::Mutex<()>>,
}

/// Registers the API handlers for policy bundles.
pub fn register(policy: &Arc<Policies>, handlers: &mut Handlers) {
    handlers
        .of(policy)
        .on(async |policy, _, GetPolicy { query }| in_force(&policy, query.tenant.as_deref()))
        .on(|policy, by, PutPolicy { query, body }| put(policy, by, query, body))
        .on(|policy, by, RollbackPolicy { query }| rollback(policy, by, query.tenant))
        .on(async |policy, _, ReplayPolicy { query, body }| {
            let text = bundle(&policy, query.tenant.as_deref(), &body)?;
            replay::replay(policy, query, text).await
        })
        .on(|policy, _, CheckPolicy { query, body }| draft::check(policy, query.tenant, body))
        .on(|policy, _, ExplainDecision { decision_id }| explain::explain(policy, decision_id))
        .on(async |policy, _, ListPolicies { query }| list(&policy, query.tenant.as_deref()))
        .on(|policy, by, StorePolicy { query, body }| store(policy, by, query.tenant, body))
        .on(async |policy, _, GetStoredPolicy { digest, query }| kept(&policy, query.tenant.as_deref(), &digest))
        .on(async |policy, by, RemovePolicy { digest, query }| {
            change(policy, by, query.tenant, BundleChangeV1::Remove(parse(&digest)?)).await
        })
        .on(|policy, by, ActivatePolicy { digest, query }| activate(policy, by, digest, query));
}

fn in_force(policy: &Policies, tenant: Option<&str>) -> Result<PolicyView, Problem> {
    match tenant {
        Some(tenant) => tenants::in_force(&policy.rules, tenant),
        None => bundles::in_force(&policy.rules.view()),
    }
}

fn list(policy: &Policies, tenant: Option<&str>) -> Result<PolicyList, Problem> {
    match tenant {
        Some(tenant) => tenants::list(&policy.rules, tenant),
        None => Ok(bundles::list(&policy.rules.view())),
    }
}

fn kept(policy: &Policies, tenant: Option<&str>, digest: &str) -> Result<PolicyView, Problem> {
    match tenant {
        Some(tenant) => tenants::kept(&policy.rules, tenant, &parse(digest)?),
        None => bundles::kept(&policy.rules.view(), &parse(digest)?),
    }
}

async fn store(
    policy: Arc<Policies>,
    by: Arc<Caller>,
    tenant: Option<String>,
    text: String,
) -> Result<StoredPolicy, Problem> {
    if !names_base(&text) {
        catch_up(&policy).await?;
    }
    let text = bundle(&policy, tenant.as_deref(), &text)?;
    let digest = hex::encode(digest_of(&text));
    let base = Layered::of(&text).base;
    Ok(StoredPolicy { digest, base, ack: change(policy, by, tenant, BundleChangeV1::Store(text)).await? })
}

async fn put(
    policy: Arc<Policies>,
    by: Arc<Caller>,
    query: ActivateQuery,
    text: String,
) -> Result<Activation, Problem> {
    let tenant = query.tenant.as_deref();
    if !query.force || !names_base(&text) {
        catch_up(&policy).await?;
    }
    let text = bundle(&policy, tenant, &text)?;
    let replay = assess(&policy, tenant, Candidate::Text(&text), query.force).await?;
    Ok(Activation { ack: change(policy, by, query.tenant, BundleChangeV1::Put(text)).await?, replay })
}

async fn activate(
    policy: Arc<Policies>,
    by: Arc<Caller>,
    digest: String,
    query: ActivateQuery,
) -> Result<Activation, Problem> {
    let tenant = query.tenant.as_deref();
    if !query.force {
        catch_up(&policy).await?;
    }
    let replay = assess(&policy, tenant, Candidate::Stored(&digest), query.force).await?;
    let digest = parse(&digest)?;
    Ok(Activation { ack: change(policy, by, query.tenant, BundleChangeV1::Activate(digest)).await?, replay })
}

/// Activates the previous bundle. It reports the effects like any activation, but no check can
/// refuse it, so that it remains usable in an emergency.
async fn rollback(policy: Arc<Policies>, by: Arc<Caller>, tenant: Option<String>) -> Result<Activation, Problem> {
    let is_current = sync::catch_up(&policy.control).await;
    let mut replay = assess(&policy, tenant.as_deref(), Candidate::Rollback, true).await?;
    if !is_current {
        replay.message += "; this report may be outdated, because this node could not confirm which policy was active";
    }
    Ok(Activation { ack: change(policy, by, tenant, BundleChangeV1::Rollback).await?, replay })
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
/// none removes protection without saying so.
///
/// # Errors
/// Returns `not-found` for an unknown digest. Unless `force` is set, it also validates the bundle,
/// and fails if it does not pass the checks against the active bundle and recent decisions.
pub(crate) async fn assess(
    policy: &Policies,
    tenant: Option<&str>,
    candidate: Candidate<'_>,
    force: bool,
) -> Result<ReplaySummary, Problem> {
    // Looking up a stored bundle may update this node's view, so do that first.
    let stored = match candidate {
        Candidate::Stored(digest) => stored_text(policy, tenant, digest).await?,
        Candidate::Text(_) | Candidate::Rollback => String::new(),
    };
    let view = policy.rules.view();
    let active = layering::active_text(&view, tenant);
    let (replaced, text) = match candidate {
        Candidate::Text(text) => (active, text),
        Candidate::Stored(_) => (active, stored.as_str()),
        Candidate::Rollback => layering::rollback_texts(&view, tenant),
    };

    let summary = if force {
        ReplaySummary { message: "replay skipped".to_owned(), ..ReplaySummary::default() }
    } else {
        let valid = policy.control.validator().validate(Owner::of(tenant), text).await?;
        layering::check(tenant, replaced, text)?;
        activation::check(policy, tenant, valid).await?
    };
    Ok(layering::summarize(replaced, text, summary))
}

/// Returns the text of a stored bundle. If the bundle is not found, it catches up and looks again,
/// because another node may have just stored it.
async fn stored_text(policy: &Policies, tenant: Option<&str>, digest: &str) -> Result<String, Problem> {
    if kept(policy, tenant, digest).is_err() {
        catch_up(policy).await?;
    }
    Ok(kept(policy, tenant, digest)?.effective_text)
}

/// Applies a change to the bundles of `tenant`, or to the cluster's bundles if `tenant` is `None`.
async fn change(
    policy: Arc<Policies>,
    by: Arc<Caller>,
    tenant: Option<String>,
    change: BundleChangeV1,
) -> Result<ControlAck, Problem> {
    if let BundleChangeV1::Put(text) | BundleChangeV1::Store(text) = &change {
        // If tenants are created automatically, a bundle may be uploaded before the tenant's first
        // action has created the tenant.
        let new_tenant = tenant.as_deref().filter(|name| policy.rules.view().tenant(name).is_none());
        if let Some(name) = new_tenant {
            policy.rules.may_create(name)?;
        }
        policy.control.validator().validate(Owner::of(tenant.as_deref()), text).await?;
        if let Some(name) = new_tenant {
            commit(policy.control.clone(), by.clone(), ChangeRulesV1::PutTenant(TenantSpec::named(name))).await?;
        }
    }
    let request = match (tenant, change) {
        (Some(tenant), change) => ChangeRulesV1::TenantPolicy(tenant, change),
        (None, BundleChangeV1::Put(text)) => ChangeRulesV1::PutPolicy(text),
        (None, BundleChangeV1::Store(text)) => ChangeRulesV1::StoreBundle(text),
        (None, BundleChangeV1::Activate(digest)) => ChangeRulesV1::Command(ControlCommandV1::ActivateBundle { digest }),
        (None, BundleChangeV1::Rollback) => ChangeRulesV1::Command(ControlCommandV1::RollbackPolicy),
        (None, BundleChangeV1::Remove(digest)) => ChangeRulesV1::Command(ControlCommandV1::RemoveBundle { digest }),
        (None, BundleChangeV1::Deactivate) => {
            return Err(invalid(
                "the cluster's bundle cannot be deactivated; activate \
            another policy bundle instead",
            ));
        }
    };
    commit(policy.control.clone(), by, request).await
}

/// Waits until this node knows which bundles are active. Otherwise a layer could inherit an outdated
/// base, and so remove a base that was just activated through another node.
async fn catch_up(policy: &Policies) -> Result<(), Problem> {
    if sync::catch_up(&policy.control).await {
        return Ok(());
    }
    Err(Problem::new(Code::NotReady, "this node cannot confirm which policy is active; try again").retry_after_ms(500))
}

/// Returns the text of the bundle for a submitted layer.
fn bundle(policy: &Policies, tenant: Option<&str>, layer: &str) -> Result<String, Problem> {
    if layer.trim().is_empty() {
        return Err(Problem::new(Code::InvalidPolicy, "the request body is empty"));
    }
    layering::expand(&policy.rules.view(), tenant, layer).map_err(|problems| refusal(&problems))
}

/// Parses a digest in hexadecimal.
pub(crate) fn parse(digest: &str) -> Result<[u8; 32], Problem> {
    <[u8; 32]>::from_hex(digest)
        .map_err(|_| Problem::new(Code::MalformedRequest, "digest must be a SHA-256 hash of 64 hex digits"))
}
