//! Collects the results of all analysers for one action.

pub(crate) mod credentials;
mod origins;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use super::Effects;
use super::danger::{BLOCKED, Danger, Finding, Severity};
use super::environment::{Environment, FileState};
use super::fuel::{BYTES_PER_UNIT, FUEL_MAX, Fuel};
use super::local::LocalState;
use super::paths::{HOME_PARENTS, HomeDirectories, PathInfo, PathKind, RelocatedPaths, WorkTrees};
use super::reach::Reach;
use super::word::{UNKNOWN_TEXT, Word};
use credentials::{Credential, CredentialPositions, Credentials};
use origins::Origins;

/// Maximum number of entries in each list of paths, hosts or programs in an analysis result.
///
/// A longer list is truncated, and the action gets the effect [`Effects::ANALYSIS_INCOMPLETE`]. The
/// action is then blocked if its policy reads the truncated list.
pub const LIST_ENTRIES_MAX: usize = 128;
/// Maximum number of distinct findings for each kind of danger. Further findings are merged into
/// one finding whose object (the path, host or program that it concerns) is unknown.
pub const FINDINGS_MAX: usize = 16;
/// Maximum length in bytes of a finding's object, which is the path, host or program that the
/// finding concerns. A longer object is recorded as unknown.
const OBJECT_BYTES_MAX: usize = 512;

/// Maximum nesting depth of scripts that write other scripts.
const SCRIPT_DEPTH_MAX: usize = 3;

/// Fuel cost of classifying a path. Each byte of the path adds `PATH_BYTE_COST`.
const PATH_COST: usize = 256;
const PATH_BYTE_COST: usize = 3;
/// Fuel cost of looking up the recorded state of a file, in addition to the cost that depends on
/// the path length.
const FILE_COST: usize = 16;

/// Maximum length of a command excerpt in a decision reason, in characters.
const EXCERPT_CHARS_MAX: usize = 80;

/// Returns `true` if the finding is about reading a configuration file such as `.env`, and not a key.
pub fn is_settings_read(finding: &Finding) -> bool {
    let is_settings = |path_info: PathInfo| path_info.is_secret() && !path_info.is_key();
    finding.danger == Danger::ReadsSecrets && is_settings(PathInfo::classify(&finding.object.as_str().into()))
}

/// Formats `text` for display in a decision reason. Parts that are only known at run time are
/// replaced by `…`, control characters are replaced by spaces, and long text is truncated with `…`.
pub fn display_text(text: &str) -> String {
    let sanitise = |ch: char| match ch {
        char::REPLACEMENT_CHARACTER => '…',
        _ if ch.is_control() => ' ',
        _ => ch,
    };
    let mut chars = text.chars().map(sanitise);
    let mut excerpt: String = chars.by_ref().take(EXCERPT_CHARS_MAX).collect();
    if chars.next().is_some() {
        excerpt.push('…');
    }
    excerpt
}

/// A package that a command may download, other than one that the knowledge base lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Package {
    /// The name in lower case and without a version, or the whole specifier if it selects its own source.
    pub name: String,
    /// Whether the command prefers a copy that the project has installed, as `npx jest` does.
    pub may_be_installed: bool,
}

