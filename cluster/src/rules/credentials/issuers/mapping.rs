//! Turns the claims of a checked token into a caller, as its issuer's grants say.

use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{Grant, IssuerSpec, claim_of};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::NAME_BYTES_MAX;
use nethical_protocol::wildcard;

use crate::rules::check_name;

/// Claims of a token.
pub type Claims = Map<String, Value>;

/// Returns the caller that a token stands for, still without the token's own data.
///
/// # Errors
/// Returns the reason if nothing is granted.
pub fn caller_of(issuer: &IssuerSpec, claims: &Claims) -> Result<Caller, String> {
    let subject = one(claims, "sub")?;
    let fitting = issuer.grants.iter().find(|grant| grant.claims.iter().all(|(name, value)| has(claims, name, value)));
    let none = || format!("issuer {} grants nothing to {subject:?}: no grant fits the token's claims", issuer.name);
    let Grant { claims: conditions, role, tenant, agents, groups } = fitting.ok_or_else(none)?;
    let Some(role) = *role else { return Err(format!("issuer {} refuses {subject:?}", issuer.name)) };
    conditions.keys().try_for_each(|name| check_verified(claims, name))?;
    let tenant = match claim_of(tenant) {
        Some(claim) => Some(one(claims, claim)?),
        None => Some(tenant.clone()).filter(|tenant| !tenant.is_empty()),
    };
    let agents = agents.iter().map(|agent| match claim_of(agent) {
        // A star would stand for all agents.
        Some(claim) => one(claims, claim).and_then(|name| match name.contains('*') {
            true => Err(format!("claim {claim} has a `*` in it, and names no single agent")),
            false => Ok(name),
        }),
        None => Ok(agent.clone()),
    });
    let agents = agents.collect::<Result<Vec<_>, _>>()?;
    let credential = id_of(issuer, &subject);
    let name = name_of(issuer, claims)?;
    let values = |group: &String| claim_of(group).map_or_else(|| vec![group.clone()], |claim| texts_of(claims, claim));
    let groups = groups.iter().flat_map(values).collect();
    Ok(Caller { credential, name, role, tenant, agents, groups, token: None, minted_at: ControlRevision(0) })
}

/// Returns the id under which changes are recorded. The record is kept for ever and replicated in
/// the clear, so it has no name.
fn id_of(issuer: &IssuerSpec, subject: &str) -> String {
    format!("{}:{}", issuer.name, hex::encode(&Sha256::digest(subject)[..8]))
}

/// Returns the name under which a person's word counts. Names of two issuers never meet.
fn name_of(issuer: &IssuerSpec, claims: &Claims) -> Result<String, String> {
    let claim = if issuer.name_claim.is_empty() { "sub" } else { &issuer.name_claim };
    let name = format!("{}:{}", issuer.name, one(claims, claim)?);
    if name.len() <= NAME_BYTES_MAX { Ok(name) } else { Err(format!("claim {claim} is too long")) }
}

/// Refuses a claim that its issuer calls unverified, as by `email_verified`: the bearer typed it.
fn check_verified(claims: &Claims, name: &str) -> Result<(), String> {
    match has(claims, &format!("{name}_verified"), "false") {
        true => Err(format!("the issuer has not verified the claim {name}")),
        false => Ok(()),
    }
}

/// Returns the only text of a claim.
fn one(claims: &Claims, name: &str) -> Result<String, String> {
    check_verified(claims, name)?;
    let texts = texts_of(claims, name);
    let [text] = texts.as_slice() else {
        return Err(format!("the token must have one text in the claim {name}, and has {}", texts.len()));
    };
    check_name(&format!("claim {name}"), text).map_err(|problem| problem.detail)?;
    Ok(text.clone())
}

fn has(claims: &Claims, name: &str, value: &str) -> bool {
    texts_of(claims, name).iter().any(|text| wildcard::matches(value, text))
}

/// Returns the texts of a claim: one, those of a list, or the words of a scope.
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
