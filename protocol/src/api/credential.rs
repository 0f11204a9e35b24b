//! Administration API for credentials, OIDC identity providers (issuers) and the IP block list.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{TenantQuery, TenantScope};
use crate::control::caller::{Caller, Permission, Role};
use crate::control::{ControlAck, Credential, CredentialMatch, IssuerSpec};
use crate::error::Problem;
use crate::ids::ControlRevision;
use crate::is_default;

operations! {
    "administration";

    /// List the active credentials, without their API keys.
    ListKeys: GET "/v1/keys" query: TenantQuery, -> KeyList, Manage in (query.tenant);

    /// Create a credential.
    ///
    /// The response contains the API key, which is shown only once. With the role `join`, it contains
    /// a join token for new nodes.
    CreateKey: POST "/v1/keys" body: Json KeySpec, -> NewKey,
        Manage in (body), status 201, pending if |key| key.ack.is_pending();

    /// Rotate an API key, replacing it with a new key that has the same permissions.
    RotateKey: POST "/v1/keys/{id}/rotate" (id: String) body: OptionalJson RotateKeySpec, -> NewKey,
        Manage in any, status 201, pending if |key| key.ack.is_pending();

    /// Revoke a credential.
    ///
    /// Once the response reports the change as acknowledged, no node accepts the credential, its
    /// successors or the credentials that were created with it. `changes` lists everything else that
    /// they have changed. Repeat the request with `remove_changes` to remove those items.
    RevokeKey: DELETE "/v1/keys/{id}" (id: String) query: RevokeSpec, -> Revocation,
        Manage in any, pending if |revocation| revocation.ack.is_pending();

    /// Show the caller's identity and permissions, as seen by this node.
    ///
    /// A caller without a credential has the role `public`.
    GetCaller: GET "/v1/whoami" -> WhoAmI, Open in any, served in Recovery;

    /// List the identity providers that users can log in with.
    ///
    /// `nethical auth login` uses this list.
    ListLogins: GET "/v1/login" -> LoginProviderList, Open in any, served in Recovery;

    /// List the trusted token issuers, with the status of their signing keys on this node.
    ListIssuers: GET "/v1/issuers" -> IssuerList, Operate in cluster;

    /// Add or replace a trusted issuer of OpenID Connect tokens.
    ///
    /// Nodes fetch the issuer's signing keys in the background.
    /// The [SSO guide](../how-to/sso.md#map-claims-to-roles)
    /// explains how to map claims to roles.
    PutIssuer: PUT "/v1/issuers/{name}" (name: String) body: Json IssuerSpec, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;

    /// Remove a token issuer.
    ///
    /// Once the response reports the change as acknowledged, no node accepts the issuer's tokens.
    RemoveIssuer: DELETE "/v1/issuers/{name}" (name: String) query: RevokeSpec, -> Revocation,
        Operate in cluster, pending if |revocation| revocation.ack.is_pending();

    /// List the blocked networks.
    ListBlockedAddresses: GET "/v1/blocked-addresses" -> Vec<BlockedNetwork>, Operate in cluster;

    /// Block a network, or update the reason for an existing block.
    ///
    /// The request is refused if the network overlaps `listener.proxies` on the node that receives
    /// it.
    BlockAddresses: PUT "/v1/blocked-addresses" body: Json BlockSpec, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;

    /// Remove a network from the block list.
    ///
    /// Returns `not-found` unless the list contains exactly this network.
    UnblockAddresses: DELETE "/v1/blocked-addresses" query: NetworkQuery, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;
}

/// A request to block a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BlockSpec {
    /// An IP address, or a network in CIDR notation.
    pub network: String,
    /// The reason for the block, shown to other administrators.
    #[serde(default)]
    pub reason: String,
}

/// Query parameters that select a network on the block list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkQuery {
    /// An IP address, or a network in CIDR notation.
    pub network: String,
}

/// An entry of the block list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlockedNetwork {
    /// The network in canonical CIDR notation.
    pub network: String,
    /// The reason given for the block.
    pub reason: String,
    /// Id of the credential that blocked the network.
    pub by: String,
    /// Time at which the network was blocked, in nanoseconds since 1970.
    pub since_ns: u64,
}

/// If the request specifies no tenant, the credential belongs to the caller's tenant.
impl TenantScope for KeySpec {
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem> {
        let requested = Some(self.tenant.clone()).filter(|tenant| !tenant.is_empty());
        self.tenant = caller.resolve_tenant(permission, requested)?.unwrap_or_default();
        Ok(())
    }
}