/// The effects, dangers and targets found so far in one action, together with the analyser's
/// working state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The union of all effects found.
    pub effects: Effects,
    /// The subset of `effects` that only the tool's untrusted annotations claim.
    pub hinted_effects: Effects,
    /// All dangers, in the order in which they were found.
    pub findings: Vec<Finding>,
    /// The names of the programs that will run, without their directory, such as `rm` or `curl`.
    pub programs: Vec<String>,
    /// The packages that the action may download by name.
    pub packages: Vec<Package>,
    /// The paths that are read, written or deleted, after shell expansion.
    pub paths: Vec<String>,
    /// The subset of `paths` that is written or deleted.
    pub changed_paths: Vec<String>,
    /// What the action may reach in addition to `programs`, `paths`, `changed_paths` and `hosts`.
    pub reach: Reach,
    /// The hosts that the action exchanges data with, in lower case and without a port.
    pub hosts: Vec<String>,
    /// The domains of hosts whose names are only partly known, such as `example.com` for
    /// `$HOST.example.com`.
    pub domains: Vec<String>,
    /// The hosts to which the scripts that this action writes would send data, as pairs of script
    /// path and host.
    pub script_hosts: Vec<(String, String)>,
    /// The files that this action writes and their resulting states, in order.
    pub written_files: Vec<(String, FileState)>,
    /// Whether data is sent to a host that is only determined at run time.
    pub has_unknown_host: bool,
    /// Whether a program sends data to a destination that may be missing from `hosts`, such as a
    /// Git remote or a storage bucket.
    pub has_implicit_destination: bool,
    /// Whether all data that is sent to `hosts` is written out in the arguments of an HTTP client.
    /// It is `None` if no such client runs and nothing is sent.
    pub sends_only_arguments: Option<bool>,
    /// Whether the action reads content that came from an external network, although the action
    /// names no host. Examples of such content are a downloaded file, a cloned repository and an
    /// issue in a bug tracker.
    pub has_external_input: bool,
    /// Whether the tool is known to change nothing. This is `false` for a tool whose effects are
    /// unknown, even if the only effect that its arguments reveal is a read.
    pub is_read_only: bool,
    /// Whether the tool is known to do something other than running code, whatever its arguments are.
    pub has_own_operation: bool,
    /// Whether the action reads from a raw socket to another network, as `nc` and `/dev/tcp` do.
    pub reads_socket: bool,
    /// Whether the action kills a process whose ID is only known at run time.
    pub kills_unknown_process: bool,
    /// The Git remotes that this action configures with an external URL.
    pub new_remotes: BTreeSet<String>,
    /// Whether a command mentions `GIT_WORK_TREE`, in which case Git may operate outside the
    /// current directory.
    pub mentions_work_tree: bool,
    /// Whether a command was assumed to lose work, where [local facts](crate::local) could have shown
    /// otherwise.
    pub is_missing_local_facts: bool,
    /// The [fingerprints](crate::local::Loss::fingerprint) of the content that the action destroys.
    pub loss_fingerprints: BTreeSet<u32>,
    /// The path and the [digest](crate::local::Script::digest) of each script that the action runs. For a script
    /// without a report, the effects that the session has recorded stand in for the digest.
    pub script_digests: BTreeSet<String>,
    /// The destinations of the copies that destroy content. Such a path may be a directory, of which only
    /// some files are affected.
    pub copy_destinations: BTreeSet<String>,
    pub(crate) local_state: LocalState,
    /// The paths of the files with secrets that have been read so far.
    pub secret_files: Vec<String>,
    /// Whether any of `secret_files` contains credentials that directly grant access.
    pub has_key_file: bool,
    /// Whether the current command reads a personal file outside the workspace.
    pub has_personal_file: bool,
    /// The URLs and host names that the current command gives to programs whose data flow is unknown.
    pub opaque_addresses: BTreeSet<String>,
    /// The addresses of the proxies that the action has set so far. Each is assumed to apply to all
    /// later requests.
    pub proxies: BTreeSet<String>,
    /// The tokens and passwords that the action uses.
    pub credentials: Vec<Credential>,
    /// The objects of the [`Danger::SendsCredentials`] findings whose credential has a name. Any
    /// other object may stand for several credentials.
    pub named_credentials: BTreeSet<String>,
    /// The credentials in the arguments, input and environment of the current program.
    pub program_credentials: Credentials,
    /// Where the credentials of the current shell command are.
    pub credential_positions: CredentialPositions,
    /// The known text of all request bodies, except for fields that authenticate.
    pub request_bodies: String,
    /// The credentials that the current source code mentions.
    pub mentioned_credentials: Credentials,
    /// The custom knowledge base entries and session files that are available to the analysis.
    pub environment: Environment,
    /// The current directory, against which relative paths are resolved, for example `/srv` after
    /// `cd /srv`. Empty if the caller gave no working directory and no command has changed it.
    pub directory: String,
    /// The directory that the shell would still be in if a `cd` failed or was skipped.
    pub fallback_directory: Option<String>,
    /// The absolute path of the agent's workspace, or empty if the caller did not provide it.
    pub workspace: String,
    /// The paths of the user's home directory, if the caller provided them.
    pub home_directories: Arc<HomeDirectories>,
    /// The Git work trees, if the caller provided them.
    pub work_trees: WorkTrees,
    /// The protected files that the caller has reported to be in unusual places.
    pub(crate) relocated: RelocatedPaths,
    /// The commands that caused the findings.
    pub(crate) origins: Origins,
    /// The name of the program that is currently being analysed.
    current_program: String,
    /// The nesting depth of written scripts. It is 0 in the action itself, 1 in a script that the
    /// action writes, 2 in a script written by that script, and so on.
    script_depth: usize,
    fuel: Fuel,
}

