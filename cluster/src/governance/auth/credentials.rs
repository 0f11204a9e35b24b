//! Creates, rotates, revokes and lists credentials, and authenticates callers with them.
//!
//! API keys are generated in this module and leave the node only in the response to the request
//! that created them. The control group and the nodes store only a digest of each key.

use std::sync::Arc;

use nethical_protocol::api::{KeyList, KeySpec, KeyView, NewKey, RotateKeySpec};
use nethical_protocol::control::caller::{Caller, Permission, Role, forbidden};
use nethical_protocol::control::{
    ADMIN_TOKEN_PREFIX, AgentHome, Credential, CredentialMatch, JOIN_TOKEN_PREFIX, KEY_PREFIX, Lineage, Proof,
    TenantSpec,
};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::APPROVER_GROUPS_MAX;

use crate::control::state::credentials::{caller_of, digest_of_key};
use crate::control::state::view::ControlView;
use crate::control::state::{self, ControlCommandV1};
use crate::governance::agents::homes;
use crate::governance::auth::secrets::{check_valid, is_live, log_now_ns, random_id_and_secret};
use crate::governance::auth::tokens::is_token;
use crate::governance::auth::{Auth, admin_keys, sessions};
use crate::replicas::control_sync::backup_check::{AwaitBackupRequestV1, await_backup};
use crate::replicas::control_sync::change::{await_revision, submit_change_as};

pub(crate) mod issuers;

/// Authenticates a credential and returns the caller that it identifies.
pub fn identify(auth: &Auth, proof: &Proof) -> Result<Caller, Problem> {
    let view = auth.control_cache.view_for_admission()?;
    identify_in_view(auth, &view, proof).or_else(|problem| {
        // The configured admin token is unknown until the cluster has registered it. Return
        // `not-ready` in that case, so that the client retries.
        let configured = auth.control_cache.options.admin_token.as_ref();
        if matches!(proof, Proof::Key(key) if configured == Some(&digest_of_key(key))) {
            admin_keys::check_registered(&view, configured)?;
        }
        Err(problem)
    })
}

/// Authenticates a credential with this node's last known credentials, however old they are.
///
/// Returns `None` if the node is up to date. The result of [`identify`] is then final, even if it is
/// `not-ready`: the cluster may have refused to register this node's admin token.
pub fn identify_as_last_known(auth: &Auth, proof: &Proof) -> Option<Caller> {
    if auth.control_cache.view_for_admission().is_ok() {
        return None;
    }

    let view = auth.control_cache.view();
    let identified = identify_in_view(auth, &view, proof).ok();
    match proof {
        // The stored admin keys can be newer than the view, which is rebuilt after a restart.
        Proof::Key(key) => identified.filter(|caller| caller.role != Role::Root).or_else(|| {
            let configured = auth.control_cache.options.admin_token.as_ref();
            auth.admin_keys.lock().as_ref()?.identify(key, configured, log_now_ns(auth))
        }),
        Proof::Session(secret) => identified.or_else(|| sessions::identify_local(auth, &view, secret)),
        Proof::Certificate(_) => identified,
    }
}

/// Authenticates a credential against the given view of the control state, even if that view is
/// stale.
fn identify_in_view(auth: &Auth, view: &ControlView, proof: &Proof) -> Result<Caller, Problem> {
    match proof {
        Proof::Key(text) if is_token(text) => auth.tokens.authenticate(view, &*auth.env.clock, text),
        Proof::Session(secret) => sessions::identify(auth, view, secret),
        _ => check_valid(auth, view, view.credentials().find_by_proof(proof)).map(caller_of),
    }
}

