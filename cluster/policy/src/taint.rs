//! Taint tracking: makes marks of the content that an agent is shown, and compares the targets of
//! its actions with them.
//!
//! [`nethical_ledger::taint`] explains the method, and stores the marks of each session.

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
