//! Checks that the bodies of erased audit records are unreadable and that all other bodies are
//! readable. Erasing an agent covers every decision that a client received before the erasure. The
//! bodies of those decisions must be unreadable once the cluster has recovered.

use nethical_protocol::api::BodyState;

use super::CheckInput;

/// Finds bodies that are readable despite an erasure, bodies that are unexpectedly missing, and
/// erasures that did not complete.
pub fn check(input: &CheckInput<'_>) -> Vec<String> {
    let erased = input.history.all_erased();
    let messages = input.entries.iter().filter_map(|entry| {
        let is_erased = erased.contains(&entry.id);
        match entry.body_state {
            // Expired bodies are also unreadable. The `retention` check verifies them.
            Some(BodyState::Erased | BodyState::Expired) => None,
            _ if is_erased => Some(format!("the body of {} is readable although its agent was erased", entry.id)),
            Some(state) => Some(format!("the body of {} is unexpectedly in state {}", entry.id, state.as_str())),
            None => None,
        }
    });
    messages.chain(input.unfinished_erasures.iter().cloned()).collect()
}
