//! The flags that override the connection in the profile, for `hook install`, `hook run` and
//! `hook test`.

use clap::Args;
use itertools::Itertools;

use nethical_protocol::control::{ADMIN_TOKEN_PREFIX, KEY_PREFIX};

use crate::connect::certificates;
use crate::connect::endpoint::ENDPOINT_DEFAULT;
use crate::connect::http::AdminClient;
use crate::connect::profile::Profile;
use crate::output::{Exit, exit_error};

/// The flags that select a hook's cluster and credential.
#[derive(Debug, Clone, Default, Args)]
pub struct ConnectionArgs {
    /// Comma-separated HTTP URLs of the Nethical nodes to request decisions from, tried in order.
    /// For https://, set $NETHICAL_CA to the CA certificate file. The value `local` selects the
    /// local node. Default: the endpoints in the profile.
    #[arg(long = "endpoint", value_name = "URLS", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Tenant of the agent. Default: the tenant of the API key (`coding` on the local node), or
    /// else `default`.
    #[arg(long)]
    pub tenant: Option<String>,
    /// Environment variable from which the hook reads its API key. Set the variable in the coding
    /// agent's environment. Create an API key with `nethical key create`.
    #[arg(long, value_name = "NAME")]
    pub token_variable: Option<String>,
}

impl ConnectionArgs {
    /// Returns `saved` with these flags applied. If the flags name an endpoint that `saved` does not
    /// list, nothing is taken from `saved`. The result has no endpoints if a local node is needed
    /// but `saved` has none.
    ///
    /// The environment is read only if `--endpoint` is given, which an installed hook never does.
    ///
    /// # Errors
    /// Fails with exit code 2 if a flag is malformed.
    pub fn apply(&self, saved: Profile) -> anyhow::Result<Profile> {
        let is_variable_name =
            |name: &String| name.chars().all(|character| character.is_ascii_alphanumeric() || character == '_');
        let is_secret = |name: &String| name.starts_with(KEY_PREFIX) || name.starts_with(ADMIN_TOKEN_PREFIX);
        if !self.token_variable.iter().all(|name| is_variable_name(name) && !is_secret(name)) {
            let message = "--token-variable expects the name of an environment variable, not an API key or a token";
            return Err(exit_error(Exit::Usage, message));
        }

        let mut profile = saved;
        if self.endpoints == [ENDPOINT_DEFAULT] {
            // `local` selects the laptop node, so discard the settings of any other cluster.
            if profile.node_uid.is_none() {
                profile = Profile::default();
            }
        } else if !self.endpoints.is_empty() {
            let origin = |endpoint: &String| AdminClient::new(endpoint.trim(), None).map(|node| node.origin());
            let origins = self.endpoints.iter().map(origin).collect::<anyhow::Result<Vec<String>>>()?;
            if !profile.covers(&origins) {
                profile = Profile::default();
            }
            if profile.node_uid.is_none() && origins.iter().any(|origin| origin.starts_with("https://")) {
                profile.ca = certificates::pem_from_env()?.or(profile.ca);
            }
            profile.endpoints = origins.into_iter().unique().collect();
        }
        profile.tenant = self.tenant.clone().or(profile.tenant);
        profile.token_variable = self.token_variable.clone().or(profile.token_variable);
        Ok(profile)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(endpoints: &[&str]) -> ConnectionArgs {
        ConnectionArgs { endpoints: endpoints.iter().map(|&one| one.to_owned()).collect(), ..ConnectionArgs::default() }
    }

    #[test]
    fn api_keys_and_unusable_endpoints_are_not_written_to_the_profile() {
        let key = ConnectionArgs { token_variable: Some("nth_abc".into()), ..at(&[]) };
        assert!(key.apply(Profile::default()).is_err());
        assert!(at(&["quic://n1:9001"]).apply(Profile::default()).is_err());
    }

    #[test]
    fn an_admin_token_is_not_accepted_as_a_variable_name() {
        let token = ConnectionArgs { token_variable: Some("ntha_5f5f".into()), ..at(&[]) };
        assert!(token.apply(Profile::default()).is_err());
    }

    #[test]
    fn a_saved_credential_is_dropped_if_another_endpoint_is_named() {
        let saved = Profile {
            endpoints: vec!["http://n1:1".into()],
            key: Some("nth_saved".into()),
            token_variable: Some("KEY".into()),
            ..Profile::default()
        };
        let with = |endpoints: &[&str]| at(endpoints).apply(saved.clone()).expect("valid");

        assert_eq!(with(&[]), saved);
        assert_eq!(with(&["n1:1"]), saved);
        let endpoints = vec!["http://n1:1".to_owned(), "http://n2:2".to_owned()];
        assert_eq!(with(&["n1:1", "n2:2"]), Profile { endpoints, ..Profile::default() });
        assert_eq!(with(&["local"]), Profile::default());
    }
}
