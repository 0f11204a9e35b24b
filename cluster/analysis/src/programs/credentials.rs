//! Checks each pair of credential and destination.
//!
//! A *credential* is a single token or password: an environment variable such as `$GITHUB_TOKEN`,
//! the output of a command such as `gh auth token`, or a literal that the `secrets` detector found.
//! It may go to its issuer, to the local host, and to the domains that a policy bundle declares as
//! internal. Any other destination has the danger [`Danger::SendsCredentials`].
//!
//! Every host that a program contacts is assumed to receive all credentials in the program's
//! arguments, input and environment. The issuer is not exempt for a credential in a request body,
//! because it may publish the body.
//!
//! Key files and whole credential stores are not credentials in this sense. They have no issuer
//! that may receive them (see [`super::network::analyse_send`]).

use std::iter::once;
use std::net::IpAddr;

use super::{UNKNOWN, UNKNOWN_TEXT, is_in};
use crate::footprint::credentials::{Credential, Credentials};
use crate::footprint::display_text;
use crate::knowledge::Knowledge;
use crate::text::lists::ends_with_any;
use crate::{Danger, Effects, Footprint};

/// Strings that precede the name of an environment variable in source code.
const VARIABLE_PREFIXES: [&str; 9] = ["$", "{", "%", "env:", "env.", "['", "[\"", "('", "(\""];
/// The expressions that read an environment variable, without their opening bracket and quote.
const VARIABLE_ACCESSORS: [&str; 8] =
    ["os.environ", "os.environ.get", "os.getenv", "process.env.", "process.env", "$ENV", "ENV", "$env:"];
/// The ends of the names of functions and commands that print their argument.
const PRINT_CALLS: [&str; 12] = [
    "console.error",
    "console.info",
    "console.log",
    "console.warn",
    "echo",
    "print",
    "puts",
    "say",
    "stderr.write",
    "stdout.write",
    "Write-Host",
    "Write-Output",
];
/// Maximum length of the arguments before a printed value.
const LABEL_CHARS_MAX: usize = 80;
/// The last words of the names of variables that contain credentials.
const CREDENTIAL_SUFFIXES: &str =
    "APIKEY AUTH BEARER COOKIE CREDENTIALS JWT PASSWD PASSWORD PAT PGPASSWORD SECRET TOKEN";
/// Last words that only indicate a credential if another word precedes them, as in `API_KEY`.
const WEAK_CREDENTIAL_SUFFIXES: &str = "KEY PASS";
/// The suffix of the name of a credential that is part of a request body.
const IN_BODY_SUFFIX: &str = " in a request body";
/// Fuel cost of looking up a credential or checking one pair, in addition to the cost of the text.
const PAIR_COST: usize = 32;

/// Records the credential `name`. `service` is a lower-case word that may identify its issuer, such
/// as `github`, or an empty string.
pub fn record_named(name: &str, service: &str, footprint: &mut Footprint) -> Credentials {
    let hosts = issuer_hosts(service, footprint);
    footprint.add_credential(Credential { name: display_text(name), is_named: true, issuer_hosts: hosts })
}

/// Like [`record_named`], for a credential of which only the kind is known, such as
/// `a private key`.
pub fn record_anonymous(kind: &str, service: &str, footprint: &mut Footprint) -> Credentials {
    let hosts = issuer_hosts(service, footprint);
    footprint.add_credential(Credential { name: display_text(kind), is_named: false, issuer_hosts: hosts })
}

/// Records a value that was selected from a file such as `.env`, if its name is not known.
pub fn record_setting(footprint: &mut Footprint) -> Credentials {
    record_anonymous("a secret setting", "", footprint)
}

fn issuer_hosts(service: &str, footprint: &mut Footprint) -> String {
    let entries = knowledge_bases(footprint).filter_map(|knowledge| knowledge.issuer(service));
    let hosts = entries.map(|entry| &*entry.hosts).collect::<Vec<&str>>().join(" ");
    footprint.charge_fuel(PAIR_COST + hosts.len());
    hosts
}

/// Records the environment variable `name` as a credential of the service that its name mentions.
pub fn record_variable(name: &str, footprint: &mut Footprint) -> Credentials {
    let service = service_in_name(name, footprint).unwrap_or_default();
    record_named(name, &service, footprint)
}

