//! Tests of the ledger through its public interface. They consist of golden scripts and of property
//! tests against simple models.

mod approve;
mod automatic;
mod bench;
mod budget_state;
mod closed_leases;
mod determinism;
mod dry_run;
mod erasure;
mod handoff;
mod homes;
mod model;
mod overrun;
mod renewal;
mod reserve;
mod restore;
mod script;
mod sessions;
mod shared_limits;
mod show;
mod tables;
mod targets;
mod transfer;
mod updates;
