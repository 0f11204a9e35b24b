//! Creates, rotates, revokes and lists credentials, and recognises callers by them.
//!
//! Keys are made here and leave only in the answer. The control group and all nodes know their
//! digests.

use std::sync::Arc;

use nethical_protocol::api::{KeyList, KeySpec, KeyView, NewKey, Revocation, RotateKeySpec};
use nethical_protocol::control::caller::{Caller, Permission, forbidden};
use nethical_protocol::control::{
    AgentHome, ControlAck, Credential, CredentialMatch, KEY_PREFIX, Lineage, Proof, TenantSpec,
};
use nethical_protocol::error::{Code, Problem};

use crate::agents::homes;
use crate::auth::Auth;
use crate::auth::tokens::{is_token, refused};
use crate::control::change::{await_revision, submit_change_as};
use crate::rules::credentials::{caller_of, mark_of};
use crate::rules::view::ControlView;
use crate::rules::{self, ControlCommandV1};

pub mod issuers;

/// The caller that a credential proves.
pub fn identify(auth: &Auth, proof: &Proof) -> Result<Caller, Problem> {
    identify_in(auth, &*auth.rules.view_for_admission()?, proof)
}

/// The caller that a credential proves by a view of the rules, however old that is.
pub fn identify_in(auth: &Auth, view: &ControlView, proof: &Proof) -> Result<Caller, Problem> {
    match proof {
        Proof::Key(text) if is_token(text) => auth.tokens.caller(view, &*auth.env.clock, text),
        _ => check(auth, view.credentials().proven(proof)).map(caller_of),
    }
}

/// Fails if a credential has been revoked or has ended.
pub fn check_caller(auth: &Auth, caller: &Caller) -> Result<(), Problem> {
    let view = auth.rules.view_for_admission()?;
    match &caller.token {
        Some(token) => auth.tokens.check(&view, &*auth.env.clock, caller, token),
        None => check(auth, view.credentials().get(&caller.credential)).map(drop),
    }
}

/// Fails unless a credential was found and is in force.
fn check<'a>(auth: &Auth, found: Option<&'a Credential>) -> Result<&'a Credential, Problem> {
    match found {
        Some(held) if held.is_valid(auth.env.clock.wall_ns()) => Ok(held),
        Some(_) => Err(refused("the credential has ended")),
        None => Err(refused("the credential is unknown or revoked")),
    }
}

/// Credentials in force, by tenant and name.
pub fn list(auth: &Auth, tenant: Option<&str>) -> KeyList {
    let view = auth.rules.view();
    let now_ns = auth.env.clock.wall_ns();
    let wanted = |held: &&Credential| held.is_valid(now_ns) && tenant.is_none_or(|tenant| held.tenant == tenant);
    let mut credentials: Vec<KeyView> =
        view.credentials().all().filter(wanted).map(|held| held.clone().into()).collect();
    credentials.sort_by(|one, other| {
        (&one.tenant, &one.name, one.since_ns).cmp(&(&other.tenant, &other.name, other.since_ns))
    });
    KeyList { credentials }
}

/// Creates a credential, after its agents have got the home that it names.
pub async fn create(auth: Arc<Auth>, caller: Arc<Caller>, spec: KeySpec) -> Result<NewKey, Problem> {
    let KeySpec { name, role, tenant, agents, groups, home, ttl_s, certificate } = spec;
    let (id, key) = fresh(&auth);
    let (mark, key) = match certificate {
        Some(name) => (CredentialMatch::Certificate(name), None),
        None => (mark_of(&key), Some(key)),
    };
    let by = caller.credential.clone();
    let lineage = Lineage::default();
    let credential = Credential { id, name, role, tenant, agents, groups, mark, until_ns: 0, since_ns: 0, by, lineage };
    if let Some(home) = home {
        assign_home(&auth, caller, &credential, &home).await?;
    }
    put(&auth, credential, key, ttl_s, None).await
}

