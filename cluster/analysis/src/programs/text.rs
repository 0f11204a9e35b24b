//! Analyses programs that produce or transform text, such as `echo`, `printf`, `base64` and `tr`.
//!
//! The analysis computes their output where possible, because a shell may later run that output, as
//! in `echo cm0= | base64 -d | sh`.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::GeneralPurposeConfig;
use base64::engine::general_purpose::GeneralPurpose;

use super::args::Args;
use super::file_access::analyse_read;
use super::{Flow, Invocation, UNKNOWN, Word, command_line, losses, network, words_after};
use crate::Danger;
use crate::{Effects, Footprint};

pub(super) fn analyse_echo(call: &Invocation<'_>, _footprint: &mut Footprint) -> Flow {
    let is_option = |text: &str| matches!(text, "-n" | "-e" | "-E" | "-ne" | "-en");
    let option_count = call.arguments().iter().take_while(|word| is_option(&word.text)).count();
    let (options, words) = call.arguments().split_at(option_count);
    let text = command_line(words);
    let text = if options.iter().any(|word| word.text.contains('e')) { unescape(&text).into_owned() } else { text };
    printed_flow(call, text)
}

/// Computes the output of `printf` by substituting the arguments for `%s` and `%b` in order.
pub(super) fn analyse_printf(call: &Invocation<'_>, _footprint: &mut Footprint) -> Flow {
    let Some((format, values)) = call.arguments().split_first() else { return Flow::default() };
    let resolves_escapes = format.text.contains("%b");
    let format = unescape(&format.text).replace("%b", "%s");
    let mut parts = format.split("%s");
    let mut text = parts.next().unwrap_or_default().to_owned();
    let mut values = values.iter();
    for part in parts {
        let value = values.next().map_or("", |word| &word.text);
        text.push_str(&if resolves_escapes { unescape(value) } else { Cow::Borrowed(value) });
        text.push_str(part);
    }
    values.for_each(|word| text.push_str(&word.text));
    printed_flow(call, text)
}

/// Describes `text` as printed by `echo` or `printf`. It inherits the flags of the command's
/// substitutions only if it contains an unknown part, which may have come from them.
fn printed_flow(call: &Invocation<'_>, text: String) -> Flow {
    Flow {
        is_secret: call.may_contain_secret(&text),
        credentials: call.argument_flow().credentials,
        has_private_file: call.input.has_private_file && text.contains(UNKNOWN),
        has_bare_secret: call.input.has_bare_secret && text.contains(UNKNOWN),
        is_key: call.input.is_key && text.contains(UNKNOWN),
        has_secret_file: call.input.has_secret_file && text.contains(UNKNOWN),
        is_from_network: call.input.is_from_network && text.contains(UNKNOWN),
        text: Some(text),
        ..Flow::default()
    }
}

/// Analyses a program that encodes data, or decodes it with `-d`. Also handles network connections
/// by `openssl` and key deletion by `gpg`.
pub(super) fn analyse_codec(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    if call.name == "openssl" && call.has_argument("s_client") {
        return analyse_s_client(call, footprint);
    }
    if call.name == "gpg" && call.any_argument(|text| text.starts_with("--delete-secret")) {
        footprint.add_deletion_danger(Danger::DeletesData, "deletes a private key");
    }

    let args = Args::new(call.words, "w wrap k pass");
    let mut flow = Flow { text: None, ..call.clone_input(footprint) };
    for file in args.operands.iter().filter(|word| !matches!(&*word.text, "-" | "enc" | "base64")) {
        flow.combine(&analyse_read(file, footprint));
    }
    if call.name == "openssl"
        && let Some([file, ..]) = words_after(call.words, "-out")
    {
        losses::check_overwrite(file, footprint);
        super::file_access::write_data(file, &flow, footprint);
        return Flow::default();
    }
    // The second file of `xxd` is its output. The values of its options are numbers.
    let mut files = args.operands.iter().filter(|word| !word.text.starts_with(|first: char| first.is_ascii_digit()));
    if let Some(file) = files.nth(1).filter(|file| call.name == "xxd" && file.text != "-") {
        losses::check_overwrite(file, footprint);
        super::file_access::write_data(file, &flow, footprint);
    }

    let is_decoding = args.has("d D decode decrypt") || call.name == "b64decode" || call.name == "xxd" && args.has("r");
    if is_decoding {
        let strip_whitespace = |text: &str| text.split_whitespace().collect::<String>();
        let decoded = call.input.text.as_deref().and_then(|text| match call.name {
            "xxd" => String::from_utf8(hex::decode(strip_whitespace(text)).ok()?).ok(),
            _ => decode_base64_text(&strip_whitespace(text)),
        });
        // The output is flagged as obfuscated even if the analysis could decode it, because a
        // person who reviews the command cannot read the encoded text.
        flow.is_obfuscated = true;
        flow.text = decoded;
    }
    flow
}

