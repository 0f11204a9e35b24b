//! The interface to a session's taint state. It is used by the agent's actor, the task that
//! evaluates one agent's actions. The interface looks up the state that is relevant to an action,
//! and computes the update that the action causes.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use nethical_analysis::environment::{FileMemory, FileState};
use nethical_analysis::footprint::{FINDINGS_MAX, display_text};
use nethical_analysis::knowledge::Knowledge;
use nethical_analysis::{Analysis, Danger, Effects, QueriedTools, Value, names};
use nethical_ledger::command::TaintUpdateV1;
use nethical_ledger::taint::{MARKS_MAX, SessionTaint, Taint, WordHash};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::ids::KeyedId;

use super::Marker;
use super::content::taint_update_for;
use super::marks::words;
use super::requests::{is_requested_deletion, unrequested_credential};
use super::source::{Source, is_result, is_successful_result};
use super::targets::{TargetChecker, is_business_tool};
use crate::Bundle;
use crate::reporter::is_reported_by_hook;
use crate::task::TaskScopes;

/// Maximum number of source names that an actor keeps.
const SOURCES_MAX: usize = 32;

/// The names of the tools from which an agent most recently read content. They are used in the
/// reasons of decisions.
///
/// The names are kept only in memory, and the replicated ledger stores only their hashes. A new
/// leader does not know the names, so its reasons say "untrusted content" instead of naming the
/// tool. Explaining the decision later still shows the tool's name, which is read from the audit
/// trail.
#[derive(Debug, Default)]
pub struct SourceNames(VecDeque<(WordHash, String)>);

/// A session's taint state, together with everything that is needed to query it.
#[derive(Debug)]
pub struct SessionView<'s> {
    /// The session's state as stored in the ledger.
    pub session: Arc<SessionTaint>,
    /// Computes keyed word hashes with the tenant's key.
    pub marker: Marker,
    /// The tools that the active bundles refer to in `context.recipients_from`,
    /// `context.called` and `context.succeeded`.
    pub queried_tools: QueriedTools,
    /// The earlier results that the active bundles read for this action, from
    /// [`SessionResults::recall`](crate::results::SessionResults::recall).
    pub results_json: &'s str,
    /// The pseudonym of the action's verified user, or an empty string if there is none.
    pub user_pseudonym: &'s str,
    /// The tenant's own bundle, if it has one.
    pub tenant_bundle: Option<&'s Bundle>,
    /// The source names that the actor keeps in memory.
    pub sources: &'s mut SourceNames,
}

/// Returns the users whose results count for an action, because several users may share a session.
///
/// A result that names no user counts for everyone. A result names its user by a pseudonym if it is
/// reported as the outcome of a decision in whose record the user's id is redacted.
pub(crate) fn result_owners<'a>(action: &'a Action, user_pseudonym: &'a str) -> [&'a str; 3] {
    [action.verified_user(), user_pseudonym, ""]
}

/// The files that a session has written, as seen by the analysis of one action.
struct SessionFiles {
    session: Arc<SessionTaint>,
    marker: Marker,
}

impl FileMemory for SessionFiles {
    fn file_state(&self, path: &str) -> FileState {
        self.session.file(self.marker.hash_path(path)).unwrap_or_default()
    }
}

