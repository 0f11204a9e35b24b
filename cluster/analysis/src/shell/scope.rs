//! Keeps what a shell text has defined so far. A name may have several possible values.

use super::super::programs::{Flow, Word, bytes_of};

/// Kinds of names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Variable,
    Function,
    Alias,
    /// A file that the text has written.
    File,
}

/// One definition.
#[derive(Debug, Clone, PartialEq)]
pub struct Definition {
    pub kind: Kind,
    pub name: String,
    /// The value. An array has several words.
    pub words: Vec<Word>,
    /// Marks of the data that the value came from.
    pub from: Flow,
    /// False if the name may still have its former value: it was defined in a branch.
    pub is_sure: bool,
}

impl Definition {
    /// The memory that a copy takes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.name.len() + bytes_of(&self.words)
    }
}

/// Definitions in the order in which they were made.
#[derive(Default)]
pub struct Scope {
    definitions: Vec<Definition>,
    /// The first definition of the part that is read now.
    start: usize,
}

impl Scope {
    /// The number of definitions that looking a name up may pass.
    pub fn len(&self) -> usize {
        self.definitions.len()
    }

    /// Looks a name up. Returns its newest possible value but `back` (or the oldest), and the
    /// number of possible values.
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

    /// Begins a part of the text that may not run, or has no effect outside. Returns what ends it.
    pub fn open(&mut self) -> usize {
        std::mem::replace(&mut self.start, self.definitions.len())
    }

    /// The definitions of the current part.
    pub fn part(&self) -> &[Definition] {
        &self.definitions[self.start..]
    }

    /// Replaces the definitions of the current part.
    pub fn replace_part(&mut self, definitions: Vec<Definition>) {
        self.definitions.splice(self.start.., definitions);
    }

    /// Ends a part that may not have run: its definitions are possible ones.
    pub fn merge_conditional(&mut self, outer: usize) {
        self.definitions[self.start..].iter_mut().for_each(|new| new.is_sure = false);
        self.start = outer;
    }

    /// Ends a part and returns what it defined.
    pub fn close(&mut self, outer: usize) -> Vec<Definition> {
        let inner = self.definitions.split_off(self.start);
        self.start = outer;
        inner
    }
}
