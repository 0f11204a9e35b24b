//! Routes for members of the cluster: list, invite, drain, remove, replace and forget.
//!
//! The door knows the zone's residency policy and refuses regions outside of it. The governor
//! checks everything else.

use serde::Deserialize;

use nethical_protocol::api::{InviteSpec, MemberOrder, MemberSpec};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;

use super::call::{Call, Handled, ok};
use crate::supervisor::TaskSupervisor;

#[derive(Default, Deserialize)]
struct OrderBody {
    #[serde(default)]
    dry_run: bool,
}

#[derive(Deserialize)]
struct ReplaceBody {
    with: NodeId,
    #[serde(default)]
    dry_run: bool,
}

#[derive(Deserialize)]
struct RestartBody {
    task: String,
}

/// `GET /v1/members`
pub async fn list(call: Call) -> Handled {
    ok(call.door.governor.members().await)
}

/// `POST /v1/members`
pub async fn invite(call: Call) -> Handled {
    let spec: InviteSpec = call.json()?;
    check_region(&spec.region, call.door.options.regions)?;
    ok(call.door.governor.invite(spec).await)
}

/// `POST /v1/members/{node}/drain`
pub async fn drain(call: Call) -> Handled {
    order(&call, MemberOrder::Drain).await
}

/// `POST /v1/members/{node}/undrain`
pub async fn undrain(call: Call) -> Handled {
    order(&call, MemberOrder::Undrain).await
}

/// `POST /v1/members/{node}/leave`
pub async fn leave(call: Call) -> Handled {
    order(&call, MemberOrder::Leave).await
}

/// `POST /v1/members/{node}/forget`
pub async fn forget(call: Call) -> Handled {
    order(&call, MemberOrder::Forget).await
}

/// `POST /v1/members/{node}/replace`
pub async fn replace(call: Call) -> Handled {
    let ReplaceBody { with, dry_run } = call.json()?;
    send(&call, MemberOrder::Replace { with }, dry_run).await
}

/// `GET /v1/tasks`
pub async fn tasks(call: Call) -> Handled {
    ok(Ok(supervisor(&call)?.tasks().await))
}

/// `POST /v1/members/{node}/restart-task`
pub async fn restart_task(call: Call) -> Handled {
    let RestartBody { task } = call.json()?;
    ok(supervisor(&call)?.restart(call.parsed("node")?, task, call.caller.credential.clone()).await)
}

/// Returns the task supervisor for a caller of the whole zone.
fn supervisor(call: &Call) -> Result<&TaskSupervisor, Problem> {
    if call.own_tenant().is_some() {
        return Err(Problem::new(Code::Forbidden, "the tasks of nodes need a credential for all tenants"));
    }
    call.door.supervisor.as_ref().ok_or_else(|| Problem::new(Code::NotReady, "this node has no task supervisor"))
}

async fn order(call: &Call, order: MemberOrder) -> Handled {
    let OrderBody { dry_run } = call.json_or_default()?;
    send(call, order, dry_run).await
}

async fn send(call: &Call, order: MemberOrder, dry_run: bool) -> Handled {
    let node: NodeId = call.parsed("node")?;
    ok(call.door.governor.order_member(node, MemberSpec { order, dry_run }).await)
}

/// Refuses a region that is unknown, or in which the zone's data may not be.
fn check_region(region: &str, allowed: &[&str]) -> Result<(), Problem> {
    if allowed.contains(&region) {
        return Ok(());
    }
    let detail = format!("no member may be in region {region:?}: this zone's regions are {}", allowed.join(", "));
    Err(Problem::new(Code::InvalidControl, detail))
}
