//! Determines which certificate authorities (CAs) commands trust for an endpoint.

use anyhow::Context;
use rustls_pki_types::CertificateDer;

use crate::connect::certificates::{CA_DEFAULT, CA_VARIABLE, load_certificates, read_certificates, system_roots};
use crate::connect::local;
use crate::connect::profile::Profile;

/// Returns the CA certificates that are trusted for `endpoints`.
///
/// For the laptop node, only its own CA is trusted. If `$NETHICAL_CA` is set, only the certificates in
/// that file are trusted. Otherwise, the CA of the profile is trusted for the profile's endpoints. In
/// all other cases, the system trust store is used, plus the CA of a development cluster in the
/// current directory.
pub fn trusted_roots(endpoints: &[String]) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    if let [endpoint] = endpoints
        && let Some((_, profile)) = local::laptop_at(endpoint)
    {
        return load_certificates(&profile.ca.unwrap_or_default()).context("reading `ca` in the profile");
    }
    if let Some(path) = std::env::var_os(CA_VARIABLE) {
        return read_certificates(path.as_ref());
    }
    if let Some(pem) = Profile::covering(endpoints).and_then(|profile| profile.ca) {
        return load_certificates(&pem);
    }
    let mut roots = system_roots();
    if let Ok(text) = std::fs::read_to_string(CA_DEFAULT) {
        roots.extend(load_certificates(&text)?);
    }
    Ok(roots)
}
