//! Executes operations of the administration API, as the developer of a cluster would.

use std::sync::Arc;

use nethical_cluster::api::{Answer, Service};
use nethical_protocol::api::Operation;
use nethical_protocol::control::caller::{Caller, DEVELOPER};

/// Executes operations on a node's service.
pub trait Execute: Service {
    /// Executes an operation with all rights. Persons' names are taken as typed.
    fn execute<O: Operation>(&self, operation: O) -> Answer<'static, O::Response> {
        self.handlers().execute(&Arc::new(Caller::root(DEVELOPER)), operation)
    }
}

impl<S: Service + ?Sized> Execute for S {}
