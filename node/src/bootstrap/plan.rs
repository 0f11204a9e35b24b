//! Bootstraps a cluster: chooses its nodes' places and addresses, and makes their directories.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;

use nethical_cli::one_of;
use nethical_cli::output::{Exit, stop};
use nethical_os::objects::StoreLocation;
use nethical_protocol::ids::NodeId;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::home::{HomeSpec, SurvivalGoal};
use nethical_protocol::topology::presets::{ANYWHERE, Residency};
use nethical_protocol::topology::{RoundTrips, Topology};

use super::files::{make, random, replace, take_empty};
use super::settings::{Settings, of_home, settings};
use super::{REPLICAS, host, keys, provision};
use crate::config::PeerConfig;

/// The ports of the first node on a host: HTTP, QUIC, peers.
const PORTS: [u16; 3] = [8000, 9000, 9100];
/// Maximum number of initial nodes: the QUIC ports of one host end where its peer ports begin.
const INITIAL_MEMBERS_MAX: u64 = (PORTS[2] - PORTS[1]) as u64;
/// Raft's timers in a cluster of several regions. The lease must outlast a lost heartbeat and a
/// round trip of 330 ms. After a leader's death, its lease and an election timeout pass: 2.4 s at
/// most, which leaves time for a split vote within 5 s.
const TIMERS_BETWEEN_REGIONS: [(&str, u64); 3] =
    [("raft.heartbeat_ms", 250), ("raft.election_min_ms", 750), ("raft.election_max_ms", 1_200)];
/// Value of `--admin-token` that asks for a new token.
const GENERATED: &str = "generated";
/// File in the cluster's directory with the administrators' token.
pub const TOKEN: &str = "admin-token";
/// The first line of the configuration files.
pub(super) const HEAD: &str = "Written by `nethical init`. `nethical config check` checks it after a change.";

