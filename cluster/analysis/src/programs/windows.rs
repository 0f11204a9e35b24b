//! Analyses Windows `cmd` commands and PowerShell cmdlets, including their aliases.

use super::changes::{deletes, keeps, reads, shown, touches};
use super::files::carry;
use super::network::requests;
use super::text::plain;
use super::{Flow, Invocation, WORD_BYTES, Word, is_in, spaced};
use crate::Danger;
use crate::text::lists::contains_any;
use crate::{Effects, Footprint};

/// Returns `true` for a cmdlet whose verb removes or disables something, such as `Remove-ADUser` or
/// `Disable-LocalUser`. Cmdlets for disposable objects, such as variables and jobs, are excluded.
pub(super) fn is_ending(name: &str) -> bool {
    let Some((verb, noun)) = name.split_once('-') else { return false };
    let ends = matches!(
        verb,
        "remove" | "clear" | "uninstall" | "unregister" | "disable" | "reset" | "revoke" | "dismount" | "stop" | "deny"
    );
    let is_small = "variable job module pssession alias typedata event psdrive psbreakpoint host history process \
        transcript item package";
    ends && !noun.contains('-') && noun.len() > 3 && !is_in(noun, is_small)
}

pub(super) fn end(call: &Invocation<'_>, found: &mut Footprint) {
    // A script can have a name that looks like a cmdlet, as in `./reset-db`. Script names are
    // written in lower case, whereas cmdlets start with a capital letter.
    if !call.words[0].text.starts_with(|letter: char| letter.is_ascii_uppercase()) {
        found.does(Effects::RUNS_CODE);
    } else if !is_dry_run(call) {
        found.does(Effects::WRITES | Effects::DELETES);
        found.danger(Danger::DeletesData, format_args!("removes or disables objects: {}", shown(&spaced(call.words))));
    }
}

/// Returns `true` if a cmdlet is called with `-WhatIf`, so that it only reports what it would do.
fn is_dry_run(call: &Invocation<'_>) -> bool {
    call.any(|text| text.eq_ignore_ascii_case("-whatif"))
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
    fn of(call: &Invocation<'a>) -> Self {
        let mut named = Vec::new();
        let mut positional = Vec::new();
        let mut words = call.rest().iter();
        while let Some(word) = words.next() {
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
            let is_valued = !is_switch || name == "name" && call.name != "get-childitem";
            let next = if value.is_empty() && is_valued { words.next().cloned() } else { None };
            named.push((name, next.unwrap_or_else(|| Word { text: value.into(), is_pattern: word.is_pattern })));
        }
        Self { named, positional }
    }

    /// Returns the values of the parameters in the space-separated list `names`, including
    /// abbreviated forms.
    fn all(&self, names: &str) -> impl Iterator<Item = &Word> {
        let fits = move |name: &str| !name.is_empty() && names.split(' ').any(|full| full.starts_with(name));
        self.named.iter().filter(move |(name, _)| fits(name)).map(|(_, value)| value)
    }

    /// Returns the values of the named path parameters, followed by the positional arguments.
    fn paths(&self) -> Vec<&Word> {
        self.all("path literalpath filepath lp")
            .filter(|word| !word.text.is_empty())
            .chain(self.positional.iter().copied())
            .collect()
    }
}

/// Returns `true` if the path belongs to a PowerShell provider other than the file system, such as
/// `HKLM:\Software` or `Env:CI`.
fn is_no_file(word: &Word) -> bool {
    word.text
        .split_once(':')
        .is_some_and(|(drive, _)| drive.len() > 1 && drive.bytes().all(|byte| byte.is_ascii_alphabetic()))
}

/// Analyses deletions such as `del /s x`, `rd /s /q x` and `Remove-Item -Recurse x`.
pub(super) fn remove(call: &Invocation<'_>, found: &mut Footprint) {
    if is_dry_run(call) {
        return;
    }
    let parameters = Parameters::of(call);
    let is_deep =
        parameters.all("recurse s rf fr").any(|value| value.text != "false") && !call.says("-f") || call.says("-r -R");
    let mut targets: Vec<Word> = parameters.paths().into_iter().cloned().collect();
    // In `Get-ChildItem x | Remove-Item`, the paths come from the pipeline.
    if targets.is_empty() && !call.input.is_absent() {
        targets.extend(call.input.text_or_unknown().lines().map(|line| Word { text: line.into(), is_pattern: true }));
    }
    targets.iter().filter(|word| !is_no_file(word)).for_each(|word| deletes(word, is_deep, found));
}

/// Analyses commands like `Get-ChildItem x -Filter *.log`. The output is modelled as patterns for
/// the files that may be listed.
pub(super) fn list(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    found.does(Effects::READS);
    let parameters = Parameters::of(call);
    let filters: Vec<&str> =
        parameters.all("filter include").map(|word| &*word.text).filter(|text| !text.is_empty()).collect();
    let paths = parameters.paths();
    let starts = paths.iter().map(|word| &*word.text).chain(paths.is_empty().then_some("."));
    let filter_bytes: usize = filters.iter().map(|filter| WORD_BYTES + filter.len()).sum();
    let starts = starts.take_while(|start| found.charge_copy(filter_bytes + start.len() * filters.len()));
    let names = starts.flat_map(|start| match filters.first() {
        _ if start.contains('*') => vec![start.to_owned()],
        Some(_) => filters.iter().map(|filter| format!("{start}/**/{filter}")).collect(),
        None => vec![format!("{start}/*")],
    });
    Flow { text: Some(names.collect::<Vec<_>>().join("\n")), names_things: true, ..Flow::default() }
}

