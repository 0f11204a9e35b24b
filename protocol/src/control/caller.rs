//! Callers of the API: who they are, for whom they may speak, and what each role may do.
//!
//! A listener turns a credential into a [`Caller`]. Nothing behind the listener takes a tenant or a
//! person's name from a request instead.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::error::{Code, Problem};
use crate::ids::ControlRevision;
use crate::wildcard;

word_enum! {
    /// Role of a caller, which determines the verbs that it has.
    pub enum Role {
        /// Anybody who reaches a listener and shows no credential.
        Public = "public",
        /// An agent that asks for itself. What it says about itself binds nothing.
        Agent = "agent",
        /// An enforcement point that asks for agents: a gateway, a proxy, an agent framework.
        Gateway = "gateway",
        /// A person or program that reads the audit trail.
        Auditor = "auditor",
        /// A person who stops and releases agents and answers approvals.
        Operator = "operator",
        /// Manages a tenant's limits, credentials and own policy bundles.
        TenantAdmin = "tenant_admin",
        /// Manages the cluster: tenants, policies, members, erasures.
        ClusterAdmin = "cluster_admin",
        /// May do everything: the admin token of a node's configuration, and the developer of a
        /// `nethical dev` cluster. No credential is created with it.
        Root = "root",
    }
}

word_enum! {
    /// A sort of request. Every route and every method behind the listeners has one.
    pub enum Permission {
        /// Have actions decided, or ask what a decision would be.
        Decide = "decide",
        /// State facts about agents that bind: costs to reserve, regions, priorities, outcomes.
        Assert = "assert",
        /// Read the audit trail, agents, limits and holds.
        Read = "read",
        /// Place and lift holds.
        Hold = "hold",
        /// Answer approvals.
        Approve = "approve",
        /// Change limits, rules for automatic quarantine, credentials, and a tenant's own bundles.
        Manage = "manage",
        /// Change tenants, the cluster's policies, members and signing keys; erase.
        Operate = "operate",
    }
}

/// Verbs of each role. Everything that is not listed is denied.
pub const GRANTS: [(Role, &[Permission]); Role::ALL.len()] = [
    (Role::Public, &[]),
    (Role::Agent, &[Permission::Decide]),
    (Role::Gateway, &[Permission::Decide, Permission::Assert]),
    (Role::Auditor, &[Permission::Read]),
    (Role::Operator, &[Permission::Read, Permission::Hold, Permission::Approve]),
    (Role::TenantAdmin, &[Permission::Read, Permission::Hold, Permission::Approve, Permission::Manage]),
    (Role::ClusterAdmin, &[Permission::Read, Permission::Hold, Permission::Manage, Permission::Operate]),
    (Role::Root, &Permission::ALL),
];

impl Role {
    /// True if the role has this verb.
    pub fn may(self, permission: Permission) -> bool {
        GRANTS.iter().any(|(role, permissions)| *role == self && permissions.contains(&permission))
    }

    /// Roles that have a verb, without [`Role::Root`].
    pub fn all_with(permission: Permission) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |role| *role != Self::Root && role.may(permission))
    }

    /// True if a credential of this role must belong to one tenant.
    pub fn needs_tenant(self) -> bool {
        matches!(self, Self::Agent | Self::TenantAdmin)
    }
}

/// Name of the caller on a development cluster, who types whatever name is wanted.
pub const DEVELOPER: &str = "developer";
/// Name of the callers without a credential on the machine of a development cluster.
pub const ANONYMOUS: &str = "anonymous";

/// Somebody who has proved who they are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// Id of the credential. Records of administrative changes have it.
    pub credential: String,
    /// Name of the person or program, as written when the credential was created.
    pub name: String,
    /// The role.
    pub role: Role,
    /// The tenant. `None` for all tenants.
    pub tenant: Option<String>,
    /// Agents for which it may ask. `*` stands for any text. Empty for all.
    pub agents: Vec<String>,
    /// Groups of approvers to which it belongs.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The token that it has shown; absent for a key or a certificate.
    #[serde(skip)]
    pub token: Option<Token>,
    /// See [`HoldAuthority::minted_at`].
    #[serde(skip)]
    pub minted_at: ControlRevision,
}

