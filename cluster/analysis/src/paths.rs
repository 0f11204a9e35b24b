//! Tells what kind of place a path is: temporary, made again by tools, the workspace, somebody's
//! home, the system …
//!
//! Only the text decides, because nothing here sees a disk. `.` and `..` are resolved first, so
//! `/tmp/../etc` belongs to the system. Relative paths begin in the workspace.

mod names;

use std::borrow::Cow;

use super::word::{UNKNOWN, Word};
use crate::fuel::Fuel;
use crate::knowledge::Knowledge;
use crate::knowledge::paths::{PathTrait, PathTraits};
use names::Root;

/// A kind of place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Nobody misses it: `/tmp/x`, `/dev/null`.
    Temporary,
    /// Tools make it again: `node_modules`, `target`, `*.pyc`.
    MadeAgain,
    /// Something in the workspace: `src/main.rs`.
    Inside,
    /// The whole workspace: `.`, `./*`.
    Workspace,
    /// History of a repository: `.git`.
    History,
    /// Outside of the workspace, where people keep data: `../x`, `/srv/x`.
    Outside,
    /// Directly in a home, or in one of its well-known directories: `~/.bashrc`, `~/Documents/x`.
    Personal,
    /// A whole home, or all of them.
    Home,
    /// Part of the system, installed or set up by an administrator: `/etc/hosts`, `/bin/sh`.
    Installed,
    /// A whole directory that the system does not live without: `/`, `/etc`, `/usr/bin`.
    System,
    /// A disk or another device: `/dev/sda`.
    Device,
    /// Only the shell will know.
    Unknown,
}

impl Kind {
    /// True if nobody misses what is deleted there.
    pub fn is_disposable(self) -> bool {
        matches!(self, Self::Temporary | Self::MadeAgain)
    }

    /// True for a whole home, or a whole directory of the system.
    pub fn is_whole(self) -> bool {
        matches!(self, Self::Home | Self::System)
    }
}

/// A path, as far as its text tells.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathInfo {
    /// The path without `.` and `..`, with [`UNKNOWN`] parts.
    pub path: String,
    /// Kind of thing that lies there.
    pub kind: Kind,
    /// What knowledge files say of it.
    pub traits: PathTraits,
    /// True if it is everything in a directory: `src/*`.
    pub is_everything: bool,
    /// True if its name tells that it is one file: `notes.txt`.
    pub is_file: bool,
}

impl PathInfo {
    /// Place that a word names.
    pub fn of(word: &Word) -> Self {
        Self::with_knowledge(word, None)
    }

    /// True if it has the trait.
    pub fn is(&self, wanted: PathTrait) -> bool {
        self.traits.has(wanted)
    }

    /// True if it holds keys or passwords: `~/.ssh/id_rsa`, `.env`.
    pub fn is_secret(&self) -> bool {
        self.is(PathTrait::Secret) && !self.is(PathTrait::Public)
    }

    /// True if it lets its reader in: `~/.ssh/id_rsa`, `/etc/shadow`. Settings with passwords, such
    /// as `.env`, are not: agents copy them, and give them to programs.
    pub fn is_key(&self) -> bool {
        self.is(PathTrait::Key) && !self.is(PathTrait::Public)
    }

    /// Place that a word names, with what a bundle knows beside the built-in knowledge.
    pub fn with_knowledge(word: &Word, own: Option<&Knowledge>) -> Self {
        Self::with_fuel(word, own, &Fuel::default())
    }

    /// Like [`PathInfo::with_knowledge`], but the bundle's patterns consume `fuel`. If it runs out, the
    /// path is still correct, but traits may be missing.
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

/// True for a variable of PowerShell that names a well-known directory: `env:temp`.
pub fn is_known_variable(name: &str) -> bool {
    !names::without_variables(&format!("${name}")).starts_with('$')
}

/// Splits the beginning off a path.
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
        Root::Home => "~/".into(),
        Root::Unknown => format!("{UNKNOWN}/").into(),
        Root::Here if parts.is_empty() && above == 0 => ".".into(),
        Root::Here => "../".repeat(above.min(8)).into(),
    };
    let path = format!("{start}{}", parts.join("/"));
    if path.len() > 1 { path.trim_end_matches('/').to_owned() } else { path }
}

/// True for a pattern that leaves nothing out: `*`, `.*`, `.[!.]*`.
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
    fn a_place_is_known_by_its_path() {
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
