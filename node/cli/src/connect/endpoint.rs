//! The command-line flags that select the cluster to connect to.

use clap::Args;

use nethical_protocol::api::Operation;

use crate::connect::current::Selection;
use crate::connect::profile::Profile;
use crate::connect::{http, local};
use crate::output::{Exit, exit_error};

/// The environment variable with a comma-separated list of endpoints. It is used if `--endpoint` is
/// not given.
const ENDPOINT_VARIABLE: &str = "NETHICAL_ENDPOINT";
/// The `--endpoint` value that selects the current cluster. See [`Selection::select`].
pub const ENDPOINT_DEFAULT: &str = "local";

/// The endpoint and credential flags of administrative commands.
#[derive(Debug, Clone, Args)]
pub struct EndpointArgs {
    /// URL of the HTTP API of any node in the cluster, or a comma-separated list, from which the
    /// first ready node is used. For https://, set $NETHICAL_CA to the CA certificate file. The
    /// value `local` selects the cluster of your installed hooks, or else the default address of
    /// `nethical dev`.
    #[arg(long, env = ENDPOINT_VARIABLE, default_value = ENDPOINT_DEFAULT, value_name = "URL")]
    pub endpoint: String,
    /// API key (`nth_…`) or admin token.
    #[arg(long, env = "NETHICAL_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub token: Option<String>,
}

/// The flags of a list command that can be filtered by tenant.
#[derive(Debug, Args)]
pub struct TenantArgs {
    /// Show only results for this tenant.
    #[arg(long)]
    pub tenant: Option<String>,
    #[command(flatten)]
    pub endpoint: EndpointArgs,
}

/// The flags of a paginated list command.
#[derive(Debug, Args)]
pub struct PageArgs {
    /// Show only results for this tenant.
    #[arg(long)]
    pub tenant: Option<String>,
    /// Continue a long list. Pass the cursor that was printed after the previous page of results.
    #[arg(long)]
    pub cursor: Option<String>,
    /// Maximum number of rows to list.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=200))]
    pub limit: u64,
    #[command(flatten)]
    pub endpoint: EndpointArgs,
}

impl EndpointArgs {
    /// Connects to the endpoint and calls one API operation.
    pub async fn call<O: Operation>(&self, operation: O) -> anyhow::Result<O::Response> {
        self.connect()?.call(operation).await
    }

    /// Returns a client for the endpoint. If `--endpoint` lists several, the client uses the first HTTP
    /// endpoint that is ready.
    pub fn connect(&self) -> anyhow::Result<http::AdminClient> {
        Ok(http::AdminClient::first_ready(self.clients()?))
    }

    /// Returns one client for each HTTP endpoint in `--endpoint`. Starts the laptop node if it is selected.
    pub fn clients(&self) -> anyhow::Result<Vec<http::AdminClient>> {
        let selection = Selection::select(self.http_endpoints())?;
        local::start_laptop_at(&selection.endpoints[0])?;
        let client = |server: &String| {
            http::AdminClient::new(server, self.token.clone()).map(|admin| admin.selected_by(selection.source))
        };
        selection.endpoints.iter().map(client).collect()
    }

    /// Returns the `given` tenant, or else that of the profile if the endpoint is the profile's.
    ///
    /// # Errors
    /// Fails with exit code 2 if there is neither.
    pub fn tenant_or_default(&self, given: Option<String>) -> anyhow::Result<String> {
        if let Some(tenant) = given {
            return Ok(tenant);
        }
        let endpoints = Selection::select(self.http_endpoints())?.endpoints;
        let tenant = Profile::covering(&endpoints).and_then(|profile| profile.tenant);
        tenant.ok_or_else(|| exit_error(Exit::Usage, "specify the tenant; `nethical tenant list` shows all tenants"))
    }

    /// Returns `true` if the endpoint is the default, `local`, or an empty list.
    pub fn is_default(&self) -> bool {
        self.endpoint == ENDPOINT_DEFAULT || self.endpoint.split(',').all(|server| server.trim().is_empty())
    }

    /// Returns the HTTP endpoints in `--endpoint`. If it has only other endpoints, returns the flag's
    /// whole value, so that creating the client fails with a helpful message.
    fn http_endpoints(&self) -> Vec<String> {
        if self.is_default() {
            return Vec::new();
        }
        let servers: Vec<String> = self
            .endpoint
            .split(',')
            .map(str::trim)
            .filter(|server| !server.is_empty() && !server.starts_with("quic://"))
            .map(str::to_owned)
            .collect();
        if servers.is_empty() { vec![self.endpoint.clone()] } else { servers }
    }

    /// Builds the endpoint settings for a command in which `--endpoint` and another flag are
    /// mutually exclusive.
    ///
    /// This function reads `$NETHICAL_ENDPOINT` itself. If Clap read the variable, it would act as
    /// if `--endpoint` had been passed, and would reject the other flag.
    pub fn from_flags(endpoint: Option<String>, token: Option<String>) -> Self {
        let endpoint = endpoint.or_else(|| std::env::var(ENDPOINT_VARIABLE).ok());
        Self { endpoint: endpoint.unwrap_or_else(|| ENDPOINT_DEFAULT.to_owned()), token }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_list_of_endpoints_selects_the_default() {
        for (endpoint, is_default) in [("", true), (" , ", true), ("local", true), ("n1:1,", false)] {
            assert_eq!(EndpointArgs { endpoint: endpoint.into(), token: None }.is_default(), is_default, "{endpoint}");
        }
    }
}
