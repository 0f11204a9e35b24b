//! Finds the actions that a session's evicted history might have stopped.
//!
//! For lost addresses and a lost task scope, the usual checks run with the worst case, and ask for approval.
//! The worst case of files, calls and data labels could block an action or raise the risk score. An action
//! that depends on them gets the danger `evicted_history` instead.

use std::sync::Arc;

use nethical_analysis::environment::{Environment, FileMemory, FileState};
use nethical_analysis::{Analysis, Danger, QueriedTools};
use nethical_ledger::taint::LostHistory;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::decision::{EnforcementMode, Verdict};

use super::SessionView;
use crate::task::{is_reply, may_change};
use crate::{Bundle, PolicyInput};

/// Maximum number of unknown entries of `context.called` and `context.recipients_from` for which the
/// policy is evaluated with every combination of values.
const UNKNOWN_ENTRIES_MAX: usize = 4;

impl SessionView<'_> {
    /// Describes the lost history on which an action depends, or returns `None` if it depends on none.
    ///
    /// `input` is the action's input for `bundle`, the cluster's bundle. `sends_outside` is `true` if the
    /// action may send data to an external destination.
    pub(crate) fn lost_dependency(
        &self,
        bundle: &Bundle,
        action: &Action,
        input: &PolicyInput<'_>,
        environment: &Environment,
        sends_outside: bool,
    ) -> Option<&'static str> {
        let lost = self.session.lost();
        let analysis = input.analysis;
        let is_change = may_change(action, analysis);

        if lost.contains(LostHistory::CALLS) {
            let depends_on_calls = |bundle, input: &PolicyInput<'_>| depends_on_calls(bundle, input, is_change);
            // The quota levels in `input` are for the limits of the cluster's bundle.
            let tenant_input = PolicyInput { quota_levels: &[], ..*input };
            if depends_on_calls(bundle, input)
                || self.tenant_bundle.is_some_and(|bundle| depends_on_calls(bundle, &tenant_input))
            {
                return Some("the verdict depends on the calls that this session made earlier");
            }
        }
        if matches!(action.kind, ActionKind::ModelCall | ActionKind::Observation) || is_reply(action, analysis) {
            return None;
        }

        if lost.contains(LostHistory::FILES) && depends_on_files(action, analysis, lost, environment) {
            return Some("may use or change a file that this session wrote or saw redacted");
        }
        if lost.contains(LostHistory::LABELS) && sends_outside {
            return Some("sends data outside, and this session had read sensitive data");
        }
        None
    }
}

/// The memory of a session in which every file has this state.
struct EveryFile(FileState);

impl FileMemory for EveryFile {
    fn file_state(&self, _: &str) -> FileState {
        self.0
    }
}

/// Returns `true` if the action changes a file, which may have had redacted values, or if it would have
/// another danger if every file had the worst state.
fn depends_on_files(action: &Action, analysis: &Analysis<'_>, lost: LostHistory, environment: &Environment) -> bool {
    if analysis.footprint.changed_paths.iter().any(|path| !path.starts_with("/dev/")) {
        return true;
    }
    let has_secret = lost.contains(LostHistory::SECRET_FILES);
    let worst = FileState {
        is_secret: has_secret,
        has_credential: has_secret,
        is_private: true,
        is_downloaded: true,
        is_clone: true,
        has_moved_in: true,
        danger: Some(Danger::EvictedHistory),
        ..FileState::default()
    };
    let environment = Environment { files: Some(Arc::new(EveryFile(worst))), ..environment.clone() };
    let worst_findings = Analysis::with_environment(action, &environment).footprint.findings;
    worst_findings.iter().any(|finding| !analysis.footprint.findings.contains(finding))
}

/// Returns `true` if a further restricting rule would match with some of the entries of `context.called` and
/// `context.recipients_from` that are now false.
///
/// If there are too many combinations, every change counts as dependent. A read is then evaluated only
/// with each entry alone and with all of them.
fn depends_on_calls(bundle: &Bundle, input: &PolicyInput<'_>, is_change: bool) -> bool {
    let queried = Bundle::queried_tools([bundle]);
    let known = &input.analysis.history_matches;
    let mut unknown = Vec::new();
    for tool in queried.called.into_iter().filter(|tool| !known.called.contains(tool)) {
        unknown.push(QueriedTools { called: vec![tool], recipients_from: Vec::new() });
    }
    if !input.analysis.recipients.is_empty() {
        for tool in queried.recipients_from.into_iter().filter(|tool| !known.recipients_from.contains(tool)) {
            unknown.push(QueriedTools { called: Vec::new(), recipients_from: vec![tool] });
        }
    }

    // Each bit of a combination selects one unknown entry. A bundle has at most 32 entries.
    let all: u64 = (1 << unknown.len()) - 1;
    let combinations: Vec<u64> = if unknown.len() <= UNKNOWN_ENTRIES_MAX {
        (1..=all).collect()
    } else if is_change {
        return true;
    } else {
        (0..unknown.len()).map(|index| 1 << index).chain([all]).collect()
    };

    let actual = bundle.evaluate(input);
    let mut analysis = input.analysis.clone();
    for combination in combinations {
        analysis.history_matches = known.clone();
        for (index, entry) in unknown.iter().enumerate() {
            if combination & (1 << index) != 0 {
                analysis.history_matches.called.extend_from_slice(&entry.called);
                analysis.history_matches.recipients_from.extend_from_slice(&entry.recipients_from);
            }
        }

        // A further rule matters even if the verdict is the same, because an approved target or an approver
        // of the other rules would not satisfy it.
        let assumed = bundle.evaluate(&PolicyInput { analysis: &analysis, ..*input });
        let further: Vec<u16> = assumed.matches.iter().copied().filter(|rule| !actual.matches.contains(rule)).collect();
        if bundle
            .rules_at(&further)
            .iter()
            .any(|rule| rule.verdict != Verdict::Allow && rule.mode == EnforcementMode::Enforce)
        {
            return true;
        }
    }
    false
}
