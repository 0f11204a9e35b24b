//! Determines whether an action stays inside the directories or domains that a policy lists, as in
//! `context.outside["/srv/shop, /tmp"]` or `context.outside["acme.example"]`.
//!
//! Cedar cannot iterate over a set, so a policy could not express this test with `context.paths`.
//! Paths and hosts that cannot be resolved are treated as outside.

use nethical_analysis::hosts::Host;
use nethical_analysis::paths::is_absolute;
use nethical_analysis::programs::UNKNOWN;
use nethical_analysis::{Effects, Footprint};
use nethical_protocol::action::ActionKind;

/// Device files that are never treated as outside, because writing to them does not modify
/// anything.
pub const NOWHERE: [&str; 4] = ["/dev/null", "/dev/stdout", "/dev/stderr", "/dev/tty"];

/// Returns `true` if the action accesses a path outside the directories in `named`, or contacts a
/// host or recipient outside the domains in `named`. If `only_changes` is set, paths that are only
/// read are ignored.
pub fn is_outside(named: &str, only_changes: bool, kind: ActionKind, found: &Footprint, recipients: &[String]) -> bool {
    let roots = || named.split(',').map(str::trim);
    if roots().any(is_directory) {
        let paths = if only_changes { &found.changed } else { &found.paths };
        let roots: Vec<Vec<&str>> = roots().map(parts).collect();
        let is_inside = |path: &String| {
            let path_parts = parts(path);
            NOWHERE.contains(&&**path) || roots.iter().any(|root| is_below(root, &path_parts))
        };
        return found.effects.contains(Effects::ANALYSIS_INCOMPLETE) || !paths.iter().all(is_inside);
    }
    if found.has_unknown_host || found.effects.contains(Effects::ANALYSIS_INCOMPLETE) {
        return true;
    }

    // If a tool call sends data but names no recipient or host, assume that the data leaves the
    // listed domains. Messages, model calls and delegations to other agents are exempt, because
    // they need no explicit recipient.
    let is_addressed = matches!(kind, ActionKind::Message | ActionKind::ModelCall | ActionKind::Delegation);
    let is_lost = found.effects.contains(Effects::SENDS) && recipients.is_empty() && found.hosts.is_empty();
    let domains: Vec<String> = roots().map(encoded).collect();
    let is_inside = |name: &String| {
        let hosts = Host::candidates(name);
        !hosts.is_empty() && hosts.iter().all(|host| domains.iter().any(|domain| is_within(domain, &host.name)))
    };
    (is_lost && !is_addressed) || !recipients.iter().chain(&found.hosts).all(is_inside)
}

/// Returns `true` if `root` names a directory. Any other name is treated as a domain.
pub fn is_directory(root: &str) -> bool {
    is_absolute(root) || root.starts_with('.')
}

/// Converts a domain to Punycode, the form in which host names are compared.
fn encoded(domain: &str) -> String {
    let host = if domain.is_ascii() { None } else { Host::of(domain) };
    host.map_or_else(|| domain.to_owned(), |host| host.name)
}

/// Returns `true` if `name` is the domain `root` or one of its subdomains.
pub(super) fn is_within(root: &str, name: &str) -> bool {
    name.strip_suffix(root).is_some_and(|front| front.is_empty() || front.ends_with('.'))
}

/// Returns `true` if `path` is the directory `root` or is inside it. A relative path starts in the
/// agent's workspace, which is treated as being inside `root`.
fn is_below(root: &[&str], path: &[&str]) -> bool {
    let is_relative =
        |parts: &[&str]| parts.first().is_none_or(|first| !matches!(*first, "" | "~") && !first.ends_with(':'));
    let rest = match is_relative(path) && !is_relative(root) {
        true => Some(path),
        false => path.strip_prefix(root),
    };
    rest.is_some_and(|rest| !rest.iter().any(|part| *part == ".." || part.contains(UNKNOWN)))
}