/// The facts about a caller, beside its name, that say which holds it may weaken or lift.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct HoldAuthority {
    /// True if its credential is not bound to one tenant.
    pub is_cluster_wide: bool,
    /// Revision at which its tenant created its key, and so chose its name. 0 for an identity that
    /// no tenant can create: a token, or a key that a cluster-wide key created.
    pub minted_at: ControlRevision,
}

/// A token by which a caller was recognised.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// Name of its issuer.
    pub issuer: String,
    /// Time from which it is worth nothing, nanoseconds since 1970.
    pub until_ns: u64,
    /// SHA-256 of its text.
    pub digest: [u8; 32],
    /// Its text, so that it can be checked again. A secret.
    pub text: Arc<str>,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Token").field("issuer", &self.issuer).finish_non_exhaustive()
    }
}

impl Caller {
    /// A caller that may do everything. `name` says why: `admin-token` or `developer`.
    pub fn root(name: &str) -> Self {
        let credential = name.to_owned();
        let name = name.to_owned();
        let (tenant, agents, groups, token, minted_at) = Default::default();
        Self { credential, name, role: Role::Root, tenant, agents, groups, token, minted_at }
    }

    /// Returns its authority over holds.
    pub fn authority(&self) -> HoldAuthority {
        HoldAuthority { is_cluster_wide: self.tenant.is_none(), minted_at: self.minted_at }
    }

    /// Somebody without a credential.
    pub fn public() -> Self {
        Self { role: Role::Public, ..Self::root("public") }
    }

    /// Somebody without a credential on the machine of a development cluster, who may ask as a
    /// gateway does.
    pub fn anonymous() -> Self {
        Self { role: Role::Gateway, ..Self::root(ANONYMOUS) }
    }

    /// True for [`Caller::anonymous`].
    pub fn is_anonymous(&self) -> bool {
        self.credential == ANONYMOUS
    }

    /// Fails if the caller has shown no credential.
    ///
    /// # Errors
    /// `unauthenticated`.
    pub fn check_known(&self) -> Result<(), Problem> {
        match self.role == Role::Public || self.is_anonymous() {
            true => Err(Problem::new(Code::Unauthenticated, "this needs a credential")),
            false => Ok(()),
        }
    }

    /// Fails if the caller's role does not have this verb.
    ///
    /// # Errors
    /// `forbidden`, with the roles that have it; `unauthenticated` if the caller showed no
    /// credential.
    pub fn check(&self, permission: Permission) -> Result<(), Problem> {
        if self.role.may(permission) {
            return Ok(());
        }
        self.check_known()?;
        let others: Vec<&str> = Role::all_with(permission).map(Role::as_str).collect();
        let role = self.role.as_str();
        let permission = permission.as_str();
        Err(forbidden(format!("role {role} may not {permission}; {} may", others.join(", "))))
    }

    /// Fails if the caller may not do this in a tenant. `None` stands for the whole cluster.
    ///
    /// # Errors
    /// `forbidden`.
    pub fn check_in(&self, permission: Permission, tenant: Option<&str>) -> Result<(), Problem> {
        self.check(permission)?;
        match (self.tenant.as_deref(), tenant) {
            (None, _) => Ok(()),
            (Some(own), Some(asked)) if own == asked => Ok(()),
            (Some(own), Some(_)) => Err(forbidden(format!("this credential is of tenant {own:?} alone"))),
            (Some(own), None) => {
                Err(forbidden(format!("this concerns all tenants, and the credential is of tenant {own:?} alone")))
            }
        }
    }

    /// Returns the tenant that a question concerns: the caller's own, or the one asked for.
    ///
    /// # Errors
    /// `forbidden` if the caller asks for another tenant than its own.
    pub fn narrowed(&self, permission: Permission, asked: Option<String>) -> Result<Option<String>, Problem> {
        let tenant = asked.or_else(|| self.tenant.clone());
        self.check_in(permission, tenant.as_deref()).map(|()| tenant)
    }

