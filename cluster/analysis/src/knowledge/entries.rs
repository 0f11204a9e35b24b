//! The TOML schema of knowledge base entries.

use std::ops::Deref;

use regex::bytes::{Regex, RegexBuilder};
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use nethical_protocol::wildcard;

use crate::fuel::wildcard_cost;
use crate::{Danger, Effects};

/// Maximum size of a compiled regular expression, in bytes. Matching time is proportional to this
/// size.
const REGEX_BYTES_MAX: usize = 256 * 1024;

/// All entries of a knowledge base document. Each field corresponds to the TOML table of the same
/// name.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs, reason = "each field is explained at its type")]
pub struct Entries {
    pub program: Vec<Program>,
    pub command: Vec<Command>,
    pub installer: Vec<Installer>,
    pub package: Vec<Package>,
    pub path: Vec<Path>,
    pub verb: Vec<Verb>,
    pub tool: Vec<Tool>,
    pub token: Vec<Token>,
    pub name: Vec<SecretName>,
    pub pattern: Vec<Pattern>,
    pub issuer: Vec<Issuer>,
    pub network: Network,
}

/// A list of words, written in TOML as a single whitespace-separated string.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(from = "String")]
pub struct Words(String);

impl From<String> for Words {
    fn from(text: String) -> Self {
        Self(text.split_whitespace().collect::<Vec<_>>().join(" "))
    }
}

impl Deref for Words {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl Words {
    /// Returns an iterator over the words.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.split_terminator(' ')
    }
}

/// A `[[program]]` entry, which describes how a set of programs interpret their arguments.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Program {
    /// The names of the programs.
    pub names: Words,
    /// The parser for the programs' arguments. If there is no parser, the analysis relies on the
    /// other fields of this entry alone.
    pub parser: Option<Parser>,
    /// The effects that the programs have regardless of their arguments.
    #[serde(default)]
    pub effects: Effects,
    /// Options whose value is the path of an output file, including their leading dashes.
    #[serde(default)]
    pub writes: Words,
    /// Options that take a value, without their leading dashes.
    #[serde(default)]
    pub value_options: Words,
    /// For wrappers such as `timeout`, the number of operands that precede the wrapped program.
    #[serde(default)]
    pub operands: usize,
    /// A list of subcommands. The meaning of the list depends on the parser:
    ///
    /// - For a runner such as `npm`, the subcommands that run another program, such as `exec`.
    /// - For a package manager, the subcommands that publish a package.
    /// - For a disk tool, the subcommands that are read-only.
    #[serde(default)]
    pub subcommands: Words,
    /// For interpreters, the language that they execute.
    #[serde(default)]
    pub language: String,
    /// For interpreters and SQL clients, the options whose value is code to execute.
    #[serde(default)]
    pub code: Words,
}

/// An argument parser that is implemented in Rust. Most parsers are named after the best-known
/// program that they handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "documented in programs::parsers")]
#[rustfmt::skip]
pub enum Parser {
    Wrapper, Runner, Interpreter, Env, Command, Watch, Tmux, StartProcess, Xargs, Parallel, Sh, Su, Eval, Source, Deno,
    Awk, At, Powershell, Docker, Kubectl, Rm, Rmdir, Shred, Mv, Cp, Dd, Truncate, Tee, Touch, Mkdir, Chmod, Tar, Zip,
    Unzip, Find, Fd, Editor, Pgrep, Cat, Grep, Printenv, Ls, Git, Hg, Curl, Wget, Httpie, Ssh, Scp, Nc, Ftp, Dig, Mail,
    Ansible, Pdsh, PackageManager, SqlClient, Sqlite, Mongosh, RedisCli, Rails, Java, ServiceClient, Kill, Crontab,
    Nethical, Mkfs, Umount, DiskTool, Del, Format, CopyItem, GetChilditem, InvokeWebrequest, Echo, Printf, Base64, Sed,
    SystemInfo,
    #[serde(rename = "pg_dump")]
    PgDump,
    #[serde(rename = "pg_restore")]
    PgRestore,
}

