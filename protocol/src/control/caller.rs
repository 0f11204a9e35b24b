//! Caller identities and role-based access control (RBAC) for the API.
//!
//! The listener that receives a request authenticates its credential and produces a [`Caller`]. All
//! code that handles the request afterwards takes the tenant and the person's name from the
//! `Caller`, never from the request.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Author;
use crate::error::{Code, Problem};
use crate::ids::ControlRevision;
use crate::wildcard;

string_enum! {
    /// A caller's role, which determines its permissions.
    pub enum Role {
        /// A client that connects without a credential.
        Public = "public",
        /// An agent that requests decisions for its own actions. The attributes that it reports
        /// about itself are not trusted.
        Agent = "agent",
        /// An enforcement point that requests decisions on behalf of agents, such as a gateway,
        /// proxy or agent framework.
        Gateway = "gateway",
        /// A person or program that reads the audit trail.
        Auditor = "auditor",
        /// A person who only approves or denies actions.
        Approver = "approver",
        /// A person who quarantines and releases agents, and approves or denies actions.
        Operator = "operator",
        /// An administrator who manages one tenant's limits, credentials and policy bundles.
        TenantAdmin = "tenant_admin",
        /// An administrator with full power over the cluster. It cannot request decisions itself, so that
        /// its key is of no use in an agent's configuration.
        ClusterAdmin = "cluster_admin",
        /// A join token, with which new nodes join the cluster. It gives no access to the API.
        Join = "join",
        /// Has all permissions. This role belongs to the admin token and to the developer on a
        /// `nethical dev` cluster. A key with this role can be rotated, but not created.
        Root = "root",
    }
}

string_enum! {
    /// A permission to make a category of requests. Every API route and method requires one.
    pub enum Permission {
        /// Request decisions and dry runs.
        Decide = "decide",
        /// Set an action's costs, region and priority, and report its outcome. Nethical trusts
        /// these values without verifying them.
        Assert = "assert",
        /// Read the audit trail, agents, limits and holds.
        Read = "read",
        /// List approvals, see their actions, and log in to the console.
        Review = "review",
        /// Show one approval. Without `review`, the caller sees only the state of its own requests.
        Track = "track",
        /// Place and lift holds (kill switches).
        Hold = "hold",
        /// Approve or deny actions that require approval, and revoke approved targets.
        Approve = "approve",
        /// Approve targets for later actions (always allow), and accept proposed targets.
        Grant = "grant",
        /// Change limits, automatic quarantine rules, credentials and a tenant's own policy
        /// bundles.
        Manage = "manage",
        /// Change tenants, cluster policies, members and signing keys, and erase data.
        Operate = "operate",
    }
}

/// The permissions of each role. A permission that is not listed is denied.
pub const ROLE_PERMISSIONS: [(Role, &[Permission]); Role::ALL.len()] = [
    (Role::Public, &[]),
    (Role::Agent, &[Permission::Decide, Permission::Track]),
    (Role::Gateway, &[Permission::Decide, Permission::Assert, Permission::Track]),
    (Role::Auditor, &[Permission::Read, Permission::Review, Permission::Track]),
    (Role::Approver, &[Permission::Review, Permission::Track, Permission::Approve]),
    (
        Role::Operator,
        &[
            Permission::Read,
            Permission::Review,
            Permission::Track,
            Permission::Hold,
            Permission::Approve,
            Permission::Grant,
        ],
    ),
    (
        Role::TenantAdmin,
        &[
            Permission::Read,
            Permission::Review,
            Permission::Track,
            Permission::Hold,
            Permission::Approve,
            Permission::Grant,
            Permission::Manage,
        ],
    ),
    (
        Role::ClusterAdmin,
        &[
            Permission::Read,
            Permission::Review,
            Permission::Track,
            Permission::Hold,
            Permission::Approve,
            Permission::Grant,
            Permission::Manage,
            Permission::Operate,
        ],
    ),
    (Role::Join, &[]),
    (Role::Root, &Permission::ALL),
];

