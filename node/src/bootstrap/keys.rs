//! Creates certificate authorities (CAs), certificates and keyrings. Existing files are reused.
//!
//! A keyring is the file in which a node stores the cluster's key-encryption key (KEK). The KEK is
//! stored nowhere else, and each node's keyring is encrypted with a different key. This module does
//! not generate the private keys (seeds) that sign audit checkpoints. Nodes create those keys at
//! run time.
#![allow(clippy::disallowed_methods, reason = "these files are made before a node runs with them")]

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;

use nethical_audit::keys::keyring::parse_kek;
use nethical_audit::keys::{KEY_BYTES, Keyring};

use super::files::{make, random, replace};
use super::host;
use crate::certs::{self, CaFiles};
use crate::config::PeerConfig;

/// The id of the first key-encryption key.
const FIRST_KEK_ID: u32 = 1;
/// Name of the file in the CA directory that lists extra names for every node certificate, one per
/// line.
pub const ALIASES: &str = "aliases";

/// Reads the CA from a directory. Returns `None` if its certificate or key cannot be read.
pub fn read_ca_files(dir: &Path) -> Option<CaFiles> {
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).ok();
    let aliases = read(ALIASES).unwrap_or_default().split_whitespace().map(str::to_owned).collect();
    Some(CaFiles { cert_pem: read("ca.pem")?, key_pem: read("ca-key.pem")?, aliases })
}

/// Reads the CA from a directory, creating the CA first if it does not exist.
pub fn authority(dir: &Path) -> anyhow::Result<CaFiles> {
    if let Some(found) = read_ca_files(dir) {
        return Ok(found);
    }
    make(dir)?;
    let authority = certs::make_ca()?;
    replace(&dir.join("ca-key.pem"), authority.key_pem.as_bytes())?;
    replace(&dir.join("ca.pem"), authority.cert_pem.as_bytes())?;
    // Read the directory back to include the aliases file, which may have been written earlier.
    read_ca_files(dir).with_context(|| format!("reading the CA in {}", dir.display()))
}

/// Issues a node certificate that also covers the node's host names. Returns the certificate and
/// its private key in PEM format.
pub fn issue(authority: &CaFiles, node: &PeerConfig) -> anyhow::Result<(String, String)> {
    certs::issue_node(authority, node.id.0, &hosts(node))
}

/// Returns the hosts of a node's addresses.
pub fn hosts(node: &PeerConfig) -> Vec<String> {
    let hosts = [&node.http, &node.quic, &node.peer].into_iter().filter_map(|address| host::split(address));
    let mut names: Vec<String> = hosts.map(|(host, _)| host.to_owned()).collect();
    names.dedup();
    names
}

/// Writes the CA certificate to a node directory, and issues a node certificate unless the
/// directory already contains one.
pub fn ensure_certificate(dir: &Path, authority: &CaFiles, node: &PeerConfig) -> anyhow::Result<()> {
    replace(&dir.join("ca.pem"), authority.cert_pem.as_bytes())?;
    let cert_path = dir.join("cert.pem");
    let key_path = dir.join("key.pem");
    if cert_path.exists() && key_path.exists() {
        return Ok(());
    }
    let (cert_pem, key_pem) = issue(authority, node)?;
    replace(&key_path, key_pem.as_bytes())?;
    replace(&cert_path, cert_pem.as_bytes())
}

/// Reads and decrypts the keyring in a node directory. Returns `None` if the keyring or its key
/// file cannot be read.
///
/// # Errors
/// Fails if either file is corrupt.
pub fn read_keyring(dir: &Path) -> anyhow::Result<Option<Keyring>> {
    let keyring_path = dir.join("keyring");
    let kek_path = dir.join("kek");
    let (Ok(sealed), Ok(kek)) = (std::fs::read(&keyring_path), std::fs::read_to_string(&kek_path)) else {
        return Ok(None);
    };
    let kek = parse_kek(&kek).with_context(|| format!("{} is corrupt", kek_path.display()))?;
    Keyring::decode_encrypted(&kek, &sealed).map(Some).with_context(|| keyring_path.display().to_string())
}

/// Reads the cluster keys from the node directory `first`, or generates new keys if that directory
/// has no keyring.
pub fn cluster_keys(first: &Path, cluster: &str) -> anyhow::Result<Keyring> {
    if let Some(kept) = read_keyring(first)? {
        return Ok(kept);
    }
    let cluster = cluster.to_owned();
    let id = random()?;
    let ring_keys = BTreeMap::from([(FIRST_KEK_ID, random()?)]);
    Ok(Keyring { cluster, id, ring_keys, cosigning_seed: None, cluster_id: None })
}

/// A keyring that is encrypted for one node.
pub struct EncryptedKeyring {
    /// Contents of the keyring file.
    pub keyring: Vec<u8>,
    /// The key that decrypts the keyring.
    pub kek: [u8; KEY_BYTES],
}

/// Encrypts the cluster keys for a node. The cosigning seed is omitted. It is the private key with
/// which one node signs audit checkpoints, so it must not be copied to another node.
pub fn seal(cluster_keys: &Keyring, kek: [u8; KEY_BYTES]) -> anyhow::Result<EncryptedKeyring> {
    let own = Keyring { cosigning_seed: None, ..cluster_keys.clone() };
    Ok(EncryptedKeyring { keyring: own.encode_encrypted(&kek, random()?), kek })
}

/// Writes a keyring, encrypted with the node's key, unless the node already has one. Fails if an
/// existing keyring cannot be decrypted.
pub fn ensure_keyring(dir: &Path, cluster_keys: &Keyring) -> anyhow::Result<()> {
    let keyring_path = dir.join("keyring");
    let kek_path = dir.join("kek");
    let kek = match std::fs::read_to_string(&kek_path) {
        Ok(kek) => parse_kek(&kek).with_context(|| format!("{} is corrupt", kek_path.display()))?,
        Err(_) => random()?,
    };
    if let Ok(sealed) = std::fs::read(&keyring_path) {
        Keyring::decode_encrypted(&kek, &sealed).with_context(|| keyring_path.display().to_string())?;
        return Ok(());
    }
    write(dir, &seal(cluster_keys, kek)?)
}

/// Writes an encrypted keyring and its key to a node directory.
pub fn write(dir: &Path, sealed: &EncryptedKeyring) -> anyhow::Result<()> {
    replace(&dir.join("kek"), hex::encode(sealed.kek).as_bytes())?;
    replace(&dir.join("keyring"), &sealed.keyring)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_ca_picks_up_an_existing_aliases_file() {
        let dir = tempfile::tempdir().expect("temporary directory");
        replace(&dir.path().join(ALIASES), b"zoo\nzoo.default.svc\n").expect("written");
        assert_eq!(authority(dir.path()).expect("an authority").aliases, ["zoo", "zoo.default.svc"]);
    }
}