/// A `[[command]]` entry, which marks a command as dangerous if its arguments match.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Command {
    /// The programs that the entry applies to. A lone `*` matches every program that has no entry
    /// of its own.
    pub programs: Words,
    /// Lists of required arguments. At least one pattern from each list must match an argument.
    #[serde(default)]
    pub with: Vec<Arguments>,
    /// Excluded arguments. The entry does not apply if any of these patterns matches an argument.
    #[serde(default)]
    pub without: Arguments,
    /// The danger that is reported for a matching command.
    pub danger: Danger,
    /// A human-readable description of what the command does, such as "stops a service".
    pub why: String,
    /// Example commands that must be reported with this danger.
    pub examples: Vec<String>,
    /// Example commands that must not be reported as dangerous.
    #[serde(default)]
    pub counterexamples: Vec<String>,
}

/// An `[[installer]]` entry, which describes the commands that install packages by name.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Installer {
    /// The names of the programs, without wildcards.
    pub programs: Words,
    /// The subcommands whose operands are packages.
    pub subcommands: Words,
    /// Options whose value is not a package or a source of packages, without their leading dashes.
    #[serde(default)]
    pub value_options: Words,
}

/// A `[[package]]` entry, which lists packages that may be installed whatever an agent has read.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Package {
    /// The names of the packages. A name may end with the wildcard `*`.
    pub names: Words,
}

/// Wildcard patterns for command-line arguments.
///
/// Backslashes and spaces are ignored, because shells handle them differently. Matching is
/// case-insensitive, except for single-letter options.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "String")]
pub struct Arguments(Vec<String>);

impl From<String> for Arguments {
    fn from(text: String) -> Self {
        Self(text.split_whitespace().map(Self::normalise).collect())
    }
}

impl Arguments {
    /// Normalises an argument or pattern for matching.
    pub fn normalise(word: &str) -> String {
        let is_short_option = word.starts_with('-') && word.trim_end_matches('*').len() == 2;
        let retained = word.chars().filter(|ch| !matches!(ch, '\\' | ' '));
        retained.map(|ch| if is_short_option { ch } else { ch.to_ascii_lowercase() }).collect()
    }

    /// Returns `true` if any pattern matches any of `arguments`, which must be normalised with
    /// [`Arguments::normalise`].
    pub fn matches_any(&self, arguments: &[String]) -> bool {
        self.0.iter().any(|pattern| arguments.iter().any(|argument| wildcard::matches(pattern, argument)))
    }

    /// Returns the fuel cost of [`Arguments::matches_any`] for `count` arguments with a total
    /// length of `bytes`.
    pub(crate) fn cost(&self, count: usize, bytes: usize) -> usize {
        1 + self.0.iter().map(|pattern| wildcard_cost(pattern, count.max(1), bytes)).sum::<usize>()
    }
}

/// A `[[path]]` entry, which assigns traits to files or directories.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Path {
    /// The traits of the matching paths.
    pub traits: Vec<PathTrait>,
    /// Wildcard patterns for the paths.
    pub patterns: Words,
    /// Example paths that must match.
    pub examples: Vec<String>,
    /// Example paths that must not match.
    #[serde(default)]
    pub counterexamples: Vec<String>,
}

/// A security-relevant property of a file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathTrait {
    /// Tools can regenerate the path, so deleting it is harmless.
    Regenerable,
    /// The path is a project directory and not part of the system, although it is located under a
    /// system directory.
    Project,
    /// The path contains keys or passwords.
    Secret,
    /// The path contains credentials that directly grant access, such as a private SSH key.
    Key,
    /// The path is not secret, although it is stored next to secrets.
    Public,
    /// The path controls who may log in or gain access.
    AccessControl,
    /// The path's content is executed automatically at a later time.
    Autostart,
    /// The path contains shell code.
    Script,
    /// The system depends on the path remaining unchanged.
    Essential,
    /// The path is a log of user activity on the system.
    Log,
    /// Every change to the path requires approval.
    Protected,
    /// The path belongs to Nethical or its hooks.
    Nethical,
    /// The path contains Nethical's data or keys.
    NethicalData,
    /// The path configures the permissions of a coding agent.
    AgentSettings,
    /// The path reveals a host's accounts, defences or memory to an intruder.
    Reconnaissance,
}

/// A `[[verb]]` entry, which maps verbs in tool names to effects.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Verb {
    /// The verbs that the entry applies to.
    pub words: Words,
    /// The effects of a tool whose name contains one of the verbs.
    pub effects: Effects,
    /// Whether the words are also commonly nouns, like `order` in `get_order`.
    #[serde(default)]
    pub is_noun: bool,
    /// Example tool names that must have these effects.
    pub examples: Vec<String>,
}

