//! Handles the operations on credentials, token issuers and blocked addresses. Only a cluster
//! administrator can obtain a credential that reaches beyond its own tenant.

use std::sync::Arc;

use parking_lot::Mutex;

use nethical_env::Env;
use nethical_protocol::api::*;
use nethical_protocol::control::caller::{Caller, Permission, Role, forbidden};
use nethical_protocol::control::{ControlAck, IssuerSpec};
use nethical_protocol::error::{Code, Problem};

use crate::control::state::cache::ControlCache;
use crate::control::state::credentials::cascade::issuer_prefix;
use crate::control::state::{ControlCommandV1, blocklist};
use crate::governance::agents::Agents;
use crate::governance::approvals::Approvals;
use crate::replicas::control_sync::ControlClient;
use crate::replicas::control_sync::change::{await_revision, commit, send_change};
use crate::runtime::api::Handlers;
use crate::runtime::host_status::HostStatus;
use crate::runtime::rpc::rpcs;
use admin_keys::AdminKeys;
use credentials::issuers;
use sessions::{LocalSessions, check_recent_login};
use tickets::{RedeemRequestV1, RedeemResponseV1, Tickets};
use tokens::TokenVerifier;

pub(crate) mod admin_keys;
pub(crate) mod credentials;
pub(crate) mod issuer_keys;
mod revocation;
mod secrets;
pub(crate) mod sessions;
pub mod tickets;
mod tokens;

/// Maximum number of attempts to commit a change that revokes access. Each attempt waits for
/// several seconds. The total must cover a leader election, plus the time until a node that is cut
/// off from the control group starts to reject all callers.
const ATTEMPTS_MAX: usize = 7;

/// Authenticates callers and manages their credentials.
pub struct Auth {
    pub env: Env,
    pub host_status: Arc<HostStatus>,
    pub control_cache: Arc<ControlCache>,
    pub control: Arc<ControlClient>,
    pub agents: Arc<Agents>,
    pub approvals: Arc<Approvals>,
    /// Cache of issuer signing keys and of the tokens verified with them.
    pub tokens: TokenVerifier,
    /// Single-use tickets for login links.
    pub tickets: Tickets,
    /// Logins and logouts that the control group has not committed.
    pub sessions: LocalSessions,
    /// The last known admin keys, or `None` until they have been read from disk.
    pub admin_keys: Mutex<Option<AdminKeys>>,
}

rpcs! {
    Auth;
    172: RedeemRequestV1 => RedeemResponseV1;
}

/// Registers the API handlers for credentials, issuers and the block list.
pub fn register(auth: &Arc<Auth>, handlers: &mut Handlers) {
    handlers
        .for_feature(auth)
        .on(async |auth, _, ListKeys { query }| {
            let keys = credentials::list(&auth, query.tenant.as_deref());
            auth.control_cache.check_tenant_filter(query.tenant.as_deref(), &keys.credentials)?;
            Ok(keys)
        })
        .on(async |auth, caller, CreateKey { body }| {
            check_recent_login(&auth, &caller)?;
            check_may_manage_role(&caller, body.role)?;
            // A tenant administrator may not register a client certificate. All tenants share the
            // same certificate authorities, so the administrator could otherwise claim the
            // certificate of another tenant's workload.
            if body.certificate.is_some() && caller.tenant.is_some() {
                return Err(forbidden("only a cluster_admin can assign a certificate to a tenant"));
            }
            credentials::create(auth, caller, body).await
        })
        .on(async |auth, caller, RotateKey { id, body }| {
            check_recent_login(&auth, &caller)?;
            check_may_manage_role(&caller, role_of(&auth, &caller, &id)?)?;
            credentials::rotate(auth, &caller, id, body).await
        })
        .on(async |auth, caller, RevokeKey { id, query }| {
            // This node may not know a new credential yet. The control group then looks it up, which
            // is safe only for a caller that is not restricted to a tenant.
            match last_known_role_of(&auth, &caller, &id) {
                Ok(role) => check_may_manage_role(&caller, role)?,
                Err(problem) if caller.tenant.is_some() => return Err(problem),
                Err(_) => {}
            }
            let ack = commit_until_acknowledged(
                &auth,
                &caller,
                ControlCommandV1::RevokeCredential { id: id.clone(), keep_children: query.keep_children },
            )
            .await?;
            Box::pin(revocation::complete(&auth, &caller, &id, query, ack)).await
        })
        .on(async |_, caller, GetCaller {}| Ok(WhoAmI::from(&*caller)))
        .on(async |auth, _, ListLogins {}| Ok(issuers::login_providers(&auth)))
        .on(async |auth, _, ListIssuers {}| Ok(issuers::list(&auth)))
        .on(async |auth, caller, PutIssuer { name, body }| {
            if !body.name.is_empty() && body.name != name {
                return Err(Problem::new(
                    Code::InvalidChange,
                    "the issuer names in the request body and the URL path \
                    differ; use the same name in both",
                ));
            }
            let spec = IssuerSpec { name, ..body };
            check_issuer(&auth, &caller, &spec)?;
            commit_until_acknowledged(&auth, &caller, ControlCommandV1::PutIssuer(spec)).await
        })
        .on(async |auth, caller, RemoveIssuer { name, query }| {
            let cause = issuer_prefix(&name);
            let ack = commit_until_acknowledged(
                &auth,
                &caller,
                ControlCommandV1::RemoveIssuer { name, keep_children: query.keep_children },
            )
            .await?;
            Box::pin(revocation::complete(&auth, &caller, &cause, query, ack)).await
        });
    register_blocklist(auth, handlers);
}