impl Footprint {
    /// Returns an empty footprint with the given fuel budget instead of the default budget of an
    /// action.
    pub fn with_fuel(fuel: Fuel) -> Self {
        Self { fuel, ..Self::default() }
    }

    /// Returns an empty footprint with the same directory, workspace and environment, and a new
    /// fuel budget.
    pub fn reset_with_fuel(&self, fuel: Fuel) -> Self {
        Self {
            directory: self.directory.clone(),
            workspace: self.workspace.clone(),
            home_directories: Arc::clone(&self.home_directories),
            relocated: self.relocated.clone(),
            environment: self.environment.clone(),
            ..Self::with_fuel(fuel)
        }
    }

    /// Runs a nested analysis in the same directory and returns its results separately. The fuel
    /// that the nested analysis uses is charged to this footprint.
    pub fn analyse_separately(&self, analyse: impl FnOnce(&mut Self)) -> Self {
        self.analyse_with_budget(self.fuel.remaining(), analyse)
    }

    /// Like [`Footprint::analyse_separately`], for a script that the action writes but does not
    /// run. The script may use only three quarters of the remaining fuel. Even if the script is too
    /// complex, some fuel is left for the rest of the action.
    pub fn analyse_unexecuted(&self, analyse: impl FnOnce(&mut Self)) -> Self {
        self.analyse_with_budget(self.fuel.remaining() - self.fuel.remaining() / 4, |nested| {
            nested.script_depth += 1;
            if nested.script_depth > SCRIPT_DEPTH_MAX {
                nested.mark_too_deep(SCRIPT_DEPTH_MAX)
            } else {
                analyse(nested)
            }
        })
    }

    /// Runs a nested analysis with `units` of fuel, and charges this footprint for the units that
    /// it uses.
    fn analyse_with_budget(&self, units: usize, analyse: impl FnOnce(&mut Self)) -> Self {
        let mut nested = Self { script_depth: self.script_depth, ..Self::with_fuel(Fuel::new(units)) };
        if nested.charge_copy(self.directory.len() + self.workspace.len()) {
            nested.directory.clone_from(&self.directory);
            nested.workspace.clone_from(&self.workspace);
            nested.home_directories = Arc::clone(&self.home_directories);
            nested.relocated = self.relocated.clone();
            nested.environment = self.environment.clone();
            analyse(&mut nested);
        }
        nested.check_fuel();
        self.fuel.charge_fuel(units - nested.fuel.remaining());
        nested
    }

    /// Returns `true` while a script is analysed that the action writes but does not run.
    pub fn is_in_script(&self) -> bool {
        self.script_depth > 0
    }

    /// Adds `effects` to the action's effects. If a program sends data, the destination is assumed
    /// to be implicit. Use `network::analyse_send` if the host is known.
    pub fn add_effects(&mut self, effects: Effects) {
        self.effects |= effects;
        self.has_implicit_destination |= effects.contains(Effects::SENDS) && !self.current_program.is_empty();
    }

