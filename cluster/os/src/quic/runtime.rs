//! Runs quinn's tasks inside the node's scope. Killing the scope therefore also closes the sockets.
//!
//! Timers and sockets are tokio's. Without this module, a killed node in a test would still answer
//! packets.

use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};

use nethical_env::Scope;

/// tokio's runtime, with tasks that belong to a scope.
pub(super) struct ScopeRuntime {
    pub(super) scope: Scope,
}

impl fmt::Debug for ScopeRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScopeRuntime")
    }
}

impl Runtime for ScopeRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.scope.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}
