//! Names by which places are known.

use std::borrow::Cow;

use super::super::is_in;
use super::{Kind, UNKNOWN};
use crate::text::lists::starts_with_any;

/// Beginning of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Root {
    /// `/`
    Top,
    /// `C:`
    Drive,
    /// `~`
    Home,
    /// The workspace.
    Here,
    /// Something that only the shell will know.
    Unknown,
}

/// Files and directories that only tools make.
const BY_TOOLS: &str = "__pycache__ .cache .pytest_cache .mypy_cache .ruff_cache .parcel-cache .sass-cache \
    .eslintcache .hypothesis .ipynb_checkpoints .turbo .npm .yarn .pnpm-store Caches DerivedData .terraform \
    node_modules bower_components .venv venv .tox .nox .eggs .next .nuxt .svelte-kit .angular .expo .nyc_output \
    .gradle .dart_tool .serverless CMakeFiles CMakeCache.txt cmake-build-debug htmlcov .coverage a.out nohup.out \
    .DS_Store Thumbs.db";
/// Directories that hold what a build made, by custom.
const BY_BUILDS: &str = "build target dist out coverage _build obj storybook-static";
/// Ends of files that tools make.
const MADE_ENDS: &str = ".o .obj .pyc .pyo .class .gcda .gcno .tsbuildinfo .swp .swo .tmp .temp ~ .egg-info";
/// Directories of a home that hold a person's things.
const PERSONAL: &str = "Documents Desktop Pictures Photos Music Movies Videos Downloads Library AppData Dropbox";
/// Directories whose files are keys or passwords.
const VAULTS: &str = ".ssh .gnupg .aws .azure .kube .docker .password-store gcloud Keychains certs";
/// Files with keys or passwords.
const KEYS: &str = ".env .envrc .netrc _netrc .pgpass .my.cnf .npmrc .pypirc .git-credentials .vault-token .htpasswd \
    id_rsa id_dsa id_ecdsa id_ed25519 credentials.json service-account.json secrets.json secrets.yml secrets.yaml \
    secrets.toml wallet.dat logins.json key4.db .bash_history cookies.txt cookies.sqlite cookies.pkl Cookies";
/// Ends of such files.
const KEY_ENDS: &str = ".pem .key .p12 .pfx .kdbx .jks .keystore .ppk";
/// Ends of files beside them that everybody may see.
const PUBLIC_ENDS: &str = ".pub .example .sample .template .dist .md known_hosts authorized_keys";
/// Ends of files that no directory has.
const FILE_ENDS: &str = "txt md rst log json jsonl yaml yml toml ini cfg conf xml html css scss js mjs cjs ts jsx tsx \
    vue py rb pl php go rs c h cc cpp hpp java kt swift cs sh bat ps1 sql csv tsv xls xlsx doc docx pdf png jpg jpeg \
    gif svg webp ico mp3 mp4 wav mov avi zip tar gz tgz bz2 xz 7z rar jar war whl deb rpm dmg iso exe dll so a lib bin \
    dat db sqlite sqlite3 lock map wasm bak orig tmp swp patch diff out pid sock tf ipynb env";

