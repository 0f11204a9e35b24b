//! Analyses what programs such as `rm`, `find`, `git`, `curl` and `kubectl` do with their
//! arguments.
//!
//! The knowledge base ([`Knowledge`]) lists the known programs and names a parser for each. The
//! submodules implement these parsers, which record a program's effects and dangers in a
//! [`Footprint`]. An unknown program is assumed to run code and to be able to change any path that
//! is passed to it.

mod archives;
mod args;
mod containers;
pub(crate) mod credentials;
mod databases;
mod disks;
pub(crate) mod file_access;
pub(crate) mod files;
mod find;
mod git;
pub mod installs;
mod interpreters;
pub(crate) mod links;
pub(crate) mod losses;
pub(crate) mod network;
mod packages;
mod parsers;
mod protected;
mod reach;
mod readers;
mod secret_filters;
mod sed;
pub mod self_protection;
mod services;
pub(crate) mod system;
#[cfg(test)]
mod tests;
pub mod text;
mod verbs;
pub(crate) mod windows;
mod wrappers;
mod xargs;

use super::knowledge::Knowledge;
use super::knowledge::paths::PathTrait;
use super::paths::{self, PathInfo};
pub use super::word::is_in;
pub use super::word::{UNKNOWN, UNKNOWN_TEXT, WORD_BYTES, Word, memory_bytes};
use super::{Effects, Footprint};
use crate::Danger;
use crate::footprint::credentials::Credentials;
use crate::text::normalise::{Form, Normalised};
use parsers::SUBCOMMAND_PROGRAMS;
pub use verbs::is_bulk_delete;

/// Maximum nesting depth of programs that run other programs. For example, `sudo env sh -c "…"` has
/// three levels.
pub const DEPTH_MAX: usize = 12;
/// Fixed fuel cost of analysing one program. Its arguments are charged separately.
const PROGRAM_COST: usize = 256;
/// Programs that run commands on this machine, and in a directory that the analysis tracks. Any other
/// program may run them elsewhere, as `ssh` and `docker` do.
const LOCAL_LAUNCHERS: &str =
    "bash command dash env find nice node nohup npx perl python ruby sh sudo time timeout xargs zsh";

/// Environment variables that make the dynamic linker load a library into a program.
pub const PRELOAD_VARIABLES: [&str; 3] = ["DYLD_INSERT_LIBRARIES", "LD_AUDIT", "LD_PRELOAD"];

/// Describes data that flows through a pipe or out of a command substitution.
///
/// A flow consists of the data's text, if that is known, and of flags that describe the data's
/// origin and sensitivity.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Flow {
    /// The text of the data, if it is known, as for `echo rm | sh` or a here-document. The output
    /// of `find` is represented by glob patterns such as `src/**/*.pyc`.
    pub text: Option<String>,
    /// Whether the data came from the network.
    pub is_from_network: bool,
    /// Whether the data contains a key file or a store of secrets, such as `.env` or all environment
    /// variables.
    pub is_secret: bool,
    /// The individual tokens and passwords that the data contains.
    pub credentials: Credentials,
    /// Whether the data contains the value of a secret environment variable without its name. Redaction
    /// cannot recognise such a value.
    pub has_bare_secret: bool,
    /// Whether the data contains environment variables as `NAME=value` lines.
    pub has_environment: bool,
    /// Whether the data contains private keys or passwords that can be used to log in.
    pub is_key: bool,
    /// Whether the data contains the content of a secret file. Printing it reveals the secrets to
    /// the agent that runs the command.
    pub has_secret_file: bool,
    /// Whether all data from secret files is still in `NAME=value` lines, as in `.env`.
    pub has_settings: bool,
    /// Whether the data comes from outside the workspace, like a personal file or a database dump.
    pub has_private_file: bool,
    /// Whether the data is a list of files or other objects to act on, such as the output of
    /// `find`, `ls` or `git branch`.
    pub is_listing: bool,
    /// Whether the data contains the content of local files.
    pub has_files: bool,
    /// Whether a program such as `base64 -d` or `rev` produced the data from obfuscated input.
    pub is_obfuscated: bool,
    /// Whether nothing is known about the data except that it exists. Without this flag, the piped output of an
    /// unknown program would look like no input. [`Flow::merge_flags`] does not copy it.
    pub is_opaque: bool,
}

