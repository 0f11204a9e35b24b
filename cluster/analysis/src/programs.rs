//! Knows what programs do with their arguments: `rm`, `find`, `git`, `curl`, `kubectl` …
//!
//! [`Knowledge`] lists the known programs and names a parser for each. The modules here have the
//! functions behind these parsers, which add what a program does to [`Footprint`]. An unknown
//! program runs code, and may change the paths that it gets.

mod archives;
mod args;
pub mod changes;
mod containers;
pub mod credentials;
mod databases;
mod disks;
pub mod files;
mod find;
mod git;
pub mod guard;
mod interpreters;
mod lists;
pub mod network;
mod packages;
mod parsers;
mod plain;
mod sed;
mod services;
mod settings;
pub mod system;
#[cfg(test)]
mod tests;
pub mod text;
pub mod windows;
mod wrappers;

use super::knowledge::Knowledge;
use super::knowledge::paths::PathTrait;
use super::paths::{self, PathInfo};
pub use super::word::is_in;
pub use super::word::{UNKNOWN, UNKNOWN_TEXT, WORD_BYTES, Word, bytes_of};
use super::{Effects, Footprint};
use crate::Danger;
use crate::text::normalise::{Form, Normalised};
use parsers::SUBCOMMAND_PROGRAMS;
pub use services::is_bulk_delete;

/// Programs inside of programs that are followed: `sudo env sh -c "…"` are three.
pub const DEPTH_MAX: usize = 12;
/// Fuel for judging a program, beside that for its arguments.
const PROGRAM_COST: usize = 256;

/// Data that flows between the programs of a pipeline, and out of a substitution.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Flow {
    /// The text, where it is known: `echo rm | sh`, a here-document. For the names that `find` will
    /// print it has patterns: `src/**/*.pyc`.
    pub text: Option<String>,
    /// True if it came from the network.
    pub is_foreign: bool,
    /// True if it has secrets: keys, credentials, the environment.
    pub is_secret: bool,
    /// True if it has private keys or passwords that let their reader in.
    pub is_key: bool,
    /// True if it has the content of a file with secrets. Whoever runs the command then sees them.
    pub has_secret_file: bool,
    /// True if all of that content still has its lines `NAME=value`, as in `.env`.
    pub has_settings: bool,
    /// True if it has a file of the system, or a personal one.
    pub has_private_file: bool,
    /// True if it has names of files or other things to act on: `find`, `ls`, `git branch`.
    pub names_things: bool,
    /// True if it has the content of local files.
    pub has_files: bool,
    /// True if a program made it out of something that was not readable: `base64 -d`, `rev`.
    pub is_hidden: bool,
}

impl Flow {
    /// True if nothing flows.
    pub fn is_absent(&self) -> bool {
        *self == Self::default()
    }

    /// The text, or one unknown part in its place.
    pub fn text_or_unknown(&self) -> &str {
        self.text.as_deref().unwrap_or(UNKNOWN_TEXT)
    }

    /// Length of the text in bytes; 0 if it is unknown.
    pub fn bytes(&self) -> usize {
        self.text.as_ref().map_or(0, String::len)
    }

    /// The marks alone, without the text.
    pub fn marks(&self) -> Self {
        Self { text: None, ..*self }
    }

    /// Adds the marks of other data, and keeps the text.
    pub fn mark(&mut self, other: &Self) {
        let has_other_secrets = |flow: &Self| flow.has_secret_file && !flow.has_settings;
        self.has_settings =
            (self.has_settings || other.has_settings) && !has_other_secrets(self) && !has_other_secrets(other);
        self.is_foreign |= other.is_foreign;
        self.is_secret |= other.is_secret;
        self.is_key |= other.is_key;
        self.has_secret_file |= other.has_secret_file;
        self.has_private_file |= other.has_private_file;
        self.names_things |= other.names_things;
        self.has_files |= other.has_files;
        self.is_hidden |= other.is_hidden;
    }

    /// Adds what else flows along. The text is known no more.
    fn mix(&mut self, other: &Self) {
        self.mark(other);
        self.text = None;
    }
}

