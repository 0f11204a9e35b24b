//! Makes authorities, certificates and keyrings, and keeps those that are there.
//!
//! The cluster's key-encryption key is stored only in the nodes' keyrings, each of which is sealed
//! under a key of its own. No signing seed is made here: running nodes make them.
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
/// File beside the authority with the names that all nodes' certificates have, one a line.
pub const ALIASES: &str = "aliases";

/// Reads the authority in a directory. `None` if there is none.
pub fn read_ca_files(dir: &Path) -> Option<CaFiles> {
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).ok();
    let aliases = read(ALIASES).unwrap_or_default().split_whitespace().map(str::to_owned).collect();
    Some(CaFiles { cert_pem: read("ca.pem")?, key_pem: read("ca-key.pem")?, aliases })
}

/// Returns the authority in a directory, and makes it if there is none.
pub fn authority(dir: &Path) -> anyhow::Result<CaFiles> {
    if let Some(found) = read_ca_files(dir) {
        return Ok(found);
    }
    make(dir)?;
    let authority = certs::make_ca()?;
    replace(&dir.join("ca-key.pem"), authority.key_pem.as_bytes())?;
    replace(&dir.join("ca.pem"), authority.cert_pem.as_bytes())?;
    // The aliases may have been written before the authority.
    read_ca_files(dir).with_context(|| format!("reading the authority in {}", dir.display()))
}

/// Issues a node's certificate, which also names its host. Returns it with its key, both PEM.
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

/// Issues a node's certificate if its directory has none yet, and copies the authority's.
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

/// Reads the keyring in a node's directory. `None` if the directory has none.
///
/// # Errors
/// Fails if a file is damaged.
pub fn read_keyring(dir: &Path) -> anyhow::Result<Option<Keyring>> {
    let keyring_path = dir.join("keyring");
    let kek_path = dir.join("kek");
    let (Ok(sealed), Ok(kek)) = (std::fs::read(&keyring_path), std::fs::read_to_string(&kek_path)) else {
        return Ok(None);
    };
    let kek = parse_kek(&kek).with_context(|| format!("{} is damaged", kek_path.display()))?;
    Keyring::decode_encrypted(&kek, &sealed).map(Some).with_context(|| keyring_path.display().to_string())
}

/// Returns the cluster's keys from a node's directory, and makes them if it has none.
pub fn cluster_keys(first: &Path, cluster: &str) -> anyhow::Result<Keyring> {
    if let Some(kept) = read_keyring(first)? {
        return Ok(kept);
    }
    let cluster = cluster.to_owned();
    let id = random()?;
    let ring_keys = BTreeMap::from([(FIRST_KEK_ID, random()?)]);
    Ok(Keyring { cluster, id, ring_keys, cosigning_seed: None, cluster_id: None })
}

/// A keyring, sealed for one node.
pub struct EncryptedKeyring {
    /// The file's bytes.
    pub keyring: Vec<u8>,
    /// The key that opens it.
    pub kek: [u8; KEY_BYTES],
}

/// Seals the cluster's keys for a node, without the cosigning seed of the node that had them.
pub fn seal(cluster_keys: &Keyring, kek: [u8; KEY_BYTES]) -> anyhow::Result<EncryptedKeyring> {
    let own = Keyring { cosigning_seed: None, ..cluster_keys.clone() };
    Ok(EncryptedKeyring { keyring: own.encode_encrypted(&kek, random()?), kek })
}

/// Writes the keyring, sealed with the node's own key, if the node has none.
pub fn ensure_keyring(dir: &Path, cluster_keys: &Keyring) -> anyhow::Result<()> {
    let keyring_path = dir.join("keyring");
    let kek_path = dir.join("kek");
    let kek = match std::fs::read_to_string(&kek_path) {
        Ok(kek) => parse_kek(&kek).with_context(|| format!("{} is damaged", kek_path.display()))?,
        Err(_) => random()?,
    };
    if let Ok(sealed) = std::fs::read(&keyring_path) {
        Keyring::decode_encrypted(&kek, &sealed).with_context(|| keyring_path.display().to_string())?;
        return Ok(());
    }
    write(dir, &seal(cluster_keys, kek)?)
}

/// Writes a sealed keyring and its key into a node's directory.
pub fn write(dir: &Path, sealed: &EncryptedKeyring) -> anyhow::Result<()> {
    replace(&dir.join("kek"), hex::encode(sealed.kek).as_bytes())?;
    replace(&dir.join("keyring"), &sealed.keyring)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_authority_has_the_aliases_of_its_directory() {
        let dir = tempfile::tempdir().expect("temporary directory");
        replace(&dir.path().join(ALIASES), b"zoo\nzoo.default.svc\n").expect("written");
        assert_eq!(authority(dir.path()).expect("an authority").aliases, ["zoo", "zoo.default.svc"]);
    }
}
