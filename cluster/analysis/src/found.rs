//! Collects what the readers of one action find.

use std::collections::BTreeSet;
use std::fmt::Display;

use super::Effects;
use super::danger::{Danger, Finding, Severity};
use super::environment::{Environment, FileState};
use super::fuel::{BYTES_PER_UNIT, FUEL_MAX, Fuel};
use super::paths::{Kind, PathInfo};
use super::word::{UNKNOWN_TEXT, Word};

/// Most paths, hosts and programs that a reading names, each. More set [`Effects::ANALYSIS_INCOMPLETE`], and the
/// action is blocked if its policy reads that list.
pub const PLACES_MAX: usize = 128;
/// Most findings of one danger that are told apart. One with an unknown object stands for the rest.
const FINDINGS_MAX: usize = 16;
/// Longest object of a finding, in bytes. A longer one is unknown.
const OBJECT_BYTES_MAX: usize = 512;

/// Deepest nesting of scripts that write scripts.
const SCRIPT_DEPTH_MAX: usize = 3;

/// Fuel for classifying a path, and for each of its bytes.
const PATH_COST: usize = 256;
const PATH_BYTE_COST: usize = 3;
/// Fuel for looking a file up in the session, beside that for its path.
const FILE_COST: usize = 16;

/// Longest piece of a command in a reason, in characters.
const EXCERPT_CHARS_MAX: usize = 80;

/// Text for people: unknown parts become `…`, and so does the end of a long one.
pub fn shown(text: &str) -> String {
    let letter = |letter: char| match letter {
        char::REPLACEMENT_CHARACTER => '…',
        _ if letter.is_control() => ' ',
        _ => letter,
    };
    let mut letters = text.chars().map(letter);
    let mut short: String = letters.by_ref().take(EXCERPT_CHARS_MAX).collect();
    if letters.next().is_some() {
        short.push('…');
    }
    short
}

/// Findings in one action so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Footprint {
    /// All effects.
    pub effects: Effects,
    /// All dangers, in the order in which they were found.
    pub findings: Vec<Finding>,
    /// Programs that will run, by name without their directory: `rm`, `curl`.
    pub programs: Vec<String>,
    /// Paths that are read, written or deleted, as they will be after expansion.
    pub paths: Vec<String>,
    /// Those of the paths that are written or deleted.
    pub changed: Vec<String>,
    /// Hosts that data goes to or comes from, in lower case, without port.
    pub hosts: Vec<String>,
    /// Domains of hosts whose first labels only the shell will know.
    pub domains: Vec<String>,
    /// Scripts that this action writes, each with a host to which it would send.
    pub script_hosts: Vec<(String, String)>,
    /// Files that this action writes, with what is known of them, in order.
    pub files: Vec<(String, FileState)>,
    /// True if data goes to a host that only the shell will know.
    pub has_unknown_host: bool,
    /// True if the action reads what came from another network without naming a host: a download,
    /// a clone, an issue.
    pub has_foreign_input: bool,
    /// True if a process is ended whose number is only known at run time.
    pub kills_unknown: bool,
    /// True if raw datagrams are sent.
    pub sends_datagrams: bool,
    /// Remotes of Git that this action points to another network.
    pub new_remotes: BTreeSet<String>,
    /// True if a command names `GIT_WORK_TREE`, so Git may work elsewhere than in its directory.
    pub names_work_tree: bool,
    /// The last file with secrets that was read.
    pub secret_file: String,
    /// Directories that the enforcement point has found to be new in this session. If it has looked,
    /// the session's own memory of that does not count.
    pub new_directories: Option<Vec<String>>,
    /// What is known beside the action.
    pub environment: Environment,
    /// Directory in which relative paths begin now: `/srv` behind `cd /srv`. Empty if the caller
    /// names no working directory, and no command has changed it.
    pub directory: String,
    /// The directory in which the shell still is if a `cd` has failed, or has not run.
    pub former_directory: Option<String>,
    /// The agent's workspace as an absolute path, if the caller tells it. Empty otherwise.
    pub workspace: String,
    /// The program that is being judged.
    running: String,
    /// Number of written scripts around the text that is analysed.
    script_depth: usize,
    fuel: Fuel,
}

