//! A session as its agent's actor uses it: recalls what concerns an action, and makes the marks that
//! the action leaves.

use std::collections::VecDeque;
use std::sync::Arc;

use nethical_analysis::environment::{FileMemory, FileState};
use nethical_analysis::found::shown;
use nethical_analysis::{Analysis, Danger, Effects, QueriedTools, names};
use nethical_ledger::command::TaintUpdateV1;
use nethical_ledger::taint::Session;
use nethical_ledger::taint::WordHash;
use nethical_protocol::action::Action;

use super::Marker;
use super::content::marks_of;
use super::marks::words;
use super::source::Source;
use super::targets::Targets;

/// Names of sources that an actor remembers.
const SOURCES_MAX: usize = 32;

/// Names of the latest sources of an agent. The ledger has only their marks, so after a failover a
/// question says "outside", and the explanation of the decision finds the name in the trail.
#[derive(Debug, Default)]
pub struct SourceNames(VecDeque<(WordHash, String)>);

/// A session with what it takes to read it.
#[derive(Debug)]
pub struct SessionView<'s> {
    /// The memory in the ledger.
    pub session: Arc<Session>,
    /// Makes the tenant's marks.
    pub marker: Marker,
    /// What the bundles in force ask about the session.
    pub questions: QueriedTools,
    /// The actor's own memory.
    pub sources: &'s mut SourceNames,
}

struct Files(Arc<Session>, Marker);

impl FileMemory for Files {
    fn file(&self, path: &str) -> FileState {
        self.0.file(self.1.path(path)).unwrap_or_default()
    }
}

impl SessionView<'_> {
    /// The files that the session has written, if any of them matter.
    pub fn files(&self) -> Option<Arc<dyn FileMemory>> {
        self.session.has_files().then(|| Arc::new(Files(self.session.clone(), self.marker)) as Arc<dyn FileMemory>)
    }

    /// Adds to an analysis what the session knows about it. Returns the leaf index of the content
    /// that has steered the action.
    pub fn recall(&self, action: &Action, analysis: &mut Analysis<'_>) -> Option<u64> {
        let session = &*self.session;
        let marker = &self.marker;
        let questions = &self.questions;
        let is_returned = |tool: &&String| {
            let has = |value: &str| session.is_listed(marker.returned(&names::canonical(tool), value));
            let has_word = |name: &str| matches!(&words(name).take(2).collect::<Vec<_>>()[..], [word] if has(word));
            !analysis.recipients.is_empty() && analysis.recipients.iter().all(|name| has(name) || has_word(name))
        };
        let recipients_from = questions.recipients_from.iter().filter(is_returned).cloned().collect();
        let called = questions
            .called
            .iter()
            .filter(|tool| session.has_used(marker.mark(&names::canonical(tool))))
            .cloned()
            .collect();
        analysis.answers = QueriedTools { recipients_from, called };
        for path in (Targets { session, marker }).tainted_scripts(analysis) {
            analysis.found.keep(&path, FileState { danger: Some(Danger::TaintedTarget), ..FileState::default() });
        }
        let is_unknown = |(path, state): &&(String, FileState)| {
            state.is_sensitive() && session.file(marker.path(path)).is_none_or(|known| !known.is_sensitive())
        };
        let unknown = analysis.found.files.iter().filter(is_unknown).count();
        if unknown > 0 && unknown > session.capacity_for_files() {
            analysis.found.incomplete("writes a file that matters, and its session remembers no more of them");
        }
        let (target, taint) = Targets { session, marker }.steering(action, analysis)?;
        let source = self.sources.0.iter().find(|(mark, _)| *mark == taint.source).map_or("outside", |(_, name)| name);
        let why =
            format_args!("has the target {}, which content from {source} named, and the user did not", shown(&target));
        analysis.found.add_danger_for(Danger::TaintedTarget, &target, why);
        analysis.found.does(Effects::TAINTED_TARGET);
        Some(taint.leaf_index)
    }

    /// The marks that an action leaves, whatever its verdict: a person may approve it where no hook
    /// sees that. `source` is that of the content, if the action shows any.
    pub fn marks(&mut self, action: &Action, analysis: &Analysis<'_>, source: Option<&Source>) -> TaintUpdateV1 {
        let is_among = |tools: &[String]| tools.iter().any(|tool| names::canonical(tool) == analysis.tool);
        let of_content = |source| {
            marks_of(action, analysis, source, is_among(&self.questions.recipients_from), (&self.session, &self.marker))
        };
        let mut marks = source.map(of_content).unwrap_or_default();
        marks.tools.extend(is_among(&self.questions.called).then(|| self.marker.mark(&analysis.tool)));
        // Only a call that has succeeded shows that its directory was new.
        let written = analysis.found.files.iter().map(|(path, state)| (path, FileState { is_new: false, ..*state }));
        let made = source
            .into_iter()
            .flat_map(|source| &source.made)
            .map(|path| (path, FileState { is_new: true, ..FileState::default() }));
        let edited = source.and_then(|source| source.edited.as_ref()).map(|(path, state)| (path, *state));
        let files = written.filter(|(_, state)| state.is_sensitive() || state.is_replaced).chain(made).chain(edited);
        marks.files = files.map(|(path, state)| (self.marker.path(path), state)).collect();
        if !marks.tainted.is_empty() && self.sources.0.iter().all(|(known, _)| *known != marks.source) {
            self.sources.0.truncate(SOURCES_MAX - 1);
            self.sources.0.push_front((marks.source, shown(&action.name)));
        }
        self.session.news(marks)
    }
}
