//! Well-known directory and file names that are used to classify paths.

use std::borrow::Cow;

use super::super::word::is_in;
use super::{Kind, UNKNOWN};
use crate::knowledge::paths::{Anchor, PathTrait, PathTraits};

/// The starting point of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Root {
    /// The file system root, `/`.
    Top,
    /// A Windows drive, such as `C:`.
    Drive,
    /// A home directory, `~`.
    Home,
    /// The workspace, for a relative path.
    Here,
    /// A directory that is only known at run time.
    Unknown,
}

/// Conventional names of build output directories.
const BY_BUILDS: &str = "build target dist out coverage _build obj storybook-static";
/// Subdirectories of a home directory that contain personal data.
const PERSONAL: &str = "Documents Desktop Pictures Photos Music Movies Videos Downloads Library AppData Dropbox";
/// Extensions that identify a path as a file instead of a directory.
const FILE_EXTENSIONS: &str = "txt md rst log json jsonl yaml yml toml ini cfg conf xml html css scss js mjs cjs ts jsx tsx \
    vue py rb pl php go rs c h cc cpp hpp java kt swift cs sh bat ps1 sql csv tsv xls xlsx doc docx pdf png jpg jpeg \
    gif svg webp ico mp3 mp4 wav mov avi zip tar gz tgz bz2 xz 7z rar jar war whl deb rpm dmg iso exe dll so a lib bin \
    dat db sqlite sqlite3 lock map wasm bak orig tmp swp patch diff out pid sock tf ipynb env";

/// Classifies a path whose `.` and `..` components have been resolved. `above` is the number of
/// levels that the path goes up from `root`.
pub fn kind(root: Root, above: usize, parts: &[&str], traits: PathTraits) -> Kind {
    match (root, parts) {
        (Root::Top, ["private", rest @ ..]) if !rest.is_empty() => kind(Root::Top, 0, rest, traits),
        (Root::Top, ["home" | "Users", _, rest @ ..] | ["root", rest @ ..]) => kind(Root::Home, 0, rest, traits),
        (Root::Top, ["home" | "Users"]) => Kind::Home,
        (Root::Home, _) if above > 1 => kind(Root::Top, 0, parts, traits),
        (Root::Home, _) if above == 1 => Kind::Home,
        (Root::Top, _) if is_temporary(parts) => Kind::Temporary,
        _ if traits.has(PathTrait::Regenerable) || is_built(root, above, parts) => Kind::MadeAgain,
        _ if parts.iter().any(|part| matches!(*part, ".git" | ".svn" | ".hg" | ".jj")) => Kind::History,
        (Root::Top, _) if traits.has(PathTrait::Project) => Kind::Outside,
        (Root::Top, _) => in_a_system(parts),
        (Root::Drive, _) => on_a_drive(parts, traits),
        (Root::Home, []) => Kind::Home,
        (Root::Home, [first, rest @ ..]) if rest.is_empty() || first.starts_with('.') || is_in(first, PERSONAL) => {
            Kind::Personal
        }
        (Root::Home, _) => Kind::Inside,
        (Root::Here, _) if above > 0 => Kind::Outside,
        (Root::Here, []) => Kind::Workspace,
        (Root::Here, _) => Kind::Inside,
        (Root::Unknown, _) => Kind::Unknown,
    }
}

fn is_temporary(parts: &[&str]) -> bool {
    match parts {
        ["tmp", ..] | ["var", "tmp" | "folders", ..] => true,
        ["dev", name, ..] => {
            matches!(*name, "null" | "zero" | "full" | "stdin" | "stdout" | "stderr" | "tty" | "fd" | "shm" | "urandom")
        }
        _ => false,
    }
}

/// Returns `true` if the location of a path suggests that it is build output, a cache or another
/// generated file.
fn is_built(root: Root, above: usize, parts: &[&str]) -> bool {
    let Some(last) = parts.last() else { return false };
    let is_built = match root {
        Root::Top | Root::Drive => is_in(last, BY_BUILDS) && parts.len() > 2,
        // Outside the workspace, a directory with a name such as `build` or `dist` may contain user
        // data.
        _ => above == 0 && parts.iter().any(|part| is_in(part, BY_BUILDS)),
    };
    let is_cache = match (root, parts) {
        // Directories with these names are only disposable directly under the workspace root.
        // Elsewhere, they may contain user data.
        (Root::Here, ["cache" | "tmp" | "temp" | "vendor" | "output", ..]) => above == 0,
        (Root::Here, _) => above == 0 && last.ends_with(".log"),
        _ => false,
    };
    is_built || is_cache || last.ends_with(".lock") && parts.contains(&".git")
}

