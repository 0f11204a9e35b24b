//! Lets a caller manage credentials that may do no more than itself.

use std::sync::Arc;

use futures::FutureExt;

use nethical_cluster::api::*;
use nethical_protocol::action::Action;
use nethical_protocol::api::{
    IssuerList, KeyList, KeySpec, KeyView, LoginOffers, NewKey, Revocation, RevokeSpec, RotateKeySpec,
};
use nethical_protocol::control::caller::{Caller, Role, Verb, forbidden};
use nethical_protocol::control::{AckState, ControlAck, IssuerSpec, Proof};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;

use super::Scoped;

/// Attempts at a change that shuts callers out. Each waits for some seconds. Together they outlast
/// an election and the silence after which a node admits nobody.
const ATTEMPTS: usize = 7;

/// Repeats such a change until it is acknowledged. A tenant's administrator could not: it no longer
/// finds the credential.
pub(super) async fn in_force<'a, T: AsRef<ControlAck>>(change: impl Fn() -> Answer<'a, T>) -> Result<T, Problem> {
    let mut last = change().await;
    for _ in 1..ATTEMPTS {
        match &last {
            Ok(answer) if answer.as_ref().state == AckState::Pending => {}
            Err(problem) if problem.code == Code::OutcomeUnknown => {}
            _ => break,
        }
        // A later refusal does not undo an earlier attempt.
        last = change().await.or(last);
    }
    last
}

impl Scoped {
    /// Returns a credential of the caller's tenant. Others are told that it does not exist.
    async fn own_key(&self, id: &str) -> Result<KeyView, Problem> {
        let list = self.keys(None).await?;
        let none = || Problem::new(Code::NotFound, format!("there is no credential {id:?}"));
        list.credentials.into_iter().find(|held| held.id == id).ok_or_else(none)
    }

    /// Fails if a credential could do what the caller may not do itself.
    fn check_role(&self, role: Role) -> Result<(), Problem> {
        match role == Role::ZoneAdmin && !self.caller.role.may(Verb::Operate) {
            true => Err(forbidden("only a zone_admin creates, renews or revokes a zone_admin")),
            false => Ok(()),
        }
    }
}

impl Admit for Scoped {
    fn identify(&self, proof: &Proof) -> Result<Caller, Problem> {
        self.inner.identify(proof)
    }

    fn identify_soon<'a>(&'a self, proof: &'a Proof) -> Answer<'a, Caller> {
        self.inner.identify_soon(proof)
    }

    fn judges(&self, text: &str) -> bool {
        self.inner.judges(text)
    }

    fn check_caller(&self, caller: &Caller) -> Result<(), Problem> {
        self.inner.check_caller(caller)
    }

    fn signed(&self, credential: &str) -> Arc<dyn Governor> {
        Arc::new(Self { inner: self.inner.signed(credential), caller: self.caller.clone(), place: self.place.clone() })
    }

    fn tenant_of(&self, id: DecisionId) -> Answer<'_, String> {
        self.inner.tenant_of(id)
    }

    fn action_of(&self, id: DecisionId) -> Answer<'_, Option<Action>> {
        async move {
            self.check_record(Verb::Vouch, id).await?;
            Ok(self.inner.action_of(id).await?.filter(|action| self.caller.speaks_for(&action.agent)))
        }
        .boxed()
    }

    fn keys(&self, tenant: Option<String>) -> Answer<'_, KeyList> {
        async move { self.inner.keys(self.narrowed(Verb::Manage, tenant)?).await }.boxed()
    }

    fn create_key(&self, spec: KeySpec) -> Answer<'_, NewKey> {
        async move {
            let tenant = Some(spec.tenant.clone()).filter(|tenant| !tenant.is_empty());
            let tenant = self.narrowed(Verb::Manage, tenant)?.unwrap_or_default();
            self.check_role(spec.role)?;
            // All tenants share the authorities. One of them could claim another one's workload.
            if spec.certificate.is_some() && self.caller.tenant.is_some() {
                return Err(forbidden("only a zone_admin says to which tenant a certificate belongs"));
            }
            self.inner.create_key(KeySpec { tenant, ..spec }).await
        }
        .boxed()
    }

    fn rotate_key(&self, id: String, spec: RotateKeySpec) -> Answer<'_, NewKey> {
        async move {
            self.check_role(self.own_key(&id).await?.role)?;
            self.inner.rotate_key(id, spec).await
        }
        .boxed()
    }

    fn revoke_key(&self, id: String, spec: RevokeSpec) -> Answer<'_, Revocation> {
        async move {
            self.check(Verb::Manage, self.caller.tenant.as_deref())?;
            // A repeat finds nothing in the list. Only a caller of the zone may ask on.
            match self.own_key(&id).await {
                Ok(held) => self.check_role(held.role)?,
                Err(problem) if self.caller.tenant.is_some() => return Err(problem),
                Err(_) => {}
            }
            in_force(|| self.inner.revoke_key(id.clone(), spec)).await
        }
        .boxed()
    }

    fn issuers(&self) -> Answer<'_, IssuerList> {
        async move {
            self.check(Verb::Operate, None)?;
            self.inner.issuers().await
        }
        .boxed()
    }

    fn login_offers(&self) -> LoginOffers {
        self.inner.login_offers()
    }

    fn put_issuer(&self, spec: IssuerSpec) -> Answer<'_, ControlAck> {
        async move {
            self.check(Verb::Operate, None)?;
            in_force(|| self.inner.put_issuer(spec.clone())).await
        }
        .boxed()
    }

    fn remove_issuer(&self, name: String, spec: RevokeSpec) -> Answer<'_, Revocation> {
        async move {
            self.check(Verb::Operate, None)?;
            in_force(|| self.inner.remove_issuer(name.clone(), spec)).await
        }
        .boxed()
    }
}