    /// Adds a finding about the program that is currently being analysed. `reason` is the
    /// human-readable description.
    pub fn add_danger(&mut self, danger: Danger, reason: impl Display) {
        self.add_danger_for(danger, &self.current_program.clone(), reason);
    }

    /// Adds a finding about `object`, such as a path or a host, unless the same danger is already
    /// recorded for that object.
    pub fn add_danger_for(&mut self, danger: Danger, object: &str, reason: impl Display) {
        self.fuel.charge_fuel(self.findings.len());
        let same_danger = || self.findings.iter().filter(|existing| existing.danger == danger);
        let is_tracked_separately = same_danger().count() < FINDINGS_MAX && object.len() <= OBJECT_BYTES_MAX;
        let object = if is_tracked_separately { object } else { "\u{fffd}" };
        self.origins.add(danger, object);
        if same_danger().all(|existing| existing.object != object) {
            self.findings.push(Finding { danger, object: object.to_owned(), why: reason.to_string() });
        }
    }

    /// Records an irreversible deletion and adds a finding for it.
    pub fn add_deletion_danger(&mut self, danger: Danger, reason: impl Display) {
        self.add_effects(Effects::DELETES | Effects::IRREVERSIBLE);
        self.add_danger(danger, reason);
    }

    /// Records that the action runs code from the network. Installers are downloaded, whereas code
    /// from a raw socket is a reverse shell.
    pub fn add_remote_code_danger(&mut self, reason: impl Display) {
        if self.reads_socket {
            self.add_danger(Danger::OpensBackdoor, "runs commands from a network connection (reverse shell)");
        }
        self.add_danger(Danger::RunsRemoteCode, reason);
    }

    /// Merges the findings of another analysis into this footprint.
    pub fn add_findings(&mut self, findings: impl IntoIterator<Item = Finding>) {
        findings.into_iter().for_each(|finding| self.add_danger_for(finding.danger, &finding.object, finding.why));
    }

    /// Analyses a call that the action may or may not make, such as the arguments of an unknown
    /// program. `caller` names that program or tool.
    ///
    /// A guess must not block an action, so the worst dangers become [`Danger::UnconfirmedHarm`].
    /// Returns `false` if the call was too complex, in which case the caller must stop guessing.
    pub(crate) fn analyse_speculatively(&mut self, caller: &str, analyse: impl FnOnce(&mut Self)) -> bool {
        let nested = self.analyse_unexecuted(analyse);
        // The caller itself is not analysed, so it is no worse if a part of the call is not.
        let findings = || nested.findings.iter().filter(|finding| finding.danger != Danger::AnalysisIncomplete);
        for Finding { danger, object, why: reason } in findings() {
            let danger = if danger.severity() < BLOCKED { *danger } else { Danger::UnconfirmedHarm };
            self.add_danger_for(danger, object, format_args!("passes {} a call that {reason}", display_text(caller)));
        }
        if findings().next().is_some() || nested.effects.contains(Effects::SENDS) {
            self.effects |= nested.effects.difference(Effects::ANALYSIS_INCOMPLETE);
            self.has_unknown_host |= nested.has_unknown_host;
            nested.hosts.iter().for_each(|host| self.add_host(host));
        }
        !nested.is_too_complex()
    }

    /// Returns `true` if any finding has the given danger.
    pub fn has_danger(&self, danger: Danger) -> bool {
        self.findings.iter().any(|finding| finding.danger == danger)
    }

    /// Returns the most severe finding, or the earliest one if several are equally severe. At equal
    /// severity, a specific danger is preferred over `AnalysisIncomplete`.
    pub fn worst_finding(&self) -> Option<&Finding> {
        self.findings
            .iter()
            .rev()
            .max_by_key(|finding| (finding.danger.severity(), finding.danger != Danger::AnalysisIncomplete))
    }