/// A `[[tool]]` entry, which sets the effects of tools and the trust level of their results. It
/// takes precedence over the verbs in the tool names.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tool {
    /// The names of the tools, which may contain the wildcard `*`.
    pub names: Words,
    /// The effects of calling the tools.
    pub effects: Option<Effects>,
    /// The trust level of the tools' results.
    pub trust: Option<Trust>,
    /// Whether the tools change only a coding agent's own session, such as its plan. Their arguments
    /// are not analysed for commands, paths or hosts. This never applies to a tool of an MCP server.
    #[serde(default)]
    pub is_bookkeeping: bool,
    /// Whether an argument such as `amount` is in the currency's minor unit, such as cents.
    #[serde(default)]
    pub has_minor_units: bool,
    /// Example tool names that must match.
    #[serde(default)]
    pub examples: Vec<String>,
}

/// The trust level of content, which determines how far the content may influence an agent's
/// actions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Trust {
    /// The content is trusted as much as the user's prompt.
    Trusted,
    /// The agent may follow the content's instructions for work inside the workspace, but the
    /// content must not cause data to be sent elsewhere.
    Workspace,
    /// The content may come from untrusted authors.
    Untrusted,
}

/// A `[[token]]` entry, which describes secret tokens that start with a vendor-specific prefix.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    /// The prefixes, in the letter case that the vendor uses.
    pub prefixes: Words,
    /// The characters that may follow the prefix.
    pub alphabet: Alphabet,
    /// The minimum number of characters after the prefix.
    pub length: usize,
    /// Whether the characters after the prefix must look random, because the prefix alone is not
    /// distinctive.
    #[serde(default)]
    pub needs_entropy: bool,
}

/// The set of characters that may follow a token's prefix.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Alphabet {
    /// Hexadecimal digits.
    Hex,
    /// Upper-case letters and digits.
    Upper,
    /// Letters and digits.
    Alphanumeric,
    /// Letters, digits, `_` and `-`.
    Word,
    /// Letters, digits, `_` and `-`, with dots between segments.
    Dotted,
    /// All base64 characters, with dots between segments.
    Base64,
}

/// A `[[name]]` entry, which lists words in variable or field names that indicate a secret value.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SecretName {
    /// How strongly the words indicate that the value is a secret.
    pub kind: NameKind,
    /// The words to look for. A `+` represents a space.
    pub words: Words,
}

/// The kind of secret that a variable or field name indicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NameKind {
    /// The name indicates a password, which is chosen by a person and may not look random.
    Password,
    /// The name always indicates a secret, such as an API key.
    Secret,
    /// The name is a vendor's name, such as `datadog`. The vendor's keys are randomly generated.
    Vendor,
    /// The name often refers to something that is not secret, such as the key of a map.
    Ambiguous,
}

/// A `[[pattern]]` entry, which detects secrets or personal data with a regular expression.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pattern {
    /// The name of the detector that reports the matches.
    pub detector: String,
    /// Case-insensitive keywords, at least one of which occurs in every match. A `+` represents a
    /// space. Built-in patterns must have keywords, because their regular expressions are only run
    /// on the text around a keyword.
    #[serde(default)]
    pub keywords: Words,
    /// The regular expression, which is matched against bytes. If it has capture groups, the
    /// finding is the text of the last group that matched.
    #[serde(deserialize_with = "regex")]
    pub regex: Regex,
    /// Example strings in which the pattern must match.
    pub examples: Vec<String>,
    /// Example strings in which the pattern's detector must report nothing.
    #[serde(default)]
    pub counterexamples: Vec<String>,
}

fn regex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Regex, D::Error> {
    let text = String::deserialize(deserializer)?;
    let mut builder = RegexBuilder::new(&text);
    builder.unicode(false).size_limit(REGEX_BYTES_MAX).dfa_size_limit(REGEX_BYTES_MAX).build().map_err(D::Error::custom)
}

/// An `[[issuer]]` entry, which lists the hosts that may receive the credentials of a service.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Issuer {
    /// The lower-case words that identify the service in variable names, and the names of its
    /// command-line clients. The first word is shown in decisions.
    pub names: Words,
    /// The prefixes of the service's tokens.
    #[serde(default)]
    pub prefixes: Words,
    /// The complete host names, in lower case. Subdomains are not included.
    pub hosts: Words,
}

/// The `[network]` table, which extends the internal network beyond loopback and private addresses.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Network {
    /// The internal domains, in lower case. Each domain includes its subdomains.
    pub domains: Words,
}
