//! `find` and `fd`: which names they find, and what happens to them.

use super::changes::{self, deletes};
use super::lists::filled;
use super::{Flow, Invocation, UNKNOWN, Word, bytes_of, first_text, is_in, joined};
use crate::{Effects, Footprint};

/// Tests and actions of `find` that take one argument.
const VALUE_OPTIONS: &str = "-name -iname -path -ipath -wholename -iwholename -regex -iregex -lname -ilname -type \
    -xtype -size -mtime -atime -ctime -mmin -amin -cmin -newer -anewer -cnewer -newermt -perm -user -group -uid -gid \
    -links -inum -maxdepth -mindepth -fstype -samefile -regextype -context -used -printf -fprint -fprint0 -fls -D";

/// An expression of `find`, as far as deletion depends on it.
#[derive(Default)]
struct Search<'a> {
    starts: &'a [Word],
    /// Patterns of names: `*.pyc`.
    patterns: Vec<&'a str>,
    /// True if only files and directories with nothing in them are found.
    is_empty: bool,
    /// True behind `-o`, until a name narrows that branch too.
    is_open: bool,
    deletes: bool,
    /// Commands for what is found.
    commands: Vec<&'a [Word]>,
}

impl<'a> Search<'a> {
    fn of(words: &'a [Word]) -> Self {
        let is_start = |word: &&Word| !word.text.starts_with(['-', '(', '!']);
        let options = words.iter().take_while(|word| matches!(&*word.text, "-H" | "-L" | "-P")).count();
        let words = &words[options..];
        let (starts, mut rest) = words.split_at(words.iter().take_while(is_start).count());
        let mut search = Self { starts, ..Self::default() };
        let mut is_negated = false;
        while let Some((test, behind)) = rest.split_first() {
            let length = search.test(&test.text, behind, is_negated);
            is_negated = matches!(&*test.text, "!" | "-not");
            rest = &behind[length.min(behind.len())..];
        }
        if search.is_open {
            search.patterns.push("*");
        }
        search
    }

    /// Notes one test or action. Returns how many words belong to it.
    fn test(&mut self, test: &str, behind: &'a [Word], is_negated: bool) -> usize {
        let value = first_text(behind);
        match test {
            "-name" | "-iname" | "-path" | "-ipath" | "-wholename" if !is_negated => {
                self.patterns.push(value);
                self.is_open = false;
            }
            "-o" | "-or" => {
                // The branch before it had no name.
                if self.is_open || self.patterns.is_empty() && !self.is_empty {
                    self.patterns.push("*");
                }
                self.is_open = true;
                self.is_empty = false;
            }
            "-empty" if !is_negated => self.is_empty = true,
            "-delete" => {
                self.deletes = true;
                // A test behind it comes too late.
                if self.patterns.is_empty() {
                    self.patterns.push("*");
                }
            }
            "-exec" | "-execdir" | "-ok" | "-okdir" => {
                let end = behind.iter().position(|word| matches!(&*word.text, ";" | "+")).unwrap_or(behind.len());
                // `-ok` asks a person first.
                if !test.starts_with("-ok") {
                    self.commands.push(&behind[..end]);
                }
                return end + 1;
            }
            _ => {}
        }
        usize::from(is_in(test, VALUE_OPTIONS))
    }

    /// Names that it may find, as patterns: `src/**/*.pyc`. None if nothing is in them.
    fn names(&self, found: &mut Footprint) -> Vec<Word> {
        if self.is_empty {
            return Vec::new();
        }
        let patterns = if self.patterns.is_empty() { &["*"][..] } else { &self.patterns };
        let here = [Word::from(".")];
        let starts = if self.starts.is_empty() { &here[..] } else { self.starts };
        let pattern_bytes: usize = patterns.iter().map(|pattern| pattern.len()).sum();
        if !found.charge_copy(bytes_of(starts) * patterns.len() + pattern_bytes * starts.len()) {
            return vec![Word::literal(UNKNOWN)];
        }
        let name = |start: &str, pattern: &str| Word { text: format!("{start}/**/{pattern}"), is_pattern: true };
        starts.iter().flat_map(|start| patterns.iter().map(move |pattern| name(&start.text, pattern))).collect()
    }
}

pub(super) fn find(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    found.does(Effects::READS);
    let search = Search::of(call.rest());
    search.starts.iter().for_each(|start| changes::lists(start, found));
    let names = search.names(found);
    let mut flow = Flow { names_things: true, ..Flow::default() };
    if search.deletes {
        found.does(Effects::DELETES);
        names.iter().for_each(|name| deletes(name, true, found));
    }
    for command in search.commands {
        flow.mix(&call.starts(&filled(command, "{}", &names, found), &Flow::default(), found));
    }
    flow.text = Some(joined(&names, "\n"));
    flow
}

/// `fd PATTERN -x COMMAND`.
pub(super) fn fd(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    found.does(Effects::READS);
    let is_command = |word: &Word| matches!(&*word.text, "-x" | "-X" | "--exec" | "--exec-batch");
    if let Some(at) = call.words.iter().position(is_command) {
        call.runs(&filled(&call.words[at + 1..], "{}", &[Word::literal(UNKNOWN)], found), &Flow::default(), found);
    }
    Flow { names_things: true, ..Flow::default() }
}