/// Analyses `Start-Process x -ArgumentList 'a b'` and `start /b x`.
pub(super) fn start(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let is_own = |word: &&Word| {
        is_in(
            &word.text.to_ascii_lowercase(),
            "-filepath -argumentlist -args -wait -nonewwindow -passthru /b /wait /min",
        )
    };
    let words: Vec<Word> = call.rest().iter().filter(|word| !is_own(word) && !word.text.is_empty()).cloned().collect();
    let Some((program, arguments)) = words.split_first() else { return Flow::default() };
    let split = arguments.iter().flat_map(|word| word.text.split_whitespace()).map(Word::from);
    call.runs(&std::iter::once(program.clone()).chain(split).collect::<Vec<_>>(), &Flow::default(), found)
}

pub(super) fn format_drive(call: &Invocation<'_>, found: &mut Footprint) {
    let is_drive = |word: &&Word| word.text.len() < 4 && word.text.get(1..2) == Some(":");
    if let Some(drive) = call.rest().iter().find(is_drive) {
        found.destroys(Danger::DestroysSystem, format_args!("formats the drive {}", shown(&drive.text)));
    }
}

/// Analyses commands that write files. A copy, move or archive command with at least two paths
/// transfers files. Any other command writes its value argument or its pipeline input to the first
/// path.
pub(super) fn write(call: &Invocation<'_>, found: &mut Footprint) {
    let parameters = Parameters::of(call);
    let paths: Vec<&Word> =
        parameters.paths().into_iter().chain(parameters.all("destination destinationpath")).collect();
    if is_dry_run(call)
        || paths.iter().any(|word| is_no_file(word)) && paths.first().is_some_and(|word| is_no_file(word))
    {
        return;
    }
    match (&paths[..], contains_any(call.name, &["copy", "move", "archive"])) {
        ([from @ .., to], true) if !from.is_empty() => {
            for place in
                from.iter().filter(|_| call.name.contains("move")).map(|word| found.locate(word)).collect::<Vec<_>>()
            {
                touches("moves", &place, found);
            }
            carry(from, to, found);
        }
        ([file, rest @ ..], _) => {
            let value = parameters.all("value inputobject").chain(rest.iter().copied()).next();
            let text = value.map(|word| word.text.to_string()).or_else(|| call.input.text.clone());
            keeps(file, &Flow { text, ..call.input.marks() }, found);
        }
        ([], _) => {}
    }
}

/// Analyses web requests such as `Invoke-WebRequest -Method POST -InFile x URL`.
pub(super) fn request(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let parameters = Parameters::of(call);
    let mut body = Flow::default();
    parameters.all("infile").for_each(|file| body.mix(&reads(file, found)));
    parameters.all("body form").filter(|word| !word.text.is_empty()).for_each(|text| body.mix(&call.body(&text.text)));
    let method = parameters.all("method").next().map_or("GET", |word| &word.text);
    let Some(url) =
        parameters.all("uri source").chain(parameters.positional.iter().copied()).find(|word| !word.text.is_empty())
    else {
        return Flow::default();
    };
    body.mark(&call.in_arguments());
    body.is_secret |= !method.eq_ignore_ascii_case("get") && call.input.has_secret_file;
    let answer = requests(method, &url.text, &body, found);
    let Some(file) = parameters.all("outfile destination").find(|word| !word.text.is_empty()) else { return answer };
    keeps(file, &answer, found);
    Flow::default()
}

/// Converts a `cmd` command line to `sh` syntax. In `cmd`, backslashes and single quotes are
/// ordinary characters, and `^` is the escape character.
pub fn from_cmd(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\'', "\\'").replace('$', "\\$").replace('^', "")
}

/// Analyses `cmd /c TEXT`, `powershell -Command TEXT` and `powershell -EncodedCommand BASE64`.
pub(super) fn shell(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let mut rest = call.rest();
    while let Some((word, behind)) = rest.split_first() {
        let option = word.text.to_ascii_lowercase();
        let Some(name) = option.strip_prefix(['-', '/']) else { break };
        rest = behind;
        // PowerShell accepts any prefix of an option name.
        let is_short_for = |full: &str, least: usize| name.len() >= least && full.starts_with(name);
        if is_short_for("encodedcommand", 1) || name == "ec" {
            found.incomplete("runs code that is hidden in an encoding");
            let code = behind.first().and_then(|word| plain(&word.text)).unwrap_or_default();
            return call.interprets(&code, "powershell", found);
        }
        match name {
            "c" | "k" | "r" => break,
            _ if is_short_for("command", 2) => break,
            _ if is_short_for("file", 1) => {
                behind.first().into_iter().for_each(|file| call.launches(file, found));
                return Flow::default();
            }
            _ if name == "ep" || is_short_for("executionpolicy", 2) || is_short_for("windowstyle", 1) => {
                rest = behind.get(1..).unwrap_or_default();
            }
            _ => {}
        }
    }
    if rest.is_empty() || matches!(rest, [word] if word.text == "-") {
        return call.interprets_stdin(if call.name == "cmd" { "sh" } else { "powershell" }, found);
    }
    match call.name {
        "cmd" => call.interprets(&from_cmd(&spaced(rest)), "sh", found),
        _ => call.interprets(&spaced(rest), "powershell", found),
    }
}
