//! Creates certificate authorities (CAs), issues node certificates, and reads PEM files for rustls.
//!
//! All keys are generated on demand. No key is embedded in the program or stored in the repository.
//! Operators may use their own CA instead. A node certificate must have exactly one name of the
//! form `node-<id>.nethical`, allow both server and client authentication, and be signed by the CA
//! that all nodes share.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, anyhow, bail};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Validity period of the CA and of all certificates. It is long because renewal is manual, and all
/// certificates of a cluster expire on the same day. A long validity does not delay revocation: a
/// node loses access when it leaves the cluster, even if its certificate is still valid.
const VALID: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Certificates are backdated by this much, so that a node with a slow clock accepts a newly issued
/// certificate. This must cover `nethical dev --sample`, whose clock starts four weeks in the past.
const BACKDATED: Duration = Duration::from_secs(30 * 86_400);

/// A certificate authority (CA), as stored on disk.
#[derive(Clone)]
pub struct CaFiles {
    /// The CA certificate in PEM format.
    pub cert_pem: String,
    /// The CA's private key in PEM format. Anyone who has it can issue node certificates.
    pub key_pem: String,
    /// Extra names to include in every node certificate, such as the name of a load balancer.
    pub aliases: Vec<String>,
}

/// A TLS identity: a certificate chain, its private key and the trusted CAs.
pub struct Identity {
    /// The leaf certificate, followed by the certificates that link it to the CA.
    pub chain: Vec<CertificateDer<'static>>,
    /// The certificate's private key.
    pub key: PrivateKeyDer<'static>,
    /// The CAs that are trusted when verifying the other side's certificate.
    pub authorities: Vec<CertificateDer<'static>>,
}

impl Identity {
    /// Returns the earliest expiry time of any certificate in the chain or among the CAs, in
    /// seconds since the Unix epoch. Returns `None` if a certificate cannot be parsed.
    pub fn ends_s(&self) -> Option<i64> {
        let all = self.chain.iter().chain(&self.authorities);
        let ends = all.map(|one| Some(X509Certificate::from_der(one).ok()?.1.validity().not_after.timestamp()));
        ends.collect::<Option<Vec<i64>>>()?.into_iter().min()
    }
}

/// Creates a self-signed CA.
pub fn make_ca() -> anyhow::Result<CaFiles> {
    let key = KeyPair::generate().context("generating the CA key")?;
    let mut params = CertificateParams::new(Vec::new()).context("preparing the CA certificate")?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    name_and_date(&mut params, "nethical authority");
    let certificate = params.self_signed(&key).context("signing the CA certificate")?;
    Ok(CaFiles { cert_pem: certificate.pem(), key_pem: key.serialize_pem(), aliases: Vec::new() })
}

/// Issues a node certificate, and returns the certificate and its private key in PEM format.
///
/// The certificate is valid for `node-<id>.nethical`, `localhost`, 127.0.0.1, the CA's aliases and
/// `extra_names`, which are DNS names or IP addresses that clients use to reach the node. Fails if
/// one of these names identifies a different node.
pub fn issue_node(ca: &CaFiles, node_id: u64, extra_names: &[String]) -> anyhow::Result<(String, String)> {
    let own = format!("node-{node_id}.nethical");
    let taken = |name: &&String| name.starts_with("node-") && name.ends_with(".nethical");
    if let Some(clash) = extra_names.iter().chain(&ca.aliases).filter(taken).find(|name| **name != own) {
        bail!(
            "cannot issue the node's certificate: the name {clash:?} identifies another node; remove it from the \
            hosts and aliases"
        );
    }
    let mut names = vec![own.clone(), "localhost".to_owned(), "127.0.0.1".to_owned()];
    for name in extra_names.iter().chain(&ca.aliases) {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
    let ca_key = KeyPair::from_pem(&ca.key_pem).context("reading the CA key")?;
    let issuer = Issuer::from_ca_cert_pem(&ca.cert_pem, ca_key).context("reading the CA certificate")?;
    let key = KeyPair::generate().with_context(|| format!("generating a key for {own}"))?;
    let mut params = CertificateParams::new(names).with_context(|| {
        format!(
            "invalid host names for the certificate of \
        {own}"
        )
    })?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    name_and_date(&mut params, &own);
    let certificate = params.signed_by(&key, &issuer).with_context(|| format!("signing the certificate of {own}"))?;
    Ok((certificate.pem(), key.serialize_pem()))
}

#[allow(clippy::disallowed_methods, reason = "the node's outermost layer: certificates are dated by the wall clock")]
fn name_and_date(params: &mut CertificateParams, common_name: &str) {
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = SystemTime::now();
    params.not_before = (now - BACKDATED).into();
    params.not_after = (now + VALID).into();
}

/// Returns the first private key in a PEM string.
pub fn load_key(pem: &str) -> anyhow::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| anyhow!("reading a private key: {error}"))
}

