//! Turns what a client shows into a caller, for all listeners: the admin token, a key, or a place
//! on this machine.

use std::net::IpAddr;
use std::sync::Arc;

use subtle::ConstantTimeEq;

use nethical_cluster::api::Service;
use nethical_protocol::control::Proof;
use nethical_protocol::control::caller::{Caller, DEVELOPER};
use nethical_protocol::error::Problem;

/// Returns the caller that a token stands for.
///
/// # Errors
/// `unauthenticated` for an unknown one.
pub fn caller_of(service: &Arc<dyn Service>, admin_token: Option<&str>, token: &str) -> Result<Caller, Problem> {
    match admin_token {
        // The duration does not reveal the first difference. The length is not secret.
        Some(expected) if bool::from(token.as_bytes().ct_eq(expected.as_bytes())) => Ok(Caller::root("admin-token")),
        _ => service.identify(&Proof::Key(token.to_owned())),
    }
}

/// Returns the caller without a token: the developer if the node has no admin token and the client
/// is on this machine, else anybody.
pub fn without_token(admin_token: Option<&str>, address: Option<IpAddr>) -> Caller {
    let is_near = address.is_none_or(|address| address.to_canonical().is_loopback());
    if admin_token.is_none() && is_near { Caller::root(DEVELOPER) } else { Caller::public() }
}
