//! `nethical audit`: reads, proves, verifies and repairs the audit trail.
//!
//! Verification trusts keys and hashes, never the node that serves the data.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use serde::Serialize;

use nethical_audit::checkpoint::Checkpoint;
use nethical_audit::note::VerifierKey;
use nethical_audit::signing_keys::{Generations, generations_of};
use nethical_audit::tree::Frontier;
use nethical_audit::verify::BadEntry;
use nethical_protocol::api::VerifierKeys;
use nethical_protocol::ids::LogId;

use crate::audit::verify::files;
use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Format};

pub mod cluster_log;
pub mod compare;
pub mod erase;
pub mod export;
pub mod fsck;
pub mod key;
pub mod legal;
pub mod prove;
pub mod query;
pub mod recorded;
pub mod refusals;
pub mod storage;
pub mod tail;
pub mod verify;
pub mod witness;

/// Read, prove and verify the audit trail.
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Verify every log: recompute its root and compare it with the signed checkpoints.
    #[command(
        after_help = "Exits with 0 only if everything verifies. Otherwise it names the first entry that does not.\n\n\
            Examples:\n  nethical audit verify --data nethical-data            (offline, on the files of stopped or running nodes)\n  \
            nethical audit verify --endpoint http://127.0.0.1:8002  (over HTTP)\n  \
            nethical audit verify --proof decision.tlog-proof --key cluster.vkey"
    )]
    Verify(VerifyArgs),
    /// Read all closed segments again, and repair those that disks have damaged.
    #[command(after_help = fsck::EXAMPLES)]
    Fsck(fsck::FsckArgs),
    /// Show the size of each storage tier, or how long a tenant's records are kept.
    #[command(after_help = storage::EXAMPLES)]
    Storage(storage::StorageArgs),
    /// Fetch and check the proof of one decision.
    #[command(
        after_help = "Examples:\n  nethical audit prove 3.1.42\n  nethical audit prove 3.1.42 --out decision.tlog-proof"
    )]
    Prove(prove::ProveArgs),
    /// Show and rotate the keys that sign logs and cosign checkpoints.
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Run a witness: cosign a log's checkpoints, and refuse any that contradicts an earlier one.
    #[command(
        after_help = "The directory remembers what the witness has signed. Never replace it with an older copy.\n\n\
            Examples:\n  nethical audit witness --data w --print-key\n  \
            nethical audit witness --data w --listen 127.0.0.1:8700 --log \"$(nethical audit key vkey --cluster)\""
    )]
    Witness(witness::WitnessArgs),
    /// Erase the records of an agent or a person: make them unreadable everywhere, for good.
    #[command(after_help = "Once the command answers, nobody can read the records. Every node then destroys the keys \
        that could open copies in old logs and snapshots. A node that is down is named, and \
        destroys its keys when it is back.\n\n\
        Every proof stays valid. If the agent acts again, it gets a new key, and its new records \
        are kept.\n\n\
        Examples:\n  nethical audit erase --tenant bank --agent assistant-7 --reason 'ticket 4711'\n  \
        nethical audit erase --tenant bank --person maria@example.org --reason 'GDPR Art. 17' --wait 0")]
    Erase(erase::EraseArgs),
    /// Show the progress of erasures.
    #[command(after_help = "Examples:\n  nethical audit erasures\n  nethical audit erasures 17 -o json")]
    Erasures(erase::ErasuresArgs),
    /// Keep records under a legal hold regardless of their age, and lift such holds.
    #[command(subcommand)]
    LegalHold(legal::LegalHoldCommand),
    /// Find entries in the logs of all partitions.
    #[command(after_help = "Lists the newest entries first. Each page ends with a cursor. --cursor continues there, \
        and neither skips nor repeats an entry.\n\n\
        Exits with 10 if a partition did not answer. It is named, and its entries are missing.\n\n\
        Examples:\n  nethical audit query --tenant airline --agent gpt-4o-airline-00 --limit 20\n  \
        nethical audit query --verdict block --since 7d -o json\n  \
        nethical audit query --tenant airline --tool refund --risk-min 700 --all")]
    Query(query::QueryArgs),
    /// Show calls that were refused before anything was decided.
    #[command(after_help = refusals::EXAMPLES)]
    Refusals(refusals::RefusalsArgs),
    /// Print new entries as they are recorded.
    #[command(after_help = tail::EXAMPLES)]
    Tail(tail::TailArgs),
    /// Export entries as NDJSON, CSV, OCSF or Parquet.
    #[command(after_help = export::EXAMPLES)]
    Export(export::ExportArgs),
    /// Make a signed report for auditors, or verify one.
    Report(crate::report::ReportArgs),
    /// Compare a client's journal (`nethical load --journal`) with the audit trail.
    #[command(after_help = "Exits with 1 if a decision is not recorded as the client was told, or if a request was \
        executed twice.\n\n\
        Examples:\n  nethical load --rps 500 --duration 30 --journal load.journal\n  nethical audit compare load.journal")]
    Compare {
        /// Journal that `nethical load --journal` wrote.
        #[arg(value_name = "FILE")]
        journal: PathBuf,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
}