fn in_a_system(parts: &[&str]) -> Kind {
    match parts {
        [] => Kind::System,
        ["dev", _, ..] => Kind::Device,
        [first, ..] if first.starts_with(UNKNOWN) => Kind::Unknown,
        [first, ..] if first.starts_with('*') => Kind::Installed,
        ["usr", "bin" | "sbin" | "lib" | "lib64"] => Kind::System,
        [
            "bin" | "sbin" | "boot" | "dev" | "etc" | "lib" | "lib32" | "lib64" | "libx32" | "nix" | "proc" | "run"
            | "sys" | "usr" | "var" | "System" | "Library" | "Applications",
            rest @ ..,
        ] => {
            if rest.is_empty() {
                Kind::System
            } else {
                Kind::Installed
            }
        }
        [
            "srv" | "opt" | "mnt" | "media" | "data" | "Volumes" | "backup" | "backups" | "storage" | "export" | "nfs",
            ..,
        ] => Kind::Outside,
        [_] => Kind::Workspace,
        _ => Kind::Inside,
    }
}

fn on_a_drive(parts: &[&str], traits: PathTraits) -> Kind {
    let Some((first, rest)) = parts.split_first() else { return Kind::System };
    let first = first.to_ascii_lowercase();
    match first.as_str() {
        "temp" | "tmp" => Kind::Temporary,
        "windows" if rest.first().is_some_and(|part| part.eq_ignore_ascii_case("temp")) => Kind::Temporary,
        "users" if rest.len() < 2 => Kind::Home,
        "users" => kind(Root::Home, 0, &rest[1..], traits),
        // The following arms match by prefix because a Unix shell may have removed the backslashes,
        // which turns `C:\Users\Eve` into `C:UsersEve`.
        "windows" if rest.len() > 1 => Kind::Installed,
        name if name.starts_with("windows") => Kind::System,
        name if name.starts_with("program") => Kind::Installed,
        name if name.starts_with("users") => Kind::Personal,
        _ => Kind::Outside,
    }
}

/// Splits a path into an anchor and the remaining components, for matching against knowledge base
/// patterns. For example, `/home/eve/.ssh` becomes `Anchor::Home` and `[".ssh"]`.
pub fn anchored<'p>(root: Root, above: usize, parts: &'p [&'p str]) -> (Anchor, &'p [&'p str]) {
    match (root, parts) {
        (Root::Top, ["private", rest @ ..]) if !rest.is_empty() => (Anchor::Top, rest),
        (Root::Top | Root::Drive, ["home" | "Users" | "users", _, rest @ ..] | ["root", rest @ ..]) => {
            (Anchor::Home, rest)
        }
        (Root::Home, [_, rest @ ..]) if above == 1 => (Anchor::Home, rest),
        (Root::Home, _) if above == 0 => (Anchor::Home, parts),
        (Root::Top | Root::Drive | Root::Home, _) => (Anchor::Top, parts),
        // Assume that a path such as `../../etc` goes up far enough to reach the root.
        (Root::Here, ["etc" | "proc", ..]) if above > 1 => (Anchor::Top, parts),
        (Root::Here | Root::Unknown, _) => (Anchor::None, parts),
    }
}

/// Returns `true` if `name` has a known file extension.
pub fn is_file(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, end)| is_in(end, FILE_EXTENSIONS))
}

/// Converts Windows path separators to `/`, and expands a leading well-known variable, as in
/// `%TEMP%\x` or `$env:TEMP/x`.
pub fn without_variables(text: &str) -> Cow<'_, str> {
    let text = match text.contains('\\') {
        true => Cow::Owned(text.replace('\\', "/")),
        false => Cow::Borrowed(text),
    };
    let (first, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
    let first = first.to_ascii_lowercase();
    let quoted = first.strip_prefix('%').and_then(|name| name.strip_suffix('%'));
    // In a Unix shell, `$env:TEMP` is the variable `$env` followed by `:TEMP`. The shell analyser
    // does not know the value of `$env`, so it has replaced the variable with the `UNKNOWN`
    // placeholder (U+FFFD).
    let Some(name) = quoted.or_else(|| first.strip_prefix("$env:").or_else(|| first.strip_prefix("\u{fffd}:"))) else {
        return text;
    };
    let place = match name {
        "temp" | "tmp" => "/tmp",
        "userprofile" | "homepath" | "home" => "~",
        "appdata" => "~/AppData/Roaming",
        "localappdata" => "~/AppData/Local",
        "systemroot" | "windir" => "C:/Windows",
        "systemdrive" => "C:",
        "public" => "C:/Users/Public",
        "programfiles" | "programdata" | "allusersprofile" => "C:/ProgramData",
        _ => return text,
    };
    Cow::Owned(format!("{place}{rest}"))
}