/// Checks what the control group cannot check before an issuer is added or changed.
pub(crate) fn check_issuer(auth: &Auth, caller: &Caller, spec: &IssuerSpec) -> Result<(), Problem> {
    check_recent_login(auth, caller)?;
    issuers::check_inline_jwks(spec)
}

fn register_blocklist(auth: &Arc<Auth>, handlers: &mut Handlers) {
    handlers
        .for_feature(auth)
        .on(async |auth, _, ListBlockedAddresses {}| Ok(auth.control_cache.view().blocklist().entries()))
        .on(async |auth, caller, BlockAddresses { body: BlockSpec { network, reason } }| {
            blocklist::check_no_proxy_overlap(&network, &auth.control_cache.options.proxies)?;
            commit_until_acknowledged(&auth, &caller, ControlCommandV1::BlockNetwork { network, reason }).await
        })
        .on(|auth, caller, UnblockAddresses { query }| {
            commit(auth.control.clone(), caller, ControlCommandV1::UnblockNetwork(query.network))
        });
}

/// Returns the role of the valid credential `id`. A credential of another tenant is reported as not
/// found.
fn role_of(auth: &Auth, caller: &Caller, id: &str) -> Result<Role, Problem> {
    let view = auth.control_cache.view();
    let credential = view.credentials().get(id).filter(|credential| secrets::is_live(auth, &view, credential));
    credential
        .filter(|credential| caller.may_access_tenant(&credential.tenant))
        .map(|credential| credential.role)
        .ok_or_else(|| credential_not_found(id))
}

/// Like [`role_of`], but also finds a credential that has expired, was rotated or was recently revoked.
fn last_known_role_of(auth: &Auth, caller: &Caller, id: &str) -> Result<Role, Problem> {
    let view = auth.control_cache.view();
    let unrevoked = view.credentials().get(id).map(|unrevoked| (unrevoked.role, &unrevoked.tenant));
    let role_and_tenant =
        unrevoked.or_else(|| view.credentials().revoked(id).map(|revoked| (revoked.role, &revoked.tenant)));
    role_and_tenant
        .filter(|(_, tenant)| caller.may_access_tenant(tenant))
        .map(|(role, _)| role)
        .ok_or_else(|| credential_not_found(id))
}

fn credential_not_found(id: &str) -> Problem {
    Problem::new(Code::NotFound, format!("there is no credential {id:?}; see `nethical key list`"))
}

/// Fails if `role` has power over the cluster, and the caller does not.
fn check_may_manage_role(caller: &Caller, role: Role) -> Result<(), Problem> {
    let is_cluster_role = matches!(role, Role::Root | Role::ClusterAdmin | Role::Join);
    if is_cluster_role && !caller.role.has_permission(Permission::Operate) {
        return Err(forbidden(
            "only a cluster_admin can create, rotate or revoke a cluster_admin credential or a join token",
        ));
    }
    Ok(())
}

/// Retries a change that revokes access until all partitions enforce it. The server retries because
/// a caller that has revoked its own credential cannot.
async fn commit_until_acknowledged(
    auth: &Arc<Auth>,
    caller: &Arc<Caller>,
    change: ControlCommandV1,
) -> Result<ControlAck, Problem> {
    let author = caller.author();
    let ack = retry_until_acknowledged(|| send_change(&auth.control, &author, change.clone())).await?;
    await_revision(&auth.control, ack.revision).await;
    Ok(ack)
}

/// Repeats `attempt`, up to [`ATTEMPTS_MAX`] times in total, while its outcome is unknown or its
/// acknowledgement is pending.
async fn retry_until_acknowledged<F>(attempt: impl Fn() -> F) -> Result<ControlAck, Problem>
where
    F: Future<Output = Result<ControlAck, Problem>>,
{
    let mut result = attempt().await;
    for _ in 1..ATTEMPTS_MAX {
        let should_retry = match &result {
            Ok(ack) => ack.is_pending(),
            Err(problem) => problem.code == Code::OutcomeUnknown,
        };
        if !should_retry {
            break;
        }
        // If this attempt fails, keep the previous result. The change may already have been
        // committed, and returning the new error would hide that.
        //
        // A retry that finds the change in place does not show whether this request made it.
        let was_unchanged = result.as_ref().is_ok_and(|ack| ack.unchanged);
        result = attempt().await.map(|ack| ControlAck { unchanged: was_unchanged && ack.unchanged, ..ack }).or(result);
    }
    result
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::AckState;
    use nethical_protocol::ids::ControlRevision;

    use super::*;

    #[tokio::test]
    async fn a_revocation_is_retried_through_leader_loss_and_an_unresponsive_node() {
        let ack = |state, unchanged| {
            Ok(ControlAck { revision: ControlRevision(1), state, awaiting: vec![], awaiting_nodes: vec![], unchanged })
        };
        let failed = |code| Err(Problem::new(code, "no answer"));
        let responses = [
            failed(Code::OutcomeUnknown),
            failed(Code::NoQuorum),
            ack(AckState::Pending, true),
            ack(AckState::Acknowledged, true),
        ];
        let responses = parking_lot::Mutex::new(responses.into_iter());
        let last = retry_until_acknowledged(|| std::future::ready(responses.lock().next().expect("an answer"))).await;
        assert_eq!(last, ack(AckState::Acknowledged, false), "the first attempt may have made the change");
    }
}
