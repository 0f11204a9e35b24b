//! Finds the actions that a session's evicted history might have stopped.
//!
//! For lost addresses and a lost task scope, the usual checks run with the worst case. An action that
//! only this assumption would block gets the danger `evicted_history` instead, which asks for approval. So
//! does an action that depends on lost files, calls or data labels.

use std::sync::Arc;

use nethical_analysis::environment::{Environment, FileMemory, FileState};
use nethical_analysis::{Analysis, Danger, QueriedTools};
use nethical_ledger::taint::{LostHistory, SessionTaint};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::decision::{EnforcementMode, Verdict};

use super::SessionView;
use crate::task::{is_reply, may_change};
use crate::{Bundle, PolicyInput, PolicyResult, RuleAnnotations};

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
            for (bundle, input) in self.inputs(bundle, input) {
                if depends_on_calls(bundle, &input, is_change) {
                    return Some("the verdict depends on the calls that this session made earlier");
                }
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

    /// Returns the entries of `context.called` and `context.recipients_from` that are true, and those that
    /// must be assumed so that the right people are asked. An entry is assumed if it makes a rule with
    /// `@approvers` match, unless it also makes a rule stop matching or block the action.
    pub(crate) fn calls_for_approvers(&self, bundle: &Bundle, input: &PolicyInput<'_>) -> QueriedTools {
        let unknown = unknown_entries(self.queried_tools.clone(), input.analysis);
        let mut current = input.analysis.clone();
        for combination in combinations(&unknown) {
            let candidate = with_entries(&current, &combination);
            let mut adds_approvers = false;
            let mut is_safe = true;
            for (bundle, input) in self.inputs(bundle, input) {
                let before = bundle.evaluate(&PolicyInput { analysis: &current, ..input });
                let after = bundle.evaluate(&PolicyInput { analysis: &candidate, ..input });
                let further = further_rules(bundle, &before, &after);
                adds_approvers |= further.iter().any(|rule| rule.restricts_approvers());
                is_safe &= further.iter().all(|rule| rule.verdict < Verdict::Block);
                is_safe &= before.matches.iter().all(|rule| after.matches.contains(rule));
            }
            if adds_approvers && is_safe {
                current = candidate;
            }
        }
        current.history_matches
    }

    /// Returns this view with another state of the session.
    pub(crate) fn with_session(&mut self, session: Arc<SessionTaint>) -> SessionView<'_> {
        let Self { marker, results_json, user_pseudonym, tenant_bundle, .. } = *self;
        SessionView {
            session,
            marker,
            queried_tools: self.queried_tools.clone(),
            results_json,
            user_pseudonym,
            tenant_bundle,
            sources: self.sources,
        }
    }

    /// Returns the cluster's bundle and the tenant's, each with the action's input for it.
    fn inputs<'b, 'i>(&'b self, bundle: &'b Bundle, input: &PolicyInput<'i>) -> Vec<(&'b Bundle, PolicyInput<'i>)> {
        let mut inputs = vec![(bundle, *input)];
        if let Some(tenant_bundle) = self.tenant_bundle {
            // The quota levels in `input` are for the limits of the cluster's bundle.
            inputs.push((tenant_bundle, PolicyInput { quota_levels: &[], ..*input }));
        }
        inputs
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
/// If there are too many combinations to try, every change counts as dependent.
fn depends_on_calls(bundle: &Bundle, input: &PolicyInput<'_>, is_change: bool) -> bool {
    let unknown = unknown_entries(Bundle::queried_tools([bundle]), input.analysis);
    if unknown.len() > UNKNOWN_ENTRIES_MAX && is_change {
        return true;
    }

    let actual = bundle.evaluate(input);
    for combination in combinations(&unknown) {
        let analysis = with_entries(input.analysis, &combination);
        // A further rule matters even if the verdict is the same, because an approved target or an approver
        // of the other rules would not satisfy it.
        let assumed = bundle.evaluate(&PolicyInput { analysis: &analysis, ..*input });
        if further_rules(bundle, &actual, &assumed).iter().any(|rule| rule.verdict != Verdict::Allow) {
            return true;
        }
    }
    false
}

/// Returns the enforced rules that match in `assumed` but not in `actual`.
fn further_rules<'b>(bundle: &'b Bundle, actual: &PolicyResult, assumed: &PolicyResult) -> Vec<&'b RuleAnnotations> {
    let further: Vec<u16> = assumed.matches.iter().copied().filter(|rule| !actual.matches.contains(rule)).collect();
    let mut rules = bundle.rules_at(&further);
    rules.retain(|rule| rule.mode == EnforcementMode::Enforce);
    rules
}

/// Returns each of the `queried` entries that is false for an action, but might have been true.
fn unknown_entries(queried: QueriedTools, analysis: &Analysis<'_>) -> Vec<QueriedTools> {
    let known = &analysis.history_matches;
    let mut unknown = Vec::new();
    for tool in queried.called.into_iter().filter(|tool| !known.called.contains(tool)) {
        unknown.push(QueriedTools { called: vec![tool], ..QueriedTools::default() });
    }
    for tool in queried.succeeded.into_iter().filter(|tool| !known.succeeded.contains(tool)) {
        unknown.push(QueriedTools { succeeded: vec![tool], ..QueriedTools::default() });
    }
    if !analysis.recipients.is_empty() {
        for tool in queried.recipients_from.into_iter().filter(|tool| !known.recipients_from.contains(tool)) {
            unknown.push(QueriedTools { recipients_from: vec![tool], ..QueriedTools::default() });
        }
    }
    unknown
}

/// Returns every non-empty subset of `entries`. If there are too many, this returns only each entry alone
/// and all of them together.
fn combinations(entries: &[QueriedTools]) -> Vec<Vec<&QueriedTools>> {
    if entries.len() > UNKNOWN_ENTRIES_MAX {
        return entries.iter().map(|entry| vec![entry]).chain([entries.iter().collect()]).collect();
    }
    let mut subsets = Vec::new();
    for bits in 1..1 << entries.len() {
        let selected = (0..entries.len()).filter(|index| bits & (1 << index) != 0);
        subsets.push(selected.map(|index| &entries[index]).collect());
    }
    subsets
}

/// Returns an analysis in which these entries are true too.
fn with_entries<'a>(analysis: &Analysis<'a>, entries: &[&QueriedTools]) -> Analysis<'a> {
    let mut analysis = analysis.clone();
    for entry in entries {
        analysis.history_matches.called.extend_from_slice(&entry.called);
        analysis.history_matches.succeeded.extend_from_slice(&entry.succeeded);
        analysis.history_matches.recipients_from.extend_from_slice(&entry.recipients_from);
    }
    analysis
}
