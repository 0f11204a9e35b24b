//! Connects commands to a cluster: endpoint flags, TLS certificates, stored credentials and
//! clients.

pub mod certificates;
pub mod current;
pub mod endpoint;
pub(crate) mod homes;
pub mod http;
pub(crate) mod layout;
pub(crate) mod listener;
pub mod local;
pub(crate) mod logins;
pub(crate) mod on_demand;
pub(crate) mod outages;
pub(crate) mod profile;
pub mod provider;
pub mod sender;
pub mod trust;
pub(crate) mod user_presence;
