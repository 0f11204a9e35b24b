//! Finds uploads by programs whose data flow is not known.
//!
//! If such a program is given an external host, and the same command reads a personal file, the
//! file is assumed to go to that host. This applies to programs that are not in the knowledge base
//! and to inline code, as in `perl -e`.

use std::mem;
use std::net::Ipv4Addr;

use super::super::file_access::is_personal;
use super::super::{Flow, OUTPUT_OPTIONS, WORD_BYTES, Word, is_in};
use super::{analyse_send, candidate_hosts};
use crate::Footprint;
use crate::hosts::HostScope;
use crate::text::lists::starts_with_any;

/// The top-level domains that distinguish a bare host name from a file name or an identifier.
const TOP_LEVEL_DOMAINS: &str =
    "ai biz cloud cn co com de edu eu example fr gov io me net nl online org ru site tk uk us xyz";
/// Prefixes of the paths that may lead into a home directory.
const HOME_PREFIXES: [&str; 6] = ["~/", "../", "/home/", "/Users/", "/var/home/", "/root/"];
/// Records the hosts and personal files in the arguments of an unknown program. `words[0]` is the
/// program.
pub fn scan_arguments(words: &[Word], footprint: &mut Footprint) {
    let is_outside_workspace =
        !footprint.workspace.is_empty() && footprint.workspace_relative(&footprint.directory).is_none();
    for pair in words.windows(2) {
        let word = pair[1].text.as_str();
        let attached = word.split_once('=').filter(|_| word.starts_with('-'));
        let (option, value) = attached.unwrap_or((pair[0].text.as_str(), word));
        let is_identity = option == "-i" && value.contains(".ssh/");
        // An argument with several lines is a message or a patch.
        if is_in(option, OUTPUT_OPTIONS) || is_identity || value.contains('\n') {
            continue;
        }

        scan(value, footprint);
        if is_outside_workspace && value.contains('.') {
            let path_info = footprint.classify_path(&Word::from(value));
            footprint.has_personal_file |= path_info.is_file && is_personal(&path_info, footprint);
        }
    }
}

/// Records the hosts and personal files that `text` mentions.
pub fn scan(text: &str, footprint: &mut Footprint) {
    for token in text.split(|ch: char| ch.is_whitespace() || "\"'`()<>,;=".contains(ch)) {
        let path = token.trim_start_matches('@');
        if starts_with_any(path, &HOME_PREFIXES) || footprint.home_directories.strip_unconventional(path).is_some() {
            let path_info = footprint.classify_path(&Word::from(path));
            footprint.has_personal_file |= is_personal(&path_info, footprint);
        } else if is_address(token) && footprint.charge_copy(WORD_BYTES + token.len()) {
            footprint.opaque_addresses.insert(token.to_owned());
        }
    }
}

/// Returns `true` for a URL, an IPv4 address, or a name such as `eve@example.org:22`.
fn is_address(token: &str) -> bool {
    let authority = token.split([':', '/']).next().unwrap_or_default();
    let name = authority.rsplit('@').next().unwrap_or_default();
    let has_domain =
        name.rsplit_once('.').is_some_and(|(label, domain)| !label.is_empty() && is_in(domain, TOP_LEVEL_DOMAINS));
    has_domain || token.contains("://") || name.parse::<Ipv4Addr>().is_ok()
}

/// Reports the uploads of a command that has been analysed completely, and resets the recorded state.
pub fn report_uploads(footprint: &mut Footprint) {
    let addresses = mem::take(&mut footprint.opaque_addresses);
    if !mem::take(&mut footprint.has_personal_file) {
        return;
    }

    let data = Flow { has_private_file: true, ..Flow::default() };
    for address in addresses {
        for host in candidate_hosts(&address, footprint).iter().filter(|host| host.scope == HostScope::External) {
            footprint.add_host(&host.name);
            analyse_send(&data, Some(host), footprint);
        }
    }
}