/// Analyses `openssl s_client -connect HOST:PORT`, which sends its input to the host.
fn analyse_s_client(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let host = words_after(call.words, "-connect")
        .and_then(<[Word]>::first)
        .and_then(|word| network::record_host(&word.text, footprint));
    network::analyse_send(call.input, host.as_ref(), footprint);
    footprint.reads_socket = true;
    Flow { is_from_network: true, ..Flow::default() }
}

/// Decodes a base64 string that contains no whitespace. Returns `None` if the string is invalid or
/// does not decode to text.
pub fn decode_base64_text(text: &str) -> Option<String> {
    let config = GeneralPurposeConfig::new().with_decode_padding_mode(base64::engine::DecodePaddingMode::Indifferent);
    let bytes = GeneralPurpose::new(&base64::alphabet::STANDARD, config).decode(text).ok()?;
    // PowerShell encodes text as UTF-16, with two bytes per character.
    let is_utf16 = bytes.len() > 1 && bytes.iter().skip(1).step_by(2).all(|byte| *byte == 0);
    let bytes = if is_utf16 { bytes.into_iter().step_by(2).collect() } else { bytes };
    String::from_utf8(bytes).ok()
}

/// Analyses a text filter such as `sed`, `tr` or `jq`. The analysis does not compute the text that
/// the filter outputs.
pub(super) fn analyse_text_filter(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "e f d c b w expression");
    if call.name == "sed" {
        let mut lines: Vec<&str> = args.occurrences("e expression").map(|option| option.value).collect();
        if !args.has("e f expression file") {
            lines.extend(args.operands.first().map(|word| word.text.as_str()));
        }
        super::sed::analyse_script(call, &lines.join("\n"), footprint);
    }

    // A filter can turn visible text into anything, so its output counts as obfuscated.
    let mut flow = Flow { text: None, is_obfuscated: call.input.text.is_some(), ..call.clone_input(footprint) };
    let files = match call.name {
        "tr" => &[],
        "sed" | "jq" | "yq" if !args.has("e f expression") => args.operands.get(1..).unwrap_or_default(),
        _ => &args.operands[..],
    };
    if matches!(call.name, "sed" | "yq") && args.has("i in-place inplace") {
        files.iter().for_each(|file| drop(super::file_access::analyse_write(file, footprint)));
        return Flow::default();
    }
    footprint.add_effects(Effects::READS);
    files.iter().for_each(|file| flow.combine(&analyse_read(file, footprint)));

    // A filter that only changes the separators leaves the file names intact, as in
    // `find … | tr '\n' '\0'`.
    let keeps_words = args.operands.iter().all(|word| unescape(&word.text).trim_matches('\0').trim().is_empty());
    if call.name == "tr" && keeps_words || call.name == "tac" {
        flow.text = call.input.text.clone();
        flow.is_obfuscated = call.input.is_obfuscated;
    }
    flow
}

/// Decodes the escape sequences that shells and most languages share, such as `\n`, `\x72`, `\162`
/// and `\u0072`.
pub fn unescape(text: &str) -> Cow<'_, str> {
    resolve_escapes(text, false)
}

/// Decodes the escape sequences of ANSI-C quoting (`$'…'`).
pub fn unescape_ansi_c(text: &str) -> Cow<'_, str> {
    resolve_escapes(text, true)
}

fn resolve_escapes(text: &str, is_ansi_c: bool) -> Cow<'_, str> {
    if !text.contains('\\') {
        return Cow::Borrowed(text);
    }
    let mut unescaped_text = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        unescaped_text.push_str(before);
        let (ch, length) = decode_escape(after, is_ansi_c);
        unescaped_text.extend(ch);
        rest = &after[length..];
    }
    unescaped_text.push_str(rest);
    Cow::Owned(unescaped_text)
}

/// Decodes one escape sequence. `text` starts just after the backslash. Returns the resulting
/// character, if any, and the number of bytes consumed.
fn decode_escape(text: &str, is_ansi_c: bool) -> (Option<char>, usize) {
    let Some(first) = text.chars().next() else { return (Some('\\'), 0) };
    let (skip, digits_max, radix) = match first {
        'x' => (1, 2, 16),
        'u' => (1, 4, 16),
        'U' => (1, 8, 16),
        '0' if !is_ansi_c => (0, 4, 8),
        '0'..='7' => (0, 3, 8),
        _ => {
            let ch = match first {
                'n' => Some('\n'),
                't' => Some('\t'),
                'r' => Some('\r'),
                'a' | 'b' | 'e' | 'E' | 'f' | 'v' if is_ansi_c => Some(' '),
                'e' => Some('\u{1b}'),
                '\n' if !is_ansi_c => None,
                other => Some(other),
            };
            return (ch, first.len_utf8());
        }
    };
    let body = &text[skip..];
    let length = body.chars().take(digits_max).take_while(|ch| ch.is_digit(radix)).count();
    // An octal escape is truncated to one byte, so `\562` is the same as `\162`.
    let number =
        u32::from_str_radix(&body[..length], radix).ok().map(|code| if radix == 8 { code & 0xff } else { code });
    match number.and_then(char::from_u32) {
        Some(ch) => (Some(ch), skip + length),
        None => (Some(first), first.len_utf8()),
    }
}
