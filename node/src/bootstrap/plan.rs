//! Bootstraps a cluster: assigns a location and addresses to each node, and creates the node
//! directories.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;

use nethical_cli::one_of;
use nethical_cli::output::{Exit, exit_error};
use nethical_env::Clock;
use nethical_env::clock::RealClock;
use nethical_os::objects::StoreLocation;
use nethical_protocol::ids::NodeId;
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::home::{HomeSpec, SurvivalGoal};
use nethical_protocol::topology::presets::{ANYWHERE, Residency};
use nethical_protocol::topology::{RoundTrips, Topology};

use super::settings::{Settings, from_home_spec, from_pairs};
use super::{REPLICAS, provision};
use crate::config::{PeerConfig, admin_token};
use crate::files::{ensure_empty_dir, new_admin_token, write_atomically};
use crate::host::{self, PORTS};

/// Maximum number of initial nodes. With more nodes on one host, the QUIC ports would overlap the
/// peer ports.
const INITIAL_MEMBERS_MAX: u64 = (PORTS[2] - PORTS[1]) as u64;
/// Time for which new node directories can create their cluster. kubeadm's bootstrap tokens last as long.
pub const PERMISSION_LIFETIME_HOURS: u64 = 24;
const PERMISSION_LIFETIME_NS: u64 = PERMISSION_LIFETIME_HOURS * 60 * 60 * 1_000_000_000;
/// The value of `--admin-token` that requests a randomly generated token.
const GENERATE_TOKEN: &str = "generated";
/// Name of the file in the cluster directory that contains the admin token.
pub const ADMIN_TOKEN_FILE: &str = "admin-token";
/// Header comment of the generated configuration files.
pub(super) const HEADER: &str = "Written by `nethical init`. Run `nethical config check` after editing this file.";

/// The options of `nethical init` that describe the new cluster.
#[derive(Debug, Args)]
#[group(requires = "dir")]
pub struct Plan {
    /// Name of the cluster. It is part of the identifier of every audit log and cannot be changed
    /// later.
    #[arg(long, value_name = "NAME", value_parser = host::parse_cluster_name)]
    pub name: Option<String>,
    /// Comma-separated regions in which the nodes run. Each region gets a home with the same name.
    /// A home is a set of partitions whose leaders run in one region.
    #[arg(long = "region", value_name = "REGIONS", value_delimiter = ',',
        value_parser = host::parse_region)]
    pub regions: Vec<String>,
    /// Comma-separated availability zones of the nodes.
    #[arg(long = "zone", value_name = "ZONES", value_delimiter = ',', value_parser = host::parse_zone)]
    pub zones: Vec<String>,
    /// Comma-separated host names or IP addresses at which the nodes reach each other.
    #[arg(long = "host", value_name = "HOSTS", value_delimiter = ',', value_parser = host::parse)]
    pub hosts: Vec<String>,
    /// Number of nodes. Defaults to one per host.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=INITIAL_MEMBERS_MAX))]
    pub nodes: Option<u64>,
    /// Number of partitions (shards) that the cluster's agents are divided among. Defaults to one
    /// per node. Each region starts with at least one partition, and gains more as nodes join.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub partitions: Option<u32>,
    /// Whether the cluster must survive the outage of a whole region or only of an availability
    /// zone. Defaults to the largest outage that the cluster can survive, given the regions and
    /// zones of its nodes.
    #[arg(long, value_name = "GOAL", value_parser = one_of(SurvivalGoal::ALL, SurvivalGoal::as_str))]
    pub survive: Option<SurvivalGoal>,
    /// Data residency: the regions that records must stay in. Give region names or presets such as
    /// EU_GDPR, separated by commas.
    #[arg(long, value_name = "REGIONS", default_value = ANYWHERE)]
    pub residency: Residency,
    /// Bearer token for administrators. By default, a random token is generated.
    #[arg(long, value_name = "TOKEN", default_value = GENERATE_TOKEN, value_parser = parse_admin_token)]
    pub admin_token: String,
    /// Comma-separated extra host names that clients use to reach any node, such as the name of a
    /// load balancer. They are added to every node certificate.
    #[arg(long = "alias", value_name = "NAMES", value_delimiter = ',', value_parser = host::parse)]
    pub aliases: Vec<String>,
    /// Serve HTTP without TLS even on non-loopback hosts, for use behind a proxy or service mesh
    /// that encrypts the traffic. QUIC always uses TLS.
    #[arg(long)]
    pub no_tls: bool,
    /// Object store for continuous backup: an s3://, gs:// or az:// URL, or a directory that all
    /// nodes share.
    #[arg(long, value_name = "URL", value_parser = StoreLocation::parse)]
    pub backup: Option<StoreLocation>,
    /// Region in which the --backup store is located. Required if you set both --backup and
    /// --residency. The region must be one that --residency allows.
    #[arg(long, value_name = "REGION", requires = "backup", value_parser = host::parse_region)]
    pub backup_region: Option<String>,
}

