//! An action, decoded and checked against its bounds. Both protocols give the same form.
//!
//! Clients write subject, action, resource and context (AuthZEN). Frames carry this flat form. This
//! module decides nothing.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::error::{Code, Problem};
use crate::ids::DecisionId;
use crate::is_default;
use crate::limits;

pub mod money;
pub mod price;

word_enum! {
    /// Kind of the action.
    #[derive(Default)]
    pub enum ActionKind {
        /// The agent calls a tool.
        #[default]
        ToolCall = "tool_call",
        /// The agent sends text to a person or another system.
        Message = "message",
        /// The agent calls a model.
        ModelCall = "model_call",
        /// The agent runs code.
        CodeExecution = "code_execution",
        /// The agent reads or writes data.
        DataAccess = "data_access",
        /// The agent hands work to another agent.
        Delegation = "delegation",
        /// The agent starts, stops or changes itself.
        Lifecycle = "lifecycle",
        /// The agent is shown content: words of its user, or what a tool, a page or a mail says.
        Observation = "observation",
    }
}

/// An amount of one unit, for quotas. Integers only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Cost {
    /// `requests`, `tokens.input`, `usd_micros` …
    pub unit: String,
    /// Units. An action costs at least one of `requests`, also if it says 0.
    pub amount: u64,
    /// 0: charged at once. Otherwise reserved for at most this many seconds, until the client
    /// reports the outcome.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ttl_s: u64,
}

impl Cost {
    /// A cost that is charged at once.
    pub fn charged(unit: impl Into<String>, amount: u64) -> Self {
        Self { unit: unit.into(), amount, ttl_s: 0 }
    }

    /// The same cost in the unit in which it is counted: 5 `usd` are 5,000,000 `usd_micros`.
    ///
    /// # Errors
    /// As [`money::amount`].
    pub fn counted(self) -> Result<Self, Problem> {
        match money::counted(&self.unit) {
            Cow::Borrowed(_) => Ok(self),
            Cow::Owned(unit) => {
                Ok(Self { amount: money::amount(&self.unit, &self.amount.to_string())?, unit, ttl_s: self.ttl_s })
            }
        }
    }
}

/// One action, decoded and bounded. Every text is UTF-8; `args_json` and `context_json` hold one
/// JSON object each.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Action {
    /// The idempotency key.
    pub request_id: String,
    /// False if this node made the id. A resend is then a new action.
    pub client_chosen: bool,
    /// The time inside the id (UUIDv7, ULID) or stated beside it, in milliseconds since 1970. 0 if
    /// there is none.
    pub issued_at_ms: u64,
    /// The tenant, from the credential. A development cluster reads it from the body.
    pub tenant: String,
    /// The agent that acts.
    pub agent: String,
    /// The session; empty for none.
    pub session: String,
    /// The cohort; empty for none.
    pub cohort: String,
    /// The region that the client names; empty for the node's own.
    pub region: String,
    /// Kind of the action.
    pub kind: ActionKind,
    /// Name of the tool, message channel, model …
    pub name: String,
    /// Type of the resource; empty for none.
    pub resource_type: String,
    /// Id of the resource; empty for none.
    pub resource_id: String,
    /// The arguments: one JSON object.
    pub args_json: String,
    /// The context: one JSON object.
    pub context_json: String,
    /// Costs beside the implicit `requests: 1`.
    pub cost: Vec<Cost>,
    /// True if the answer must list risk factors and matching rules.
    pub explain: bool,
    /// Decision id of the approval that the action claims; empty for none. The approval itself does
    /// not cover this field.
    pub approval: String,
    /// True if the action may use the part of a limit that is reserved for critical actions.
    pub is_critical: bool,
    /// True if the answer must prove that the decision is in the log. Does not influence the
    /// decision.
    pub wants_receipt: bool,
}

/// Name of the one text among the names that may be anything, such as a command.
const RESOURCE_ID: &str = "resource id";

