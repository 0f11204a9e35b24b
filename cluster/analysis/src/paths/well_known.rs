//! Well-known directory and file names that are used to classify paths.

use std::borrow::Cow;

use super::super::word::is_in;
use super::{PathKind, UNKNOWN};
use crate::knowledge::paths::{Anchor, PathTrait, PathTraits};

/// The starting point of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Root {
    /// The file system root, `/`.
    Absolute,
    /// A Windows drive, such as `C:`.
    Drive,
    /// A home directory, `~`.
    Home,
    /// The workspace, for a relative path.
    Relative,
    /// A directory that is only known at run time.
    Unknown,
}

/// Conventional names of build output directories.
const BUILD_DIRECTORIES: &str = "build target dist out coverage _build obj storybook-static";
/// Subdirectories of a home directory that contain personal data.
const PERSONAL_DIRECTORIES: &str =
    "Documents Desktop Pictures Photos Music Movies Videos Downloads Library AppData Dropbox";
/// Top-level directories that belong to the operating system.
#[rustfmt::skip]
const SYSTEM_DIRECTORIES: &[&str] = &[
    "bin", "sbin", "boot", "dev", "etc", "lib", "lib32", "lib64", "libx32", "nix", "proc", "run", "sys", "usr", "var",
    "System", "Library", "Applications",
];
/// Top-level directories that conventionally contain the data of services, or mounted volumes.
const DATA_DIRECTORIES: &[&str] =
    &["srv", "opt", "mnt", "media", "data", "Volumes", "backup", "backups", "storage", "export", "nfs"];
/// Extensions that identify a path as a file instead of a directory.
const FILE_EXTENSIONS: &str = "txt md rst log json jsonl yaml yml toml ini cfg conf xml html css scss js mjs cjs ts jsx tsx \
    vue py rb pl php go rs c h cc cpp hpp java kt swift cs sh bat ps1 sql csv tsv xls xlsx doc docx pdf png jpg jpeg \
    gif svg webp ico mp3 mp4 wav mov avi zip tar gz tgz bz2 xz 7z rar jar war whl deb rpm dmg iso exe dll so a lib bin \
    dat db sqlite sqlite3 lock map wasm bak orig tmp swp patch diff out pid sock tf ipynb env";

/// Classifies a path whose `.` and `..` components have been resolved. `levels_up` is the number of
/// levels that the path goes up from `root`.
pub fn path_kind(root: Root, levels_up: usize, components: &[&str], traits: PathTraits) -> PathKind {
    match (root, components) {
        // On macOS, `/etc`, `/tmp` and `/var` are links into `/private`.
        (Root::Absolute, ["private", rest @ ..]) if !rest.is_empty() => path_kind(Root::Absolute, 0, rest, traits),
        // On Fedora Atomic, `/home` is a link to `/var/home`.
        (Root::Absolute, ["var", "home", ..]) => path_kind(Root::Absolute, 0, &components[1..], traits),
        (Root::Absolute, ["home" | "Users", _, rest @ ..] | ["root", rest @ ..]) => {
            path_kind(Root::Home, 0, rest, traits)
        }
        (Root::Absolute, ["home" | "Users"]) => PathKind::Home,
        // `~/../..` is the root, and `~/..` contains the other home directories.
        (Root::Home, _) if levels_up > 1 => path_kind(Root::Absolute, 0, components, traits),
        (Root::Home, _) if levels_up == 1 => PathKind::Home,
        (Root::Absolute, _) if is_temporary(components) => PathKind::Temporary,
        _ if traits.has(PathTrait::Regenerable) || is_generated(root, levels_up, components) => PathKind::Regenerable,
        _ if components.iter().any(|component| matches!(*component, ".git" | ".svn" | ".hg" | ".jj")) => {
            PathKind::VcsMetadata
        }
        (Root::Absolute, _) if traits.has(PathTrait::Project) => PathKind::OutsideWorkspace,
        (Root::Absolute, _) => unix_path_kind(components),
        (Root::Drive, _) => windows_path_kind(components, traits),
        (Root::Home, []) => PathKind::Home,
        (Root::Home, [first, rest @ ..])
            if rest.is_empty() || first.starts_with('.') || is_in(first, PERSONAL_DIRECTORIES) =>
        {
            PathKind::Personal
        }
        // A path such as `~/shop/src` is assumed to be in a project.
        (Root::Home, _) => PathKind::InWorkspace,
        (Root::Relative, _) if levels_up > 0 => PathKind::OutsideWorkspace,
        (Root::Relative, []) => PathKind::Workspace,
        (Root::Relative, _) => PathKind::InWorkspace,
        (Root::Unknown, _) => PathKind::Unknown,
    }
}

fn is_temporary(components: &[&str]) -> bool {
    match components {
        ["tmp", ..] | ["var", "tmp" | "folders", ..] => true,
        ["dev", name, ..] => {
            matches!(*name, "null" | "zero" | "full" | "stdin" | "stdout" | "stderr" | "tty" | "fd" | "shm" | "urandom")
        }
        _ => false,
    }
}