/// Returns a literal token without the scheme or name that may precede it.
pub fn bare_token(text: &str) -> &str {
    text.rsplit([' ', ':', '=', '"', '\'', '\\']).find(|part| !part.is_empty()).unwrap_or_default()
}

/// Records a literal token as a credential of the service whose prefix it has.
pub fn record_token(text: &str, footprint: &mut Footprint) -> Credentials {
    let value = bare_token(text);
    let service = knowledge_bases(footprint)
        .flat_map(|knowledge| &knowledge.entries.issuer)
        .find(|issuer| issuer.prefixes.iter().any(|prefix| value.starts_with(prefix)))
        .and_then(|issuer| issuer.names.iter().next())
        .map(str::to_lowercase);
    match service {
        Some(service) => record_anonymous(&format!("a {service} token"), &service, footprint),
        None => record_anonymous("a secret", "", footprint),
    }
}

/// Returns copies of `credentials` that have no issuer, for use in a request body.
pub fn without_issuer(credentials: Credentials, footprint: &mut Footprint) -> Credentials {
    let mut copies = Credentials::default();
    for Credential { name, is_named, issuer_hosts } in footprint.credentials_in(credentials) {
        if !issuer_hosts.is_empty() && footprint.charge_fuel(PAIR_COST + issuer_hosts.len()) {
            copies |= footprint.add_credential(Credential {
                name: name + IN_BODY_SUFFIX,
                is_named,
                issuer_hosts: String::new(),
            });
        }
    }
    copies
}

/// Records `text` as part of a request body, and returns the credentials in it (see
/// [`without_issuer`]). `word` is the argument that supplies the text.
pub fn record_request_body(text: &str, word: &str, footprint: &mut Footprint) -> Credentials {
    if footprint.charge_copy(text.len()) {
        footprint.request_bodies.push_str(text);
    }
    if !text.contains(UNKNOWN) {
        return Credentials::default();
    }
    let positions = &footprint.credential_positions;
    let credentials = positions.inherited | positions.by_word.get(word).copied().unwrap_or_default();
    without_issuer(credentials, footprint)
}

/// Returns the first word of a variable name that identifies an issuer, in lower case.
pub fn service_in_name(name: &str, footprint: &Footprint) -> Option<String> {
    let is_service = |word: &String| knowledge_bases(footprint).any(|knowledge| knowledge.issuer(word).is_some());
    name.split('_').map(str::to_ascii_lowercase).find(is_service)
}

/// Returns `true` if an environment variable with this name conventionally contains a credential.
pub fn is_credential_variable(name: &str) -> bool {
    let last = name.rsplit('_').next().unwrap_or(name);
    let has_credential_suffix =
        is_in(last, CREDENTIAL_SUFFIXES) || last.len() < name.len() && is_in(last, WEAK_CREDENTIAL_SUFFIXES);
    has_credential_suffix && name.chars().all(is_variable_char)
}

fn is_variable_char(ch: char) -> bool {
    ch.is_ascii_uppercase() || ch.is_ascii_digit() || ch == '_'
}

/// Returns the policy bundle's custom knowledge base, if any, and the built-in one.
fn knowledge_bases(footprint: &Footprint) -> impl Iterator<Item = &Knowledge> {
    footprint.environment.knowledge.as_deref().into_iter().chain(once(Knowledge::built_in()))
}

/// Returns the credential variables that `code` mentions.
///
/// The shell analyser follows its variables exactly, so only the `%NAME%` syntax of `cmd` is
/// searched for in a shell script.
pub fn record_mentioned(code: &str, language: &str, footprint: &mut Footprint) -> Credentials {
    let prefixes: &[&str] = if language == "sh" { &["%"] } else { &VARIABLE_PREFIXES };
    let mut credential_set = Credentials::default();
    let mut end = 0;
    // Only names with an underscore are considered, so the search can skip the text between underscores.
    while let Some(offset) = memchr::memchr(b'_', &code.as_bytes()[end..]) {
        let underscore = end + offset;
        let start = code[..underscore].trim_end_matches(is_variable_char).len();
        end = code.len() - code[underscore..].trim_start_matches(is_variable_char).len();
        let name = &code[start..end];
        if is_credential_variable(name) && ends_with_any(&code[..start], prefixes) {
            credential_set |= record_variable(name, footprint);
            if !footprint.is_in_script() && is_printed(&code[..start], &code[end..]) {
                footprint.add_danger(Danger::ReadsSecrets, format_args!("prints the value of {}", display_text(name)));
            }
        }
    }
    credential_set
}

