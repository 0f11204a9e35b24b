//! `nethical audit witness`: an independent witness of transparency logs (c2sp.org/tlog-witness),
//! in its own process.
//!
//! The witness shares only the formats of `nethical_audit` with nodes: it has no keyring, no
//! configuration and no cluster. It stores each checkpoint durably before it signs it, so that even
//! a crash cannot make it sign two histories.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use nethical_audit::note::{KeyKind, VerifierKey};
use nethical_audit::witness::{ADD_CHECKPOINT, SUBMISSION_BYTES_MAX};

use crate::output::{self, Exit, stop};
use crate::serve::{Response, respond, serve};
use crate::when::now_ns;

pub mod directory;
pub mod state;

use directory::WitnessDirectory;
use state::{CosignError, WitnessState};

/// Maximum number of connections at once.
const CONNECTIONS_MAX: usize = 64;
/// Time limit for a client's body.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// See `nethical audit witness --help`.
#[derive(Debug, Args)]
pub struct WitnessArgs {
    /// Address to listen on.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8700")]
    listen: SocketAddr,
    /// Directory for the witness's key and the checkpoints that it signed last. Keep it safe: a
    /// witness without its directory must be replaced.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Verifier key of a log to watch (`nethical audit key vkey --cluster`); may be repeated.
    #[arg(long, value_name = "VKEY", required_unless_present = "print_key")]
    log: Vec<String>,
    /// Name of the witness in signature lines, chosen at the first start.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Print the witness's verifier key and exit.
    #[arg(long)]
    print_key: bool,
}

/// Runs the witness until it is stopped or its disk fails.
pub async fn run(args: WitnessArgs) -> anyhow::Result<()> {
    let directory = WitnessDirectory::open(&args.data)?;
    let cosigner = directory.cosigner(args.name.as_deref())?;
    output::print_line(&cosigner.verifier_key().to_string())?;
    if args.print_key {
        return Ok(());
    }
    let keys = args.log.iter().map(|vkey| log_key(vkey)).collect::<anyhow::Result<Vec<_>>>()?;
    let state = Arc::new(WitnessState::open(directory, cosigner, keys)?);
    let listener = TcpListener::bind(args.listen).await.with_context(|| format!("listening on {}", args.listen))?;
    output::remark(&format!("witness on http://{}", listener.local_addr()?));
    let (failed, mut failure) = mpsc::channel::<String>(1);
    let served = serve(listener, CONNECTIONS_MAX, move |request| answer(request, state.clone(), failed.clone()));
    tokio::select! {
        biased;
        Some(why) = failure.recv() => Err(stop(Exit::Failed, why)),
        ended = served => ended,
    }
}

fn log_key(vkey: &str) -> anyhow::Result<VerifierKey> {
    let key = VerifierKey::parse(vkey).map_err(|error| stop(Exit::Usage, format!("--log {vkey}: {error}")))?;
    match key.kind() {
        KeyKind::Log => Ok(key),
        KeyKind::Cosigner => Err(stop(Exit::Usage, format!("--log {vkey}: the key of a cosigner, not of a log"))),
    }
}

async fn answer(request: Request<Incoming>, state: Arc<WitnessState>, failed: mpsc::Sender<String>) -> Response {
    if request.uri().path().strip_prefix('/') != Some(ADD_CHECKPOINT) {
        return respond(StatusCode::NOT_FOUND, "text/plain", "there is nothing at this path\n");
    }
    if request.method() != Method::POST {
        return respond(StatusCode::METHOD_NOT_ALLOWED, "text/plain", "checkpoints are posted\n");
    }
    let body = Limited::new(request.into_body(), SUBMISSION_BYTES_MAX).collect();
    let Ok(Ok(body)) = tokio::time::timeout(READ_TIMEOUT, body).await else {
        return respond(StatusCode::BAD_REQUEST, "text/plain", "the body is too long, or too slow\n");
    };
    let body = body.to_bytes();
    let at_s = now_ns() / 1_000_000_000;
    let judged = tokio::task::spawn_blocking(move || state.add_checkpoint(&body, at_s)).await;
    match judged {
        Ok(Ok(line)) => respond(StatusCode::OK, "text/plain; charset=utf-8", line),
        Ok(Err(CosignError::Refused(refusal))) => {
            output::remark(&format!("refused: {refusal}"));
            let (kind, text) = refusal.answer();
            respond(StatusCode::from_u16(refusal.status()).unwrap_or(StatusCode::BAD_REQUEST), kind, text)
        }
        // End the process: a checkpoint that may not be durable must never be signed.
        Ok(Err(CosignError::Disk(error))) => broken(&failed, error.to_string()),
        Err(error) => broken(&failed, error.to_string()),
    }
}

fn broken(failed: &mpsc::Sender<String>, why: String) -> Response {
    let _ = failed.try_send(why.clone());
    respond(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", format!("{why}\n"))
}

#[cfg(test)]
mod tests;
