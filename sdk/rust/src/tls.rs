//! TLS 1.3 of the client. The crypto provider is always ring.

use std::fmt::Display;
use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// Returns the configuration of a client that trusts these authorities and nobody else. `own` is
/// the certificate that it shows, with its key.
///
/// # Errors
/// Returns the reason why a certificate or key cannot be used.
pub fn config_with_roots(
    authorities: &[CertificateDer<'static>],
    own: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> Result<ClientConfig, String> {
    let mut roots = RootCertStore::empty();
    // Machines may trust old authorities that rustls does not read.
    let (read, _) = roots.add_parsable_certificates(authorities.iter().cloned());
    if read == 0 && !authorities.is_empty() {
        return Err("none of the authorities' certificates can be read".to_owned());
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(text)?
        .with_root_certificates(roots);
    match own {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(text),
        None => Ok(builder.with_no_client_auth()),
    }
}

fn text(error: impl Display) -> String {
    error.to_string()
}