/// A cluster to be bootstrapped.
#[derive(Debug, Args)]
pub struct Plan {
    /// Name of the cluster. It is in the origin of every audit log, and never changes.
    #[arg(long, value_name = "NAME", value_parser = name, required_unless_present = "restore")]
    pub name: Option<String>,
    /// Regions of the nodes, separated by commas. Each gets a home of its name.
    #[arg(long = "region", value_name = "REGIONS", required = true, value_delimiter = ',',
        value_parser = host::region)]
    pub regions: Vec<String>,
    /// Availability zones of the nodes, separated by commas.
    #[arg(long = "zone", value_name = "ZONES", value_delimiter = ',', value_parser = host::zone)]
    pub zones: Vec<String>,
    /// Names or IP addresses by which the nodes reach each other, separated by commas.
    #[arg(long = "host", value_name = "HOSTS", required = true, value_delimiter = ',', value_parser = host::parse)]
    pub hosts: Vec<String>,
    /// Number of nodes; one for each host if omitted.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=INITIAL_MEMBERS_MAX))]
    pub nodes: Option<u64>,
    /// Number of partitions of all homes together; one for each node if omitted. Each home gets at
    /// least one, and more as nodes join.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub partitions: Option<u32>,
    /// The failure that each home must survive. If omitted, a region, or as much as the nodes can
    /// give.
    #[arg(long, value_name = "GOAL", value_parser = one_of(SurvivalGoal::ALL, SurvivalGoal::as_str))]
    pub survive: Option<SurvivalGoal>,
    /// Regions that records never leave, or presets such as EU_GDPR, separated by commas.
    #[arg(long, value_name = "REGIONS", default_value = ANYWHERE)]
    pub residency: Residency,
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
    /// Object store to which the cluster is backed up all the time: s3://, gs://, az:// or a
    /// directory that all nodes share.
    #[arg(long, value_name = "URL", value_parser = StoreLocation::parse)]
    pub backup: Option<StoreLocation>,
    /// Region of that store. Needed with --residency, which must allow it.
    #[arg(long, value_name = "REGION", requires = "backup", value_parser = host::region)]
    pub backup_region: Option<String>,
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
    /// Refuses a directory that is not empty, and all that [`Plan::topology`] refuses, with exit
    /// code 3. Nothing is written then.
    pub fn bootstrap(&self, dir: &Path) -> anyhow::Result<(PathBuf, Vec<PeerConfig>)> {
        self.topology()?;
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

    /// Returns the first topology. The nodes plan it again when they know their round trips, and
    /// may then choose other voters that survive as much.
    ///
    /// # Errors
    /// Refuses a region without a node or outside the residency, and a survival goal that the nodes
    /// cannot meet, with exit code 3.
    pub fn topology(&self) -> anyhow::Result<Topology> {
        let nodes: Vec<RingNode> = self.members().iter().map(PeerConfig::ring_node).collect();
        let home = |region: &str| {
            if !nodes.iter().any(|node| node.region == region) {
                return Err(format!("region {region} would have no node: name more hosts, or raise --nodes"));
            }
            self.residency.check_region(region).map(|()| self.home(region))
        };
        if self.backup.is_some() {
            let unknown = || "name the region of the backup's store with --backup-region".to_owned();
            let allowed = self.residency.check_region(self.backup_region.as_deref().unwrap_or("unknown"));
            let why = |why| self.backup_region.as_ref().map_or_else(unknown, |_| format!("the backup's region {why}"));
            allowed.map_err(|refusal| stop(Exit::Refused, why(refusal)))?;
        }
        let homes: Result<Vec<HomeSpec>, String> = self.distinct_regions().into_iter().map(home).collect();
        let initial = Topology::initial(&nodes, REPLICAS as usize);
        let planned = homes.and_then(|homes| initial.with_homes(&homes, self.partitions, RoundTrips::new()));
        planned.map_err(|why| stop(Exit::Refused, why))
    }

    /// Returns each region once, in the order of its first node.
    fn distinct_regions(&self) -> Vec<&str> {
        let mut seen = BTreeSet::new();
        self.regions.iter().map(String::as_str).filter(|region| seen.insert(*region)).collect()
    }

    fn home(&self, region: &str) -> HomeSpec {
        HomeSpec { survive: self.survive, residency: self.residency.regions.clone(), ..HomeSpec::of_region(region) }
    }

    /// Returns the nodes. Several on one host have consecutive ports.
    pub(super) fn members(&self) -> Vec<PeerConfig> {
        let turns = |list: &[String], turn: u64| list[turn as usize % list.len()].clone();
        let nodes = self.nodes.unwrap_or((self.hosts.len() as u64).min(INITIAL_MEMBERS_MAX));
        (0..nodes)
            .map(|turn| {
                let host = turns(&self.hosts, turn);
                let before = (0..turn).filter(|earlier| turns(&self.hosts, *earlier) == host).count() as u16;
                let [http, quic, peer] = PORTS.map(|port| host::with_port(&host, port + before));
                let region = turns(&self.regions, turn);
                let zone = self.zone(turn as usize, nodes as usize);
                PeerConfig { id: NodeId(turn + 1), region, zone, peer, http, quic }
            })
            .collect()
    }

    /// Returns the zone of the node at an index. Zones are used in turns. If regions are named
    /// once each, every round through them begins one zone later, so that each gets all zones.
    fn zone(&self, turn: usize, nodes: usize) -> String {
        let regions = self.regions.len();
        let is_shifted = self.zones.len() < nodes && self.distinct_regions().len() == regions;
        let at = if is_shifted { turn % regions + turn / regions } else { turn };
        at.checked_rem(self.zones.len()).map(|at| self.zones[at].clone()).unwrap_or_default()
    }

    /// Returns the settings of all nodes.
    pub(super) fn shared(&self) -> Settings {
        let mut shared = settings([
            ("cluster.name", self.name.clone().unwrap_or_default()),
            ("cluster.replicas", REPLICAS.to_string()),
            ("cluster.bootstrap", true.to_string()),
            ("listener.admin_token", self.admin_token.clone()),
            ("tls.http", self.has_http_tls().to_string()),
        ]);
        shared.extend(of_home(&self.home(&self.regions[0])));
        shared.extend(self.partitions.map(|total| ("cluster.partitions".to_owned(), total.to_string())));
        shared.extend(self.backup.as_ref().map(|url| ("backup.url".to_owned(), url.to_string())));
        shared.extend(self.backup_region.clone().map(|region| ("backup.region".to_owned(), region)));
        if self.distinct_regions().len() > 1 {
            shared.extend(TIMERS_BETWEEN_REGIONS.map(|(path, ms)| (path.to_owned(), ms.to_string())));
        }
        shared
    }
}