impl Role {
    /// Returns `true` if the role has `permission`.
    pub fn has_permission(self, permission: Permission) -> bool {
        ROLE_PERMISSIONS.iter().any(|(role, permissions)| *role == self && permissions.contains(&permission))
    }

    /// Returns the roles that have `permission`, excluding [`Role::Root`].
    pub fn with_permission(permission: Permission) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |role| *role != Self::Root && role.has_permission(permission))
    }

    /// Returns `true` if a credential with this role must belong to a single tenant.
    pub fn needs_tenant(self) -> bool {
        matches!(self, Self::Agent | Self::TenantAdmin)
    }
}

/// Name of the developer on a development cluster. This caller may act under any name.
pub const DEVELOPER: &str = "developer";
/// Name given to callers that connect to a development cluster from its own host without a
/// credential.
pub const ANONYMOUS: &str = "anonymous";

/// The authenticated identity behind a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// Id of the caller's credential. It is included in the audit records of administrative
    /// changes.
    pub credential: String,
    /// Name of the person or program, as given when the credential was created.
    pub name: String,
    /// The caller's role.
    pub role: Role,
    /// The tenant that the caller is limited to, or `None` for all tenants.
    pub tenant: Option<String>,
    /// Patterns for the agents that the caller may act for. `*` matches any text. If empty, the
    /// caller may act for all agents.
    pub agents: Vec<String>,
    /// Approver groups that the caller belongs to.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The OIDC token that the caller presented. `None` if it used an API key or a certificate.
    #[serde(skip)]
    pub token: Option<Token>,
    /// Id of the login session through which the caller uses its credential, if any.
    #[serde(skip)]
    pub session: Option<String>,
    /// See [`HoldAuthority::created_rev`].
    #[serde(skip)]
    pub created_rev: ControlRevision,
}

/// The attributes that determine which holds a caller may weaken or lift. The caller's name also
/// matters, but is not stored here.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct HoldAuthority {
    /// Whether the caller's credential is valid for all tenants.
    pub is_cluster_wide: bool,
    /// The control revision at which a tenant created the caller's API key. A tenant can give a key
    /// any name, so the revision is used to reject keys that were created to impersonate an
    /// approver. The value is 0 if no tenant chose the name: for OIDC tokens, and for API keys that
    /// were created with a cluster-wide key.
    pub created_rev: ControlRevision,
}

/// The OIDC token that authenticated a caller.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// Name of the token's issuer.
    pub issuer: String,
    /// Expiry time in nanoseconds since the Unix epoch.
    pub until_ns: u64,
    /// Whether a node obtained the token from the issuer for a console login. In that login session,
    /// the session's expiry time replaces the token's. A token that a client presents is never
    /// extended, because it may be stolen.
    pub is_from_login: bool,
    /// The token's key in the cache of verified tokens.
    pub digest: [u8; 32],
    /// The encoded token, retained so that it can be validated again. This is a secret.
    pub text: Arc<str>,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Token").field("issuer", &self.issuer).finish_non_exhaustive()
    }
}

impl Caller {
    /// Creates a caller with all permissions, whose name and credential id are `name`.
    pub fn root(name: &str) -> Self {
        let credential = name.to_owned();
        let name = name.to_owned();
        let (tenant, agents, groups, token, session, created_rev) = Default::default();
        Self { credential, name, role: Role::Root, tenant, agents, groups, token, session, created_rev }
    }

    /// Returns the identity under which the caller owns its reservations and approval requests. It consists
    /// of the tenant, the token issuer and the name, one per line, so it survives a key rotation. Returns
    /// `None` for [`Role::Root`], which may settle any reservation and cancel any request.
    pub fn owner_identity(&self) -> Option<String> {
        let tenant = self.tenant.as_deref().unwrap_or_default();
        let issuer = self.token.as_ref().map_or("", |token| token.issuer.as_str());
        (self.role != Role::Root).then(|| [tenant, issuer, self.name.as_str()].join("\n"))
    }

