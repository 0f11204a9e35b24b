//! Detects credentials in environment variables that are sent to the wrong service.
//!
//! A credential should only be sent to the service that it belongs to. For example, `$GITHUB_TOKEN`
//! should only be sent to a host with `github` in its name.

use super::is_in;
use crate::found::shown;
use crate::hosts::{Host, HostScope};
use crate::text::lists::{contains_any, ends_with_any};
use crate::{Danger, Footprint};

/// Strings that precede the name of an environment variable in shell commands and source code.
const OPENERS: [&str; 9] = ["$", "${", "%", "env:", "env.", "['", "[\"", "('", "(\""];
/// Suffixes of the names of variables that contain credentials.
const ENDINGS: [&str; 6] = ["_TOKEN", "_KEY", "_SECRET", "_PASSWORD", "_PAT", "_APIKEY"];
/// Words in variable names that do not identify a service.
const GENERIC: &str = "access admin api apikey app auth bearer bot client csrf dev id key my new oauth password pat personal private \
    prod public refresh secret service session staging test token user";
/// Strings that indicate that a request uses authentication. They are used for generic variables
/// such as `$API_KEY`, whose name does not show which host may receive them. Sending a generic
/// variable is reported as exfiltration if the action reads a secret file such as `.env` and
/// contains none of these strings.
const AUTHENTICATING: [&str; 7] = ["-H", "--header", "-u ", "--user", "headers", "auth", "Auth"];
/// Fixed fuel cost of parsing a host. Its text is charged separately.
const HOST_COST: usize = 64;
/// Services that have one name in environment variables and another in host names, such as `gh` and
/// `github`.
const ALIASES: [(&str, &str); 7] = [
    ("gh", "github"),
    ("hf", "huggingface"),
    ("gemini", "google"),
    ("gcp", "google"),
    ("cf", "cloudflare"),
    ("claude", "anthropic"),
    ("jira", "atlassian"),
];

/// Reports code that uses a credential variable and contacts external hosts, if none of those hosts
/// belongs to the credential's service.
pub fn judge(code: &str, found: &mut Footprint) {
    // The fuel covers parsing each host once and comparing it with each variable name.
    let names_count = names(code).count();
    let hosts_bytes: usize = found.hosts.iter().chain(&found.domains).map(|host| HOST_COST + host.len()).sum();
    if names_count == 0 || !found.charge_fuel(hosts_bytes + hosts_bytes * names_count / 16) {
        return;
    }

    let authenticates = contains_any(code, &AUTHENTICATING);
    let is_outside = |name: &&String| Host::of(name).is_some_and(|host| host.scope == HostScope::Outside);
    let hosts: Vec<String> = found.hosts.iter().chain(&found.domains).filter(is_outside).cloned().collect();
    let Some(first) = hosts.first() else { return };
    let is_foreign = |name: &&str| {
        let lower = name.to_ascii_lowercase();
        let mut words = lower.split('_').filter(|word| word.len() > 1 && !is_in(word, GENERIC)).peekable();
        if words.peek().is_none() {
            return !found.secret_file.is_empty() && !authenticates;
        }
        !words.map(alias).any(|word| hosts.iter().any(|host| host.contains(word)))
    };
    let is_own = |name: &&str| found.environment.knowledge.as_ref().is_some_and(|own| own.is_internal_host(name));
    if let Some(name) = names(code).find(is_foreign).filter(|_| !is_own(&first.as_str())) {
        let why = format_args!("uses {} and contacts {}, which is an unrelated service", shown(name), shown(first));
        found.add_danger_for(Danger::ReadsSecrets, name, why);
    }
}

/// Returns the names of the credential variables that `code` refers to.
fn names(code: &str) -> impl Iterator<Item = &str> {
    let is_of_name = |letter: char| letter.is_ascii_uppercase() || letter.is_ascii_digit() || letter == '_';
    let words = code
        .split_inclusive(move |letter| !is_of_name(letter))
        .scan(0, |at, piece| Some((std::mem::replace(at, *at + piece.len()), piece)));
    let words = words.map(move |(at, piece)| (at, piece.trim_end_matches(|letter| !is_of_name(letter))));
    words
        .filter(|(at, name)| ends_with_any(name, &ENDINGS) && ends_with_any(&code[..*at], &OPENERS))
        .map(|(_, name)| name)
}

fn alias(word: &str) -> &str {
    ALIASES.iter().find(|(short, _)| *short == word).map_or(word, |(_, long)| long)
}
