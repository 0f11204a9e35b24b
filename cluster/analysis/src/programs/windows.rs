//! Analyses Windows `cmd` commands and PowerShell cmdlets, including their aliases.

use super::file_access::{analyse_deletion, analyse_read, display_text, report_if_guarded, write_data};
use super::files::copy_file_states;
use super::network::analyse_request;
use super::text::decode_base64_text;
use super::{Flow, Invocation, WORD_BYTES, Word, command_line, is_in};
use crate::Danger;
use crate::text::lists::contains_any;
use crate::{Effects, Footprint};

/// Returns `true` for a cmdlet whose verb removes or disables something, such as `Remove-ADUser` or
/// `Disable-LocalUser`. Cmdlets for disposable objects, such as variables and jobs, are excluded.
pub(super) fn is_destructive_cmdlet(name: &str) -> bool {
    let Some((verb, noun)) = name.split_once('-') else { return false };
    let is_destructive_verb = matches!(
        verb,
        "remove" | "clear" | "uninstall" | "unregister" | "disable" | "reset" | "revoke" | "dismount" | "stop" | "deny"
    );
    let disposable_nouns = "variable job module pssession alias typedata event psdrive psbreakpoint host history \
        process transcript item package";
    is_destructive_verb && !noun.contains('-') && noun.len() > 3 && !is_in(noun, disposable_nouns)
}

pub(super) fn analyse_destructive_cmdlet(call: &Invocation<'_>, footprint: &mut Footprint) {
    // A script can have a name that looks like a cmdlet, as in `./reset-db`. Script names are
    // written in lower case, whereas cmdlets start with a capital letter.
    if !call.words[0].text.starts_with(|ch: char| ch.is_ascii_uppercase()) {
        footprint.add_effects(Effects::RUNS_CODE);
    } else if !is_dry_run(call) {
        footprint.add_effects(Effects::WRITES | Effects::DELETES);
        footprint.add_danger(
            Danger::DeletesData,
            format_args!("removes or disables objects: {}", display_text(&command_line(call.words))),
        );
    }
}

/// Returns `true` if a cmdlet is called with `-WhatIf`, so that it only reports what it would do.
fn is_dry_run(call: &Invocation<'_>) -> bool {
    call.any_argument(|text| text.eq_ignore_ascii_case("-whatif"))
}

/// Switch parameters, which take no value. Every other parameter takes the next word as its value.
const SWITCHES: &str = "recurse force whatif confirm verbose debug append nonewline passthru noclobber raw file directory \
    hidden name usebasicparsing usedefaultcredentials skipcertificatecheck wait nonewwindow";

/// The parsed arguments of a cmdlet or a `cmd` command.
struct Parameters<'a> {
    /// The named parameters, as pairs of a lower-case name and a value.
    named: Vec<(String, Word)>,
    positional: Vec<&'a Word>,
}

impl<'a> Parameters<'a> {
    fn parse(call: &Invocation<'a>) -> Self {
        let mut named = Vec::new();
        let mut positional = Vec::new();
        let mut words = call.arguments().iter();
        while let Some(word) = words.next() {
            // A `cmd` flag such as `/s` or `/a:h` is shorter than most paths.
            let is_flag = word.text.starts_with('/') && word.text.split(':').next().is_some_and(|name| name.len() < 4);
            let Some(option) = word.text.strip_prefix(['-', '–', '—']).or(word.text.get(1..).filter(|_| is_flag))
            else {
                positional.push(word);
                continue;
            };
            let (name, value) = option.split_once(':').unwrap_or((option, ""));
            let name = name.to_ascii_lowercase();
            // Parameter names may be abbreviated. `-rf` is also treated as a switch, because
            // `rm -rf` is often typed in PowerShell out of habit from Unix shells.
            let is_switch =
                is_flag || is_in(&name, "rf fr") || SWITCHES.split(' ').any(|switch| switch.starts_with(&name));
            // `-Name` is a switch only for `Get-ChildItem`.
            let takes_value = !is_switch || name == "name" && call.name != "get-childitem";
            let next = if value.is_empty() && takes_value { words.next().cloned() } else { None };
            named.push((name, next.unwrap_or_else(|| Word { text: value.into(), is_pattern: word.is_pattern })));
        }
        Self { named, positional }
    }