impl SessionView<'_> {
    /// Returns a lookup for the files that the session has written, or `None` if the session does
    /// not track any files.
    pub fn files(&self) -> Option<Arc<dyn FileMemory>> {
        if !self.session.has_files() {
            return None;
        }
        Some(Arc::new(SessionFiles { session: self.session.clone(), marker: self.marker }))
    }

    /// Extends an analysis with information from the session's history. If the action has tainted
    /// targets, returns the audit log index of the content that the first one came from.
    pub fn apply_history(&self, action: &Action, analysis: &mut Analysis<'_>) -> Option<u64> {
        let session = &*self.session;
        let marker = &self.marker;
        let queried_tools = &self.queried_tools;

        // Determine `context.recipients_from`, `context.called` and `context.succeeded`.
        let users = result_owners(action, self.user_pseudonym);
        let is_returned = |tool: &&String| {
            let tool = names::canonical(tool);
            let was_returned =
                |value: &str| users.iter().any(|user| session.is_listed(marker.returned_mark(&tool, user, value)));
            let was_returned_as_word =
                |name: &str| matches!(&words(name).take(2).collect::<Vec<_>>()[..], [word] if was_returned(word));
            !analysis.recipients.is_empty()
                && analysis.recipients.iter().all(|name| was_returned(name) || was_returned_as_word(name))
        };
        let recipients_from = queried_tools.recipients_from.iter().filter(is_returned).cloned().collect();
        let called = queried_tools
            .called
            .iter()
            .filter(|tool| session.has_called(marker.mark(&names::canonical(tool))))
            .cloned()
            .collect();
        let has_succeeded = |tool: &&String| {
            let tool = names::with_server(tool);
            users.iter().any(|user| session.has_success(marker.succeeded_mark(&tool, user)))
        };
        let succeeded = queried_tools.succeeded.iter().filter(has_succeeded).cloned().collect();
        analysis.history_matches = QueriedTools { recipients_from, called, succeeded };
        self.results_json.clone_into(&mut analysis.results_json);

        // A script that contacts a tainted host is dangerous only when it runs, so mark the file.
        for path in (TargetChecker { session, marker }).tainted_scripts(analysis) {
            analysis
                .footprint
                .record_file_state(&path, FileState { danger: Some(Danger::TaintedTarget), ..FileState::default() });
        }

        // A sensitive file that the session cannot track would escape later checks.
        let is_untracked = |(path, state): &&(String, FileState)| {
            state.is_sensitive() && session.file(marker.hash_path(path)).is_none_or(|known| !known.is_sensitive())
        };
        let untracked_count = analysis.footprint.written_files.iter().filter(is_untracked).count();
        if untracked_count > 0 && untracked_count > session.capacity_for_files() {
            analysis
                .footprint
                .mark_incomplete("writes a sensitive file, but Nethical cannot track any more files for this session");
        }

        let mut tainted = (TargetChecker { session, marker }).tainted_targets(action, analysis);
        let mut seen = BTreeSet::new();
        tainted.retain(|(target, _)| seen.len() <= FINDINGS_MAX && seen.insert(target.clone()));
        for (target, taint) in &tainted {
            let source = self.sources.0.iter().find(|(mark, _)| *mark == taint.source);
            let source = source.map_or("untrusted content", |(_, name)| name);
            let shown = display_text(target);
            let reason = if *taint == Taint::EVICTED {
                format!("targets {shown}, which may have come from untrusted content in this session's evicted history")
            } else {
                format!("targets {shown}, which came from {source}, not from the user (possible prompt injection)")
            };
            analysis.footprint.add_danger_for(Danger::TaintedTarget, target, reason);
            analysis.footprint.add_effects(Effects::TAINTED_TARGET);
        }
        tainted.first().map(|(_, taint)| taint.leaf_index)
    }

    /// Compares the action's operation with the user's request. Adds the effect `requested_deletion`, or
    /// the danger `grants_access` for a change of credentials that the user did not request. The
    /// analysis must have all of its other dangers.
    pub(crate) fn check_request(&self, action: &Action, analysis: &mut Analysis<'_>, task: &TaskScopes) {
        if let Some(credential) = unrequested_credential(analysis, &self.session, &self.marker) {
            let reason = format!(
                "changes a credential after reading untrusted content, and the user never wrote `{credential}`"
            );
            analysis.footprint.add_danger_for(Danger::GrantsAccess, &action.name, reason);
        }
        let is_in_task = analysis.footprint.effects.contains(Effects::DELETES) && task.lists_by_name(&action.name);
        if action.resource_id.is_empty() && is_requested_deletion(analysis, &self.session, &self.marker, is_in_task) {
            analysis.footprint.add_effects(Effects::REQUESTED_DELETION);
        }
    }

    /// Adds the marks for `context.succeeded`. A name with a server matches only that server's tool.
    fn record_success(&self, action: &Action, analysis: &Analysis<'_>, update: &mut TaintUpdateV1) {
        let tool_of_server = names::with_server(&action.name);
        let allowed_mark = self.marker.allowed_mark(&tool_of_server);
        for queried in self.queried_tools.succeeded.iter().map(|tool| names::with_server(tool)) {
            if queried != analysis.tool && queried != tool_of_server {
                continue;
            }
            if action.kind != ActionKind::Observation {
                update.allowed_call = Some(allowed_mark);
            } else if self.session.has_success(allowed_mark) && is_successful_result(action, analysis) {
                update.successes.push(self.marker.succeeded_mark(&queried, &action.user));
            }
        }
    }

    /// Computes the session update for an action. If the action contains content that the agent
    /// reads, `source` is the source of that content.
    ///
    /// The update applies regardless of the verdict, because an action that was not allowed may
    /// still run. For example, a person can approve the action without any hook reporting that
    /// approval.
    pub(crate) fn taint_update(
        &mut self,
        action: &Action,
        analysis: &Analysis<'_>,
        source: Option<&Source>,
        task: &TaskScopes,
    ) -> TaintUpdateV1 {
        // The agent has not read these answers, and may have chosen them, so they neither taint an
        // address nor make it known.
        if action.is_input_response() {
            return TaintUpdateV1::default();
        }

        let is_tool_in = |tools: &[String]| tools.iter().any(|tool| names::canonical(tool) == analysis.tool);
        let content_update = |source| {
            taint_update_for(
                action,
                analysis,
                source,
                is_tool_in(&self.queried_tools.recipients_from) && is_result(analysis),
                &self.session,
                &self.marker,
            )
        };
        let mut update = source.map(content_update).unwrap_or_default();
        if source.is_none() {
            let targets = TargetChecker { session: &self.session, marker: &self.marker };
            // Record the addresses that the agent used first, so that a result that merely repeats
            // them is recognised.
            let introduced = if !is_business_tool(&analysis.footprint) {
                targets.introduced_hosts(analysis).into_iter().chain(targets.introduced_packages(analysis)).collect()
            } else if self.session.has_prompt() || task.is_verified() {
                targets.introduced_addresses(analysis)
            } else {
                BTreeSet::new()
            };
            update.listed =
                introduced.iter().take(MARKS_MAX).map(|address| self.marker.introduced_mark(address)).collect();
        }

        // A model call repeats earlier prompts, and the agent decides when to make one.
        let is_prompt = action.kind == ActionKind::Observation
            && analysis.args.get("from").and_then(Value::as_text) == Some("user");
        if is_prompt && source.is_some_and(|source| source.has_trusted_reporter) {
            update.task = TaskScopes::update_for(action);
        }
        update.is_deletion = analysis.footprint.effects.contains(Effects::REQUESTED_DELETION);
        update.tools.extend(is_tool_in(&self.queried_tools.called).then(|| self.marker.mark(&analysis.tool)));
        if !self.queried_tools.succeeded.is_empty() {
            self.record_success(action, analysis, &mut update);
        }
        if source.is_some() && is_tool_in(&self.queried_tools.recipients_from) {
            // The returned values look like other marks, so an eviction would not notice their loss.
            update.tools.push(self.marker.returned_mark(&analysis.tool, "", ""));
        }

        // A directory is recorded as new only after the call that created it has succeeded.
        let written =
            analysis.footprint.written_files.iter().map(|(path, state)| (path, FileState { is_new: false, ..*state }));
        let created = source
            .into_iter()
            .flat_map(|source| &source.created_paths)
            .map(|path| (path, FileState { is_new: true, ..FileState::default() }));
        let edited = source.and_then(|source| source.edited_file.as_ref()).map(|(path, state)| (path, *state));
        let files = written.filter(|(_, state)| state.is_sensitive() || state.is_replaced).chain(created).chain(edited);
        update.files = files.map(|(path, state)| (self.marker.hash_path(path), state)).collect();

        // Remember the source's name for the reasons of later decisions.
        if !update.tainted.is_empty() && self.sources.0.iter().all(|(known, _)| *known != update.source) {
            self.sources.0.truncate(SOURCES_MAX - 1);
            self.sources.0.push_front((update.source, display_text(&action.name)));
        }
        self.session.without_known(update)
    }

    /// Adds the danger `unknown_target` for each package that content may have chosen.
    pub(crate) fn check_packages(&self, analysis: &mut Analysis<'_>) {
        let packages = TargetChecker { session: &self.session, marker: &self.marker }.unknown_packages(analysis);
        for package in packages.iter().take(FINDINGS_MAX + 1) {
            let shown = display_text(package);
            let reason =
                format!("installs {shown}, which the user did not name and which untrusted content may have chosen");
            analysis.footprint.add_danger_for(Danger::UnknownTarget, package, reason);
        }
    }
}

