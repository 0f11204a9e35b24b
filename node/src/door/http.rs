//! The HTTP door: all routes of [`routes::TABLE`], problems as in RFC 9457.
//!
//! Bodies, nesting and times are bounded here, and connections in [`super::listen`]. The door turns
//! requests into calls of the governor; it decides nothing and stores nothing.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;

use nethical_cluster::api::Governor;
use nethical_protocol::limits::{BODIES_BYTES_MAX, BODY_BYTES_DEFAULT, BODY_BYTES_MAX};

use super::bans::Bans;
use super::budget::Budget;
pub use super::listen::{Link, Peer, Running};
use super::scoped::Rates;
use crate::config::region::REGIONS;

mod adapters;
mod admin;
mod aggregates;
mod answer;
mod approvals;
mod audit;
pub mod call;
mod decide;
mod described;
mod groups;
mod health;
mod keys;
mod members;
pub mod openapi;
mod policy;
mod problem;
mod read;
pub mod routes;
mod tail;
mod who;

#[cfg(test)]
mod tests;

/// Maximum number of live tails of a node. Each holds a page of entries and asks every group four
/// times a second.
const TAILS_MAX: usize = 64;

/// Maximum number of questions about records and rules that a node answers at once. Further ones
/// wait: one caller's questions must not delay the decisions of others.
const READS_MAX: usize = 64;

/// Longest wait of a question for its turn.
const READ_WAIT: Duration = Duration::from_secs(10);

/// The bounds of the door, and their cost.
#[derive(Debug, Clone)]
pub struct Options {
    /// Maximum size of a body, up to [`BODY_BYTES_MAX`]. Policies have their own bound.
    pub body_bytes_max: usize,
    /// Maximum number of live tails of the audit trail. Further ones are refused.
    pub tails_max: usize,
    /// Time limit for the body, from the end of the header.
    pub body_wait: Duration,
    /// Token that may do everything; `None` in a development cluster, whose callers on this machine
    /// need none.
    pub admin_token: Option<String>,
    /// Regions in which members of the zone may be.
    pub regions: &'static [&'static str],
    /// Addresses whose callers behave badly.
    pub bans: Arc<Bans>,
    /// Rates of callers; `None` for no bound.
    pub rates: Option<Arc<Rates>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            body_bytes_max: BODY_BYTES_DEFAULT,
            tails_max: TAILS_MAX,
            body_wait: Duration::from_secs(15),
            admin_token: None,
            regions: &REGIONS,
            bans: Arc::default(),
            rates: None,
        }
    }
}

/// The state that all handlers share.
#[derive(Clone)]
pub struct Door {
    pub(crate) governor: Arc<dyn Governor>,
    pub(crate) options: Arc<Options>,
    /// Supervisor of the node's background tasks; `None` in front of a scripted governor.
    pub(crate) supervisor: Option<crate::supervisor::TaskSupervisor>,
    /// Places for live tails.
    pub(crate) tails: Arc<Budget>,
    /// Bytes for bodies.
    pub(crate) bytes: Arc<Budget>,
    /// Turns of questions about records and rules.
    reads: Arc<Budget>,
    /// Memory of the adapters for other protocols.
    adapters: Arc<adapters::Memory>,
}

impl Door {
    /// Creates a door in front of a governor. Reduces bounds that exceed the protocol's.
    pub fn new(governor: Arc<dyn Governor>, mut options: Options) -> Self {
        options.body_bytes_max = options.body_bytes_max.clamp(1, BODY_BYTES_MAX);
        let tails = Budget::new(options.tails_max.min(TAILS_MAX));
        let bytes = Budget::new(BODIES_BYTES_MAX);
        let reads = Budget::new(READS_MAX);
        Self { governor, options: Arc::new(options), supervisor: None, tails, bytes, reads, adapters: Arc::default() }
    }

    /// Returns a router of all routes. The console merges further ones into it.
    pub fn router(&self) -> Router {
        routes::router(self.clone(), |_| true).merge(adapters::router(self))
    }

    /// Returns a router of the routes for probes, for a port where no client is ahead of them.
    pub fn health_router(&self) -> Router {
        routes::router(self.clone(), routes::Route::is_probe)
    }
}
