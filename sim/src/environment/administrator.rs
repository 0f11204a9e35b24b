//! Executes administration API operations as the built-in developer identity, which has all
//! permissions.

use std::sync::Arc;

use nethical_cluster::runtime::api::{Service, ServiceFuture};
use nethical_protocol::api::Operation;
use nethical_protocol::control::caller::{Caller, DEVELOPER};

/// Extension trait for executing API operations directly on a node's service.
pub trait Execute: Service {
    /// Executes an operation with all permissions. If the operation names a person, that name is
    /// accepted without verification.
    fn execute<O: Operation>(&self, operation: O) -> ServiceFuture<'static, O::Response> {
        let served = self.handlers().execute(&Arc::new(Caller::root(DEVELOPER)), operation);
        Box::pin(async move { Ok(served.await?.response) })
    }
}

impl<S: Service + ?Sized> Execute for S {}
