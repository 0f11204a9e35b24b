//! Loads certificates from PEM files and from the operating system's trust store.

use std::path::Path;

use anyhow::{anyhow, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use itertools::Itertools;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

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
pub(super) const CA_VARIABLE: &str = "NETHICAL_CA";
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

/// Reads the CA certificates in a PEM file.
pub(super) fn read_certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    load_certificates(&read_text(path)?)
}
