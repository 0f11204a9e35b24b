//! Issuers of tokens in force, and the rules for declaring and removing them. Listeners ask their
//! node's view, as for credentials.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use url::{Host, Url};

use nethical_protocol::control::caller::Role;
use nethical_protocol::control::{Grant, IssuerSpec, Placement, claim_of};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::{CREDENTIAL_AGENTS_MAX, ISSUER_GRANTS_MAX, ISSUERS_MAX, JWKS_BYTES_MAX};

use super::check_rights;
use crate::rules::{ControlState, EventV1, RevisedEventV1, check_name, invalid, tenants};

pub mod mapping;

/// Maximum length of an issuer's short name.
const NAME_MAX: usize = 32;
/// Maximum number of audiences, of authorized parties, and of conditions in one grant.
const PARTS_MAX: usize = 16;

/// A declared issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisteredIssuer {
    /// Revision that declared it in this form.
    pub revision: ControlRevision,
    /// Specification as requested.
    pub spec: IssuerSpec,
}

/// Issuers in force, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Issuers(BTreeMap<String, Arc<RegisteredIssuer>>);

impl Issuers {
    pub(super) fn of(state: &ControlState) -> Self {
        let mut issuers = Self::default();
        state.events().iter().for_each(|event| issuers.fold(event));
        issuers
    }

    /// Applies one more event.
    pub fn fold(&mut self, event: &RevisedEventV1) {
        match &event.event {
            EventV1::Issuer(spec) => {
                let declared = RegisteredIssuer { revision: event.revision, spec: spec.clone() };
                self.0.insert(spec.name.clone(), Arc::new(declared));
            }
            EventV1::IssuerRemoved { name } => {
                self.0.remove(name);
            }
            _ => {}
        }
    }

    /// The issuer with this name.
    pub fn get(&self, name: &str) -> Option<&Arc<RegisteredIssuer>> {
        self.0.get(name)
    }

    /// The issuer whose tokens have this address in `iss`.
    pub fn of_url(&self, url: &str) -> Option<&Arc<RegisteredIssuer>> {
        self.all().find(|declared| declared.spec.url == url)
    }

    /// All issuers in order of name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<RegisteredIssuer>> {
        self.0.values()
    }
}

/// Event for a new or changed issuer. `None` if it is in force in this form.
pub(in crate::rules) fn put(state: &ControlState, spec: &IssuerSpec) -> Result<Option<EventV1>, Problem> {
    check(state, spec)?;
    let held = Issuers::of(state);
    if let Some(other) = held.of_url(&spec.url).filter(|other| other.spec.name != spec.name) {
        return Err(invalid(format!("issuer {} has the address {:?} already", other.spec.name, spec.url)));
    }
    match held.get(&spec.name) {
        Some(declared) if declared.spec == *spec => Ok(None),
        None if held.0.len() >= ISSUERS_MAX => Err(invalid(format!("a cluster has at most {ISSUERS_MAX} issuers"))),
        _ => Ok(Some(EventV1::Issuer(spec.clone()))),
    }
}

/// Event for the end of an issuer. `None` if it was removed before.
pub(in crate::rules) fn remove(state: &ControlState, name: &str) -> Result<Option<EventV1>, Problem> {
    if Issuers::of(state).get(name).is_some() {
        return Ok(Some(EventV1::IssuerRemoved { name: name.to_owned() }));
    }
    let was = |event: &EventV1| matches!(event, EventV1::IssuerRemoved { name: removed } if removed == name);
    match state.events().iter().any(|event| was(&event.event)) {
        true => Ok(None),
        false => {
            let shown: String = name.chars().take(NAME_MAX).collect();
            let detail = format!("there is no issuer {shown:?}; `nethical auth issuer list` shows them");
            Err(Problem::new(Code::NotFound, detail))
        }
    }
}

