//! Describes requests for decisions in the OpenAPI document. The parser does not use these types,
//! because it accepts most fields under several names.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::action::ActionKind;
use crate::ids::DecisionId;
use crate::schema::{EvaluationMode, Name, Object};

crate::schemas! {
    /// An action in either form. Fields of both forms may be mixed; what is said twice must be the
    /// same.
    #[serde(untagged)]
    pub enum DecisionRequest { Nested(ActionRequest), Flat(ActionLine) }

    /// Up to 1,000 actions. A wrong one is answered in its place.
    #[serde(untagged)]
    pub enum BatchRequest {
        Wrapped {
            actions: Vec<DecisionRequest>,
            /// Other options are given to each action.
            #[schema(inline)]
            options: Option<BatchOptions>,
        },
        List(Vec<DecisionRequest>),
    }

    pub struct BatchOptions {
        /// Milliseconds that the caller waits: 1 to 30,000.
        #[schema(default = 5000)]
        deadline_ms: Option<u64>,
    }

    /// An action in the form of AuthZEN: subject, action and resource.
    pub struct ActionRequest {
        #[serde(flatten)]
        common: ActionFields,
        subject: ActionSubject,
        action: ActionCall,
        resource: Option<ActionResource>,
    }

    /// The agent that acts.
    struct ActionSubject {
        /// `agent`; any other type is kept in the context.
        r#type: Option<String>,
        id: Name,
        properties: SubjectProperties,
    }

    struct SubjectProperties {
        /// Here or as a field of the request. It may be left out if the caller's key has a tenant.
        tenant: Name,
        session: Option<String>,
        cohort: Option<String>,
        region: Option<String>,
    }

    /// The call that the agent wants to make.
    struct ActionCall {
        name: Name,
        kind: ActionKind,
        /// The arguments, as they are or in `args`.
        properties: Option<Object>,
    }

    /// The target of an action.
    struct ActionResource {
        r#type: Option<String>,
        /// At most 2,048 bytes.
        id: Option<String>,
        /// Kept in the context.
        properties: Option<Value>,
    }

    /// An action as one flat object.
    pub struct ActionLine {
        #[serde(flatten)]
        common: ActionFields,
        /// It may be left out if the caller's key has a tenant.
        tenant: Name,
        agent_id: Name,
        session: Option<String>,
        cohort: Option<String>,
        region: Option<String>,
        /// A label for people: up to 128 letters, digits and `_-.:/|=+`. The order of requests
        /// counts.
        step: Option<Value>,
        kind: ActionKind,
        name: Name,
        args: Option<Arguments>,
        resource_type: Option<String>,
        /// At most 2,048 bytes.
        resource_id: Option<String>,
        /// As in `options`.
        approval: Option<DecisionId>,
        /// As in `options`.
        explain: Option<bool>,
        /// The same as `options.priority: critical`.
        critical: Option<bool>,
        /// The same as `options.receipt: proof`.
        receipt: Option<bool>,
    }

    /// The fields that both forms of an action have.
    struct ActionFields {
        /// A UUIDv7 or ULID, remembered for an hour. An id without a time, such as `call_9f2`,
        /// stands for one action with one content, for a minute, or for an hour with `issued_at`.
        /// If it is absent, the node makes one, and a resend is a new action.
        #[schema(max_length = 64)]
        request_id: Option<String>,
        issued_at: Option<IssuedAt>,
        context: Option<Context>,
        /// Amounts of at most 8 units, beside the implicit `requests: 1`. Money may have up to six
        /// decimal places: `{"usd": 0.5}` counts as 500,000 `usd_micros`. All other units are
        /// whole.
        cost: Option<BTreeMap<String, Cost>>,
        options: Option<Options>,
    }

    /// The time of the request: RFC 3339, or milliseconds since 1970.
    #[serde(untagged)]
    enum IssuedAt { Rfc3339(String), Milliseconds(u64) }

    /// The call's arguments. They are also accepted as protocols of agents send them: as
    /// `arguments`, `input`, `parameters`, `params`, `tool_input`, `tool_args` and the like in any
    /// case, as JSON text, and in `function`, `function_call`, `tool_call`, `tool_use`,
    /// `tool_calls` (of one call) or MCP's `params` together with the name. Several such fields
    /// are merged. A text that is not a JSON object is an argument under the field's own name.
    #[serde(untagged)]
    enum Arguments { Fields(Object), Text(String) }

    /// An amount that is charged at once, or a reservation that is held until the outcome is
    /// reported.
    #[serde(untagged)]
    enum Cost {
        Charged(f64),
        Reserved {
            reserve: u64,
            /// All reservations of an action have the same time.
            #[schema(minimum = 1, maximum = 3600)]
            ttl_s: u64,
        },
    }

    /// Facts that policies read. It may have any further fields.
    struct Context {
        /// The score that the caller's model gives the action. It overrides `features.ml_score`, a
        /// number from 0 to 1.
        #[schema(maximum = 1000)]
        model_score: Option<u16>,
        /// The person whom the action is about. Its record can be erased by this name.
        #[schema(max_length = 256)]
        data_subject: Option<String>,
        features: Option<Object>,
    }

    /// Options of one action.
    struct Options {
        /// With `dry_run`, the answer says what a decision would be now, and nothing is decided,
        /// recorded or charged. Only `/v1/decisions` and its batch accept it.
        mode: Option<EvaluationMode>,
        /// Milliseconds that the caller waits: 1 to 30,000.
        #[schema(default = 5000)]
        deadline_ms: Option<u64>,
        /// True to list risk factors and matching rules.
        explain: Option<bool>,
        /// The approval that the action claims. The action must be the one that was approved.
        approval: Option<DecisionId>,
        /// Critical actions may take what limits keep back.
        priority: Option<Priority>,
        /// With `proof`, the answer has `audit.receipt`. The position is always there.
        receipt: Option<ReceiptOption>,
    }

    #[serde(rename_all = "snake_case")]
    enum Priority { Normal, Critical }

    #[serde(rename_all = "snake_case")]
    enum ReceiptOption { None, Position, Proof }

    /// Content that an agent is shown.
    pub struct Observation {
        #[schema(max_length = 64)]
        request_id: Option<String>,
        tenant: Name,
        agent_id: Name,
        /// The content counts for the actions of the same session.
        session: Option<String>,
        /// `user` for the user's own words, `tool_description` for what a server says about its tools.
        /// Default: `external`.
        from: Option<ContentOrigin>,
        /// The tool, page or mailbox that the content comes from.
        source: Name,
        /// A text, or JSON with texts.
        content: Value,
        /// `injection_score`, 0 to 1, is the opinion of a classifier of your own. `call.args` and
        /// `failed` tell of the call whose result this is.
        context: Option<BTreeMap<String, Value>>,
    }

    #[serde(rename_all = "snake_case")]
    enum ContentOrigin { User, External, ToolDescription }

    /// Exactly one of `used`, `release: true` and `content`.
    pub struct Outcome {
        /// Amounts by unit, as in `cost`. A reserved unit that is left out was used as reserved.
        used: Option<BTreeMap<String, f64>>,
        /// True if nothing was used.
        #[serde(default)]
        release: bool,
        /// The action's result, as in `POST /v1/observations`.
        content: Option<Value>,
    }
}