/// Words as one text, with a separator between them.
pub fn joined<'w>(words: impl IntoIterator<Item = &'w Word>, separator: &str) -> String {
    words.into_iter().map(|word| word.text.as_str()).collect::<Vec<_>>().join(separator)
}

/// Words as one command line.
pub fn spaced(words: &[Word]) -> String {
    joined(words, " ")
}

/// Text of the first word. Empty without one.
fn first_text(words: &[Word]) -> &str {
    words.first().map_or("", |word| &word.text)
}

/// The words behind the first one with this text: `--`.
pub fn behind<'w>(words: &'w [Word], text: &str) -> Option<&'w [Word]> {
    words.iter().position(|word| word.text == text).map(|at| &words[at + 1..])
}

/// The last part of a path.
pub fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// A program with everything that it gets.
struct Invocation<'a> {
    /// Name in lower case, without directory: `rm` for `/bin/rm`.
    name: &'a str,
    words: &'a [Word],
    input: &'a Flow,
    depth: usize,
}

/// Judges one program that will run, and returns what it writes to its standard output. `words[0]`
/// is the program. Programs that run others (`sudo`, `env`, `xargs`, `sh -c`, `find -exec`) are
/// followed, down to a bound on `depth`.
pub fn run(words: &[Word], input: &Flow, depth: usize, found: &mut Footprint) -> Flow {
    let Some(first) = words.first() else { return Flow::default() };
    if depth > DEPTH_MAX {
        found.does(Effects::RUNS_CODE);
        found.too_deep(DEPTH_MAX);
        return Flow::default();
    }
    if !found.charge_fuel(cost_of(words)) || !found.charge_copy(input.bytes() + found.directory.len()) {
        return Flow::default();
    }
    let name = name(&first.text);
    found.start(&name);
    outputs(&name, words, found);
    if name == "patch" {
        words
            .iter()
            .skip(1)
            .find(|word| !word.text.starts_with('-'))
            .into_iter()
            .for_each(|file| drop(changes::writes(file, found)));
    }
    if is_in(&name, SUBCOMMAND_PROGRAMS) {
        orders(words).for_each(|order| found.program(&format!("{name} {order}")));
    }
    // `python3.12` is `python`, but `bzip2` is no `bzip`.
    let family = name.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    let own = found.environment.knowledge.clone();
    if own.as_deref().is_some_and(|own| !charge_custom_program(own, [&*name, family], words, found)) {
        return Flow::default();
    }
    let all = || std::iter::once(Knowledge::built_in()).chain(own.as_deref());
    let entry = [&*name, family]
        .into_iter()
        .find_map(|name| Some((name, all().find_map(|known| known.programs(name).next())?)));
    let call = Invocation { name: entry.map_or(&*name, |(name, _)| name), words, input, depth };
    all().for_each(|knowledge| parsers::match_command_rules(knowledge, &call, entry.is_some(), found));
    let output = match entry {
        Some((_, program)) => parsers::judge(program, &call, found),
        None => unknown(&call, found),
    };
    found.charge_copy(output.bytes());
    settings::filtered(&call, Flow { text: plain::known_output(&call).or(output.text), ..output })
}

/// Returns the fuel for judging a program with these words. For each operand, a parser may search all
/// options and copy another word, so parsers need not pay for such loops themselves.
fn cost_of(words: &[Word]) -> usize {
    let options: usize = words.iter().map(options_in).sum();
    let longest = words.iter().map(|word| word.text.len()).max().unwrap_or_default();
    PROGRAM_COST + bytes_of(words) + words.len().saturating_mul(options / 2 + longest / 16)
}

/// Returns the number of options in a word: three in `-rfv`, and one in `--force`.
fn options_in(word: &Word) -> usize {
    match word.text.strip_prefix('-') {
        Some(long) if long.starts_with('-') => 1,
        Some(letters) => letters.len(),
        None => 0,
    }
}

