//! Describes AuthZEN's bodies in the OpenAPI document, as far as this implementation reads and
//! writes them. Every object of a request may have further fields.

use serde_json::Value;

use nethical_protocol::schema::{EvaluationMode, Name, Object};

nethical_protocol::schemas! {
    /// An evaluation of the
    /// [AuthZEN Authorization API](https://openid.net/specs/authorization-api-1_0.html).
    pub struct AuthZenEvaluation {
        subject: AuthZenEntity,
        action: AuthZenAction,
        resource: AuthZenEntity,
        /// `time` and fields of AuthZEN's profiles are not part of what a person approves.
        /// `approval.id` presents an approval.
        context: Option<Object>,
        options: Option<AuthZenOptions>,
    }

    /// A subject or a resource.
    struct AuthZenEntity {
        r#type: Name,
        /// A search leaves it out of what it looks for. A resource's id has at most 2,048 bytes.
        id: String,
        /// Policies read them.
        properties: Option<Object>,
    }

    struct AuthZenAction {
        name: Name,
        /// The arguments.
        properties: Option<Object>,
    }

    /// The options of `/v1/decisions` are accepted too.
    struct AuthZenOptions {
        /// `dry_run` only asks: nothing is charged, recorded or opened, and the answer is not
        /// permission to act.
        mode: Option<EvaluationMode>,
        evaluations_semantic: Option<AuthZenSemantic>,
    }

    /// Says after which evaluation to stop. Default: `execute_all`.
    #[serde(rename_all = "snake_case")]
    enum AuthZenSemantic { ExecuteAll, DenyOnFirstDeny, PermitOnFirstPermit }

    /// Several evaluations. Without a list, the request is itself the evaluation.
    pub struct AuthZenEvaluations {
        subject: Option<AuthZenEntity>,
        action: Option<AuthZenAction>,
        resource: Option<AuthZenEntity>,
        context: Option<Object>,
        options: Option<AuthZenOptions>,
        /// Each has what differs from the request. A wrong one is answered in its place.
        #[schema(max_items = 1000)]
        evaluations: Option<Vec<Object>>,
    }

    pub struct AuthZenDecision {
        decision: bool,
        /// The [decision](#decision), with `tenant`, `evaluation_id`, `evaluated_at`, `reason` (the
        /// code of the first one, or `approval_required`), `reason_user`, `reason_admin`, and with
        /// `obligations` and `error` in the form of AuthZEN's profiles.
        context: Object,
    }

    #[serde(untagged)]
    pub enum AuthZenDecisions { Many { evaluations: Vec<AuthZenDecision> }, One(AuthZenDecision) }

    pub struct AuthZenSearch {
        subject: AuthZenEntity,
        /// Required, except in a search for actions.
        action: Option<AuthZenAction>,
        resource: AuthZenEntity,
        context: Option<Object>,
        page: Option<AuthZenPage>,
        /// Ids or names to ask about, or objects with one and with `properties`. Default: the names
        /// that clients have used.
        #[schema(max_items = 1000)]
        candidates: Option<Vec<Value>>,
    }

    struct AuthZenPage {
        /// `next_token` of the previous page.
        token: Option<String>,
        limit: Option<u64>,
    }

    pub struct AuthZenResults {
        /// Has `count`, `total` and `next_token`, which is empty on the last page.
        page: Object,
        /// Each has `type` and `id`, or `name`, and may have `obligations`.
        results: Vec<Object>,
    }
}