    /// Returns the attributes that determine which holds the caller may weaken or lift.
    pub fn authority(&self) -> HoldAuthority {
        HoldAuthority { is_cluster_wide: self.tenant.is_none(), created_rev: self.created_rev }
    }

    /// Returns the author of the caller's changes to the control state.
    pub fn author(&self) -> Author {
        Author { credential: self.credential.clone(), is_cluster_wide: self.tenant.is_none() }
    }

    /// Creates the caller for requests that the cluster makes itself.
    pub fn internal() -> Self {
        Self::root("")
    }

    /// Returns `true` if the caller has presented a credential that can be revoked.
    pub fn is_revocable(&self) -> bool {
        let is_stored = self.role != Role::Public && !["", DEVELOPER, ANONYMOUS].contains(&self.credential.as_str());
        is_stored || self.session.is_some()
    }

    /// Creates an unauthenticated caller, which has no permissions.
    pub fn public() -> Self {
        Self { role: Role::Public, ..Self::root("public") }
    }

    /// Creates the caller for local, unauthenticated requests to a development cluster. It has the
    /// permissions of a gateway.
    pub fn anonymous() -> Self {
        Self { role: Role::Gateway, ..Self::root(ANONYMOUS) }
    }

    /// Returns `true` if this is the [`Caller::anonymous`] caller.
    pub fn is_anonymous(&self) -> bool {
        self.credential == ANONYMOUS
    }

    /// Checks that the caller presented a credential.
    ///
    /// # Errors
    /// Returns `unauthenticated` if the caller presented no credential.
    pub fn check_authenticated(&self) -> Result<(), Problem> {
        if self.role == Role::Public || self.is_anonymous() {
            Err(Problem::new(Code::Unauthenticated, "this request needs a credential, such as an API key"))
        } else {
            Ok(())
        }
    }

    /// Checks that the caller's role has `permission`.
    ///
    /// # Errors
    /// Returns `forbidden`, listing the roles that have the permission. Returns `unauthenticated`
    /// instead if the caller did not present a credential.
    pub fn check(&self, permission: Permission) -> Result<(), Problem> {
        if self.role.has_permission(permission) {
            return Ok(());
        }
        self.check_authenticated()?;
        let allowed_roles: Vec<&str> = Role::with_permission(permission).map(Role::as_str).collect();
        let role = self.role.as_str();
        let permission = permission.as_str();
        Err(forbidden(format!(
            "role {role} lacks the `{permission}` permission; allowed roles: {}",
            allowed_roles.join(", ")
        )))
    }

    /// Checks that the caller has `permission` in `tenant`. Pass `None` for an operation on the
    /// whole cluster.
    ///
    /// # Errors
    /// Returns `forbidden` if the caller is limited to a different tenant, and otherwise the errors
    /// of [`Caller::check`].
    pub fn check_in(&self, permission: Permission, tenant: Option<&str>) -> Result<(), Problem> {
        self.check(permission)?;
        match (self.tenant.as_deref(), tenant) {
            (None, _) => Ok(()),
            (Some(caller_tenant), Some(requested)) if caller_tenant == requested => Ok(()),
            (Some(caller_tenant), Some(_)) => {
                Err(forbidden(format!("this credential is limited to tenant {caller_tenant:?}")))
            }
            (Some(caller_tenant), None) => Err(forbidden(format!(
                "this request applies to the whole cluster, but the credential is limited to tenant {caller_tenant:?}"
            ))),
        }
    }

