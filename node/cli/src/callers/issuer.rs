//! `nethical auth issuer` declares whose tokens count and what they grant; `nethical auth whoami`
//! shows what the caller's own credential grants.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use itertools::Itertools;

use nethical_protocol::api::{GetCaller, IssuerView, ListIssuers, PutIssuer, RemoveIssuer, RevokeSpec, WhoAmI};
use nethical_protocol::control::caller::Role;
use nethical_protocol::control::{Grant, IssuerSpec};

use super::key::{report_revocation, role_word};
use crate::connect::endpoint::EndpointArgs;
use crate::files::read_text;
use crate::output::{self, Format, report};
use crate::when;

mod grant;

/// Declare, list and remove identity providers whose tokens count as credentials.
#[derive(Debug, Subcommand)]
pub enum IssuerCommand {
    /// Declare an issuer of OpenID Connect tokens, or replace its declaration.
    #[command(after_help = "Grants are read in order, and the first that fits a token counts:\n  \
        ROLE [of TENANT] [for AGENT,...] if CLAIM=VALUE [and CLAIM=VALUE]...\n\n\
        ROLE is one of `nethical key create`, or nobody. * stands for any text. {claim} takes a tenant \
        or agent from the token. /a/b names claim b inside of a.\n\n\
        Examples:\n  nethical auth issuer put corp --url https://login.example.org --audience nethical \\\n    \
        --grant 'cluster-admin if groups=platform' --grant 'operator of airline if groups=airline-ops'\n  \
        nethical auth issuer put ci --url https://token.actions.githubusercontent.com --audience nethical \\\n    \
        --grant 'gateway of airline for deploy-* if repository=example/airline'\n  \
        nethical auth issuer put k8s --url https://kubernetes.default.svc --audience nethical --jwks keys.json \\\n    \
        --grant 'agent of {/kubernetes.io/namespace} for {sub} if sub=system:serviceaccount:*'")]
    Put(Box<PutArgs>),
    /// List the issuers with their grants, and the state of their keys.
    #[command(after_help = "Example:\n  nethical auth issuer list")]
    List(EndpointArgs),
    /// Remove an issuer. Once this is acknowledged, no node admits its tokens.
    #[command(after_help = "Keys that bearers of its tokens created are revoked with it, and theirs in turn. The \
        command lists them. Exits with 4 while some node may still admit one.\n\n\
        Example:\n  nethical auth issuer remove corp")]
    Remove {
        /// Short name of the issuer.
        name: String,
        /// Keep the credentials that bearers of its tokens created.
        #[arg(long)]
        keep_children: bool,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
}

#[derive(Debug, Args)]
pub struct PutArgs {
    /// Short name, with which the ids of its callers begin.
    name: String,
    /// Address of the issuer, exactly as its tokens have it in `iss`.
    #[arg(long)]
    url: String,
    /// Audience of which a token must have one. May be repeated.
    #[arg(long, required = true, value_name = "NAME")]
    audience: Vec<String>,
    /// Rights of some of its tokens. May be repeated; the first that fits counts.
    #[arg(long = "grant", value_parser = grant::parse, value_name = "GRANT")]
    grants: Vec<Grant>,
    /// Claim that names callers in records. People must not be able to change it.
    #[arg(long, value_name = "CLAIM", default_value = "sub")]
    name_claim: String,
    /// Client under which people log in with `nethical auth login`.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Other client whose tokens count, as `azp` names it; `*` for any text. May be repeated.
    #[arg(long = "authorized-party", value_name = "ID")]
    authorized_parties: Vec<String>,
    /// Longest lifetime of a token that counts, such as 1h. Default: 1d.
    #[arg(long, value_parser = when::seconds, value_name = "TIME")]
    max_lifetime: Option<u64>,
    /// Address of its keys, if the issuer does not tell it.
    #[arg(long, value_name = "URL")]
    jwks_url: Option<String>,
    /// File with its keys, for nodes that cannot reach it.
    #[arg(long, value_name = "FILE")]
    jwks: Option<PathBuf>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Runs the command.
pub async fn run(command: IssuerCommand, format: Format) -> anyhow::Result<()> {
    match command {
        IssuerCommand::Put(args) => put(*args, format).await,
        IssuerCommand::List(endpoint) => list(&endpoint, format).await,
        IssuerCommand::Remove { name, keep_children, endpoint } => {
            let revocation =
                endpoint.call(RemoveIssuer { name: name.clone(), query: RevokeSpec { keep_children } }).await?;
            report_revocation(&revocation, &format!("issuer {name} removed"), format)
        }
    }
}

async fn put(args: PutArgs, format: Format) -> anyhow::Result<()> {
    let PutArgs { name, url, audience, grants, name_claim, client_id, jwks_url, jwks, endpoint, .. } = args;
    let has_grants = !grants.is_empty();
    let body = IssuerSpec {
        name: name.clone(),
        url,
        audience,
        grants,
        name_claim: if name_claim == "sub" { String::new() } else { name_claim },
        client_id: client_id.unwrap_or_default(),
        authorized_parties: args.authorized_parties,
        lifetime_s_max: args.max_lifetime,
        jwks_url: jwks_url.unwrap_or_default(),
        jwks: jwks.as_deref().map(read_text).transpose()?.unwrap_or_default(),
    };
    let ack = endpoint.call(PutIssuer { name: name.clone(), body }).await?;
    if !has_grants {
        output::remark("it has no --grant, so its tokens admit nobody yet");
    }
    report(&ack, &format!("issuer {name}"), format)
}

async fn list(endpoint: &EndpointArgs, format: Format) -> anyhow::Result<()> {
    let found = endpoint.call(ListIssuers {}).await?;
    let rows = found.issuers.iter().map(|IssuerView { spec, keys, problem }| {
        let keys = problem.as_ref().map_or(keys.to_string(), |why| format!("{keys}; {why}"));
        row![spec.name, spec.url, spec.audience.join(", "), keys, spec.grants.iter().map(grant::shown).join("\n")]
    });
    let header = ["NAME", "ISSUER", "AUDIENCE", "KEYS", "GRANTS"];
    format.list(&found, &header, rows, "no issuers yet; declare one with `nethical auth issuer put NAME --url URL`")
}

/// Shows who the caller is for the cluster.
pub async fn whoami(endpoint: EndpointArgs, format: Format) -> anyhow::Result<()> {
    let me = endpoint.call(GetCaller {}).await?;
    format.line(&me, &shown(&me))
}

/// Returns a caller in words.
pub fn shown(me: &WhoAmI) -> String {
    if me.role == Role::Public {
        return "nobody: no credential was shown; `nethical auth login` or --token shows one".to_owned();
    }
    let of = me.tenant.as_ref().map_or("all tenants".to_owned(), |tenant| format!("tenant {tenant}"));
    let agents = if me.agents.is_empty() { String::new() } else { format!(", for {}", me.agents.join(", ")) };
    let may = me.permissions.iter().map(|permission| permission.as_str()).join(", ");
    let until = me.until_ns.map(|until_ns| format!("\nuntil {}", when::time(until_ns))).unwrap_or_default();
    let role = role_word(me.role);
    format!("{}: {role} of {of}{agents}\nmay {may}\nrecorded as {}{until}", me.name, me.credential)
}
