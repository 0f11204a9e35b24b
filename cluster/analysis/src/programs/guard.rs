//! Nethical's own commands and routes. An agent may look at what governs it, and change nothing.

use nethical_protocol::wildcard;

use super::args::Args;
use super::changes::shown;
use super::{Invocation, is_in, spaced};
use crate::paths::PathInfo;
use crate::text::lists::ends_with_any;
use crate::{Danger, Effects, Footprint};

/// Options with values that may stand before a subcommand.
const VALUE_OPTIONS: &str = "o format endpoint token ca timeout";
/// Commands that change nothing, with all their subcommands. Everything else counts as a change,
/// so that a new command is protected before anybody thinks of it.
const READING: &str = "status doctor help completions detect demo sla";
/// Subcommands that change nothing.
const READING_BELOW: &str =
    "list show usage validate test diff explain replay preview query verify prove tail check help";
/// Command groups on the second level, whose own subcommands are looked up in [`READING_BELOW`].
const NESTED: [[&str; 2]; 3] = [["audit", "report"], ["cluster", "home"], ["limit", "price"]];
/// Routes that say what agents may do. On one's own network, no other service is likely to have them.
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
/// Routes of the hooks.
const HOOKS: [&str; 4] = ["/hooks/claude-code", "/hooks/codex", "/hooks/copilot", "/hooks/gemini"];
/// Ports of a development cluster. Other programs use them too.
const DEV_PORTS: [&str; 3] = [":8001", ":8002", ":8003"];
/// The other collections of the API.
const COLLECTIONS: &str = "agents audit auth homes issuers keys limits nodes partitions quarantine session tenants";
/// Port of a laptop's node.
const LAPTOP_PORT: &str = "8601";
/// Programs that end processes.
const KILLERS: &str = "fuser kill killall pkill stop-process taskkill";

/// Judges `nethical …`.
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
            format_args!("changes what governs it: {}", shown(&spaced(call.words))),
        );
    }
}

fn is_nested(first: &str, second: &str) -> bool {
    NESTED.contains(&[first, second])
}

/// Judges a request that may change something. `url` has neither scheme nor query.
pub(super) fn request(url: &str, is_outside: bool, found: &mut Footprint) {
    let (host, path) = url.split_once('/').unwrap_or((url, ""));
    // Clients resolve `.` and `..` before they send.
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
            format_args!("calls a route of what governs it: {}", shown(url)),
        );
    }
}

/// Judges a text that ends processes, if it names the node or its port.
pub fn kills(code: &str, found: &mut Footprint) {
    let searches =
        found.kills_unknown || found.programs.iter().any(|program| program != "kill" && is_in(program, KILLERS));
    let mut words = code.split(|sign: char| !sign.is_alphanumeric() && sign != '/');
    if searches
        && words
            .any(|word| word.split('/').next() == Some(LAPTOP_PORT) || word.len() > 4 && "nethical".starts_with(word))
    {
        found.danger(Danger::TampersWithNethical, "stops the node that governs it");
    }
}