impl Action {
    /// Bytes of all texts of the action, for bounds and batching.
    pub fn text_bytes(&self) -> usize {
        [
            &self.request_id,
            &self.tenant,
            &self.agent,
            &self.session,
            &self.cohort,
            &self.region,
            &self.name,
            &self.resource_type,
            &self.resource_id,
            &self.args_json,
            &self.context_json,
            &self.approval,
        ]
        .iter()
        .map(|text| text.len())
        .sum::<usize>()
            + self.cost.iter().map(|cost| cost.unit.len() + 8).sum::<usize>()
    }

    /// Checks every bound of [`limits`]. Each protocol calls this before anything else sees the
    /// action.
    pub fn check_bounds(&self) -> Result<(), Problem> {
        let named: [(&str, &str, usize, bool); 9] = [
            ("request_id", &self.request_id, limits::REQUEST_ID_BYTES_MAX, true),
            ("tenant", &self.tenant, limits::NAME_BYTES_MAX, true),
            ("agent_id", &self.agent, limits::NAME_BYTES_MAX, true),
            ("session", &self.session, limits::NAME_BYTES_MAX, false),
            ("cohort", &self.cohort, limits::NAME_BYTES_MAX, false),
            ("region", &self.region, limits::NAME_BYTES_MAX, false),
            ("action name", &self.name, limits::NAME_BYTES_MAX, true),
            ("resource type", &self.resource_type, limits::NAME_BYTES_MAX, false),
            (RESOURCE_ID, &self.resource_id, limits::RESOURCE_BYTES_MAX, false),
        ];
        for (what, text, bytes_max, required) in named {
            if required && text.is_empty() {
                return Err(Problem::new(Code::MalformedRequest, format!("{what} is empty")));
            }
            if text.len() > bytes_max {
                let detail = format!("{what} has {} bytes; at most {bytes_max} are accepted", text.len());
                return Err(Problem::new(Code::TooLarge, detail));
            }
            if what != RESOURCE_ID && text.contains(char::is_control) {
                let detail = format!("{what} has a control character, which no name needs");
                return Err(Problem::new(Code::MalformedRequest, detail));
            }
        }
        if self.cost.len() > limits::COSTS_PER_ACTION_MAX {
            let detail =
                format!("{} cost units; at most {} are accepted", self.cost.len(), limits::COSTS_PER_ACTION_MAX);
            return Err(Problem::new(Code::TooLarge, detail));
        }
        if self.cost.iter().any(|cost| cost.unit.is_empty() || cost.unit.len() > limits::NAME_BYTES_MAX) {
            return Err(Problem::new(Code::MalformedRequest, "a cost unit is empty or too long"));
        }
        self.check_reserved()?;
        if !self.approval.is_empty() {
            let named = self.approval.parse::<DecisionId>();
            named.map_err(|error| Problem::new(Code::MalformedRequest, format!("approval: {error}")))?;
        }
        let bytes = self.text_bytes();
        if bytes > limits::ACTION_BYTES_MAX {
            let detail = format!("the action has {bytes} bytes; at most {} are accepted", limits::ACTION_BYTES_MAX);
            return Err(Problem::new(Code::TooLarge, detail));
        }
        Ok(())
    }

    /// Refuses reserved costs with different times: an action makes one reservation, which ends as
    /// a whole.
    fn check_reserved(&self) -> Result<(), Problem> {
        let mut times = self.cost.iter().map(|cost| cost.ttl_s).filter(|ttl_s| *ttl_s > 0);
        let Some(ttl_s) = times.next() else { return Ok(()) };
        if times.any(|other| other != ttl_s) {
            return Err(Problem::new(
                Code::MalformedRequest,
                "all reserved costs of an action must have the same ttl_s",
            ));
        }
        if ttl_s > limits::RESERVATION_TTL_S_MAX {
            let detail = format!("ttl_s is {ttl_s}; at most {} are accepted", limits::RESERVATION_TTL_S_MAX);
            return Err(Problem::new(Code::TooLarge, detail));
        }
        Ok(())
    }
}
