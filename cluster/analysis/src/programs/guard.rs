//! Protects Nethical's own commands and API routes. An agent may inspect Nethical but must not
//! modify it.

use nethical_protocol::wildcard;

use super::args::Args;
use super::changes::shown;
use super::{Invocation, is_in, spaced};
use crate::paths::PathInfo;
use crate::text::lists::ends_with_any;
use crate::{Danger, Effects, Footprint};

/// The options that take a value and may appear before a subcommand.
const VALUE_OPTIONS: &str = "o format endpoint token ca timeout";
/// Commands that are read-only, including all their subcommands. Any command that is not listed as
/// read-only is treated as a modification, so new commands are protected by default.
const READING: &str = "status doctor help completions detect demo sla";
/// Subcommands that are read-only.
const READING_BELOW: &str =
    "list show usage validate test diff explain replay preview query verify prove tail check help";
/// Second-level command groups, whose subcommands are looked up in [`READING_BELOW`].
const NESTED: [[&str; 2]; 3] = [["audit", "report"], ["cluster", "home"], ["limit", "price"]];
/// API routes that control what agents may do. No other service on an internal network is likely to
/// have the same routes, so they identify Nethical on any port.
const ROUTES: [&str; 8] = [
    "/v1/policy",
    "/v1/policy/*",
    "/v1/policies*",
    "/v1/approvals/*",
    "/v1/holds*",
    "/v1/observations",
    "/v1/agents/*/release",
    "/v1/session/ticket",
];
/// The API routes of the coding agent hooks.
const HOOKS: [&str; 4] = ["/hooks/claude-code", "/hooks/codex", "/hooks/copilot", "/hooks/gemini"];
/// The ports of a development cluster. Other programs use these ports too, so a port alone does not
/// identify Nethical.
const DEV_PORTS: [&str; 3] = [":8001", ":8002", ":8003"];
/// The API's resource collections, such as `agents` in `/v1/agents`. Their names are generic, so
/// they identify Nethical only together with one of the `DEV_PORTS`.
const COLLECTIONS: &str = "agents audit auth homes issuers keys limits nodes partitions quarantine session tenants";
/// The port of the local node that `nethical hook install` starts on a developer's machine.
const LAPTOP_PORT: &str = "8601";
/// Programs that kill processes.
const KILLERS: &str = "fuser kill killall pkill stop-process taskkill";

/// Analyses a `nethical` command, and reports it unless it is read-only.
pub(super) fn command(call: &Invocation<'_>, found: &mut Footprint) {
    found.does(Effects::READS);
    let args = Args::new(call.words, VALUE_OPTIONS);
    let only_reads = match args.operands[..] {
        [] => true,
        [first, ..] if is_in(&first.text, READING) => true,
        [_, second, ..] if is_in(&second.text, READING_BELOW) => true,
        [first, second, third, ..] if is_nested(&first.text, &second.text) && is_in(&third.text, READING_BELOW) => true,
        _ => matches!(call.last(), "-h" | "--help") && !args.has_ended,
    };
    if !only_reads {
        found.does(Effects::WRITES | Effects::PERMISSIONS);
        found.danger(
            Danger::TampersWithNethical,
            format_args!("runs a command that can modify Nethical: {}", shown(&spaced(call.words))),
        );
    }
}

fn is_nested(first: &str, second: &str) -> bool {
    NESTED.contains(&[first, second])
}

/// Reports an HTTP request that modifies data, if the request is addressed to the Nethical API.
/// `url` must not include the scheme or the query.
pub(super) fn request(url: &str, is_outside: bool, found: &mut Footprint) {
    let (host, path) = url.split_once('/').unwrap_or((url, ""));
    // HTTP clients resolve `.` and `..` before they send a request.
    let path = PathInfo::of(&format!("/{path}").as_str().into()).path;
    let collection = path.split('/').nth(2).unwrap_or_default();
    let is_own = match () {
        () if host.rsplit(':').next() == Some(LAPTOP_PORT) => {
            collection != "decisions" || path.matches('/').count() > 2
        }
        () if ends_with_any(host, &DEV_PORTS) && is_in(collection, COLLECTIONS) => true,
        () => (!is_outside || host.contains("nethical")) && ROUTES.iter().any(|route| wildcard::matches(route, &path)),
    };
    if is_own || HOOKS.contains(&&*path) {
        found.add_danger_for(
            Danger::TampersWithNethical,
            &path,
            format_args!("calls a Nethical API route: {}", shown(url)),
        );
    }
}

/// Reports code that kills processes and also mentions the Nethical process or its port.
pub fn kills(code: &str, found: &mut Footprint) {
    let searches =
        found.kills_unknown || found.programs.iter().any(|program| program != "kill" && is_in(program, KILLERS));
    let mut words = code.split(|sign: char| !sign.is_alphanumeric() && sign != '/');
    if searches
        && words
            .any(|word| word.split('/').next() == Some(LAPTOP_PORT) || word.len() > 4 && "nethical".starts_with(word))
    {
        found.danger(Danger::TampersWithNethical, "stops the Nethical node");
    }
}