/// Returns the given token, or generates a random token if `text` is [`GENERATE_TOKEN`].
fn parse_admin_token(text: &str) -> anyhow::Result<String> {
    if text == GENERATE_TOKEN {
        return new_admin_token();
    }
    admin_token::check_token(text).map_err(anyhow::Error::msg)?;
    Ok(text.to_owned())
}

impl Plan {
    /// Creates the directories of all nodes. Returns the path of the cluster directory and the
    /// initial members.
    ///
    /// # Errors
    /// Fails with exit code 3, before writing anything, if the directory is not empty or
    /// [`Plan::topology`] rejects the plan.
    pub fn bootstrap(&self, dir: &Path) -> anyhow::Result<(PathBuf, Vec<PeerConfig>)> {
        self.topology()?;
        let dir = ensure_empty_dir(dir, "choose a new directory, or use `nethical node token create` to add a node")?;
        let members = self.members();
        let expires_at_ns = RealClock::new().wall_ns() + PERMISSION_LIFETIME_NS;
        provision(&dir, HEADER, &self.shared_settings(), &members, Some(expires_at_ns))?;
        write_atomically(&dir.join(ADMIN_TOKEN_FILE), self.admin_token.as_bytes())?;
        Ok((dir, members))
    }

    /// Returns `true` if the HTTP listeners use TLS, which is the case if any host is not loopback
    /// and `--no-tls` is not set. The result applies to all nodes, because clients use one URL
    /// scheme for the whole cluster.
    pub fn has_http_tls(&self) -> bool {
        !self.no_tls && !self.hosts.iter().all(|name| host::is_loopback(name))
    }

    /// Returns the initial topology, which assigns the replicas of each partition to nodes. Once
    /// the nodes are running, they measure their round-trip times and may move voting replicas.
    /// Such moves do not change which failures the cluster tolerates.
    ///
    /// # Errors
    /// Fails with exit code 3 if a region has no node, if `--residency` does not allow a node's
    /// region or the backup's region, or if the nodes cannot survive the outage given by
    /// `--survive`.
    pub fn topology(&self) -> anyhow::Result<Topology> {
        let nodes: Vec<RingNode> = self.members().iter().map(PeerConfig::ring_node).collect();
        let home_for_region = |region: &str| {
            if !nodes.iter().any(|node| node.region == region) {
                return Err(format!("region {region} would have no node; add hosts or increase --nodes"));
            }
            self.residency.check_region(region).map(|()| self.home_spec(region))
        };
        if self.backup.is_some() {
            self.check_backup_region().map_err(|message| exit_error(Exit::Refused, message))?;
        }

        let homes: Result<Vec<HomeSpec>, String> = self.distinct_regions().into_iter().map(home_for_region).collect();
        let initial = Topology::initial(&nodes, REPLICAS as usize);
        let planned = homes.and_then(|homes| initial.with_homes(&homes, self.partitions, RoundTrips::new()));
        planned.map_err(|message| exit_error(Exit::Refused, message))
    }

    /// Checks that `--residency` allows the region of the backup store. If no region is given, the
    /// error asks for one.
    fn check_backup_region(&self) -> Result<(), String> {
        let region = self.backup_region.as_deref();
        self.residency.check_region(region.unwrap_or("unknown")).map_err(|message| match region {
            Some(_) => format!("the backup's region {message}"),
            None => "specify the region of the backup store with --backup-region".to_owned(),
        })
    }

    /// Returns the regions without duplicates, in order of first appearance.
    fn distinct_regions(&self) -> Vec<&str> {
        let mut seen = BTreeSet::new();
        self.regions.iter().map(String::as_str).filter(|region| seen.insert(*region)).collect()
    }

    fn home_spec(&self, region: &str) -> HomeSpec {
        HomeSpec { survive: self.survive, residency: self.residency.regions.clone(), ..HomeSpec::for_region(region) }
    }

