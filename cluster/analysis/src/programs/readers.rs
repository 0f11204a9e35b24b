//! Analyses programs that only read data or have no external effect.

use super::args::Args;
use super::file_access::script_runs;
use super::file_access::{
    analyse_listing, analyse_read, analyse_recursive_read, read_certain_path, read_if_secret, write_data,
};
use super::{Flow, Invocation, UNKNOWN, Word, command_line, credentials, first_text, is_in, losses};
use crate::Danger;
use crate::paths::{PathInfo, PathKind};
use crate::text::lists::starts_with_any;
use crate::{Effects, Footprint};

/// Analyses a program like `cat`, which outputs the content of its files, or its standard input if
/// it has no files.
pub(super) fn analyse_cat(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let value_options = match call.name {
        "sort" => "k o S t T key output",
        "uniq" => "f s w",
        _ => "n c k t o s S w N lines bytes key",
    };
    let mut args = Args::new(call.words, value_options);
    let output = match call.name {
        "sort" => args.value("o output").map(Word::from),
        "uniq" if args.operands.len() == 2 => args.operands.pop().cloned(),
        _ => None,
    };
    let flow = read_files_or_stdin(call, &args.operands, footprint);
    let Some(file) = output.filter(|file| file.text != "-") else { return flow };
    // `sort -o FILE FILE` edits the file in place.
    if !args.operands.contains(&&file) {
        losses::check_overwrite(&file, footprint);
    }
    write_data(&file, &flow, footprint);
    // The file may be `/dev/stdout`.
    flow
}

/// Options of a search that take a value.
pub(super) const SEARCH_VALUE_OPTIONS: &str =
    "e f m A B C g t T d regexp file include exclude exclude-dir glob iglob max-depth";
/// Options with which a search prints file names, counts or nothing instead of lines.
const NAME_OPTIONS: &str = "c l q count files files-with-matches quiet silent";
/// Options that are known to have no effect on whether a search prints lines.
const MATCH_OPTIONS: &str = "0 E F H I P R S Z a e f g h i m n o r s t u v w x color exclude exclude-dir extended-regexp \
    fixed-strings glob hidden iglob ignore-case include invert-match line-regexp max-depth no-heading no-ignore \
    no-messages null recursive regexp smart-case word-regexp";

/// Returns `true` if a search certainly prints no lines. An unknown option may take `-l` as its value, as `-r` does
/// in `rg`.
pub(super) fn prints_no_lines(program: &str, args: &Args<'_>) -> bool {
    let is_replacing = program == "rg" && args.has("r");
    args.has(NAME_OPTIONS) && args.has_only(&format!("{NAME_OPTIONS} {MATCH_OPTIONS}")) && !is_replacing
}

/// Analyses a program like `grep`. It differs from [`analyse_cat`] in that the first operand is a
/// pattern.
pub(super) fn analyse_grep(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let args = Args::new(call.words, SEARCH_VALUE_OPTIONS);
    let has_pattern = args.has("e f regexp file");
    let files = if has_pattern { &args.operands[..] } else { args.operands.get(1..).unwrap_or_default() };
    let is_always_recursive = matches!(call.name, "rg" | "ag" | "ack");
    if args.has("r R recursive") || is_always_recursive {
        files.iter().for_each(|file| analyse_recursive_read(file, footprint));
        // `grep -r` searches the working directory even if it has input.
        let searches_input = is_always_recursive && !call.input.is_absent();
        if files.is_empty() && !searches_input {
            analyse_recursive_read(&Word::from("."), footprint);
        }
    }

    // A glob option such as `--include=.env` may select a secret file that no operand names.
    let mut flow = read_files_or_stdin(call, files, footprint);
    let add_selected = if prints_no_lines(call.name, &args) { add_secret_name } else { add_secret_content };
    for filter in args.occurrences("g glob iglob include").filter(|filter| !filter.value.starts_with('!')) {
        add_selected(filter.value, &mut flow, footprint);
    }

    if flow.is_listing
        && !args.has("v")
        && let Some(pattern) = args.operands.first().filter(|_| !has_pattern)
    {
        flow.text = Some(filter_names(&pattern.text, flow.text_or_unknown()));
    }
    flow.is_listing |= args.has("l files-with-matches");
    flow
}

/// Adds the content of the file that `glob` selects to a program's output, if the file is secret.
pub(super) fn add_secret_content(glob: &str, output: &mut Flow, footprint: &mut Footprint) {
    output.merge_flags(&read_if_secret(glob.trim_end_matches('*'), footprint));
}

/// Adds the name of the file that `glob` selects to a program's output, if the file is secret. A later program,
/// such as `xargs cat`, may read that file. Only the first such name is kept.
pub(super) fn add_secret_name(glob: &str, output: &mut Flow, footprint: &mut Footprint) {
    let file = glob.trim_end_matches('*');
    if footprint.classify_path(&Word::literal(file)).is_secret() && output.text.is_none() {
        output.text = Some(format!("{}\n{file}", output.text_or_unknown()));
    }
}