#[cfg(test)]
mod tests {
    use nethical_os::quic::node_of_certificate;
    use nethical_protocol::ids::NodeId;
    use std::sync::Arc;

    use nethical_cli::connect::certificates::load_certificates;

    use super::*;

    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::server::WebPkiClientVerifier;
    use rustls::{Error, RootCertStore};
    use rustls_pki_types::{ServerName, UnixTime};

    fn roots(ca: &CaFiles) -> Arc<RootCertStore> {
        let mut roots = RootCertStore::empty();
        roots.add(load_certificates(&ca.cert_pem).expect("own PEM").remove(0)).expect("own authority");
        Arc::new(roots)
    }

    /// Issues a client certificate, which does not identify a node.
    fn issue_client(ca: &CaFiles, name: &str) -> anyhow::Result<(String, String)> {
        let issuer = Issuer::from_ca_cert_pem(&ca.cert_pem, KeyPair::from_pem(&ca.key_pem)?)?;
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        name_and_date(&mut params, name);
        Ok((params.signed_by(&key, &issuer)?.pem(), key.serialize_pem()))
    }

    fn verify_server(ca: &CaFiles, cert_pem: &str, name: &'static str) -> Result<(), Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(roots(ca), provider).build().expect("a verifier");
        let leaf = load_certificates(cert_pem).expect("own PEM").remove(0);
        let name = ServerName::try_from(name).expect("a name");
        verifier.verify_server_cert(&leaf, &[], &name, &[], UnixTime::now()).map(drop)
    }

    fn verify_client(ca: &CaFiles, cert_pem: &str) -> Result<(), Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots(ca), provider).build().expect("a verifier");
        let leaf = load_certificates(cert_pem).expect("own PEM").remove(0);
        verifier.verify_client_cert(&leaf, &[], UnixTime::now()).map(drop)
    }

    #[test]
    fn a_node_certificate_is_valid_as_client_and_as_server_under_all_its_names() {
        let ca = make_ca().expect("an authority");
        let (cert, key) = issue_node(&ca, 3, &["edge.example".to_owned(), "10.0.0.3".to_owned()]).expect("issued");
        for name in ["node-3.nethical", "localhost", "127.0.0.1", "edge.example", "10.0.0.3"] {
            assert_eq!(verify_server(&ca, &cert, name), Ok(()), "{name}");
        }
        assert!(verify_server(&ca, &cert, "node-4.nethical").is_err());
        assert_eq!(verify_client(&ca, &cert), Ok(()));
        assert!(load_key(&key).is_ok());
        let leaf = load_certificates(&cert).expect("own PEM").remove(0);
        assert_eq!(node_of_certificate(&leaf), Some(NodeId(3)));
        assert!(issue_node(&ca, 3, &["node-4.nethical".to_owned()]).is_err(), "one certificate, one node");
    }

    #[test]
    fn every_node_certificate_includes_the_aliases_of_the_ca() {
        let ca = CaFiles { aliases: vec!["zoo.default.svc".to_owned()], ..make_ca().expect("an authority") };
        let (cert, _key) = issue_node(&ca, 2, &[]).expect("issued");
        assert_eq!(verify_server(&ca, &cert, "zoo.default.svc"), Ok(()));
        let ca = CaFiles { aliases: vec!["node-1.nethical".to_owned()], ..ca };
        assert!(issue_node(&ca, 2, &[]).is_err(), "one certificate, one node");
    }

    #[test]
    fn a_client_certificate_is_not_valid_for_a_node_or_a_server() {
        let ca = make_ca().expect("an authority");
        let (cert, _key) = issue_client(&ca, "billing").expect("issued");
        assert_eq!(verify_client(&ca, &cert), Ok(()));
        assert!(verify_server(&ca, &cert, "localhost").is_err());
        assert_eq!(node_of_certificate(&load_certificates(&cert).expect("own PEM").remove(0)), None);
    }

    #[test]
    fn another_ca_is_not_trusted_and_every_certificate_gets_a_new_key() {
        let ca = make_ca().expect("an authority");
        let other = make_ca().expect("an authority");
        let (cert, key) = issue_node(&ca, 1, &[]).expect("issued");
        assert!(verify_server(&other, &cert, "node-1.nethical").is_err());
        assert!(verify_client(&other, &cert).is_err());
        assert_ne!(issue_node(&ca, 1, &[]).expect("issued").1, key);
        assert!(load_certificates("").is_err() && load_key(&cert).is_err());
    }
}
