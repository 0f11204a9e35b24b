//! Writes the addresses of all nodes into a node's configuration. If peers reach a node through a
//! fault-injecting relay, they use the relay's address instead of the address on which the node
//! listens.

use std::collections::BTreeMap;

use anyhow::Context;

/// Configuration keys of a node's addresses, in the order used by [`NodeAddresses`].
const NAMES: [&str; 3] = ["http", "quic", "peer"];

/// The HTTP, QUIC and peer addresses of an initial node, in that order.
pub struct NodeAddresses {
    /// The `ip:port` addresses on which the node listens.
    pub listen: [String; 3],
    /// The `host:port` addresses at which clients and peers reach the node.
    pub known_as: [String; 3],
}

/// Returns the configuration of node `own` with its listen addresses and all peer addresses
/// replaced by the addresses in `places`.
pub fn with_addresses(config: &str, own: u64, places: &BTreeMap<u64, NodeAddresses>) -> anyhow::Result<String> {
    let mut config: toml::Table = config.parse().context("parsing a node's configuration")?;
    config.insert("listen".to_owned(), table(&places[&own].listen).into());
    let peers = config.get_mut("peers").and_then(toml::Value::as_array_mut).context("no `peers` in the config")?;
    for peer in peers.iter_mut().filter_map(toml::Value::as_table_mut) {
        let id = peer.get("id").and_then(toml::Value::as_integer).and_then(|id| u64::try_from(id).ok());
        let place = id
            .and_then(|id| places.get(&id))
            .context("a peer in the node's configuration is not one of the cluster's initial nodes")?;
        peer.extend(table(&place.known_as));
    }
    Ok(toml::to_string(&config)?)
}

fn table(addresses: &[String; 3]) -> toml::Table {
    NAMES.into_iter().zip(addresses).map(|(name, address)| (name.to_owned(), address.clone().into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_addresses_can_differ_from_advertised_addresses() {
        let place = |id: u64| {
            let at = |port: u64| format!("127.0.0.1:{}", port + id);
            (id, NodeAddresses { listen: [1_000, 2_000, 3_000].map(at), known_as: [1_000, 2_000, 4_000].map(at) })
        };
        let places = BTreeMap::from([place(1), place(2)]);
        let peer =
            |id| format!("[[peers]]\nid = {id}\nregion = \"eu-west-1\"\npeer = \"a:1\"\nhttp = \"\"\nquic = \"\"\n");
        let config = format!("[node]\nid = 2\n[listen]\nhttp = \"a:1\"\n{}{}", peer(1), peer(2));
        let config: toml::Table = with_addresses(&config, 2, &places).expect("sound").parse().expect("TOML");
        let found = |path: [&str; 2]| config[path[0]][path[1]].as_str().map(str::to_owned);
        assert_eq!(found(["listen", "peer"]).as_deref(), Some("127.0.0.1:3002"));
        assert_eq!(found(["listen", "http"]).as_deref(), Some("127.0.0.1:1002"));
        assert_eq!(config["peers"][1]["peer"].as_str(), Some("127.0.0.1:4002"));
        assert_eq!(config["peers"][0]["region"].as_str(), Some("eu-west-1"));
    }
}