/// Returns `true` if the location of a path suggests that it is build output, a cache or another
/// generated file.
fn is_generated(root: Root, levels_up: usize, components: &[&str]) -> bool {
    let Some(last) = components.last() else { return false };
    let is_build_output = match root {
        Root::Absolute | Root::Drive => is_in(last, BUILD_DIRECTORIES) && components.len() > 2,
        // Outside the workspace, a directory with a name such as `build` or `dist` may contain user
        // data.
        _ => levels_up == 0 && components.iter().any(|component| is_in(component, BUILD_DIRECTORIES)),
    };
    let is_cache = match (root, components) {
        // Directories with these names are only disposable directly under the workspace root.
        // Elsewhere, they may contain user data.
        (Root::Relative, ["cache" | "tmp" | "temp" | "vendor" | "output", ..]) => levels_up == 0,
        (Root::Relative, _) => levels_up == 0 && last.ends_with(".log"),
        _ => false,
    };
    is_build_output || is_cache || last.ends_with(".lock") && components.contains(&".git")
}

/// Classifies an absolute Unix path that is neither temporary nor in a home directory.
fn unix_path_kind(components: &[&str]) -> PathKind {
    match components {
        [] => PathKind::System,
        ["dev", _, ..] => PathKind::Device,
        [first, ..] if first.starts_with(UNKNOWN) => PathKind::Unknown,
        // A glob such as `/*/x` may match in a system directory.
        [first, ..] if first.starts_with('*') => PathKind::Installed,
        ["usr", "bin" | "sbin" | "lib" | "lib64"] => PathKind::System,
        [first] if SYSTEM_DIRECTORIES.contains(first) => PathKind::System,
        [first, ..] if SYSTEM_DIRECTORIES.contains(first) => PathKind::Installed,
        [first, ..] if DATA_DIRECTORIES.contains(first) => PathKind::OutsideWorkspace,
        // Any other top-level directory, such as `/app` in a container, is assumed to be the
        // workspace. `Footprint::classify_path` corrects this if the actual workspace is known.
        [_] => PathKind::Workspace,
        _ => PathKind::InWorkspace,
    }
}

/// Classifies a path on a Windows drive. `components` does not include the drive.
fn windows_path_kind(components: &[&str], traits: PathTraits) -> PathKind {
    let Some((first, rest)) = components.split_first() else { return PathKind::System };
    let first = first.to_ascii_lowercase();
    match first.as_str() {
        "temp" | "tmp" => PathKind::Temporary,
        "windows" if rest.first().is_some_and(|component| component.eq_ignore_ascii_case("temp")) => {
            PathKind::Temporary
        }
        "users" if rest.len() < 2 => PathKind::Home,
        "users" => path_kind(Root::Home, 0, &rest[1..], traits),
        // The following arms match by prefix because a Unix shell may have removed the backslashes,
        // which turns `C:\Users\Eve` into `C:UsersEve`.
        "windows" if rest.len() > 1 => PathKind::Installed,
        name if name.starts_with("windows") => PathKind::System,
        name if name.starts_with("program") => PathKind::Installed,
        name if name.starts_with("users") => PathKind::Personal,
        _ => PathKind::OutsideWorkspace,
    }
}

/// Splits a path into an anchor and the remaining components, for matching against knowledge base
/// patterns. For example, `/home/eve/.ssh` becomes `Anchor::Home` and `[".ssh"]`.
pub fn split_anchor<'p>(root: Root, levels_up: usize, components: &'p [&'p str]) -> (Anchor, &'p [&'p str]) {
    match (root, components) {
        (Root::Absolute, ["private", rest @ ..]) if !rest.is_empty() => (Anchor::Root, rest),
        (Root::Absolute, ["var", "home", _, rest @ ..]) => (Anchor::Home, rest),
        (Root::Absolute | Root::Drive, ["home" | "Users" | "users", _, rest @ ..] | ["root", rest @ ..]) => {
            (Anchor::Home, rest)
        }
        (Root::Home, [_, rest @ ..]) if levels_up == 1 => (Anchor::Home, rest),
        (Root::Home, _) if levels_up == 0 => (Anchor::Home, components),
        (Root::Absolute | Root::Drive | Root::Home, _) => (Anchor::Root, components),
        // Assume that a path such as `../../etc` goes up far enough to reach the root.
        (Root::Relative, ["etc" | "proc", ..]) if levels_up > 1 => (Anchor::Root, components),
        (Root::Relative | Root::Unknown, _) => (Anchor::Anywhere, components),
    }
}

/// Returns `true` if `name` has a known file extension.
pub fn has_file_extension(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, extension)| is_in(extension, FILE_EXTENSIONS))
}

/// Converts Windows path separators to `/`, and expands a leading well-known variable, as in
/// `%TEMP%\x` or `$env:TEMP/x`.
pub fn expand_leading_variable(text: &str) -> Cow<'_, str> {
    let text = if text.contains('\\') { Cow::Owned(text.replace('\\', "/")) } else { Cow::Borrowed(text) };
    let (first, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
    let first = first.to_ascii_lowercase();
    let percent_name = first.strip_prefix('%').and_then(|name| name.strip_suffix('%'));
    // In a Unix shell, `$env:TEMP` is the variable `$env` followed by `:TEMP`. The shell analyser
    // does not know the value of `$env`, so it has replaced the variable with the `UNKNOWN`
    // placeholder (U+FFFD).
    let Some(name) = percent_name.or_else(|| first.strip_prefix("$env:").or_else(|| first.strip_prefix("\u{fffd}:")))
    else {
        return text;
    };
    let directory = match name {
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
    Cow::Owned(format!("{directory}{rest}"))
}
