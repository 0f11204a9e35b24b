//! Remembers what repeated actions do, because agents run the same commands again and again.

pub(super) mod memo;

use sha2::{Digest, Sha256};

use nethical_protocol::action::Action;

use super::{Analysis, Environment, Value, commands_in};
use crate::text::lists::contains_any;
use memo::Memo;

/// Longest arguments that are remembered. Longer ones are files and prompts, which seldom repeat,
/// and whose digest can cost more than reading them.
const ARGS_BYTES_MAX: usize = 4_096;

/// Readings of earlier actions, a bounded number of them.
///
/// Keys are digests, and actions with recipients are not kept: nobody's text or address stays here
/// after its erasure.
#[derive(Default)]
pub struct AnalysisCache(Memo<Analysis<'static>>);

impl AnalysisCache {
    /// Returns the same as [`Analysis::within`].
    pub fn read<'a>(&self, action: &'a Action, environment: &Environment) -> Analysis<'a> {
        if action.args_json.len() > ARGS_BYTES_MAX || environment.files.is_some() {
            return Analysis::within(action, environment);
        }
        let args = Value::of(&action.args_json);
        let commands = commands_in(action);
        let has_workspace = contains_any(&action.context_json, &["workspace", "new_directories", "\\"]);
        let key = key(action, commands != Value::Null || has_workspace, environment);
        let known = self.0.get(&key).unwrap_or_else(|| {
            let known = Analysis::without_args(action, &args, &commands, environment);
            if known.recipients.is_empty() {
                self.0.put(&key, known.clone());
            }
            known
        });
        Analysis { args, ..known }
    }
}

/// Digest of everything that a reading depends on. Each part has its length in front.
fn key(action: &Action, needs_context: bool, environment: &Environment) -> [u8; 32] {
    let mut digest = Sha256::new_with_prefix([action.kind as u8]);
    digest.update(environment.knowledge.as_ref().map_or([0; 16], |own| own.digest));
    // Most contexts do not matter, and differ in each call.
    let context = if needs_context { action.context_json.as_str() } else { "" };
    for part in [&*action.name, &action.args_json, &action.resource_type, &action.resource_id, context] {
        digest.update((part.len() as u64).to_le_bytes());
        digest.update(part);
    }
    digest.finalize().into()
}

#[cfg(test)]
mod tests {
    use nethical_protocol::action::ActionKind;

    use super::*;
    use crate::tests::action;

    #[test]
    fn a_repeat_is_read_like_the_first_one() {
        let repeats = AnalysisCache::default();
        for (name, args) in
            [("bash", r#"{"command": "rm -rf /srv"}"#), ("pay", r#"{"to": "a@x.example", "amount": 7}"#)]
        {
            let action = action(ActionKind::ToolCall, name, args);
            for _ in 0..3 {
                assert_eq!(repeats.read(&action, &Environment::default()), Analysis::of(&action), "{name}");
            }
        }
        let mut other = action(ActionKind::ToolCall, "bash", r#"{"command": "rm -rf /srv"}"#);
        other.name = "note".into();
        assert_eq!(repeats.read(&other, &Environment::default()), Analysis::of(&other), "the name counts too");
    }

    #[test]
    fn a_command_in_the_context_is_read_too() {
        let plain = action(ActionKind::ToolCall, "shell", "{}");
        let repeats = AnalysisCache::default();
        assert_eq!(repeats.read(&plain, &Environment::default()).found.severity(), 0);
        for context in [r#"{"app": "shop", "command": "rm -rf /"}"#, r#"{"action.propertys": {"cmd": "rm -rf /"}}"#] {
            let beside = Action { context_json: context.into(), ..plain.clone() };
            assert!(
                repeats.read(&beside, &Environment::default()).found.severity() >= crate::danger::BLOCKED,
                "{context}"
            );
        }
    }
}
