//! Credentials, issuers and blocked addresses in the administration API.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{TenantQuery, TenantScope};
use crate::control::caller::{Caller, Permission, Role};
use crate::control::{ControlAck, Credential, CredentialMatch, IssuerSpec};
use crate::error::Problem;
use crate::is_default;

operations! {
    "administration";

    /// List the credentials in force, without their keys.
    ListKeys: GET "/v1/keys" query: TenantQuery, -> KeyList, Manage in (query.tenant);

    /// Create a credential.
    ///
    /// The answer has its key, which nobody can see again.
    CreateKey: POST "/v1/keys" body: Json KeySpec, -> NewKey,
        Manage in (body), status 201, pending if |key| key.ack.is_pending();

    /// Create a key in place of another one, with the same rights.
    RotateKey: POST "/v1/keys/{id}/rotate" (id: String) body: OptionalJson RotateKeySpec, -> NewKey,
        Manage in any, status 201, pending if |key| key.ack.is_pending();

    /// Revoke a credential.
    ///
    /// After an acknowledged answer no node admits it.
    RevokeKey: DELETE "/v1/keys/{id}" (id: String) query: RevokeSpec, -> Revocation,
        Manage in any, pending if |revocation| revocation.ack.is_pending();

    /// Show who the caller is for this node, and what it may do.
    ///
    /// Without a credential, the role is `public`.
    GetCaller: GET "/v1/whoami" -> WhoAmI, Open in any;

    /// List the issuers at which people can log in.
    ///
    /// `nethical auth login` asks for them.
    ListLogins: GET "/v1/login" -> LoginProviderList, Open in any;

    /// List the issuers whose tokens count, with the state of their keys on this node.
    ListIssuers: GET "/v1/issuers" -> IssuerList, Operate in cluster;

    /// Declare an issuer of OpenID Connect tokens, or replace its declaration.
    ///
    /// Nodes fetch its keys beside their other work.
    /// [Callers and their keys](../how-to/authentication.md#tokens-of-your-identity-provider) explains the
    /// grants.
    PutIssuer: PUT "/v1/issuers/{name}" (name: String) body: Json IssuerSpec, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;

    /// Remove an issuer.
    ///
    /// After an acknowledged answer no node admits its tokens.
    RemoveIssuer: DELETE "/v1/issuers/{name}" (name: String) query: RevokeSpec, -> Revocation,
        Operate in cluster, pending if |revocation| revocation.ack.is_pending();

    /// List the blocked networks.
    ListBlockedAddresses: GET "/v1/blocked-addresses" -> Vec<BlockedNetwork>, Operate in cluster;

    /// Block a network, or replace the reason for its block.
    ///
    /// A network that overlaps `listener.proxies` of the asked node is refused.
    BlockAddresses: PUT "/v1/blocked-addresses" body: Json BlockSpec, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;

    /// Remove a network from the block list.
    ///
    /// The answer is `not-found` unless exactly this network is listed.
    UnblockAddresses: DELETE "/v1/blocked-addresses" query: NetworkQuery, -> ControlAck,
        Operate in cluster, pending if ControlAck::is_pending;
}

/// Asks to block a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BlockSpec {
    /// An address, or a network in CIDR notation.
    pub network: String,
    /// Reason, for other administrators.
    #[serde(default)]
    pub reason: String,
}

/// Selects a network of the block list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkQuery {
    /// An address, or a network in CIDR notation.
    pub network: String,
}

/// An entry of the block list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlockedNetwork {
    /// The network in canonical CIDR notation.
    pub network: String,
    /// Reason, as given.
    pub reason: String,
    /// Id of the credential that blocked it.
    pub by: String,
    /// Time of the block, nanoseconds since 1970.
    pub since_ns: u64,
}

/// A key without a tenant belongs to the caller's own.
impl TenantScope for KeySpec {
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem> {
        let named = Some(self.tenant.clone()).filter(|tenant| !tenant.is_empty());
        self.tenant = caller.narrowed(permission, named)?.unwrap_or_default();
        Ok(())
    }
}

/// Asks for a new credential.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeySpec {
    /// Name of the person or program that will use it.
    pub name: String,
    /// Its role. No credential has the role `public` or `root`.
    pub role: Role,
    /// Its tenant; empty for all tenants.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// Agents for which it may ask; empty for all of its tenant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 64)]
    pub agents: Vec<String>,
    /// Groups of approvers, as `@approvers` names them, to which the holder belongs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 16)]
    pub groups: Vec<String>,
    /// Home of these agents, whichever credential asks for them. It is added to the tenant's
    /// `agent_homes` for ever, which only a `cluster_admin` may do.
    pub home: Option<String>,
    /// Seconds until it ends; 0 for never.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ttl_s: u64,
    /// URI or DNS name of a client certificate that takes the place of a key.
    pub certificate: Option<String>,
}