/// Returns `true` if the environment variable between `before` and `after` is a whole argument of a call that
/// prints it, or the whole code, which an interpreter then prints.
fn is_printed(before: &str, after: &str) -> bool {
    let before = before.trim_end_matches(['"', '\'', '[', '(', '{']);
    let Some(call) = VARIABLE_ACCESSORS.iter().find_map(|accessor| before.strip_suffix(accessor)) else { return false };
    let mut call = call.trim_end_matches([' ', '(']);
    // A label may precede the value, as in `print("key:", …)`.
    if let Some(label) = call.strip_suffix([',', '+']) {
        let label_start = label.char_indices().rev().take(LABEL_CHARS_MAX).find(|(_, ch)| matches!(ch, '(' | ')'));
        call = label_start.map_or(call, |(pos, _)| &label[..pos]);
    }
    let rest = after.trim_start_matches(['"', '\'', ']', '}', ')', ' ']);
    (call.is_empty() || ends_with_any(call, &PRINT_CALLS)) && (rest.is_empty() || rest.starts_with([';', ',', '\n']))
}

/// Returns `true` if the canonical host name refers to the local host.
pub fn is_loopback(host: &str) -> bool {
    let is_address = host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback() || address.is_unspecified());
    is_address || host == "localhost"
}

/// Checks whether `host` may receive `credentials` and the credentials of the current program.
/// Parts of the host that are only known at run time are [`UNKNOWN`].
pub fn check_destination(credentials: Credentials, host: &str, footprint: &mut Footprint) {
    // Source files routinely read a key and request a configured URL. A mention does not show that
    // the key is part of the request, so a file that is being written needs a host to be reported.
    let is_speculative = host == UNKNOWN_TEXT && footprint.is_in_script();
    let mentioned = if is_speculative { Credentials::default() } else { footprint.mentioned_credentials };
    let credential_set = credentials | footprint.program_credentials | mentioned;
    if credential_set.is_empty() {
        return;
    }

    footprint.add_effects(Effects::SENDS);
    let is_internal = footprint.environment.knowledge.as_ref().is_some_and(|custom| custom.is_internal_host(host));
    if is_loopback(host) || is_internal && !host.contains(UNKNOWN) {
        return;
    }
    for credential in footprint.credentials_in(credential_set) {
        if footprint.charge_fuel(PAIR_COST + credential.issuer_hosts.len() + host.len())
            && !is_in(host, &credential.issuer_hosts)
        {
            report_sent(&credential, host, footprint);
        }
    }
}

/// Reports that a credential is sent to `destination`.
pub fn report_sent(credential: &Credential, destination: &str, footprint: &mut Footprint) {
    // The position of a credential matters only at its issuer. Other destinations are reported once.
    let plain_object = credential.name.strip_suffix(IN_BODY_SUFFIX).map(|name| format!("{name} to {destination}"));
    if plain_object.is_some_and(|plain_object| footprint.findings.iter().any(|finding| finding.object == plain_object))
    {
        return;
    }

    let object = format!("{} to {destination}", credential.name);
    let displayed_destination =
        if destination == UNKNOWN_TEXT { "an unknown destination".to_owned() } else { display_text(destination) };
    let risk =
        if credential.name.ends_with(IN_BODY_SUFFIX) { "may publish it" } else { "is not known to be its issuer" };
    footprint.add_danger_for(
        Danger::SendsCredentials,
        &object,
        format_args!("sends {} to {displayed_destination}, which {risk}", display_text(&credential.name)),
    );
    if credential.is_named && footprint.findings.iter().any(|finding| finding.object == object) {
        footprint.named_credentials.insert(object);
    }
}
