//! Bootstraps a cluster: chooses its nodes' addresses, and makes their directories.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::PossibleValuesParser;

use nethical_cli::output::{Exit, stop};
use nethical_protocol::ids::NodeId;

use super::files::{make, random, replace, take_empty};
use super::settings::{Settings, settings};
use super::{REPLICAS, host, keys, provision};
use crate::config::PeerConfig;
use crate::config::region::{self, POLICIES, REGIONS};

/// The ports of the first node on a host: HTTP, QUIC, peers.
const PORTS: [u16; 3] = [8000, 9000, 9100];
/// Maximum number of initial nodes: the QUIC ports of one host end where its peer ports begin.
const INITIAL_MEMBERS_MAX: u64 = (PORTS[2] - PORTS[1]) as u64;
/// Value of `--admin-token` that asks for a new token.
const GENERATED: &str = "generated";
/// File in the cluster's directory with the administrators' token.
pub const TOKEN: &str = "admin-token";
/// The first line of the configuration files.
const HEAD: &str = "Written by `nethical init`. `nethical config check` checks it after a change.";

/// A cluster to be bootstrapped.
#[derive(Debug, Args)]
pub struct Plan {
    /// Name of the cluster. It is in the origin of every audit log, and never changes.
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub name: String,
    /// Regions of the nodes, separated by commas.
    #[arg(long = "region", value_name = "REGIONS", required = true, value_delimiter = ',',
        value_parser = PossibleValuesParser::new(REGIONS))]
    pub regions: Vec<String>,
    /// Names or IP addresses by which the nodes reach each other, separated by commas.
    #[arg(long = "host", value_name = "HOSTS", required = true, value_delimiter = ',', value_parser = host::parse)]
    pub hosts: Vec<String>,
    /// Number of nodes; one for each host if omitted.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=INITIAL_MEMBERS_MAX))]
    pub nodes: Option<u64>,
    /// Number of partitions, 12 for up to four nodes and three more for each further one.
    /// Never changes.
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub partitions: u32,
    /// Policy that says in which regions the cluster's data may be.
    #[arg(long, value_name = "POLICY", default_value = "GLOBAL_DEFAULT",
        value_parser = PossibleValuesParser::new(POLICIES.iter().map(|policy| policy.name)))]
    pub residency: String,
    /// Bearer token of administrators.
    #[arg(long, value_name = "TOKEN", default_value = GENERATED, value_parser = admin_token)]
    pub admin_token: String,
    /// Further names by which clients reach any node, such as that of a load balancer, separated by
    /// commas. Every node's certificate gets them.
    #[arg(long = "alias", value_name = "NAMES", value_delimiter = ',', value_parser = host::parse)]
    pub aliases: Vec<String>,
    /// Serve HTTP in clear text beyond loopback, for a proxy or service mesh that encrypts it. QUIC
    /// always has TLS.
    #[arg(long)]
    pub no_tls: bool,
}

/// Accepts names that are valid in the origin of a log.
fn name(text: &str) -> Result<String, String> {
    let is_fine = |letter: char| letter.is_ascii_alphanumeric() || ['-', '.', '_'].contains(&letter);
    match (1..=64).contains(&text.len()) && text.chars().all(is_fine) {
        true => Ok(text.to_owned()),
        false => Err("take up to 64 letters, digits, '-', '.' and '_'".to_owned()),
    }
}

/// Returns the given token, or a new one.
fn admin_token(text: &str) -> anyhow::Result<String> {
    Ok(if text == GENERATED { hex::encode(random::<32>()?) } else { text.to_owned() })
}

impl Plan {
    /// Makes the directories of all nodes. Returns the cluster's directory and its members.
    ///
    /// # Errors
    /// Refuses a directory that is not empty, and regions outside of the residency policy, with
    /// exit code 3.
    pub fn bootstrap(&self, dir: &Path) -> anyhow::Result<(PathBuf, Vec<PeerConfig>)> {
        self.check_regions()?;
        let dir = take_empty(dir, "name a new directory, or add a node to a cluster with `nethical node invite`")?;
        let members = self.members();
        if !self.aliases.is_empty() {
            make(dir.join("ca"))?;
            replace(&dir.join("ca").join(keys::ALIASES), (self.aliases.join("\n") + "\n").as_bytes())?;
        }
        provision(&dir, HEAD, &self.shared(), &members)?;
        replace(&dir.join(TOKEN), self.admin_token.as_bytes())?;
        Ok((dir, members))
    }

    /// True if the HTTP listeners get TLS, because other machines reach one of them. It holds for
    /// all nodes, since clients use one scheme for the whole cluster.
    pub fn has_http_tls(&self) -> bool {
        !self.no_tls && !self.hosts.iter().all(|name| host::is_loopback(name))
    }

    fn check_regions(&self) -> anyhow::Result<()> {
        let policy = region::residency(&self.residency);
        let policy = policy.ok_or_else(|| stop(Exit::Refused, format!("there is no policy {:?}", self.residency)))?;
        match self.regions.iter().find(|region| !policy.allows(region)) {
            Some(region) => {
                let allowed = policy.regions.join(", ");
                Err(stop(Exit::Refused, format!("{} keeps data in {allowed}, not in {region}", policy.name)))
            }
            None => Ok(()),
        }
    }

