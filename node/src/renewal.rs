//! Reloads TLS certificates when their files change, and warns before they expire.
//!
//! Only new connections use a reloaded certificate. Existing connections stay open. If the files
//! are inconsistent, for example a new certificate with the old key, the node keeps using the
//! previous certificate until they are consistent.
#![allow(clippy::disallowed_methods, reason = "the outermost layer reads files from time to time")]

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use metrics::gauge;
use quinn::Endpoint;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::UnixTime;
use tokio::sync::watch;

use nethical_cli::connect::certificates::load_certificates;
use nethical_cli::files::read_text;
use nethical_os::quic::QuicPeerTransport;

use crate::certs::{Identity, load_key};
use crate::config::NodeConfig;
use crate::server::{listen, quic, tls};
use crate::telemetry::metrics::SECONDS_LEFT;

/// How often to check the certificate files for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The node logs a daily warning once a certificate expires within this many seconds.
const WARN_S: i64 = 14 * DAY_S;
const DAY_S: i64 = 86_400;

/// The contents of a certificate file and of its key file.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CertAndKey {
    cert: String,
    key: String,
}

impl CertAndKey {
    fn read(cert: &Path, key: &Path) -> anyhow::Result<Self> {
        Ok(Self { cert: read_text(cert)?, key: read_text(key)? })
    }
}

/// The contents of a node's certificate and key files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    authority: String,
    node: CertAndKey,
    /// The certificate and key of the HTTP listener, if it has a separate certificate.
    http: Option<CertAndKey>,
    /// Additional CAs that are trusted for client certificates.
    clients: Option<String>,
}

impl Files {
    /// Reads the certificate and key files that `config` refers to.
    ///
    /// # Errors
    /// Fails if a file cannot be read. The error includes the file's path.
    pub fn read(config: &NodeConfig) -> anyhow::Result<Self> {
        let http_paths = config.http_cert_path.as_ref().zip(config.http_key_path.as_ref());
        Ok(Self {
            authority: read_text(&config.ca_path)?,
            node: CertAndKey::read(&config.cert_path, &config.key_path)?,
            http: http_paths.map(|(cert, key)| CertAndKey::read(cert, key)).transpose()?,
            clients: config.client_ca_path.as_deref().map(read_text).transpose()?,
        })
    }

    /// Returns the TLS identity for connections between nodes.
    pub fn peer(&self) -> anyhow::Result<Identity> {
        identity(&self.node, load_certificates(&self.authority)?)
    }

    /// Returns the TLS identity of the QUIC listener.
    pub fn quic(&self) -> anyhow::Result<Identity> {
        identity(&self.node, self.client_ca_roots()?)
    }

    /// Returns the TLS identity of the HTTP listener, for use if TLS is enabled.
    pub fn http(&self) -> anyhow::Result<Identity> {
        identity(self.http.as_ref().unwrap_or(&self.node), self.client_ca_roots()?)
    }

    /// Validates reloaded files. Fails if other nodes would reject the node certificate, or if the
    /// HTTP certificate has been replaced with an expired one. An expired HTTP certificate is
    /// accepted if it is unchanged, so that it does not block renewal of the node certificate.
    fn check(&self, old: &Self) -> anyhow::Result<()> {
        let Identity { chain, authorities, .. } = self.peer()?;
        let now = UnixTime::now();
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(authorities);
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build()?;
        let (leaf, rest) = chain.split_first().context("the tls.cert file contains no certificate")?;
        verifier.verify_client_cert(leaf, rest, now).context("other nodes would reject the certificate")?;
        let ends_s = Identity { authorities: Vec::new(), ..self.http()? }.ends_s();
        let is_kept = self.http == old.http;
        anyhow::ensure!(
            is_kept || ends_s > Some(now.as_secs() as i64),
            "the certificate of the HTTP listener has expired"
        );
        Ok(())
    }

    fn client_ca_roots(&self) -> anyhow::Result<Vec<rustls_pki_types::CertificateDer<'static>>> {
        let mut all = load_certificates(&self.authority)?;
        if let Some(clients) = &self.clients {
            all.extend(load_certificates(clients)?);
        }
        Ok(all)
    }
}

fn identity(
    CertAndKey { cert, key }: &CertAndKey,
    authorities: Vec<rustls_pki_types::CertificateDer<'static>>,
) -> anyhow::Result<Identity> {
    Ok(Identity { chain: load_certificates(cert)?, key: load_key(key)?, authorities })
}