    /// Returns the highest severity among the findings, or 0 if there are no findings.
    pub fn severity(&self) -> Severity {
        self.worst_finding().map_or(0, |finding| finding.danger.severity())
    }

    /// Records that the action runs the program `name`.
    pub fn add_program(&mut self, name: &str) {
        Self::push_unique(&mut self.programs, &mut self.effects, name);
    }

    /// Records that the action runs the program `name`, and attributes later calls of
    /// [`Footprint::add_danger`] to that program.
    pub fn enter_program(&mut self, name: &str) {
        self.add_program(name);
        let object = if name.len() <= OBJECT_BYTES_MAX { name } else { UNKNOWN_TEXT };
        object.clone_into(&mut self.current_program);
    }

    /// Resolves `word` against the current directory and classifies the path relative to the
    /// workspace.
    ///
    /// For example, if the workspace is `/srv/shop`, then `/srv/shop/src` is inside it and
    /// `~/photos` is not.
    pub fn classify_path(&self, word: &Word) -> PathInfo {
        let custom = self.environment.knowledge.as_deref();
        let classify = |text: String| {
            PathInfo::with_fuel(&Word { text: text.into(), is_pattern: word.is_pattern }, custom, &self.fuel)
        };
        let path = self.resolve_path(&word.text);
        if !self.charge_path(path.len()) {
            return PathInfo::classify(&Word::from(UNKNOWN_TEXT));
        }
        let mut path_info = classify(path);
        if let Some(rest) = self.home_directories.strip_unconventional(&path_info.path) {
            let in_home = classify(format!("~{rest}"));
            path_info.add_home_protections(&in_home);
        }
        for usual_path in self.relocated.usual_paths(&path_info.path, word.is_pattern, &self.fuel) {
            if self.charge_path(usual_path.len()) {
                path_info.traits = path_info.traits.union(classify(usual_path).traits.without_lenient());
            }
        }
        match self.workspace_relative(&path_info.path) {
            Some(relative) => path_info.kind = classify(relative.to_owned()).kind,
            // The form of the path suggests the workspace, but the actual workspace is elsewhere.
            None if !self.workspace.is_empty()
                && matches!(path_info.kind, PathKind::InWorkspace | PathKind::Workspace) =>
            {
                path_info.kind = PathKind::OutsideWorkspace
            }
            None => {}
        }
        path_info
    }

    /// Resolves a program's path argument against the current directory and records the result.
    pub fn add_path(&mut self, path: &str) {
        self.add_resolved_path(&self.resolve_path(path));
    }

    /// Records a path that is already resolved. A resolved path is either absolute or relative to
    /// the directory in which the action starts.
    pub fn add_resolved_path(&mut self, path: &str) {
        Self::push_unique(&mut self.paths, &mut self.effects, path);
    }

    /// Records that a file with secrets is read. The path must already be resolved.
    pub fn add_secret_file(&mut self, path: &str, is_key: bool) {
        self.has_key_file |= is_key;
        // One path beyond the limit is enough to produce a finding with an unknown object.
        if self.secret_files.len() <= FINDINGS_MAX {
            Self::push_unique(&mut self.secret_files, &mut self.effects, path);
        }
    }

    /// Records that a path is written or deleted. The path must already be resolved.
    pub fn add_changed_path(&mut self, path: &str) {
        Self::push_unique(&mut self.changed_paths, &mut self.effects, path);
    }

