//! Caches analysis results, because agents often repeat the same tool calls.

use nethical_protocol::sha256::Sha256;

use nethical_protocol::action::Action;

use super::{Analysis, Environment, Value, commands_in};
use crate::git_status::GIT_STATUS;
use crate::memo::Memo;
use crate::text::lists::contains_any;

/// Maximum size of the arguments and the relevant context of a cached action, in bytes. Larger
/// inputs are usually files or prompts, which rarely repeat and can cost more to hash than to analyse.
const INPUT_BYTES_MAX: usize = 4_096;

/// A fixed-size cache of analysis results.
///
/// The cache must not retain a person's text or address after their data has been erased from the
/// audit trail, and it must not retain secrets. Its keys are therefore digests, and a result is never
/// cached if it has recipients, command lines, a request body or findings. Any argument of a command
/// can be a password, and a finding can quote the action or its Git status.
#[derive(Default)]
pub struct AnalysisCache(Memo<Analysis<'static>>);

impl AnalysisCache {
    /// Returns the same result as [`Analysis::within`], from the cache if possible.
    pub fn read<'a>(&self, action: &'a Action, environment: &Environment) -> Analysis<'a> {
        if action.args_json.len() > INPUT_BYTES_MAX || environment.files.is_some() {
            return Analysis::within(action, environment);
        }
        let args = Value::of(&action.args_json);
        let commands = commands_in(action);
        let has_workspace = contains_any(&action.context_json, &["workspace", "new_directories", GIT_STATUS, "\\"]);
        // Omit the context unless it affects the analysis, because it usually differs between calls.
        let context = if commands != Value::Null || has_workspace { action.context_json.as_str() } else { "" };
        if action.args_json.len() + context.len() > INPUT_BYTES_MAX {
            return Analysis::within(action, environment);
        }

        let key = key(action, context, environment);
        let known = self.0.get(&key).unwrap_or_else(|| {
            let known = Analysis::without_args(action, &args, &commands, environment);
            let found = &known.found;
            let quotes_action =
                !found.reach.commands.is_empty() || !found.request_bodies.is_empty() || !found.findings.is_empty();
            if known.recipients.is_empty() && !quotes_action {
                self.0.put(&key, known.clone());
            }
            known
        });
        Analysis { args, ..known }
    }
}

/// Returns a digest of all inputs that the analysis depends on. Each string is prefixed with its
/// length to keep the encoding unambiguous.
fn key(action: &Action, context: &str, environment: &Environment) -> [u8; 32] {
    let mut digest = Sha256::new_with_prefix([action.kind as u8]);
    digest.update(environment.knowledge.as_ref().map_or([0; 16], |own| own.digest));
    digest.update(environment.declared.map_or(u32::MAX, |effects| u32::from(effects.bits())).to_le_bytes());
    for part in [&*action.name, &action.args_json, &action.resource_type, &action.resource_id, context] {
        digest.update((part.len() as u64).to_le_bytes());
        digest.update(part);
    }
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use nethical_protocol::action::ActionKind;

    use super::*;
    use crate::tests::action;

    #[test]
    fn a_cached_analysis_equals_an_uncached_one() {
        let repeats = AnalysisCache::default();
        for (name, args) in [("read_file", r#"{"path": "a.txt"}"#), ("pay", r#"{"to": "a@x.example", "amount": 7}"#)] {
            let action = action(ActionKind::ToolCall, name, args);
            for _ in 0..3 {
                assert_eq!(repeats.read(&action, &Environment::default()), Analysis::of(&action), "{name}");
            }
        }
        let mut other = action(ActionKind::ToolCall, "read_file", r#"{"path": "a.txt"}"#);
        other.name = "note".into();
        assert_eq!(repeats.read(&other, &Environment::default()), Analysis::of(&other), "the name counts too");
    }

    #[test]
    fn a_command_in_the_context_is_analysed_too() {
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

    #[test]
    fn commands_findings_and_large_contexts_are_not_cached() {
        let is_cached = |action: &Action| {
            let repeats = AnalysisCache::default();
            repeats.read(action, &Environment::default());
            format!("{:?}", repeats.0).contains("Analysis")
        };
        let read = action(ActionKind::ToolCall, "read_file", r#"{"path": "/srv/shop/a.txt"}"#);
        assert!(is_cached(&read));

        let status = format!(r#"{{"git_status": {{"changed": ["{}"]}}}}"#, "a".repeat(5_000));
        assert!(!is_cached(&Action { context_json: status, ..read }));
        assert!(!is_cached(&action(ActionKind::ToolCall, "bash", r#"{"command": "mysql -pq7Lw2x shop"}"#)));
        assert!(!is_cached(&action(ActionKind::ToolCall, "run_sql", r#"{"sql": "DROP TABLE customers"}"#)));
    }
}