#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Data directory of one node, or of a whole `nethical dev` cluster. Its files are verified
    /// offline.
    #[arg(long, value_name = "DIR", conflicts_with = "endpoint")]
    data: Option<PathBuf>,
    /// HTTP listener of any node, if --data is not given [env: NETHICAL_ENDPOINT].
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// Verify only these partitions (online).
    #[arg(long = "partition", value_delimiter = ',', value_name = "PARTITION", conflicts_with = "data")]
    group: Vec<u32>,
    /// Verify only this file of `audit prove --out`, without a cluster.
    #[arg(long, value_name = "FILE", requires = "key", conflicts_with_all = ["data", "endpoint", "group"])]
    proof: Option<PathBuf>,
    /// For --proof: a key that `nethical audit key vkey` printed, or a file of such keys.
    #[arg(long, value_name = "KEY|FILE", requires = "proof")]
    key: Option<String>,
    /// Administrator's bearer token.
    #[arg(long, env = "NETHICAL_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,
}

/// The output of `audit verify -o json`.
#[derive(Debug, Clone, Default, Serialize)]
pub struct VerifyReport {
    /// True if everything verifies.
    pub ok: bool,
    /// Number of leaves in all logs; copies of one log count once.
    pub entries: u64,
    /// The sums over all logs.
    #[serde(flatten)]
    pub bodies: BodyCounts,
    /// Number of logs verified.
    #[serde(rename = "partitions")]
    pub groups: u64,
    /// Number of replicas' copies verified (offline).
    pub copies: u64,
    /// Number of checkpoints with a matching root and signature.
    pub checkpoints: u64,
    /// Number of checkpoints in the cluster log whose root matches the log verified here.
    pub covered: u64,
    /// Number of checkpoints in the cluster log that cover more leaves than the only copy verified
    /// here (offline).
    pub beyond: u64,
    /// Number of checkpoints in the cluster log that cover entries which a restore has lost.
    pub lost: u64,
    /// One report for each log.
    pub logs: Vec<LogReport>,
    /// The first entry that does not verify.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_bad: Option<BadEntry>,
}

/// The result for one log.
#[derive(Debug, Clone, Serialize)]
pub struct LogReport {
    /// The log's partition.
    #[serde(rename = "partition")]
    pub group: u32,
    /// The log's era.
    pub era: u32,
    /// Number of leaves.
    pub entries: u64,
    /// Recomputed root hash, hex.
    pub root: String,
    /// Of several copies, the highest numbers.
    #[serde(flatten)]
    pub bodies: BodyCounts,
    /// True if the log verifies.
    pub ok: bool,
}

/// Numbers of bodies that cannot be read here.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct BodyCounts {
    /// Bodies that their log says are erased.
    pub erased: u64,
    /// Erased bodies that are no longer stored.
    pub dropped: u64,
    /// Bodies that are no longer stored because their retention time was over.
    pub expired: u64,
}

