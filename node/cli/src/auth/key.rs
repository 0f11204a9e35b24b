//! `nethical key`: creates, lists, rotates and revokes API keys and client certificate credentials.

use std::io::IsTerminal;

use clap::{Args, Subcommand};

use nethical_protocol::api::{
    CreateKey, GetCaller, KeySpec, KeyView, ListKeys, NewKey, RevokeKey, RevokeSpec, RotateKey, RotateKeySpec,
    TenantQuery,
};
use nethical_protocol::control::caller::Role;

use crate::auth::revocation::{Goal, report_revocation};
use crate::connect::endpoint::{EndpointArgs, TenantArgs};
use crate::connect::http::AdminClient;
use crate::connect::user_presence::prompt_confirmation;
use crate::output::{self, Exit, Format, exit_error, print_line, require_acknowledged};
use crate::{one_of, time_args};

/// Create, list, rotate and revoke API keys.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Create an API key and print it. The key is shown only once.
    #[command(after_help = "Roles:\n  \
        agent         an agent that submits its own actions; what it reports about itself is not trusted\n  \
        gateway       a proxy, hook or agent framework that submits actions on behalf of agents\n  \
        auditor       reads the audit trail\n  \
        operator      quarantines and releases agents, approves and denies actions\n  \
        tenant-admin  an operator who also sets limits and creates credentials\n  \
        cluster-admin has full power over the cluster\n\n\
        Examples:\n  nethical key create booking-gateway --role gateway --tenant airline\n  \
        nethical key create booking-bot --role agent --tenant airline --agent booking-bot --ttl 30d\n  \
        nethical key create japan --role gateway --tenant airline --agent 'jp-*' --home tokyo\n  \
        nethical key create ann --role operator --tenant airline\n  \
        nethical key create gateway --role gateway --tenant airline --certificate spiffe://example.org/gateway")]
    Create(CreateArgs),
    /// List valid API keys and certificates, without their secrets.
    #[command(after_help = "Example:\n  nethical key list --tenant airline")]
    List(TenantArgs),
    /// Replace an API key with a new key that has the same permissions.
    #[command(after_help = "Both keys are valid during the --overlap period. Without --overlap, the old key expires \
        immediately, so the command prints a warning and, in a terminal, asks for confirmation. Pass --overlap 0 to \
        skip both.\n\n\
        Example:\n  nethical key rotate 4f1c9a27d0e3 --overlap 1h")]
    Rotate {
        /// Id of the API key to replace, as shown by `nethical key list`.
        id: String,
        /// How long the old key remains valid, such as 1h.
        #[arg(long, value_parser = time_args::parse_seconds, value_name = "TIME")]
        overlap: Option<u64>,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
    /// Revoke an API key and all credentials that were created with it.
    #[command(
        after_help = "Revocation cascades: if key A was used to create or rotate key B, and B to create key C, then \
        revoking A also revokes B and C. If A was rotated, the new key is revoked too, unless you pass \
        --keep-children. The command lists the revoked keys. Once the whole cluster has confirmed the revocation, no \
        node accepts any of them.\n\n\
        Before it revokes the new key of a rotation, the command asks for confirmation. Without a terminal, it \
        continues, unless you rotated the key yourself. It then exits with 3, and you must pass --yes or \
        --keep-children.\n\n\
        It also lists everything else that these keys have changed. Review that list, and then repeat the command with \
        --remove-changes.\n\n\
        Exits with 4 if a node has not confirmed the revocation, and so may still accept a revoked API key. Exits \
        with 10 if a listed item still grants access, or if --remove-changes leaves an item in effect.\n\n\
        Examples:\n  nethical key revoke 4f1c9a27d0e3\n  nethical key revoke 4f1c9a27d0e3 --remove-changes\n  \
        nethical key revoke 4f1c9a27d0e3 --keep-children"
    )]
    Revoke {
        /// Id of the API key or certificate to revoke, as shown by `nethical key list`.
        id: String,
        /// Revoke only this API key, which has not leaked. Credentials that were created with it or that
        /// replaced it stay valid.
        #[arg(long)]
        keep_children: bool,
        /// Also remove the items that the command lists as removable, such as issuers, channels, limits and holds.
        #[arg(long)]
        remove_changes: bool,
        /// Skip the confirmation prompt for an API key that has been rotated.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the person or program that will use the credential.
    name: String,
    /// Role (RBAC), which determines the permissions of the credential.
    #[arg(long, value_parser = one_of(ROLES, role_name))]
    role: Role,
    /// Tenant that the credential is limited to. Required with `--role agent` and
    /// `--role tenant-admin`. Not allowed with `--role cluster-admin`. If omitted, the credential
    /// is valid for all tenants.
    #[arg(long)]
    tenant: Option<String>,
    /// Agent that the credential may submit actions for; `*` matches any text. May be repeated.
    /// Required with `--role agent`. Optional with `--role gateway`: by default, a gateway may act
    /// for all agents of the tenant. Not allowed with other roles.
    #[arg(long = "agent", value_name = "NAME")]
    agents: Vec<String>,
    /// Add the credential's owner to this group of approvers. A policy rule names the groups that
    /// may approve an action in its `@approvers` annotation. May be repeated.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Home of the agents given by --agent (see `nethical cluster home list`). The home determines
    /// the region in which their actions are decided. The assignment is permanent, and also applies
    /// when the agents use another credential.
    #[arg(long, value_name = "HOME")]
    home: Option<String>,
    /// Time until the credential expires, such as 30d. Default: never.
    #[arg(long, value_parser = time_args::parse_seconds, value_name = "TIME")]
    ttl: Option<u64>,
    /// Instead of creating an API key, give the role to callers whose client certificate (mTLS) has
    /// this URI or DNS name.
    #[arg(long, value_name = "NAME")]
    certificate: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// The roles that can be assigned to a credential or granted to an SSO token.
pub(super) const ROLES: [Role; 7] =
    [Role::Agent, Role::Gateway, Role::Auditor, Role::Approver, Role::Operator, Role::TenantAdmin, Role::ClusterAdmin];

/// Returns the command-line spelling of a role.
pub(super) fn role_name(role: Role) -> &'static str {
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
            if overlap.is_none() {
                confirm_immediate_expiry(&id)?;
            }
            let body = RotateKeySpec { overlap_s: overlap.unwrap_or(0) };
            print_new_key(&endpoint.call(RotateKey { id, body }).await?, format)
        }
        KeyCommand::Revoke { id, keep_children, remove_changes, yes, endpoint } => {
            let admin = endpoint.connect()?;
            if !keep_children && !yes {
                confirm_successors(&admin, &id).await?;
            }
            let description = format!("credential {id} revoked");
            let query = RevokeSpec { keep_children, remove_changes };
            report_revocation(&admin.call(RevokeKey { id, query }).await?, &description, Goal::from_spec(query), format)
        }
    }
}

