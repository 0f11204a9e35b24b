//! Lets a caller change and see its own tenant. What concerns the zone needs a caller of the zone.

use futures::FutureExt;

use nethical_cluster::api::*;
use nethical_protocol::api::*;
use nethical_protocol::control::caller::Verb::{Approve, Decide, Hold, Manage, Operate, Read};
use nethical_protocol::control::{ControlAck, HoldSpec, LimitSpec, TenantSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{DecisionId, GroupId, NodeId};
use nethical_protocol::settings::quarantine::QuarantineSpec;

use super::Scoped;

/// Defines methods that pass a call on once the caller may do it in a tenant.
macro_rules! checked {
    ($($name:ident($($arg:ident: $of:ty),*) -> $answer:ty: $verb:ident in $tenant:expr;)*) => {$(
        fn $name(&self, $($arg: $of),*) -> Answer<'_, $answer> {
            match self.check($verb, $tenant) {
                Ok(()) => self.inner.$name($($arg),*),
                Err(problem) => async move { Err(problem) }.boxed(),
            }
        }
    )*};
}
pub(super) use checked;

impl Scoped {
    /// Returns an order with the caller's authority, and its name in place of typed ones.
    fn named(&self, spec: HoldSpec) -> Result<HoldSpec, Problem> {
        let (by, approver) = (self.person("by", spec.by)?, self.person("approver", spec.approver)?);
        Ok(HoldSpec { by, approver, authority: self.caller.authority(), ..spec })
    }
}

/// Text of a tenant's name; `None` for the whole zone.
fn some(tenant: &str) -> Option<&str> {
    Some(tenant).filter(|tenant| !tenant.is_empty())
}

impl Administer for Scoped {
    checked! {
        put_tenant(spec: TenantSpec) -> ControlAck: Operate in None;
        put_limit(spec: LimitSpec) -> ControlAck: Manage in Some(&spec.tenant);
        remove_limit(tenant: String, id: String) -> ControlAck: Manage in Some(&tenant);
        limit_usage(query: UsageQuery) -> Vec<LimitUsage>: Read in Some(&query.tenant);
        put_policy(text: String) -> ControlAck: Operate in None;
        policy() -> PolicyView: Read in None;
        store_policy(text: String) -> StoredPolicy: Operate in None;
        policies() -> PolicyList: Read in None;
        kept_policy(digest: [u8; 32]) -> PolicyView: Read in None;
        activate_policy(digest: [u8; 32]) -> ControlAck: Operate in None;
        canary_policy(digest: [u8; 32], percent: u8) -> ControlAck: Operate in None;
        rollback_policy() -> ControlAck: Operate in None;
        shadow_policy(digest: Option<[u8; 32]>) -> ControlAck: Operate in None;
        replay_policy(query: ReplayQuery, text: String) -> ReplayPage: Read in None;
        remove_policy(digest: [u8; 32]) -> ControlAck: Operate in None;
        put_quarantine_rules(spec: QuarantineSpec) -> ControlAck: Manage in some(&spec.tenant);
        agent(tenant: String, agent: String) -> AgentView: Read in Some(&tenant);
        members() -> MemberList: Read in None;
        invite(spec: InviteSpec) -> Invitation: Operate in None;
        order_member(node: NodeId, spec: MemberSpec) -> MemberList: Operate in None;
        groups(query: GroupQuery) -> GroupList: Read in None;
        order_group(group: GroupId, spec: GroupSpec) -> GroupView: Operate in None;
    }

    fn tenants(&self) -> Answer<'_, Vec<TenantSpec>> {
        async move {
            let own = self.narrowed(Read, None)?;
            let all = self.inner.tenants().await?.into_iter();
            Ok(all.filter(|spec| own.as_ref().is_none_or(|own| spec.tenant == *own)).collect())
        }
        .boxed()
    }

    fn limits(&self, tenant: Option<String>) -> Answer<'_, Vec<LimitSpec>> {
        async move { self.inner.limits(self.narrowed(Read, tenant)?).await }.boxed()
    }

    fn explain(&self, id: DecisionId) -> Answer<'_, Explanation> {
        async move {
            self.check_record(Read, id).await?;
            self.inner.explain(id).await
        }
        .boxed()
    }

    fn quarantine_rules(&self) -> Answer<'_, Vec<QuarantineSpec>> {
        async move {
            let own = self.narrowed(Read, None)?;
            let all = self.inner.quarantine_rules().await?.into_iter();
            let binds =
                |spec: &QuarantineSpec| spec.tenant.is_empty() || own.as_ref().is_none_or(|own| spec.tenant == *own);
            Ok(all.filter(binds).collect())
        }
        .boxed()
    }

    fn place_hold(&self, spec: HoldSpec) -> Answer<'_, HoldView> {
        async move {
            self.check(Hold, spec.scope.tenant())?;
            self.inner.place_hold(self.named(spec)?).await
        }
        .boxed()
    }

    fn lift_hold(&self, spec: HoldSpec) -> Answer<'_, HoldView> {
        async move {
            self.check(Hold, spec.scope.tenant())?;
            self.inner.lift_hold(self.named(spec)?).await
        }
        .boxed()
    }

    fn holds(&self, query: HoldQuery) -> Answer<'_, HoldList> {
        async move {
            let tenant = self.narrowed(Read, query.tenant.clone())?;
            self.inner.holds(HoldQuery { tenant, ..query }).await
        }
        .boxed()
    }

    fn approvals(&self, query: ApprovalQuery) -> Answer<'_, ApprovalList> {
        async move {
            let tenant = self.narrowed(Read, query.tenant.clone())?;
            self.inner.approvals(ApprovalQuery { tenant, ..query }).await
        }
        .boxed()
    }

    fn approval(&self, id: DecisionId) -> Answer<'_, ApprovalView> {
        async move {
            // Who asks for an agent may hear what became of the agent's approval.
            let verb = if self.caller.role.may(Read) { Read } else { Decide };
            self.check_record(verb, id).await?;
            let approval = self.inner.approval(id).await?;
            match verb == Read || approval.agent.as_ref().is_some_and(|agent| self.caller.speaks_for(agent)) {
                true => Ok(approval),
                false => Err(Problem::new(Code::NotFound, format!("there is no approval {id}"))),
            }
        }
        .boxed()
    }

    fn decide_approval(&self, word: ApprovalWord) -> Answer<'_, ApprovalView> {
        async move {
            self.check_record(Approve, word.id).await?;
            let approver = self.person("approver", word.approver)?;
            self.inner.decide_approval(ApprovalWord { approver, ..word }).await
        }
        .boxed()
    }

    fn agents(&self, query: AgentQuery) -> Answer<'_, AgentList> {
        async move {
            let tenant = self.narrowed(Read, query.tenant.clone())?;
            self.inner.agents(AgentQuery { tenant, ..query }).await
        }
        .boxed()
    }
}