impl Flow {
    /// Returns `true` if there is no data, that is, no text and no flags.
    pub fn is_absent(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the text, or the [`UNKNOWN`] placeholder if the text is not known.
    pub fn text_or_unknown(&self) -> &str {
        self.text.as_deref().unwrap_or(UNKNOWN_TEXT)
    }

    /// Returns the length of the text in bytes, or 0 if the text is not known.
    pub fn text_bytes(&self) -> usize {
        self.text.as_ref().map_or(0, String::len)
    }

    /// Returns a copy of the flags without the text.
    pub fn without_text(&self) -> Self {
        Self { text: None, ..*self }
    }

    /// Merges the flags of `other` into this flow. The text is unchanged.
    pub fn merge_flags(&mut self, other: &Self) {
        // `has_settings` describes all secrets in the data, so any secret in another form clears
        // it.
        let has_other_secrets = |flow: &Self| flow.has_secret_file && !flow.has_settings;
        self.has_settings =
            (self.has_settings || other.has_settings) && !has_other_secrets(self) && !has_other_secrets(other);
        self.is_from_network |= other.is_from_network;
        self.is_secret |= other.is_secret;
        self.credentials |= other.credentials;
        self.has_bare_secret |= other.has_bare_secret;
        self.has_environment |= other.has_environment;
        self.is_key |= other.is_key;
        self.has_secret_file |= other.has_secret_file;
        self.has_private_file |= other.has_private_file;
        self.is_listing |= other.is_listing;
        self.has_files |= other.has_files;
        self.is_obfuscated |= other.is_obfuscated;
    }

    /// Merges `other` into this flow. The flags are combined, and the text becomes unknown.
    fn combine(&mut self, other: &Self) {
        self.merge_flags(other);
        self.text = None;
    }
}

/// Joins the words into one string, with `separator` between them.
pub fn join_words<'w>(words: impl IntoIterator<Item = &'w Word>, separator: &str) -> String {
    words.into_iter().map(|word| word.text.as_str()).collect::<Vec<_>>().join(separator)
}

/// Joins the words with spaces to form a command line.
pub fn command_line(words: &[Word]) -> String {
    join_words(words, " ")
}

/// Returns the text of the first word, or an empty string if there are no words.
fn first_text(words: &[Word]) -> &str {
    words.first().map_or("", |word| &word.text)
}

/// Returns the words after the first occurrence of `text` (for example `--`), or `None` if it does
/// not occur.
pub fn words_after<'w>(words: &'w [Word], text: &str) -> Option<&'w [Word]> {
    words.iter().position(|word| word.text == text).map(|pos| &words[pos + 1..])
}

/// Returns the last component of a path.
pub fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// One invocation of a program, with its arguments and standard input.
struct Invocation<'a> {
    /// The program name in lower case and without its directory, such as `rm` for `/bin/rm`.
    name: &'a str,
    words: &'a [Word],
    input: &'a Flow,
    depth: usize,
}

