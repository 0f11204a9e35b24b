//! Cascading revocation: credentials form a tree by who created whom, and a revocation takes the
//! whole subtree, as HashiCorp Vault does with child tokens.
//!
//! - A rotated key is a child of whoever rotated it, because that caller has seen its secret.
//! - A key also stands for the keys that it replaced. Revoking it revokes them and their subtrees.
//! - `keep_children` spares the subtree, like Vault's `revoke-orphan`. Only a caller outside of the
//!   subtree may ask for it. Whatever is made with a stolen key therefore stays below that key.

use std::collections::{BTreeMap, BTreeSet};

use nethical_protocol::control::Credential;
use nethical_protocol::control::caller::forbidden;
use nethical_protocol::error::Problem;

use super::Credentials;
use crate::rules::{ChangeV1, ControlCommandV1, ControlState, EventV1, invalid};

/// Returns the text with which the ids of an issuer's callers begin.
pub fn issuer_prefix(name: &str) -> String {
    format!("{name}:")
}

/// Returns the revocations that follow from a change. Empty for other changes than the revocation
/// of a credential and the removal of an issuer.
///
/// # Errors
/// `forbidden` if the caller would keep the subtree that it belongs to. `invalid-change` if it
/// would lose its own key by revoking the one that it has rotated.
pub(in crate::rules) fn events(state: &ControlState, entry: &ChangeV1) -> Result<Vec<EventV1>, Problem> {
    let (cause, keep_children) = match &entry.change {
        ControlCommandV1::RevokeCredential { id, keep_children } => (id.clone(), *keep_children),
        ControlCommandV1::RemoveIssuer { name, keep_children } => (issuer_prefix(name), *keep_children),
        _ => return Ok(Vec::new()),
    };
    let credentials = Credentials::of(state);
    let by = entry.by.as_str();
    let is_bearer =
        |id: &str| matches!(entry.change, ControlCommandV1::RemoveIssuer { .. }) && id.starts_with(cause.as_str());
    let mut roots = generations(&credentials, &cause);
    roots.extend(credentials.all().map(|held| held.lineage.parent.as_str()).filter(|parent| is_bearer(parent)));
    let subtree = with_descendants(&credentials, &roots);
    if keep_children && (subtree.contains(by) || is_bearer(by)) {
        let detail = "a credential cannot keep itself or its relatives: use an unrelated one, or the admin token";
        return Err(forbidden(detail));
    }
    let is_successor = credentials.get(by).is_some_and(|own| own.lineage.replaces.as_ref() == Some(&cause));
    if is_successor && subtree.contains(by) {
        return Err(invalid(format!("this would revoke your own key too; {cause} ends by itself after its overlap")));
    }
    let taken = if keep_children { roots } else { subtree };
    let taken = taken.into_iter().filter(|id| *id != cause.as_str() && credentials.get(id).is_some());
    Ok(taken.map(|id| EventV1::CredentialRevoked { id: id.to_owned(), cause: Some(cause.clone()) }).collect())
}

/// Returns the ids of a key and of the keys that it replaced. A key that was rotated twice stays
/// with its other successor.
fn generations<'a>(credentials: &'a Credentials, id: &str) -> BTreeSet<&'a str> {
    let mut successors: BTreeMap<&str, usize> = BTreeMap::new();
    for old in credentials.all().filter_map(|held| held.lineage.replaces.as_deref()) {
        *successors.entry(old).or_default() += 1;
    }
    let mut ids = BTreeSet::new();
    let mut next: Option<&'a Credential> = credentials.get(id);
    while let Some(held) = next {
        let is_new = ids.insert(held.id.as_str());
        let old = held.lineage.replaces.as_deref().filter(|old| is_new && successors.get(*old) == Some(&1));
        next = old.and_then(|old| credentials.get(old));
    }
    ids
}

/// Returns some ids together with those of all their descendants.
fn with_descendants<'a>(credentials: &'a Credentials, roots: &BTreeSet<&'a str>) -> BTreeSet<&'a str> {
    let mut children: BTreeMap<&'a str, Vec<&'a str>> = BTreeMap::new();
    for held in credentials.all() {
        children.entry(held.lineage.parent.as_str()).or_default().push(held.id.as_str());
    }
    let mut ids = BTreeSet::new();
    let mut pending: Vec<&'a str> = roots.iter().copied().collect();
    while let Some(id) = pending.pop() {
        ids.insert(id);
        pending.extend(children.remove(id).unwrap_or_default());
    }
    ids
}