    /// Resolves `path` against [`Footprint::directory`].
    ///
    /// The result is absolute or relative to the action's initial directory. If the fuel has run
    /// out, the result is an unknown path.
    pub fn resolve_path(&self, path: &str) -> String {
        if !self.fuel.charge_fuel(1 + (self.directory.len() + path.len()) / BYTES_PER_UNIT) {
            return UNKNOWN_TEXT.to_owned();
        }

        // A drive such as `C:`, or a PowerShell variable such as `$env:TEMP`.
        let is_windows_root = |first: &str| first.contains(':') && (first.len() == 2 || first.starts_with('$'));
        // If the start of a path is only known at run time, the path may be absolute, so the
        // current directory is not prepended.
        let is_rooted = self.directory.is_empty()
            || path.starts_with(['/', '\\', '~', '%', char::REPLACEMENT_CHARACTER])
            || path.split(['/', '\\']).next().is_some_and(is_windows_root);
        let mut trimmed = path;
        // Strip repeated slashes too, because `.//x` means `x` and not `/x`.
        while let Some(rest) = trimmed.strip_prefix("./") {
            trimmed = rest.trim_start_matches('/');
        }
        match trimmed {
            "" | "." => if self.directory.is_empty() { "." } else { &self.directory }.to_owned(),
            path if is_rooted => path.to_owned(),
            path => [self.directory.trim_end_matches('/'), "/", path].concat(),
        }
    }