/// Analyses one invocation of a program and returns a description of its standard output.
///
/// `words[0]` is the program. If it runs another program, as `sudo`, `env`, `xargs`, `sh -c` and
/// `find -exec` do, that program is analysed too. The action is reported as too complex if `depth`
/// exceeds [`DEPTH_MAX`].
pub fn analyse_invocation(words: &[Word], input: &Flow, depth: usize, footprint: &mut Footprint) -> Flow {
    let Some(first) = words.first() else { return Flow::default() };
    let first_origin = footprint.origins.next_index();
    if depth > DEPTH_MAX {
        footprint.add_effects(Effects::RUNS_CODE);
        footprint.mark_too_deep(DEPTH_MAX);
        return Flow::default();
    }
    if !footprint.charge_fuel(invocation_cost(words))
        || !footprint.charge_copy(input.text_bytes() + footprint.directory.len())
    {
        return Flow::default();
    }

    let name = program_name(&first.text);
    footprint.enter_program(&name);
    footprint.reach.add_command(std::iter::once(name.as_str()).chain(words[1..].iter().map(|word| word.text.as_str())));
    record_output_paths(&name, words, footprint);
    if name == "patch" {
        record_patch_writes(words, footprint);
    }
    if is_in(&name, SUBCOMMAND_PROGRAMS) {
        possible_subcommands(words).for_each(|subcommand| footprint.add_program(&format!("{name} {subcommand}")));
    }

    // Look the program up. The name without a version is only used if the full name is unknown,
    // because `bzip2` must not become `bzip`.
    let unversioned_name = strip_version(&name);
    let custom = footprint.environment.knowledge.clone();
    if custom
        .as_deref()
        .is_some_and(|custom| !charge_custom_program(custom, [&*name, unversioned_name], words, footprint))
    {
        return Flow::default();
    }
    let knowledge_bases = || std::iter::once(Knowledge::built_in()).chain(custom.as_deref());
    let entry = [&*name, unversioned_name]
        .into_iter()
        .find_map(|name| Some((name, knowledge_bases().find_map(|source| source.programs(name).next())?)));

    let call = Invocation { name: entry.map_or(&*name, |(name, _)| name), words, input, depth };
    knowledge_bases()
        .for_each(|knowledge| parsers::match_command_entries(knowledge, &call, entry.is_some(), footprint));
    installs::record_installed(&call, footprint);
    reach::record_client_hosts(entry.map(|(_, program)| program), &call, footprint);

    let outer_credentials = footprint.program_credentials;
    footprint.program_credentials |= input.credentials;
    let output = match entry {
        Some((_, program)) => parsers::analyse_known_program(program, &call, footprint),
        None => analyse_unknown_program(&call, footprint),
    };
    // A project's script can have the name of a known program, as `./gradlew` and `bin/test` do.
    if entry.is_some()
        && footprint.local_state.is_active()
        && first.text.contains('/')
        && footprint.classify_path(first).kind == paths::PathKind::InWorkspace
    {
        file_access::script_runs::check_run(first, "", footprint);
    }
    footprint.program_credentials = outer_credentials;
    footprint.attribute_findings(first_origin, words, !input.is_absent());
    if let Some((_, program)) = entry {
        protected::check_arguments(program, &call, footprint);
    }

    footprint.charge_copy(output.text_bytes());
    let output = secret_filters::narrow_to_setting(&call, output, footprint);
    let output = secret_filters::track_environment(&call, output);
    secret_filters::clear_if_secrets_hidden(
        &call,
        Flow { text: readers::known_output(&call).or(output.text), ..output },
    )
}

/// Records what `patch` may change: its first operand, and any file below the current directory.
fn record_patch_writes(words: &[Word], footprint: &mut Footprint) {
    let current_directory = footprint.classify_path(&Word::from("."));
    footprint.reach.add_tree_change(&current_directory);
    if let Some(file) = words.iter().skip(1).find(|word| !word.text.starts_with('-')) {
        file_access::analyse_write(file, footprint);
    }
}

/// Returns the fuel cost of analysing a program with these words.
///
/// The cost already covers searching all options and copying one word for every operand. A parser
/// does not need to charge fuel for that work.
fn invocation_cost(words: &[Word]) -> usize {
    let total_options: usize = words.iter().map(option_count).sum();
    let longest = words.iter().map(|word| word.text.len()).max().unwrap_or_default();
    PROGRAM_COST + memory_bytes(words) + words.len().saturating_mul(total_options / 2 + longest / 16)
}

/// Returns the number of options in a word. For example, `-rfv` has three and `--force` has one.
fn option_count(word: &Word) -> usize {
    match word.text.strip_prefix('-') {
        Some(long) if long.starts_with('-') => 1,
        Some(chars) => chars.len(),
        None => 0,
    }
}

/// Charges fuel for looking up a program in a policy bundle's custom knowledge base. `names`
/// contains the program's name with and without its version suffix. The charge also covers
/// comparing every word and option with the lists in the program's entry. Returns `false` if the
/// fuel is exhausted.
fn charge_custom_program(custom: &Knowledge, names: [&str; 2], words: &[Word], footprint: &mut Footprint) -> bool {
    if !footprint.charge_fuel(names.into_iter().map(|name| custom.lookup_cost(name)).sum()) {
        return false;
    }

    let Some(entry) = names.into_iter().find_map(|name| custom.programs(name).next()) else { return true };
    let list_bytes = entry.writes.len() + entry.value_options.len() + entry.subcommands.len() + entry.code.len();
    let searches = words.len() + words.iter().map(option_count).sum::<usize>();
    footprint.charge_fuel(searches.saturating_mul(list_bytes) / 2)
}

