//! `nethical guard`: stands between an MCP client and its server, and has the cluster judge what
//! they ask of each other and what the server says. Messages that may pass keep their bytes.

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use anyhow::Context;
use clap::Args;
use reqwest::Url;
use tokio::fs::File;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, mpsc};

use crate::output::{Exit, remark, stop};

mod exchange;
mod http;
mod judge;
mod listing;
mod message;
mod pins;
mod schemas;
#[cfg(test)]
mod tests;

use exchange::{Exchange, Step};
use judge::Judge;
use pins::Pins;

/// Longest message. Longer ones end the guard, because nobody could check them.
const MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Messages that wait until the server reads them.
const QUEUED_MAX: usize = 8;
/// Environment variable with the caller's key. The server must not see it.
const KEY_VARIABLE: &str = "NETHICAL_TOKEN";

/// See `nethical guard --help`.
#[derive(Debug, Args)]
#[command(
    after_help = "Write it in front of the server's command, in the settings of the MCP client. A denied call comes \
        back as a result that says why. If no endpoint answers, every call is denied.\n\n\
        Tools that the agent may never call are left out of the list of tools. All that the server says is reported \
        to the cluster before the client gets it. Definitions of tools are pinned in ~/.config/nethical/pins, and a \
        change needs an approval.\n\n\
        Examples:\n  nethical guard --agent ann-laptop -- npx -y @modelcontextprotocol/server-filesystem /srv/shop\n  \
        nethical guard --server books --endpoint http://10.0.0.1:8001 --endpoint http://10.0.0.2:8001 -- ./books-mcp\n  \
        nethical guard --server books --upstream http://127.0.0.1:3000/mcp --listen 127.0.0.1:3001"
)]
pub struct GuardArgs {
    /// Name of the agent in decisions. Default: that of its key, else `mcp-client`.
    #[arg(long, value_name = "NAME")]
    agent: Option<String>,
    /// Tenant of the agent. Default: that of its key, else `default`.
    #[arg(long)]
    tenant: Option<String>,
    /// Session in decisions. What an agent reads through one guard counts at all guards of its session.
    #[arg(long, default_value = "mcp", value_name = "NAME")]
    session: String,
    /// Name of the server: policies can write `NAME/tool`. Default: name of the command or host.
    #[arg(long, value_name = "NAME")]
    server: Option<String>,
    /// Obligation that the server's surroundings fulfil, such as sandbox. May be repeated.
    #[arg(long = "obligation", value_name = "OBLIGATION")]
    obligations: Vec<String>,
    /// Write the tools that the server lists into this file, for `nethical policy tool import`.
    #[arg(long, value_name = "FILE")]
    save_tools: Option<PathBuf>,
    /// HTTP listeners to ask, in order of preference. May be repeated.
    #[arg(
        long,
        env = "NETHICAL_ENDPOINT",
        value_delimiter = ',',
        default_value = "http://127.0.0.1:8001",
        value_name = "URL"
    )]
    endpoint: Vec<String>,
    /// Key of the agent: `nth_…`.
    #[arg(long, env = KEY_VARIABLE, hide_env_values = true, value_name = "KEY")]
    token: Option<String>,
    /// Guard a server that listens on HTTP already, instead of starting one.
    #[arg(long, value_name = "URL", conflicts_with = "command")]
    upstream: Option<Url>,
    /// Address for the clients of that server.
    #[arg(long, default_value = "127.0.0.1:8700", value_name = "ADDRESS", requires = "upstream")]
    listen: SocketAddr,
    /// Command that starts the server.
    #[arg(last = true, required_unless_present = "upstream", value_name = "COMMAND")]
    command: Vec<String>,
}

impl GuardArgs {
    fn server(&self) -> String {
        let program = self.command.first().map(Path::new).and_then(Path::file_stem);
        let host = self.upstream.as_ref().and_then(Url::host_str).map(str::to_owned);
        self.server.clone().or(host).or(program.map(|name| name.to_string_lossy().into_owned())).unwrap_or_default()
    }

    /// Returns the server's pins in a directory. Without `--server`, the whole command or URL
    /// identifies it, because one program such as `npx` starts many servers.
    fn pins(&self, directory: &Path) -> Pins {
        let mut identity = vec![self.tenant.as_deref().unwrap_or_default(), self.agent.as_deref().unwrap_or_default()];
        match (&self.server, &self.upstream) {
            (Some(server), _) => identity.push(server.as_str()),
            (None, Some(upstream)) => identity.push(upstream.as_str()),
            (None, None) => identity.extend(self.command.iter().map(String::as_str)),
        }
        Pins::new(directory, &identity)
    }
}

/// Runs the server until it ends, and exits with its code.
pub fn run(args: GuardArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let code = runtime.block_on(guard(args));
    // A thread still reads from the client, which may never write again.
    runtime.shutdown_background();
    match code? {
        0 => Ok(()),
        code => std::process::exit(code.into()),
    }
}

