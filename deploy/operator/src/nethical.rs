//! A client for the operations of Nethical's HTTP API that the operator uses.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Method, StatusCode};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

/// Timeout for one request. Just after a node has failed, a change takes up to 15 seconds.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for connecting, which is divided among the addresses of the service.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The members of the cluster and its pending changes.
#[derive(Deserialize)]
pub struct MemberList {
    /// All members, including those that have left.
    pub members: Vec<Member>,
    /// The moves of partitions that are in progress or planned.
    pub moves: Vec<Move>,
}

/// A change to the replicas, the leader or the agents of a partition.
#[derive(Deserialize)]
pub struct Move {
    /// The partition's id.
    pub partition: u32,
    /// The current step, such as `planned` or `copy`.
    pub step: String,
    /// The reason why the step has not completed yet.
    pub waiting_for: String,
}

impl Move {
    /// Returns `true` if the partition is getting a new replica. It may then not survive the loss of a node.
    pub fn changes_voters(&self) -> bool {
        matches!(&*self.step, "copy" | "vote" | "confirm")
    }
}

/// A member of the cluster.
#[derive(Debug, Clone, Deserialize)]
pub struct Member {
    /// The node's id.
    pub node: u64,
    /// The member's state.
    pub state: State,
    /// Whether the responding node can reach the member.
    pub reachable: bool,
    /// The member's addresses, which are unknown until it has started.
    pub addresses: Addresses,
}

/// The addresses of a member.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Addresses {
    /// The `host:port` for connections from other nodes.
    pub peer: String,
}

/// The state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The node's replicas are moving to other nodes.
    #[serde(alias = "lost")]
    Leaving,
    /// The node stores no data. This state is final.
    Left,
    /// The node is joining, serving or drained.
    #[serde(other)]
    Staying,
}

/// An error response (RFC 9457).
#[derive(Debug, Deserialize)]
struct Problem {
    #[serde(skip)]
    status: StatusCode,
    detail: String,
}

impl std::fmt::Display for Problem {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.detail)
    }
}

impl std::error::Error for Problem {}

/// A client for one cluster.
pub struct Client {
    http: reqwest::Client,
    endpoint: String,
    token_file: PathBuf,
}

impl Client {
    /// Creates a client that trusts only the CA in the PEM file `ca`. Like the SDK, it uses no proxy and
    /// does not follow redirects.
    pub fn new(endpoint: String, ca: &Path, token_file: PathBuf) -> anyhow::Result<Self> {
        let pem = std::fs::read(ca).with_context(|| format!("reading {}", ca.display()))?;
        let builder = reqwest::Client::builder().tls_certs_only(Certificate::from_pem_bundle(&pem)?).no_proxy();
        let http = builder.redirect(Policy::none()).timeout(TIMEOUT).connect_timeout(CONNECT_TIMEOUT).build()?;
        Ok(Self { http, endpoint, token_file })
    }

    /// Lists the members. The list may be slightly outdated.
    pub async fn members(&self) -> anyhow::Result<MemberList> {
        self.call(Method::GET, "/v1/members", json!(null)).await
    }

    /// Starts to remove a node. Fails if the other nodes cannot take over its replicas.
    pub async fn remove(&self, node: u64) -> anyhow::Result<()> {
        self.call(Method::POST, &format!("/v1/members/{node}/leave"), json!({})).await.map(|IgnoredAny| ())
    }

    /// Creates a join token for `region`, and returns its id and the token.
    pub async fn create_join_token(&self, region: &str, ttl: Duration) -> anyhow::Result<(String, String)> {
        let spec = json!({"name": "operator", "role": "join", "regions": [region], "ttl_s": ttl.as_secs()});
        let response: Value = self.call(Method::POST, "/v1/keys", spec).await?;
        let field = |path| response.pointer(path).and_then(Value::as_str).map(str::to_owned);
        field("/credential/id").zip(field("/key")).context("the response contains no join token")
    }

    /// Revokes a join token. Succeeds if the token no longer exists.
    pub async fn revoke(&self, id: &str) -> anyhow::Result<()> {
        match self.call(Method::DELETE, &format!("/v1/keys/{id}"), json!(null)).await {
            Ok(IgnoredAny) => Ok(()),
            Err(error) if error.downcast_ref().is_some_and(|one: &Problem| one.status == StatusCode::NOT_FOUND) => {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    async fn call<T: DeserializeOwned>(&self, method: Method, path: &str, body: Value) -> anyhow::Result<T> {
        let token = std::fs::read_to_string(&self.token_file).context("reading the API key")?;
        let mut request = self.http.request(method, format!("{}{path}", self.endpoint)).bearer_auth(token.trim());
        if !body.is_null() {
            request = request.json(&body);
        }

        let response = request.send().await?;
        let status = response.status();
        if status.is_success() {
            return Ok(response.json().await?);
        }
        let problem: Problem = response.json().await.with_context(|| format!("{path} returned {status}"))?;
        Err(Problem { status, ..problem }.into())
    }
}
