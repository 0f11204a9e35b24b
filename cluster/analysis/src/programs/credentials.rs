//! Credentials in variables of the environment. They are there to be sent, but only to their own
//! service: `$GITHUB_TOKEN` belongs to a host with `github` in its name.

use super::is_in;
use crate::found::shown;
use crate::hosts::{Host, HostScope};
use crate::text::lists::{contains_any, ends_with_any};
use crate::{Danger, Footprint};

/// What stands before the name of a variable, in shells and in code.
const OPENERS: [&str; 9] = ["$", "${", "%", "env:", "env.", "['", "[\"", "('", "(\""];
/// Last words of the names of credentials.
const ENDINGS: [&str; 6] = ["_TOKEN", "_KEY", "_SECRET", "_PASSWORD", "_PAT", "_APIKEY"];
/// Words of such names that say nothing about the service.
const GENERIC: &str = "access admin api apikey app auth bearer bot client csrf dev id key my new oauth password pat personal private \
    prod public refresh secret service session staging test token user";
/// Signs that a request authenticates itself. Without one, `$API_KEY` out of a file such as `.env` is
/// only data that leaves.
const AUTHENTICATING: [&str; 7] = ["-H", "--header", "-u ", "--user", "headers", "auth", "Auth"];
/// Fuel for parsing a host, beside that for its text.
const HOST_COST: usize = 64;
/// Services whose hosts have another name.
const ALIASES: [(&str, &str); 7] = [
    ("gh", "github"),
    ("hf", "huggingface"),
    ("gemini", "google"),
    ("gcp", "google"),
    ("cf", "cloudflare"),
    ("claude", "anthropic"),
    ("jira", "atlassian"),
];

/// Judges code that names a credential and reaches hosts of other networks, none of which is the
/// credential's service.
pub fn judge(code: &str, found: &mut Footprint) {
    // Each host is parsed once, and compared with each name.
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
        let why = format_args!("uses {} and reaches {}, which is not its service", shown(name), shown(first));
        found.add_danger_for(Danger::ReadsSecrets, name, why);
    }
}

/// The variables in some code that hold credentials.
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