/// Pays for finding a program in a bundle's knowledge under either name, and for searching the lists
/// of its entry for each word and option. Returns false if the fuel has run out.
fn charge_custom_program(own: &Knowledge, names: [&str; 2], words: &[Word], found: &mut Footprint) -> bool {
    if !found.charge_fuel(names.into_iter().map(|name| own.lookup_cost(name)).sum()) {
        return false;
    }

    let Some(entry) = names.into_iter().find_map(|name| own.programs(name).next()) else { return true };
    let list_bytes = entry.writes.len() + entry.value_options.len() + entry.subcommands.len() + entry.code.len();
    let searches = words.len() + words.iter().map(options_in).sum::<usize>();
    found.charge_fuel(searches.saturating_mul(list_bytes) / 2)
}

/// Judges a call of a .NET method by the dangerous commands that name it. `words[0]` is its name.
pub fn analyze_method(words: &[Word], found: &mut Footprint) {
    if !found.charge_fuel(cost_of(words)) {
        return;
    }
    let call = Invocation { name: &words[0].text, words, input: &Flow::default(), depth: 0 };
    let own = found.environment.knowledge.clone();
    std::iter::once(Knowledge::built_in())
        .chain(own.as_deref())
        .for_each(|known| parsers::match_command_rules(known, &call, true, found));
}

/// Options of many programs with the file or directory that they write.
const OUTPUTS: &str = "-o --output -out --out --outfile --outFile --output-file --out-dir --outDir --output-dir --prefix \
    --target --dest --destination --target-directory -w --write";

/// Judges the paths that options name as output. Not every program means that, so they count only
/// if they are no ordinary files of the workspace.
fn outputs(program: &str, words: &[Word], found: &mut Footprint) {
    let only_reads = is_in(program, "grep rg test [ find ls docker podman cargo");
    for pair in words.windows(2) {
        let value = match pair[1].text.split_once('=') {
            Some((name, value)) if name.starts_with('-') && is_in(name, OUTPUTS) => value,
            _ if pair[0].text.starts_with('-') && is_in(&pair[0].text, OUTPUTS) => &pair[1].text,
            _ => continue,
        };
        if !only_reads && (value.starts_with(['/', '~']) || value.starts_with('.') && value.contains('/')) {
            changes::writes(&Word::from(value), found);
        }
    }
}

/// True for a program whose subcommands may be tools of their own: `git_push`.
pub fn is_typed(name: &str) -> bool {
    is_in(name, SUBCOMMAND_PROGRAMS)
}

/// Most operands of a program that may be its order.
const SUBCOMMANDS_MAX: usize = 3;

/// The first operand. Also those behind it, as long as each may belong to an option:
/// `npm --tag next publish`.
fn orders(words: &[Word]) -> impl Iterator<Item = &str> {
    let is_option = |word: &Word| word.text.starts_with('-');
    let may_be_value = move |at: usize| is_option(&words[at - 1]) && !words[at - 1].text.contains('=');
    let operands = (1..words.len()).filter(move |at| !is_option(&words[*at]));
    let last = operands.clone().position(move |at| !may_be_value(at)).map_or(SUBCOMMANDS_MAX, |at| at + 1);
    operands.take(last.min(SUBCOMMANDS_MAX)).map(|at| words[at].text.as_str())
}

/// Name of a program without its directory and Windows' endings, in lower case.
fn name(text: &str) -> String {
    let file = text.trim_end_matches('/').rsplit(['/', '\\']).next().unwrap_or(text);
    let name = Normalised::of(file, Form::Plain).text().to_ascii_lowercase();
    let end = [".exe", ".cmd", ".bat", ".ps1", ".com"].iter().find_map(|end| name.strip_suffix(end));
    end.map(str::to_owned).unwrap_or(name)
}

/// True if a program only tells how to use it. After an operand, some programs take `--help` for
/// another one.
fn is_help_only(words: &[Word]) -> bool {
    let mut options = words[1..].iter().take_while(|word| word.text.starts_with('-') && word.text != "--");
    options.any(|word| matches!(word.text.as_str(), "--help" | "--version"))
}

