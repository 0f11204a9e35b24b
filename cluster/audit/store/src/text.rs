//! Text search in bodies, for tenants that enabled it: splitting text into words, indexing a
//! segment's words, and storing the indexes. Result pages are made in
//! `nethical_cluster::audit::reader::query`.

pub mod file;
pub mod index;
pub mod words;