impl VerifyReport {
    /// Adds the result of one log, of which the leaves in `tree` are valid.
    fn add(&mut self, log: LogId, tree: &Frontier, bodies: BodyCounts, ok: bool) {
        let entries = tree.size();
        let root = hex::encode(tree.root());
        self.entries += entries;
        self.bodies.erased += bodies.erased;
        self.bodies.dropped += bodies.dropped;
        self.bodies.expired += bodies.expired;
        self.groups += 1;
        self.ok &= ok;
        self.logs.push(LogReport { group: log.group.0, era: log.era, entries, root, bodies, ok });
    }

    /// Adds a log that was fetched with one checkpoint. `fault` is about the leaf after `tree`.
    fn add_fetched(&mut self, log: LogId, tree: &Frontier, bodies: BodyCounts, fault: Option<String>) {
        self.add(log, tree, bodies, fault.is_none());
        match fault {
            Some(reason) => self.blame_leaf(log, tree.size(), reason),
            None => self.checkpoints += 1,
        }
    }

    /// Records a bad entry for which no single segment is at fault.
    fn blame_leaf(&mut self, log: LogId, leaf_index: u64, reason: String) {
        self.blame(BadEntry { group: log.group.0, era: log.era, leaf_index, segment: String::new(), reason });
    }

    /// Records a bad entry. Only the first one is kept.
    pub fn blame(&mut self, bad: BadEntry) {
        self.ok = false;
        self.first_bad.get_or_insert(bad);
    }
}

/// Runs the command.
pub async fn run(command: AuditCommand, format: Format) -> anyhow::Result<()> {
    match command {
        AuditCommand::Verify(args) => verify(args, format).await,
        AuditCommand::Fsck(args) => fsck::run(args, format).await,
        AuditCommand::Storage(args) => storage::run(args, format).await,
        AuditCommand::Prove(args) => prove::run(args, format).await,
        AuditCommand::Key(command) => key::run(command, format).await,
        AuditCommand::Witness(args) => witness::run(args).await,
        AuditCommand::Erase(args) => erase::run(args, format).await,
        AuditCommand::Erasures(args) => erase::list(args, format).await,
        AuditCommand::LegalHold(command) => legal::run(command, format).await,
        AuditCommand::Query(args) => query::run(args, format).await,
        AuditCommand::Refusals(args) => refusals::run(args, format).await,
        AuditCommand::Tail(args) => tail::run(args, format).await,
        AuditCommand::Export(args) => export::run(args, format).await,
        AuditCommand::Report(args) => crate::report::run(args, format).await,
        AuditCommand::Compare { journal, endpoint } => compare::run(&journal, &endpoint, format).await,
    }
}

async fn verify(args: VerifyArgs, format: Format) -> anyhow::Result<()> {
    if let (Some(file), Some(key)) = (&args.proof, &args.key) {
        return prove::verify_saved(file, &trusted_keys(key)?, format);
    }
    let report = match &args.data {
        Some(dir) => files::verify(dir)?,
        None => {
            let endpoint = EndpointArgs::given(args.endpoint, args.token);
            verify::verify(&endpoint.connect()?, &args.group).await?
        }
    };
    format.print(&report, || print(&report))?;
    match &report.first_bad {
        None if report.ok => Ok(()),
        None => bail!("the audit trail does not verify"),
        Some(BadEntry { group, leaf_index, segment, reason, .. }) => {
            let place = if segment.is_empty() { String::new() } else { format!(" ({segment})") };
            bail!("the audit trail does not verify: partition {group}, leaf {leaf_index}{place}: {reason}")
        }
    }
}

