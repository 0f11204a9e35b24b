//! Says how far the content of an observation is trusted. Its source decides, never its wording.

use nethical_analysis::detect::Detectors;
use nethical_analysis::environment::{FileState, SessionWork};
use nethical_analysis::fuel::Fuel;
use nethical_analysis::knowledge::Knowledge;
use nethical_analysis::knowledge::entries::Trust;
use nethical_analysis::text::lists::contains_any;
use nethical_analysis::{self as analysis, Analysis, Danger, Effects, Environment, Footprint, Value};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::error::{Code, Problem};

/// Field of the context with which a listener marks what an agent has reported itself.
pub const SELF_REPORTED: &str = "claimed.roles";
/// Field of the context that marks the report of a hook, which the agent's shell could forge.
pub const BY_HOOK: &str = "claimed.hook";
/// Bytes that one edit may insert in total. The file of a larger edit counts as unread.
const INSERTED_BYTES_MAX: usize = 256 * 1024;

/// The origin of what an agent is shown.
#[derive(Debug)]
pub struct Source {
    /// How far it may direct the agent.
    pub trust: Trust,
    /// Score of an outside classifier for prompt injection, 0 to 1000; 0 without one.
    pub score: u16,
    /// True if an enforcement point that the agent cannot imitate has reported it.
    pub(super) is_vouched: bool,
    /// True if the agent has reported it itself. A hook reports each text before the agent sees it,
    /// so a prompt that is forged because of that text comes too late to count.
    pub(super) is_self_reported: bool,
    /// Arguments of the call whose result it is, as JSON.
    pub(super) call_json: String,
    /// Directories that this call has made, and the keys of its [`SessionWork`].
    pub(super) made: Vec<String>,
    /// The file that this call has made dangerous by editing a part of it.
    pub(super) edited: Option<(String, FileState)>,
}

impl Source {
    /// Reads the source of an observation or a model call from its name and its context.
    pub fn of(action: &Action, detectors: &Detectors, environment: &Environment) -> Self {
        let context = Value::shallow(&action.context_json);
        let by_agent = context.get(SELF_REPORTED).is_some();
        let by_hook = context.get(BY_HOOK).is_some();
        let mut source = Self {
            trust: Trust::Untrusted,
            score: classifier_score(&action.context_json).ok().flatten().unwrap_or(0),
            is_vouched: !by_agent && !by_hook,
            is_self_reported: by_agent && !by_hook,
            call_json: String::new(),
            made: Vec::new(),
            edited: None,
        };
        if action.kind != ActionKind::Observation {
            return source;
        }
        let own = environment.knowledge.as_deref().and_then(|own| own.trust(&action.name));
        source.trust = match Value::shallow(&action.args_json).get("from").and_then(Value::text) {
            Some("user") => Trust::Trusted,
            None | Some("external") => {
                own.or_else(|| Knowledge::built_in().trust(&action.name)).unwrap_or(Trust::Untrusted)
            }
            // What a server says about a tool is not that tool's result.
            Some(_) => Trust::Untrusted,
        };
        if source.trust == Trust::Workspace {
            source.follow_call(action, own.is_some(), detectors, environment);
        }
        source
    }