/// Gives the agents of a credential a home. That changes their tenant, and takes the same right: a
/// tenant's administrator could otherwise take agents out of a residency, or into any home.
async fn assign_home(auth: &Auth, caller: Arc<Caller>, credential: &Credential, home: &str) -> Result<(), Problem> {
    if caller.check_in(Permission::Operate, None).is_err() {
        return Err(forbidden("only a cluster_admin gives agents a home; leave it out, and they have their tenant's"));
    }
    if credential.tenant.is_empty() || credential.agents.is_empty() {
        let detail = "a home belongs to agents, not to a key: name their tenant, and the agents or their patterns";
        return Err(Problem::new(Code::InvalidChange, detail));
    }
    // Rules stay for ever, so a key that will be refused must add none.
    rules::credentials::check(None, credential)?;
    let placement = auth.rules.tenant(&credential.tenant)?.spec.placement;
    let rules = credential.agents.iter().map(|agents| AgentHome { agents: agents.clone(), home: home.to_owned() });
    let spec = TenantSpec { placement, agent_homes: Some(rules.collect()), ..TenantSpec::named(&credential.tenant) };
    homes::put_tenant(&auth.agents, caller, spec).await.map(drop)
}

/// Creates a key in place of another one, with the same rights. The old key stays for the overlap.
pub async fn rotate(auth: Arc<Auth>, by: &str, old: String, spec: RotateKeySpec) -> Result<NewKey, Problem> {
    let view = auth.rules.view();
    let none = || Problem::new(Code::NotFound, format!("there is no credential {old:?}"));
    let held = view.credentials().get(&old).ok_or_else(none)?.clone();
    if let CredentialMatch::Certificate(name) = &held.mark {
        let detail = format!("credential {old} stands for the certificate {name:?}, which is renewed by its issuer");
        return Err(Problem::new(Code::InvalidChange, detail));
    }
    let clock = &auth.env.clock;
    let left_s = held.until_ns.saturating_sub(clock.wall_ns()).div_ceil(1_000_000_000);
    let ttl_s = if held.until_ns == 0 { 0 } else { left_s.max(1) };
    let (id, key) = fresh(&auth);
    let credential = Credential { id, mark: mark_of(&key), by: by.to_owned(), ..held };
    put(&auth, credential, Some(key), ttl_s, Some((old, spec.overlap_s))).await
}

/// Returns the answer to a revocation that this node has seen. `cause` is as in
/// [`crate::rules::EventV1::CredentialRevoked`].
pub fn revocation(auth: &Auth, cause: &str, ack: ControlAck) -> Revocation {
    let view = auth.rules.view();
    let now_ns = auth.env.clock.wall_ns();
    let taken = view.credentials().revoked_with(cause).iter().filter(|held| held.is_valid(now_ns));
    let revoked = taken.cloned().map(KeyView::from).collect();
    Revocation { ack, revoked }
}

async fn put(
    auth: &Arc<Auth>,
    credential: Credential,
    key: Option<String>,
    ttl_s: u64,
    replaces: Option<(String, u64)>,
) -> Result<NewKey, Problem> {
    let ack = submit_change_as(
        &auth.control,
        &credential.by,
        ControlCommandV1::PutCredential { credential: credential.clone(), ttl_s, replaces },
    )
    .await?;
    // The leader has set the credential's times, and this node may not have heard of them yet.
    await_revision(&auth.control, ack.revision).await;
    let held = auth.rules.view().credentials().get(&credential.id).cloned();
    Ok(NewKey { key, credential: held.unwrap_or(credential).into(), ack })
}

/// Returns a new id, and a key that contains it.
fn fresh(auth: &Auth) -> (String, String) {
    let mut id = [0; 6];
    let mut secret = [0; 32];
    auth.env.scope.fill(&mut id);
    auth.env.scope.fill(&mut secret);
    let id = hex::encode(id);
    let key = format!("{KEY_PREFIX}{id}_{}", hex::encode(secret));
    (id, key)
}