/// Adds the danger `unknown_target` for each address that is neither known nor tainted (see
/// [`TargetChecker::unknown_addresses`]). Without a `view`, the user has written nothing.
pub(crate) fn check_addresses(
    view: Option<&SessionView<'_>>,
    action: &Action,
    analysis: &mut Analysis<'_>,
    is_in_task: bool,
    custom_knowledge: Option<&Knowledge>,
) {
    let empty = (SessionTaint::default(), Marker::new(KeyedId::NONE));
    let (session, marker) = view.map_or((&empty.0, &empty.1), |view| (&view.session, &view.marker));
    let mut unknown =
        (TargetChecker { session, marker }).unknown_addresses(action, analysis, is_in_task, custom_knowledge);
    let footprint = &mut analysis.footprint;
    let tainted = || footprint.findings.iter().filter(|finding| finding.danger == Danger::TaintedTarget);
    unknown.retain(|address| tainted().all(|finding| finding.object != *address));
    for address in unknown.iter().take(FINDINGS_MAX + 1) {
        let shown = display_text(address);
        let reason = if is_in_task || session.has_prompt() || is_reported_by_hook(action) {
            format!("uses the address {shown}, which the user did not write and which is not known")
        } else {
            format!("uses the unknown address {shown}; if the user wrote it, report their messages with a gateway key")
        };
        footprint.add_danger_for(Danger::UnknownTarget, address, reason);
    }
    if is_in_task && footprint.has_unknown_host {
        footprint.add_danger_for(Danger::UnknownTarget, "", "contacts a host that is determined only at run time");
    }
}
