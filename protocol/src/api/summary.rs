//! The summary of an action, which approvals, audit entries, reports and notifications share.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::ids::DecisionId;
use crate::is_default;

/// What an action does: its tool, targets and amounts. It is derived from the stored action, so it
/// is absent once the action is erased. Invisible characters are written as in `[U+202E]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ActionSummary {
    /// The summary as one line, such as `transfer 1,200.00 EUR to ****3000`. Personal data in it is
    /// masked for every reader.
    pub text: String,
    /// The specific harm because of which the policy stopped the action, most severe first, such as
    /// `destroys the only copy of data/invoices.csv`. It is masked for the same readers as the action's arguments.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub harms: Vec<String>,
    /// The name of the tool or model.
    pub tool: String,
    /// Up to four targets, recipients first. They are masked for the same readers as the action's
    /// arguments. For an observation, they are the targets of the call that returned the content.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<ActionTarget>,
    /// Number of further targets that are not listed.
    #[serde(skip_serializing_if = "is_default")]
    pub targets_omitted: u64,
    /// Up to three amounts of money, largest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub amounts: Vec<ActionAmount>,
    /// Number of further amounts that are not listed, because they are smaller or masked.
    #[serde(skip_serializing_if = "is_default")]
    pub amounts_omitted: u64,
    /// True if the arguments are too complex to summarize, so that there may be more targets and
    /// amounts than are counted. In a list of approvals, it is also true if a secret was redacted.
    #[serde(skip_serializing_if = "is_default")]
    pub incomplete: bool,
}

string_enum! {
    /// The kind of an action's target.
    pub enum ActionTargetKind {
        /// An address, account or channel that receives a message, money or a permission.
        Recipient = "recipient",
        /// A command line, source code or a query.
        Command = "command",
        /// A URL or a host.
        Url = "url",
        /// The path of a file or directory.
        Path = "path",
        /// An argument, as `name=value`. Arguments are listed only if there is no recipient or command.
        Argument = "argument",
    }
}

/// Something that an action operates on or sends to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActionTarget {
    /// The kind of target.
    pub kind: ActionTargetKind,
    /// The target, in at most 100 characters. A longer target is masked, and shortened with `…`.
    pub value: String,
}

/// An amount of money in an action's arguments.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActionAmount {
    /// A decimal number of whole currency units, such as `1200.00`.
    pub value: String,
    /// The currency's code or symbol. If the arguments name several, they are joined by `/`.
    pub currency: Option<String>,
}

/// The untrusted content that named an action's target, in a possible prompt injection.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaintSource {
    /// Id of the audit entry that recorded the content.
    pub entry: DecisionId,
    /// The summary of that entry: the tool that returned the content and, if the caller reported
    /// it, the URL, path or command. Absent if the entry cannot be read.
    pub summary: Option<ActionSummary>,
}
