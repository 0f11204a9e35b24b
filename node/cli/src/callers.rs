//! Commands about callers: their keys, the issuers of their tokens, and logins of people.

pub mod console;
pub mod issuer;
pub mod key;
pub mod login;