    /// Returns the initial members. Nodes that share a host get consecutive ports.
    pub(super) fn members(&self) -> Vec<PeerConfig> {
        let round_robin = |list: &[String], index: u64| list[index as usize % list.len()].clone();
        let node_count = self.nodes.unwrap_or((self.hosts.len() as u64).min(INITIAL_MEMBERS_MAX));
        (0..node_count)
            .map(|index| {
                let host = round_robin(&self.hosts, index);
                let port_offset =
                    (0..index).filter(|earlier| round_robin(&self.hosts, *earlier) == host).count() as u16;
                let [http, quic, peer] = PORTS.map(|port| host::with_port(&host, port + port_offset));
                let region = round_robin(&self.regions, index);
                let zone = self.zone(index as usize, node_count as usize);
                PeerConfig { id: NodeId(index + 1), region, zone, peer, http, quic }
            })
            .collect()
    }

    /// Returns the zone of the node at `index`.
    ///
    /// Regions and zones are both assigned round-robin. With regions `a,b` and zones `1,2`, plain
    /// round-robin would yield `a/1 b/2 a/1 b/2`, which puts each region in a single zone. To avoid
    /// that, every pass through the regions starts one zone later: `a/1 b/2 a/2 b/1`. This shift is
    /// not applied if a region is listed more than once.
    fn zone(&self, index: usize, node_count: usize) -> String {
        let region_count = self.regions.len();
        let is_shifted = self.zones.len() < node_count && self.distinct_regions().len() == region_count;
        let zone_index = if is_shifted { index % region_count + index / region_count } else { index };
        zone_index.checked_rem(self.zones.len()).map(|zone_index| self.zones[zone_index].clone()).unwrap_or_default()
    }

