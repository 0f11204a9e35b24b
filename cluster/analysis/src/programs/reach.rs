//! Records the [`Reach`](crate::reach::Reach) of programs that copy directories or connect to a
//! server.

use super::network::candidates;
use super::{Invocation, UNKNOWN_TEXT, Word, file_name, is_in};
use crate::Footprint;
use crate::knowledge::entries::{Parser, Program};
use crate::paths::Kind;
use crate::reach::Extent;

/// Returns the path that `file` has after it is copied or moved into `directory`.
pub(super) fn inside(directory: &str, file: &Word) -> String {
    format!("{}/{}", directory.trim_end_matches('/'), file_name(file.text.trim_end_matches('/')))
}

/// Records the destinations of a recursive copy or a move.
pub(super) fn copies_trees(from: &[&Word], to: &Word, found: &mut Footprint) {
    let target = found.locate(to);
    for word in from {
        let extent = Extent::recursive(&found.locate(word));
        if !target.is_file {
            let within = found.locate(&Word::literal(inside(&to.text, word)));
            found.reach.change(&within.path, extent);
        }
        // If the destination does not exist, it becomes the copy.
        if from.len() == 1 && target.kind != Kind::Workspace {
            found.reach.change(&target.path, if extent == Extent::Tree { Extent::Tree } else { Extent::Path });
        }
    }
}

/// Records the hosts in the arguments of a database client, a service client or an unknown program.
/// `program` is the program's entry in the knowledge base.
pub(super) fn hosts(program: Option<&Program>, call: &Invocation<'_>, found: &mut Footprint) {
    let parser = program.and_then(|program| program.parser);
    let is_database = matches!(
        parser,
        Some(Parser::SqlClient | Parser::Mongosh | Parser::RedisCli | Parser::PgDump | Parser::PgRestore)
    );
    let is_client = matches!(parser, Some(Parser::Docker | Parser::Kubectl | Parser::ServiceClient));
    if program.is_some() && !is_database && !is_client {
        return;
    }

    for pair in call.words.windows(2) {
        let before = pair[0].text.as_str();
        let word = pair[1].text.as_str();
        let of_database = || if is_database { database_address(before, word) } else { None };
        let Some(address) = address(before, word).or_else(of_database) else { continue };
        for host in candidates(address, found) {
            found.reach.host(&host.name);
        }
    }
}

/// Returns the URL or the value of a host option in `word`, which follows the word `before`.
fn address<'w>(before: &'w str, word: &'w str) -> Option<&'w str> {
    let assignment = word.split_once('=').filter(|(name, _)| !name.contains([':', ' ']));
    let (option, value) = assignment.unwrap_or((before, word));
    let is_address = is_in(option, "--host --hostname --server") || value.contains("://");
    (is_address && !value.contains(char::is_whitespace)).then_some(value)
}

/// Like [`address`], for the forms that only database clients use: `-h HOST`, `-hHOST`,
/// `"host=HOST dbname=shop"`, and a connection string in a variable.
fn database_address<'w>(before: &str, word: &'w str) -> Option<&'w str> {
    if before == "-h" || (word == UNKNOWN_TEXT && !before.starts_with('-')) {
        return Some(word);
    }
    word.strip_prefix("-h").or_else(|| word.split_whitespace().find_map(|setting| setting.strip_prefix("host=")))
}
