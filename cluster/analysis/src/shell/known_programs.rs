//! Lists of program names that are used to distinguish shell commands from other text.

use super::super::programs::{Word, file_name};
use crate::glob;

/// Program names that are not everyday English words. The list must be sorted.
const PROGRAMS: &[&str] = &[
    "ack",
    "ansible",
    "ansible-playbook",
    "apk",
    "apt",
    "apt-get",
    "aptitude",
    "awk",
    "aws",
    "az",
    "base32",
    "base64",
    "basename",
    "bash",
    "black",
    "brew",
    "btrfs",
    "bun",
    "bundle",
    "bunzip2",
    "busybox",
    "bzip2",
    "cargo",
    "ccache",
    "cd",
    "certbot",
    "cfdisk",
    "chattr",
    "chgrp",
    "chmod",
    "chown",
    "chroot",
    "cksum",
    "clang",
    "cmake",
    "cmp",
    "comm",
    "conda",
    "cp",
    "cpio",
    "crontab",
    "cryptsetup",
    "csh",
    "curl",
    "dash",
    "dd",
    "deno",
    "df",
    "diff",
    "dig",
    "dirname",
    "dmesg",
    "dmsetup",
    "dnf",
    "doas",
    "docker",
    "docker-compose",
    "dpkg",
    "dropdb",
    "du",
    "eatmydata",
    "egrep",
    "env",
    "ethtool",
    "expr",
    "fallocate",
    "fd",
    "fdisk",
    "ffmpeg",
    "fgrep",
    "flake8",
    "flatpak",
    "gawk",
    "gcc",
    "gcloud",
    "gdb",
    "gem",
    "gh",
    "git",
    "gitleaks",
    "go",
    "gofmt",
    "gpg",
    "gradle",
    "grep",
    "gsutil",
    "gunzip",
    "gzip",
    "helm",
    "hexdump",
    "hg",
    "htop",
    "iconv",
    "id",
    "ifconfig",
    "ionice",
    "iptables",
    "java",
    "javac",
    "journalctl",
    "jq",
    "ksh",
    "kubectl",
    "ldd",
    "less",
    "ln",
    "ls",
    "lsblk",
    "lsof",
    "lua",
    "lvremove",
    "lz4",
    "md5sum",
    "mkdir",
    "mkfifo",
    "mkfs",
    "mkfs.ext4",
    "mkfs.xfs",
    "mknod",
    "mktemp",
    "mongo",
    "mongosh",
    "mount",
    "mv",
    "mvn",
    "mypy",
    "mysql",
    "mysqladmin",
    "mysqldump",
    "nc",
    "ncat",
    "netcat",
    "netstat",
    "nft",
    "nginx",
    "ninja",
    "nmap",
    "node",
    "nohup",
    "npm",
    "npx",
    "nslookup",
    "openssl",
    "pacman",
    "parted",
    "passwd",
    "perl",
    "pgrep",
    "php",
    "pidof",
    "ping",
    "pip",
    "pip3",
    "pipx",
    "pkill",
    "pnpm",
    "podman",
    "poetry",
    "printenv",
    "printf",
    "ps",
    "psql",
    "pvremove",
    "pwd",
    "pytest",
    "python",
    "python2",
    "python3",
    "rclone",
    "readlink",
    "realpath",
    "redis-cli",
    "rg",
    "rm",
    "rmdir",
    "rsync",
    "ruby",
    "ruff",
    "rustc",
    "rustup",
    "scp",
    "sed",
    "seq",
    "setfacl",
    "sftp",
    "sgdisk",
    "sh",
    "sha1sum",
    "sha256sum",
    "shred",
    "shuf",
    "snap",
    "socat",
    "sqlite3",
    "srm",
    "ssh",
    "ssh-add",
    "ssh-copy-id",
    "ssh-keygen",
    "stat",
    "stdbuf",
    "strace",
    "su",
    "sudo",
    "svn",
    "sysctl",
    "systemctl",
    "tac",
    "tar",
    "tcpdump",
    "telnet",
    "terraform",
    "tmux",
    "tofu",
    "tr",
    "ts-node",
    "tsc",
    "tshark",
    "ufw",
    "ulimit",
    "umount",
    "uname",
    "uniq",
    "unzip",
    "useradd",
    "userdel",
    "usermod",
    "uv",
    "uvx",
    "vagrant",
    "vgremove",
    "vi",
    "vim",
    "virsh",
    "visudo",
    "wc",
    "wget",
    "whoami",
    "wipefs",
    "xargs",
    "xxd",
    "xz",
    "yarn",
    "yum",
    "zcat",
    "zfs",
    "zip",
    "zpool",
    "zsh",
    "zstd",
    "zypper",
];

/// Program names that are also everyday English words. The list must be sorted.
const AMBIGUOUS_PROGRAMS: &[&str] = &[
    "alias", "apply", "at", "bat", "cat", "column", "command", "convert", "cut", "date", "echo", "eval", "exec",
    "export", "file", "find", "finger", "fish", "fold", "format", "halt", "head", "history", "host", "hostname",
    "install", "ip", "join", "kill", "killall", "link", "locate", "logger", "mail", "make", "man", "more", "nice",
    "open", "parallel", "paste", "patch", "poweroff", "read", "reboot", "rename", "reset", "route", "screen", "script",
    "service", "set", "shutdown", "sleep", "sort", "source", "split", "strings", "tail", "tee", "test", "time",
    "timeout", "top", "touch", "trap", "tree", "truncate", "type", "unlink", "unset", "users", "wait", "wall", "watch",
    "which", "who", "write", "yes",
];