/// A request to create a credential.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeySpec {
    /// Name of the person or program that will use the credential.
    pub name: String,
    /// The credential's role. The roles `public` and `root` cannot be assigned.
    pub role: Role,
    /// The tenant that the credential is restricted to. Empty for all tenants.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// The agents that the credential may request decisions for. Empty for all agents of its
    /// tenant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 64)]
    pub agents: Vec<String>,
    /// The approver groups that the credential's owner belongs to, as named in `@approvers`
    /// annotations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 16)]
    pub groups: Vec<String>,
    /// Assigns the agents in the `agents` field to this home, which is a named set of partitions.
    /// The assignment is added permanently to the tenant's `agent_homes`, so it also applies when
    /// the agents use other credentials. Setting this field requires the `cluster_admin` role.
    pub home: Option<String>,
    /// Seconds until the credential expires. 0 means that it never expires.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ttl_s: u64,
    /// If set, the credential is a client certificate instead of an API key. The value is the URI
    /// or DNS name that the certificate must contain.
    pub certificate: Option<String>,
    /// For the role `join`, the regions in which nodes may join with the token.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 64)]
    pub regions: Vec<String>,
}

impl KeySpec {
    /// Returns the request for a join token that is valid in `regions` for `ttl_s` seconds.
    pub fn join_token(regions: Vec<String>, ttl_s: u64) -> Self {
        let (tenant, agents, groups, home, certificate) = Default::default();
        Self {
            name: "join-token".to_owned(),
            role: Role::Join,
            tenant,
            agents,
            groups,
            home,
            ttl_s,
            certificate,
            regions,
        }
    }
}

/// A request to rotate an API key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RotateKeySpec {
    /// Seconds for which the old API key remains valid alongside the new key.
    pub overlap_s: u64,
}

/// Options for revoking a credential or removing an issuer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RevokeSpec {
    /// If true, keep the credentials that were created with the revoked credential or issuer. By
    /// default, they are revoked too.
    pub keep_children: bool,
    /// If true, also remove the items in `changes` that are `removable`.
    pub remove_changes: bool,
}

/// Result of revoking a credential or removing an issuer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Revocation {
    /// Whether all partitions have acknowledged the change.
    #[serde(flatten)]
    pub ack: ControlAck,
    /// Other active credentials that were revoked as a result.
    pub revoked: Vec<KeyView>,
    /// Everything else that the revoked credentials have changed.
    pub changes: AuthoredChanges,
    /// Whether the backup contains the revocation. If false, the revocation is enforced, but a
    /// restore could undo it. Absent if no backup is configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backed_up: Option<bool>,
}

/// The changes that were made with revoked credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuthoredChanges {
    /// The items that this request removed, followed by up to 1,000 items that are still in effect. Of
    /// those, the ones that grant access come first.
    pub items: Vec<AuthoredItem>,
    /// Number of further items that are still in effect. They are listed once others are removed.
    pub omitted_items: u64,
    /// The newest 100 changes that left no item or were overwritten, such as a removed limit or an
    /// erasure. They are never undone automatically.
    pub other_changes: Vec<PastChange>,
    /// Number of older changes that `other_changes` omits. The audit trail has them.
    pub omitted_changes: u64,
    /// `other_changes` covers only the control revisions after this one.
    pub horizon: ControlRevision,
}

/// An item of the configuration that a revoked credential has set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuthoredItem {
    /// Name of the item, such as `issuer corp`.
    pub item: String,
    /// The item's main settings. May be empty.
    pub detail: String,
    /// Id of the credential that set the item.
    pub by: String,
    /// The control revision that set the item, or 0 for approvals and approved targets.
    pub revision: ControlRevision,
    /// Whether the item gives access to the cluster or its data, or lets actions skip an approval.
    pub grants_access: bool,
    /// Whether the item was removed, or how it can be.
    pub state: RemovalState,
    /// For the state `manual`, what to do. Otherwise, the side effects of the removal, if any.
    pub advice: String,
}

string_enum! {
    /// Whether an item that a revoked credential has set was removed.
    pub enum RemovalState {
        /// This request removed the item.
        Removed = "removed",
        /// The item is in effect, and `remove_changes` removes it.
        Removable = "removable",
        /// The item is in effect, and must be corrected by hand.
        Manual = "manual",
    }
}

/// A change to the configuration, as described in the audit trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PastChange {
    /// The control revision of the change.
    pub revision: ControlRevision,
    /// Id of the credential that made the change.
    pub by: String,
    /// Description of the change.
    pub what: String,
}