/// Fails if the caller's credential or login session has been revoked or has expired.
pub fn check_caller(auth: &Auth, caller: &Caller) -> Result<(), Problem> {
    let view = auth.control_cache.view_for_admission()?;
    if let Some(id) = &caller.session {
        // A session also ends when the credential that started it is revoked.
        sessions::get_valid(auth, &view, id)?;
        let owner = Caller { session: None, ..caller.clone() };
        return if owner.is_revocable() { check_caller(auth, &owner) } else { Ok(()) };
    }
    match &caller.token {
        Some(token) => auth.tokens.check_still_valid(&view, &*auth.env.clock, caller, token),
        None => check_valid(auth, &view, view.credentials().get(&caller.credential)).map(drop),
    }
}

/// Lists the active credentials, sorted by tenant and name.
pub fn list(auth: &Auth, tenant: Option<&str>) -> KeyList {
    let view = auth.control_cache.view();
    let is_listed = |credential: &&Credential| {
        is_live(auth, &view, credential) && tenant.is_none_or(|tenant| credential.tenant == tenant)
    };
    let mut credentials: Vec<KeyView> =
        view.credentials().all().filter(is_listed).map(|credential| credential.clone().into()).collect();
    credentials.sort_by(|left, right| {
        (&left.tenant, &left.name, left.since_ns).cmp(&(&right.tenant, &right.name, right.since_ns))
    });
    KeyList { credentials }
}

/// Creates a credential. If `spec` specifies a home, the agents that the credential may act for are
/// assigned to that home first.
pub async fn create(auth: Arc<Auth>, caller: Arc<Caller>, spec: KeySpec) -> Result<NewKey, Problem> {
    let KeySpec { name, role, tenant, agents, groups, home, ttl_s, certificate, regions } = spec;
    check_may_assign_groups(&auth.control_cache.view(), &caller, &groups)?;
    if role == Role::Join {
        auth.control.options.check_may_grow()?;
    }
    let (id, key) = generate_key(&auth, role);
    let (matcher, key) = match certificate {
        Some(name) => (CredentialMatch::Certificate(name), None),
        None => (digest_of_key(&key), Some(key)),
    };
    let by = caller.credential.clone();
    let lineage = Lineage::default();
    let credential =
        Credential { id, name, role, tenant, agents, groups, regions, matcher, until_ns: 0, since_ns: 0, by, lineage };
    if let Some(home) = home {
        assign_home(&auth, caller.clone(), &credential, &home).await?;
    }
    commit_credential(&auth, &caller, credential, key, ttl_s, None).await
}

/// Fails if a tenant's administrator requests a key in an approver group that the cluster's policy
/// names. Such a key could not approve anything as a member of that group.
fn check_may_assign_groups(view: &ControlView, caller: &Caller, groups: &[String]) -> Result<(), Problem> {
    let Some((_, bundle)) = view.active_policy().filter(|_| !caller.authority().is_cluster_wide) else { return Ok(()) };
    match groups.iter().take(APPROVER_GROUPS_MAX).find(|group| bundle.has_approver_group(group)) {
        Some(group) => Err(forbidden(format!(
            "the cluster's policy requires approvals from the group {group:?}, so only a cluster_admin can create or \
             rotate a key in that group"
        ))),
        None => Ok(()),
    }
}

/// Assigns the agents of a credential to a home. This changes the tenant's settings, so the caller
/// needs the permission to change those settings. Without that check, a tenant administrator could
/// place agents in any home, even outside the regions that their data must stay in.
async fn assign_home(auth: &Auth, caller: Arc<Caller>, credential: &Credential, home: &str) -> Result<(), Problem> {
    if caller.check_in(Permission::Operate, None).is_err() {
        return Err(forbidden(
            "only a cluster_admin can assign agents to a home; omit `home` to use the tenant's home",
        ));
    }
    if credential.tenant.is_empty() || credential.agents.is_empty() {
        let detail = "a home applies to an API key's agents, so `home` also requires a tenant and agent names or \
            patterns";
        return Err(Problem::new(Code::InvalidChange, detail));
    }
    // A rule that assigns agents to a home cannot be removed again, so validate the credential
    // before adding such a rule.
    state::credentials::check_new_credential(None, credential)?;
    // Fail for an unknown tenant, which `put_tenant` would create.
    auth.control_cache.tenant(&credential.tenant)?;
    let rules = credential.agents.iter().map(|agents| AgentHome { agents: agents.clone(), home: home.to_owned() });
    let spec = TenantSpec { agent_homes: Some(rules.collect()), ..TenantSpec::new(&credential.tenant) };
    homes::put_tenant(&auth.agents, caller, spec).await.map(drop)
}

