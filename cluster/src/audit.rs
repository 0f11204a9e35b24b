//! Reads the audit trail for people and other nodes, and proves its content.

pub mod checkpoint;
pub mod cold_body;
pub mod cover;
pub mod entry;
pub mod keys;
pub mod open_body;
pub mod publish;
pub mod query;
pub mod sign;
pub mod subject_keys;
