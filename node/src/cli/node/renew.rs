//! `nethical node renew-certificate`: issues new certificates for initial members and invited
//! nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use nethical_cli::output::{Exit, Format, stop};

use crate::bootstrap::files::replace;
use crate::bootstrap::{LEFT, home, keys};
use crate::certs;
use crate::config::Layers;

/// See `nethical node renew-certificate --help`.
#[derive(Debug, Args)]
#[command(
    after_help = "Run this command on the machine that has the cluster directory, which `nethical init` or `nethical \
    dev` created. The directory must contain the certificate authority's key, ca/ca-key.pem. Afterwards, copy each \
    node's cert.pem and key.pem to its host, replacing the old files. A running node loads the new files within ten \
    seconds. The nodes of `nethical dev` read the files in place, so there is nothing to copy.\n\n\
    Examples:\n  nethical node renew-certificate --cluster zoo\n  nethical node renew-certificate 2 --cluster zoo"
)]
pub struct RenewArgs {
    /// Ids of the nodes whose certificates to renew. Defaults to all nodes in the --cluster
    /// directory.
    #[arg(value_name = "ID")]
    pub ids: Vec<u64>,
    /// Cluster directory created by `nethical init` or `nethical dev`.
    #[arg(long, default_value = "nethical-data", value_name = "DIR")]
    pub cluster: PathBuf,
}

#[derive(Serialize)]
struct Renewed {
    id: u64,
    cert: PathBuf,
    key: PathBuf,
    /// Host names to include in the certificate.
    #[serde(skip)]
    hosts: Vec<String>,
}

/// Runs the command.
pub fn run(args: &RenewArgs, format: Format) -> anyhow::Result<()> {
    let all = renew(&args.cluster, &args.ids)?;
    let rows =
        all.iter().map(|node| [node.id.to_string(), node.cert.display().to_string(), node.key.display().to_string()]);
    format.list(
        &all,
        &["NODE", "CERTIFICATE", "KEY"],
        rows,
        "no node directories found in the cluster directory, so \
        no certificates were renewed",
    )
}

fn renew(cluster: &Path, ids: &[u64]) -> anyhow::Result<Vec<Renewed>> {
    let lacks = || stop(Exit::Usage, format!("{} has no CA key (ca/ca-key.pem)", cluster.display()));
    let authority = keys::read_ca_files(&cluster.join("ca")).ok_or_else(lacks)?;
    let invitations = home::nodes(&cluster.join(home::INVITED)).unwrap_or_default();
    let members = home::nodes(cluster)?;
    let all = invitations.iter().filter_map(|dir| invited(dir)).chain(members.iter().filter_map(|dir| member(dir)));
    let known: BTreeMap<u64, Renewed> = all.map(|node| (node.id, node)).collect();
    if let Some(id) = ids.iter().find(|id| !known.contains_key(id)) {
        return Err(stop(
            Exit::Usage,
            format!("{} has no directory for node {id}, or that node has left the cluster", cluster.display()),
        ));
    }
    let chosen: Vec<Renewed> = known.into_values().filter(|node| ids.is_empty() || ids.contains(&node.id)).collect();
    for node in &chosen {
        let (cert, key) = certs::issue_node(&authority, node.id, &node.hosts)?;
        replace(&node.key, key.as_bytes())?;
        replace(&node.cert, cert.as_bytes())?;
    }
    Ok(chosen)
}

/// Reads a node's id, certificate paths and hosts from its directory. Returns `None` if the node
/// has no valid configuration or has left the cluster.
fn member(directory: &Path) -> Option<Renewed> {
    let config = Layers { config: Some(directory.join("config.toml")), ..Layers::default() }.load().config;
    let config = config.filter(|config| !config.data_dir.join(LEFT).exists())?;
    let hosts = keys::hosts(config.peers.iter().find(|member| member.id == config.node)?);
    Some(Renewed { id: config.node.0, cert: config.cert_path, key: config.key_path, hosts })
}

/// Reads the host that `nethical node invite` recorded for an invited node.
fn invited(directory: &Path) -> Option<Renewed> {
    let id = directory.file_name()?.to_str()?.strip_prefix("node-")?.parse().ok()?;
    let hosts = vec![std::fs::read_to_string(directory.join("host")).ok()?.trim().to_owned()];
    Some(Renewed { id, cert: directory.join("cert.pem"), key: directory.join("key.pem"), hosts })
}

#[cfg(test)]
mod tests {
    use nethical_cli::output::exit_code;

    use super::*;
    use crate::bootstrap::plan::Plan;

    #[test]
    fn only_the_selected_nodes_get_a_new_certificate() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let plan = Plan::sample(&["127.0.0.1"], 2);
        let cluster = plan.bootstrap(&dir.path().join("zoo")).expect("bootstrapped").0;
        let read = |id: u64| std::fs::read_to_string(cluster.join(format!("node-{id}/cert.pem"))).expect("there");
        let before = (read(1), read(2));
        assert_eq!(renew(&cluster, &[2]).expect("renewed").len(), 1);
        assert!(read(1) == before.0 && read(2) != before.1);
        assert_eq!(renew(&cluster, &[]).expect("renewed").len(), 2);
        let refused = renew(&cluster, &[3]).map(drop).expect_err("there is none");
        assert_eq!(exit_code(&refused), Exit::Usage as u8);
        crate::bootstrap::files::make(cluster.join("invited/node-3")).expect("made");
        replace(&cluster.join("invited/node-3/host"), b"n3.example.org").expect("written");
        replace(&cluster.join("node-1/data").join(LEFT), b"").expect("written");
        assert_eq!(renew(&cluster, &[]).expect("renewed").iter().map(|node| node.id).collect::<Vec<_>>(), [2, 3]);
    }
}
