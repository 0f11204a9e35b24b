//! Forwards shutdown signals to the MCP server that the guard has started, so that the server can
//! save its state before it exits.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::signal::unix::{self, SignalKind};

/// How long the server may take to exit after the first signal. The official MCP SDKs send SIGKILL
/// two seconds after SIGTERM, and the guard cannot forward SIGKILL, so it must kill the server sooner.
const GRACE_PERIOD: Duration = Duration::from_millis(1_500);

/// The handlers for the signals that ask the guard to exit.
pub struct ShutdownSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    hangup: unix::Signal,
}

impl ShutdownSignals {
    /// Installs the handlers. Call this before starting the server, so that none of these signals
    /// can terminate the guard and orphan the server.
    pub fn install() -> io::Result<Self> {
        Ok(Self {
            interrupt: unix::signal(SignalKind::interrupt())?,
            terminate: unix::signal(SignalKind::terminate())?,
            hangup: unix::signal(SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal.
    pub async fn receive(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.hangup.recv() => Signal::HUP,
        }
    }

    /// Sends `signal` to the server and waits for it to exit. Kills it after [`GRACE_PERIOD`].
    pub async fn stop_server(&mut self, server: &mut Child, signal: Signal) -> io::Result<ExitStatus> {
        if let Ok(status) = tokio::time::timeout(GRACE_PERIOD, self.forward_until_exit(server, signal)).await {
            return status;
        }
        server.start_kill()?;
        server.wait().await
    }

    /// Forwards `signal` and all later signals, because a client may follow SIGINT with SIGTERM.
    async fn forward_until_exit(&mut self, server: &mut Child, mut signal: Signal) -> io::Result<ExitStatus> {
        loop {
            // A child has no id once it is reaped, so the signal cannot reach an unrelated process.
            if let Some(pid) = server.id().map(u32::cast_signed).and_then(Pid::from_raw) {
                let _ = kill_process(pid, signal);
            }
            signal = tokio::select! {
                status = server.wait() => return status,
                next = self.receive() => next,
            };
        }
    }
}
