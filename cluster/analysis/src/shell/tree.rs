//! Defines the tree of a shell text: commands as written, before anything is filled in.

use std::borrow::Cow;

/// Pipelines that run one after another.
pub type List<'a> = Vec<Step<'a>>;

/// One pipeline of a list.
#[derive(Debug)]
pub struct Step<'a> {
    pub commands: Vec<Command<'a>>,
    /// False behind `&&` and `||`.
    pub is_sure: bool,
    /// True behind `||`.
    pub is_fallback: bool,
    /// True before `&`.
    pub is_background: bool,
}

/// One command with its redirections.
#[derive(Debug, Default)]
pub struct Command<'a> {
    pub body: Body<'a>,
    pub redirects: Vec<Redirect<'a>>,
}

/// Forms of commands.
#[derive(Debug)]
pub enum Body<'a> {
    /// Assignments, then a program and its arguments.
    Simple(Vec<Template<'a>>),
    /// `{ … }`
    Group(List<'a>),
    /// `( … )`
    Subshell(List<'a>),
    /// `if`, `case`, `while`, `[[ … ]]` and `(( … ))`: words that are only looked at, then pairs of
    /// a condition and what may follow it.
    Choice(Vec<Template<'a>>, Vec<(List<'a>, List<'a>)>),
    /// `for` and `select`: the variable, its values, and what runs for each.
    Loop(&'a str, Vec<Template<'a>>, List<'a>),
    /// A function: its name, and its body as text.
    Function(&'a str, &'a str),
}

impl Default for Body<'_> {
    fn default() -> Self {
        Self::Simple(Vec::new())
    }
}

/// A redirection: `2>>log` has the descriptor `2`, the operator `>>` and the target `log`.
#[derive(Debug)]
pub struct Redirect<'a> {
    pub descriptor: &'a str,
    pub operator: &'static str,
    /// A file or a descriptor. For `<<` and `<<<` it is the text itself.
    pub target: Template<'a>,
}

/// One word as written.
#[derive(Debug, Default)]
pub struct Template<'a> {
    pub source: &'a str,
    pub parts: Vec<Part<'a>>,
}

/// Parts of a word.
#[derive(Debug)]
pub enum Part<'a> {
    /// Text without quotes: `*` is a pattern.
    Plain(&'a str),
    /// Quoted or escaped text.
    Literal(Cow<'a, str>),
    /// `"…"`
    Quoted(Vec<Part<'a>>),
    /// `{a,b}`
    Braces(Vec<Vec<Part<'a>>>),
    /// `$name` and `${name…}`
    Variable(Box<Variable<'a>>),
    /// `$( … )`
    Output(List<'a>),
    /// `` `…` ``, as text without the escapes that it needs there.
    Backquoted(Cow<'a, str>),
    /// `<( … )` and `>( … )`
    Process(List<'a>),
    /// `$(( … ))`: only the parts that run something or have a value.
    Sum(Vec<Part<'a>>),
    /// `(a b)` behind `name=`
    Array(Vec<Template<'a>>),
}

/// A variable and what is made of its value: `${name[index]operator operand}`.
#[derive(Debug, Default)]
pub struct Variable<'a> {
    pub name: &'a str,
    /// True for `${!name}`: the value is the name of another variable.
    pub is_indirect: bool,
    /// The index as written.
    pub index: &'a str,
    /// Its parts, which may run something.
    pub subscript: Vec<Part<'a>>,
    pub operator: &'static str,
    pub operand: Vec<Part<'a>>,
}

impl<'a> Template<'a> {
    /// The name in `name=value`, `name+=value` or `name[index]=value`.
    pub fn assigned(&self) -> Option<&'a str> {
        let (name, _) = self.source.split_once('=')?;
        let name = name.strip_suffix('+').unwrap_or(name).split('[').next()?;
        let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        is_name.then_some(name)
    }
}
