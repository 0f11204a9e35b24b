//! Issuers of tokens, and the rights that their tokens give. An administrator declares them; a
//! token only says who its bearer is.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::control::caller::Role;

/// An issuer of OpenID Connect tokens, such as a company's identity provider or a cloud's workload
/// identities.
#[skip_serializing_none]
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
pub struct IssuerSpec {
    /// Short name. Ids of its callers begin with it.
    #[serde(default)]
    pub name: String,
    /// Its address, as its tokens have it in `iss`.
    pub url: String,
    /// Audiences of which a token must have one in `aud`.
    #[schema(min_items = 1, max_items = 16)]
    pub audience: Vec<String>,
    /// Grants in order. The first one that fits a token counts; without one, the token is refused.
    #[serde(default)]
    #[schema(max_items = 256)]
    pub grants: Vec<Grant>,
    /// Claim that names callers in records. Empty for `sub`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name_claim: String,
    /// Client under which people log in with `nethical auth login`. Its own tokens count whatever
    /// the audiences are. Empty if nobody can log in.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub client_id: String,
    /// Other clients whose tokens count, as `azp` names them. `*` stands for any text. A token with
    /// an `azp` that is neither one of these, nor `client_id`, nor an audience, is refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub authorized_parties: Vec<String>,
    /// Longest lifetime of a token that counts, in seconds. Absent for a day.
    pub lifetime_s_max: Option<u64>,
    /// Address of its keys. Empty to learn it from the issuer.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub jwks_url: String,
    /// Its keys as a JSON Web Key Set, for nodes that cannot reach it. Absent to fetch them.
    #[serde(default, skip_serializing_if = "String::is_empty", with = "object")]
    #[schema(value_type = Object)]
    pub jwks: String,
}

/// Rights of the tokens that have certain claims.
#[skip_serializing_none]
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
pub struct Grant {
    /// Values that the token's claims must have, all of them. `*` stands for any text. A name that
    /// begins with `/` is a JSON pointer to an inner claim.
    #[serde(rename = "if")]
    pub claims: BTreeMap<String, String>,
    /// Role of the caller. Absent to refuse it.
    pub role: Option<Role>,
    /// Tenant of the caller: its name, or `{claim}` for the value of a claim. Empty for all
    /// tenants.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// Agents for which the caller may ask: patterns as in a credential, or `{claim}`. Empty for
    /// all of its tenant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 64)]
    pub agents: Vec<String>,
    /// Groups of approvers to which the caller belongs: names, or `{claim}` for all values of a claim.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 16)]
    pub groups: Vec<String>,
}

/// Returns the claim that a text in braces stands for.
pub fn claim_of(text: &str) -> Option<&str> {
    text.strip_prefix('{')?.strip_suffix('}')
}

/// Keeps a JSON object as text, since stored specifications hold no JSON values.
mod object {
    use super::*;

    pub(super) fn serialize<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
        let value: Value = serde_json::from_str(text).unwrap_or_else(|_| Value::String(text.to_owned()));
        value.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
        Ok(match Value::deserialize(deserializer)? {
            Value::String(text) => text,
            value => value.to_string(),
        })
    }
}