/// Warns that rotating the key `id` cuts off its clients, and asks for confirmation in a terminal. A
/// script continues, because it may be replacing a leaked key.
fn confirm_immediate_expiry(id: &str) -> anyhow::Result<()> {
    output::eprint_line(&format!(
        "warning: without --overlap, key {id} expires immediately, and clients that still use it are rejected"
    ));
    if !std::io::stdin().is_terminal() || prompt_confirmation("Rotate the key without an overlap?") {
        return Ok(());
    }
    let advice = "nothing was rotated; use --overlap 1h to keep the old key valid for an hour, or --overlap 0 to skip \
        this prompt";
    Err(exit_error(Exit::Refused, advice))
}

/// Asks for confirmation if the key `id` has been rotated. Revoking the old key after a rotation is
/// routine in other systems, but here it also revokes the new key.
///
/// A thief must not be able to stop a script from revoking a stolen key by rotating it. Without a
/// terminal, this therefore fails only if the caller rotated the key, using another credential. A
/// failed lookup does not prevent the revocation either.
async fn confirm_successors(admin: &AdminClient, id: &str) -> anyhow::Result<()> {
    let Ok(keys) = admin.call(ListKeys { query: TenantQuery::default() }).await else { return Ok(()) };
    let successors: Vec<&KeyView> = keys.credentials.iter().filter(|key| key.replaces.as_deref() == Some(id)).collect();
    if successors.is_empty() {
        return Ok(());
    }
    for KeyView { id: new_id, by, .. } in &successors {
        output::eprint_line(&format!("warning: {by} rotated this key to {new_id}, which would be revoked too"));
    }

    let may_revoke = if std::io::stdin().is_terminal() {
        prompt_confirmation("Revoke the new key too? Clients that use it will be rejected.")
    } else {
        let caller = admin.call(GetCaller {}).await.ok().map(|caller| caller.credential);
        let is_own_rotation =
            caller.is_some_and(|caller| caller != id && successors.iter().all(|key| key.by == caller));
        !is_own_rotation
    };
    if may_revoke {
        return Ok(());
    }
    let advice = "nothing was revoked; use --keep-children to revoke only the old key, or --yes to revoke both";
    Err(exit_error(Exit::Refused, advice))
}

async fn create(args: CreateArgs, format: Format) -> anyhow::Result<()> {
    let CreateArgs { name, role, tenant, agents, groups, home, ttl, certificate, endpoint } = args;
    let tenant = tenant.unwrap_or_default();
    let ttl_s = ttl.unwrap_or(0);
    let body = KeySpec { name, role, tenant, agents, groups, home, ttl_s, certificate, regions: Vec::new() };
    print_new_key(&endpoint.call(CreateKey { body }).await?, format)
}

/// Prints a new credential. Only the API key is written to standard output, so that a script can
/// capture it.
fn print_new_key(new_key: &NewKey, format: Format) -> anyhow::Result<()> {
    let NewKey { key, credential, ack, backed_up } = new_key;
    output::warn_unless_backed_up(*backed_up);
    if format == Format::Json {
        output::print_json(new_key)?;
        return require_acknowledged(ack);
    }
    let scope = credential.tenant.as_ref().map_or("all tenants".to_owned(), |tenant| format!("tenant {tenant}"));
    let id = &credential.id;
    let role = credential.role.as_str();
    output::eprint_line(&format!("credential {id} named {}: {role} of {scope}", credential.name));
    if let Some(key) = key {
        output::eprint_line("store this API key now; it will not be shown again");
        print_line(key)?;
    }
    require_acknowledged(ack)
}

async fn list(args: TenantArgs, format: Format) -> anyhow::Result<()> {
    let key_list = args.endpoint.call(ListKeys { query: TenantQuery { tenant: args.tenant } }).await?;
    let header = ["ID", "NAME", "ROLE", "TENANT", "AGENTS", "CREATED BY", "EXPIRES"];
    let rows = key_list.credentials.iter().map(key_row);
    format.list(&key_list, &header, rows, "no credentials yet; create one with `nethical key create NAME --role ROLE`")
}

fn key_row(key: &KeyView) -> [String; 7] {
    let agents = if key.agents.is_empty() { "all".to_owned() } else { key.agents.join(", ") };
    let expires = key.until_ns.map_or("never".to_owned(), time_args::format_time);
    let tenant = key.tenant.clone().unwrap_or_else(|| "all".to_owned());
    let groups = if key.groups.is_empty() { String::new() } else { format!(" in {}", key.groups.join(",")) };
    row![key.id, key.name, format!("{}{groups}", key.role.as_str()), tenant, agents, key.by, expires]
}