    /// True if the caller belongs to this tenant, or to all.
    pub fn sees(&self, tenant: &str) -> bool {
        self.tenant.as_ref().is_none_or(|own| own == tenant)
    }

    /// Returns the name under which a person's decision is recorded: the caller's own. Only the
    /// developer of a development cluster types names.
    ///
    /// # Errors
    /// `forbidden` if the field `what` names somebody else.
    pub fn person(&self, what: &str, typed: String) -> Result<String, Problem> {
        match () {
            () if self.credential == DEVELOPER => Ok(typed),
            () if typed.is_empty() || typed == self.name => Ok(self.name.clone()),
            () => Err(forbidden(format!("{what} must be the caller's own name, {:?}", self.name))),
        }
    }

    /// True if the caller may ask for this agent of its tenant.
    pub fn may_act_for(&self, agent: &str) -> bool {
        self.agents.is_empty() || self.agents.iter().any(|pattern| wildcard::matches(pattern, agent))
    }
}

/// Builds the problem of a caller that is known and may not do this.
pub fn forbidden(detail: impl Into<String>) -> Problem {
    Problem::new(Code::Forbidden, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(role: Role, tenant: Option<&str>) -> Caller {
        Caller { role, tenant: tenant.map(str::to_owned), ..Caller::root("x") }
    }

    #[test]
    fn every_role_has_its_own_line_and_nobody_may_do_what_is_not_listed() {
        for role in Role::ALL {
            assert_eq!(GRANTS.iter().filter(|(listed, _)| *listed == role).count(), 1, "{role:?}");
        }
        assert!(!Role::Agent.may(Permission::Assert) && !Role::Gateway.may(Permission::Read));
        assert!(!Role::ClusterAdmin.may(Permission::Approve), "who writes the rules does not make the exceptions");
        let refused = caller(Role::Auditor, None).check(Permission::Hold).expect_err("an auditor reads");
        assert_eq!(refused.detail, "role auditor may not hold; operator, tenant_admin, cluster_admin may");
    }

    #[test]
    fn an_anonymous_caller_may_only_ask() {
        for permission in Permission::ALL {
            let expected = if matches!(permission, Permission::Decide | Permission::Assert) {
                Ok(())
            } else {
                Err(Code::Unauthenticated)
            };
            assert_eq!(
                Caller::anonymous().check(permission).map_err(|problem| problem.code),
                expected,
                "{permission:?}"
            );
        }
    }

    #[test]
    fn a_callers_tenant_is_its_own_and_no_other() {
        let own = caller(Role::Operator, Some("bank"));
        assert_eq!(own.narrowed(Permission::Read, None), Ok(Some("bank".to_owned())));
        assert_eq!(own.narrowed(Permission::Read, Some("bank".into())), Ok(Some("bank".to_owned())));
        assert!(own.narrowed(Permission::Read, Some("shop".into())).is_err());
        assert!(own.check_in(Permission::Hold, None).is_err(), "the whole cluster is not its own");
        let all = caller(Role::Operator, None);
        assert_eq!(all.narrowed(Permission::Read, None), Ok(None));
        assert!(all.check_in(Permission::Hold, None).is_ok());
    }

    #[test]
    fn agents_are_named_by_patterns() {
        let speaks = |agents: &[&str], agent: &str| {
            let agents = agents.iter().map(|&agent| agent.to_owned()).collect();
            Caller { agents, ..Caller::root("x") }.may_act_for(agent)
        };
        assert!(speaks(&[], "anybody"));
        for (pattern, agent, does) in [
            ("cashier", "cashier", true),
            ("cashier", "cashier ", false),
            ("cashier", "Cashier", false),
            ("bot-*", "bot-7", true),
            ("bot-*", "robot-7", false),
            ("*-a*-z", "x-ab-z", true),
            ("*-a*-z", "x-a-", false),
            ("a*a", "a", false),
            ("*", "", true),
        ] {
            assert_eq!(speaks(&[pattern], agent), does, "{pattern} {agent}");
        }
    }
}
