//! `nethical audit key`: lists the public keys that are needed to verify the audit trail, and
//! starts key rotations. The command never handles private keys.
//!
//! The cluster signs each checkpoint with a log key, and nodes and witnesses cosign it with their
//! own keys. Each rotation of a key starts a new generation of that key.

use clap::Subcommand;
use itertools::Itertools;
use serde::Serialize;

use nethical_audit::note::{KeyKind, VerifierKey};
use nethical_audit::signing_keys::generation_from_api;
use nethical_protocol::api::{ClusterKeyView, GetVerifierKeys, SigningKeyState, VerifierKeys};

use super::{EndpointArgs, format_time_ms, parse_verifier_keys};
use crate::output::{self, Format, or_dash};

mod rotate;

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
    /// The key's rotation state.
    state: SigningKeyState,
    /// Start of the generation, in nanoseconds since the Unix epoch. It is 0 for the initial
    /// generation.
    since_ns: u64,
    until_ns: Option<u64>,
    vkey: String,
}

impl KeyRow {
    /// Creates a row for a key without rotation metadata. The key is shown as `current`.
    fn new(key: &VerifierKey, kind: &'static str, generation: u32) -> Self {
        Self {
            name: key.name().to_owned(),
            kind,
            generation,
            id: format!("{:08x}", key.id()),
            state: SigningKeyState::Current,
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
            warn_of_missing_nodes(&keys);
            print_keys(&keys, format)
        }
        KeyCommand::Vkey { group, cluster, cosigners, witnesses, all, endpoint } => {
            let keys = endpoint.call(GetVerifierKeys {}).await?;
            let origin = group.map(|group| format!("{}/p/{group}/", keys.cluster));
            let rows = key_rows(&keys)?;
            let kind = match (cosigners, witnesses) {
                (true, _) => "cosigner",
                (_, true) => "witness",
                _ => "log",
            };
            let is_selected = |row: &&KeyRow| {
                // Log keys are either the cluster log's (--cluster) or the partitions', never both.
                let matches_log = kind != "log" || is_cluster_log(&keys, &row.name) == cluster;
                let matches_state = all || row.state == SigningKeyState::Current;
                let matches_partition = origin.as_ref().is_none_or(|origin| row.name.starts_with(origin));
                row.kind == kind && matches_log && matches_state && matches_partition
            };
            if cosigners {
                warn_of_missing_nodes(&keys);
            }
            let vkeys: Vec<&String> = rows.iter().filter(is_selected).map(|row| &row.vkey).collect();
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

fn warn_of_missing_nodes(keys: &VerifierKeys) {
    for node in &keys.missing_nodes {
        output::eprint_line(&format!(
            "node {node} did not respond, so its cosigning key may be missing from this list"
        ));
    }
}

fn is_cluster_log(keys: &VerifierKeys, name: &str) -> bool {
    keys.cluster_log.split('+').next() == Some(name)
}

/// Lists the log keys, then the nodes' cosigning keys, then the witness keys. The generations of
/// each log or node are listed newest first.
fn key_rows(keys: &VerifierKeys) -> anyhow::Result<Vec<KeyRow>> {
    let mut rows = Vec::new();
    for newest in
        parse_verifier_keys(&keys.vkeys)?.iter().chain(&parse_verifier_keys(std::slice::from_ref(&keys.cluster_log))?)
    {
        let generation_rows = keys.signing.iter().rev().filter_map(|view| log_row(newest.name(), view));
        let row_count = rows.len();
        rows.extend(generation_rows);
        // If the node lists no generations, the key is the initial one.
        if rows.len() == row_count {
            rows.push(KeyRow::new(newest, "log", 1));
        }
    }

    for vkey in parse_verifier_keys(&keys.all_cosigners())? {
        let text = vkey.to_string();
        let rotation = keys.cosigner_keys.iter().find(|view| view.vkey == text);
        let base_row = KeyRow::new(&vkey, "cosigner", 1);
        rows.push(rotation.map_or(base_row.clone(), |view| KeyRow {
            generation: view.generation,
            state: view.state,
            since_ns: view.since_ns,
            until_ns: view.until_ns,
            ..base_row
        }));
    }

    // Log keys have the sort key `None`, so the stable sort leaves them first and in their order.
    let sort_key = |row: &KeyRow| (row.kind == "cosigner").then(|| (row.name.clone(), u32::MAX - row.generation));
    rows.sort_by_key(sort_key);
    rows.extend(parse_verifier_keys(&keys.witnesses)?.iter().map(|key| KeyRow::new(key, "witness", 0)));
    Ok(rows)
}

/// Returns the row for one generation of the key of the log `origin`, or `None` if the key is
/// malformed.
fn log_row(origin: &str, view: &ClusterKeyView) -> Option<KeyRow> {
    let generation = generation_from_api(view)?;
    let key = VerifierKey::new(origin, KeyKind::Log, generation.public_key).ok()?;
    let state = view.state;
    let since_ns = view.since_ns;
    let until_ns = view.until_ns;
    Some(KeyRow { state, since_ns, until_ns, ..KeyRow::new(&key, "log", generation.number) })
}

fn print_keys(keys: &VerifierKeys, format: Format) -> anyhow::Result<()> {
    let rows = key_rows(keys)?;
    if format == Format::Json {
        return output::print_json(&rows);
    }
    let header = ["NAME", "KIND", "GENERATION", "ID", "STATE", "SINCE", "UNTIL"];
    let rows = rows.iter().map(|row| {
        let generation = (row.generation > 0).then_some(row.generation);
        let since = (row.since_ns > 0).then(|| format_time_ms(row.since_ns));
        row![
            row.name,
            row.kind,
            or_dash(generation),
            row.id,
            row.state.as_str(),
            or_dash(since),
            or_dash(row.until_ns.map(format_time_ms))
        ]
    });
    output::print_rows(&header, rows, "this node has no signing key for the audit trail")?;
    keys.signing.iter().filter_map(describe_rotation_step).try_for_each(|line| output::print_line(&line))
}

/// Describes the rotation step that a key generation is in. Returns `None` if it has no step in
/// progress.
fn describe_rotation_step(view: &ClusterKeyView) -> Option<String> {
    let generation = view.generation;
    let nodes = view.awaiting_nodes.iter().join(", ");
    let waiting_note = if nodes.is_empty() { nodes } else { format!("; waiting for nodes {nodes}") };
    let step = match view.state {
        SigningKeyState::Distributing => format!("is being distributed to the nodes{waiting_note}"),
        SigningKeyState::Overlapping => {
            let until = view.until_ns.map_or(String::new(), |until_ns| format!(" until {}", format_time_ms(until_ns)));
            format!(
                "still signs alongside the new key{until}; to retire it immediately, run `nethical audit key \
                rotate --now`"
            )
        }
        SigningKeyState::Retiring => format!("no longer signs and is being destroyed{waiting_note}"),
        SigningKeyState::Current | SigningKeyState::Retired => return None,
    };
    Some(format!("generation {generation} of the cluster's signing key {step}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nethical_audit::note::Signer;

    #[test]
    fn each_log_lists_all_key_generations_newest_first() {
        let key = |origin: &str, private_key_byte| {
            Signer::from_private_key(origin, &[private_key_byte; 32]).expect("a good name").verifier_key()
        };
        let view = |generation, state, private_key_byte| ClusterKeyView {
            generation,
            state,
            public: hex::encode(key("any", private_key_byte).public_key()),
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
            signing: vec![view(1, SigningKeyState::Retiring, 1), view(2, SigningKeyState::Current, 2)],
            ..VerifierKeys::default()
        };
        let all_rows = key_rows(&keys).expect("they read");
        let listed: Vec<_> = all_rows.iter().map(|row| (row.name.as_str(), row.generation, row.state)).collect();
        let partition = "demo/p/2/1";
        let cluster = "demo/cluster/1";
        assert_eq!(
            listed,
            [
                (partition, 2, SigningKeyState::Current),
                (partition, 1, SigningKeyState::Retiring),
                (cluster, 2, SigningKeyState::Current),
                (cluster, 1, SigningKeyState::Retiring)
            ]
        );
        assert_eq!(all_rows[1].vkey, key(partition, 1).to_string());
        let waiting_note: Vec<String> = keys.signing.iter().filter_map(describe_rotation_step).collect();
        assert_eq!(
            waiting_note,
            ["generation 1 of the cluster's signing key no longer signs and is being destroyed; waiting for nodes 3"]
        );
        let base_row = VerifierKeys { signing: Vec::new(), ..keys };
        assert_eq!(key_rows(&base_row).expect("they read").len(), 2);
    }
}