/// Checks a .NET method call against the dangerous commands in the knowledge base. `words[0]` is
/// the method name.
pub fn analyse_method(words: &[Word], footprint: &mut Footprint) {
    if !footprint.charge_fuel(invocation_cost(words)) {
        return;
    }
    let call = Invocation { name: &words[0].text, words, input: &Flow::default(), depth: 0 };
    let custom = footprint.environment.knowledge.clone();
    std::iter::once(Knowledge::built_in())
        .chain(custom.as_deref())
        .for_each(|knowledge| parsers::match_command_entries(knowledge, &call, true, footprint));
}

/// Options that many programs use to specify an output file or directory.
const OUTPUT_OPTIONS: &str = "-o --output -out --out --outfile --outFile --output-file --out-dir --outDir --output-dir --prefix \
    --target --dest --destination --target-directory -w --write";

/// Records a write to each path that is passed to one of the [`OUTPUT_OPTIONS`] options.
///
/// In some programs, the value of these options is not a path. Values that could be ordinary words
/// are therefore ignored, and only paths such as `/x`, `~/x`, `../x` and `.git/x` are recorded.
fn record_output_paths(program: &str, words: &[Word], footprint: &mut Footprint) {
    let only_reads = is_in(program, "grep rg test [ find ls docker podman cargo");
    for pair in words.windows(2) {
        let value = match pair[1].text.split_once('=') {
            Some((name, value)) if name.starts_with('-') && is_in(name, OUTPUT_OPTIONS) => value,
            _ if pair[0].text.starts_with('-') && is_in(&pair[0].text, OUTPUT_OPTIONS) => &pair[1].text,
            _ => attached_value(&pair[1].text, OUTPUT_OPTIONS).unwrap_or_default(),
        };
        if !only_reads && (value.starts_with(['/', '~']) || value.starts_with('.') && value.contains('/')) {
            file_access::analyse_write(&Word::from(value), footprint);
        }
    }
}

/// Returns the value that is attached to one of the short `options`, such as `/x` in `-o/x`.
fn attached_value<'w>(word: &'w str, options: &str) -> Option<&'w str> {
    let (option, value) = word.split_at_checked(2)?;
    (is_in(option, options) && !value.is_empty()).then_some(value)
}

/// Returns `true` for a program whose subcommands may be exposed as separate tools, such as
/// `git_push` for `git push`.
pub fn has_subcommands(name: &str) -> bool {
    is_in(name, SUBCOMMAND_PROGRAMS)
}

/// Maximum number of operands that are considered as a program's subcommand.
const SUBCOMMANDS_MAX: usize = 3;

/// Returns the operands that may be the subcommand.
///
/// This is normally just the first operand. If an operand could be the value of an option, the next
/// operand is returned as well. For example, `npm --tag next publish` yields `next` and `publish`.
fn possible_subcommands(words: &[Word]) -> impl Iterator<Item = &str> {
    let is_option = |word: &Word| word.text.starts_with('-');
    let may_be_value = move |pos: usize| is_option(&words[pos - 1]) && !words[pos - 1].text.contains('=');
    let operands = (1..words.len()).filter(move |pos| !is_option(&words[*pos]));
    let candidate_count =
        operands.clone().position(move |pos| !may_be_value(pos)).map_or(SUBCOMMANDS_MAX, |pos| pos + 1);
    operands.take(candidate_count.min(SUBCOMMANDS_MAX)).map(|pos| words[pos].text.as_str())
}

/// Returns a program's name in lower case, without its directory or a Windows extension such as
/// `.exe`.
fn program_name(text: &str) -> String {
    let file = text.trim_end_matches('/').rsplit(['/', '\\']).next().unwrap_or(text);
    let name = Normalised::new(file, Form::Plain).text().to_ascii_lowercase();
    let stem = [".exe", ".cmd", ".bat", ".ps1", ".com"].iter().find_map(|extension| name.strip_suffix(extension));
    stem.map(str::to_owned).unwrap_or(name)
}

