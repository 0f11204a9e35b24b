//! Taint tracking. This module computes keyed hashes, called *marks*, of the words in content that
//! an agent reads, and compares the targets of the agent's actions with those marks.
//!
//! [`nethical_ledger::taint`] explains the method and stores the marks of each session.

mod content;
#[cfg(test)]
mod fuzz;
mod marks;
#[cfg(test)]
mod sessions;
mod source;
mod targets;
mod view;

pub use marks::Marker;
pub use source::{BY_HOOK, SELF_REPORTED, Source, classifier_score};
pub use view::{SessionView, SourceNames};
