//! OpenAPI schemas of the AuthZEN request and response bodies. They cover the fields that this
//! implementation reads and writes. Any object in a request may contain additional fields.

use serde_json::Value;

use nethical_protocol::schema::{EvaluationMode, Name, Object};

nethical_protocol::schemas! {
    /// An evaluation request of the [AuthZEN Authorization
    /// API](https://openid.net/specs/authorization-api-1_0.html).
    pub struct AuthZenEvaluation {
        subject: AuthZenEntity,
        action: AuthZenAction,
        resource: AuthZenEntity,
        /// The context of the action. When an approved action is retried, `time` and the fields
        /// that AuthZEN's extensions (profiles) define may have different values.
        context: Option<Object>,
        options: Option<AuthZenOptions>,
    }

    /// A subject or a resource.
    struct AuthZenEntity {
        r#type: Name,
        /// The id of the subject or resource. In a search, omit it from the entity that you are
        /// searching for. A resource id may be at most 2,048 bytes long.
        id: String,
        /// Attributes that policies can read.
        properties: Option<Object>,
    }

    struct AuthZenAction {
        name: Name,
        /// The arguments of the action.
        properties: Option<Object>,
    }

    /// Options for an evaluation. The options of `/v1/decisions` are also accepted.
    struct AuthZenOptions {
        /// With `dry_run`, the evaluation charges no limits, writes no audit record and creates no
        /// approval. The result of a dry run is not permission to act.
        mode: Option<EvaluationMode>,
        evaluations_semantic: Option<AuthZenSemantic>,
    }

    /// Whether a batch runs all evaluations, stops at the first denial or stops at the first
    /// permit. Default: `execute_all`.
    #[serde(rename_all = "snake_case")]
    enum AuthZenSemantic { ExecuteAll, DenyOnFirstDeny, PermitOnFirstPermit }

    /// A batch of evaluations. If `evaluations` is absent or empty, the request is treated as a
    /// single evaluation.
    pub struct AuthZenEvaluations {
        subject: Option<AuthZenEntity>,
        action: Option<AuthZenAction>,
        resource: Option<AuthZenEntity>,
        context: Option<Object>,
        options: Option<AuthZenOptions>,
        /// The evaluations. Each item only needs the fields that differ from the top-level fields.
        /// An invalid item gets an error at its position in the response.
        #[schema(max_items = 1000)]
        evaluations: Option<Vec<Object>>,
    }

    pub struct AuthZenDecision {
        decision: bool,
        /// The [decision](#decision), extended with `tenant`, `evaluation_id`, `evaluated_at`,
        /// `reason`, `reason_user` and `reason_admin`. `reason` is the code of the decision's first
        /// reason, or `approval_required`. The fields `obligations` and `error` use the formats
        /// that AuthZEN's extensions (profiles) define.
        context: Object,
    }

    #[serde(untagged)]
    pub enum AuthZenDecisions { Many { evaluations: Vec<AuthZenDecision> }, One(AuthZenDecision) }

    pub struct AuthZenSearch {
        subject: AuthZenEntity,
        /// The action. It is required unless you are searching for actions.
        action: Option<AuthZenAction>,
        resource: AuthZenEntity,
        context: Option<Object>,
        page: Option<AuthZenPage>,
        /// The candidates to evaluate. Each is an id or name, or an object with an id or name and
        /// `properties`. The default is the entities that clients have used in earlier evaluations.
        #[schema(max_items = 1000)]
        candidates: Option<Vec<Value>>,
    }

    struct AuthZenPage {
        /// The `next_token` from the previous page.
        token: Option<String>,
        limit: Option<u64>,
    }

    pub struct AuthZenResults {
        /// Pagination data: `count`, `total` and `next_token`. `next_token` is empty on the last
        /// page.
        page: Object,
        /// The allowed entities. A subject or resource has `type` and `id`, and an action has
        /// `name`. A result may also contain `obligations`.
        results: Vec<Object>,
    }
}
