//! Cascading revocation. Credentials form a tree in which each credential is a child of the
//! credential that created it. Revoking a credential revokes its whole subtree, as HashiCorp Vault
//! does with child tokens.
//!
//! - The new API key from a rotation is a child of the caller that rotated it, because that caller
//!   has seen the secret.
//! - Revoking an API key also revokes the keys that it replaced and the keys that replaced it (its
//!   *successors*), together with their subtrees.
//! - An admin token from the configuration of a joined node is a child of the node's join token. It does
//!   not revoke itself when it revokes an admin token, because an operator adds such a token in order to
//!   replace a lost or leaked one.
//! - Revoking a join token keeps its children, because it is routine and the nodes stay members.
//! - `keep_children` keeps the subtree and the successors, like Vault's `revoke-orphan`. Only a caller
//!   outside the subtree may use this option. Otherwise, an attacker could create credentials with a
//!   stolen key and then detach them from that key.

use std::collections::BTreeSet;

use nethical_protocol::control::Credential;
use nethical_protocol::control::caller::{Role, forbidden};
use nethical_protocol::error::Problem;

use super::{Credentials, is_ancestor_of_any_node};
use crate::rules::table::Index;
use crate::rules::{ChangeV1, ControlCommandV1, ControlState, EventV1, invalid};

/// Returns the prefix of the credential ids of all callers that authenticate with this issuer's
/// tokens.
pub fn issuer_prefix(name: &str) -> String {
    format!("{name}:")
}

/// Returns the events that revoke further credentials as a consequence of a change. The list is
/// empty unless the change revokes a credential or removes an issuer.
///
/// # Errors
/// Returns `forbidden` if the caller sets `keep_children` for a subtree that contains the caller.
/// Returns `invalid-change` if the caller revokes the predecessor of its own API key, and the
/// cascade would include the caller's key, or if the change would revoke the last admin key.
pub(in crate::rules) fn events(state: &ControlState, entry: &ChangeV1) -> Result<Vec<EventV1>, Problem> {
    let (cause, keep_children) = match &entry.change {
        ControlCommandV1::RevokeCredential { id, keep_children } => (id.clone(), *keep_children),
        ControlCommandV1::RemoveIssuer { name, keep_children } => (issuer_prefix(name), *keep_children),
        _ => return Ok(Vec::new()),
    };
    let credentials = state.credentials();
    let by = entry.by.credential.as_str();
    let is_issuer = matches!(entry.change, ControlCommandV1::RemoveIssuer { .. });
    let is_bearer = |id: &str| is_issuer && id.starts_with(cause.as_str());
    let mut roots = generations(credentials, &cause);
    if is_issuer {
        roots.extend(credentials.children.keys().map(String::as_str).filter(|parent| is_bearer(parent)));
    }
    let role = credentials.get(&cause).map(|held| held.role);
    let is_spared =
        credentials.admin_tokens.contains_key(by) && !roots.contains(by) && role.is_some_and(is_ancestor_of_any_node);
    let spared = is_spared.then_some(by);
    let subtree = reachable(&roots, &[&credentials.children], spared);
    if keep_children && (subtree.contains(by) || is_bearer(by)) {
        let detail = "you cannot use --keep-children here, because the revocation covers your own credential; use an \
            unrelated credential or the admin token";
        return Err(forbidden(detail));
    }
    let taken = if keep_children {
        roots
    } else if role == Some(Role::Join) {
        reachable(&roots, &[&credentials.successors], None)
    } else {
        reachable(&roots, &[&credentials.children, &credentials.successors], spared)
    };
    let is_successor = credentials.get(by).is_some_and(|own| own.lineage.replaces.as_ref() == Some(&cause));
    if is_successor && taken.contains(by) {
        return Err(invalid(format!(
            "this would revoke your own key too, because your key replaced {cause}; {cause} will expire anyway when \
             the rotation's overlap ends"
        )));
    }
    // A restore repeats revocations on its own behalf, and must not be refused. Nor may a stolen key become
    // irrevocable by being the ancestor of the last admin token.
    if !by.is_empty() && (role == Some(Role::Root) || taken.contains(by)) {
        check_admin_key_remains(credentials, &taken)?;
    }
    let taken = taken.into_iter().filter(|id| *id != cause.as_str() && credentials.get(id).is_some());
    Ok(taken.map(|id| EventV1::CredentialRevoked { id: id.to_owned(), cause: Some(cause.clone()) }).collect())
}

/// Fails if revoking `taken` would leave the cluster without a permanent admin key.
fn check_admin_key_remains(credentials: &Credentials, taken: &BTreeSet<&str>) -> Result<(), Problem> {
    let mut permanent = credentials.admin_keys().filter(|key| key.until_ns == 0).peekable();
    if permanent.peek().is_some() && permanent.all(|key| taken.contains(key.id.as_str())) {
        return Err(invalid("this would revoke the last admin token; replace it with `nethical key rotate` instead"));
    }
    Ok(())
}

/// Returns the ids of an API key and its predecessors, which are the keys that it replaced through
/// rotations. The chain stops before a predecessor that has several successors. For example, if A
/// was rotated once to B and once to C, the result for B does not include A.
fn generations<'a>(credentials: &'a Credentials, id: &str) -> BTreeSet<&'a str> {
    let mut ids = BTreeSet::new();
    let mut next: Option<&'a Credential> = credentials.get(id);
    while let Some(held) = next {
        let is_new = ids.insert(held.id.as_str());
        let old = held.lineage.replaces.as_deref().filter(|old| is_new && credentials.successors.len_in(old) == 1);
        next = old.and_then(|old| credentials.get(old));
    }
    ids
}

/// Returns `roots` together with all ids that the `edges` lead to from there, without passing `spared`.
fn reachable<'a>(roots: &BTreeSet<&'a str>, edges: &[&'a Index<String>], spared: Option<&str>) -> BTreeSet<&'a str> {
    let mut ids = BTreeSet::new();
    let mut pending: Vec<&'a str> = roots.iter().copied().collect();
    while let Some(id) = pending.pop() {
        if spared != Some(id) && ids.insert(id) {
            for index in edges {
                pending.extend(index.iter_in(id).map(|(next, _)| next.as_str()));
            }
        }
    }
    ids
}
