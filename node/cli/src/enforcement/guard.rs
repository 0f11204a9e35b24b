//! `nethical guard`: a proxy between a Model Context Protocol (MCP) client and its server.
//!
//! The guard asks the cluster to authorize requests in both directions and to inspect the server's
//! output. Messages that are allowed without changes are forwarded byte for byte.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use anyhow::Context;
use clap::Args;
use reqwest::Url;
use tokio::fs::File;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, mpsc};

use crate::connect::current::DEV_ENDPOINT;
use crate::connect::profile::Profile;
use crate::output::{Exit, eprint_line, exit_error};

mod annotations;
mod authorizer;
mod caller;
mod continuation;
mod exchange;
mod files;
mod http;
mod listing;
mod message;
mod pins;
mod schemas;
mod shutdown;
mod task;
#[cfg(test)]
mod tests;

use authorizer::Authorizer;
use caller::CallerArgs;
use exchange::{Disposition, Exchange};
use pins::{ToolPins, digest};
use shutdown::ShutdownSignals;

/// Maximum size of a message, in bytes. A larger message cannot be checked, so the guard exits.
const MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of messages queued for the server.
const QUEUED_MESSAGES_MAX: usize = 8;
/// The environment variable that holds the agent's API key. It is removed from the server's
/// environment.
const KEY_VARIABLE: &str = "NETHICAL_TOKEN";

/// See `nethical guard --help`.
#[derive(Debug, Args)]
#[command(
    after_help = "In the settings of the MCP client, put `nethical guard --` before the server's command. A denied \
    call returns a tool result that explains the denial. If no Nethical node responds, every call is denied.\n\n\
    If the policy never allows the agent to call a tool, that tool is hidden from the tool list. The cluster inspects \
    the server's output before the client receives it. The server's tool definitions are remembered in \
    ~/.config/nethical/pins. If the server later changes a definition, a person must approve the change.\n\n\
    Examples:\n  nethical guard --agent ann-laptop -- npx -y @modelcontextprotocol/server-filesystem /srv/shop\n  \
    nethical guard --server books --endpoint http://10.0.0.1:8001 --endpoint http://10.0.0.2:8001 -- ./books-mcp\n  \
    nethical guard --server books --upstream http://127.0.0.1:3000/mcp --listen 127.0.0.1:3001"
)]
pub struct GuardArgs {
    /// Agent name under which tool calls are authorized and recorded. Default: the agent that the
    /// API key belongs to, or else `mcp-client`.
    #[arg(long, value_name = "NAME")]
    agent: Option<String>,
    /// Tenant of the agent. Default: the tenant of the API key, or else `default`.
    #[arg(long)]
    tenant: Option<String>,
    /// Name of the session (one task of the agent) that the tool calls belong to. Several
    /// `nethical guard` processes can share a session. Content that the agent reads from one MCP
    /// server then also affects the decisions on its calls to the other servers. Default: `mcp`, or
    /// with --upstream a separate session for each caller.
    #[arg(long, value_name = "NAME")]
    session: Option<String>,
    /// Name for the MCP server. Policies can refer to its tools as `NAME/tool`. Default: the name
    /// of the server's command or the host in --upstream, followed by a digest of any arguments or of the URL.
    #[arg(long, value_name = "NAME")]
    server: Option<String>,
    /// Comma-separated tools of the server that the task may use for changes, such as
    /// 'send_email,create_*', or '' for a task that only reads. Other tools that are not known to be
    /// read-only then require approval, and so does each address that is not yet known.
    #[arg(long, value_name = "TOOLS")]
    task_tools: Option<String>,
    /// Declare that the MCP server's environment already meets this obligation, such as sandbox. An
    /// obligation is a condition that a policy attaches to an allowed tool call. May be repeated.
    #[arg(long = "obligation", value_name = "OBLIGATION")]
    obligations: Vec<String>,
    /// Save the MCP server's tool definitions to this file, which `nethical policy tool import` can
    /// read.
    #[arg(long, value_name = "FILE")]
    save_tools: Option<PathBuf>,
    /// HTTP URLs of the Nethical nodes to request decisions from, in order of preference. May be
    /// repeated. Default: the cluster in the profile that `nethical hook install` saved, or else
    /// `nethical dev`.
    #[arg(long, env = "NETHICAL_ENDPOINT", value_delimiter = ',', value_name = "URL")]
    endpoint: Vec<String>,
    /// API key of the agent (`nth_…`). Default: the API key in the profile.
    #[arg(long, env = KEY_VARIABLE, hide_env_values = true, value_name = "KEY")]
    token: Option<String>,
    /// HTTP URL of a running MCP server. The guard proxies that server instead of starting one with
    /// COMMAND.
    #[arg(long, value_name = "URL", conflicts_with = "command")]
    upstream: Option<Url>,
    /// IP address and port on which to accept connections from MCP clients. Requires --upstream.
    #[arg(long, default_value = "127.0.0.1:8700", value_name = "ADDRESS", requires = "upstream")]
    listen: SocketAddr,
    #[command(flatten)]
    caller: CallerArgs,
    /// Command that starts the MCP server.
    #[arg(last = true, required_unless_present = "upstream", value_name = "COMMAND")]
    command: Vec<String>,
}

