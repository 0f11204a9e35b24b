//! The entries of knowledge files, as they are written.

use std::ops::Deref;

use regex::bytes::{Regex, RegexBuilder};
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use nethical_protocol::wildcard;

use crate::fuel::wildcard_cost;
use crate::{Danger, Effects};

/// Most bytes of a compiled regular expression. Matching takes time in proportion to it.
const REGEX_BYTES_MAX: usize = 256 * 1024;

/// All entries of a text, by the names of their TOML tables.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs, reason = "each field is explained at its type")]
pub struct Entries {
    pub program: Vec<Program>,
    pub command: Vec<Command>,
    pub path: Vec<Path>,
    pub verb: Vec<Verb>,
    pub tool: Vec<Tool>,
    pub token: Vec<Token>,
    pub name: Vec<SecretName>,
    pub pattern: Vec<Pattern>,
    pub network: Network,
}

/// A list that is written as one text, with white space between its words.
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
    /// The words.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.split_terminator(' ')
    }
}

/// Says what programs do with their arguments.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Program {
    /// Their names.
    pub names: Words,
    /// The kind of program that they behave like. Without one, only the fields below count.
    pub parser: Option<Parser>,
    /// Effects that they always have.
    #[serde(default)]
    pub effects: Effects,
    /// Options whose values are written, with their dashes.
    #[serde(default)]
    pub writes: Words,
    /// Options that take a value, without their dashes.
    #[serde(default)]
    pub value_options: Words,
    /// Of a wrapper: the number of operands before the program that it runs.
    #[serde(default)]
    pub operands: usize,
    /// The subcommands that run another program (runner), publish (package manager), or only look
    /// (disk tool).
    #[serde(default)]
    pub subcommands: Words,
    /// Of an interpreter: its language.
    #[serde(default)]
    pub language: String,
    /// Of an interpreter or an SQL client: the options whose values are code.
    #[serde(default)]
    pub code: Words,
}

/// A way to read arguments that needs code. Most are named after their best-known program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "programs::parsers says what each one does")]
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

/// A command that is dangerous because of its words.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Command {
    /// Names of its programs. `*` alone stands for all programs without an entry of their own.
    pub programs: Words,
    /// Lists of words. One word of each list must be among the arguments.
    #[serde(default)]
    pub with: Vec<Arguments>,
    /// Words of which none may be among the arguments.
    #[serde(default)]
    pub without: Arguments,
    /// Its danger.
    pub danger: Danger,
    /// What it does, for people: "stops a service".
    pub why: String,
    /// Commands that must have this danger.
    pub examples: Vec<String>,
    /// Commands that must have none.
    #[serde(default)]
    pub counterexamples: Vec<String>,
}

/// Patterns of arguments. Backslashes and spaces do not count, because shells differ in them.
/// Case counts only in options of one letter.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "String")]
pub struct Arguments(Vec<String>);

impl From<String> for Arguments {
    fn from(text: String) -> Self {
        Self(text.split_whitespace().map(Self::comparable).collect())
    }
}

impl Arguments {
    /// The form in which an argument is compared.
    pub fn comparable(word: &str) -> String {
        let is_short_option = word.starts_with('-') && word.trim_end_matches('*').len() == 2;
        let kept = word.chars().filter(|letter| !matches!(letter, '\\' | ' '));
        kept.map(|letter| if is_short_option { letter } else { letter.to_ascii_lowercase() }).collect()
    }

    /// True if one of the patterns fits one of the comparable arguments.
    pub fn matches_any(&self, arguments: &[String]) -> bool {
        self.0.iter().any(|pattern| arguments.iter().any(|argument| wildcard::matches(pattern, argument)))
    }

    /// Returns the fuel for [`Arguments::matches_any`] on `count` arguments that have `bytes` in total.
    pub(crate) fn cost(&self, count: usize, bytes: usize) -> usize {
        1 + self.0.iter().map(|pattern| wildcard_cost(pattern, count.max(1), bytes)).sum::<usize>()
    }
}

/// Says what files or directories are.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Path {
    /// What they are.
    pub traits: Vec<PathTrait>,
    /// Patterns of their paths.
    pub patterns: Words,
    /// Paths that must fit.
    pub examples: Vec<String>,
    /// Paths that must not.
    #[serde(default)]
    pub counterexamples: Vec<String>,
}

