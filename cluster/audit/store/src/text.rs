//! Full-text search in record bodies, for tenants that have enabled it. The submodules tokenize
//! text, build an inverted index for each segment, and store the indexes on disk.
//! `nethical_cluster::audit::reader::query` assembles the result pages.

pub mod file;
pub mod index;
pub mod words;
