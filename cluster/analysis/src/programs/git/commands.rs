//! Analyses the commands that `git` takes from its options and configuration, such as `--upload-pack` and
//! `core.pager`.

use super::super::args::Args;
use super::super::{Invocation, Word, first_text};
use crate::Footprint;
use crate::text::lists::{ends_with_any, starts_with_any};

/// Prefixes of the configuration keys whose values `git` runs as commands.
const KEY_PREFIXES: [&str; 2] = ["alias.", "pager."];
/// Suffixes of such keys. Many have a name in the middle, as in `filter.NAME.smudge`.
const KEY_SUFFIXES: [&str; 15] = [
    ".clean",
    ".cmd",
    ".command",
    ".driver",
    ".editor",
    ".external",
    ".fsmonitor",
    ".helper",
    ".pager",
    ".process",
    ".receivepack",
    ".smudge",
    ".sshcommand",
    ".textconv",
    ".uploadpack",
];

/// Returns `true` if `git` runs the value of a configuration key, which must be in lower case.
pub(super) fn is_command_key(key: &str) -> bool {
    starts_with_any(key, &KEY_PREFIXES) || ends_with_any(key, &KEY_SUFFIXES)
}

/// Analyses the command in a `KEY=VALUE` setting, if it has one.
pub(super) fn in_setting(call: &Invocation<'_>, setting: &str, found: &mut Footprint) {
    let (key, value) = setting.split_once('=').unwrap_or_default();
    let key = key.to_ascii_lowercase();
    if key.starts_with("alias.") && !value.starts_with('!') {
        call.interprets(&format!("git {value}"), "sh", found);
    } else if is_command_key(&key) {
        call.interprets(value.trim_start_matches('!'), "sh", found);
    }
}

/// Analyses the commands in a subcommand's options. `words` starts with the subcommand.
pub(super) fn in_options(call: &Invocation<'_>, verb: &str, args: &Args<'_>, words: &[Word], found: &mut Footprint) {
    let (short, long): (&str, &[&str]) = match verb {
        "clone" => ("u", &["upload-pack"]),
        "fetch" | "fetch-pack" | "ls-remote" | "pull" => ("", &["upload-pack", "exec"]),
        "archive" | "push" | "send-pack" => ("", &["receive-pack", "exec"]),
        "rebase" => ("x", &["exec"]),
        "difftool" => ("x", &["extcmd"]),
        "grep" => ("", &["open-files-in-pager"]),
        _ => return,
    };
    for option in args.all(short) {
        call.interprets(option.value, "sh", found);
    }
    // Long options may be abbreviated, so `args` does not know which of them take a value.
    for (at, word) in words.iter().enumerate() {
        let Some(option) = word.text.strip_prefix("--") else { continue };
        let (name, value) = option.split_once('=').unwrap_or((option, first_text(&words[at + 1..])));
        if !name.is_empty() && long.iter().any(|long| long.starts_with(name)) {
            call.interprets(value, "sh", found);
        }
    }
    if verb == "grep" {
        // The value of `-O` is optional, so it must be attached.
        for word in words.iter().filter(|word| !word.text.starts_with("--")) {
            let alone = [words[0].clone(), word.clone()];
            if let Some(pager) = Args::new(&alone, "O e f").value("O") {
                call.interprets(pager, "sh", found);
            }
        }
    }
    if verb == "clone" {
        args.all("c config").for_each(|setting| in_setting(call, setting.value, found));
    }
}