impl GuardArgs {
    /// Fills in the connection settings that neither a flag nor a variable has set, by the rules in
    /// docs/reference/profile.md.
    fn apply_profile(&mut self, profile: Option<&Profile>) -> anyhow::Result<()> {
        self.token = self.token.take().filter(|token| !token.is_empty());
        self.endpoint.retain(|endpoint| !endpoint.trim().is_empty());
        let applies = |profile: &&Profile| {
            if !self.endpoint.is_empty() {
                return profile.covers(&self.endpoint);
            }
            // A stored key is valid for only one tenant.
            self.token.is_some() || profile.key.is_none() || self.tenant.is_none() || self.tenant == profile.tenant
        };

        if let Some(profile) = profile.filter(applies) {
            if self.endpoint.is_empty() {
                self.endpoint.clone_from(&profile.endpoints);
            }
            if self.token.is_none() {
                self.token = profile.credential()?;
                self.tenant = self.tenant.take().or_else(|| profile.tenant.clone());
            }
        }
        if self.endpoint.is_empty() {
            self.endpoint.push(DEV_ENDPOINT.to_owned());
        }
        Ok(())
    }

    /// Returns the server's name, which is part of the names of its tools.
    ///
    /// Approvals and their targets are bound to a tool's name, and one program such as `npx` can start many different
    /// servers. A default name therefore ends with a digest of the URL, or of a command that has arguments.
    fn server_name(&self) -> String {
        if let Some(server) = &self.server {
            return server.clone();
        }
        let program = self.command.first().map(Path::new).and_then(Path::file_stem).map(OsStr::to_string_lossy);
        let name = self.upstream.as_ref().and_then(Url::host_str).or(program.as_deref()).unwrap_or_default();
        let identity: Vec<&str> =
            self.upstream.iter().map(Url::as_str).chain(self.command.iter().map(String::as_str)).collect();
        if self.command.len() == 1 { name.to_owned() } else { format!("{name}-{:.8}", digest(&identity)) }
    }

    /// Returns the server's pin file in `directory`. Without `--server`, the server is identified
    /// by its full command line or URL.
    ///
    /// Neither the cluster nor the tenant is part of the identity. Both can change with the profile,
    /// and a new pin file would accept changed tool definitions without approval.
    fn pin_file(&self, directory: &Path) -> ToolPins {
        let mut identity = vec![self.agent.as_deref().unwrap_or_default()];
        match (&self.server, &self.upstream) {
            (Some(server), _) => identity.push(server.as_str()),
            (None, Some(upstream)) => identity.push(upstream.as_str()),
            (None, None) => identity.extend(self.command.iter().map(String::as_str)),
        }
        ToolPins::new(directory, &identity)
    }
}

/// Runs the guard until the server exits, then exits with the server's exit code.
pub fn run(args: GuardArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let code = runtime.block_on(run_proxy(args));
    // Do not wait for the thread that reads standard input, because the client may never write
    // again.
    runtime.shutdown_background();
    match code? {
        0 => Ok(()),
        code => std::process::exit(code.into()),
    }
}

/// Proxies the HTTP server in `--upstream`, or else starts the server's command and relays its
/// standard input and output. Returns the exit code.
async fn run_proxy(mut args: GuardArgs) -> anyhow::Result<u8> {
    let profile = Profile::current()?;
    args.apply_profile(profile.as_ref())?;
    let authorizer = Arc::new(Authorizer::new(&args)?);
    if let Some(upstream) = args.upstream {
        let listen = args.listen;
        let listener = tokio::net::TcpListener::bind(listen).await.with_context(|| format!("listening on {listen}"))?;
        return http::serve(authorizer, listener, upstream).await;
    }

    let exchange = Exchange::new(&authorizer);
    let mut signals = ShutdownSignals::install()?;
    let mut server = start_server(&args.command, profile.and_then(|profile| profile.token_variable))?;
    let to_server = server.stdin.take().context("opening the MCP server's standard input")?;
    let from_server = BufReader::new(server.stdout.take().context("opening the MCP server's standard output")?);
    let client = Mutex::new(unbuffered_stdio(std::io::stdout())?);

    // Both directions send to the server through this queue. The server's side has only a weak
    // sender, so the server's input closes as soon as the client's messages end.
    let (queue, queued) = mpsc::channel(QUEUED_MESSAGES_MAX);
    let server_messages = forward_server_messages(&exchange, from_server, queue.downgrade(), &client);
    let client_messages =
        forward_client_messages(&exchange, BufReader::new(unbuffered_stdio(std::io::stdin())?), queue, &client);
    let client_messages = futures::future::try_join(client_messages, write_queued_messages(queued, to_server));

    // An MCP client shuts down a server by closing the server's input. Keep forwarding the server's
    // output after that.
    let relay = async {
        tokio::select! {
            result = server_messages => result,
            Err(error) = client_messages => Err(error),
        }
    };
    // The relay is fused, because it may already have ended when a signal arrives.
    let mut relay = pin!(futures::FutureExt::fuse(relay));
    let session = async {
        relay.as_mut().await?;
        anyhow::Ok(server.wait().await?)
    };
    let signal = tokio::select! {
        status = session => return Ok(server_exit_code(status?)),
        signal = signals.receive() => signal,
    };

    // Keep relaying while the server shuts down, so that its writes neither block nor fail. The client
    // may already be gone, so an error must not cut the shutdown short.
    let mut stopping = pin!(signals.stop_server(&mut server, signal));
    let status = tokio::select! {
        status = stopping.as_mut() => status,
        _ = relay => stopping.await,
    };
    Ok(server_exit_code(status?))
}

