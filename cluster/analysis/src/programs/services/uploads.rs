//! Finds the local data that a service client uploads, as in `aws s3 cp report.pdf s3://shop`.

use super::super::args::Args;
use super::super::changes::packs;
use super::super::network::sends_file;
use super::super::{Flow, Invocation, Word, is_in};
use crate::Footprint;
use crate::hosts::{Host, HostScope};
use crate::paths::Kind;

/// Subcommands that copy their first operands to their last operand, in either direction.
const COPIES: &str = "cp copy copyto mirror move moveto mv rsync scp sync";
/// Subcommands that upload all of their local operands.
const UPLOADS: &str = "backup put put-object rcat send upload upload-batch upload-dir upload-file";
/// Options that name the source of an upload.
const SOURCES: &str = "body file source src";
/// Options of code hosting clients that name a file to post.
const POSTED: &str = "F body-file field input notes-file";
/// Other common options that take a value.
const VALUE_OPTIONS: &str =
    "config desc endpoint-url exclude include key notes password-file profile region repo title";

/// Analyses the data that the command uploads, if any.
pub fn read(call: &Invocation<'_>, found: &mut Footprint) {
    let args = Args::new(call.words, &[SOURCES, POSTED, VALUE_OPTIONS].join(" "));
    let is_forge = is_in(call.name, "gh glab hub");
    let attaches = is_forge && call.says("gist release snippet");
    let is_verb = |word: &str| is_in(word, COPIES) || is_in(word, UPLOADS) || attaches && word == "create";
    let mut sources: Vec<Word> = Vec::new();
    let mut remote = None;

    if let Some(at) = args.operands.iter().position(|word| is_verb(&word.text)) {
        let operands = &args.operands[at + 1..];
        let last_remote = operands.iter().rposition(|word| is_remote(&word.text));
        remote = last_remote.map(|at| operands[at].text.as_str());
        let is_copy = is_in(&args.operands[at].text, COPIES);
        let end = if is_copy { last_remote.unwrap_or(operands.len().saturating_sub(1)) } else { operands.len() };
        sources.extend(operands[..end].iter().filter(|word| !is_remote(&word.text)).map(|word| (**word).clone()));
        sources.extend(args.all(SOURCES).map(|choice| Word::from(choice.value.trim_start_matches("fileb://"))));
        // These commands upload their input if they are given no file.
        if !is_copy && !call.input.is_absent() {
            sources.push(Word::from("-"));
        }
    }
    let mut data = Flow::default();
    if is_forge && call.says("api discussion gist issue mr pr release") {
        data = call.in_arguments();
        sources.extend(args.all(POSTED).filter_map(|choice| posted_file(choice.value)).map(Word::from));
    }

    let has_private_argument = data.has_private_file;
    let mut private_files = Vec::new();
    for source in &sources {
        let is_input = source.text == "-";
        let content = if is_input { call.input.marks() } else { packs(source, found) };
        if content.has_private_file {
            let is_file = !is_input && found.locate(source).kind != Kind::Workspace;
            private_files.push(is_file.then_some(source.text.as_str()));
        }
        data.mark(&content);
    }
    if data.is_secret || data.has_private_file || !data.credentials.is_empty() {
        // The real host depends on the client's configuration.
        found.has_unknown_host = true;
        let name = remote.map_or_else(|| call.name.to_owned(), store);
        // Naming only one of several sources would understate the upload.
        let file = if private_files.len() == 1 && !has_private_argument { private_files[0] } else { None };
        sends_file(&data, file, Some(&Host { name, scope: HostScope::Outside, is_disguised: false }), found);
    }
}

/// Returns `true` for an operand such as `s3://shop/a` or `drive:a`, but not for `C:\a`.
fn is_remote(operand: &str) -> bool {
    operand.split_once(':').is_some_and(|(name, _)| name.len() > 1 && !name.contains('/'))
}

/// Returns the bucket or remote in an operand, such as `s3://shop/` or `drive:`. The last character
/// ensures that the result is never mistaken for a host name.
fn store(operand: &str) -> String {
    match operand.split_once("://") {
        Some((scheme, rest)) => {
            let authority = rest.split(['/', '?']).next().unwrap_or_default();
            format!("{scheme}://{}/", authority.rsplit('@').next().unwrap_or_default())
        }
        None => operand.split_inclusive(':').next().unwrap_or_default().to_owned(),
    }
}

/// Returns the file in `PATH` or `name=@PATH`, or `None` for a literal field such as `name=value`.
fn posted_file(value: &str) -> Option<&str> {
    value.split_once('=').map_or(Some(value), |(_, value)| value.strip_prefix('@'))
}