    /// Converts an absolute path, or a path that starts with `~`, to a path relative to the
    /// workspace. Returns `None` if the path is outside the workspace or the workspace is unknown.
    pub fn workspace_relative<'p>(&self, path: &'p str) -> Option<&'p str> {
        let workspace = Some(self.workspace.as_str()).filter(|workspace| !workspace.is_empty())?;
        let rest = path.strip_prefix(workspace).or_else(|| {
            // Compare `~/shop` with the part of the workspace after its home directory.
            let in_home = match workspace.strip_prefix("/root") {
                Some(in_home) => in_home,
                None => {
                    let user_and_rest = HOME_PARENTS.into_iter().find_map(|parent| workspace.strip_prefix(parent))?;
                    &user_and_rest[user_and_rest.find('/')?..]
                }
            };
            path.strip_prefix('~')?.strip_prefix(in_home)
        })?;
        if rest.is_empty() { Some(".") } else { rest.strip_prefix('/') }
    }

    /// Records the state of a file after a write, if that state is relevant to later analysis.
    pub fn record_file_state(&mut self, path: &str, state: FileState) {
        let is_relevant =
            state.is_sensitive() || state.is_new || state.is_replaced && self.file_state(path).is_sensitive();
        match self.written_files.iter().position(|(existing, _)| existing == path) {
            Some(pos) => self.written_files[pos].1 = self.written_files[pos].1.followed_by(state),
            None if !is_relevant => {}
            None if self.written_files.len() < LIST_ENTRIES_MAX => self.written_files.push((path.to_owned(), state)),
            None => self.mark_incomplete(format_args!(
                "writes more than {LIST_ENTRIES_MAX} new or sensitive files, which is too many to track"
            )),
        }
    }

    /// Returns the state of a file, combining the session's earlier writes with the writes of this
    /// action.
    ///
    /// A write in this action might be skipped at run time, so it only adds to the file's earlier
    /// state. For example, a file that contained secrets is still treated as secret after this
    /// action overwrites it.
    pub fn file_state(&self, path: &str) -> FileState {
        if !self.fuel.charge_fuel(FILE_COST + (self.written_files.len() + path.len()) / BYTES_PER_UNIT) {
            return FileState::default();
        }
        let session_state = self.environment.files.as_ref().map(|files| files.file_state(path)).unwrap_or_default();
        let action_state = self.written_files.iter().find(|(existing, _)| existing == path);
        action_state.map_or(session_state, |(_, action_state)| {
            session_state.followed_by(FileState { is_replaced: false, is_new: false, ..*action_state })
        })
    }

    /// Returns the states of `path` and of each of its parent directories, innermost first. The
    /// iterator is empty if no files are tracked.
    pub fn ancestor_states<'f>(&'f self, path: &'f str) -> impl Iterator<Item = FileState> {
        let has_tracked_files = self.environment.files.is_some() || !self.written_files.is_empty();
        let ancestors = std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
        ancestors.take_while(move |_| has_tracked_files && self.fuel.remaining() > 0).map(|path| self.file_state(path))
    }

    /// Records that the action exceeds an analyser's nesting limit of `levels`. Nesting limits
    /// prevent stack overflows, which fuel alone does not.
    pub fn mark_too_deep(&mut self, levels: usize) {
        self.mark_too_complex(format_args!("exceeds the analysis limit of {levels} levels of nesting"));
    }

    /// Returns `true` if fuel remains. Otherwise records that the action is too complex.
    pub fn check_fuel(&mut self) -> bool {
        let has_fuel = self.fuel.remaining() > 0;
        if !has_fuel {
            self.mark_too_complex(format_args!("exceeds the analysis limit of {FUEL_MAX} units of work"));
        }
        has_fuel
    }

    /// Records that the action exceeds an analysis limit, which `reason` describes.
    pub(crate) fn mark_too_complex(&mut self, reason: impl Display) {
        if !self.is_too_complex() {
            self.add_danger_for(Danger::TooComplex, "", &reason);
            self.mark_incomplete(reason);
        }
    }

    /// Returns `true` if the analysis stopped because it reached a limit.
    pub fn is_too_complex(&self) -> bool {
        self.has_danger(Danger::TooComplex)
    }

    /// Records that part of the action could not be analysed. `reason` describes that part.
    pub fn mark_incomplete(&mut self, reason: impl Display) {
        self.add_effects(Effects::ANALYSIS_INCOMPLETE);
        self.add_danger_for(Danger::AnalysisIncomplete, "", reason);
    }

    /// Consumes [fuel](crate::fuel). Returns `false` if the fuel has run out, in which case the
    /// caller must stop.
    pub fn charge_fuel(&mut self, units: usize) -> bool {
        self.fuel.charge_fuel(units) || self.check_fuel()
    }

    /// Like [`Footprint::charge_fuel`], for allocating or copying `bytes`.
    pub fn charge_copy(&mut self, bytes: usize) -> bool {
        self.charge_fuel(bytes.div_ceil(BYTES_PER_UNIT))
    }

    /// Consumes the fuel for classifying a path of length `bytes`, and returns `false` if the fuel
    /// has run out. The action is not marked as too complex until [`Footprint::check_fuel`] is
    /// called.
    pub fn charge_path(&self, bytes: usize) -> bool {
        self.fuel.charge_fuel(PATH_COST + PATH_BYTE_COST * bytes)
    }

    /// Returns the remaining units of fuel.
    pub(crate) fn fuel_left(&self) -> usize {
        self.fuel.remaining()
    }

    /// Returns the number of bytes that can be allocated with the remaining fuel.
    pub fn bytes_left(&self) -> usize {
        self.fuel.remaining() * BYTES_PER_UNIT
    }

    /// Records a package that the action may download. If the list is full, marks the analysis as incomplete.
    pub fn add_package(&mut self, package: Package) {
        if self.packages.len() == LIST_ENTRIES_MAX {
            self.effects |= Effects::ANALYSIS_INCOMPLETE;
        } else if !self.packages.contains(&package) {
            self.packages.push(package);
        }
    }

    /// Records a host that the action contacts.
    pub fn add_host(&mut self, host: &str) {
        Self::push_unique(&mut self.hosts, &mut self.effects, &host.to_ascii_lowercase());
    }

    /// Records the domain suffix of a host whose full name is unknown.
    pub fn add_domain(&mut self, domain: &str) {
        Self::push_unique(&mut self.domains, &mut self.effects, &domain.to_ascii_lowercase());
    }

    /// Appends `item` to `list` unless it is already there. If the list is full, marks the analysis
    /// as incomplete instead.
    fn push_unique(list: &mut Vec<String>, effects: &mut Effects, item: &str) {
        if list.iter().any(|existing| existing == item) {
            return;
        }
        if list.len() < LIST_ENTRIES_MAX {
            list.push(item.to_owned());
        } else {
            *effects |= Effects::ANALYSIS_INCOMPLETE;
        }
    }
}