    /// Returns the nodes. Several on one host have consecutive ports.
    fn members(&self) -> Vec<PeerConfig> {
        let turns = |list: &[String], turn: u64| list[turn as usize % list.len()].clone();
        let nodes = self.nodes.unwrap_or((self.hosts.len() as u64).min(INITIAL_MEMBERS_MAX));
        (0..nodes)
            .map(|turn| {
                let host = turns(&self.hosts, turn);
                let before = (0..turn).filter(|earlier| turns(&self.hosts, *earlier) == host).count() as u16;
                let [http, quic, peer] = PORTS.map(|port| host::with_port(&host, port + before));
                PeerConfig { id: NodeId(turn + 1), region: turns(&self.regions, turn), peer, http, quic }
            })
            .collect()
    }

    fn shared(&self) -> Settings {
        settings([
            ("cluster.name", self.name.clone()),
            ("cluster.residency", self.residency.clone()),
            ("cluster.partitions", self.partitions.to_string()),
            ("cluster.replicas", REPLICAS.to_string()),
            ("cluster.bootstrap", true.to_string()),
            ("listener.admin_token", self.admin_token.clone()),
            ("tls.http", self.has_http_tls().to_string()),
        ])
    }
}

#[cfg(test)]
mod tests {
    use nethical_cli::output::exit_code;

    use super::*;
    use crate::config::Layers;

    fn plan(hosts: &[&str], nodes: u64) -> Plan {
        Plan {
            name: "zoo".into(),
            regions: vec!["eu-west-1".into(), "eu-central-1".into()],
            hosts: hosts.iter().map(ToString::to_string).collect(),
            nodes: Some(nodes),
            partitions: 12,
            residency: "EU_STRICT".into(),
            admin_token: "0123456789abcdef0123456789abcdef".into(),
            aliases: Vec::new(),
            no_tls: false,
        }
    }

    #[test]
    fn a_name_must_fit_into_the_origin_of_a_log() {
        assert!(name("zoo-1.eu_west").is_ok());
        for bad in ["", "a b", "a+b", "a/b", &"x".repeat(65)] {
            assert!(name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn nodes_take_hosts_and_regions_in_turns_and_share_no_port() {
        let members = plan(&["a", "b"], 3).members();
        let rows: Vec<_> = members.iter().map(|node| (node.http.as_str(), node.region.as_str())).collect();
        assert_eq!(rows, [("a:8000", "eu-west-1"), ("b:8000", "eu-central-1"), ("a:8001", "eu-west-1")]);
        assert_eq!(members[2].peer, "a:9101");
    }

    #[test]
    fn a_bootstrapped_node_passes_its_own_check_with_fewer_members_than_replicas() {
        let dir = tempfile::tempdir().expect("temporary directory");
        for nodes in [1, 2, 3] {
            let (dir, _) =
                plan(&["n1.example.org"], nodes).bootstrap(&dir.path().join(nodes.to_string())).expect("made");
            for id in 1..=nodes {
                let config = Some(dir.join(format!("node-{id}/config.toml")));
                let loaded = Layers { config, ..Layers::default() }.load();
                assert!(loaded.problems.is_empty(), "{:?}", loaded.problems);
                let config = loaded.config.expect("sound");
                assert!(config.bootstrap && !config.joined && config.replicas == REPLICAS);
                assert!(config.ca_path.exists() && config.keyring_path.exists());
            }
        }
    }

    /// Returns if the first node's HTTP listener has TLS, and the warnings about its configuration.
    fn checked(plan: &Plan) -> (bool, Vec<String>) {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (cluster, _) = plan.bootstrap(&dir.path().join("zoo")).expect("made");
        let loaded = Layers { config: Some(cluster.join("node-1/config.toml")), ..Layers::default() }.load();
        let warnings = loaded.problems.iter().map(ToString::to_string).collect();
        (loaded.config.expect("sound").has_http_tls, warnings)
    }

    #[test]
    fn http_beyond_loopback_has_tls_or_a_warning() {
        assert_eq!(checked(&plan(&["n1.example.org"], 1)), (true, Vec::new()));
        assert_eq!(checked(&plan(&["127.0.0.1", "10.0.0.2"], 2)), (true, Vec::new()));
        assert_eq!(checked(&plan(&["localhost", "::1"], 2)), (false, Vec::new()));
        let (has_tls, warnings) = checked(&Plan { no_tls: true, ..plan(&["10.0.0.1"], 1) });
        assert!(!has_tls && warnings.len() == 1 && warnings[0].contains("clear text"), "{warnings:?}");
    }

    #[test]
    fn a_weak_admin_token_gets_a_warning_that_does_not_show_it() {
        for token in ["hunter2".to_owned(), "ab".repeat(32)] {
            let (_, warnings) = checked(&Plan { admin_token: token.clone(), ..plan(&["127.0.0.1"], 1) });
            assert!(warnings.len() == 1 && warnings[0].contains("easy to guess"), "{warnings:?}");
            assert!(!warnings[0].contains(&token));
        }
    }

    #[test]
    fn a_used_directory_and_a_region_abroad_are_refused() {
        let dir = tempfile::tempdir().expect("temporary directory");
        std::fs::create_dir(dir.path().join("x")).expect("made");
        let abroad = Plan { regions: vec!["us-east-1".into()], ..plan(&["a"], 1) };
        for refused in [plan(&["a"], 1).bootstrap(dir.path()), abroad.bootstrap(&dir.path().join("new"))] {
            assert_eq!(exit_code(&refused.expect_err("refused")), Exit::Refused as u8);
        }
        assert!(!dir.path().join("new").exists(), "nothing is made");
    }
}
