//! `nethical audit cold`: lists the files of the cold tier, and prints the key of one for other
//! programs.
//!
//! The command never reads the object store. It prints the answers of the partitions' leaders.

use clap::Subcommand;

use nethical_protocol::api::{ColdFileView, ColdList, ColdQuery, GiveColdKey, ListColdFiles};
use nethical_protocol::ids::GroupId;

use super::EndpointArgs;
use super::tiers::bytes;
use crate::output::{self, Exit, Format, stop};

/// List the files of the cold tier, and print the key of one for other programs.
#[derive(Debug, Subcommand)]
pub enum ColdCommand {
    /// List the files of the cold tier by partition.
    #[command(after_help = "Lists up to a thousand files of each partition. --from continues behind them.\n\n\
        Exits with 10 if a partition does not answer or a file has a flaw.\n\n\
        Examples:\n  nethical audit cold list\n  nethical audit cold list --partition 3 --from 1310720 -o json")]
    List {
        /// List only files of this partition.
        #[arg(long = "partition", value_name = "PARTITION")]
        group: Option<u32>,
        /// Start at the file that holds this entry, or at the next one.
        #[arg(long, default_value_t = 0, value_name = "ENTRY", requires = "group")]
        from: u64,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Print the key that decrypts one file.
    #[command(after_help = "Keep the key safe. It opens every body in the file, of all tenants, and erasures do not \
        reach copies of the file. The nodes' logs record that the key was given out.\n\n\
        The cluster refuses while the file holds bodies that must go.\n\n\
        Examples:\n  nethical audit cold key 3 1310720\n  nethical audit cold key 3 1310720 -o json")]
    Key {
        /// Partition of the file.
        #[arg(value_name = "PARTITION")]
        group: u32,
        /// First entry of the file, as `audit cold list` shows it.
        #[arg(value_name = "ENTRY")]
        first: u64,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
}

/// Runs the command.
pub async fn run(command: ColdCommand, format: Format) -> anyhow::Result<()> {
    match command {
        ColdCommand::List { group, from, endpoint } => {
            list(&endpoint, ColdQuery { group, from, limit: None }, format).await
        }
        ColdCommand::Key { group, first, endpoint } => {
            let found = endpoint.call(GiveColdKey { partition: GroupId(group), first }).await?;
            format.line(&found, &instructions(&found.file.object, &found.key))
        }
    }
}

async fn list(endpoint: &EndpointArgs, query: ColdQuery, format: Format) -> anyhow::Result<()> {
    let found = endpoint.call(ListColdFiles { query }).await?;
    format.print(&found, || print(&found))?;
    output::require_answers("partitions", &found.awaiting, "")?;
    match found.files.iter().filter(|file| !file.flaw.is_empty()).count() {
        0 => Ok(()),
        flawed => Err(stop(Exit::Unhealthy, format!("something is wrong with {flawed} files"))),
    }
}

fn print(found: &ColdList) -> anyhow::Result<()> {
    let header = ["PARTITION", "ENTRIES", "BODIES", "SIZE", "OBJECT", "FLAW"];
    let rows = found.files.iter().map(row_of);
    output::print_rows(&header, rows, "no segment is in the object store")?;
    for group in &found.more {
        let behind = found.files.iter().filter(|file| file.group == *group).map(|file| file.last + 1).max();
        let from = behind.unwrap_or_default();
        output::print_line(&format!("partition {group} has more: --partition {group} --from {from}"))?;
    }
    Ok(())
}

fn row_of(file: &ColdFileView) -> [String; 6] {
    let flaw = if file.flaw.is_empty() { "-" } else { &file.flaw };
    row![file.group, format!("{}..{}", file.first, file.last), file.bodies, bytes(file.bytes), file.object, flaw]
}

/// Says how to read a file with its key.
fn instructions(object: &str, key: &str) -> String {
    format!(
        "object  {object}\nkey     {key}\n\nIn DuckDB, with the object's place before its name:\n  \
         SET disabled_optimizers = 'filter_pushdown';\n  \
         PRAGMA add_parquet_key('cold', '{key}');\n  \
         SELECT * FROM read_parquet('{object}', encryption_config = {{footer_key: 'cold'}});"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_tells_which_entries_a_file_has_and_what_is_wrong_with_it() {
        let file = ColdFileView {
            group: 3,
            first: 65_536,
            last: 131_071,
            bodies: 65_000,
            bytes: 19_766_000,
            object: "demo/00003-1/a.parquet".to_owned(),
            flaw: String::new(),
        };
        let wanted = ["3", "65536..131071", "65000", "19.8 MB", "demo/00003-1/a.parquet", "-"];
        assert_eq!(row_of(&file), wanted.map(str::to_owned));
        let [.., flaw] = row_of(&ColdFileView { flaw: "the object is not there".to_owned(), ..file });
        assert_eq!(flaw, "the object is not there");
    }
}