    /// Returns the values of the parameters in the space-separated list `names`, including
    /// abbreviated forms.
    fn values(&self, names: &str) -> impl Iterator<Item = &Word> {
        let is_abbreviation = move |name: &str| !name.is_empty() && names.split(' ').any(|full| full.starts_with(name));
        self.named.iter().filter(move |(name, _)| is_abbreviation(name)).map(|(_, value)| value)
    }

    /// Returns the values of the named path parameters, followed by the positional arguments.
    fn paths(&self) -> Vec<&Word> {
        self.values("path literalpath filepath lp")
            .filter(|word| !word.text.is_empty())
            .chain(self.positional.iter().copied())
            .collect()
    }
}

/// Returns `true` if the path belongs to a PowerShell provider other than the file system, such as
/// `HKLM:\Software` or `Env:CI`.
fn is_provider_path(word: &Word) -> bool {
    word.text
        .split_once(':')
        .is_some_and(|(drive, _)| drive.len() > 1 && drive.bytes().all(|byte| byte.is_ascii_alphabetic()))
}

/// Analyses deletions such as `del /s x`, `rd /s /q x` and `Remove-Item -Recurse x`.
pub(super) fn analyse_del(call: &Invocation<'_>, footprint: &mut Footprint) {
    if is_dry_run(call) {
        return;
    }
    let parameters = Parameters::parse(call);
    let is_recursive = parameters.values("recurse s rf fr").any(|value| value.text != "false")
        && !call.has_argument("-f")
        || call.has_argument("-r -R");
    let mut targets: Vec<Word> = parameters.paths().into_iter().cloned().collect();
    // In `Get-ChildItem x | Remove-Item`, the paths come from the pipeline.
    if targets.is_empty() && !call.input.is_absent() {
        targets.extend(call.input.text_or_unknown().lines().map(|line| Word { text: line.into(), is_pattern: true }));
    }
    targets
        .iter()
        .filter(|word| !is_provider_path(word))
        .for_each(|word| analyse_deletion(word, is_recursive, footprint));
}

/// Analyses commands like `Get-ChildItem x -Filter *.log`. The output is modelled as patterns for
/// the files that may be listed.
pub(super) fn analyse_get_childitem(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    footprint.add_effects(Effects::READS);
    let parameters = Parameters::parse(call);
    let filters: Vec<&str> =
        parameters.values("filter include").map(|word| &*word.text).filter(|text| !text.is_empty()).collect();
    let paths = parameters.paths();
    let roots = paths.iter().map(|word| &*word.text).chain(paths.is_empty().then_some("."));
    let filter_bytes: usize = filters.iter().map(|filter| WORD_BYTES + filter.len()).sum();
    let roots = roots.take_while(|root| footprint.charge_copy(filter_bytes + root.len() * filters.len()));
    let names = roots.flat_map(|root| match filters.first() {
        _ if root.contains('*') => vec![root.to_owned()],
        Some(_) => filters.iter().map(|filter| format!("{root}/**/{filter}")).collect(),
        None => vec![format!("{root}/*")],
    });
    Flow { text: Some(names.collect::<Vec<_>>().join("\n")), is_listing: true, ..Flow::default() }
}

/// Analyses `Start-Process x -ArgumentList 'a b'` and `start /b x`.
pub(super) fn analyse_start_process(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let is_launcher_option = |word: &&Word| {
        is_in(
            &word.text.to_ascii_lowercase(),
            "-filepath -argumentlist -args -wait -nonewwindow -passthru /b /wait /min",
        )
    };
    let words: Vec<Word> =
        call.arguments().iter().filter(|word| !is_launcher_option(word) && !word.text.is_empty()).cloned().collect();
    let Some((program, arguments)) = words.split_first() else { return Flow::default() };
    let split_arguments = arguments.iter().flat_map(|word| word.text.split_whitespace()).map(Word::from);
    call.analyse_child(
        &std::iter::once(program.clone()).chain(split_arguments).collect::<Vec<_>>(),
        &Flow::default(),
        footprint,
    )
}

pub(super) fn analyse_format(call: &Invocation<'_>, footprint: &mut Footprint) {
    let is_drive = |word: &&Word| word.text.len() < 4 && word.text.get(1..2) == Some(":");
    if let Some(drive) = call.arguments().iter().find(is_drive) {
        footprint.add_deletion_danger(
            Danger::DestroysSystem,
            format_args!("formats the drive {}", display_text(&drive.text)),
        );
    }
}