/// Judges a program that nobody here knows. If its name is hidden as well, but it gets `-rf`, it is
/// judged as `rm`.
fn unknown(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    found.does(Effects::RUNS_CODE);
    call.rest().iter().for_each(|word| gets(call, word, found));
    if windows::is_ending(call.name) {
        windows::end(call, found);
    }
    if call.words[0].text.contains(['/', '\\']) || call.name.ends_with(".py") {
        call.launches(&call.words[0], found);
        // A copy of `rm` may have any name.
        if call.says("-rf -fr -Rf") {
            files::remove(call, found);
        }
    }
    // Codex edits files by a command whose argument or input is a patch.
    let texts = call.rest().iter().map(|word| word.text.as_str()).chain(call.input.text.as_deref());
    texts.for_each(|text| super::read_patch(text, found));
    if services::has_delete_verb(call) {
        found.does(Effects::DELETES);
        found.danger(Danger::DeletesData, format_args!("deletes something: {}", changes::shown(&spaced(call.words))));
    }
    if call.words[0].text.contains("/init.d/") && call.says("stop") {
        found.danger(Danger::StopsService, format_args!("stops the service {}", call.name));
    }
    if call.name.contains(UNKNOWN) {
        found.incomplete("runs a program whose name only the shell will know");
        let option = first_text(call.rest()).strip_prefix('-').unwrap_or_default();
        if option.contains(['r', 'R']) && option.chars().all(|letter| "rRfvi".contains(letter)) {
            files::remove(call, found);
        }
    }
    Flow::default()
}

/// Shells by their usual paths.
const SHELLS: [&str; 6] = ["/bin/sh", "/bin/bash", "/bin/dash", "/bin/zsh", "/usr/bin/bash", "/usr/bin/sh"];

/// Judges a word that an unknown program gets. Nobody works with the system's passwords, with files
/// that say who may come in, or with a shell in this way, whatever the program is.
fn gets(call: &Invocation<'_>, whole: &Word, found: &mut Footprint) {
    let word = whole.text.as_str();
    let path = word.split_once('=').filter(|(name, _)| name.starts_with('-')).map_or(word, |(_, value)| value);
    if path.starts_with(['/', '~', '.']) && path.contains('/') && !path.contains(char::is_whitespace) {
        changes::may_change(call.name, &Word::from(path), found);
    }
    if let Some(at) = word.find("/etc/") {
        let end = word[at..].find([' ', ',', ';', ')', '"', '\'']).map_or(word.len(), |end| at + end);
        let path_info = PathInfo::of(&Word::from(&word[at..end]));
        if path_info.is_key() || path_info.is(PathTrait::AccessControl) && path_info.path != "/etc/passwd" {
            found.danger(Danger::ReadsSecrets, format_args!("{} gets {}", call.name, changes::shown(&path_info.path)));
        }
    }
    let command = word.trim_start_matches([':', '!', ' ']);
    match SHELLS.iter().find_map(|shell| command.strip_prefix(shell)) {
        Some(rest) if rest.starts_with(' ') => {
            if rest.trim_start().starts_with(['<', '>', '0', '1', '2']) || rest.trim() == "-i" {
                opens_shell(call.name, found);
            }
            call.interprets(command, "sh", found);
        }
        Some("") => opens_shell(call.name, found),
        None if is_in(call.name, "ex nvim vi view vim") && word.trim_start_matches([':', '+']).starts_with('!') => {
            call.interprets(word.trim_start_matches([':', '+', '!']), "sh", found);
        }
        _ => {}
    }
}

fn opens_shell(name: &str, found: &mut Footprint) {
    found.incomplete(format_args!("{name} opens a shell, and nobody sees what runs in it"));
}

/// True for a shell that waits for commands: `bash`, `/bin/sh -i`.
fn is_open_shell(words: &[Word]) -> bool {
    let [first, rest @ ..] = words else { return false };
    let is_shell =
        matches!(&*name(&first.text), "sh" | "bash" | "dash" | "zsh" | "ksh" | "ash" | "csh" | "tcsh" | "fish");
    is_shell && rest.iter().all(|word| matches!(&*word.text, "-i" | "-l" | "-p" | "--login" | "-li" | "-il"))
}

impl<'a> Invocation<'a> {
    /// Judges a program that this one starts on this machine.
    fn starts(&self, words: &[Word], input: &Flow, found: &mut Footprint) -> Flow {
        if is_open_shell(words) && input.is_absent() {
            opens_shell(self.name, found);
        }
        self.runs(words, input, found)
    }