#[cfg(test)]
impl Plan {
    /// Returns the plan of a cluster `zoo` in the EU, with the defaults of `nethical init`.
    pub fn sample(hosts: &[&str], nodes: u64) -> Self {
        Self {
            name: Some("zoo".into()),
            regions: vec!["eu-west-1".into()],
            zones: Vec::new(),
            hosts: hosts.iter().map(ToString::to_string).collect(),
            nodes: Some(nodes),
            partitions: None,
            survive: None,
            residency: "EU_GDPR".parse().expect("a preset"),
            admin_token: "0123456789abcdef0123456789abcdef".into(),
            aliases: Vec::new(),
            no_tls: false,
            backup: None,
            backup_region: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use nethical_cli::output::exit_code;
    use nethical_protocol::topology::presets::residency_text;

    use super::*;
    use crate::config::Layers;
    use crate::dev::REGIONS;

    /// Returns a plan without a residency. Regions and zones are separated by commas.
    fn spread(regions: &str, zones: &str, nodes: u64) -> Plan {
        let list = |text: &str| text.split_terminator(',').map(str::to_owned).collect();
        let regions = list(regions);
        let zones = list(zones);
        let residency = Residency::default();
        Plan { regions, zones, residency, ..Plan::sample(&["127.0.0.1"], nodes) }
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
        let regions = vec!["eu-west-1".into(), "eu-central-1".into()];
        let members = Plan { regions, ..Plan::sample(&["a", "b"], 3) }.members();
        let rows: Vec<_> = members.iter().map(|node| (node.http.as_str(), node.region.as_str())).collect();
        assert_eq!(rows, [("a:8000", "eu-west-1"), ("b:8000", "eu-central-1"), ("a:8001", "eu-west-1")]);
        assert_eq!(members[2].peer, "a:9101");
    }

    #[test]
    fn every_region_gets_all_zones_unless_each_node_is_given_its_own() {
        let places = |regions, zones, nodes| {
            let members = spread(regions, zones, nodes).members();
            members.iter().map(|member| member.ring_node().place()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(places("a,b,c", "1,2,3", 9), "a/1 b/2 c/3 a/2 b/3 c/1 a/3 b/1 c/2");
        assert_eq!(places("a", "1,2,3", 4), "a/1 a/2 a/3 a/1");
        assert_eq!(places("a,b", "a1,b1,a2,b2", 4), "a/a1 b/b1 a/a2 b/b2");
        assert_eq!(places("a,a,b,b", "1,2", 4), "a/1 a/2 b/1 b/2");
        assert_eq!(places("a,b", "", 2), "a b");
    }

    #[test]
    fn the_ten_env_files_make_one_cluster_with_their_residency_and_privacy() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (cluster, members) = spread(&REGIONS.join(","), "", 10).bootstrap(&dir.path().join("ten")).expect("made");
        let home = |member: &PeerConfig| {
            let config = Some(cluster.join(format!("node-{}/config.toml", member.id)));
            let env_file = Some(format!("{}/../config/{}.env", env!("CARGO_MANIFEST_DIR"), member.region).into());
            let loaded = Layers { config, env_file, ..Layers::default() }.load();
            let config = loaded.config.unwrap_or_else(|| panic!("{:?}", loaded.problems));
            assert_eq!(config.heartbeat_ms, TIMERS_BETWEEN_REGIONS[0].1);
            assert!(!loaded.problems.iter().any(|problem| problem.origin.place.ends_with(".toml")));
            config.home()
        };
        let homes: Vec<HomeSpec> = members.iter().map(home).collect();
        let nodes: Vec<RingNode> = members.iter().map(PeerConfig::ring_node).collect();
        let topology = Topology::initial(&nodes, 3).with_homes(&homes, None, RoundTrips::new()).expect("one cluster");
        let describe = |spec: &HomeSpec| {
            let copies = topology.groups.iter().find(|one| one.home == spec.name).map_or(0, |one| one.wanted.len());
            let redaction = spec.storage_redaction.as_str();
            let privacy = spec.privacy_mode.as_str();
            format!("{} {} {redaction} {privacy} {copies}", spec.name, residency_text(&spec.residency))
        };
        let expected = [
            "us-east-1 ANYWHERE standard standard 3",
            "eu-west-1 EU_GDPR aggressive differential 1",
            "ap-south-1 ANYWHERE standard standard 3",
            "us-west-2 ANYWHERE standard standard 3",
            "ca-central-1 ca-central-1 standard standard 1",
            "sa-east-1 sa-east-1 standard standard 1",
            "eu-central-1 EU_GDPR aggressive differential 1",
            "me-south-1 me-south-1 standard standard 1",
            "ap-northeast-1 ap-northeast-1 standard standard 1",
            "ap-southeast-1 ap-southeast-1 standard standard 1",
        ];
        assert_eq!(homes.iter().map(describe).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_bootstrapped_node_passes_its_own_check_with_fewer_members_than_replicas() {
        let dir = tempfile::tempdir().expect("temporary directory");
        for nodes in [1, 2, 3] {
            let (dir, _) =
                Plan::sample(&["n1.example.org"], nodes).bootstrap(&dir.path().join(nodes.to_string())).expect("made");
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
        assert_eq!(checked(&Plan::sample(&["n1.example.org"], 1)), (true, Vec::new()));
        assert_eq!(checked(&Plan::sample(&["127.0.0.1", "10.0.0.2"], 2)), (true, Vec::new()));
        assert_eq!(checked(&Plan::sample(&["localhost", "::1"], 2)), (false, Vec::new()));
        let (has_tls, warnings) = checked(&Plan { no_tls: true, ..Plan::sample(&["10.0.0.1"], 1) });
        assert!(!has_tls && warnings.len() == 1 && warnings[0].contains("clear text"), "{warnings:?}");
    }

    #[test]
    fn a_weak_admin_token_gets_a_warning_that_does_not_show_it() {
        for token in ["hunter2".to_owned(), "ab".repeat(32)] {
            let (_, warnings) = checked(&Plan { admin_token: token.clone(), ..Plan::sample(&["127.0.0.1"], 1) });
            assert!(warnings.len() == 1 && warnings[0].contains("easy to guess"), "{warnings:?}");
            assert!(!warnings[0].contains(&token));
        }
    }

    #[test]
    fn what_cannot_work_is_refused_in_words_before_anything_is_written() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let region = Some(SurvivalGoal::Region);
        let zone = Some(SurvivalGoal::Zone);
        for (plan, words) in [
            (Plan { regions: vec!["eu-west-2".into()], ..Plan::sample(&["a"], 1) }, "outside the residency EU_GDPR"),
            (spread("a,b", "", 1), "region b would have no node"),
            (Plan { survive: region, ..spread("a,b", "1,2,3", 6) }, "cannot survive the loss of a region"),
            (Plan { survive: zone, ..spread("a", "1,2", 3) }, "cannot survive the loss of a zone"),
        ] {
            let error = plan.bootstrap(&dir.path().join("new")).expect_err(words);
            assert!(exit_code(&error) == Exit::Refused as u8 && error.to_string().contains(words), "{error}");
        }
        assert!(!dir.path().join("new").exists(), "nothing is made");
        assert!(Plan { survive: zone, ..spread("a,b,c", "1,2,3", 9) }.topology().is_ok());
        std::fs::create_dir(dir.path().join("x")).expect("made");
        let used = Plan::sample(&["a"], 1).bootstrap(dir.path()).expect_err("it is not empty");
        assert_eq!(exit_code(&used), Exit::Refused as u8);
    }
}
