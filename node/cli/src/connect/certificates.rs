//! Reads certificates from PEM files, and says whom commands trust.

use anyhow::{anyhow, ensure};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use crate::files::read_text;

/// Returns the certificates of a PEM text, in order. Fails if there are none.
pub fn load_certificates(pem: &str) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| anyhow!("reading certificates: {error}"))?;
    ensure!(!certificates.is_empty(), "there is no certificate in the PEM text");
    Ok(certificates)
}

/// Environment variable for the file with the cluster's certificate authority.
const CA_VARIABLE: &str = "NETHICAL_CA";
/// The authority of a `nethical dev` cluster, from the directory in which it was started.
const CA_DEFAULT: &str = "nethical-data/ca/ca.pem";

/// Returns the authorities that this machine trusts.
pub fn of_machine() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// Returns the authorities that may sign the certificate of an `https://` listener: those of the
/// file in `$NETHICAL_CA`, else this machine's and those of a development cluster.
pub fn trusted() -> anyhow::Result<Vec<CertificateDer<'static>>> {
    if let Some(path) = std::env::var_os(CA_VARIABLE) {
        return in_file(path.as_ref());
    }
    let mut trusted = of_machine();
    if let Ok(text) = std::fs::read_to_string(CA_DEFAULT) {
        trusted.extend(load_certificates(&text)?);
    }
    Ok(trusted)
}

/// Reads the authorities in a PEM file.
pub(super) fn in_file(path: &std::path::Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    load_certificates(&read_text(path)?)
}
