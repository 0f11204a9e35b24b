//! `nethical policy tool`: makes the types of tools' arguments known to policies, and lists them.
//!
//! Types are part of a policy bundle (`cluster/policy/src/facts/tools.rs`), in a file or in a
//! cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use clap::{Args, Subcommand};
use itertools::Itertools;
use serde::Serialize;

use nethical_policy::tools::{Arg, ArgType, Imported, Tools, Untyped, import};
use nethical_policy::{Bundle, PolicyError};
use nethical_protocol::api::{GetPolicy, PolicyQuery, StorePolicy};

use super::bundles::short;
use crate::connect::endpoint::EndpointArgs;
use crate::output::{self, Exit, Format, stop};

/// Largest file of schemas.
const FILE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Make the types of tools' arguments known to policies.
#[derive(Debug, Subcommand)]
pub enum ToolCommand {
    /// Import types from an answer to MCP's tools/list, or from an OpenAPI description.
    #[command(
        after_help = "Reads JSON and YAML. Policies then see each argument with its type, and the tool's default \
        where a call leaves it out. A bundle is refused if it reads an argument that the tool does not have.\n\n\
        The types become a part of the policy bundle. With --bundle, they are written into that file. Otherwise the \
        cluster stores the active bundle with them, and you activate it.\n\n\
        Tells each tool and argument that cannot have a type. Exits with 1 if a tool was left out.\n\n\
        Examples:\n  nethical policy tool import tools.json --bundle shop.cedar\n  \
        nethical policy tool import openapi.yaml --server books --tenant shop"
    )]
    Import(ImportArgs),
    /// List the tools whose types policies know.
    #[command(after_help = "Examples:\n  nethical policy tool list\n  \
    nethical policy tool list --bundle shop.cedar -o json")]
    List(ListArgs),
}

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// File with the schemas of tools.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Tenant whose tools they are; all tenants if omitted.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    tenant: String,
    /// Server of these tools, if others have tools of the same names.
    #[arg(long, value_name = "NAME")]
    server: Option<String>,
    /// File of policies to write the types into, instead of the cluster's active bundle.
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only tools of this tenant, and those of all tenants.
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// File of policies to read, instead of the cluster's active bundle.
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Result of an import, as `-o json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    imported: Vec<String>,
    untyped: Vec<Untyped>,
    /// The file, or the digest of the stored bundle.
    bundle: String,
}

/// Runs the command.
pub async fn run(command: ToolCommand, format: Format) -> anyhow::Result<()> {
    match command {
        ToolCommand::Import(args) => import_file(args, format).await,
        ToolCommand::List(args) => list(args, format).await,
    }
}

async fn import_file(args: ImportArgs, format: Format) -> anyhow::Result<()> {
    let Imported { tools: found, untyped } = schemas(&args.file)?;
    let before = text(args.bundle.as_deref(), &args.endpoint).await?;
    let mut tools = declared(&before)?;
    let mut imported = Vec::new();
    for mut tool in found {
        if let Some(server) = &args.server {
            tool.name = nethical_analysis::names::with_server(&format!("{server}/{}", tool.name));
        }
        tool.tenant.clone_from(&args.tenant);
        imported.push(tool.name.clone());
        tools.put(tool);
    }
    let after = tools.put_into(&before);
    Bundle::check(&after).map_err(|problems| type_error(&problems))?;
    let bundle = store(args.bundle.as_deref(), &args.endpoint, after).await?;
    let report = Report { imported, untyped, bundle };
    print(&report, args.bundle.is_some(), format)?;
    left_out(&report)
}

/// Reads the tools of a file in JSON or YAML.
fn schemas(path: &Path) -> anyhow::Result<Imported> {
    let text = crate::files::read_within(path, FILE_BYTES_MAX)?;
    let usage = |why: String| stop(Exit::Usage, format!("{}: {why}", path.display()));
    let json = match text.trim_start().starts_with(['{', '[']) {
        true => serde_json::from_str(&text).map_err(|error| usage(error.to_string()))?,
        false => serde_saphyr::from_str(&text).map_err(|error| usage(error.to_string()))?,
    };
    import(&json).map_err(usage)
}

/// Text of a bundle: the file's, or that of the active one.
async fn text(file: Option<&Path>, endpoint: &EndpointArgs) -> anyhow::Result<String> {
    match file {
        Some(path) => super::read(path),
        None => Ok(endpoint.call(GetPolicy { query: PolicyQuery::default() }).await?.text),
    }
}

fn declared(text: &str) -> anyhow::Result<Tools> {
    Tools::of(text).map_err(|problems| type_error(&problems))
}

/// The error for a bundle that does not fit the types of its tools.
fn type_error(problems: &[PolicyError]) -> anyhow::Error {
    let messages = problems.iter().map(|problem| format!("  {problem}")).join("\n");
    stop(Exit::Failed, format!("with these types the bundle has problems, so nothing was changed:\n{messages}"))
}

/// Writes a bundle back. Returns the file's name, or the digest.
async fn store(file: Option<&Path>, endpoint: &EndpointArgs, text: String) -> anyhow::Result<String> {
    if let Some(path) = file {
        std::fs::write(path, text).map_err(|error| output::unreadable(path, &error))?;
        return Ok(path.display().to_string());
    }
    Ok(endpoint.call(StorePolicy { query: PolicyQuery::default(), body: text }).await?.digest)
}

fn print(report: &Report, is_file: bool, format: Format) -> anyhow::Result<()> {
    if format == Format::Json {
        return output::print_json(report);
    }
    report.untyped.iter().for_each(|fault| output::remark(&format!("{}: {}", fault.tool, fault.why)));
    let count = report.imported.len();
    if is_file {
        return output::print_line(&format!("types of {count} tools are in {}", report.bundle));
    }
    let digest = short(&report.bundle);
    output::print_line(&format!("types of {count} tools are in bundle {digest}, which is not in force"))?;
    output::remark(&format!("put it in force with `nethical policy activate {digest}`"));
    output::remark(&format!("write it into your own file with `nethical policy show {digest} > FILE`"));
    Ok(())
}

/// Fails if a whole tool has no types.
fn left_out(report: &Report) -> anyhow::Result<()> {
    let named: BTreeSet<&str> = report.untyped.iter().map(|fault| fault.tool.as_str()).collect();
    let is_left_out = |tool: &&&str| {
        let name = nethical_analysis::names::with_server(tool);
        !report.imported.iter().any(|imported| imported.ends_with(&name))
    };
    let left = named.iter().filter(is_left_out).collect_vec();
    ensure!(left.is_empty(), "no types for {}", left.iter().join(", "));
    Ok(())
}

async fn list(args: ListArgs, format: Format) -> anyhow::Result<()> {
    let tools = declared(&text(args.bundle.as_deref(), &args.endpoint).await?)?;
    let is_shown = |tenant: &str| tenant.is_empty() || args.tenant.as_ref().is_none_or(|wanted| wanted == tenant);
    let shown: Vec<_> = tools.iter().filter(|tool| is_shown(&tool.tenant)).collect();
    let rows = shown.iter().map(|tool| {
        let args = tool.args.iter().map(|(name, arg)| described(name, arg)).join(", ");
        let tenant = if tool.tenant.is_empty() { "all" } else { &tool.tenant };
        row![tenant, tool.name, args]
    });
    let header = ["TENANT", "TOOL", "ARGUMENTS"];
    format.list(&shown, &header, rows, "no types yet; import them with `nethical policy tool import FILE`")
}

/// An argument in a table: `amount: number`, `visibility: text = "public"`.
fn described(name: &str, arg: &Arg) -> String {
    let is = match arg.is {
        ArgType::Text => "text",
        ArgType::Number => "number",
        ArgType::Flag => "true or false",
        ArgType::Texts => "texts",
        ArgType::Record => "object",
        ArgType::Any => "anything",
    };
    if arg.default.is_empty() { format!("{name}: {is}") } else { format!("{name}: {is} = {}", arg.default) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_in_yaml_is_read_like_one_in_json() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("api.yaml");
        let text = "paths:\n  /pay:\n    post:\n      operationId: pay\n      parameters:\n        - {name: amount, in: query, schema: {type: number}}\n";
        std::fs::write(&path, text).expect("written");
        let imported = schemas(&path).expect("a description");
        assert_eq!(described("amount", &imported.tools[0].args["amount"]), "amount: number");
        for wrong in ["a: [", "a: 5", "&a [*a, *a]"] {
            std::fs::write(&path, wrong).expect("written");
            assert!(schemas(&path).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_tool_that_was_left_out_makes_the_import_fail() {
        let report = |untyped: &str| Report {
            imported: vec!["books_pay".to_owned()],
            untyped: vec![Untyped { tool: untyped.to_owned(), why: String::new() }],
            bundle: String::new(),
        };
        assert!(left_out(&report("pay")).is_ok(), "only an argument has no type");
        assert_eq!(left_out(&report("refund")).expect_err("left out").to_string(), "no types for refund");
    }
}
