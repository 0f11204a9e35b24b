//! `nethical auth login` and `nethical auth logout`: a person's own token for all commands.

use clap::Args;
use itertools::Itertools;

use nethical_protocol::api::{GetCaller, GetStatus, ListLogins, LoginProvider};

use super::issuer::shown;
use crate::connect::endpoint::EndpointArgs;
use crate::connect::http::Admin;
use crate::connect::provider::Provider;
use crate::connect::session::{self, Login};
use crate::output::{Exit, Format, remark, stop};

pub(super) mod browser;
mod flow;

#[derive(Debug, Args)]
#[command(after_help = "Opens your browser. On a machine without one, it shows a code that you type on another \
    one.\n\nExamples:\n  nethical auth login --endpoint https://n1.example.org:8000\n  nethical auth login --device")]
pub struct LoginArgs {
    /// Short name of the issuer, if the cluster offers several.
    #[arg(long, value_name = "NAME")]
    issuer: Option<String>,
    /// Show a code for another machine's browser, and open none here.
    #[arg(long)]
    device: bool,
    /// Scope to ask for. May be repeated. Default: those of OpenID Connect that the issuer knows.
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Logs in at an issuer that the cluster trusts, and keeps the token.
pub async fn login(args: LoginArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.endpoint.connect()?;
    let offers = admin.clone().anonymous().call(ListLogins {}).await?;
    let LoginProvider { url, client_id, .. } = chosen(offers.issuers, args.issuer.as_deref())?;
    let provider = Provider::discover(&url, &client_id).await?;
    let tokens = match args.device || !browser::is_here() {
        true => flow::by_device(&provider, &args.scopes).await?,
        false => flow::by_browser(&provider, &args.scopes).await?,
    };
    let login = Login::of(vec![admin.origin()], &url, &client_id, &tokens)?;
    let known = admin.with_token(&login.token);
    // A token that the cluster refuses is not kept.
    let me = known.call(GetCaller {}).await?;
    let kept = session::save(Login { servers: servers(&known).await, ..login })?;
    remark(&format!("logged in; the token is in {}", kept.display()));
    format.line(&me, &shown(&me))
}

/// Chooses among the issuers at which people can log in.
fn chosen(offers: Vec<LoginProvider>, name: Option<&str>) -> anyhow::Result<LoginProvider> {
    let names = offers.iter().map(|offer| &offer.name).join(", ");
    let fitting = offers.into_iter().filter(|offer| name.is_none_or(|name| offer.name == name));
    match Itertools::exactly_one(fitting).ok() {
        Some(offer) => Ok(offer),
        _ if names.is_empty() => {
            let hint = "declare one with `nethical auth issuer put NAME … --client-id ID`, or use a key with --token";
            Err(stop(Exit::Refused, format!("nobody can log in at this cluster: {hint}")))
        }
        _ => Err(stop(Exit::Usage, format!("choose an issuer with --issuer: {names}"))),
    }
}

/// Returns the addresses of all nodes of the cluster, as far as the caller may know them.
async fn servers(admin: &Admin) -> Vec<String> {
    let status = admin.call(GetStatus {}).await.ok();
    let nodes = status.map(|status| status.nodes).unwrap_or_default();
    let others = nodes.iter().filter(|node| !node.http.is_empty());
    let others = others.map(|node| admin.of_other(node.http.trim_start_matches("http://")).origin());
    others.chain([admin.origin()]).sorted().dedup().collect()
}

/// Forgets the token, and gives it back to its issuer.
pub async fn logout(endpoint: EndpointArgs, format: Format) -> anyhow::Result<()> {
    let server = endpoint.connect()?.origin();
    let Some(login) = session::forget(&server)? else {
        return Err(stop(Exit::Nobody, format!("nobody is logged in at {server}")));
    };
    if let Some(refresh) = &login.refresh {
        let given_back = async { Provider::discover(&login.issuer, &login.client_id).await?.revoke(refresh).await };
        match given_back.await {
            Ok(true) => {}
            Ok(false) => remark("the issuer takes no tokens back; the login ends there by itself"),
            Err(error) => remark(&format!("the issuer still has the login: {error:#}")),
        }
    }
    format.line(
        &serde_json::json!({ "logged_out": login.servers }),
        &format!("logged out of {}", login.servers.join(", ")),
    )
}