/// Words that are common in English sentences but rare in commands.
const PROSE_WORDS: &[&str] = &[
    "an", "and", "are", "as", "but", "can", "does", "for", "has", "have", "is", "it", "me", "my", "not", "of", "or",
    "our", "should", "that", "the", "this", "to", "was", "were", "when", "will", "with", "you", "your",
];

/// Shell builtins that change nothing outside the shell, and none of the shell state that the
/// analysis tracks.
pub const NO_OP_BUILTINS: [&str; 32] = [
    ":", "[", "autoload", "bg", "bind", "break", "complete", "continue", "dirs", "disown", "emulate", "enable", "exit",
    "false", "fg", "getopts", "hash", "jobs", "let", "logout", "return", "setopt", "shopt", "test", "times", "true",
    "umask", "unalias", "unset", "unsetopt", "wait", "zmodload",
];
/// Builtins that define the variables in their arguments.
pub const DECLARATION_BUILTINS: [&str; 5] = ["declare", "export", "local", "readonly", "typeset"];
/// Builtins that run their arguments as a command, unless they are given an option.
pub const PREFIX_BUILTINS: [&str; 5] = ["builtin", "command", "exec", "nocorrect", "noglob"];
/// The remaining shell keywords and builtins that can start a command. Builtins from the lists
/// above are not repeated here. The list must be sorted.
#[rustfmt::skip]
const OTHER_SHELL_WORDS: &[&str] = &[
    "case", "chdir", "coproc", "do", "done", "elif", "else", "esac", "fi", "for", "function", "if", "mapfile",
    "popd", "pushd", "readarray", "select", "shift", "then", "until", "while",
];

/// Returns `true` if `text` starts with a plain word that is not a keyword, a builtin or a known
/// program. This is a fast check that rules out most strings that are not commands.
pub fn starts_with_prose(text: &str) -> bool {
    let text = text.trim_start_matches([' ', '\t', '\n', '\r']);
    let end = text.find([' ', '\t', '\n', '\r']).unwrap_or(text.len());
    let (word, after) = text.split_at(end);
    let is_plain = |ch: char| ch.is_alphanumeric() || matches!(ch, '-' | '_' | ',');
    let is_shell_word = [OTHER_SHELL_WORDS, &NO_OP_BUILTINS, &DECLARATION_BUILTINS, &PREFIX_BUILTINS]
        .iter()
        .any(|names| names.binary_search(&word).is_ok());
    let defines_function = after.trim_start().starts_with('(');
    !word.is_empty() && word.chars().all(is_plain) && !is_shell_word && !defines_function && !is_program(word)
}

/// Returns `true` if `name` is a known program.
pub fn is_program(name: &str) -> bool {
    [PROGRAMS, AMBIGUOUS_PROGRAMS].iter().any(|names| names.binary_search(&name).is_ok())
}

/// Returns the known programs whose names match a glob pattern.
pub fn programs_matching(name: &str) -> impl Iterator<Item = &'static str> {
    PROGRAMS.iter().chain(AMBIGUOUS_PROGRAMS).copied().filter(move |program| glob::matches(name, program))
}

/// Returns `true` if `name` and `arguments` invoke a known program, and are not just a sentence
/// that starts with a program's name.
///
/// If the name is also an everyday word, such as `find`, at least one argument must look like an
/// option, a pattern or a path.
pub fn is_command(name: &str, arguments: &[Word]) -> bool {
    let is_unambiguous = PROGRAMS.binary_search(&name).is_ok();
    !continues_sentence(arguments) && (is_unambiguous || (is_program(name) && arguments.iter().any(is_command_like)))
}

/// Returns `true` if the glob pattern `pattern` is likely to stand for a program, as in `/bin/r? x`.
///
/// Ordinary text also contains valid patterns, such as `why?`. A pattern without a directory
/// therefore needs the same arguments as a program whose name is an everyday word.
pub fn is_command_pattern(pattern: &str, arguments: &[Word]) -> bool {
    // Markdown's lists, emphasis and link definitions, the start of a comment, and `/blog/[slug]`.
    let is_markup = pattern.starts_with('*')
        || pattern.ends_with("]:")
        || matches!(pattern, "/*" | "/**")
        || glob::is_single_bracket_expression(file_name(pattern));
    if is_markup || pattern.contains("://") {
        return false;
    }
    pattern.contains('/') || (!continues_sentence(arguments) && arguments.iter().any(is_command_like))
}

/// Returns `true` if `word` looks like an option, such as `-f`.
pub fn is_option(word: &Word) -> bool {
    word.text.len() > 1 && word.text.starts_with('-')
}

/// Returns `true` if `word` looks like an option, a pattern or a path.
fn is_command_like(word: &Word) -> bool {
    let is_inner_dot = |(pos, _): (usize, &str)| word.text[pos + 1..].starts_with(|c: char| c.is_alphanumeric());
    is_option(word) || word.is_pattern || word.text.contains('/') || word.text.match_indices('.').any(is_inner_dot)
}

/// Returns `true` if one of the first three arguments is a common English word, such as "the".
fn continues_sentence(arguments: &[Word]) -> bool {
    arguments.iter().take(3).any(|word| PROSE_WORDS.contains(&word.text.as_str()))
}

#[test]
fn name_lists_are_sorted() {
    assert!(
        [
            PROGRAMS,
            AMBIGUOUS_PROGRAMS,
            PROSE_WORDS,
            OTHER_SHELL_WORDS,
            &NO_OP_BUILTINS,
            &DECLARATION_BUILTINS,
            &PREFIX_BUILTINS
        ]
        .iter()
        .all(|names| names.is_sorted())
    );
}
