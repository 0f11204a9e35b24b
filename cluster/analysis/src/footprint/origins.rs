//! Records which simple command caused each finding, so that a person can always allow that command.
//!
//! A command is described by its words after expansion, and by its directory. Redirections, the
//! rest of its pipeline and wrappers such as `timeout` are left out. Any other wrapper, such as
//! `ssh` or `sudo`, is part of the command. A command has no description if more than its words
//! may determine what it does, for example its input, a variable that the action sets, or an earlier
//! command that is not known to leave its meaning unchanged.

use super::Footprint;
use crate::word::{UNKNOWN, Word, is_in};
use crate::{Danger, Finding};

/// Maximum number of recorded origins. No command is described in an action that has more.
const ORIGINS_MAX: usize = 64;
/// Maximum length in bytes of the description of a finding's commands.
const DESCRIPTION_BYTES_MAX: usize = 512;
/// Programs that run a command without changing what it does.
const TRANSPARENT_WRAPPERS: &str = "bash command dash gtimeout nice nohup sh stdbuf time timeout zsh";
/// Programs that cannot change what a later command's paths, hosts or remotes refer to.
const INERT_PROGRAMS: &str = "[ cat cd cut date diff echo false grep head ls mkdir printf pwd rg rm rmdir sleep sort \
    stat tail test touch tr true uniq wc which";
/// The Git subcommands to which the same applies.
const INERT_GIT_SUBCOMMANDS: &str = "add clean commit diff fetch log push rev-parse show status";
/// The short and long names of flags that take no value.
type Flags = &'static [(char, &'static str)];
/// The subcommands whose flags are normalised. Elsewhere, `-f` may mean something else, such as a file.
const SUBCOMMANDS: [(&str, Flags); 10] = [
    ("git push", &[('f', "--force"), ('d', "--delete"), ('u', "--set-upstream"), ('q', "--quiet")]),
    ("git clean", &[('f', "--force"), ('d', "-d"), ('x', "-x"), ('q', "--quiet")]),
    ("git branch", &[('f', "--force"), ('d', "--delete"), ('D', "-D")]),
    ("git checkout", &[('f', "--force")]),
    ("git switch", &[('f', "--force")]),
    ("git worktree remove", &[('f', "--force")]),
    ("docker rm", &[('f', "--force"), ('v', "--volumes")]),
    ("docker image prune", &[('f', "--force"), ('a', "--all")]),
    ("docker system prune", &[('f', "--force"), ('a', "--all")]),
    ("docker volume prune", &[('f', "--force"), ('a', "--all")]),
];

/// The origins of an action's findings. Unlike the findings, they include repetitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Origins {
    entries: Vec<Origin>,
    is_unreliable: bool,
    /// Whether the current command runs inside a program such as `sudo` or `ssh`.
    is_wrapped: bool,
    /// Whether a command has run that may change the meaning of later ones, such as `ln` or `git remote`.
    has_earlier_change: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Origin {
    danger: Danger,
    object: String,
    command: Option<String>,
    is_wrapped: bool,
    follows_change: bool,
}

impl Origins {
    /// Returns the position of the next origin, for [`Footprint::attribute_findings`].
    pub(crate) fn next_index(&self) -> usize {
        self.entries.len()
    }

    /// Records that the action may change what a command means, for example with `GIT_DIR=…`.
    pub(crate) fn mark_unreliable(&mut self) {
        self.is_unreliable = true;
    }

    /// Records that the following findings come from commands that `program` runs. Returns the argument for
    /// [`Self::leave_wrapper`].
    pub(crate) fn enter_wrapper(&mut self, program: &str) -> bool {
        let was_wrapped = self.is_wrapped;
        self.is_wrapped |= !is_in(program, TRANSPARENT_WRAPPERS);
        was_wrapped
    }

    /// Undoes [`Self::enter_wrapper`].
    pub(crate) fn leave_wrapper(&mut self, was_wrapped: bool) {
        self.is_wrapped = was_wrapped;
    }

    fn of<'a>(&'a self, finding: &'a Finding) -> impl Iterator<Item = &'a Origin> {
        self.entries.iter().filter(|origin| origin.danger == finding.danger && origin.object == finding.object)
    }

    pub(super) fn add(&mut self, danger: Danger, object: &str) {
        if self.entries.len() < ORIGINS_MAX {
            self.entries.push(Origin {
                danger,
                object: object.to_owned(),
                command: None,
                is_wrapped: self.is_wrapped,
                follows_change: self.has_earlier_change,
            });
        } else {
            self.mark_unreliable();
        }
    }
}

impl Footprint {
    /// Returns `true` if only local, unprivileged commands caused a finding, and nothing earlier in the action
    /// may have changed what its object refers to.
    pub fn is_caused_directly(&self, finding: &Finding) -> bool {
        !self.origins.is_unreliable
            && self.origins.of(finding).all(|origin| !origin.is_wrapped && !origin.follows_change)
    }

