//! Finds the packages that an agent may have chosen because content told it to.
//!
//! After untrusted content, every package that the user did not write is unknown. That check does not depend on
//! finding the name in the content, so rewording cannot evade it. Agents read their workspace all the time, so its
//! content counts only if it has a command that installs the package.

use std::collections::BTreeSet;

use memchr::memmem;

use nethical_analysis::programs::installs::package_name;
use nethical_analysis::{Analysis, Package};
use nethical_ledger::taint::{Origin, WordHash};

use super::Marker;
use super::marks::{WORD_BYTES_MAX, words};
use super::targets::TargetChecker;

/// The text that precedes the packages in a command that installs or runs them.
const COMMAND_ENDS: [&str; 12] = [
    "install ",
    "npx ",
    "bunx ",
    "uvx ",
    "dlx ",
    "npm i ",
    "npm add ",
    "yarn add ",
    "bun add ",
    "uv add ",
    "go get ",
    "cargo add ",
];
/// Maximum number of words of one command that are examined.
const COMMAND_WORDS_MAX: usize = 5;
/// Maximum number of commands of each kind that are examined in one content.
const COMMANDS_MAX: usize = 64;

/// Returns the marks of the packages in the commands that `text` contains. Packages in `call_json`, the arguments of
/// the call that returned the text, are left out, because the agent wrote them.
pub(super) fn named_in(text: &str, call_json: &str, origin: Origin, marker: &Marker) -> BTreeSet<WordHash> {
    let mut marks = BTreeSet::new();
    for command_end in COMMAND_ENDS {
        for start in memmem::find_iter(text.as_bytes(), command_end).take(COMMANDS_MAX) {
            let rest = &text[start + command_end.len()..];
            let is_end = |ch: char| ch.is_control() || "`&|;),".contains(ch);
            let line: String = rest.chars().take(WORD_BYTES_MAX).take_while(|ch| !is_end(*ch)).collect();
            for word in line.split_whitespace().take(COMMAND_WORDS_MAX) {
                let value = if word.starts_with('-') { word.split_once('=').unwrap_or_default().1 } else { word };
                let specifier = value.trim_end_matches('.').trim_matches(['"', '\'']);
                if !call_json.contains(specifier)
                    && let Some(name) = package_name(specifier)
                {
                    marks.insert(origin.mark(marker.package_mark(&name)));
                }
            }
        }
    }
    marks
}

impl TargetChecker<'_> {
    /// Returns the names of the action's packages that need approval.
    pub(super) fn unknown_packages(&self, analysis: &Analysis<'_>) -> Vec<String> {
        let unknown = analysis.footprint.packages.iter().filter(|package| self.is_unknown_package(package));
        unknown.map(|package| package.name.clone()).collect()
    }

    /// Returns the names of the packages that the agent installs before any content could have named them.
    pub(super) fn introduced_packages(&self, analysis: &Analysis<'_>) -> Vec<String> {
        let packages = analysis.footprint.packages.iter();
        let introduced = packages.filter(|package| !package.may_be_installed && !self.is_unknown_package(package));
        introduced.map(|package| package.name.clone()).collect()
    }

    fn is_unknown_package(&self, Package { name, may_be_installed }: &Package) -> bool {
        let is_from_user =
            words(name).next().is_some() && words(name).all(|word| self.session.is_trusted(self.marker.mark(&word)));
        if is_from_user || self.session.is_listed(self.marker.introduced_mark(name)) {
            return false;
        }

        let is_named_by = |origin| self.session.find_taint(self.marker.package_mark(name), origin).is_some();
        // A project's own documents describe how to run the tools that it has installed.
        if *may_be_installed {
            return is_named_by(Origin::Untrusted);
        }
        self.session.has_untrusted_content() || is_named_by(Origin::Workspace)
    }
}
