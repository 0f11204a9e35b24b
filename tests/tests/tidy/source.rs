//! Parses a Rust file with `syn`, and extracts the names that it defines and the paths that it
//! refers to.

use std::collections::BTreeSet;

use proc_macro2::{Ident, TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, ImplItemFn, Item, ItemMod, ItemUse, UseTree};

/// A parsed Rust source file.
pub struct Source {
    /// Path relative to the repository root.
    pub path: String,
    /// The file's text.
    pub text: String,
    /// The definitions and references that the checks need.
    pub outline: Outline,
}

impl Source {
    /// Parses a file. Panics if it is not valid Rust.
    pub fn new(path: impl Into<String>, text: impl Into<String>) -> Self {
        let path: String = path.into();
        let text: String = text.into();
        let file = syn::parse_file(&text).unwrap_or_else(|error| panic!("{path}: {error}"));
        let mut visitor = Visitor::default();
        visitor.visit_file(&file);
        Self { path, text, outline: visitor.outline }
    }
}

/// The definitions and references in a file.
#[derive(Default)]
pub struct Outline {
    /// All paths outside of tests, including those inside macro calls.
    pub references: Vec<Reference>,
    /// Names of the types, traits, functions and constants outside of tests.
    pub definitions: BTreeSet<String>,
    /// Names of the modules that are declared as `#[cfg(test)] mod name;`.
    pub test_modules: Vec<String>,
}

/// A Rust path that appears in a file. The path is stored relative to the file's module, even if it
/// appears inside an inline module.
pub struct Reference {
    pub line: usize,
    pub segments: Vec<String>,
    /// The name under which a `use` declaration imports the path, or `*` for a glob import. `None`
    /// if the path is not part of a `use` declaration.
    pub imported_as: Option<String>,
}

#[derive(Default)]
struct Visitor {
    outline: Outline,
    is_in_test: bool,
    /// Number of inline modules that enclose the current position.
    depth: usize,
}

impl Visitor {
    fn reference(&mut self, path: &[&Ident], imported_as: Option<String>) {
        let Some(last) = path.last().filter(|_| !self.is_in_test) else { return };
        let mut segments: Vec<String> = path.iter().map(|ident| ident.to_string()).collect();
        let inner = segments.iter().take_while(|segment| *segment == "super").count().min(self.depth);
        if inner > 0 {
            segments.drain(..inner - 1);
            segments[0] = "self".to_owned();
        }
        self.outline.references.push(Reference { line: last.span().start().line, segments, imported_as });
    }

    fn import(&mut self, prefix: &[&Ident], tree: &UseTree) {
        let (ident, alias) = match tree {
            UseTree::Path(path) => return self.import(&[prefix, &[&path.ident][..]].concat(), &path.tree),
            UseTree::Group(group) => return group.items.iter().for_each(|tree| self.import(prefix, tree)),
            UseTree::Glob(_) => return self.reference(prefix, Some("*".to_owned())),
            UseTree::Name(name) => (&name.ident, None),
            UseTree::Rename(rename) => (&rename.ident, Some(&rename.rename)),
        };
        let mut path = prefix.to_vec();
        if ident != "self" {
            path.push(ident);
        }
        self.reference(&path, alias.or(path.last().copied()).map(|name| name.to_string()));
    }

    /// Finds paths in the arguments of a macro call, which `syn` leaves as unparsed tokens.
    fn tokens(&mut self, stream: TokenStream) {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        let is_punct = |at: usize, c: char| matches!(tokens.get(at), Some(TokenTree::Punct(p)) if p.as_char() == c);
        let mut path: Vec<&Ident> = Vec::new();
        for (at, token) in tokens.iter().enumerate() {
            match token {
                TokenTree::Group(group) => self.tokens(group.stream()),
                TokenTree::Ident(ident) if is_punct(at + 1, ':') && is_punct(at + 2, ':') => path.push(ident),
                TokenTree::Ident(ident) if !path.is_empty() || is_punct(at + 1, '!') => {
                    path.push(ident);
                    self.reference(&std::mem::take(&mut path), None);
                }
                TokenTree::Punct(punct) if punct.as_char() == ':' => {}
                _ => self.reference(&std::mem::take(&mut path), None),
            }
        }
        self.reference(&path, None);
    }

