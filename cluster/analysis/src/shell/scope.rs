//! Tracks the variables, functions, aliases and files that a shell script has defined so far. A
//! name that is defined in a branch may have several possible values.
//!
//! A *section* is a part of the script whose definitions are tracked separately, such as a branch
//! or a subshell.

use super::super::programs::{Flow, Word, bytes_of};

/// The kind of object that a name refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Variable,
    Function,
    Alias,
    /// A file that the script has written.
    File,
}

/// One definition of a name.
#[derive(Debug, Clone, PartialEq)]
pub struct Definition {
    pub kind: Kind,
    pub name: String,
    /// The value, which is one word or, for an array, one word per element.
    pub words: Vec<Word>,
    /// Flags that describe the value's origin and sensitivity, such as whether it came from the
    /// network or contains secrets.
    pub from: Flow,
    /// Whether the definition is unconditional. After a definition in a branch, the name may still
    /// have its previous value.
    pub is_sure: bool,
}

impl Definition {
    /// Returns the memory needed for a copy of the definition, in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.name.len() + bytes_of(&self.words)
    }
}

/// The definitions of a script, in the order in which they were made.
#[derive(Default)]
pub struct Scope {
    definitions: Vec<Definition>,
    /// Index of the first definition in the current section (see [`Scope::open`]).
    start: usize,
}

impl Scope {
    /// Returns the number of definitions. In the worst case, a lookup scans all of them.
    pub fn len(&self) -> usize {
        self.definitions.len()
    }

    /// Looks up a name and returns one of its possible values, together with the number of possible
    /// values.
    ///
    /// `back` selects the value: 0 is the newest, 1 is the one before it, and so on. If `back` is
    /// too large, the oldest value is returned.
    pub fn get(&self, kind: Kind, name: &str, back: usize) -> Option<(&Definition, usize)> {
        let mut found = None;
        let mut count = 0;
        for definition in self.definitions.iter().rev().filter(|old| old.kind == kind && old.name == name) {
            found = if count <= back { Some(definition) } else { found };
            count += 1;
            if definition.is_sure {
                break;
            }
        }
        found.map(|definition| (definition, count))
    }

    /// Adds a definition.
    pub fn put(&mut self, new: Definition) {
        let mut here = self.definitions[self.start..].iter_mut().rev();
        match here.find(|old| old.kind == new.kind && old.name == new.name) {
            Some(old) if new.is_sure || old.words == new.words => *old = new,
            _ => self.definitions.push(new),
        }
    }

    /// Starts a section. A section is a part of the script that may not run, such as a branch, or
    /// that cannot affect the enclosing shell, such as a subshell. To end the section, pass the
    /// return value to [`Scope::merge_conditional`] or [`Scope::close`].
    pub fn open(&mut self) -> usize {
        std::mem::replace(&mut self.start, self.definitions.len())
    }

    /// Returns the definitions in the current section.
    pub fn part(&self) -> &[Definition] {
        &self.definitions[self.start..]
    }

    /// Replaces the definitions in the current section.
    pub fn replace_part(&mut self, definitions: Vec<Definition>) {
        self.definitions.splice(self.start.., definitions);
    }

    /// Ends a section that may not have run, and keeps its definitions as possible values.
    pub fn merge_conditional(&mut self, outer: usize) {
        self.definitions[self.start..].iter_mut().for_each(|new| new.is_sure = false);
        self.start = outer;
    }

    /// Ends a section, and removes and returns its definitions.
    pub fn close(&mut self, outer: usize) -> Vec<Definition> {
        let inner = self.definitions.split_off(self.start);
        self.start = outer;
        inner
    }
}
