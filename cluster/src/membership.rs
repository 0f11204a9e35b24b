//! Handles the operations on members, and on the placement of replicas.

use std::sync::Arc;

use nethical_protocol::api::*;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};

use super::status::cluster_status;
use crate::admin::{members, placements};
use crate::api::Handlers;
use crate::groups::Core;

/// Registers the handlers.
pub fn register(core: &Arc<Core>, handlers: &mut Handlers) {
    use {GroupOrder::*, MemberOrder::*};
    handlers
        .of(core)
        .on(async |core, _, GetStatus {}| Ok(cluster_status(&core).await))
        .on(async |core, _, ListMembers {}| Ok(members::list(core).await))
        .on(invite)
        .on(|core, by, DrainMember { node, body }| order(core, by, node, Drain, body.dry_run))
        .on(|core, by, UndrainMember { node, body }| order(core, by, node, Undrain, body.dry_run))
        .on(|core, by, RemoveMember { node, body }| order(core, by, node, Leave, body.dry_run))
        .on(|core, by, ForgetMember { node, body }| order(core, by, node, Forget, body.dry_run))
        .on(|core, by, ReplaceMember { node, body }| order(core, by, node, Replace { with: body.with }, body.dry_run))
        .on(|core, _, ListGroups { query }| placements::list(core, query))
        .on(|core, by, MoveGroup { group, body: MoveRequest { to, from, dry_run } }| {
            place(core, by, group, Move { to, from }, dry_run)
        })
        .on(|core, by, CancelMove { group, body }| place(core, by, group, Cancel, body.dry_run))
        .on(|core, by, ReleaseGroup { group, body }| place(core, by, group, Release, body.dry_run));
}

/// Invites a node, unless the zone's data may not be in its region.
async fn invite(core: Arc<Core>, by: Arc<Caller>, InviteMember { body }: InviteMember) -> Result<Invitation, Problem> {
    let region = body.region.as_str();
    if let Some(allowed) = core.shared.options.allowed_regions.filter(|allowed| !allowed.contains(&region)) {
        let detail = format!("no member may be in region {region:?}: this zone's regions are {}", allowed.join(", "));
        return Err(Problem::new(Code::InvalidControl, detail));
    }
    members::invite(core, &by.credential, body).await
}

async fn order(
    core: Arc<Core>,
    by: Arc<Caller>,
    node: NodeId,
    order: MemberOrder,
    dry_run: bool,
) -> Result<MemberList, Problem> {
    members::order(core, &by.credential, node, MemberSpec { order, dry_run }).await
}

async fn place(
    core: Arc<Core>,
    by: Arc<Caller>,
    group: GroupId,
    order: GroupOrder,
    dry_run: bool,
) -> Result<GroupView, Problem> {
    placements::order(core, &by.credential, group, GroupSpec { order, dry_run }).await
}