    /// Runs `walk`. If `attributes` contains `#[cfg(test)]`, everything that `walk` visits counts
    /// as test code.
    fn within(&mut self, attributes: &[Attribute], walk: impl FnOnce(&mut Self)) {
        let is_cfg_test = |attribute: &Attribute| {
            attribute.path().is_ident("cfg") && attribute.parse_args::<Ident>().is_ok_and(|name| name == "test")
        };
        let outer = self.is_in_test;
        self.is_in_test |= attributes.iter().any(is_cfg_test);
        walk(self);
        self.is_in_test = outer;
    }
}

/// Returns the attributes of an item, and the name that it defines.
fn header(item: &Item) -> (&[Attribute], Option<&Ident>) {
    match item {
        Item::Const(item) => (item.attrs.as_slice(), Some(&item.ident)),
        Item::Enum(item) => (item.attrs.as_slice(), Some(&item.ident)),
        Item::Fn(item) => (item.attrs.as_slice(), Some(&item.sig.ident)),
        Item::Static(item) => (item.attrs.as_slice(), Some(&item.ident)),
        Item::Struct(item) => (item.attrs.as_slice(), Some(&item.ident)),
        Item::Trait(item) => (item.attrs.as_slice(), Some(&item.ident)),
        Item::Type(item) => (item.attrs.as_slice(), Some(&item.ident)),
        Item::Impl(item) => (item.attrs.as_slice(), None),
        Item::Macro(item) => (item.attrs.as_slice(), None),
        Item::Mod(item) => (item.attrs.as_slice(), None),
        Item::Use(item) => (item.attrs.as_slice(), None),
        _ => (Default::default(), None),
    }
}

impl<'ast> Visit<'ast> for Visitor {
    fn visit_item(&mut self, item: &'ast Item) {
        let (attributes, name) = header(item);
        self.within(attributes, |visitor| {
            if let Some(name) = name.filter(|_| !visitor.is_in_test) {
                visitor.outline.definitions.insert(name.to_string());
            }
            visit::visit_item(visitor, item);
        });
    }

    fn visit_item_mod(&mut self, module: &'ast ItemMod) {
        if self.is_in_test && self.depth == 0 && module.content.is_none() {
            self.outline.test_modules.push(module.ident.to_string());
        }
        self.depth += 1;
        visit::visit_item_mod(self, module);
        self.depth -= 1;
    }

    fn visit_impl_item_fn(&mut self, function: &'ast ImplItemFn) {
        self.within(&function.attrs, |visitor| visit::visit_impl_item_fn(visitor, function));
    }

    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        self.import(&[], &item.tree);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let segments: Vec<&Ident> = path.segments.iter().map(|segment| &segment.ident).collect();
        self.reference(&segments, None);
        visit::visit_path(self, path);
    }

    fn visit_token_stream(&mut self, stream: &'ast TokenStream) {
        self.tokens(stream.clone());
    }
}

#[test]
fn every_path_outside_of_tests_is_found_with_its_line_and_its_name() {
    let text = "use crate::a::{self, b::{C, D as E}};\npub use super::x::*;\nfn f(_: crate::g::H) {\n\
                m!(\"crate::no\", (crate::i::j()));\n}\nmod inner {\n use super::K;\n fn l() { super::super::m() }\n}\n\
                #[cfg(test)]\nmod tests { use crate::n; }\n#[cfg(test)]\npub(crate) mod fixtures;\n";
    let outline = Source::new("a.rs", text).outline;
    let shown = |reference: &Reference| {
        let name = reference.imported_as.as_deref().unwrap_or("-");
        format!("{} {} {name}", reference.line, reference.segments.join("::"))
    };
    let expected = [
        "1 crate::a a",
        "1 crate::a::b::C C",
        "1 crate::a::b::D E",
        "2 super::x *",
        "3 crate::g::H -",
        "4 m -",
        "4 crate::i::j -",
        "7 self::K K",
        "8 self::super::m -",
    ];
    assert_eq!(outline.references.iter().map(shown).collect::<Vec<_>>(), expected);
    assert_eq!(outline.test_modules, ["fixtures"]);
}