    /// Returns the settings that all nodes share.
    pub(super) fn shared_settings(&self) -> Settings {
        let mut shared_settings = from_pairs([
            ("cluster.name", self.name.clone().unwrap_or_default()),
            ("cluster.replicas", REPLICAS.to_string()),
            ("listener.admin_token", admin_token::hashed(&self.admin_token)),
            ("tls.http", self.has_http_tls().to_string()),
        ]);
        if !self.aliases.is_empty() {
            shared_settings.insert("tls.names".to_owned(), self.aliases.join(","));
        }
        shared_settings.extend(from_home_spec(&self.home_spec(&self.regions[0])));
        shared_settings.extend(self.partitions.map(|total| ("cluster.partitions".to_owned(), total.to_string())));
        shared_settings.extend(self.backup.as_ref().map(|url| ("backup.url".to_owned(), url.to_string())));
        shared_settings.extend(self.backup_region.clone().map(|region| ("backup.region".to_owned(), region)));
        shared_settings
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
    use nethical_cluster::runtime::initial_members;
    use nethical_protocol::topology::presets::format_residency;

    use super::*;
    use crate::bootstrap::move_initial_members;
    use crate::config::Layers;
    use crate::dev::REGIONS;

    /// Returns a plan without a data residency restriction. `regions` and `zones` are
    /// comma-separated lists.
    fn spread(regions: &str, zones: &str, nodes: u64) -> Plan {
        let list = |text: &str| text.split_terminator(',').map(str::to_owned).collect();
        let regions = list(regions);
        let zones = list(zones);
        let residency = Residency::default();
        Plan { regions, zones, residency, ..Plan::sample(&["127.0.0.1"], nodes) }
    }

    #[test]
    fn a_cluster_name_must_be_valid_in_a_log_origin() {
        assert!(host::parse_cluster_name("zoo-1.eu_west").is_ok());
        for bad in ["", "a b", "a+b", "a/b", &"x".repeat(65)] {
            assert!(host::parse_cluster_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn hosts_and_regions_are_assigned_round_robin_without_port_collisions() {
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
            members.iter().map(|member| member.ring_node().locality()).collect::<Vec<_>>().join(" ")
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
            assert!(!loaded.problems.iter().any(|problem| problem.origin.source.ends_with(".toml")));
            config.home()
        };
        let homes: Vec<HomeSpec> = members.iter().map(home).collect();
        let nodes: Vec<RingNode> = members.iter().map(PeerConfig::ring_node).collect();
        let topology = Topology::initial(&nodes, 3).with_homes(&homes, None, RoundTrips::new()).expect("one cluster");
        let describe = |spec: &HomeSpec| {
            let copies = topology.groups.iter().find(|one| one.home == spec.name).map_or(0, |one| one.desired.len());
            let redaction = spec.storage_redaction.as_str();
            let privacy = spec.privacy_mode.as_str();
            format!("{} {} {redaction} {privacy} {copies}", spec.name, format_residency(&spec.residency))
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
    fn the_generated_configuration_is_valid_with_fewer_members_than_replicas() {
        let dir = tempfile::tempdir().expect("temporary directory");
        for nodes in [1, 2, 3] {
            let (dir, _) =
                Plan::sample(&["n1.example.org"], nodes).bootstrap(&dir.path().join(nodes.to_string())).expect("made");
            for id in 1..=nodes {
                let config = Some(dir.join(format!("node-{id}/config.toml")));
                let loaded = Layers { config, ..Layers::default() }.load();
                assert!(loaded.problems.is_empty(), "{:?}", loaded.problems);
                let config = loaded.config.expect("sound");
                assert_eq!((config.join_addresses.0.len() as u64, config.replicas), (nodes, REPLICAS));
                assert!(config.keyring_path.exists() && config.data_dir.join(initial_members::FILE).exists());
            }
        }
    }

    #[test]
    fn the_permission_to_create_the_cluster_is_moved_to_another_data_directory_only_once() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (cluster, _) = Plan::sample(&["a"], 1).bootstrap(&dir.path().join("zoo")).expect("made");
        let prepared = cluster.join("node-1/data");
        let has_permission = |data: &Path| {
            move_initial_members(&prepared, data).expect("moved");
            data.join(initial_members::FILE).exists()
        };

        assert!(has_permission(&prepared));
        assert!(has_permission(&dir.path().join("volume")));
        assert!(!has_permission(&dir.path().join("empty-volume")));
    }

    /// Bootstraps the plan. Returns whether the first node's HTTP listener uses TLS, and the
    /// warnings about that node's configuration.
    fn checked(plan: &Plan) -> (bool, Vec<String>) {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (cluster, _) = plan.bootstrap(&dir.path().join("zoo")).expect("made");
        let loaded = Layers { config: Some(cluster.join("node-1/config.toml")), ..Layers::default() }.load();
        let warnings = loaded.problems.iter().map(ToString::to_string).collect();
        (loaded.config.expect("sound").has_http_tls, warnings)
    }

    #[test]
    fn a_non_loopback_http_listener_uses_tls_or_causes_a_warning() {
        assert_eq!(checked(&Plan::sample(&["n1.example.org"], 1)), (true, Vec::new()));
        assert_eq!(checked(&Plan::sample(&["127.0.0.1", "10.0.0.2"], 2)), (true, Vec::new()));
        assert_eq!(checked(&Plan::sample(&["localhost", "::1"], 2)), (false, Vec::new()));
        let (has_tls, warnings) = checked(&Plan { no_tls: true, ..Plan::sample(&["10.0.0.1"], 1) });
        assert!(!has_tls && warnings.len() == 1 && warnings[0].contains("plaintext"), "{warnings:?}");
    }

    #[test]
    fn the_files_of_a_node_do_not_contain_the_admin_token() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let plan = Plan::sample(&["127.0.0.1"], 1);
        let (cluster, _) = plan.bootstrap(&dir.path().join("zoo")).expect("made");
        let config = std::fs::read_to_string(cluster.join("node-1/config.toml")).expect("written");
        assert!(config.contains("admin_token = \"sha256:") && !config.contains(&plan.admin_token), "{config}");
    }

    #[test]
    fn an_impossible_plan_is_refused_with_an_explanation_before_anything_is_written() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let region = Some(SurvivalGoal::Region);
        let zone = Some(SurvivalGoal::Zone);
        for (plan, fragment) in [
            (Plan { regions: vec!["eu-west-2".into()], ..Plan::sample(&["a"], 1) }, "outside the residency EU_GDPR"),
            (spread("a,b", "", 1), "region b would have no node"),
            (Plan { survive: region, ..spread("a,b", "1,2,3", 6) }, "cannot survive the loss of a region"),
            (Plan { survive: zone, ..spread("a", "1,2", 3) }, "cannot survive the loss of a zone"),
        ] {
            let error = plan.bootstrap(&dir.path().join("new")).expect_err(fragment);
            assert!(exit_code(&error) == Exit::Refused as u8 && error.to_string().contains(fragment), "{error}");
        }
        assert!(!dir.path().join("new").exists(), "nothing is made");
        assert!(Plan { survive: zone, ..spread("a,b,c", "1,2,3", 9) }.topology().is_ok());
        std::fs::create_dir(dir.path().join("x")).expect("made");
        let used = Plan::sample(&["a"], 1).bootstrap(dir.path()).expect_err("it is not empty");
        assert_eq!(exit_code(&used), Exit::Refused as u8);
    }
}