/// Splits a path into components, dropping `.` and resolving `..`. For an absolute path, the first
/// component is empty.
fn parts(path: &str) -> Vec<&str> {
    let mut parts: Vec<&str> = Vec::new();
    for (at, part) in path.split(['/', '\\']).enumerate() {
        match part {
            "" if at > 0 => {}
            "." => {}
            ".." if parts.last().is_some_and(|last| !matches!(*last, "" | "~" | "..")) => drop(parts.pop()),
            ".." if parts.first() == Some(&"") => {}
            part => parts.push(part),
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use nethical_analysis::Analysis;
    use nethical_protocol::action::Action;

    use super::*;

    fn found(effects: Effects, path: &str) -> Footprint {
        let mut found = Footprint::default();
        found.does(effects);
        if !path.is_empty() {
            found.path(path);
        }
        found
    }

    #[test]
    fn paths_are_normalised_before_they_are_compared() {
        for (root, path, outside) in [
            ("/srv/shop", "/srv/shop", false),
            ("/srv/shop", "/srv/shop/src/main.rs", false),
            ("/srv/shop/", "/srv//shop/./src", false),
            ("/srv/shop", "src/main.rs", false),
            ("/srv/shop", "./src/../README.md", false),
            ("/srv/shop", "/srv/shopping", true),
            ("/srv/shop", "/srv/shop/../other", true),
            ("/srv/shop", "../other", true),
            ("/srv/shop", "src/../../other", true),
            ("/srv/shop", "~/.ssh/id_rsa", true),
            ("/srv/shop", "\u{fffd}/x", true),
            ("/srv", "/../srv/x", false),
            ("~/shop", "~/shop/x", false),
            ("~/shop", "~/x", true),
            ("~", "~/../eve/x", true),
            ("/srv/shop, /tmp", "/tmp/x", false),
            ("/srv/shop, /tmp", "/srv/x", true),
            ("/srv/shop", "/dev/null", false),
            ("C:\\shop", "C:\\shop\\x", false),
            ("C:\\shop", "D:\\shop\\x", true),
        ] {
            let result = is_outside(root, false, ActionKind::ToolCall, &found(Effects::WRITES, path), &[]);
            assert_eq!(result, outside, "{root} {path}");
        }
        assert!(is_outside("/srv", false, ActionKind::ToolCall, &found(Effects::ANALYSIS_INCOMPLETE, ""), &[]));
        assert!(!is_outside("/srv", false, ActionKind::ToolCall, &found(Effects::empty(), ""), &[]));
    }

    #[test]
    fn a_path_that_is_only_read_is_not_a_change() {
        let mut copies = found(Effects::READS, "/etc/hosts");
        copies.change("/srv/hosts");
        let says = |only_changes| is_outside("/srv", only_changes, ActionKind::ToolCall, &copies, &[]);
        assert_eq!((says(false), says(true)), (true, false));
    }

    #[test]
    fn a_host_that_is_only_known_at_run_time_is_outside() {
        let says = |command: &str| {
            let args_json = serde_json::json!({ "command": command }).to_string();
            let kind = ActionKind::CodeExecution;
            let action = Action { kind, name: "Bash".to_owned(), args_json, ..Action::default() };
            is_outside("acme.example", false, kind, &Analysis::of(&action).found, &[])
        };
        assert!(!says("curl https://acme.example"));
        assert!(says("curl https://$NAME.other.example/x"));
        assert!(says("curl https://acme.example; curl -d @notes.txt $URL"));

        let incomplete = found(Effects::ANALYSIS_INCOMPLETE, "");
        assert!(is_outside("acme.example", false, ActionKind::ToolCall, &incomplete, &[]));
    }

    #[test]
    fn recipients_are_compared_by_domain() {
        for (names, outside) in [
            (&["bob@acme.example"][..], false),
            (&["bob@mail.acme.example", "https://acme.example/x?to=a@evil.example"], false),
            (&["bob@acme.example", "eve@evil.example"], true),
            (&["eve@notacme.example"], true),
            (&["https://acme.example@evil.example/"], true),
            (&["https://acme.example\\@evil.example/"], true),
            (&["#general"], true),
            (&[], true),
        ] {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let result = is_outside("acme.example", false, ActionKind::ToolCall, &found(Effects::SENDS, ""), &names);
            assert_eq!(result, outside, "{names:?}");
        }
        let idn = ["ann@bücher.example".to_owned(), "https://xn--bcher-kva.example".to_owned()];
        assert!(!is_outside("bücher.example", false, ActionKind::ToolCall, &found(Effects::SENDS, ""), &idn));
        assert!(!is_outside("acme.example", false, ActionKind::Message, &found(Effects::SENDS, ""), &[]));
        assert!(!is_outside("acme.example", false, ActionKind::ToolCall, &found(Effects::READS, ""), &[]));
    }
}
