//! Classifies paths, for example as temporary files, build output, workspace files, home
//! directories or system files.
//!
//! The analysis has no access to the file system, so the classification is purely lexical. `.` and
//! `..` are resolved first, which makes `/tmp/../etc` a system path. Relative paths are assumed to
//! start in the workspace.

mod names;

use std::borrow::Cow;

use unicode_normalization::UnicodeNormalization;

use super::word::{UNKNOWN, Word};
use crate::fuel::Fuel;
use crate::knowledge::Knowledge;
use crate::knowledge::paths::{PathTrait, PathTraits};
use names::Root;

/// The category of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A temporary or throwaway location, such as `/tmp/x` or `/dev/null`.
    Temporary,
    /// Files that tools can regenerate, such as `node_modules`, `target` or `*.pyc`.
    MadeAgain,
    /// A path inside the workspace, such as `src/main.rs`.
    Inside,
    /// The entire workspace, such as `.` or `./*`.
    Workspace,
    /// Version control history, such as `.git`.
    History,
    /// A location outside the workspace that may contain user data, such as `../x` or `/srv/x`.
    Outside,
    /// A path directly in a home directory or in one of its well-known subdirectories, such as
    /// `~/.bashrc` or `~/Documents/x`.
    Personal,
    /// An entire home directory, or the directory that contains all home directories.
    Home,
    /// A system file that an administrator installed or configured, such as `/etc/hosts` or
    /// `/bin/sh`.
    Installed,
    /// An entire directory that is essential to the system, such as `/`, `/etc` or `/usr/bin`.
    System,
    /// A disk or another device, such as `/dev/sda`.
    Device,
    /// A path that is only known at run time.
    Unknown,
}

impl Kind {
    /// Returns `true` if paths of this kind can be deleted without losing anything of value.
    pub fn is_disposable(self) -> bool {
        matches!(self, Self::Temporary | Self::MadeAgain)
    }

    /// Returns `true` for an entire home directory or an entire system directory.
    pub fn is_whole(self) -> bool {
        matches!(self, Self::Home | Self::System)
    }
}

/// A normalised path and the properties that can be inferred from its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathInfo {
    /// The path with `.` and `..` resolved. It may contain [`UNKNOWN`] parts.
    pub path: String,
    /// The category of the path.
    pub kind: Kind,
    /// The traits that the knowledge base assigns to the path.
    pub traits: PathTraits,
    /// Whether the path is a glob that matches everything in a directory, such as `src/*`.
    pub is_everything: bool,
    /// Whether the extension shows that the path is a single file, as in `notes.txt`.
    pub is_file: bool,
}

impl PathInfo {
    /// Classifies the path in `word` using only the built-in knowledge base.
    pub fn of(word: &Word) -> Self {
        Self::with_knowledge(word, None)
    }

    /// Returns `true` if the path has the trait `wanted`.
    pub fn is(&self, wanted: PathTrait) -> bool {
        self.traits.has(wanted)
    }

    /// Returns `true` if the path contains keys or passwords, like `~/.ssh/id_rsa` or `.env`.
    pub fn is_secret(&self) -> bool {
        self.is(PathTrait::Secret) && !self.is(PathTrait::Public)
    }

    /// Returns `true` if the path contains credentials that directly grant access, like
    /// `~/.ssh/id_rsa` or `/etc/shadow`.
    ///
    /// Configuration files with passwords, such as `.env`, are excluded, because agents routinely
    /// copy them and pass them to programs.
    pub fn is_key(&self) -> bool {
        self.is(PathTrait::Key) && !self.is(PathTrait::Public)
    }

    /// Classifies the path in `word` using the built-in knowledge base and `own`, the custom
    /// entries of a policy bundle.
    pub fn with_knowledge(word: &Word, own: Option<&Knowledge>) -> Self {
        Self::with_fuel(word, own, &Fuel::default())
    }

    /// Like [`PathInfo::with_knowledge`], but matching the policy bundle's custom patterns consumes
    /// `fuel`. If the fuel runs out, the normalised path is still correct, but traits may be
    /// missing.
    pub(crate) fn with_fuel(word: &Word, own: Option<&Knowledge>, fuel: &Fuel) -> Self {
        let text = names::without_variables(&word.text);
        let (root, rest) = root(&text);
        let mut above = 0;
        let mut parts = Vec::new();
        for part in rest.split('/').filter(|part| !matches!(*part, "" | ".")) {
            match part {
                ".." if parts.is_empty() => above += 1,
                ".." => drop(parts.pop()),
                _ => parts.push(part),
            }
        }
        let path = written(root, above, &parts);
        let path = if root == Root::Drive { path.replacen('C', &text[..1].to_ascii_uppercase(), 1) } else { path };
        let full = parts.len();
        while word.is_pattern && parts.last().is_some_and(|part| is_everything(part)) {
            parts.pop();
        }
        let last = parts.last().copied().unwrap_or_default();
        let (anchor, names) = names::anchored(root, above, &parts);
        let own_traits = own.map(|own| own.paths.traits(anchor, names, word.is_pattern, Some(fuel)));
        let built_in_traits = Knowledge::built_in().paths.traits(anchor, names, word.is_pattern, None);
        let traits = built_in_traits.with(own_traits.unwrap_or_default());
        Self {
            kind: names::kind(root, above, &parts, traits),
            traits,
            is_everything: parts.len() < full,
            is_file: names::is_file(last),
            path,
        }
    }
}