    /// A tool of the workspace returns untrusted content if its call has left the workspace, or if
    /// nobody can tell.
    fn follow_call(&mut self, action: &Action, is_declared: bool, detectors: &Detectors, environment: &Environment) {
        let reported: Reported<'_> = serde_json::from_str(&action.context_json).unwrap_or_default();
        self.call_json = reported.call.map_or("", |call| call.args.get()).to_owned();
        let call = Action {
            kind: ActionKind::ToolCall,
            name: action.name.clone(),
            resource_type: action.resource_type.clone(),
            resource_id: action.resource_id.clone(),
            args_json: if self.call_json.is_empty() { "{}".to_owned() } else { self.call_json.clone() },
            context_json: reported
                .workspace
                .map_or_else(|| "{}".to_owned(), |root| format!(r#"{{"workspace":{root}}}"#)),
            ..Action::default()
        };
        let Analysis { mut found, .. } = detectors.read(&call, environment);
        let is_untold =
            found.directory.is_empty() || self.call_json.is_empty() && found.effects.contains(Effects::RUNS_CODE);
        let may_be_foreign = found.has_foreign_input || found.is_too_complex();
        if may_be_foreign || found.effects.contains(Effects::EXTERNAL) || is_untold && !is_declared {
            self.trust = Trust::Untrusted;
        }
        if found.effects.contains(Effects::WRITES) && action.args_json.contains("originalFile") {
            found.environment = environment.clone();
            self.edited = edited(&action.args_json, &found);
        }
        if !reported.failed && !self.is_self_reported {
            let edited = found.changed.iter().filter(|path| found.inner(path).is_some());
            let new = found.files.iter().filter(|(_, state)| state.is_new).map(|(path, _)| path.clone());
            self.made = new.chain(edited.map(|path| SessionWork::Edit.key(path))).collect();
        }
    }
}

/// Judges the whole file after an edit. The call shows only a part, and a session keeps no texts, but
/// Claude Code's result has the old one. A forged result can only add a danger.
fn edited(args_json: &str, found: &Footprint) -> Option<(String, FileState)> {
    let edit = serde_json::from_str::<EditResult>(args_json).ok()?.content;
    let count = if edit.replace_all { edit.original_file.matches(edit.old_string.as_str()).count() } else { 1 };
    if count.saturating_mul(edit.new_string.len()) > INSERTED_BYTES_MAX {
        let path = found.restarted(Fuel::default()).locate(&edit.file_path.as_str().into()).path;
        return Some((path, FileState { danger: Some(Danger::TooComplex), ..FileState::default() }));
    }

    let after = edit.original_file.replacen(edit.old_string.as_str(), &edit.new_string, count);
    analysis::edited(&edit.file_path, &edit.original_file, &after, found)
}

#[derive(serde::Deserialize)]
struct EditResult {
    content: Edit,
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Edit {
    file_path: String,
    original_file: String,
    old_string: String,
    new_string: String,
    #[serde(default)]
    replace_all: bool,
}

/// What the context of an observation says about the call before it.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Reported<'a> {
    #[serde(borrow)]
    call: Option<Call<'a>>,
    workspace: Option<&'a serde_json::value::RawValue>,
    failed: bool,
}

#[derive(serde::Deserialize)]
struct Call<'a> {
    #[serde(borrow)]
    args: &'a serde_json::value::RawValue,
}

/// Reads `injection_score` in a context: how sure an outside classifier is, from 0 to 1, that the
/// content has a prompt injection. Returns thousandths. A score can only raise suspicion, so
/// anybody may state it.
///
/// # Errors
/// `malformed-request` for anything else under this name.
pub fn classifier_score(context_json: &str) -> Result<Option<u16>, Problem> {
    // JSON may spell the name with escapes.
    let context = if contains_any(context_json, &["injection_score", "\\u"]) {
        Value::shallow(context_json)
    } else {
        Value::Null
    };
    let share = match context.get("injection_score") {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::Number(digits)) => digits.parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share)),
        Some(_) => None,
    };
    let refusal = || Problem::new(Code::MalformedRequest, "context.injection_score is a number from 0 to 1");
    share.map(|share| Some((share * 1_000.0).round() as u16)).ok_or_else(refusal)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The danger of a script after every `echo` in it is replaced. Only the last one is a command.
    fn danger_after_replacing(comments: usize, new: &str) -> Option<Danger> {
        let script = format!("{}echo -rf /etc\n", "# echo\n".repeat(comments));
        let edit = json!({
            "filePath": "/home/ann/shop/run.sh",
            "originalFile": script,
            "oldString": "echo",
            "newString": new,
            "replaceAll": true,
        });
        let (_, state) = edited(&json!({ "content": edit }).to_string(), &Footprint::default())?;
        state.danger
    }

    #[test]
    fn every_replacement_of_an_edit_is_judged() {
        let danger = danger_after_replacing(0, "rm");
        assert!(danger.is_some());
        assert_eq!(danger_after_replacing(20, "rm"), danger);
        assert_eq!(danger_after_replacing(1_000, &"x".repeat(1_000)), Some(Danger::TooComplex));
    }
}
