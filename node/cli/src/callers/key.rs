//! `nethical key`: creates, lists, renews and revokes credentials of callers.

use clap::{Args, Subcommand};

use nethical_protocol::api::{
    CreateKey, KeySpec, KeyView, ListKeys, NewKey, Revocation, RevokeKey, RevokeSpec, RotateKey, RotateKeySpec,
    TenantQuery,
};
use nethical_protocol::control::caller::Role;

use crate::connect::endpoint::{EndpointArgs, TenantArgs};
use crate::output::{self, Format, print_line, report, require_acknowledged};
use crate::{one_of, when};

/// Create, list, renew and revoke credentials of callers.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Create a credential and print its key. Nobody can see the key again.
    #[command(
        after_help = "Roles:\n  agent         an agent that asks for itself; what it says about itself binds nothing\n  \
        gateway       an enforcement point that asks for agents: a proxy, a hook, an agent framework\n  \
        auditor       reads the audit trail\n  operator      stops and releases agents, answers approvals\n  \
        tenant-admin  an operator who also sets limits and creates credentials\n  \
        cluster-admin manages tenants, policies and nodes\n\n\
        Examples:\n  nethical key create booking-gateway --role gateway --tenant airline\n  \
        nethical key create booking-bot --role agent --tenant airline --agent booking-bot --ttl 30d\n  \
        nethical key create japan --role gateway --tenant airline --agent 'jp-*' --home tokyo\n  \
        nethical key create ann --role operator --tenant airline\n  \
        nethical key create gateway --role gateway --tenant airline --certificate spiffe://example.org/gateway"
    )]
    Create(CreateArgs),
    /// List credentials in force, without their keys.
    #[command(after_help = "Example:\n  nethical key list --tenant airline")]
    List(TenantArgs),
    /// Create a key in place of another one, with the same rights.
    #[command(after_help = "Both keys are valid for the overlap. Without one, the old key ends at once.\n\n\
        Example:\n  nethical key rotate 4f1c9a27d0e3 --overlap 1h")]
    Rotate {
        /// Id of the old credential.
        id: String,
        /// Time for which the old key stays valid, such as 1h.
        #[arg(long, value_parser = when::seconds, value_name = "TIME")]
        overlap: Option<u64>,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Revoke a credential and all that descend from it. Once this is acknowledged, no node admits
    /// them.
    #[command(after_help = "Keys that it created or rotated are revoked with it, and theirs in turn. The command \
        lists them. Exits with 4 while some node may still admit one.\n\n\
        Examples:\n  nethical key revoke 4f1c9a27d0e3\n  nethical key revoke 4f1c9a27d0e3 --keep-children")]
    Revoke {
        /// Id of the credential.
        id: String,
        /// Keep the credentials that it created.
        #[arg(long)]
        keep_children: bool,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the person or program that will use it.
    name: String,
    /// Role, which says what it may do.
    #[arg(long, value_parser = one_of(ROLES, role_word))]
    role: Role,
    /// Its tenant. Without one, it is of all tenants.
    #[arg(long)]
    tenant: Option<String>,
    /// Agent for which it may ask, `*` for any text. May be repeated. Default: all of its tenant.
    #[arg(long = "agent", value_name = "NAME")]
    agents: Vec<String>,
    /// Group of approvers, as `@approvers` names it, to which the holder belongs. May be repeated.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Home of the agents that --agent names, whichever key asks for them. It never changes.
    #[arg(long, value_name = "HOME")]
    home: Option<String>,
    /// Time until it ends, such as 30d. Default: never.
    #[arg(long, value_parser = when::seconds, value_name = "TIME")]
    ttl: Option<u64>,
    /// URI or DNS name of a client certificate that takes the place of a key.
    #[arg(long, value_name = "NAME")]
    certificate: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The roles that a credential or a grant can have.
pub(super) const ROLES: [Role; 6] =
    [Role::Agent, Role::Gateway, Role::Auditor, Role::Operator, Role::TenantAdmin, Role::ClusterAdmin];

/// Returns a role as people type it.
pub(super) fn role_word(role: Role) -> &'static str {
    match role {
        Role::TenantAdmin => "tenant-admin",
        Role::ClusterAdmin => "cluster-admin",
        other => other.as_str(),
    }
}

/// Runs the command.
pub async fn run(command: KeyCommand, format: Format) -> anyhow::Result<()> {
    match command {
        KeyCommand::Create(args) => create(args, format).await,
        KeyCommand::List(args) => list(args, format).await,
        KeyCommand::Rotate { id, overlap, endpoint } => {
            let body = RotateKeySpec { overlap_s: overlap.unwrap_or(0) };
            show(&endpoint.call(RotateKey { id, body }).await?, format)
        }
        KeyCommand::Revoke { id, keep_children, endpoint } => {
            let what = format!("credential {id} revoked");
            let revocation = endpoint.call(RevokeKey { id, query: RevokeSpec { keep_children } }).await?;
            report_revocation(&revocation, &what, format)
        }
    }
}

/// Reports a revocation, and lists the credentials that were revoked with it.
pub(super) fn report_revocation(answer: &Revocation, what: &str, format: Format) -> anyhow::Result<()> {
    if format == Format::Json {
        output::print_json(&answer)?;
        return require_acknowledged(&answer.ack);
    }
    for key in &answer.revoked {
        let of = key.tenant.as_deref().unwrap_or("all tenants");
        print_line(&format!("also revoked: credential {} of {}, {} of {of}", key.id, key.name, key.role.as_str()))?;
    }
    report(&answer.ack, what, format)
}

async fn create(args: CreateArgs, format: Format) -> anyhow::Result<()> {
    let CreateArgs { name, role, tenant, agents, groups, home, ttl, certificate, endpoint } = args;
    let tenant = tenant.unwrap_or_default();
    let ttl_s = ttl.unwrap_or(0);
    let body = KeySpec { name, role, tenant, agents, groups, home, ttl_s, certificate };
    show(&endpoint.call(CreateKey { body }).await?, format)
}

/// Prints a new credential. Only the key goes to the standard output, so that it can be stored.
fn show(made: &NewKey, format: Format) -> anyhow::Result<()> {
    let NewKey { key, credential, ack } = made;
    if format == Format::Json {
        output::print_json(made)?;
        return require_acknowledged(ack);
    }
    let of = credential.tenant.as_ref().map_or("all tenants".to_owned(), |tenant| format!("tenant {tenant}"));
    let id = &credential.id;
    let role = credential.role.as_str();
    output::remark(&format!("credential {id} of {}: {role} of {of}", credential.name));
    if let Some(key) = key {
        output::remark("store the key now; nobody can see it again");
        print_line(key)?;
    }
    require_acknowledged(ack)
}

async fn list(args: TenantArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.endpoint.connect()?;
    let tenant = args.tenant;
    let found = admin.call(ListKeys { query: TenantQuery { tenant: tenant.clone() } }).await?;
    if found.credentials.is_empty() {
        admin.require_tenant(tenant.as_deref()).await?;
    }
    let header = ["ID", "NAME", "ROLE", "TENANT", "AGENTS", "CREATED BY", "ENDS"];
    let rows = found.credentials.iter().map(row);
    format.list(&found, &header, rows, "no credentials yet; create one with `nethical key create NAME --role ROLE`")
}

fn row(one: &KeyView) -> [String; 7] {
    let agents = if one.agents.is_empty() { "all".to_owned() } else { one.agents.join(", ") };
    let ends = one.until_ns.map_or("never".to_owned(), when::time);
    let tenant = one.tenant.clone().unwrap_or_else(|| "all".to_owned());
    let groups = if one.groups.is_empty() { String::new() } else { format!(" in {}", one.groups.join(",")) };
    row![one.id, one.name, format!("{}{groups}", one.role.as_str()), tenant, agents, one.by, ends]
}