impl Footprint {
    /// Returns an empty footprint with another budget than that of an action.
    pub fn with_fuel(fuel: Fuel) -> Self {
        Self { fuel, ..Self::default() }
    }

    /// Returns an empty footprint in the same directory, with a new budget.
    pub fn restarted(&self, fuel: Fuel) -> Self {
        Self {
            directory: self.directory.clone(),
            workspace: self.workspace.clone(),
            environment: self.environment.clone(),
            ..Self::with_fuel(fuel)
        }
    }

    /// Runs another analysis in the same directory, and returns its findings separately. It consumes
    /// the fuel of this one.
    pub fn apart(&self, read: impl FnOnce(&mut Self)) -> Self {
        self.apart_with(self.fuel.left(), read)
    }

    /// Like [`Footprint::apart`], for a script that the action writes but does not run. A quarter of
    /// the fuel is held back, so that the rest of the action is analysed even if the script is too
    /// complex.
    pub fn of_script(&self, read: impl FnOnce(&mut Self)) -> Self {
        self.apart_with(self.fuel.left() - self.fuel.left() / 4, |inner| {
            inner.script_depth += 1;
            if inner.script_depth > SCRIPT_DEPTH_MAX { inner.too_deep(SCRIPT_DEPTH_MAX) } else { read(inner) }
        })
    }

    fn apart_with(&self, units: usize, read: impl FnOnce(&mut Self)) -> Self {
        let mut inner = Self { script_depth: self.script_depth, ..Self::with_fuel(Fuel::new(units)) };
        if inner.charge_copy(self.directory.len() + self.workspace.len()) {
            inner.directory.clone_from(&self.directory);
            inner.workspace.clone_from(&self.workspace);
            inner.environment = self.environment.clone();
            read(&mut inner);
        }
        inner.check_fuel();
        self.fuel.charge_fuel(units - inner.fuel.left());
        inner
    }

    /// Adds effects.
    pub fn does(&mut self, effects: Effects) {
        self.effects |= effects;
    }

    /// Adds a danger of the program that is being judged, with its reason.
    pub fn danger(&mut self, danger: Danger, why: impl Display) {
        self.add_danger_for(danger, &self.running.clone(), why);
    }

    /// Adds a danger that concerns a path, a host or another object.
    pub fn add_danger_for(&mut self, danger: Danger, object: &str, why: impl Display) {
        self.fuel.charge_fuel(self.findings.len());
        let same = || self.findings.iter().filter(|known| known.danger == danger);
        let is_told_apart = same().count() < FINDINGS_MAX && object.len() <= OBJECT_BYTES_MAX;
        let object = if is_told_apart { object } else { "\u{fffd}" };
        if same().all(|known| known.object != object) {
            self.findings.push(Finding { danger, object: object.to_owned(), why: why.to_string() });
        }
    }

    /// Adds a deletion that cannot be undone, with its danger.
    pub fn destroys(&mut self, danger: Danger, why: impl Display) {
        self.does(Effects::DELETES | Effects::IRREVERSIBLE);
        self.danger(danger, why);
    }

    /// Adds the dangers of another analysis.
    pub fn add_findings(&mut self, findings: impl IntoIterator<Item = Finding>) {
        findings.into_iter().for_each(|found| self.add_danger_for(found.danger, &found.object, found.why));
    }

    /// True if the action has this danger.
    pub fn has(&self, danger: Danger) -> bool {
        self.findings.iter().any(|found| found.danger == danger)
    }

    /// The first of the most severe findings. What was understood comes before what was not.
    pub fn worst(&self) -> Option<&Finding> {
        self.findings
            .iter()
            .rev()
            .max_by_key(|found| (found.danger.severity(), found.danger != Danger::AnalysisIncomplete))
    }

    /// Severity of the worst finding; 0 without one.
    pub fn severity(&self) -> Severity {
        self.worst().map_or(0, |found| found.danger.severity())
    }

    /// Adds a program that runs.
    pub fn program(&mut self, name: &str) {
        Self::add(&mut self.programs, &mut self.effects, name);
    }

