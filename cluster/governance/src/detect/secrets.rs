//! Detection of keys, tokens and passwords.
//!
//! Four kinds are found: tokens by the prefix that their issuer gives them ([`issuers`]), values by
//! the name beside them ([`names`]), passwords in URLs and headers ([`syntax`]), and private keys.
//! Placeholders and everyday ids are none ([`value`]). Severity 950 is a private key, 900 an
//! issuer's token, 850 a password in a URL, 700 a guess by name.

use super::anchors::Anchor;

mod issuers;
mod names;
mod syntax;
mod value;

/// Anchors of the detector, with their checks.
pub(super) fn anchors() -> impl Iterator<Item = Anchor> {
    issuers::anchors().chain(names::anchors()).chain(syntax::anchors())
}
