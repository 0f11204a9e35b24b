//! Detection of keys, tokens and passwords.
//!
//! Four kinds are found: tokens by their issuer's prefix or by their form ([`issuers`]), values by
//! the name beside them ([`names`]), credentials in URLs and headers ([`syntax`]), and private keys.
//! Placeholders and everyday ids are none ([`value`]). Severity 950 is a private key, 900 an
//! issuer's token, 850 a password in a URL, 700 a guess by name or form.

use super::anchors::{Anchor, shared};
use crate::knowledge::entries::Entries;

mod issuers;
mod names;
mod syntax;
pub(super) mod value;

/// Anchors of the forms that need code.
pub(super) fn anchors() -> impl Iterator<Item = Anchor> {
    issuers::infix_anchors().chain(syntax::anchors())
}

/// Anchors of the tokens and names in a knowledge file.
pub(super) fn anchors_in(entries: &Entries) -> impl Iterator<Item = Anchor> {
    let tokens = entries.token.iter().flat_map(|token| shared(&token.prefixes, token.clone()));
    tokens.chain(entries.name.iter().flat_map(|name| shared(&name.words, name.kind)))
}
