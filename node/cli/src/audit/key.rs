//! `nethical audit key`: lists the public keys that are needed to verify the audit trail, and
//! starts key rotations. The command never handles private keys.
//!
//! The cluster signs each checkpoint (a log's size and root hash) with a *log key*. Nodes and
//! independent witnesses add their own signatures with *cosigning keys*. Each rotation of a key
//! starts a new *generation* of that key.

use clap::Subcommand;
use itertools::Itertools;
use serde::Serialize;

use nethical_audit::note::{KeyKind, VerifierKey};
use nethical_audit::signing_keys::generation_of;
use nethical_protocol::api::{ClusterKeyView, GetVerifierKeys, VerifierKeys};

use super::{EndpointArgs, keys_of, time};
use crate::output::{self, Format, or_dash};

pub mod rotate;

/// List and rotate the keys that sign the audit logs.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// List the current and earlier public keys of the audit logs.
    #[command(after_help = "Example:\n  nethical audit key list")]
    List {
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Print the public keys that verify the audit logs, one per line.
    #[command(after_help = "The keys are printed in the C2SP verifier key (vkey) format.\n\n\
        Examples:\n  nethical audit key vkey > logs.vkeys\n  nethical audit key vkey --partition 3\n  \
        nethical audit key vkey --cluster --all\n  nethical audit key vkey --cosigners > nodes.vkeys")]
    Vkey {
        /// Print only the key of this partition's audit log.
        #[arg(long = "partition", value_name = "PARTITION", conflicts_with = "cosigners")]
        group: Option<u32>,
        /// Print only the cluster log's key. The cluster log is an extra log that collects the
        /// signed root hashes of all partitions' audit logs.
        #[arg(long, conflicts_with_all = ["group", "cosigners"])]
        cluster: bool,
        /// Print the nodes' public keys instead of the audit logs' keys. Each node adds its own
        /// signature (a cosignature) to a log's signed root hash.
        #[arg(long)]
        cosigners: bool,
        /// Print the witnesses' public keys instead of the audit logs' keys. A witness is an
        /// independent server that checks and cosigns the audit trail.
        #[arg(long, conflicts_with_all = ["group", "cosigners", "cluster"])]
        witnesses: bool,
        /// Also print the keys that were replaced by rotations, newest first.
        #[arg(long, conflicts_with = "witnesses")]
        all: bool,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Replace the key with which the cluster or a node signs audit logs.
    #[command(after_help = rotate::EXAMPLES)]
    Rotate(rotate::RotateArgs),
}

/// A row of `audit key list`.
#[derive(Debug, Clone, Serialize)]
struct KeyRow {
    name: String,
    /// `log`, `cosigner` or `witness`.
    kind: &'static str,
    /// The key's generation, which starts at 1 and increases with each rotation. Witness keys have
    /// generation 0.
    generation: u32,
    /// The key id as it appears in the signature lines of a checkpoint: eight hex digits.
    id: String,
    /// The key's rotation state: `distributing`, `current`, `overlapping`, `retiring` or `retired`.
    state: String,
    /// Start of the generation, in nanoseconds since the Unix epoch. It is 0 for the initial
    /// generation.
    since_ns: u64,
    until_ns: Option<u64>,
    vkey: String,
}

impl KeyRow {
    /// Creates a row for a key without rotation metadata. The key is shown as `current`.
    fn of(key: &VerifierKey, kind: &'static str, generation: u32) -> Self {
        Self {
            name: key.name().to_owned(),
            kind,
            generation,
            id: format!("{:08x}", key.id()),
            state: "current".to_owned(),
            since_ns: 0,
            until_ns: None,
            vkey: key.to_string(),
        }
    }
}

/// Runs a subcommand of `nethical audit key`.
pub async fn run(command: KeyCommand, format: Format) -> anyhow::Result<()> {
    match command {
        KeyCommand::List { endpoint } => {
            let keys = endpoint.call(GetVerifierKeys {}).await?;
            remark_on_missing(&keys);
            list(&keys, format)
        }
        KeyCommand::Vkey { group, cluster, cosigners, witnesses, all, endpoint } => {
            let keys = endpoint.call(GetVerifierKeys {}).await?;
            let origin = group.map(|group| format!("{}/p/{group}/", keys.cluster));
            let rows = rows(&keys)?;
            let kind = match (cosigners, witnesses) {
                (true, _) => "cosigner",
                (_, true) => "witness",
                _ => "log",
            };
            let is_wanted = |row: &&KeyRow| {
                row.kind == kind
                    && (kind != "log" || is_cluster_log(&keys, &row.name) == cluster)
                    && (all || row.state == "current")
                    && origin.as_ref().is_none_or(|origin| row.name.starts_with(origin))
            };
            if cosigners {
                remark_on_missing(&keys);
            }
            let vkeys: Vec<&String> = rows.iter().filter(is_wanted).map(|row| &row.vkey).collect();
            if let Some(group) = group {
                anyhow::ensure!(
                    !vkeys.is_empty(),
                    "there is no key for partition {group}; see `nethical audit key list`"
                );
            }
            format.print(&vkeys, || vkeys.iter().try_for_each(|vkey| output::print_line(vkey)))
        }
        KeyCommand::Rotate(args) => rotate::run(args, format).await,
    }
}

fn remark_on_missing(keys: &VerifierKeys) {
    for node in &keys.missing_nodes {
        output::remark(&format!("node {node} did not respond, so its cosigning key may be missing from this list"));
    }
}

fn is_cluster_log(keys: &VerifierKeys, name: &str) -> bool {
    keys.cluster_log.split('+').next() == Some(name)
}

/// Lists the log keys, then the nodes' cosigning keys, then the witness keys. The generations of
/// each log or node are listed newest first.
fn rows(keys: &VerifierKeys) -> anyhow::Result<Vec<KeyRow>> {
    let mut rows = Vec::new();
    for newest in keys_of(&keys.vkeys)?.iter().chain(&keys_of(std::slice::from_ref(&keys.cluster_log))?) {
        let known = keys.signing.iter().rev().filter_map(|view| log_row(newest.name(), view));
        let before = rows.len();
        rows.extend(known);
        if rows.len() == before {
            rows.push(KeyRow::of(newest, "log", 1));
        }
    }
    for vkey in keys_of(&keys.all_cosigners())? {
        let text = vkey.to_string();
        let turned = keys.cosigner_keys.iter().find(|view| view.vkey == text);
        let bare = KeyRow::of(&vkey, "cosigner", 1);
        rows.push(turned.map_or(bare.clone(), |view| KeyRow {
            generation: view.generation,
            state: view.state.clone(),
            since_ns: view.since_ns,
            until_ns: view.until_ns,
            ..bare
        }));
    }
    let place = |row: &KeyRow| (row.kind == "cosigner").then(|| (row.name.clone(), u32::MAX - row.generation));
    rows.sort_by_key(place);
    rows.extend(keys_of(&keys.witnesses)?.iter().map(|key| KeyRow::of(key, "witness", 0)));
    Ok(rows)
}

fn log_row(origin: &str, view: &ClusterKeyView) -> Option<KeyRow> {
    let generation = generation_of(view)?;
    let key = VerifierKey::new(origin, KeyKind::Log, generation.public).ok()?;
    let state = view.state.clone();
    let since_ns = view.since_ns;
    let until_ns = view.until_ns;
    Some(KeyRow { state, since_ns, until_ns, ..KeyRow::of(&key, "log", generation.number) })
}

fn list(keys: &VerifierKeys, format: Format) -> anyhow::Result<()> {
    let rows = rows(keys)?;
    if format == Format::Json {
        return output::print_json(&rows);
    }
    let header = ["NAME", "KIND", "GENERATION", "ID", "STATE", "SINCE", "UNTIL"];
    let rows = rows.iter().map(|row| {
        let generation = (row.generation > 0).then_some(row.generation);
        let since = (row.since_ns > 0).then(|| time(row.since_ns));
        row![
            row.name,
            row.kind,
            or_dash(generation),
            row.id,
            row.state,
            or_dash(since),
            or_dash(row.until_ns.map(time))
        ]
    });
    output::print_rows(&header, rows, "this node has no signing key for the audit trail")?;
    keys.signing.iter().filter_map(pending).try_for_each(|line| output::print_line(&line))
}

/// Describes the rotation step that a key generation is in. Returns `None` if it has no step in
/// progress.
fn pending(view: &ClusterKeyView) -> Option<String> {
    let generation = view.generation;
    let nodes = view.awaiting_nodes.iter().join(", ");
    let waits = if nodes.is_empty() { nodes } else { format!("; waiting for nodes {nodes}") };
    let step = match view.state.as_str() {
        "distributing" => format!("is being distributed to the nodes{waits}"),
        "overlapping" => {
            let until = view.until_ns.map_or(String::new(), |until_ns| format!(" until {}", time(until_ns)));
            format!(
                "still signs alongside the new key{until}; to retire it immediately, run `nethical audit key \
                rotate --now`"
            )
        }
        "retiring" => format!("no longer signs and is being destroyed{waits}"),
        _ => return None,
    };
    Some(format!("generation {generation} of the cluster's signing key {step}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nethical_audit::note::Signer;

    #[test]
    fn each_log_lists_all_key_generations_newest_first() {
        let key = |origin: &str, seed| Signer::from_seed(origin, &[seed; 32]).expect("a good name").verifier_key();
        let view = |generation, state: &str, seed| ClusterKeyView {
            generation,
            state: state.to_owned(),
            public: hex::encode(key("any", seed).public()),
            since_ns: 7,
            until_ns: None,
            since_leaf: 0,
            until_leaf: None,
            endorsement: None,
            reason: String::new(),
            awaiting_nodes: vec![3],
        };
        let keys = VerifierKeys {
            cluster: "demo".into(),
            vkeys: vec![key("demo/p/2/1", 2).to_string()],
            cluster_log: key("demo/cluster/1", 2).to_string(),
            signing: vec![view(1, "retiring", 1), view(2, "current", 2)],
            ..VerifierKeys::default()
        };
        let found = rows(&keys).expect("they read");
        let listed: Vec<_> = found.iter().map(|row| (row.name.as_str(), row.generation, row.state.as_str())).collect();
        let partition = "demo/p/2/1";
        let cluster = "demo/cluster/1";
        assert_eq!(
            listed,
            [(partition, 2, "current"), (partition, 1, "retiring"), (cluster, 2, "current"), (cluster, 1, "retiring")]
        );
        assert_eq!(found[1].vkey, key(partition, 1).to_string());
        let waits: Vec<String> = keys.signing.iter().filter_map(pending).collect();
        assert_eq!(
            waits,
            ["generation 1 of the cluster's signing key no longer signs and is being destroyed; waiting for nodes 3"]
        );
        let bare = VerifierKeys { signing: Vec::new(), ..keys };
        assert_eq!(rows(&bare).expect("they read").len(), 2);
    }
}
