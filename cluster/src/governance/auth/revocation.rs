//! Completes a revocation: lists what the revoked credentials have changed, and removes it on request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nethical_env::block_in_place;
use nethical_protocol::api::{AuthoredItem, KeyView, RemovalState, Revocation, RevokeSpec};
use nethical_protocol::control::ControlAck;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;

use super::{Auth, commit_until_acknowledged};
use crate::control::state::ControlCommandV1;
use crate::control::state::authors::Item;
use crate::control::state::revoked_changes::{AuthoredItems, AuthoredQuery, credential_ids, find_items, is_in_effect};
use crate::control::state::view::ControlView;
use crate::governance::approvals::{self, targets};
use crate::replicas::control_sync::backup_check::{AwaitBackupRequestV1, await_backup};

/// Builds the response to a committed revocation, after removing the revoked credentials' items if `spec`
/// requests that. `cause` has the same meaning as in
/// [`crate::control::state::EventV1::CredentialRevoked`].
///
/// # Errors
/// Fails if the items cannot be listed or removed. The revocation stays in effect.
pub(super) async fn complete(
    auth: &Arc<Auth>,
    caller: &Arc<Caller>,
    cause: &str,
    spec: RevokeSpec,
    mut ack: ControlAck,
) -> Result<Revocation, Problem> {
    let author = caller.author();
    let now_ns = auth.env.clock.wall_ns();
    let query = AuthoredQuery { cause, keep_children: spec.keep_children, caller: &author, now_ns };
    let mut view = view_including(auth, &ack)?;
    let AuthoredItems { mut changes, items } = block_in_place(|| find_items(&view, &query));
    let authors = block_in_place(|| credential_ids(&view, &query));

    let is_requested = |description: &AuthoredItem| spec.remove_changes && description.state == RemovalState::Removable;
    let listed = items.into_iter().zip(changes.items.iter().cloned());
    let requested: Vec<(Item, AuthoredItem)> = listed.filter(|(_, description)| is_requested(description)).collect();
    if !requested.is_empty() {
        let items: BTreeMap<Item, ControlRevision> =
            requested.iter().map(|(item, description)| (item.clone(), description.revision)).collect();
        let removal =
            commit_until_acknowledged(auth, caller, ControlCommandV1::RemoveItems(items)).await.map_err(|problem| {
                let detail =
                    format!("the revocation is committed, but removing the changes failed: {}", problem.detail);
                Problem { detail, ..problem }.after_effect()
            })?;
        // This acknowledgement also covers the revocation, which has an earlier revision.
        ack = ControlAck { unchanged: ack.unchanged && removal.unchanged, ..removal };

        // Report what the state shows, because the control group skips items that have changed meanwhile.
        view = view_including(auth, &ack)?;
        changes = block_in_place(|| find_items(&view, &query)).changes;
        let removed_items = requested.into_iter().filter(|(item, _)| !is_in_effect(&view, item, now_ns));
        let mut removed: Vec<AuthoredItem> = removed_items
            .map(|(_, description)| AuthoredItem { state: RemovalState::Removed, ..description })
            .collect();
        // The new listing has the changes that created the removed items among its other changes.
        let revisions: BTreeSet<ControlRevision> = removed.iter().map(|description| description.revision).collect();
        changes.other_changes.retain(|change| !revisions.contains(&change.revision));
        removed.append(&mut changes.items);
        changes.items = removed;
    }

    // Approvals and approved targets are stored in the partitions, so they are found and removed separately.
    changes.items.extend(
        Box::pin(approvals::authored::find_items(&auth.approvals, caller, &authors, spec.remove_changes)).await?,
    );
    changes
        .items
        .extend(Box::pin(targets::authored::find_items(&auth.approvals, caller, authors, spec.remove_changes)).await?);
    // List removed items first. Within each part, the items that grant access come first.
    changes.items.sort_by_key(|item| (item.state != RemovalState::Removed, !item.grants_access));

    let backed_up = await_backup(&auth.control.replicas, AwaitBackupRequestV1::for_revision(ack.revision)).await;
    let revoked_credentials =
        view.credentials().revoked_with(cause).iter().filter(|credential| credential.is_valid(now_ns));
    let revoked: Vec<KeyView> = revoked_credentials.cloned().map(KeyView::from).collect();
    Ok(Revocation { ack, revoked, changes, backed_up })
}

/// Returns this node's view if it contains the acknowledged change. An older view could miss items.
fn view_including(auth: &Auth, ack: &ControlAck) -> Result<Arc<ControlView>, Problem> {
    let view = auth.control_cache.view();
    if view.revision() >= ack.revision {
        return Ok(view);
    }
    Err(Problem::new(
        Code::OutcomeUnknown,
        "the revocation is committed, but this node is too far behind to list what the credential has changed; \
         repeat the request",
    ))
}
