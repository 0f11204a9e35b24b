//! Loads certificates from PEM files and determines which certificate authorities (CAs) commands
//! trust.

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use itertools::Itertools;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use crate::connect::local;
use crate::connect::profile::Profile;
use crate::files::read_text;

/// Parses all certificates in a PEM string, in order. Fails if the string is malformed or contains
/// no certificate.
pub fn load_certificates(pem: &str) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| anyhow!("reading certificates: {error}"))?;
    ensure!(!certificates.is_empty(), "the PEM data contains no certificate");
    Ok(certificates)
}

/// The environment variable that contains the path of the cluster's CA certificate.
const CA_VARIABLE: &str = "NETHICAL_CA";
/// The path of a `nethical dev` cluster's CA certificate, relative to the directory in which the
/// cluster was started.
pub(super) const CA_DEFAULT: &str = "nethical-data/ca/ca.pem";

/// Returns the root certificates in the operating system's trust store.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// Returns the certificates in the file that `$NETHICAL_CA` names, like [`read_pem`], or `None` if the
/// variable is not set.
pub fn pem_from_env() -> anyhow::Result<Option<String>> {
    std::env::var_os(CA_VARIABLE).map(|path| read_pem(path.as_ref())).transpose()
}

/// Returns the certificates in a file, in PEM format. Other contents of the file, such as a private
/// key, are left out.
pub fn read_pem(path: &Path) -> anyhow::Result<String> {
    let certificates = read_certificates(path)?;
    let blocks = certificates.iter().map(|certificate| {
        // 48 bytes make one PEM line of 64 characters.
        let lines = certificate.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk)).join("\n");
        format!("-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n")
    });
    Ok(blocks.collect())
}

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

/// Reads the CA certificates in a PEM file.
pub(super) fn read_certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    load_certificates(&read_text(path)?)
}