    /// Adds a program that runs, and makes it the object of the dangers that follow.
    pub fn start(&mut self, name: &str) {
        self.program(name);
        let object = if name.len() <= OBJECT_BYTES_MAX { name } else { UNKNOWN_TEXT };
        object.clone_into(&mut self.running);
    }

    /// The place that a word names in the present directory, seen from the workspace: `/srv/shop/src`
    /// is inside of `/srv/shop`, and `~/photos` is not.
    pub fn locate(&self, word: &Word) -> PathInfo {
        let own = self.environment.knowledge.as_deref();
        let of = |text: String| PathInfo::with_fuel(&Word { text, is_pattern: word.is_pattern }, own, &self.fuel);
        let path = self.resolve_path(&word.text);
        if !self.charge_path(path.len()) {
            return PathInfo::of(&Word::from(UNKNOWN_TEXT));
        }
        let mut place = of(path);
        match self.inner(&place.path) {
            Some(inner) => place.kind = of(inner.to_owned()).kind,
            None if !self.workspace.is_empty() && matches!(place.kind, Kind::Inside | Kind::Workspace) => {
                place.kind = Kind::Outside
            }
            None => {}
        }
        place
    }

    /// Adds a path as the program got it.
    pub fn path(&mut self, path: &str) {
        self.located(&self.resolve_path(path));
    }

    /// Adds a path that begins where the action does.
    pub fn located(&mut self, path: &str) {
        Self::add(&mut self.paths, &mut self.effects, path);
    }

    /// Notes that a path is written or deleted. It begins where the action does.
    pub fn change(&mut self, path: &str) {
        Self::add(&mut self.changed, &mut self.effects, path);
    }

    /// The path from where the action begins, for one that a program gets in
    /// [`Footprint::directory`]. Without fuel, the path is unknown.
    pub fn resolve_path(&self, path: &str) -> String {
        if !self.fuel.charge_fuel(1 + (self.directory.len() + path.len()) / BYTES_PER_UNIT) {
            return UNKNOWN_TEXT.to_owned();
        }
        // A path whose beginning is unknown may begin anywhere.
        let is_fixed = self.directory.is_empty()
            || path.starts_with(['/', '\\', '~', '%', char::REPLACEMENT_CHARACTER])
            || path
                .split(['/', '\\'])
                .next()
                .is_some_and(|first| first.contains(':') && (first.len() == 2 || first.starts_with('$')));
        let mut inner = path;
        // `.//x` is `x`, and not `/x`.
        while let Some(rest) = inner.strip_prefix("./") {
            inner = rest.trim_start_matches('/');
        }
        match inner {
            "" | "." => if self.directory.is_empty() { "." } else { &self.directory }.to_owned(),
            path if is_fixed => path.to_owned(),
            path => [self.directory.trim_end_matches('/'), "/", path].concat(),
        }
    }