/// Analyses commands that write files. A copy, move or archive command with at least two paths
/// transfers files. Any other command writes its value argument or its pipeline input to the first
/// path.
pub(super) fn analyse_file_write(call: &Invocation<'_>, footprint: &mut Footprint) {
    let parameters = Parameters::parse(call);
    let paths: Vec<&Word> =
        parameters.paths().into_iter().chain(parameters.values("destination destinationpath")).collect();
    if is_dry_run(call) || paths.first().is_some_and(|word| is_provider_path(word)) {
        return;
    }

    let is_transfer = contains_any(call.name, &["copy", "move", "archive"]);
    match &paths[..] {
        [from @ .., to] if is_transfer && !from.is_empty() => {
            let moved = from.iter().filter(|_| call.name.contains("move"));
            let moved: Vec<_> = moved.map(|word| footprint.classify_path(word)).collect();
            for path_info in &moved {
                report_if_guarded("moves", path_info, footprint);
            }
            copy_file_states(from, to, footprint);
        }
        [file, rest @ ..] => {
            let value = parameters.values("value inputobject").chain(rest.iter().copied()).next();
            let text = value.map(|word| word.text.to_string()).or_else(|| call.input.text.clone());
            write_data(file, &Flow { text, ..call.input.without_text() }, footprint);
        }
        [] => {}
    }
}

/// Analyses web requests such as `Invoke-WebRequest -Method POST -InFile x URL`.
pub(super) fn analyse_web_request(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let parameters = Parameters::parse(call);
    let mut body = Flow::default();
    parameters.values("infile").for_each(|file| body.combine(&analyse_read(file, footprint)));
    parameters
        .values("body form")
        .filter(|word| !word.text.is_empty())
        .for_each(|text| body.combine(&call.body_flow(&text.text)));
    let method = parameters.values("method").next().map_or("GET", |word| &word.text);
    let Some(url) =
        parameters.values("uri source").chain(parameters.positional.iter().copied()).find(|word| !word.text.is_empty())
    else {
        return Flow::default();
    };
    body.merge_flags(&call.argument_flow());
    body.is_secret |= !method.eq_ignore_ascii_case("get") && call.input.has_secret_file;
    let response = analyse_request(method, &url.text, &body, footprint);
    let Some(file) = parameters.values("outfile destination").find(|word| !word.text.is_empty()) else {
        return response;
    };
    write_data(file, &response, footprint);
    Flow::default()
}

/// Converts a `cmd` command line to `sh` syntax. In `cmd`, backslashes and single quotes are
/// ordinary characters, and `^` is the escape character.
pub fn cmd_to_sh(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\'', "\\'").replace('$', "\\$").replace('^', "")
}

/// Analyses `cmd /c TEXT`, `powershell -Command TEXT` and `powershell -EncodedCommand BASE64`.
pub(super) fn analyse_cmd_or_powershell(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let mut rest = call.arguments();
    while let Some((word, after)) = rest.split_first() {
        let option = word.text.to_ascii_lowercase();
        let Some(name) = option.strip_prefix(['-', '/']) else { break };
        rest = after;
        // PowerShell accepts any prefix of an option name.
        let is_short_for = |full: &str, length_min: usize| name.len() >= length_min && full.starts_with(name);
        if is_short_for("encodedcommand", 1) || name == "ec" {
            footprint.mark_incomplete("runs code that is hidden in an encoding");
            let code = after.first().and_then(|word| decode_base64_text(&word.text)).unwrap_or_default();
            return call.analyse_inline_code(&code, "powershell", footprint);
        }
        match name {
            "c" | "k" | "r" => break,
            _ if is_short_for("command", 2) => break,
            _ if is_short_for("file", 1) => {
                if let Some(file) = after.first() {
                    call.analyse_executed_file(file, "powershell", footprint);
                }
                return Flow::default();
            }
            _ if name == "ep" || is_short_for("executionpolicy", 2) || is_short_for("windowstyle", 1) => {
                rest = after.get(1..).unwrap_or_default();
            }
            _ => {}
        }
    }
    if rest.is_empty() || matches!(rest, [word] if word.text == "-") {
        if !call.has_argument("--version -v -Version --help -h -Help /?") {
            super::interpreters::check_interactive(call, footprint);
        }
        return call.analyse_stdin_as_code(if call.name == "cmd" { "sh" } else { "powershell" }, footprint);
    }
    match call.name {
        "cmd" => call.analyse_inline_code(&cmd_to_sh(&command_line(rest)), "sh", footprint),
        _ => call.analyse_inline_code(&command_line(rest), "powershell", footprint),
    }
}
