//! The statement of which fields identify a call.
//!
//! An approval must match a repeated call, although some fields change with every attempt. Only the
//! adapter that builds an action knows which of its fields determine what happens.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The field of an action's context that contains a [`CallIdentity`].
pub const CALL_IDENTITY: &str = "call_identity";

/// The top-level fields that must be equal for an approval to match. The statement itself must be
/// equal too, and so must every value that an escalating rule reads. Policies and detectors see all
/// fields regardless.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CallIdentity {
    /// The names of the identifying arguments. If absent, all arguments identify the call.
    pub args: Option<BTreeSet<String>>,
    /// The names of the identifying context fields. If absent, all fields identify the call except
    /// the well-known labels of an attempt, such as `trace_id` and `timestamp`.
    pub context: Option<BTreeSet<String>>,
    /// The names of the identifying fields in `context.facts`. If absent, all facts identify the call
    /// except those that evidently describe a state, such as `days_since_purchase`.
    pub facts: Option<BTreeSet<String>>,
}