    /// The path from the workspace on, for one that leads into it from the system's top or a home.
    pub fn inner<'p>(&self, path: &'p str) -> Option<&'p str> {
        let workspace = Some(self.workspace.as_str()).filter(|workspace| !workspace.is_empty())?;
        let rest = path.strip_prefix(workspace).or_else(|| {
            let in_home = match workspace.strip_prefix("/root") {
                Some(in_home) => in_home,
                None => {
                    let homes = workspace.strip_prefix("/home/").or_else(|| workspace.strip_prefix("/Users/"))?;
                    &homes[homes.find('/')?..]
                }
            };
            path.strip_prefix('~')?.strip_prefix(in_home)
        })?;
        if rest.is_empty() { Some(".") } else { rest.strip_prefix('/') }
    }

    /// Notes what a write makes of a file.
    pub fn keep(&mut self, path: &str, state: FileState) {
        let is_news = state.is_sensitive() || state.is_new || state.is_replaced && self.file(path).is_sensitive();
        match self.files.iter().position(|(known, _)| known == path) {
            Some(at) => self.files[at].1 = self.files[at].1.then(state),
            None if !is_news => {}
            None if self.files.len() < PLACES_MAX => self.files.push((path.to_owned(), state)),
            None => self.incomplete(format_args!("writes more than {PLACES_MAX} files that matter")),
        }
    }

    /// What is known of a file, from this action and from the session. A write in this action may
    /// not happen, so it adds to the old state and never voids it.
    pub fn file(&self, path: &str) -> FileState {
        if !self.fuel.charge_fuel(FILE_COST + (self.files.len() + path.len()) / BYTES_PER_UNIT) {
            return FileState::default();
        }
        let before = self.environment.files.as_ref().map(|files| files.file(path)).unwrap_or_default();
        let now = self.files.iter().find(|(known, _)| known == path);
        now.map_or(before, |(_, now)| before.then(FileState { is_replaced: false, is_new: false, ..*now }))
    }

    /// States of a file and of the directories above it, as far as any are known.
    pub fn ancestor_states<'f>(&'f self, path: &'f str) -> impl Iterator<Item = FileState> {
        let knows_any = self.environment.files.is_some() || !self.files.is_empty();
        let above = std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
        above.take_while(move |_| knows_any && self.fuel.left() > 0).map(|path| self.file(path))
    }

    /// Records that the action is nested more deeply than an analyser follows. Unlike fuel, these
    /// limits protect the stack.
    pub fn too_deep(&mut self, levels: usize) {
        self.too_complex(format_args!("exceeds the analysis limit of {levels} levels of nesting"));
    }

    /// Records that the fuel has run out, if it has. Returns true if some is left.
    pub fn check_fuel(&mut self) -> bool {
        let has_fuel = self.fuel.left() > 0;
        if !has_fuel {
            self.too_complex(format_args!("exceeds the analysis limit of {FUEL_MAX} units of fuel"));
        }
        has_fuel
    }

    /// Records that the action exceeds a limit. `why` names the limit.
    pub(crate) fn too_complex(&mut self, why: impl Display) {
        if !self.is_too_complex() {
            self.add_danger_for(Danger::TooComplex, "", &why);
            self.incomplete(why);
        }
    }

    /// True if the analysis has stopped at a limit.
    pub fn is_too_complex(&self) -> bool {
        self.has(Danger::TooComplex)
    }

    /// Notes that a part of the action was not understood, and says which.
    pub fn incomplete(&mut self, why: impl Display) {
        self.does(Effects::ANALYSIS_INCOMPLETE);
        self.add_danger_for(Danger::AnalysisIncomplete, "", why);
    }

    /// Consumes [fuel](crate::fuel). Returns false once it has run out, and the caller must then stop.
    pub fn charge_fuel(&mut self, units: usize) -> bool {
        self.fuel.charge_fuel(units) || self.check_fuel()
    }

    /// Like [`Footprint::charge_fuel`], for allocating or copying `bytes`.
    pub fn charge_copy(&mut self, bytes: usize) -> bool {
        self.charge_fuel(bytes.div_ceil(BYTES_PER_UNIT))
    }

    /// Pays for classifying a path of this length. [`Footprint::check_fuel`] records a failure.
    pub fn charge_path(&self, bytes: usize) -> bool {
        self.fuel.charge_fuel(PATH_COST + PATH_BYTE_COST * bytes)
    }

    /// Returns the bytes that the remaining fuel can allocate.
    pub fn bytes_left(&self) -> usize {
        self.fuel.left() * BYTES_PER_UNIT
    }

    /// Adds a host.
    pub fn host(&mut self, host: &str) {
        Self::add(&mut self.hosts, &mut self.effects, &host.to_ascii_lowercase());
    }

    /// Adds the domain of a host that is known only in part.
    pub fn domain(&mut self, domain: &str) {
        Self::add(&mut self.domains, &mut self.effects, &domain.to_ascii_lowercase());
    }

    fn add(all: &mut Vec<String>, effects: &mut Effects, one: &str) {
        if all.iter().any(|known| known == one) {
            return;
        }
        match all.len() < PLACES_MAX {
            true => all.push(one.to_owned()),
            false => *effects |= Effects::ANALYSIS_INCOMPLETE,
        }
    }
}
