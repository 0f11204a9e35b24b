//! Taint tracking, which detects when the target of an action, such as an email recipient, came
//! from untrusted content.
//!
//! This module computes keyed hashes, called *marks*, of the words in content that an agent reads.
//! It then compares the targets of the agent's actions with those marks.
//!
//! [`nethical_ledger::taint`] explains the method and stores the marks of each session.

mod addresses;
mod content;
mod conversation;
mod evicted;
#[cfg(test)]
mod fuzz;
mod marks;
mod packages;
mod placeholders;
mod records;
mod requests;
#[cfg(test)]
mod sessions;
mod source;
mod targets;
mod view;

pub use crate::reporter::REPORTED_BY_HOOK;
pub(crate) use addresses::for_each_text;
pub(crate) use conversation::exempt_trusted_messages;
pub use marks::Marker;
pub(crate) use placeholders::call_arguments;
pub(crate) use source::is_successful_result;
pub use source::{Source, classifier_score};
pub use view::{SessionView, SourceNames};
pub(crate) use view::{check_addresses, result_owners};
