//! Knows callers by their keys: `ROLE.TENANT`, such as `operator.bank`; `ended` is refused. A
//! certificate counts like the key at the end of its first name.

use std::sync::Arc;

use futures::FutureExt;

use nethical_cluster::api::*;
use nethical_protocol::action::Action;
use nethical_protocol::api::{
    IssuerList, KeyList, KeySpec, KeyView, LoginOffers, NewKey, Revocation, RevokeSpec, RotateKeySpec,
};
use nethical_protocol::control::caller::{Caller, Role};
use nethical_protocol::control::{ControlAck, IssuerSpec, Proof};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::DecisionId;

use super::Scripted;

fn view(id: String, spec: KeySpec) -> KeyView {
    let KeySpec { name, role, tenant, agents, certificate, .. } = spec;
    let tenant = Some(tenant).filter(|tenant| !tenant.is_empty());
    KeyView { id, name, role, tenant, agents, certificate, since_ns: 1, until_ns: None, by: "admin-token".into() }
}

fn some(role: Role, tenant: &str) -> KeySpec {
    KeySpec { name: "ann".into(), role, tenant: tenant.into(), agents: vec![], ttl_s: 0, certificate: None }
}

impl Admit for Scripted {
    fn identify(&self, proof: &Proof) -> Result<Caller, Problem> {
        let refuse = || Problem::new(Code::Unauthenticated, "the credential is unknown or revoked");
        let key = match proof {
            Proof::Key(key) => key.clone(),
            Proof::Certificate(names) => {
                names.first().and_then(|name| name.rsplit('/').next()).unwrap_or("").to_owned()
            }
        };
        let (role, tenant) = key.split_once('.').ok_or_else(refuse)?;
        let role = Role::from_word(role).ok_or_else(refuse)?;
        let tenant = Some(tenant.to_owned()).filter(|tenant| !tenant.is_empty());
        let agents = vec!["agent-*".into()];
        Ok(Caller { name: "ann".into(), role, tenant, agents, ..Caller::root(&key) })
    }

    fn identify_soon<'a>(&'a self, proof: &'a Proof) -> Answer<'a, Caller> {
        std::future::ready(self.identify(proof)).boxed()
    }

    fn judges(&self, text: &str) -> bool {
        text.starts_with("judged")
    }

    fn check_caller(&self, _caller: &Caller) -> Result<(), Problem> {
        self.revoked.lock().clone().map_or(Ok(()), Err)
    }

    fn signed(&self, credential: &str) -> Arc<dyn Governor> {
        self.signers.lock().push(credential.to_owned());
        self.own.upgrade().expect("the script is alive")
    }

    fn tenant_of(&self, id: DecisionId) -> Answer<'_, String> {
        self.answer(format!("tenant_of {id}"), "airline".to_owned())
    }

    fn action_of(&self, id: DecisionId) -> Answer<'_, Option<Action>> {
        let agent = if id.leaf_index == 7 { "other" } else { "agent-1" };
        self.answer(format!("action_of {id}"), Some(Action { agent: agent.to_owned(), ..Action::default() }))
    }

    fn keys(&self, tenant: Option<String>) -> Answer<'_, KeyList> {
        let credentials = vec![view("k1".into(), some(Role::Gateway, "airline"))];
        self.answer(format!("keys {tenant:?}"), KeyList { credentials })
    }

    fn create_key(&self, spec: KeySpec) -> Answer<'_, NewKey> {
        let call = format!("create_key {spec:?}");
        self.answer(
            call,
            NewKey { key: Some("nth_k2_00".into()), credential: view("k2".into(), spec), ack: self.ack() },
        )
    }

    fn rotate_key(&self, id: String, spec: RotateKeySpec) -> Answer<'_, NewKey> {
        let credential = view("k3".into(), some(Role::Gateway, "airline"));
        let key = Some("nth_k3_00".into());
        self.answer(format!("rotate_key {id} {}", spec.overlap_s), NewKey { key, credential, ack: self.ack() })
    }

    fn revoke_key(&self, id: String, spec: RevokeSpec) -> Answer<'_, Revocation> {
        let revoked = vec![view("k4".into(), some(Role::Gateway, "airline"))];
        self.answer(format!("revoke_key {id} {spec:?}"), Revocation { ack: self.ack(), revoked })
    }

    fn issuers(&self) -> Answer<'_, IssuerList> {
        self.answer("issuers".to_owned(), IssuerList::default())
    }

    fn login_offers(&self) -> LoginOffers {
        LoginOffers::default()
    }

    fn put_issuer(&self, spec: IssuerSpec) -> Answer<'_, ControlAck> {
        self.answer(format!("put_issuer {} {}", spec.name, spec.url), self.ack())
    }

    fn remove_issuer(&self, name: String, spec: RevokeSpec) -> Answer<'_, Revocation> {
        self.answer(format!("remove_issuer {name} {spec:?}"), Revocation { ack: self.ack(), revoked: vec![] })
    }
}