/// Replaces an API key with a new key that has the same permissions. The old key remains valid for
/// the overlap period given in `spec`.
pub async fn rotate(auth: Arc<Auth>, caller: &Caller, old_id: String, spec: RotateKeySpec) -> Result<NewKey, Problem> {
    let view = auth.control_cache.view();
    let not_found = || Problem::new(Code::NotFound, format!("there is no credential {old_id:?}"));
    let old_credential = view.credentials().get(&old_id).ok_or_else(not_found)?.clone();
    if let CredentialMatch::Certificate(name) = &old_credential.matcher {
        let detail =
            format!("cannot rotate credential {old_id}: it is the certificate {name:?}, which its CA must renew");
        return Err(Problem::new(Code::InvalidChange, detail));
    }
    if old_id != caller.credential {
        check_may_assign_groups(&view, caller, &old_credential.groups)?;
    }

    // The new key expires together with the old one. A `ttl_s` of 0 means that it never expires, so
    // a key that does expire gets at least 1 second.
    let remaining_s = old_credential.until_ns.saturating_sub(log_now_ns(&auth)).div_ceil(1_000_000_000);
    let ttl_s = if old_credential.until_ns == 0 { 0 } else { remaining_s.max(1) };
    let (id, key) = generate_key(&auth, old_credential.role);
    let credential = Credential {
        id,
        matcher: digest_of_key(&key),
        by: caller.credential.clone(),
        lineage: Lineage::default(),
        ..old_credential
    };
    let new_key =
        commit_credential(&auth, caller, credential, Some(key), ttl_s, Some((old_id, spec.overlap_s))).await?;
    let backed_up =
        await_backup(&auth.control.replicas, AwaitBackupRequestV1::for_revision(new_key.ack.revision)).await;
    Ok(NewKey { backed_up, ..new_key })
}

/// Commits a new credential and builds the response. `key` is `None` for a certificate. `replaces`
/// is the id of the rotated credential, and the number of seconds for which it stays valid.
async fn commit_credential(
    auth: &Arc<Auth>,
    caller: &Caller,
    credential: Credential,
    key: Option<String>,
    ttl_s: u64,
    replaces: Option<(String, u64)>,
) -> Result<NewKey, Problem> {
    let ack = submit_change_as(
        &auth.control,
        &caller.author(),
        ControlCommandV1::PutCredential { credential: credential.clone(), ttl_s, replaces },
    )
    .await?;
    // The leader sets the credential's timestamps, so wait until this node has applied the change.
    await_revision(&auth.control, ack.revision).await;
    let committed = auth.control_cache.view().credentials().get(&credential.id).cloned();
    Ok(NewKey { key, credential: committed.unwrap_or(credential).into(), ack, backed_up: None })
}

/// Generates a random credential id and an API key that contains the id.
fn generate_key(auth: &Auth, role: Role) -> (String, String) {
    let (id, secret) = random_id_and_secret(auth);
    let key = match role {
        Role::Root => format!("{ADMIN_TOKEN_PREFIX}{id}_{secret}"),
        Role::Join => {
            format!("{JOIN_TOKEN_PREFIX}{id}_{secret}_{}", auth.control_cache.keyring.latest().ca().fingerprint)
        }
        _ => format!("{KEY_PREFIX}{id}_{secret}"),
    };
    (id, key)
}