    /// Checks `permission` and returns the tenant that a query applies to. This is the tenant in
    /// `requested`, or the caller's own tenant if `requested` is `None`.
    ///
    /// # Errors
    /// Returns `forbidden` if the caller is limited to a tenant and requests a different one.
    pub fn resolve_tenant(&self, permission: Permission, requested: Option<String>) -> Result<Option<String>, Problem> {
        let tenant = requested.or_else(|| self.tenant.clone());
        self.check_in(permission, tenant.as_deref()).map(|()| tenant)
    }

    /// Returns `true` if the caller belongs to `tenant` or has access to all tenants.
    pub fn may_access_tenant(&self, tenant: &str) -> bool {
        self.tenant.as_ref().is_none_or(|caller_tenant| caller_tenant == tenant)
    }

    /// Returns the name of the person to record for an operation, which is the caller's own name.
    /// The argument `requested` is the name given in the request. Only the developer on a
    /// development cluster may give a different name, which is then returned instead.
    ///
    /// # Errors
    /// Returns `forbidden` if `requested` is someone else's name. `label` is the field name for the
    /// error message.
    pub fn resolve_person(&self, label: &str, requested: String) -> Result<String, Problem> {
        if self.credential == DEVELOPER {
            return Ok(requested);
        }
        if requested.is_empty() || requested == self.name {
            return Ok(self.name.clone());
        }
        Err(forbidden(format!("{label} must be the caller's own name, {:?}", self.name)))
    }

    /// Returns `true` if the caller may make requests on behalf of `agent` in its tenant.
    pub fn may_act_for(&self, agent: &str) -> bool {
        self.agents.is_empty() || self.agents.iter().any(|pattern| wildcard::matches(pattern, agent))
    }
}

/// Creates a `forbidden` error, for an authenticated caller that is not authorized.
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
    fn every_role_is_listed_once_and_unlisted_permissions_are_denied() {
        for role in Role::ALL {
            assert_eq!(ROLE_PERMISSIONS.iter().filter(|(listed, _)| *listed == role).count(), 1, "{role:?}");
        }
        assert!(!Role::Agent.has_permission(Permission::Assert) && !Role::Gateway.has_permission(Permission::Read));
        let missing: Vec<_> =
            Permission::ALL.into_iter().filter(|one| !Role::ClusterAdmin.has_permission(*one)).collect();
        assert_eq!(missing, [Permission::Decide, Permission::Assert]);
        let refused = caller(Role::Auditor, None).check(Permission::Hold).expect_err("an auditor reads");
        assert_eq!(
            refused.detail,
            "role auditor lacks the `hold` permission; allowed roles: operator, tenant_admin, cluster_admin"
        );
    }

    #[test]
    fn an_anonymous_caller_has_only_the_gateway_permissions() {
        for permission in Permission::ALL {
            let expected = if matches!(permission, Permission::Decide | Permission::Assert | Permission::Track) {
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
    fn a_tenant_scoped_caller_can_access_only_its_own_tenant() {
        let own = caller(Role::Operator, Some("bank"));
        assert_eq!(own.resolve_tenant(Permission::Read, None), Ok(Some("bank".to_owned())));
        assert_eq!(own.resolve_tenant(Permission::Read, Some("bank".into())), Ok(Some("bank".to_owned())));
        assert!(own.resolve_tenant(Permission::Read, Some("shop".into())).is_err());
        assert!(own.check_in(Permission::Hold, None).is_err(), "the whole cluster is not its own");
        let all = caller(Role::Operator, None);
        assert_eq!(all.resolve_tenant(Permission::Read, None), Ok(None));
        assert!(all.check_in(Permission::Hold, None).is_ok());
    }

    #[test]
    fn a_caller_may_act_only_for_agents_that_match_its_patterns() {
        let may_act = |agents: &[&str], agent: &str| {
            let agents = agents.iter().map(|&agent| agent.to_owned()).collect();
            Caller { agents, ..Caller::root("x") }.may_act_for(agent)
        };
        assert!(may_act(&[], "anybody"));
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
            assert_eq!(may_act(&[pattern], agent), does, "{pattern} {agent}");
        }
    }
}
