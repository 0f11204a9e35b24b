//! Writes the directory of a node that joins a cluster.

use std::path::{Path, PathBuf};

use anyhow::Context;

use nethical_audit::keys::keyring::parse_kek;

use super::files::{make, replace, take_empty};
use super::invitation::JoinFile;
use super::keys::{self, EncryptedKeyring};
use super::settings;

/// Header comment of the generated configuration file.
const HEAD: &str =
    "Written by `nethical node join`. The node contacts the peers below to discover the rest of the cluster.";

/// Writes the node's configuration, certificates and keys into an empty directory. Returns the path
/// of the configuration file.
///
/// # Errors
/// Fails with exit code 3 if the directory is not empty.
pub fn write(dir: &Path, invitation: &JoinFile) -> anyhow::Result<PathBuf> {
    let config = dir.join("config.toml");
    let instead = match config.exists() {
        true => format!("to start the existing node, run: nethical node --config {}", config.display()),
        false => "choose another directory with --data".to_owned(),
    };
    let keyring = hex::decode(&invitation.keyring).context(
        "the invitation's keyring is corrupt; copy the file from \
        `nethical node invite` again",
    )?;
    let sealed = EncryptedKeyring {
        keyring,
        kek: parse_kek(&invitation.kek).context(
            "the invitation's kek (the key that \
            decrypts the keyring) is corrupt; copy the file from `nethical node invite` again",
        )?,
    };
    let dir = take_empty(dir, &instead)?;
    make(dir.join("data"))?;
    keys::write(&dir, &sealed)?;
    for (name, pem) in [("ca.pem", &invitation.ca), ("cert.pem", &invitation.cert), ("key.pem", &invitation.key)] {
        replace(&dir.join(name), pem.as_bytes())?;
    }
    settings::write(
        &dir,
        HEAD,
        &invitation.node(),
        &settings::joined(invitation.settings.clone()),
        &invitation.members(),
    )?;
    Ok(dir.join("config.toml"))
}

#[cfg(test)]
mod tests {
    use nethical_cli::output::{Exit, exit_code};
    use nethical_protocol::api::Invitation;
    use nethical_protocol::ids::NodeId;
    use nethical_protocol::topology::home::HomeSpec;
    use nethical_protocol::topology::{Addresses, Member, MemberState};

    use super::*;
    use crate::bootstrap::home::ClusterDirectory;
    use crate::bootstrap::invitation::ports;
    use crate::bootstrap::plan::Plan;
    use crate::config::{Layers, PeerConfig};

    fn member(node: &PeerConfig) -> Member {
        let PeerConfig { peer, http, quic, .. } = node.clone();
        Member { addresses: Addresses { peer, http, quic }, ..Member::new(&node.ring_node(), MemberState::Up) }
    }

    #[test]
    fn an_invited_node_gets_a_directory_with_a_valid_configuration() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let aliases = vec!["zoo.example.org".into()];
        let plan = Plan { partitions: Some(24), aliases, ..Plan::sample(&["n1.example.org"], 2) };
        let initial_members = plan.bootstrap(&dir.path().join("zoo")).expect("bootstrapped").1;
        let mut home = ClusterDirectory::open(&dir.path().join("zoo")).expect("a whole directory");
        home.cluster_keys.cosigning_seed = Some([1; 32]);
        let members: Vec<Member> = initial_members.iter().map(member).collect();
        // The existing nodes' data residency setting does not allow this region, so the new node
        // could not start if it inherited that setting.
        let region = "virginia".to_owned();
        let zone = "a".to_owned();
        let mut abroad = HomeSpec::of_region("virginia");
        abroad.tiers.cold_after_s = 0;
        let invited =
            Invitation { node: NodeId(3), region, zone, home: abroad.clone(), members, ..Invitation::default() };
        let ports = ports(invited.node, "n3.example.org", &invited.members).expect("free ports");
        let file = JoinFile::new(&home, invited, "n3.example.org".into(), ports).expect("invited");
        let file = serde_json::from_str(&serde_json::to_string(&file).expect("JSON")).expect("the same");

        let directory = dir.path().join("n3");
        let config = write(&directory, &file).expect("written");
        let loaded = Layers { config: Some(config), ..Layers::default() }.load();
        assert!(loaded.problems.is_empty(), "{:?}", loaded.problems);
        let config = loaded.config.expect("sound");
        assert!(config.joined && !config.bootstrap && config.partitions.is_none());
        assert_eq!((config.node, config.cluster.as_str(), config.replicas), (NodeId(3), "zoo", 3));
        assert_eq!((config.home(), config.zone.as_str()), (abroad, "a"));
        assert_eq!(config.admin_token, Some(crate::config::admin_token::hashed(&plan.admin_token)));
        assert_eq!(config.peers.iter().map(|peer| peer.id.0).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(config.http_listen.to_string(), "[::]:8000");
        assert!(config.has_http_tls && home.authority.aliases == plan.aliases, "as the first nodes");
        let own = keys::read_keyring(&directory).expect("it opens").expect("there");
        assert!(own.ring_keys == home.cluster_keys.ring_keys && own.cosigning_seed.is_none());

        let error = write(&directory, &file).expect_err("the directory is in use");
        assert_eq!(exit_code(&error), Exit::Refused as u8);
        assert!(error.to_string().contains("nethical node --config"), "{error}");
    }
}