/// Replaces a key by a new one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RotateKeySpec {
    /// Seconds for which the old key stays valid beside the new one.
    pub overlap_s: u64,
}

/// Options for revoking a credential or removing an issuer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RevokeSpec {
    /// True to keep the credentials that it created. By default they are revoked with it.
    pub keep_children: bool,
}

/// Result of revoking a credential or removing an issuer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Revocation {
    /// The change.
    #[serde(flatten)]
    pub ack: ControlAck,
    /// Other credentials that were in force and were revoked with it.
    pub revoked: Vec<KeyView>,
}

/// A credential, without its key.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyView {
    /// Its id.
    pub id: String,
    /// Name of the person or program.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// Its tenant; absent for all tenants.
    pub tenant: Option<String>,
    /// Agents for which it may ask; empty for all of its tenant.
    pub agents: Vec<String>,
    /// Groups of approvers to which the holder belongs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Name in the client certificate that it stands for; absent for a key.
    pub certificate: Option<String>,
    /// Time at which it was created, nanoseconds since 1970.
    pub since_ns: u64,
    /// Time at which it ends, nanoseconds since 1970; absent for never.
    pub until_ns: Option<u64>,
    /// Credential that created it.
    pub by: String,
}

impl From<Credential> for KeyView {
    fn from(of: Credential) -> Self {
        let certificate = match of.mark {
            CredentialMatch::Key(_) => None,
            CredentialMatch::Certificate(name) => Some(name),
        };
        let Credential { id, name, role, tenant, agents, groups, until_ns, since_ns, by, .. } = of;
        let tenant = Some(tenant).filter(|tenant| !tenant.is_empty());
        let until_ns = Some(until_ns).filter(|until_ns| *until_ns != 0);
        Self { id, name, role, tenant, agents, groups, certificate, since_ns, until_ns, by }
    }
}

/// A new credential. Nobody can see its key again.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewKey {
    /// The key; absent for a certificate.
    pub key: Option<String>,
    /// The credential.
    pub credential: KeyView,
    /// The change.
    pub ack: ControlAck,
}

/// Credentials in force.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyList {
    /// By tenant and name.
    pub credentials: Vec<KeyView>,
}

/// A caller as the node sees it, and everything that it may do.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WhoAmI {
    /// Id of the credential. Records of administrative changes have it.
    pub credential: String,
    /// Name under which the caller's word counts.
    pub name: String,
    /// Role.
    pub role: Role,
    /// Tenant; absent for all tenants.
    pub tenant: Option<String>,
    /// Agents for which the caller may ask; empty for all of its tenant.
    pub agents: Vec<String>,
    /// Groups of approvers to which the holder belongs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Sorts of requests that the role may make.
    pub permissions: Vec<Permission>,
    /// Issuer of the caller's token; absent without a token.
    pub issuer: Option<String>,
    /// Time at which the token ends, nanoseconds since 1970; absent without a token.
    pub until_ns: Option<u64>,
}

impl From<&Caller> for WhoAmI {
    fn from(caller: &Caller) -> Self {
        let Caller { credential, name, role, tenant, agents, groups, token, .. } = caller.clone();
        let permissions = Permission::ALL.into_iter().filter(|permission| role.may(*permission)).collect();
        let (issuer, until_ns) = token.map(|token| (token.issuer, token.until_ns)).unzip();
        Self { credential, name, role, tenant, agents, groups, permissions, issuer, until_ns }
    }
}

/// Issuers at which people can log in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoginProviderList {
    /// By name.
    pub issuers: Vec<LoginProvider>,
}

/// An issuer at which people can log in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoginProvider {
    /// Its short name.
    pub name: String,
    /// Its address.
    pub url: String,
    /// Client for the login.
    pub client_id: String,
}

/// An issuer of tokens, and the state of its keys.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IssuerView {
    /// The declaration.
    #[serde(flatten)]
    pub spec: IssuerSpec,
    /// Number of its keys that the answering node knows.
    pub keys: usize,
    /// Reason why the answering node could not fetch them last time; absent if it could.
    pub problem: Option<String>,
}

/// Issuers in force.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IssuerList {
    /// By name.
    pub issuers: Vec<IssuerView>,
}