/// Returns an unbuffered handle to standard input or standard output.
fn unbuffered_stdio(stdio: impl AsFd) -> anyhow::Result<File> {
    Ok(File::from_std(stdio.as_fd().try_clone_to_owned()?.into()))
}

/// Starts the MCP server. `token_variable` is a further variable to remove from its environment.
fn start_server(command: &[String], token_variable: Option<String>) -> anyhow::Result<Child> {
    let (program, arguments) = command.split_first().context(
        "no server command was given; put the command that starts the \
        MCP server after --",
    )?;
    // Prevent the server from reading the API key from the guard's memory or environment.
    nethical_platform::protect_memory()?;
    let mut server = Command::new(program);
    server.args(arguments).env_remove(KEY_VARIABLE);
    if let Some(name) = token_variable {
        server.env_remove(name);
    }
    server.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    server.spawn().map_err(|error| {
        exit_error(
            Exit::Usage,
            format!(
                "cannot start {program}: {error}; put the MCP server's \
        command after --"
            ),
        )
    })
}

fn server_exit_code(status: ExitStatus) -> u8 {
    status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(Exit::Failed as u8)
}

/// Checks the client's messages and forwards them in order, until the client closes its output.
async fn forward_client_messages(
    exchange: &Exchange,
    mut reader: impl AsyncBufRead + Unpin,
    server: mpsc::Sender<String>,
    client: &Mutex<impl AsyncWrite + Unpin>,
) -> anyhow::Result<()> {
    while let Some(line) = read_line(&mut reader).await? {
        match exchange.check_client_message(&line).await {
            Disposition::Forward(line) => {
                server.send(line).await.context("the MCP server has stopped reading its input")?
            }
            Disposition::Reply(line) => write_line(&mut *client.lock().await, &line).await?,
        }
    }
    Ok(())
}

/// Writes the queued messages to the server, and closes the server's input after the last message.
async fn write_queued_messages(
    mut queued: mpsc::Receiver<String>,
    mut server: impl AsyncWrite + Unpin,
) -> anyhow::Result<()> {
    while let Some(line) = queued.recv().await {
        write_line(&mut server, &line).await?;
    }
    Ok(())
}

/// Checks and forwards the server's messages until the server closes its output.
async fn forward_server_messages(
    exchange: &Exchange,
    mut reader: impl AsyncBufRead + Unpin,
    server: mpsc::WeakSender<String>,
    client: &Mutex<impl AsyncWrite + Unpin>,
) -> anyhow::Result<()> {
    while let Some(line) = read_line(&mut reader).await? {
        match exchange.check_server_message(&line).await {
            Disposition::Forward(line) => write_line(&mut *client.lock().await, &line).await?,
            // Do not wait for space in the queue. If the server keeps writing without reading,
            // waiting would deadlock both sides.
            Disposition::Reply(line) => {
                let is_queued = server.upgrade().is_some_and(|server| server.try_send(line).is_ok());
                if !is_queued {
                    eprint_line(
                        "nethical guard: denied a request from the MCP server, but could not send the denial to the \
                        server",
                    );
                }
            }
        }
    }
    Ok(())
}

/// Reads one line, including its terminator. Returns `None` at the end of the stream.
async fn read_line(reader: &mut (impl AsyncBufRead + Unpin)) -> anyhow::Result<Option<String>> {
    let mut line = Vec::new();
    reader.take(MESSAGE_BYTES_MAX as u64).read_until(b'\n', &mut line).await?;
    if line.len() == MESSAGE_BYTES_MAX {
        return Err(exit_error(
            Exit::Refused,
            format!("an MCP message exceeds the limit of {MESSAGE_BYTES_MAX} bytes"),
        ));
    }
    // Replace carriage returns inside the line with spaces. JSON treats them as whitespace, but
    // some parsers would start a new message after one.
    let content_length = line.trim_ascii_end().len();
    line[..content_length].iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b' ');
    let text = String::from_utf8(line).context("an MCP message is not UTF-8")?;
    Ok(Some(text).filter(|text| !text.is_empty()))
}

async fn write_line(writer: &mut (impl AsyncWrite + Unpin), line: &str) -> anyhow::Result<()> {
    writer.write_all(line.as_bytes()).await?;
    Ok(writer.flush().await?)
}