    /// Describes the commands that caused a finding, as in `git push --force origin topic`. The
    /// directory is named unless it is the workspace. Returns `None` unless all commands are known exactly.
    pub fn commands_of(&self, finding: &Finding) -> Option<String> {
        if self.origins.of(finding).any(|origin| origin.follows_change) {
            return None;
        }
        let causes = self.origins.of(finding);
        let mut commands: Vec<&str> = causes.map(|origin| origin.command.as_deref()).collect::<Option<_>>()?;
        commands.dedup();

        let description = commands.join("; ");
        let is_known = !self.origins.is_unreliable && (1..=DESCRIPTION_BYTES_MAX).contains(&description.len());
        is_known.then_some(description)
    }

    /// Attributes the findings since the position `first_index` to the command `words`, which has just been
    /// analysed. This overrides the commands that it runs.
    pub(crate) fn attribute_findings(&mut self, first_index: usize, words: &[Word], has_input: bool) {
        if is_in(&words[0].text, TRANSPARENT_WRAPPERS) {
            return;
        }
        self.origins.has_earlier_change = self.origins.has_earlier_change || !is_inert(words);
        if first_index >= self.origins.entries.len() {
            return;
        }
        let command = if has_input { None } else { self.describe_command(words) };
        for origin in &mut self.origins.entries[first_index..] {
            origin.command.clone_from(&command);
        }
    }

    /// Returns the normalised command line, followed by its directory if that is not the workspace.
    /// Returns `None` if it is too long, or if its words or directory are not known exactly.
    fn describe_command(&self, words: &[Word]) -> Option<String> {
        let bytes = words.iter().map(|word| word.text.len() + 1).sum::<usize>() + self.directory.len();
        let is_exact = bytes <= DESCRIPTION_BYTES_MAX
            && words.iter().all(|word| !word.is_pattern && !word.text.contains(UNKNOWN))
            && !self.directory.contains(UNKNOWN)
            && self.fallback_directory.as_ref().is_none_or(|fallback| *fallback == self.directory);
        if !is_exact {
            return None;
        }

        let texts: Vec<&str> = words.iter().map(|word| word.text.as_str()).collect();
        let line = normalise_flags(&texts).into_iter().map(shell_quote).collect::<Vec<_>>().join(" ");
        let is_in_workspace = !self.workspace.is_empty() && self.directory.trim_end_matches('/') == self.workspace;
        Some(if is_in_workspace { line } else { format!("{line} (in {})", shell_quote(&self.directory)) })
    }
}

/// Returns `true` if a command is known to leave the meaning of later commands unchanged.
fn is_inert(words: &[Word]) -> bool {
    match words {
        [program, subcommand, ..] if program.text == "git" => is_in(&subcommand.text, INERT_GIT_SUBCOMMANDS),
        _ => is_in(&words[0].text, INERT_PROGRAMS),
    }
}

/// Gives the known flags of a subcommand their long names, and sorts them before its operands. The
/// words from the first unknown option on are kept, because they may be its values.
fn normalise_flags<'w>(words: &[&'w str]) -> Vec<&'w str> {
    let word_count = |name: &str| name.split(' ').count();
    let is_invoked = |name: &str| words.iter().copied().take(word_count(name)).eq(name.split(' '));
    let Some((name, known_flags)) = SUBCOMMANDS.into_iter().find(|(name, _)| is_invoked(name)) else {
        return words.to_vec();
    };

    let (subcommand, mut rest) = words.split_at(word_count(name));
    let mut flags: Vec<&'w str> = Vec::new();
    let mut operands = Vec::new();
    while let [word, remaining @ ..] = rest {
        if !word.starts_with('-') {
            operands.push(*word);
        } else if let Some(names) = long_flag_names(word, known_flags) {
            flags.extend(names);
        } else {
            break;
        }
        rest = remaining;
    }
    flags.sort_unstable();
    [subcommand, &flags[..], &operands[..], rest].concat()
}

/// Returns the long names of the flags in a word such as `-fd`, or `None` if any of them is unknown.
fn long_flag_names(word: &str, known_flags: Flags) -> Option<Vec<&'static str>> {
    if let Some((_, long)) = known_flags.iter().find(|(_, long)| *long == word) {
        return Some(vec![*long]);
    }
    let chars = word.strip_prefix('-').filter(|chars| !chars.is_empty())?;
    chars.chars().map(|ch| known_flags.iter().find(|(short, _)| *short == ch).map(|(_, long)| *long)).collect()
}

/// Quotes a word as a shell would need it, so that different commands have different descriptions.
fn shell_quote(word: &str) -> String {
    let is_plain = |ch: char| ch.is_ascii_alphanumeric() || "+,-./:=@_~".contains(ch);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