/// Returns the file names that remain after filtering `names` by `pattern`.
///
/// Filtering is only modelled for patterns that match nothing but generated files, such as
/// `(__pycache__|\.pyc)$`. Otherwise the list is returned unchanged.
fn filter_names(pattern: &str, names: &str) -> String {
    let suffixes = pattern.split('|').map(|suffix| suffix.trim_matches(['(', ')', '^', '$', '\\', '*', '/']));
    let suffixes: Vec<String> = suffixes.map(|suffix| format!("{UNKNOWN}/{suffix}")).collect();
    let is_regenerable =
        suffixes.iter().all(|suffix| PathInfo::classify(&Word::literal(suffix)).kind == PathKind::Regenerable);
    if is_regenerable { suffixes.join("\n") } else { names.to_owned() }
}

fn read_files_or_stdin(call: &Invocation<'_>, files: &[&Word], footprint: &mut Footprint) -> Flow {
    footprint.add_effects(Effects::READS);
    if files.iter().all(|file| file.text == "-") {
        return call.clone_input(footprint);
    }
    if files.iter().all(|file| file.text == "/dev/null") {
        return Flow { text: Some(String::new()), ..Flow::default() };
    }
    let mut flow = Flow::default();
    for file in files {
        if call.name == "cat" {
            script_runs::record_input(file, footprint);
        }
        if script_runs::is_next_to_script(file, footprint) {
            flow.combine(&analyse_read(file, footprint));
        } else {
            flow.combine(&read_certain_path(file, footprint));
        }
    }
    flow
}

/// Analyses programs that print environment variables or stored passwords. A call that only sets a
/// value outputs no secrets.
pub(super) fn analyse_printenv(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let is_secret = match call.name {
        "printenv" => true,
        "security" => call.any_argument(|text| text.starts_with("find-") || text == "dump-keychain"),
        "pass" | "secret-tool" => !call.has_argument("insert store generate ls rm"),
        _ => call.words.len() == 1 || call.has_argument("-p"),
    };
    if call.name == "pass" && call.has_argument("rm") {
        footprint.add_deletion_danger(Danger::DeletesData, "deletes a stored password");
    }
    footprint.add_effects(if is_secret { Effects::READS } else { Effects::empty() });
    let is_key = is_secret && matches!(call.name, "pass" | "secret-tool") && call.words.len() > 1
        || call.name == "security" && call.has_argument("-w -g dump-keychain");

    // Printing selected values reveals single credentials. Anything else may reveal the whole
    // store.
    let mut output = Flow { is_key, ..Flow::default() };
    let names = Args::new(call.words, "").operands;
    if call.name == "printenv" && !names.is_empty() {
        for name in names {
            output.credentials |= credentials::record_variable(&name.text, footprint);
            output.has_bare_secret |= credentials::is_credential_variable(&name.text) || name.text.contains(UNKNOWN);
        }
    } else if is_key && !call.has_argument("dump-keychain grep search") {
        output.credentials = credentials::record_named(&command_line(call.words), "", footprint);
    } else {
        output.is_secret = is_secret;
        output.has_environment = is_secret && !matches!(call.name, "security" | "pass" | "secret-tool");
    }
    output
}

/// Analyses programs that print information about the host or its users. The output is treated as
/// private, like the content of system files.
pub(super) fn analyse_system_info(call: &Invocation<'_>) -> Flow {
    // `id -u` is not treated as private, because it only prints a number for use in other commands.
    Flow { has_private_file: call.name != "id" || call.arguments().is_empty(), ..Flow::default() }
}

pub(super) fn analyse_ls(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    footprint.add_effects(Effects::READS);
    if matches!(call.name, "ls" | "ll" | "dir" | "tree") {
        Args::new(call.words, "").operands.iter().for_each(|word| analyse_listing(word, footprint));
    }
    Flow { is_listing: true, ..Flow::default() }
}

/// Returns a stand-in for the program's output if that output is known to be safe for a shell to
/// run.
///
/// Two kinds of output qualify: the path of a program, as printed by `which`, and the shell setup
/// code of a well-known tool, as in `eval "$(pyenv init -)"`.
pub(super) fn known_output(call: &Invocation<'_>) -> Option<String> {
    let first = first_text(call.arguments());
    let is_shell_setup = match (call.name, call.arguments()) {
        ("which", [name]) => return Some(format!("{UNKNOWN}/bin/{}", name.text)),
        ("command", [_, name]) if first == "-v" => return Some(format!("{UNKNOWN}/bin/{}", name.text)),
        ("pyenv" | "rbenv" | "nodenv" | "goenv" | "jenv" | "starship" | "zoxide", _) => {
            is_in(first, "init virtualenv-init")
        }
        ("mise" | "fnm" | "opam" | "direnv", _) => is_in(first, "activate env hook"),
        ("conda" | "mamba" | "micromamba", _) => first.starts_with("shell") && call.has_argument("hook"),
        ("brew", _) => first == "shellenv",
        ("minikube", _) => first == "docker-env",
        ("ssh-agent", _) => !call.any_argument(|text| !is_in(text, "-s -c -k")),
        _ => false,
    };
    let path = &call.words[0].text;
    let is_installed = || !path.contains('/') || starts_with_any(path, &["/opt/", "/usr/", "/home/linuxbrew/"]);
    // `:` is the shell command that does nothing.
    (is_shell_setup && is_installed() && !call.any_argument(|text| text.contains(UNKNOWN))).then(|| ":".to_owned())
}