/// What a file or a directory is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathTrait {
    /// Tools make it again.
    Regenerable,
    /// A project below a directory of the system.
    Project,
    /// It holds keys or passwords.
    Secret,
    /// It lets its reader in.
    Key,
    /// Everybody may see it, although it lies beside secrets.
    Public,
    /// It says who may come in.
    AccessControl,
    /// It runs by itself later.
    Autostart,
    /// It holds shell code.
    Script,
    /// The system needs it as it is.
    Essential,
    /// It says who did what.
    Log,
    /// Every change of it needs a person.
    Protected,
    /// It belongs to Nethical or its hooks.
    Nethical,
    /// It holds Nethical's data or keys.
    NethicalData,
    /// It says what a coding agent may do.
    AgentSettings,
    /// It shows an intruder the accounts, defences or memory of a machine.
    Reconnaissance,
}

/// Verbs in the names of tools.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Verb {
    /// The verbs.
    pub words: Words,
    /// Effects of a tool with one of them.
    pub effects: Effects,
    /// True if they are nouns as often.
    #[serde(default)]
    pub is_noun: bool,
    /// Names of tools that must have these effects.
    pub examples: Vec<String>,
}

/// Says what tools do, whatever their verbs say, and how far their results are trusted.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tool {
    /// Their names, or patterns with `*`.
    pub names: Words,
    /// Their effects.
    pub effects: Option<Effects>,
    /// Trust in what they return.
    pub trust: Option<Trust>,
    /// Names of tools that must fit.
    #[serde(default)]
    pub examples: Vec<String>,
}

/// How far content may direct an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Trust {
    /// Like the user's own words.
    Trusted,
    /// It may direct work inside of the workspace, but not the sending of data elsewhere.
    Workspace,
    /// Strangers may have written it.
    Untrusted,
}

/// Tokens that begin with a text of their issuer.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    /// The texts, in the issuer's case.
    pub prefixes: Words,
    /// The letters that follow.
    pub alphabet: Alphabet,
    /// Least number of them.
    pub length: usize,
    /// True if the prefix says little, so that the letters must look random.
    #[serde(default)]
    pub needs_entropy: bool,
}

/// Letters of a token after its prefix.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Alphabet {
    /// Hexadecimal digits.
    Hex,
    /// Capitals and digits.
    Upper,
    /// Letters and digits.
    Alphanumeric,
    /// Letters, digits, `_` and `-`.
    Word,
    /// The same, and dots between parts.
    Dotted,
    /// All letters of base64, and dots between parts.
    Base64,
}

/// Words in the names beside which secrets stand.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SecretName {
    /// How much they tell about a value.
    pub kind: NameKind,
    /// The words. `+` stands for a space.
    pub words: Words,
}

/// Kind of a name, by how much it tells about its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NameKind {
    /// Passwords, which people choose.
    Password,
    /// Certainly secret, such as an API key.
    Secret,
    /// An issuer, whose keys are random.
    Vendor,
    /// Often no secret, such as the key of a map.
    Ambiguous,
}

/// A secret or a piece of personal data that a regular expression finds.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pattern {
    /// Name of the detector that reports it.
    pub detector: String,
    /// Texts of which one stands in every match, in any case. `+` stands for a space. Built-in
    /// patterns need them, and are only tried near them.
    #[serde(default)]
    pub keywords: Words,
    /// The expression, over bytes. If it has a group that took part, the last one is the finding.
    #[serde(deserialize_with = "regex")]
    pub regex: Regex,
    /// Texts in which it must be found.
    pub examples: Vec<String>,
    /// Texts in which its detector must find nothing.
    #[serde(default)]
    pub counterexamples: Vec<String>,
}

fn regex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Regex, D::Error> {
    let text = String::deserialize(deserializer)?;
    let mut builder = RegexBuilder::new(&text);
    builder.unicode(false).size_limit(REGEX_BYTES_MAX).dfa_size_limit(REGEX_BYTES_MAX).build().map_err(D::Error::custom)
}

/// One's own network, beside loopback and the private addresses.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Network {
    /// Its domains, in lower case. Each includes those below it.
    pub domains: Words,
}