/// A credential, without its API key.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyView {
    /// The credential's id.
    pub id: String,
    /// Name of the person or program that uses the credential.
    pub name: String,
    /// The credential's role.
    pub role: Role,
    /// The tenant that the credential is restricted to. Absent if it applies to all tenants.
    pub tenant: Option<String>,
    /// The agents that the credential may request decisions for. Empty for all agents of its
    /// tenant.
    pub agents: Vec<String>,
    /// The approver groups that the credential's owner belongs to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The regions in which a join token admits nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<String>,
    /// The name that the client certificate must contain. Absent for an API key.
    pub certificate: Option<String>,
    /// Time at which the credential was created, in nanoseconds since 1970.
    pub since_ns: u64,
    /// Time at which the credential expires, in nanoseconds since 1970. Absent if it never expires.
    pub until_ns: Option<u64>,
    /// The credential that was used to create this credential.
    pub by: String,
    /// Id of the API key that this key replaced in a rotation. Revoking that key also revokes this one.
    pub replaces: Option<String>,
}

impl From<Credential> for KeyView {
    fn from(credential: Credential) -> Self {
        let certificate = match credential.matcher {
            CredentialMatch::Key(_) => None,
            CredentialMatch::Certificate(name) => Some(name),
        };
        let replaces = credential.lineage.replaces;
        let Credential { id, name, role, tenant, agents, groups, regions, until_ns, since_ns, by, .. } = credential;
        let tenant = Some(tenant).filter(|tenant| !tenant.is_empty());
        let until_ns = Some(until_ns).filter(|until_ns| *until_ns != 0);
        Self { id, name, role, tenant, agents, groups, regions, certificate, since_ns, until_ns, by, replaces }
    }
}

/// A newly created credential. Its API key is shown only once.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewKey {
    /// The API key. Absent if the credential is a client certificate.
    pub key: Option<String>,
    /// The details of the credential.
    pub credential: KeyView,
    /// Whether all partitions have acknowledged the change.
    pub ack: ControlAck,
    /// Whether the backup contains the rotation. If false, a restore could make the old key valid
    /// again. Absent if no key was replaced or no backup is configured.
    pub backed_up: Option<bool>,
}

/// A list of active credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyList {
    /// The credentials, ordered by tenant and name.
    pub credentials: Vec<KeyView>,
}

/// The caller's identity and permissions, as seen by the responding node.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WhoAmI {
    /// Id of the caller's credential. It appears in the audit records of the caller's
    /// administrative changes.
    pub credential: String,
    /// The name that the caller's operations are attributed to, for example as an approver.
    pub name: String,
    /// The caller's role.
    pub role: Role,
    /// The tenant that the caller is restricted to. Absent if the caller has access to all tenants.
    pub tenant: Option<String>,
    /// The agents that the caller may request decisions for. Empty for all agents of its tenant.
    pub agents: Vec<String>,
    /// The approver groups that the caller belongs to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The permissions that the caller's role grants.
    pub permissions: Vec<Permission>,
    /// Issuer of the caller's OIDC token. Absent if the caller did not present a token.
    pub issuer: Option<String>,
    /// Time at which the token expires, in nanoseconds since 1970. Absent if the caller did not
    /// present a token.
    pub until_ns: Option<u64>,
}

impl From<&Caller> for WhoAmI {
    fn from(caller: &Caller) -> Self {
        let Caller { credential, name, role, tenant, agents, groups, token, .. } = caller.clone();
        let permissions = Permission::ALL.into_iter().filter(|permission| role.has_permission(*permission)).collect();
        let (issuer, until_ns) = token.map(|token| (token.issuer, token.until_ns)).unzip();
        Self { credential, name, role, tenant, agents, groups, permissions, issuer, until_ns }
    }
}

/// The identity providers that users can log in with.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoginProviderList {
    /// The identity providers, ordered by name.
    pub issuers: Vec<LoginProvider>,
}

/// An identity provider that users can log in with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoginProvider {
    /// The provider's short name.
    pub name: String,
    /// The provider's issuer URL.
    pub url: String,
    /// The OAuth client id to use for the login.
    pub client_id: String,
}

/// A token issuer and the status of its signing keys.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IssuerView {
    /// The issuer's configuration.
    #[serde(flatten)]
    pub spec: IssuerSpec,
    /// Number of the issuer's signing keys that the responding node has.
    pub keys: usize,
    /// The reason why the responding node's last attempt to fetch the keys failed. Absent if it
    /// succeeded.
    pub problem: Option<String>,
}

/// A list of trusted token issuers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IssuerList {
    /// The issuers, ordered by name.
    pub issuers: Vec<IssuerView>,
}
