//! Administration API for listing requests that were refused before a decision was made.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::{Code, Problem};

operations! {
    "audit";

    /// List requests that were refused before a decision was made, newest first.
    ///
    /// Each node keeps its most recent refusals in memory until it restarts. The content of the
    /// requests is not recorded.
    ListRefusals: GET "/v1/refusals" query: RefusalQuery, -> RefusalList, Read in (query.tenant), served in Outage;
}

/// Maximum number of characters of the agent's name that are recorded for a refused request.
const AGENT_CHARS_MAX: usize = 32;

/// Query parameters for listing refused requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RefusalQuery {
    /// Return only refused requests of this tenant.
    pub tenant: Option<String>,
    /// Maximum number of refusals to return, up to 1,000.
    #[schema(minimum = 1, maximum = 1000, default = 50)]
    pub limit: Option<usize>,
}

/// The refused requests of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RefusalList {
    /// The refusals, newest first.
    pub refusals: Vec<RefusalView>,
    /// Nodes that did not respond. Their refusals are missing from the list.
    pub missing_nodes: Vec<u64>,
}

/// A group of similar requests that a node refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RefusalView {
    /// The node that refused the requests.
    pub node: u64,
    /// The most recent request in the group.
    #[serde(flatten)]
    pub call: RefusedCall,
    /// Number of requests in the group. They differ only in their request ids.
    pub count: u64,
    /// Time of the first request, in nanoseconds since 1970.
    pub first_ns: u64,
    /// Time of the most recent request, in nanoseconds since 1970.
    pub last_ns: u64,
}

/// Metadata about a request that a node refused. The request's content is not included.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RefusedCall {
    /// The error code that was returned.
    pub code: Code,
    /// The request's HTTP method and path. For a request that did not use HTTP, this is the name of
    /// the listener.
    pub route: String,
    /// The caller's tenant. If the caller has no tenant, this is the tenant named in the request.
    /// Empty if the request names none either.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// The first characters of the agent's name. Empty if the request names no agent or could not
    /// be parsed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// Id of the caller's credential. Empty if the caller has no credential.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub credential: String,
    /// The client's network address. Empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// The request id that was returned in the response.
    pub request_id: String,
}

impl RefusedCall {
    /// Creates the record of a request that failed with `problem`. Returns `None` for errors that
    /// say nothing about the caller's behaviour, such as `not-found`, and for errors that are
    /// recorded elsewhere.
    pub fn from_problem(problem: &Problem, request_id: &str) -> Option<Self> {
        let is_recorded = matches!(
            problem.code,
            Code::MalformedRequest
                | Code::UnknownKind
                | Code::TooLarge
                | Code::UnsupportedMediaType
                | Code::UnknownTenant
                | Code::RequestConflict
                | Code::MalformedFrame
                | Code::UnknownVersion
                | Code::Unauthenticated
                | Code::Forbidden
                | Code::CostRequiresGateway
        );
        let code = problem.code;
        let request_id = request_id.to_owned();
        let (route, tenant, agent, credential, address) = Default::default();
        is_recorded.then_some(Self { code, route, tenant, agent, credential, address, request_id })
    }

    /// Sets the tenant and agent named in the request, truncating long names.
    pub fn with_tenant_and_agent(self, tenant: &str, agent: &str) -> Self {
        let truncate = |name: &str, chars_max: usize| name.chars().take(chars_max).collect();
        Self {
            tenant: truncate(tenant, crate::limits::NAME_BYTES_MAX),
            agent: truncate(agent, AGENT_CHARS_MAX),
            ..self
        }
    }

    /// Returns `true` if the two requests differ only in their request ids.
    pub fn is_similar_to(&self, other: &Self) -> bool {
        let parts =
            |call: &Self| [&call.route, &call.tenant, &call.agent, &call.credential, &call.address].map(Clone::clone);
        self.code == other.code && parts(self) == parts(other)
    }
}