async fn guard(args: GuardArgs) -> anyhow::Result<u8> {
    let judge = Arc::new(Judge::new(&args)?);
    if let Some(upstream) = args.upstream {
        return http::serve(judge, args.listen, upstream).await;
    }
    let exchange = Exchange::new(&judge);
    let mut server = start(&args.command)?;
    let to_server = server.stdin.take().context("the server's input")?;
    let from_server = BufReader::new(server.stdout.take().context("the server's output")?);
    let client = Mutex::new(stream(std::io::stdout())?);
    let mut terminated = signal(SignalKind::terminate())?;
    let (queue, queued) = mpsc::channel(QUEUED_MAX);
    let answers = answers(&exchange, from_server, queue.downgrade(), &client);
    let requests = requests(&exchange, BufReader::new(stream(std::io::stdin())?), queue, &client);
    let requests = futures::future::try_join(requests, deliver(queued, to_server));
    // The client ends a server by closing its input. What the server still says is passed on.
    let whole = async {
        tokio::select! {
            ended = answers => ended?,
            Err(error) = requests => return Err(error),
        }
        anyhow::Ok(server.wait().await?)
    };
    tokio::select! {
        status = whole => return Ok(code(status?)),
        _ = terminated.recv() => server.start_kill()?,
    }
    Ok(code(server.wait().await?))
}

/// Returns the standard input or output without its buffer.
fn stream(standard: impl AsFd) -> anyhow::Result<File> {
    Ok(File::from_std(standard.as_fd().try_clone_to_owned()?.into()))
}

fn start(command: &[String]) -> anyhow::Result<Child> {
    let (program, rest) = command.split_first().context("a command")?;
    // Otherwise the server could read the key in the guard's environment or memory.
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    let mut server = Command::new(program);
    server.args(rest).env_remove(KEY_VARIABLE);
    server.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    server.spawn().map_err(|error| stop(Exit::Usage, format!("{program}: {error}; name the server's command after --")))
}

fn code(status: ExitStatus) -> u8 {
    status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(Exit::Failed as u8)
}

/// Passes the client's messages on, in their order, until there are no more.
async fn requests(
    exchange: &Exchange,
    mut from: impl AsyncBufRead + Unpin,
    server: mpsc::Sender<String>,
    client: &Mutex<impl AsyncWrite + Unpin>,
) -> anyhow::Result<()> {
    while let Some(line) = next(&mut from).await? {
        match exchange.request(&line).await {
            Step::Pass(line) => server.send(line).await.context("the server does not read")?,
            Step::Answer(line) => write(&mut *client.lock().await, &line).await?,
        }
    }
    Ok(())
}

/// Writes messages to the server, and closes its input after the last one.
async fn deliver(mut queued: mpsc::Receiver<String>, mut server: impl AsyncWrite + Unpin) -> anyhow::Result<()> {
    while let Some(line) = queued.recv().await {
        write(&mut server, &line).await?;
    }
    Ok(())
}

/// Passes the server's messages on until there are no more.
async fn answers(
    exchange: &Exchange,
    mut from: impl AsyncBufRead + Unpin,
    server: mpsc::WeakSender<String>,
    client: &Mutex<impl AsyncWrite + Unpin>,
) -> anyhow::Result<()> {
    while let Some(line) = next(&mut from).await? {
        match exchange.answer(&line).await {
            Step::Pass(line) => write(&mut *client.lock().await, &line).await?,
            // Waiting for a server that writes and does not read would stop both sides.
            Step::Answer(line) => {
                if server.upgrade().is_none_or(|server| server.try_send(line).is_err()) {
                    remark("nethical guard: a request of the server is denied, and the server does not read why");
                }
            }
        }
    }
    Ok(())
}

/// Reads a line with its end; `None` if there are no more.
async fn next(from: &mut (impl AsyncBufRead + Unpin)) -> anyhow::Result<Option<String>> {
    let mut line = Vec::new();
    from.take(MESSAGE_BYTES_MAX as u64).read_until(b'\n', &mut line).await?;
    if line.len() == MESSAGE_BYTES_MAX {
        return Err(stop(Exit::Refused, format!("a message has more than {MESSAGE_BYTES_MAX} bytes")));
    }
    // JSON takes a carriage return for a space. Some readers begin another message after it.
    let inside = line.trim_ascii_end().len();
    line[..inside].iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b' ');
    let text = String::from_utf8(line).context("a message is not UTF-8")?;
    Ok(Some(text).filter(|text| !text.is_empty()))
}

async fn write(to: &mut (impl AsyncWrite + Unpin), line: &str) -> anyhow::Result<()> {
    to.write_all(line.as_bytes()).await?;
    Ok(to.flush().await?)
}