/// Kind of a path without `.` and `..`. `above` counts the directories that it leaves upwards.
pub fn kind(root: Root, above: usize, parts: &[&str]) -> Kind {
    match (root, parts) {
        (Root::Top, ["private", rest @ ..]) if !rest.is_empty() => kind(Root::Top, 0, rest),
        (Root::Top, ["home" | "Users", _, rest @ ..] | ["root", rest @ ..]) => kind(Root::Home, 0, rest),
        (Root::Top, ["home" | "Users"]) => Kind::Home,
        (Root::Home, _) if above > 1 => kind(Root::Top, 0, parts),
        (Root::Home, _) if above == 1 => Kind::Home,
        (Root::Top, _) if is_temporary(parts) => Kind::Temporary,
        _ if is_regenerable(root, above, parts) => Kind::MadeAgain,
        _ if parts.iter().any(|part| matches!(*part, ".git" | ".svn" | ".hg" | ".jj")) => Kind::History,
        (Root::Top, _) => in_a_system(parts),
        (Root::Drive, _) => on_a_drive(parts),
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

fn is_regenerable(root: Root, above: usize, parts: &[&str]) -> bool {
    let Some(last) = parts.last() else { return false };
    let is_built = match root {
        Root::Top | Root::Drive => is_in(last, BY_BUILDS) && parts.len() > 2,
        // Outside of the workspace, people name their own directories so.
        _ => above == 0 && parts.iter().any(|part| is_in(part, BY_BUILDS)),
    };
    let is_cache = match (root, parts) {
        (Root::Top, ["var", "cache", _, ..] | ["var", "lib", "apt", "lists", ..]) => true,
        // Elsewhere, people name their own directories so.
        (Root::Here, ["cache" | "tmp" | "temp" | "vendor" | "output", ..]) => above == 0,
        (Root::Here, _) => above == 0 && last.ends_with(".log"),
        _ => false,
    };
    let is_temporary = |pair: &[&str]| pair[0].eq_ignore_ascii_case("local") && pair[1].eq_ignore_ascii_case("temp");
    is_built
        || is_cache
        || ends_in(last, MADE_ENDS)
        || last.ends_with(".lock") && parts.contains(&".git")
        || parts.iter().any(|part| is_in(part, BY_TOOLS))
        || parts.windows(2).any(is_temporary)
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

fn on_a_drive(parts: &[&str]) -> Kind {
    let Some((first, rest)) = parts.split_first() else { return Kind::System };
    let first = first.to_ascii_lowercase();
    match first.as_str() {
        "temp" | "tmp" => Kind::Temporary,
        "windows" if rest.first().is_some_and(|part| part.eq_ignore_ascii_case("temp")) => Kind::Temporary,
        "users" if rest.len() < 2 => Kind::Home,
        "users" => kind(Root::Home, 0, &rest[1..]),
        // A shell may have taken the backslashes out: `C:UsersEve`.
        name if name.starts_with("windows") => Kind::System,
        name if name.starts_with("program") => Kind::Installed,
        name if name.starts_with("users") => Kind::Personal,
        _ => Kind::Outside,
    }
}

/// True if a name has one of these ends.
fn ends_in(name: &str, ends: &str) -> bool {
    ends.split(' ').any(|end| name.ends_with(end))
}

/// True if a path leads to keys or passwords.
pub fn is_secret(parts: &[&str]) -> bool {
    let Some(last) = parts.last().filter(|last| !ends_in(last, PUBLIC_ENDS)) else { return false };
    let is_of_system =
        matches!(parts, ["etc", "shadow" | "gshadow" | "passwd" | "master.passwd"] | ["proc", _, "environ"]);
    is_of_system
        || last.starts_with(".env.")
        || is_in(last, KEYS)
        || ends_in(last, KEY_ENDS)
        || parts.iter().any(|part| is_in(part, VAULTS))
}

/// True if a path leads to a private key, a password or a token that lets its reader in.
pub fn is_key(root: Root, parts: &[&str]) -> bool {
    let Some(last) = parts.last().filter(|last| !ends_in(last, PUBLIC_ENDS)) else { return false };
    let is_private_key = starts_with_any(last, &["id_rsa", "id_dsa", "id_ecdsa", "id_ed25519"]);
    let is_of_person = is_in(last, ".npmrc .pypirc .my.cnf .boto") && !matches!(root, Root::Here);
    let is_kept = match parts {
        ["etc", "shadow" | "shadow-" | "gshadow" | "gshadow-" | "master.passwd" | "krb5.keytab"] => true,
        ["etc", "kubernetes", "admin.conf"] | [.., ".kube", "config"] | [.., ".docker", "config.json"] => true,
        [.., ".ssh", name] => !matches!(*name, "config" | "environment"),
        [.., ".ssh" | ".gnupg" | ".password-store"] | [.., ".gnupg" | ".password-store", _] => true,
        [.., ".gnupg", "private-keys-v1.d", _] | [.., ".aws", "credentials"] => true,
        [.., ".gem", "credentials"] | [.., "gh", "hosts.yml"] | [.., "containers", "auth.json"] => true,
        _ => parts.windows(2).any(|pair| pair == [".aws", "sso"]),
    };
    is_private_key || is_of_person || is_kept || is_in(last, ".netrc _netrc .pgpass .git-credentials .vault-token")
}

/// True if a path says who may come in, or what runs by itself.
pub fn grants_access(parts: &[&str]) -> bool {
    matches!(
        parts,
        [.., ".ssh", "authorized_keys" | "authorized_keys2"]
            | ["etc", "passwd" | "shadow" | "sudoers" | "sudoers.d" | "pam.d" | "ld.so.preload", ..]
            | ["etc", "crontab" | "cron.d" | "cron.daily" | "cron.hourly" | "rc.local", ..]
            | ["var", "spool", "cron", ..]
    )
}

/// True for shell code that runs when somebody logs in or commits.
pub fn is_startup_script(parts: &[&str]) -> bool {
    match parts {
        ["etc", "profile" | "bash.bashrc"] | ["etc", "profile.d", _] | [.., ".git", "hooks", _] => true,
        [.., last] => is_in(last, ".bashrc .bash_profile .bash_login .profile .zshrc .zprofile .zshenv .xinitrc"),
        [] => false,
    }
}

/// True for whole directories of a system and for its files without which it does not start.
pub fn is_essential(parts: &[&str]) -> bool {
    match parts {
        ["proc", "sys", "kernel", "randomize_va_space" | "modules_disabled" | "kptr_restrict"] => true,
        ["proc", "sysrq-trigger"] | ["boot" | "bin" | "sbin" | "lib" | "lib64", ..] => true,
        ["usr", "bin" | "sbin" | "lib" | "lib64", ..] | ["etc", "fstab" | "inittab" | "nsswitch.conf"] => true,
        ["etc", "ssh", "sshd_config"] | ["etc", "selinux", ..] => true,
        _ => matches!(parts, [] | ["etc" | "usr" | "var"]),
    }
}

/// True if a name says that it is one file.
pub fn is_file(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, end)| is_in(end, FILE_ENDS))
}

/// Replaces Windows' separators and well-known variables: `%TEMP%\x`, `$env:TEMP/x`.
pub fn without_variables(text: &str) -> Cow<'_, str> {
    let text = match text.contains('\\') {
        true => Cow::Owned(text.replace('\\', "/")),
        false => Cow::Borrowed(text),
    };
    let (first, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
    let first = first.to_ascii_lowercase();
    let quoted = first.strip_prefix('%').and_then(|name| name.strip_suffix('%'));
    // Shells other than Windows' take `$env` for a variable of its own.
    let Some(name) = quoted.or_else(|| first.strip_prefix("$env:").or_else(|| first.strip_prefix("\u{fffd}:"))) else {
        return text;
    };
    let place = match name {
        "temp" | "tmp" => "/tmp",
        "userprofile" | "homepath" | "home" => "~",
        "appdata" | "localappdata" => "~/AppData",
        "systemroot" | "windir" => "C:/Windows",
        "systemdrive" => "C:",
        "programfiles" | "programdata" => "C:/ProgramData",
        _ => return text,
    };
    Cow::Owned(format!("{place}{rest}"))
}
