//! Refused calls in the administration API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::{Code, Problem};

operations! {
    "audit";

    /// List calls that listeners refused before anything was decided, the newest first.
    ///
    /// Each node remembers the newest ones until it restarts. They have no content.
    ListRefusals: GET "/v1/refusals" query: RefusalQuery, -> RefusalList, Read in (query.tenant);
}

/// Characters of an agent's name that are kept of a refused call.
const AGENT_CHARS_MAX: usize = 32;

/// Filter for refused calls.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RefusalQuery {
    /// One tenant.
    pub tenant: Option<String>,
    /// At most this many, up to 1,000.
    #[schema(minimum = 1, maximum = 1000, default = 50)]
    pub limit: Option<usize>,
}

/// Refused calls of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RefusalList {
    /// The newest first.
    pub refusals: Vec<RefusalView>,
    /// Nodes that did not answer. What they refused is missing.
    pub missing_nodes: Vec<u64>,
}

/// Calls of one kind that a node refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RefusalView {
    /// The node.
    pub node: u64,
    /// The last call.
    #[serde(flatten)]
    pub call: RefusedCall,
    /// Number of calls that differ in nothing but their request ids.
    pub count: u64,
    /// Time of the first one, nanoseconds since 1970.
    pub first_ns: u64,
    /// Time of the last one, nanoseconds since 1970.
    pub last_ns: u64,
}

/// A call that a listener refused. Has nothing of its content.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct RefusedCall {
    /// Code of the problem.
    pub code: Code,
    /// Method and path, or the listener.
    pub route: String,
    /// Tenant of the caller, or else the one that the call names. Empty for none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// Beginning of the agent's name. Empty if the call names none, or cannot be read.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// Id of the caller's credential. Empty for none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub credential: String,
    /// Address of the client. Empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// Request id that the answer has.
    pub request_id: String,
}

impl RefusedCall {
    /// The trace of a refused call. `None` for problems that say nothing about the caller, such as
    /// a missing record, and for those that are recorded elsewhere.
    pub fn of(problem: &Problem, request_id: &str) -> Option<Self> {
        let leaves_trace = matches!(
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
        );
        let code = problem.code;
        let request_id = request_id.to_owned();
        let (route, tenant, agent, credential, address) = Default::default();
        leaves_trace.then_some(Self { code, route, tenant, agent, credential, address, request_id })
    }

    /// Adds whom the call names.
    pub fn about(self, tenant: &str, agent: &str) -> Self {
        let start = |name: &str, most: usize| name.chars().take(most).collect();
        Self { tenant: start(tenant, crate::limits::NAME_BYTES_MAX), agent: start(agent, AGENT_CHARS_MAX), ..self }
    }

    /// True if another call differs in nothing but its request id.
    pub fn is_like(&self, other: &Self) -> bool {
        let parts =
            |call: &Self| [&call.route, &call.tenant, &call.agent, &call.credential, &call.address].map(Clone::clone);
        self.code == other.code && parts(self) == parts(other)
    }
}