/// Returns a program's name without its version suffix, such as `python` for `python3.12`.
fn strip_version(name: &str) -> &str {
    name.trim_end_matches(|ch: char| ch.is_ascii_digit() || ch == '.')
}

/// Returns `true` if the program only prints its help or version. `--help` after an operand is
/// ignored, because some programs treat it as another operand.
fn is_help_only(words: &[Word]) -> bool {
    let mut options = words[1..].iter().take_while(|word| word.text.starts_with('-') && word.text != "--");
    options.any(|word| matches!(word.text.as_str(), "--help" | "--version"))
}

/// Analyses a program that is not in the knowledge base. If the program's name is only known at run
/// time and its first argument is an option like `-rf`, it is analysed as `rm`.
fn analyse_unknown_program(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    footprint.add_effects(Effects::RUNS_CODE);
    call.arguments().iter().for_each(|word| analyse_unknown_argument(call, word, footprint));
    network::opaque::scan_arguments(call.words, footprint);
    if windows::is_destructive_cmdlet(call.name) {
        windows::analyse_destructive_cmdlet(call, footprint);
    }

    if call.words[0].text.contains(['/', '\\']) || call.name.ends_with(".py") {
        call.analyse_executed_file(&call.words[0], "", footprint);
        // The program could be a renamed copy of `rm`, unless it is a wrapper that runs `rm`.
        let rm_flag_index = call.arguments().iter().position(|word| is_in(&word.text, "-rf -fr -Rf"));
        if rm_flag_index.is_some_and(|pos| call.arguments()[..pos].iter().all(|word| file_name(&word.text) != "rm")) {
            files::analyse_rm(call, footprint);
        }
    }

    // Codex edits files by running a command that takes a patch as an argument or on standard
    // input.
    let texts = call.arguments().iter().map(|word| word.text.as_str()).chain(call.input.text.as_deref());
    texts.for_each(|text| super::analyse_if_patch(text, footprint));
    if services::has_delete_verb(call) {
        footprint.add_effects(Effects::DELETES);
        footprint.add_danger(
            Danger::DeletesData,
            format_args!("runs a deletion: {}", file_access::display_text(&command_line(call.words))),
        );
    }
    if call.words[0].text.contains("/init.d/") && call.has_argument("stop") {
        footprint.add_danger(Danger::StopsService, format_args!("stops the service {}", call.name));
    }
    if call.name.contains(UNKNOWN) {
        footprint.mark_incomplete("runs a program whose name is only known at run time");
        let option = first_text(call.arguments()).strip_prefix('-').unwrap_or_default();
        if option.contains(['r', 'R']) && option.chars().all(|ch| "rRfvi".contains(ch)) {
            files::analyse_rm(call, footprint);
        }
    }
    wrappers::analyse_unknown_wrapper(call, footprint)
}

/// The usual paths of shells.
const SHELL_PATHS: [&str; 6] = ["/bin/sh", "/bin/bash", "/bin/dash", "/bin/zsh", "/usr/bin/bash", "/usr/bin/sh"];

/// Analyses one argument of an unknown program.
///
/// Some arguments are suspicious regardless of the program: the system's password files, access
/// control files and the path of a shell.
fn analyse_unknown_argument(call: &Invocation<'_>, argument: &Word, footprint: &mut Footprint) {
    let word = argument.text.as_str();
    let path = word.split_once('=').filter(|(name, _)| name.starts_with('-')).map_or(word, |(_, value)| value);
    if path.starts_with(['/', '~', '.']) && path.contains('/') && !path.contains(char::is_whitespace) {
        file_access::record_possible_change(call.name, &Word::from(path), footprint);
    }

    // The path of a sensitive file may be embedded in a longer argument.
    if let Some(pos) = word.find("/etc/") {
        let end = word[pos..].find([' ', ',', ';', ')', '"', '\'']).map_or(word.len(), |end| pos + end);
        let path_info = PathInfo::classify(&Word::from(&word[pos..end]));
        if path_info.is_key() || path_info.has_trait(PathTrait::AccessControl) && path_info.path != "/etc/passwd" {
            footprint.add_danger(
                Danger::ReadsSecrets,
                format_args!(
                    "{} is given the sensitive file {}",
                    call.name,
                    file_access::display_text(&path_info.path)
                ),
            );
        }
    }

    // Editors and pagers run shell commands that follow `:!` or `!`.
    let command = word.trim_start_matches([':', '!', ' ']);
    match SHELL_PATHS.iter().find_map(|shell| command.strip_prefix(shell)) {
        Some(rest) if rest.starts_with(' ') => {
            if rest.trim_start().starts_with(['<', '>', '0', '1', '2']) || rest.trim() == "-i" {
                report_interactive_shell(call.name, footprint);
            }
            call.analyse_inline_code(command, "sh", footprint);
        }
        Some("") => report_interactive_shell(call.name, footprint),
        None if is_in(call.name, "ex nvim vi view vim") && word.trim_start_matches([':', '+']).starts_with('!') => {
            call.analyse_inline_code(word.trim_start_matches([':', '+', '!']), "sh", footprint);
        }
        _ => {}
    }
}