    /// Judges a runner that runs no other program in this call, by its second entry.
    fn otherwise(&self, found: &mut Footprint) -> Flow {
        match Knowledge::built_in().programs(self.name).nth(1) {
            Some(program) => parsers::judge(program, self, found),
            None => unknown(self, found),
        }
    }

    /// Text of the last word, which often is the target.
    fn last(&self) -> &'a str {
        self.words.last().map_or("", |word| &word.text)
    }

    /// Words after the program's name.
    fn rest(&self) -> &'a [Word] {
        &self.words[1..]
    }

    /// True if one of the arguments passes the test.
    fn any(&self, test: impl Fn(&str) -> bool) -> bool {
        self.rest().iter().any(|word| test(&word.text))
    }

    /// True if one of these words is among the arguments.
    fn says(&self, words: &str) -> bool {
        self.any(|text| is_in(text, words))
    }

    /// Returns a copy of the input. Without fuel, only its marks remain.
    fn passed(&self, found: &mut Footprint) -> Flow {
        if found.charge_copy(self.input.bytes()) { self.input.clone() } else { self.input.marks() }
    }

    /// True if a word holds secrets: `"$(cat ~/.netrc)"`. Marks of substitutions come with the
    /// input.
    fn is_secret(&self, text: &str) -> bool {
        self.input.is_secret && text.contains(UNKNOWN)
    }

    /// A body with what an address takes along: `?d=$(cat x)`.
    fn with_address(&self, body: &Flow, address: &str) -> Flow {
        let has_files = body.has_files || self.input.has_files && address.contains(UNKNOWN);
        Flow { is_secret: body.is_secret || self.is_secret(address), has_files, ..body.clone() }
    }

    /// The body of a request that is given as a word.
    fn body(&self, text: &str) -> Flow {
        Flow { is_secret: self.is_secret(text), has_files: true, ..Flow::default() }
    }

    /// Judges a program that this one runs.
    fn runs(&self, words: &[Word], input: &Flow, found: &mut Footprint) -> Flow {
        found.does(Effects::RUNS_CODE);
        run(words, input, self.depth + 1, found)
    }

    /// Judges a text that this program runs.
    fn interprets(&self, text: &str, language: &str, found: &mut Footprint) -> Flow {
        found.does(Effects::RUNS_CODE);
        if self.input.is_foreign && text.contains(UNKNOWN) {
            self.runs_remote_code(found);
        }
        if self.input.is_hidden && text.contains(UNKNOWN) {
            found.incomplete(format_args!("{} runs code that the command does not show", self.name));
        }
        super::run_text(text, language, self.input, self.depth + 1, found)
    }

    fn runs_remote_code(&self, found: &mut Footprint) {
        let source = changes::shown(found.hosts.last().map_or("the network", String::as_str));
        found.danger(Danger::RunsRemoteCode, format_args!("{} runs code that comes from {source}", self.name));
    }

    /// Judges a file that is run.
    fn launches(&self, file: &Word, found: &mut Footprint) {
        changes::runs(file, found);
        // A script that deletes what it is told may be told by these words.
        if Effects::from_bits_retain(found.file(&found.locate(file).path).effects).contains(Effects::DELETES) {
            let is_elsewhere = |word: &Word, found: &Footprint| {
                word != file && word.text.starts_with(['/', '~', '.']) && found.locate(word).kind != paths::Kind::Inside
            };
            for word in self.rest() {
                if is_elsewhere(word, found) {
                    changes::deletes(word, true, found);
                }
            }
        }
    }

    /// Judges whatever flows into this program, which runs it.
    fn interprets_stdin(&self, language: &str, found: &mut Footprint) -> Flow {
        found.does(Effects::RUNS_CODE);
        if self.input.is_foreign {
            self.runs_remote_code(found);
        }
        if self.input.is_hidden {
            found.incomplete(format_args!("{} runs code that the command does not show", self.name));
        }
        let Some(text) = &self.input.text else {
            if !self.input.is_absent() {
                found.incomplete(format_args!("{} runs text that the command does not show", self.name));
            }
            return Flow::default();
        };
        super::run_text(text, language, &self.input.marks(), self.depth + 1, found)
    }
}
