//! Reads and checks JSON Web Tokens with `jsonwebtoken`, which only this file uses.
//!
//! The library takes its cryptography from ring, like everything else here. Both providers that it
//! brings along are closed to this project (deny.toml says why). Only signatures by public keys are
//! known, so a token that is signed with a shared secret, or not at all, never counts.

use std::sync::Once;

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::signature::{Error as Mismatch, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, Validation, dangerous};
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

use nethical_protocol::control::IssuerSpec;

use crate::rules::credentials::issuers::mapping::Claims;

/// Reason for a key set that can be read and admits nobody.
pub(super) const NO_KEY: &str = "the key set has no key for RS256, ES256 or EdDSA";
/// Maximum number of keys taken from a set.
const KEYS_MAX: usize = 64;

/// Types of tokens that prove who their bearer is. Others, such as notices of a logout, are signed
/// by the same keys.
const TYPES: [&str; 3] = ["jwt", "at+jwt", "application/at+jwt"];

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(RingVerifier { algorithm: *algorithm, key: key.clone() })),
    key_utils: KeyUtils::new_unimplemented(),
};

/// Makes ring the library's provider, once in a process.
fn provide() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let _is_first = PROVIDER.install_default();
    });
}

struct RingVerifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), Mismatch> {
        let of = |algorithm, key: &[u8]| UnparsedPublicKey::new(algorithm, key).verify(message, signature);
        let checked = match (self.algorithm, self.key.kind()) {
            (Algorithm::RS256, DecodingKeyKind::RsaModulusExponent { n, e }) => {
                let key = RsaPublicKeyComponents { n: without_zeros(n), e: without_zeros(e) };
                key.verify(&signature::RSA_PKCS1_2048_8192_SHA256, message, signature)
            }
            (Algorithm::ES256, DecodingKeyKind::SecretOrDer(key)) => of(&signature::ECDSA_P256_SHA256_FIXED, key),
            (Algorithm::EdDSA, DecodingKeyKind::SecretOrDer(key)) => of(&signature::ED25519, key),
            _ => return Err(Mismatch::new()),
        };
        checked.map_err(|_| Mismatch::new())
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

/// Some issuers write numbers with zeros in front, which ring refuses.
fn without_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}

/// A public key of an issuer.
#[derive(Debug, Clone)]
pub struct Key {
    id: Option<String>,
    algorithm: Algorithm,
    key: DecodingKey,
}

/// Parses a JSON Web Key Set. Leaves out keys for other purposes and of other algorithms.
///
/// # Errors
/// Returns the reason if no key is left.
pub fn keys_of(text: &[u8]) -> Result<Vec<Key>, String> {
    let set: Value = serde_json::from_slice(text).map_err(|error| format!("the key set is not JSON: {error}"))?;
    let listed = set["keys"].as_array().ok_or("the key set has no list `keys`")?;
    let keys: Vec<Key> = listed.iter().filter_map(key_of).take(KEYS_MAX).collect();
    if keys.is_empty() { Err(NO_KEY.to_owned()) } else { Ok(keys) }
}

fn key_of(value: &Value) -> Option<Key> {
    let jwk: Jwk = serde_json::from_value(value.clone()).ok()?;
    let algorithm = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => Algorithm::RS256,
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => Algorithm::ES256,
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => Algorithm::EdDSA,
        _ => return None,
    };
    let is_meant = jwk.common.key_algorithm.is_none_or(|named| named == KeyAlgorithm::from(algorithm));
    let signs = jwk.common.public_key_use.as_ref().is_none_or(|purpose| *purpose == PublicKeyUse::Signature);
    let key = DecodingKey::from_jwk(&jwk).ok().filter(|_| is_meant && signs)?;
    Some(Key { id: jwk.common.key_id, algorithm, key })
}

/// Header and issuer of a token, as it claims them. Nothing is checked yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnverifiedClaims {
    /// Address of the issuer.
    pub issuer: String,
    key: Option<String>,
    algorithm: Algorithm,
}

/// Returns the issuer that a token claims to have, however it is signed.
pub fn issuer_of(token: &str) -> Option<String> {
    let claims: Claims = dangerous::insecure_decode_claims(token).ok()?;
    Some(claims.get("iss")?.as_str()?.to_owned())
}

/// Reads who claims to have issued a token. `None` if the text is not a token.
pub fn claimed(token: &str) -> Option<UnverifiedClaims> {
    let read = dangerous::insecure_decode::<Claims>(token).ok()?;
    let issuer = read.claims.get("iss")?.as_str()?.to_owned();
    Some(UnverifiedClaims { issuer, key: read.header.kid, algorithm: read.header.alg })
}

impl UnverifiedClaims {
    /// Returns the key that must have signed the token: the named one, or the only one of its
    /// algorithm.
    ///
    /// # Errors
    /// Returns the reason if there is none. Then a newer key set may have it.
    pub fn key_among<'a>(&self, keys: &'a [Key]) -> Result<&'a Key, String> {
        let mut fitting = keys.iter().filter(|key| key.algorithm == self.algorithm);
        match &self.key {
            Some(id) => {
                let found = fitting.find(|key| key.id.as_ref() == Some(id));
                let id: String = id.chars().take(64).collect();
                found.ok_or_else(|| format!("it has no key {id:?} for {:?}", self.algorithm))
            }
            None => match (fitting.next(), fitting.next()) {
                (Some(key), None) => Ok(key),
                (None, _) => Err(format!("it has no key for {:?}", self.algorithm)),
                _ => Err("the token does not say which of its keys has signed it".to_owned()),
            },
        }
    }

    /// True if the token is signed in a way that can count.
    pub fn has_supported_signature(&self) -> bool {
        matches!(self.algorithm, Algorithm::RS256 | Algorithm::ES256 | Algorithm::EdDSA)
    }
}

/// Checks signature, issuer and audience of a token, and returns its claims. Its times are left to
/// the caller, who has the node's clock.
///
/// # Errors
/// Returns the reason.
pub fn check(token: &str, key: &Key, issuer: &IssuerSpec) -> Result<Claims, String> {
    provide();
    let mut asked = Validation::new(key.algorithm);
    asked.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    asked.set_issuer(&[&issuer.url]);
    // A token for this cluster's own client for logins is meant for it.
    let client = Some(&issuer.client_id).filter(|client| !client.is_empty());
    asked.set_audience(&issuer.audience.iter().chain(client).collect::<Vec<_>>());
    asked.validate_exp = false;
    let read =
        jsonwebtoken::decode::<Claims>(token, &key.key, &asked).map_err(|error| describe_error(&error, issuer))?;
    let kind = read.header.typ.as_deref().unwrap_or(TYPES[0]).to_ascii_lowercase();
    match TYPES.contains(&kind.as_str()) {
        true => Ok(read.claims),
        false => Err("the token is of a type that proves nobody".to_owned()),
    }
}

fn describe_error(error: &Error, issuer: &IssuerSpec) -> String {
    match error.kind() {
        ErrorKind::InvalidSignature => "the token's signature is wrong".to_owned(),
        ErrorKind::InvalidAudience => {
            format!("the token is for others: its `aud` has none of {}", issuer.audience.join(", "))
        }
        _ => format!("the token is not valid: {error}"),
    }
}
