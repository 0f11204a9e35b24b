//! Runs quinn's tasks inside the [`Scope`] that owns all tasks of the node, so that killing the
//! scope also closes the sockets.
//!
//! If the tasks ran outside the scope, a node that a test has killed would still respond to
//! packets. Timers and sockets are provided by Tokio.

use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};

use nethical_env::Scope;

/// A quinn runtime that uses Tokio but spawns its tasks in a [`Scope`].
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