fn report_interactive_shell(name: &str, footprint: &mut Footprint) {
    footprint.mark_incomplete(format_args!("{name} opens an interactive shell, whose commands cannot be analysed"));
}

/// Returns `true` if the words start an interactive shell, such as `bash` or `/bin/sh -i`.
fn is_interactive_shell(words: &[Word]) -> bool {
    let [first, rest @ ..] = words else { return false };
    let is_shell =
        matches!(&*program_name(&first.text), "sh" | "bash" | "dash" | "zsh" | "ksh" | "ash" | "csh" | "tcsh" | "fish");
    is_shell && rest.iter().all(|word| matches!(&*word.text, "-i" | "-l" | "-p" | "--login" | "-li" | "-il"))
}

impl<'a> Invocation<'a> {
    /// Analyses a child program that runs on the local host. Reports a danger if the child is an
    /// interactive shell.
    fn analyse_local_child(&self, words: &[Word], input: &Flow, footprint: &mut Footprint) -> Flow {
        if is_interactive_shell(words) && input.is_absent() {
            report_interactive_shell(self.name, footprint);
        }
        self.analyse_child(words, input, footprint)
    }

    /// Handles a runner such as `npm` when it is not asked to run another program. For example,
    /// this applies to `npm install` but not to `npm exec`. Such calls are described by the
    /// runner's second entry in the knowledge base.
    fn analyse_fallback_entry(&self, footprint: &mut Footprint) -> Flow {
        match Knowledge::built_in().programs(self.name).nth(1) {
            Some(program) => parsers::analyse_known_program(program, self, footprint),
            None => analyse_unknown_program(self, footprint),
        }
    }