/// Returns the TLS configuration of the HTTP listener.
pub fn http_tls(files: &Files) -> anyhow::Result<Arc<rustls::ServerConfig>> {
    Ok(Arc::new(tls::configured(&files.http()?, &listen::PROTOCOLS)?))
}

/// All endpoints of a node that present a certificate.
pub struct TlsEndpoints {
    /// Connections to and from other nodes.
    pub transport: Arc<QuicPeerTransport>,
    /// The QUIC listener.
    pub quic: Endpoint,
    /// Publishes new TLS configurations to the HTTP listener. `None` if the listener does not use
    /// TLS.
    pub http: Option<watch::Sender<Arc<rustls::ServerConfig>>>,
}

impl TlsEndpoints {
    fn renew(&self, files: &Files) -> anyhow::Result<()> {
        // Build all configurations first, so that an invalid file changes none of the endpoints.
        let peer = files.peer()?;
        let quic = quic::configured(&files.quic()?)?;
        let http = http_tls(files)?;
        self.transport.renew(peer.chain, peer.key, peer.authorities)?;
        self.quic.set_server_config(Some(quic));
        if let Some(shown) = &self.http {
            shown.send_replace(http);
        }
        Ok(())
    }
}

/// Polls the certificate files and reloads them when they change, until the node stops. On every
/// poll, calls `report` with the expiry time of the node certificate, in seconds since the Unix
/// epoch.
pub async fn watch_files(config: NodeConfig, mut files: Files, shown: TlsEndpoints, report: impl Fn(i64)) {
    let mut warning = ExpiryWarning::default();
    loop {
        report(warning.announce(&files));
        tokio::time::sleep(POLL_INTERVAL).await;
        match Files::read(&config) {
            Ok(new) if new == files => {}
            Ok(new) => match new.check(&files).and_then(|()| shown.renew(&new)) {
                Ok(()) => {
                    tracing::info!("reloaded the TLS certificates");
                    files = new;
                    warning = ExpiryWarning::default();
                }
                Err(error) => tracing::warn!(
                    "this node keeps its current TLS certificates, because the new \
                    certificates cannot be used yet: {error:#}"
                ),
            },
            Err(error) => tracing::warn!("cannot read the TLS certificates: {error:#}"),
        }
    }
}

/// Tracks the most recent expiry warning, so that at most one is logged per day.
#[derive(Debug, Default)]
pub struct ExpiryWarning {
    day: Option<i64>,
}

impl ExpiryWarning {
    /// Updates the expiry metrics, and logs a warning if a certificate expires soon. Returns the
    /// expiry time of the node certificate in seconds since the Unix epoch, or 0 if the certificate
    /// cannot be parsed.
    pub fn announce(&mut self, files: &Files) -> i64 {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs() as i64);
        let ends_s = |identity: anyhow::Result<Identity>| identity.ok().and_then(|identity| identity.ends_s());
        let node = ends_s(files.peer());
        let http = ends_s(files.http());
        for (used_for, ends_s) in [("node", node), ("http", http)] {
            if let Some(ends_s) = ends_s {
                gauge!(SECONDS_LEFT, "certificate" => used_for).set((ends_s - now_s) as f64);
            }
        }
        if let Some(left_s) = [node, http].into_iter().flatten().min().map(|ends_s| ends_s - now_s) {
            self.warn(left_s);
        }
        node.unwrap_or(0)
    }

    fn warn(&mut self, left_s: i64) {
        let day = left_s.div_euclid(DAY_S);
        if left_s > WARN_S || self.day == Some(day) {
            return;
        }
        self.day = Some(day);
        match left_s > 0 {
            true => tracing::warn!(
                days = day,
                "a TLS certificate of this node expires soon; renew it (see `nethical \
                node renew-certificate --help`)"
            ),
            false => tracing::error!(
                "a TLS certificate of this node has expired, so connections will fail; renew it \
                (see `nethical node renew-certificate --help`)"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certs::{issue_node, make_ca};

    #[test]
    fn a_certificate_from_another_ca_is_rejected() {
        let own = make_ca().expect("made");
        let other = make_ca().expect("made");
        let is_taken = |issuer| {
            let (cert, key) = issue_node(issuer, 1, &[]).expect("issued");
            let node = CertAndKey { cert, key };
            let files = Files { authority: own.cert_pem.clone(), node, http: None, clients: None };
            files.check(&files).is_ok()
        };
        assert_eq!([&own, &other].map(is_taken), [true, false]);
    }
}