fn check(state: &ControlState, spec: &IssuerSpec) -> Result<(), Problem> {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if spec.name.is_empty() || spec.name.len() > NAME_MAX || !spec.name.chars().all(fits) {
        return Err(invalid(format!("an issuer's name has 1 to {NAME_MAX} of the characters a-z, 0-9 and -")));
    }
    check_address("url", &spec.url)?;
    if !spec.jwks_url.is_empty() {
        check_address("jwks_url", &spec.jwks_url)?;
    }
    if spec.audience.is_empty() || spec.audience.len() > PARTS_MAX {
        return Err(invalid(format!("audience: 1 to {PARTS_MAX} are needed; tokens for others must not count here")));
    }
    spec.audience.iter().try_for_each(|audience| check_name("an audience", audience))?;
    for (what, text) in [("name_claim", &spec.name_claim), ("client_id", &spec.client_id)] {
        if !text.is_empty() {
            check_name(what, text)?;
        }
    }
    if spec.authorized_parties.len() > PARTS_MAX {
        return Err(invalid(format!("authorized_parties: at most {PARTS_MAX}")));
    }
    spec.authorized_parties.iter().try_for_each(|party| check_name("an authorized party", party))?;
    if spec.lifetime_s_max == Some(0) {
        return Err(invalid("lifetime_s_max: with 0, no token would count"));
    }
    check_keys(spec)?;
    if spec.grants.len() > ISSUER_GRANTS_MAX {
        return Err(invalid(format!("an issuer has at most {ISSUER_GRANTS_MAX} grants")));
    }
    let known = tenants(state);
    let numbered = spec.grants.iter().zip(1..);
    numbered.map(|(grant, number)| (check_grant(&known, grant), number)).try_for_each(|(checked, number)| {
        checked.map_err(|problem| Problem { detail: format!("grant {number}: {}", problem.detail), ..problem })
    })
}

/// Refuses addresses that anybody on the way could answer for.
fn check_address(what: &str, url: &str) -> Result<(), Problem> {
    check_name(what, url)?;
    // Tokens are matched against the text, so it must be the plain spelling of what is fetched.
    let is_plain = url.split_once("://").is_some_and(|(_, rest)| !rest.starts_with('/'))
        && !url.contains(|letter: char| letter.is_whitespace() || "?#@\\".contains(letter));
    let parsed = Url::parse(url).ok().filter(|_| is_plain);
    match parsed.as_ref().and_then(Url::host) {
        Some(_) if url.starts_with("https://") => Ok(()),
        Some(host) if url.starts_with("http://") && is_loopback(&host) => Ok(()),
        _ => Err(invalid(format!("{what}: write https://HOST/…; http:// is for issuers on this machine alone"))),
    }
}

/// True if a host is the same machine.
fn is_loopback(host: &Host<&str>) -> bool {
    match host {
        Host::Domain(name) => *name == "localhost",
        Host::Ipv4(address) => address.is_loopback(),
        Host::Ipv6(address) => address.is_loopback(),
    }
}

/// Refuses key sets that are none, and those with secrets: everything in the control group is read
/// by all nodes and kept.
fn check_keys(spec: &IssuerSpec) -> Result<(), Problem> {
    if spec.jwks.is_empty() {
        return Ok(());
    }
    if !spec.jwks_url.is_empty() {
        return Err(invalid("jwks, jwks_url: one of both says where the keys are"));
    }
    if spec.jwks.len() > JWKS_BYTES_MAX {
        return Err(invalid(format!("jwks: at most {JWKS_BYTES_MAX} bytes")));
    }
    let set: Value = serde_json::from_str(&spec.jwks).map_err(|error| invalid(format!("jwks: {error}")))?;
    let keys = set["keys"].as_array().filter(|keys| !keys.is_empty());
    let keys = keys.ok_or_else(|| invalid("jwks: it must be an object with a list `keys`"))?;
    match keys.iter().any(|key| key.get("d").is_some() || key.get("k").is_some()) {
        true => Err(invalid("jwks: it holds a private key, which only the issuer may have; give its public keys")),
        false => Ok(()),
    }
}

fn check_grant(known: &BTreeMap<&str, Placement>, grant: &Grant) -> Result<(), Problem> {
    if grant.claims.is_empty() || grant.claims.len() > PARTS_MAX {
        return Err(invalid(format!("`if` needs 1 to {PARTS_MAX} claims; {{\"sub\": \"*\"}} is everybody")));
    }
    for (claim, value) in &grant.claims {
        check_name("a claim's name", claim)?;
        check_name("a claim's value", value)?;
    }
    let Some(role) = grant.role else {
        let is_plain = grant.tenant.is_empty() && grant.agents.is_empty();
        return if is_plain { Ok(()) } else { Err(invalid("a grant without a role refuses, and has no tenant")) };
    };
    if grant.agents.len() > CREDENTIAL_AGENTS_MAX {
        return Err(invalid(format!("a grant names at most {CREDENTIAL_AGENTS_MAX} agents or patterns")));
    }
    grant.agents.iter().try_for_each(|agent| check_name("an agent's name", agent))?;
    super::check_groups(Some(role), &grant.groups)?;
    match claim_of(&grant.tenant) {
        Some(claim) if role == Role::ClusterAdmin => {
            Err(invalid(format!("a cluster_admin is of all tenants, not of {claim}")))
        }
        Some(claim) => {
            check_name("a claim's name", claim)?;
            check_rights(None, role, "{claim}", &grant.agents)
        }
        None => check_rights(Some(known), role, &grant.tenant, &grant.agents),
    }
}

#[cfg(test)]
mod tests;