    /// Returns the text of the last word, which is often the target of the command.
    fn last_word(&self) -> &'a str {
        self.words.last().map_or("", |word| &word.text)
    }

    /// Returns the arguments, that is, the words after the program name.
    fn arguments(&self) -> &'a [Word] {
        &self.words[1..]
    }

    /// Returns `true` if any argument satisfies `predicate`.
    fn any_argument(&self, predicate: impl Fn(&str) -> bool) -> bool {
        self.arguments().iter().any(|word| predicate(&word.text))
    }

    /// Returns `true` if any argument is in the space-separated list `words`.
    fn has_argument(&self, words: &str) -> bool {
        self.any_argument(|text| is_in(text, words))
    }

    /// Returns a copy of the program's input. If the fuel is exhausted, the copy has the input's
    /// flags but not its text.
    fn clone_input(&self, footprint: &mut Footprint) -> Flow {
        if footprint.charge_copy(self.input.text_bytes()) { self.input.clone() } else { self.input.without_text() }
    }

    /// Returns `true` if an argument may contain secrets, as `"$(cat ~/.netrc)"` does. Arguments
    /// have no flags of their own: the shell analyser records the flags of every `$(…)` on the
    /// program's input, so the check reads them there.
    fn may_contain_secret(&self, text: &str) -> bool {
        self.input.is_secret && text.contains(UNKNOWN)
    }

    /// Returns a description of the secrets and file content that the arguments may contain, as in
    /// `?d=$(cat x)`.
    fn argument_flow(&self) -> Flow {
        if !self.any_argument(|text| text.contains(UNKNOWN)) {
            return Flow::default();
        }
        let Flow { is_secret, is_key, credentials, has_files, has_private_file, .. } = *self.input;
        Flow {
            is_secret,
            is_key,
            credentials,
            has_files,
            has_private_file: has_private_file && has_files,
            ..Flow::default()
        }
    }

    /// Returns a description of the data in a request body that is given as an argument.
    fn body_flow(&self, text: &str) -> Flow {
        Flow { is_secret: self.may_contain_secret(text), has_files: true, ..Flow::default() }
    }

    /// Analyses a program that this program runs.
    fn analyse_child(&self, words: &[Word], input: &Flow, footprint: &mut Footprint) -> Flow {
        footprint.add_effects(Effects::RUNS_CODE);
        self.with_child_context(footprint, |footprint| analyse_invocation(words, input, self.depth + 1, footprint))
    }

    /// Calls `analyse` to analyse commands or code that this program runs.
    fn with_child_context(&self, footprint: &mut Footprint, analyse: impl FnOnce(&mut Footprint) -> Flow) -> Flow {
        let was_elsewhere = footprint.local_state.may_be_elsewhere;
        // `find -execdir` runs its command in the directory of each match.
        let is_local = is_in(self.name, LOCAL_LAUNCHERS) && !(self.name == "find" && self.has_argument("-execdir"));
        footprint.local_state.may_be_elsewhere |= !is_local;
        let was_wrapped = footprint.origins.enter_wrapper(self.name);
        let output = analyse(footprint);
        footprint.origins.leave_wrapper(was_wrapped);
        footprint.local_state.may_be_elsewhere = was_elsewhere;
        output
    }

    /// Analyses source code in `language` that this program runs.
    fn analyse_inline_code(&self, text: &str, language: &str, footprint: &mut Footprint) -> Flow {
        footprint.add_effects(Effects::RUNS_CODE);
        if self.input.is_from_network && text.contains(UNKNOWN) {
            self.report_remote_code(footprint);
        }
        if self.input.is_obfuscated && text.contains(UNKNOWN) {
            footprint.mark_incomplete(format_args!("{} runs code that is not visible in the command", self.name));
        }
        self.with_child_context(footprint, |footprint| {
            super::analyse_code(text, language, self.input, self.depth + 1, footprint)
        })
    }

    fn report_remote_code(&self, footprint: &mut Footprint) {
        let source = file_access::display_text(footprint.hosts.last().map_or("the network", String::as_str));
        footprint.add_remote_code_danger(format_args!("{} runs code that comes from {source}", self.name));
    }

    /// Analyses a script or executable file that this invocation runs. `language` is empty if the
    /// file is executed directly.
    fn analyse_executed_file(&self, file: &Word, language: &str, footprint: &mut Footprint) {
        file_access::analyse_execution(file, language, footprint);
        // If the script is known to delete files, assume that it deletes the paths in its
        // arguments.
        let state = footprint.file_state(&footprint.classify_path(file).path);
        if Effects::from_bits_retain(state.effects).contains(Effects::DELETES) {
            let is_outside_path = |word: &Word, footprint: &Footprint| {
                word != file
                    && word.text.starts_with(['/', '~', '.'])
                    && footprint.classify_path(word).kind != paths::PathKind::InWorkspace
            };
            for word in self.arguments() {
                if is_outside_path(word, footprint) {
                    file_access::analyse_deletion(word, true, footprint);
                }
            }
        }
    }

    /// Analyses this program's standard input as source code in `language`.
    fn analyse_stdin_as_code(&self, language: &str, footprint: &mut Footprint) -> Flow {
        footprint.add_effects(Effects::RUNS_CODE);
        file_access::script_runs::check_input_run(self.input, footprint);
        if self.input.is_from_network {
            self.report_remote_code(footprint);
        }
        if self.input.is_obfuscated {
            footprint.mark_incomplete(format_args!("{} runs code that is not visible in the command", self.name));
        }
        if !self.input.is_absent() && self.input.text.is_none() {
            footprint.mark_incomplete(format_args!("{} runs input that is not visible in the command", self.name));
        }
        let Some(text) = &self.input.text else { return Flow::default() };
        self.with_child_context(footprint, |footprint| {
            super::analyse_code(text, language, &self.input.without_text(), self.depth + 1, footprint)
        })
    }
}