/// Returns `true` if `name` is a PowerShell variable for a well-known directory, such as
/// `env:temp`.
pub fn is_known_variable(name: &str) -> bool {
    !names::without_variables(&format!("${name}")).starts_with('$')
}

/// Returns `true` if a path starts at the root, at a home directory or with a drive letter.
pub fn is_absolute(path: &str) -> bool {
    path.starts_with(['/', '~']) || path.get(1..2) == Some(":")
}

/// Folds a file name so that names are equal if a case-insensitive file system may treat them as
/// the same. Such file systems also ignore the Unicode normalisation form.
pub fn folded(name: &str) -> String {
    if name.is_ascii() { name.to_ascii_lowercase() } else { name.nfkc().flat_map(char::to_lowercase).collect() }
}

/// Splits a path into its root and the remainder.
fn root(text: &str) -> (Root, &str) {
    let first = text.split('/').next().unwrap_or_default();
    match text.as_bytes() {
        [drive, b':', ..] if drive.is_ascii_alphabetic() => (Root::Drive, &text[2..]),
        [b'/', ..] => (Root::Top, text),
        [b'~', ..] => (Root::Home, &text[first.len()..]),
        _ if first.chars().eq([UNKNOWN]) => (Root::Unknown, &text[first.len()..]),
        _ if first.starts_with(UNKNOWN) => (Root::Unknown, text),
        _ => (Root::Here, text),
    }
}

fn written(root: Root, above: usize, parts: &[&str]) -> String {
    let start: Cow<'_, str> = match root {
        Root::Top => "/".into(),
        Root::Drive => "C:/".into(),
        Root::Home => format!("~/{}", "../".repeat(above.min(8))).into(),
        Root::Unknown => format!("{UNKNOWN}/").into(),
        Root::Here if parts.is_empty() && above == 0 => ".".into(),
        Root::Here => "../".repeat(above.min(8)).into(),
    };
    let path = format!("{start}{}", parts.join("/"));
    if path.len() > 1 { path.trim_end_matches('/').to_owned() } else { path }
}

/// Returns `true` if a glob matches practically every name, like `*`, `.*` or `.[!.]*`.
fn is_everything(part: &str) -> bool {
    let inside = part.strip_prefix('[').and_then(|part| part.strip_suffix("]*"));
    inside.is_some() || part.chars().all(|letter| "*?.[]!^".contains(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(path: &str) -> Kind {
        PathInfo::of(&Word { is_pattern: path.contains('*'), ..Word::from(path) }).kind
    }

    #[test]
    fn a_path_that_leaves_the_home_directory_keeps_its_parent_steps() {
        assert_eq!(PathInfo::of(&Word::from("~/a/../../bob/notes")).path, "~/../bob/notes");
    }

    #[test]
    fn paths_are_classified_by_their_text() {
        for (kind_wanted, paths) in [
            (
                Kind::Temporary,
                "/tmp /tmp/x /tmp/* /var/tmp/x/y /private/var/folders/a/b /dev/null %TEMP%\\x /tmp/\u{fffd}",
            ),
            (
                Kind::MadeAgain,
                "node_modules ./node_modules/ a/b/node_modules/c target build/x dist /srv/shop/dist x.pyc",
            ),
            (
                Kind::MadeAgain,
                "src/*.o .venv cache tmp \u{fffd}/node_modules ~/.cache/pip /var/lib/apt/lists/* .git/index.lock",
            ),
            (Kind::Inside, "src src/main.rs ./a.txt src/* src/cache /home/eve/shop/src ~/shop/src /testbed/x"),
            (Kind::Workspace, ". ./ * ./* .* src/.. /workspace"),
            (Kind::History, ".git ./.git/ a/.git/objects .svn"),
            (Kind::Outside, ".. ../x src/../../x node_modules/../.. /srv/photos /mnt/disk/x"),
            (Kind::Personal, "~/notes.txt ~/.bashrc /home/eve/Documents/a/b ~/.config/x/y /root/x"),
            (Kind::Home, "~ ~/ ~/* ~eve /home /home/eve/ /root ~/shop/.. C:/Users/eve"),
            (Kind::Installed, "/etc/hosts /bin/sh /usr/local/lib/x /var/log /tmp/../etc/x"),
            (
                Kind::System,
                "/ /* // /. /etc /etc/ /usr/* /bin/* /tmp/.. /tmp/../etc ~/../../etc C:\\ C:\\Windows\\System32",
            ),
            (Kind::Device, "/dev/sda /dev/nvme0n1"),
            (Kind::Unknown, "\u{fffd} \u{fffd}/x /\u{fffd} \u{fffd}.txt"),
        ] {
            for path in paths.split(' ') {
                assert_eq!(kind(path), kind_wanted, "{path}");
            }
        }
    }
}