fn print(report: &VerifyReport) -> anyhow::Result<()> {
    let header = ["PARTITION", "ERA", "ENTRIES", "ROOT", "VERIFIES"];
    let rows = report.logs.iter().map(|log| {
        let ok = if log.ok { "yes" } else { "NO" };
        row![log.group, log.era, log.entries, log.root, ok]
    });
    output::print_rows(&header, rows, "no logs found")?;
    let VerifyReport { entries, groups, copies, covered, beyond, bodies, .. } = *report;
    let BodyCounts { erased, dropped, expired } = bodies;
    let unless_zero = |count: u64, text: String| if count > 0 { text } else { String::new() };
    if covered + beyond > 0 {
        let beyond = unless_zero(beyond, format!("; {beyond} cover more than the one copy that is here"));
        output::print_line(&format!("{covered} checkpoints in the cluster log fit their logs{beyond}"))?;
    }
    if report.lost > 0 {
        output::print_line(&format!("{} checkpoints cover entries that were lost in a restore", report.lost))?;
    }
    let verdict = if report.ok { "all verify" } else { "NOT ALL VERIFY" };
    let copies = unless_zero(copies, format!(" ({copies} copies)"));
    let dropped = unless_zero(dropped, format!(" ({dropped} of them dropped)"));
    let erased = unless_zero(erased, format!(", {erased} bodies are erased{dropped}"));
    let expired = unless_zero(expired, format!(", {expired} have expired"));
    output::print_line(&format!("{entries} entries in {groups} logs{copies}: {verdict}{erased}{expired}"))
}

/// Parses the verifier keys that a node serves.
pub fn keys_of(vkeys: &[String]) -> anyhow::Result<Vec<VerifierKey>> {
    let parsed = vkeys.iter().map(|vkey| VerifierKey::parse(vkey)).collect::<Result<Vec<_>, _>>();
    parsed.context("the node serves a malformed verifier key")
}

/// Parses the verifier key that a user brings, or reads a file with one a line.
pub fn trusted_keys(given: &str) -> anyhow::Result<Vec<VerifierKey>> {
    const BYTES_MAX: usize = 1024 * 1024;
    let is_key = given.contains('+') && !Path::new(given).exists();
    let text = if is_key { given.to_owned() } else { crate::files::read_within(Path::new(given), BYTES_MAX)? };
    let keys = text.split_whitespace().map(VerifierKey::parse).collect::<Result<Vec<_>, _>>();
    keys.context("--key takes what `nethical audit key vkey` prints")
}

/// The keys that checkpoints are verified with.
pub struct LogKeys {
    /// The keys of all logs and generations, newest first.
    pub all: Vec<VerifierKey>,
    /// The keys that sign checkpoints now.
    pub in_force: Vec<VerifierKey>,
    /// The time in which each generation of keys signed.
    pub generations: Generations,
}

/// Every restore takes a new generation of the cluster's key, so there are no more eras than that.
const ERAS_MAX: u32 = nethical_audit::signing_keys::GENERATIONS_MAX as u32;

impl LogKeys {
    /// The keys of the partitions' logs and of the cluster log, as a node serves them.
    pub fn of(keys: &VerifierKeys) -> anyhow::Result<Self> {
        let newest = [keys_of(&keys.vkeys)?, keys_of(std::slice::from_ref(&keys.cluster_log))?].concat();
        let generations = generations_of(keys);
        if generations.0.is_empty() {
            return Ok(Self { all: newest.clone(), in_force: newest, generations });
        }
        let names = newest.iter().map(VerifierKey::name);
        // The cluster log has checkpoints of earlier eras too.
        let logs = names.clone().filter_map(|name| LogId::of_origin(&keys.cluster, name));
        let earlier = logs.flat_map(|log| (1..log.era.min(ERAS_MAX)).map(move |era| LogId { era, ..log }));
        let origins = names.clone().map(str::to_owned).chain(earlier.map(|log| log.origin(&keys.cluster)));
        let all = origins.flat_map(|origin| generations.keys(&origin)).collect();
        let in_force = names.flat_map(|name| generations.active_keys(name)).collect();
        Ok(Self { all, in_force, generations })
    }

    /// Opens a checkpoint of any log that a key in force has signed.
    fn open(&self, note: &str) -> anyhow::Result<Checkpoint> {
        let claimed = Checkpoint::parse_unverified(note)?;
        Ok(Checkpoint::open(note, &claimed.origin, &self.in_force)?)
    }
}

fn time(at_ns: u64) -> String {
    jiff::Timestamp::from_nanosecond(i128::from(at_ns)).map_or("-".to_owned(), |time| format!("{time:.3}"))
}
