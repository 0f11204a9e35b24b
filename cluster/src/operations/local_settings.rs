//! Compares the settings that should be equal on all nodes, but that each node reads from its own
//! configuration.
//!
//! These settings are not in the control state. A node needs its Raft timers, its clock limit and
//! its backup store before it can read that state. A restore also copies the control state, so a
//! drill would inherit the stores of the production cluster. Witnesses are often reached through a
//! proxy on the node's own host.

use std::collections::BTreeMap;
use std::sync::Arc;

use itertools::Itertools;

use nethical_env::Env;
use nethical_protocol::limits::REVOCATION_BOUND_MS;
use nethical_protocol::topology::Topology;

use crate::runtime::node_report::collect_reports;
use crate::runtime::options::{BackupLocation, Options};
use crate::runtime::rpc::Rpc;

/// Returns this node's values as pairs of configuration key and text. The text omits the parts that
/// may differ between nodes, such as the URL of a witness, which may be that of a local TLS proxy.
pub(super) fn from_options(options: &Options) -> Vec<(String, String)> {
    let witnesses = options.witnesses.iter().map(|witness| witness.key.to_string()).sorted().join(",");
    let settings = [
        ("cluster.replace_after_s", options.replace_after_s.to_string()),
        ("cluster.revocation_bound_s", (REVOCATION_BOUND_MS / 1_000 + options.revocation_extension_s).to_string()),
        ("cluster.clock_jump_max_s", options.clock_jump_max_s.to_string()),
        ("raft.heartbeat_ms", options.timing.heartbeat_ms.to_string()),
        ("raft.election_min_ms", options.timing.election_min_ms.to_string()),
        ("raft.election_max_ms", options.timing.election_max_ms.to_string()),
        ("tls.http", options.has_http_tls.to_string()),
        ("audit.witnesses", witnesses),
    ];
    let all = settings.into_iter().chain(backup_settings(options.backup.as_ref()));
    all.map(|(key, value)| (key.to_owned(), value)).collect()
}

fn backup_settings(location: Option<&BackupLocation>) -> Vec<(&'static str, String)> {
    let Some(BackupLocation { url, region, keys_url, home_urls }) = location else {
        return vec![("backup.url", String::new())];
    };

    // Nodes may mount the main store at different paths.
    let url = if url.starts_with("file://") { "a directory" } else { url.as_str() };
    vec![
        ("backup.url", url.to_owned()),
        ("backup.region", region.clone()),
        ("backup.keys_url", keys_url.clone().unwrap_or_default()),
        ("backup.home_urls", home_urls.iter().map(|(home, url)| format!("{home}={url}")).sorted().join(",")),
    ]
}

/// Returns `true` if all reachable members report the same backup settings as this node. Otherwise,
/// another node may have written to a store that this node does not know.
pub(crate) async fn agree_on_backup(env: &Env, rpc: &Arc<Rpc>, topology: &Topology) -> bool {
    let reports = Box::pin(collect_reports(rpc)).await;
    let mut reachable = env.presence.present_nodes().into_iter();
    let has_reported = |node: u64| reports.iter().any(|report| report.node == node);
    let is_member = |node| topology.active_members().any(|member| member.node == node);
    let have_all_responded = reachable.all(|node| has_reported(node.0) || !is_member(node));
    have_all_responded && have_same_backup(reports.iter().map(|report| report.settings.as_slice()))
}

fn have_same_backup<'a>(nodes: impl Iterator<Item = &'a [(String, String)]>) -> bool {
    let backups = nodes.map(|settings| settings.iter().filter(|(key, _)| key.starts_with("backup.")).collect_vec());
    backups.dedup().count() == 1
}

/// Returns one warning for each setting that has different values on different nodes. Each item of
/// `nodes` is a node id and the result of [`from_options`] on that node.
pub(super) fn differences<'a>(nodes: impl IntoIterator<Item = (u64, &'a [(String, String)])>) -> Vec<String> {
    let mut by_key: BTreeMap<&str, BTreeMap<&str, Vec<u64>>> = BTreeMap::new();
    for (node, settings) in nodes {
        for (key, value) in settings {
            by_key.entry(key.as_str()).or_default().entry(value.as_str()).or_default().push(node);
        }
    }

    let differing = by_key.into_iter().filter(|(_, values)| values.len() > 1);
    differing.map(|(key, values)| describe(key, &values)).collect()
}

fn describe(key: &str, values: &BTreeMap<&str, Vec<u64>>) -> String {
    let mut groups = values.iter().map(|(value, nodes)| {
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        let value = if value.is_empty() { "not set" } else { *value };
        format!("{noun} {}: {value}", nodes.iter().sorted().join(" "))
    });
    format!(
        "{key} differs between nodes ({}); use the same value on every node, and restart the nodes that you change",
        groups.join("; ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the warnings for nodes 1, 2, … with these values of `backup.url`.
    fn warnings(urls: &[Option<&str>]) -> Vec<String> {
        let settings = |url: &Option<&str>| -> Vec<(String, String)> {
            let location = url.map(|url| BackupLocation {
                url: url.to_owned(),
                region: "a".to_owned(),
                keys_url: None,
                home_urls: Vec::new(),
            });
            backup_settings(location.as_ref()).into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
        };
        let nodes: Vec<_> = urls.iter().map(settings).collect();
        differences((1..).zip(nodes.iter().map(Vec::as_slice)))
    }

    #[test]
    fn a_warning_names_the_setting_and_the_value_on_each_node() {
        let expected = "backup.url differs between nodes (node 2: not set; nodes 1 3: s3://a; node 4: s3://b); use \
            the same value on every node, and restart the nodes that you change";
        assert_eq!(warnings(&[Some("s3://a"), None, Some("s3://a"), Some("s3://b")]), [expected]);
    }

    #[test]
    fn only_the_backup_settings_decide_whether_nodes_agree_on_the_backup() {
        let agree = |key: &str| {
            let nodes = ["", "x", ""].map(|value| vec![(key.to_owned(), value.to_owned())]);
            have_same_backup(nodes.iter().map(Vec::as_slice))
        };
        assert!(agree("tls.http"));
        assert!(!agree("backup.url"));
        assert!(!agree("backup.home_urls"));
        assert!(!have_same_backup(std::iter::empty()), "no node has responded");
    }

    #[test]
    fn different_mount_points_of_the_backup_are_not_a_difference() {
        assert_eq!(warnings(&[Some("file:///mnt/a"), Some("file:///mnt/b")]), Vec::<String>::new());
    }
}
