//! Maps the claims of a verified OIDC token to a caller identity. The mapping is defined by the
//! issuer's *grants*, which are rules that give access to tokens with matching claims.

use nethical_protocol::sha256::Sha256;
use serde_json::{Map, Value};

use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{Grant, IssuerSpec, claim_of};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::NAME_BYTES_MAX;
use nethical_protocol::wildcard;

use crate::rules::check_name;

/// Claims of a token.
pub type Claims = Map<String, Value>;

/// Returns the caller identity for a token's claims, using the first grant that matches. The
/// caller's `token` field is left unset.
///
/// # Errors
/// Returns a human-readable reason if the token is granted no access.
pub fn caller_of(issuer: &IssuerSpec, claims: &Claims) -> Result<Caller, String> {
    let subject = one(claims, "sub")?;
    let fitting = issuer.grants.iter().find(|grant| grant.claims.iter().all(|(name, value)| has(claims, name, value)));
    let none = || format!("issuer {} grants nothing to {subject:?}: no grant matches the token's claims", issuer.name);
    let Grant { claims: conditions, role, tenant, agents, groups } = fitting.ok_or_else(none)?;
    let Some(role) = *role else { return Err(format!("issuer {} denies access to {subject:?}", issuer.name)) };
    conditions.keys().try_for_each(|name| check_verified(claims, name))?;
    let tenant = match claim_of(tenant) {
        Some(claim) => Some(one(claims, claim)?),
        None => Some(tenant.clone()).filter(|tenant| !tenant.is_empty()),
    };
    let agents = agents.iter().map(|agent| match claim_of(agent) {
        // A `*` in the claim would be treated as a wildcard and could match all agents.
        Some(claim) => one(claims, claim).and_then(|name| match name.contains('*') {
            true => Err(format!("the token's claim {claim} contains `*`, so it does not identify a single agent")),
            false => Ok(name),
        }),
        None => Ok(agent.clone()),
    });
    let agents = agents.collect::<Result<Vec<_>, _>>()?;
    let credential = id_of(issuer, &subject);
    let name = name_of(issuer, claims)?;
    let values = |group: &String| claim_of(group).map_or_else(|| vec![group.clone()], |claim| texts_of(claims, claim));
    let groups = groups.iter().flat_map(values).collect();
    Ok(Caller {
        credential,
        name,
        role,
        tenant,
        agents,
        groups,
        token: None,
        session: None,
        minted_at: ControlRevision(0),
    })
}

/// Returns the credential id under which the caller's changes are recorded. Those records are
/// permanent and replicated in plaintext, so the id contains a hash of the token's subject instead
/// of the person's name.
fn id_of(issuer: &IssuerSpec, subject: &str) -> String {
    format!("{}:{}", issuer.name, hex::encode(&Sha256::digest(subject)[..8]))
}

/// Returns the name that identifies the person, for example as an approver. The name is prefixed
/// with the issuer's name, so names from different issuers never collide.
fn name_of(issuer: &IssuerSpec, claims: &Claims) -> Result<String, String> {
    let claim = if issuer.name_claim.is_empty() { "sub" } else { &issuer.name_claim };
    let name = format!("{}:{}", issuer.name, one(claims, claim)?);
    if name.len() <= NAME_BYTES_MAX { Ok(name) } else { Err(format!("the token's claim {claim} is too long")) }
}

/// Rejects a claim that the issuer marks as unverified, for example with `email_verified: false`.
/// The user could have entered any value for such a claim.
fn check_verified(claims: &Claims, name: &str) -> Result<(), String> {
    match has(claims, &format!("{name}_verified"), "false") {
        true => Err(format!("the issuer has not verified the claim {name}")),
        false => Ok(()),
    }
}

/// Returns the value of a claim that must have exactly one value.
fn one(claims: &Claims, name: &str) -> Result<String, String> {
    check_verified(claims, name)?;
    let texts = texts_of(claims, name);
    let [text] = texts.as_slice() else {
        return Err(format!("the token's claim {name} must have exactly one value, but has {}", texts.len()));
    };
    check_name(&format!("claim {name}"), text).map_err(|problem| problem.detail)?;
    Ok(text.clone())
}

fn has(claims: &Claims, name: &str, value: &str) -> bool {
    texts_of(claims, name).iter().any(|text| wildcard::matches(value, text))
}

/// Returns the values of a claim as strings: a single value, the elements of an array, or the
/// space-separated scopes in `scope` or `scp`.
fn texts_of(claims: &Claims, name: &str) -> Vec<String> {
    let found = match name.strip_prefix('/') {
        Some(rest) => {
            let (first, inner) = rest.split_once('/').map_or((rest, None), |(first, inner)| (first, Some(inner)));
            let outer = claims.get(&first.replace("~1", "/").replace("~0", "~"));
            inner.map_or(outer, |inner| outer.and_then(|outer| outer.pointer(&format!("/{inner}"))))
        }
        None => claims.get(name),
    };
    let plain = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        _ => None,
    };
    match found {
        Some(Value::String(text)) if ["scope", "scp"].contains(&name) => {
            text.split_ascii_whitespace().map(str::to_owned).collect()
        }
        Some(Value::Array(values)) => values.iter().filter_map(plain).collect(),
        Some(value) => plain(value).into_iter().collect(),
        None => Vec::new(),
    }
}
