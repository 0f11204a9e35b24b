//! Handles the operations on credentials, issuers and blocked addresses. Nobody gets a credential
//! that may do more than their own.

use std::sync::Arc;

use nethical_env::Env;
use nethical_protocol::api::*;
use nethical_protocol::control::caller::{Caller, Permission, Role, forbidden};
use nethical_protocol::control::{ControlAck, IssuerSpec};
use nethical_protocol::error::{Code, Problem};

use crate::agents::Agents;
use crate::api::Handlers;
use crate::auth::credentials::issuers;
use crate::auth::tickets::{RedeemRequestV1, RedeemResponseV1, Tickets};
use crate::auth::tokens::Tokens;
use crate::control::ControlClient;
use crate::control::change::commit;
use crate::rules::cache::Rules;
use crate::rules::credentials::cascade::issuer_prefix;
use crate::rules::{ControlCommandV1, blocklist};
use crate::runtime::machine::MachineStatus;
use crate::runtime::rpc::rpcs;

pub mod credentials;
pub mod issuer_keys;
pub mod tickets;
pub mod tokens;

/// Attempts at a change that shuts callers out. Each waits for some seconds. Together they outlast
/// an election and the silence after which a node admits nobody.
const ATTEMPTS: usize = 7;

/// Identifies callers, and manages their credentials.
pub struct Auth {
    pub env: Env,
    pub machine: Arc<MachineStatus>,
    pub rules: Arc<Rules>,
    pub control: Arc<ControlClient>,
    pub agents: Arc<Agents>,
    /// Issuers' keys, and the callers that they prove.
    pub tokens: Tokens,
    /// Tickets of login links.
    pub tickets: Tickets,
}

rpcs! {
    Auth;
    172: RedeemRequestV1 => RedeemResponseV1;
}

/// Registers the handlers.
pub fn register(auth: &Arc<Auth>, handlers: &mut Handlers) {
    handlers
        .of(auth)
        .on(async |auth, _, ListKeys { query }| Ok(credentials::list(&auth, query.tenant.as_deref())))
        .on(async |auth, caller, CreateKey { body }| {
            check_role(&caller, body.role)?;
            // All tenants share the authorities. One of them could claim another one's workload.
            if body.certificate.is_some() && caller.tenant.is_some() {
                return Err(forbidden("only a cluster_admin says to which tenant a certificate belongs"));
            }
            credentials::create(auth, caller, body).await
        })
        .on(async |auth, caller, RotateKey { id, body }| {
            check_role(&caller, role_of(&auth, &caller, &id)?)?;
            credentials::rotate(auth, &caller.credential, id, body).await
        })
        .on(async |auth, caller, RevokeKey { id, query: RevokeSpec { keep_children } }| {
            // A repeat finds nothing in the list. Only a caller of the cluster may ask on.
            match role_of(&auth, &caller, &id) {
                Ok(role) => check_role(&caller, role)?,
                Err(problem) if caller.tenant.is_some() => return Err(problem),
                Err(_) => {}
            }
            let ack =
                enforce(&auth, &caller, ControlCommandV1::RevokeCredential { id: id.clone(), keep_children }).await?;
            Ok(credentials::revocation(&auth, &id, ack))
        })
        .on(async |_, caller, GetCaller {}| Ok(WhoAmI::from(&*caller)))
        .on(async |auth, _, ListLogins {}| Ok(issuers::offers(&auth)))
        .on(async |auth, _, ListIssuers {}| Ok(issuers::list(&auth)))
        .on(async |auth, caller, PutIssuer { name, body }| {
            if !body.name.is_empty() && body.name != name {
                return Err(Problem::new(Code::InvalidChange, "the body names another issuer than the path"));
            }
            let spec = IssuerSpec { name, ..body };
            issuers::check(&spec)?;
            enforce(&auth, &caller, ControlCommandV1::PutIssuer(spec)).await
        })
        .on(async |auth, caller, RemoveIssuer { name, query: RevokeSpec { keep_children } }| {
            let cause = issuer_prefix(&name);
            let ack = enforce(&auth, &caller, ControlCommandV1::RemoveIssuer { name, keep_children }).await?;
            Ok(credentials::revocation(&auth, &cause, ack))
        });
    register_blocklist(auth, handlers);
}

fn register_blocklist(auth: &Arc<Auth>, handlers: &mut Handlers) {
    handlers
        .of(auth)
        .on(async |auth, _, ListBlockedAddresses {}| Ok(auth.rules.view().blocklist().entries()))
        .on(async |auth, caller, BlockAddresses { body: BlockSpec { network, reason } }| {
            blocklist::check_proxies(&network, &auth.rules.options.proxies)?;
            enforce(&auth, &caller, ControlCommandV1::Block { network, reason }).await
        })
        .on(|auth, caller, UnblockAddresses { query }| {
            commit(auth.control.clone(), caller, ControlCommandV1::Unblock(query.network))
        });
}

/// Returns the role of a credential of the caller's tenant. Others are told that it does not exist.
fn role_of(auth: &Auth, caller: &Caller, id: &str) -> Result<Role, Problem> {
    let key = credentials::list(auth, caller.tenant.as_deref()).credentials.into_iter().find(|key| key.id == id);
    key.map(|key| key.role).ok_or_else(|| Problem::new(Code::NotFound, format!("there is no credential {id:?}")))
}

/// Fails if a credential could do what the caller may not do itself.
fn check_role(caller: &Caller, role: Role) -> Result<(), Problem> {
    match role == Role::ClusterAdmin && !caller.role.may(Permission::Operate) {
        true => Err(forbidden("only a cluster_admin creates, renews or revokes a cluster_admin")),
        false => Ok(()),
    }
}

/// Repeats a change that shuts callers out until it is acknowledged. A tenant's administrator could
/// not: it no longer finds the credential.
async fn enforce(auth: &Arc<Auth>, caller: &Arc<Caller>, change: ControlCommandV1) -> Result<ControlAck, Problem> {
    until_acknowledged(|| commit(auth.control.clone(), caller.clone(), change.clone())).await
}

async fn until_acknowledged<F>(attempt: impl Fn() -> F) -> Result<ControlAck, Problem>
where
    F: Future<Output = Result<ControlAck, Problem>>,
{
    let mut last = attempt().await;
    for _ in 1..ATTEMPTS {
        if !last.as_ref().map_or_else(|problem| problem.code == Code::OutcomeUnknown, ControlAck::is_pending) {
            break;
        }
        // A later refusal does not undo an earlier attempt.
        last = attempt().await.or(last);
    }
    last
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::AckState;
    use nethical_protocol::ids::ControlRevision;

    use super::*;

    #[tokio::test]
    async fn a_revocation_outlasts_a_lost_leader_and_a_silent_node() {
        let ack =
            |state| Ok(ControlAck { revision: ControlRevision(1), state, awaiting: vec![], awaiting_nodes: vec![] });
        let failed = |code| Err(Problem::new(code, "no answer"));
        let answers =
            [failed(Code::OutcomeUnknown), failed(Code::NoQuorum), ack(AckState::Pending), ack(AckState::Acknowledged)];
        let answers = parking_lot::Mutex::new(answers.into_iter());
        let last = until_acknowledged(|| std::future::ready(answers.lock().next().expect("an answer"))).await;
        assert_eq!(last, ack(AckState::Acknowledged));
    }
}
