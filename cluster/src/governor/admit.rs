//! Recognises callers, and manages their credentials.

use std::sync::Arc;

use futures::FutureExt;

use nethical_audit::leaf::LeafV1;
use nethical_protocol::action::Action;
use nethical_protocol::api::{
    IssuerList, KeyList, KeySpec, LoginOffers, NewKey, Revocation, RevokeSpec, RotateKeySpec,
};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{ControlAck, IssuerSpec, Proof};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;
use nethical_trail::body::BodyV1;

use super::NodeGovernor;
use crate::admin::credentials::{self, issuers};
use crate::api::*;
use crate::message::ChangeRulesV1;
use crate::records::entry::recorded;
use crate::zone::credentials::cascade::issuer_prefix;

impl Admit for NodeGovernor {
    fn identify(&self, proof: &Proof) -> Result<Caller, Problem> {
        credentials::identify(&self.core, proof)
    }

    fn identify_soon<'a>(&'a self, proof: &'a Proof) -> Answer<'a, Caller> {
        issuers::identify_soon(&self.core, proof).boxed()
    }

    fn judges(&self, text: &str) -> bool {
        self.core.shared.tokens.judges(&self.core.shared.view(), text)
    }

    fn check_caller(&self, caller: &Caller) -> Result<(), Problem> {
        credentials::check_caller(&self.core, caller)
    }

    fn signed(&self, credential: &str) -> Arc<dyn Governor> {
        Arc::new(Self { by: Arc::from(credential), ..self.clone() })
    }

    fn tenant_of(&self, id: DecisionId) -> Answer<'_, String> {
        self.tenant_of_record(id).boxed()
    }

    fn action_of(&self, id: DecisionId) -> Answer<'_, Option<Action>> {
        async move {
            Ok(match recorded(&self.core, id).await? {
                (_, Some(BodyV1::Decision { action, .. })) => Some(action),
                _ => None,
            })
        }
        .boxed()
    }

    fn keys(&self, tenant: Option<String>) -> Answer<'_, KeyList> {
        async move { Ok(credentials::list(&self.core, tenant.as_deref())) }.boxed()
    }

    fn create_key(&self, spec: KeySpec) -> Answer<'_, NewKey> {
        async move {
            let made = credentials::create(self.core.clone(), &self.by, spec).await?;
            self.see(made.ack.revision).await;
            Ok(made)
        }
        .boxed()
    }

    fn rotate_key(&self, id: String, spec: RotateKeySpec) -> Answer<'_, NewKey> {
        async move {
            let made = credentials::rotate(self.core.clone(), &self.by, id, spec).await?;
            self.see(made.ack.revision).await;
            Ok(made)
        }
        .boxed()
    }

    fn revoke_key(&self, id: String, spec: RevokeSpec) -> Answer<'_, Revocation> {
        async move {
            let change = ChangeRulesV1::RevokeCredential { id: id.clone(), keep_children: spec.keep_children };
            let ack = self.change(change).await?;
            Ok(credentials::revocation(&self.core, &id, ack))
        }
        .boxed()
    }

    fn issuers(&self) -> Answer<'_, IssuerList> {
        async move { Ok(issuers::list(&self.core)) }.boxed()
    }

    fn login_offers(&self) -> LoginOffers {
        issuers::offers(&self.core)
    }

    fn put_issuer(&self, spec: IssuerSpec) -> Answer<'_, ControlAck> {
        async move {
            issuers::check(&spec)?;
            self.change(ChangeRulesV1::PutIssuer(spec)).await
        }
        .boxed()
    }

    fn remove_issuer(&self, name: String, spec: RevokeSpec) -> Answer<'_, Revocation> {
        async move {
            let cause = issuer_prefix(&name);
            let ack = self.change(ChangeRulesV1::RemoveIssuer { name, keep_children: spec.keep_children }).await?;
            Ok(credentials::revocation(&self.core, &cause, ack))
        }
        .boxed()
    }
}

impl NodeGovernor {
    async fn tenant_of_record(&self, id: DecisionId) -> Result<String, Problem> {
        let none = || Problem::new(Code::NotFound, format!("there is no record {id}"));
        if !id.log.group.is_partition() || !self.core.groups().any(|known| known == id.log.group) {
            return Err(none());
        }
        let found = self.core.leaves(id.log.group, id.leaf_index, 1).await?;
        let (bytes, _) = found.records.into_iter().next().ok_or_else(none)?;
        let leaf = LeafV1::decode(&bytes).map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
        let (_, tenant, _) = leaf.event.agent().filter(|_| leaf.era == id.log.era).ok_or_else(none)?;
        let view = self.core.shared.view();
        let named = view.tenants().find(|known| known.id == tenant).map(|known| known.spec.tenant.clone());
        named.ok_or_else(none)
    }
}
