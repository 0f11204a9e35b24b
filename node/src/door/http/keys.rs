//! Routes for credentials and issuers of tokens, and for callers who ask what they may do.

use axum::http::StatusCode;
use serde::Deserialize;

use nethical_protocol::api::{KeySpec, NewKey, RevokeSpec, RotateKeySpec, WhoAmI};
use nethical_protocol::control::{AckState, IssuerSpec};
use nethical_protocol::error::{Code, Problem};

use super::admin::{acknowledged, with_ack_status};
use super::call::{Call, Handled, Reply, ok};

#[derive(Deserialize)]
struct TenantQuery {
    tenant: Option<String>,
}

/// `GET /v1/keys?tenant=`
pub async fn list(call: Call) -> Handled {
    let query: TenantQuery = call.query()?;
    ok(call.door.governor.keys(query.tenant).await)
}

/// `POST /v1/keys`
pub async fn create(call: Call) -> Handled {
    let spec: KeySpec = call.json()?;
    made(call.door.governor.create_key(spec).await)
}

/// `POST /v1/keys/{id}/rotate`
pub async fn rotate(call: Call) -> Handled {
    let spec: RotateKeySpec = call.json_or_default()?;
    made(call.door.governor.rotate_key(call.param("id").to_owned(), spec).await)
}

/// `DELETE /v1/keys/{id}?keep_children=`
pub async fn revoke(call: Call) -> Handled {
    let spec: RevokeSpec = call.query()?;
    let revocation = call.door.governor.revoke_key(call.param("id").to_owned(), spec).await?;
    with_ack_status(&revocation, &revocation.ack)
}

/// `GET /v1/whoami`
pub async fn whoami(call: Call) -> Handled {
    Reply::json(&WhoAmI::from(&*call.caller))
}

/// `GET /v1/login`
pub async fn login(call: Call) -> Handled {
    Reply::json(&call.door.governor.login_offers())
}

/// `GET /v1/issuers`
pub async fn issuers(call: Call) -> Handled {
    ok(call.door.governor.issuers().await)
}

/// `PUT /v1/issuers/{name}`
pub async fn put_issuer(call: Call) -> Handled {
    let (spec, name): (IssuerSpec, _) = (call.json()?, call.param("name").to_owned());
    if !spec.name.is_empty() && spec.name != name {
        return Err(Problem::new(Code::InvalidControl, "the body names another issuer than the path"));
    }
    acknowledged(call.door.governor.put_issuer(IssuerSpec { name, ..spec }).await)
}

/// `DELETE /v1/issuers/{name}?keep_children=`
pub async fn remove_issuer(call: Call) -> Handled {
    let spec: RevokeSpec = call.query()?;
    let revocation = call.door.governor.remove_issuer(call.param("name").to_owned(), spec).await?;
    with_ack_status(&revocation, &revocation.ack)
}

/// Replies with a new key: 202 if some node does not know it yet. No cache may keep it.
fn made(key: Result<NewKey, Problem>) -> Handled {
    let key = key?;
    let status = if key.ack.state == AckState::Pending { StatusCode::ACCEPTED } else { StatusCode::CREATED };
    Ok(Reply::json(&key)?.status(status).header("cache-control", "no-store"))
}
