//! Computes the configuration changes that a restore to an earlier point must not undo. The event
//! table in [`crate::control::state::properties`] declares which changes these are.
//!
//! They are reapplied by comparing two views of the control state and applying ordinary commands to
//! the older state. An item that is reapplied keeps its author.

use nethical_audit::keys::Keyring;
use nethical_protocol::api::ChannelSpec;
use nethical_protocol::control::{Author, Credential, HoldSpec, TenantSpec};
use nethical_protocol::error::Code;
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::settings::retention::{RetentionClass, RetentionSpec};

use crate::control::state::authors::Item;
use crate::control::state::compile_cache::CompileCache;
use crate::control::state::credentials::admin_token_id;
use crate::control::state::deleted_tenants::{DeletedTenant, TenantErasedV1};
use crate::control::state::legal_holds::LegalHoldV1;
use crate::control::state::properties::{Reapply, reapply_steps};
use crate::control::state::signing_keys::EventPosition;
use crate::control::state::view::ControlView;
use crate::control::state::{ChangeResult, ChangeV1, ControlCommandV1, ControlMachine, ControlState};
use crate::operations::backup::repository::{BackupError, BackupResult};

/// A command and its author.
pub(super) type ReappliedCommand = (Author, ControlCommandV1);

fn authored_by_cluster(commands: Vec<ControlCommandV1>) -> Vec<ReappliedCommand> {
    commands.into_iter().map(|command| (Author::cluster(), command)).collect()
}

/// Builds the full view of a control state. This decrypts the key of every tenant.
pub(super) fn control_view(state: &ControlState, keyring: &Keyring) -> BackupResult<ControlView> {
    ControlView::from_config(state, keyring, &CompileCache::default())
        .map_err(|error| BackupError::Other(error.to_string()))
}

/// Applies `commands` and returns the reason for each refusal. Commands about a tenant or
/// credential that does not exist in `state` are skipped.
pub(super) fn apply(state: &mut ControlState, commands: Vec<ReappliedCommand>, now_ns: u64) -> Vec<String> {
    let mut refusals = Vec::new();
    for (author, command) in commands {
        // Only changes to the signing keys use the position.
        let result = state.reapply(&ChangeV1 { now_ns, author, command }, EventPosition::default());
        if let ChangeResult::Refused(problem) = result
            && !matches!(problem.code, Code::UnknownTenant | Code::NotFound)
        {
            refusals.push(problem.detail);
        }
    }
    refusals
}

/// Returns the commands that reapply the changes between `point` and `newest` to `point`.
pub(super) fn commands(point: &ControlView, newest: &ControlView, now_ns: u64) -> Vec<ReappliedCommand> {
    let step_commands = |step: Reapply| match step {
        Reapply::Revocations => authored_by_cluster(revocations(point, newest)),
        Reapply::AdminTokens => later_admin_tokens(point, newest),
        Reapply::Removals => {
            authored_by_cluster(removals(point, newest).into_iter().map(|(_, command)| command).collect())
        }
        Reapply::LegalHolds => legal_hold_commands(point, newest),
        Reapply::Retention => authored_by_cluster(retention_extensions(point, newest)),
        Reapply::Deletions => {
            let deleted = newest.deleted_tenants().all();
            authored_by_cluster(deleted.flat_map(|tenant| deletion_commands(point, tenant)).collect())
        }
        Reapply::Holds => hold_commands(point, newest, now_ns),
        Reapply::Blocks => block_commands(newest),
    };
    reapply_steps().into_iter().flat_map(step_commands).collect()
}

/// Blocks the networks that are blocked in `newest`.
fn block_commands(newest: &ControlView) -> Vec<ReappliedCommand> {
    let mut commands = Vec::new();
    for entry in newest.blocklist().entries() {
        let by = newest.authors().author_of(&Item::Block(entry.network.clone()));
        commands.push((by, ControlCommandV1::BlockNetwork { network: entry.network, reason: entry.reason }));
    }
    commands
}

/// Applies the completed tenant deletions of `newest` to an encoded snapshot of the control group,
/// which removes the keys of those tenants. Returns the new snapshot and its revision.
pub(super) fn erase_tenants(
    snapshot: &[u8],
    newest: &ControlView,
    keyring: &Keyring,
) -> BackupResult<(Vec<u8>, ControlRevision)> {
    let (snapshot, revision) = ControlMachine::edit_snapshot(snapshot, |state| -> BackupResult<ControlRevision> {
        let point = control_view(state, keyring)?;
        let erased = newest.deleted_tenants().all().filter(|deleted| deleted.erased_revision.is_some());
        let commands = erased.flat_map(|deleted| deletion_commands(&point, deleted)).collect();
        let refusal = apply(state, authored_by_cluster(commands), 0).pop();
        refusal.map_or(Ok(state.revision()), |reason| Err(BackupError::Other(reason)))
    })?;
    Ok((snapshot, revision?))
}

/// Returns the commands that delete a tenant in `point`.
fn deletion_commands(point: &ControlView, deleted: &DeletedTenant) -> Vec<ControlCommandV1> {
    let tenant = &deleted.event.tenant;
    if point.tenant(tenant).is_none() && point.deleted_tenants().get(tenant).is_none() {
        return Vec::new();
    }

    // The tenant's legal holds were lifted before its deletion, and would prevent it.
    let tenant_holds = active_legal_holds(point).filter(|(_, hold)| hold.tenant == *tenant);
    let mut commands: Vec<_> =
        tenant_holds.map(|(id, _)| ControlCommandV1::LiftLegalHold { id, by: String::new() }).collect();
    commands.push(ControlCommandV1::DeleteTenant(deleted.event.clone()));
    if deleted.erased_revision.is_some() {
        commands.push(ControlCommandV1::EraseTenant(TenantErasedV1 { tenant: tenant.clone(), id: deleted.event.id }));
    }
    commands
}

/// Revokes the credentials that were revoked or rotated. Each descendant is compared on its own, so
/// nothing cascades.
fn revocations(point: &ControlView, newest: &ControlView) -> Vec<ControlCommandV1> {
    let withdrawn = point.credentials().all().filter(|credential| is_withdrawn(credential, newest));
    withdrawn
        .map(|credential| ControlCommandV1::RevokeCredential { id: credential.id.clone(), keep_children: true })
        .collect()
}

/// Registers the admin tokens that were added after `point`, and revokes those that are no longer
/// permanent. A restored node would otherwise register its configured token as a new one.
fn later_admin_tokens(point: &ControlView, newest: &ControlView) -> Vec<ReappliedCommand> {
    let existing: Vec<_> = point.credentials().admin_tokens().collect();
    let added = newest.credentials().admin_tokens().filter(|token_mark| !existing.contains(token_mark));
    let mut commands = Vec::new();
    for (token_index, token_mark) in (existing.len()..).zip(added) {
        let id = admin_token_id(token_index);
        // The token stays below its nearest ancestor that the restore keeps.
        let parent = newest.authors().ancestry(&id).skip(1).find(|ancestor| survives_restore(ancestor, point, newest));
        commands.push((
            Author::cluster_wide(parent.unwrap_or_default()),
            ControlCommandV1::AddAdminToken(token_mark.clone()),
        ));
        if !newest.credentials().admin_keys().any(|key| key.matcher == *token_mark && key.until_ns == 0) {
            commands.push((Author::cluster(), ControlCommandV1::RevokeCredential { id, keep_children: true }));
        }
    }
    commands
}

/// Returns whether an API key, or the issuer of a token, exists in `point` and has not changed since.
fn survives_restore(credential: &str, point: &ControlView, newest: &ControlView) -> bool {
    match credential.split_once(':') {
        Some((name, _)) => point.issuers().get(name).is_some_and(|issuer| newest.issuers().get(name) == Some(issuer)),
        None => point.credentials().get(credential).is_some_and(|key| !is_withdrawn(key, newest)),
    }
}

/// Returns whether a credential has been revoked or rotated in `newest`.
fn is_withdrawn(credential: &Credential, newest: &ControlView) -> bool {
    newest.credentials().get(&credential.id).is_none_or(|later| later.until_ns != credential.until_ns)
}

/// Describes the issuers, channels and credentials that [`commands`] removes, in that order. Omits
/// the credentials that have expired or whose tenant was deleted, because they need no replacement.
pub(super) fn describe_removals(point: &ControlView, newest: &ControlView, now_ns: u64) -> Vec<String> {
    let mut items: Vec<String> = removals(point, newest).into_iter().map(|(item, _)| item).collect();
    for credential in
        point.credentials().all().filter(|credential| credential.is_valid(now_ns) && is_withdrawn(credential, newest))
    {
        if credential.tenant.is_empty() || newest.tenant(&credential.tenant).is_some() {
            items.push(format!(
                "key {} ({}) of {}",
                credential.id,
                credential.name,
                describe_owner(&credential.tenant)
            ));
        }
    }
    items
}

fn describe_owner(tenant: &str) -> String {
    if tenant.is_empty() { "the cluster".to_owned() } else { format!("tenant {tenant}") }
}

/// Removes the issuers and notification channels that were removed or changed, and describes each
/// one. Neither version of a changed item is safe to keep: the change may have withdrawn access or
/// replaced a leaked secret, or it may be the reason for the restore.
fn removals(point: &ControlView, newest: &ControlView) -> Vec<(String, ControlCommandV1)> {
    let mut removals = Vec::new();
    for issuer in point.issuers().all() {
        let name = &issuer.spec.name;
        if newest.issuers().get(name).is_none_or(|later| later.spec != issuer.spec) {
            let command = ControlCommandV1::RemoveIssuer { name: name.clone(), keep_children: true };
            removals.push((format!("issuer {name}"), command));
        }
    }

    for channel in point.channels().all() {
        let ChannelSpec { tenant, name, .. } = &channel.spec;
        if !newest.channels().get(tenant, name).is_ok_and(|later| later.version == channel.version) {
            let command = ControlCommandV1::RemoveChannel { tenant: tenant.clone(), name: name.clone() };
            removals.push((format!("channel {name} of {}", describe_owner(tenant)), command));
        }
    }
    removals
}

/// Extends each retention period that is longer in `newest`. No period is shortened.
fn retention_extensions(point: &ControlView, newest: &ControlView) -> Vec<ControlCommandV1> {
    let mut commands = Vec::new();
    for tenant in point.tenants() {
        let Some(later) = newest.tenant(&tenant.spec.tenant) else { continue };
        let longer = |class: RetentionClass| {
            let age = later.retention().for_class(class);
            (age > tenant.retention().for_class(class)).then_some(age)
        };
        let retention = RetentionSpec {
            routine: longer(RetentionClass::Routine),
            notable: longer(RetentionClass::Notable),
            administrative: longer(RetentionClass::Administrative),
        };
        if retention != RetentionSpec::default() {
            let spec = TenantSpec { retention: Some(retention), ..TenantSpec::new(&tenant.spec.tenant) };
            commands.push(ControlCommandV1::PutTenant { spec, wrapped_key: Vec::new() });
        }
    }
    commands
}

fn active_legal_holds(view: &ControlView) -> impl Iterator<Item = (ControlRevision, &LegalHoldV1)> {
    view.legal_holds().iter().filter(|(_, (_, lifted))| lifted.is_none()).map(|(id, (hold, _))| (*id, hold))
}

/// Makes the active legal holds equal to those of `newest`. A lifted one is not revived, because
/// the records that it covered may have been deleted.
fn legal_hold_commands(point: &ControlView, newest: &ControlView) -> Vec<ReappliedCommand> {
    let is_lifted = |hold: &LegalHoldV1| !active_legal_holds(newest).any(|(_, later)| later.is_same(hold));
    let lifted = active_legal_holds(point).filter(|(_, hold)| is_lifted(hold));
    let mut commands =
        authored_by_cluster(lifted.map(|(id, _)| ControlCommandV1::LiftLegalHold { id, by: String::new() }).collect());
    for (id, hold) in active_legal_holds(newest) {
        commands.push((newest.authors().author_of(&Item::LegalHold(id)), ControlCommandV1::SetLegalHold(hold.clone())));
    }
    commands
}

/// Places the active holds of `newest` that `point` lacks, for their remaining time.
fn hold_commands(point: &ControlView, newest: &ControlView, now_ns: u64) -> Vec<ReappliedCommand> {
    let mut commands = Vec::new();
    for (id, hold) in newest.active_holds(now_ns) {
        if !point.active_holds(now_ns).any(|(_, existing)| existing.at_ns == hold.at_ns && existing.spec == hold.spec) {
            let ttl_s = hold.until_ns.saturating_sub(now_ns).div_ceil(1_000_000_000);
            let command = ControlCommandV1::PlaceHold(HoldSpec { ttl_s, ..hold.spec.clone() });
            commands.push((newest.authors().author_of(&Item::Hold(id)), command));
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nethical_audit::keys::wrap;
    use nethical_audit_store::AuditStore;
    use nethical_fakes::MemoryDisk;
    use nethical_protocol::api::ChannelKind;
    use nethical_protocol::control::caller::Role;
    use nethical_protocol::control::{Credential, HoldScope, IssuerSpec, Lineage};
    use nethical_protocol::ids::{GroupId, LogId};
    use nethical_protocol::settings::retention::{Age, LegalScope};
    use nethical_raft::machine::Machine;

    use super::*;
    use crate::control::state::channels::ChannelV1;
    use crate::control::state::cluster_log::ClusterLog;
    use crate::control::state::credentials::digest_of_key;
    use crate::control::state::deleted_tenants::TenantDeletedV1;
    use crate::replicas::control_sync::propagate::updates_after;

    const NOW_NS: u64 = 1_000_000_000;

    fn keyring() -> Keyring {
        Keyring { first_key: [7; 32], ..Keyring::default() }
    }

    fn view(state: &ControlState) -> ControlView {
        control_view(state, &keyring()).expect("a view")
    }

    fn after(state: &ControlState, commands: Vec<ControlCommandV1>) -> ControlState {
        after_authored(state, authored_by_cluster(commands))
    }

    fn after_authored(state: &ControlState, commands: Vec<ReappliedCommand>) -> ControlState {
        let mut state = state.clone();
        assert_eq!(apply(&mut state, commands, NOW_NS), Vec::<String>::new());
        state
    }

    fn restored(point: &ControlState, newest: &ControlState) -> ControlState {
        after_authored(point, commands(&view(point), &view(newest), NOW_NS))
    }

    fn wrapped_key() -> Vec<u8> {
        wrap(&[7; 32], 1, [0; 12], &[9; 32])
    }

    fn put_tenant(name: &str) -> ControlCommandV1 {
        ControlCommandV1::PutTenant { spec: TenantSpec::new(name), wrapped_key: wrapped_key() }
    }

    #[test]
    fn an_admin_token_that_was_added_and_revoked_after_the_point_cannot_be_registered_again() {
        let add = |token| ControlCommandV1::AddAdminToken(digest_of_key(token));
        let revoke = ControlCommandV1::RevokeCredential { id: admin_token_id(1), keep_children: false };
        let point = after(&ControlState::default(), vec![add("first")]);
        let newest = after(&point, vec![add("leaked"), revoke, add("current")]);

        let started = after(&restored(&point, &newest), vec![add("leaked")]);
        let valid: Vec<_> = started.credentials().admin_keys().map(|key| key.matcher.clone()).collect();
        assert_eq!(valid, [digest_of_key("first"), digest_of_key("current")]);
    }

    fn put_key(id: &str) -> ControlCommandV1 {
        let credential = Credential {
            id: id.to_owned(),
            name: id.to_owned(),
            role: Role::Agent,
            tenant: "bank".to_owned(),
            groups: Vec::new(),
            agents: vec!["bot".to_owned()],
            matcher: digest_of_key(id),
            until_ns: 0,
            since_ns: 0,
            by: String::new(),
            lineage: Lineage::default(),
            regions: Vec::new(),
        };
        ControlCommandV1::PutCredential { credential, ttl_s: 0, replaces: None }
    }

    fn without_bank(state: &ControlState) -> ControlState {
        let id = view(state).tenant("bank").expect("it exists").id;
        let tenant = "bank".to_owned();
        let event = TenantDeletedV1 { tenant, id, reason: String::new(), at_ns: 0, homes: Vec::new() };
        let revision = ControlRevision(9);
        let deleted = DeletedTenant { revision, event, erased_revision: Some(revision) };
        after(state, deletion_commands(&view(state), &deleted))
    }

    fn has_key(bytes: &[u8]) -> bool {
        let key = wrapped_key();
        bytes.windows(key.len()).any(|window| window == key.as_slice())
    }

    #[tokio::test]
    async fn a_pinned_snapshot_loses_a_deleted_tenants_key_and_can_still_be_restored() {
        let log = LogId { group: GroupId::CONTROL, era: 1 };
        let store = AuditStore::open(Arc::new(MemoryDisk::new()), "test", log).await.expect("it opens");
        let mut machine = ControlMachine::new(ClusterLog::new("test", store), Default::default());
        let shop_key = wrap(&[7; 32], 1, [1; 12], &[8; 32]);
        let shop = ControlCommandV1::PutTenant { spec: TenantSpec::new("shop"), wrapped_key: shop_key };
        machine.state = after(&ControlState::default(), vec![put_tenant("bank"), shop, put_key("a1")]);
        let pinned = machine.snapshot()().expect("it encodes");
        let pinned_revision = machine.state.revision();
        let newest = view(&without_bank(&machine.state));

        let (edited, revision) = erase_tenants(&pinned, &newest, &keyring()).expect("it is edited");
        assert!(has_key(&pinned) && !has_key(&edited));
        assert_eq!(erase_tenants(&edited, &newest, &keyring()).map(|(_, again)| again), Ok(revision));

        // A replay compares both revisions with the pin's summary.
        machine.restore(&edited).expect("it decodes");
        let restored = view(&machine.state);
        assert_eq!(restored.revision(), revision);
        assert_eq!(restored.deleted_tenants().get("bank").and_then(|deleted| deleted.erased_revision), Some(revision));
        assert!(restored.tenant("shop").is_some());
        assert!(updates_after(&restored, pinned_revision).is_some(), "the pinned partitions cannot catch up");
    }

    #[test]
    fn revocations_and_holds_are_carried_over_and_other_changes_are_not() {
        let point = after(&ControlState::default(), vec![put_tenant("bank"), put_key("a1"), put_key("a2")]);
        let hold_on =
            |tenant: &str| ControlCommandV1::PlaceHold(HoldSpec::new(HoldScope::Tenant { tenant: tenant.to_owned() }));
        let revoke = ControlCommandV1::RevokeCredential { id: "a1".to_owned(), keep_children: false };
        let newest = after(&point, vec![revoke, put_key("a3"), hold_on("bank"), put_tenant("shop"), hold_on("shop")]);

        let view = view(&restored(&point, &newest));
        assert_eq!(view.credentials().all().map(|held| held.id.as_str()).collect::<Vec<_>>(), ["a2"]);
        assert_eq!(
            view.active_holds(NOW_NS).map(|(_, held)| held.spec.scope.tenant()).collect::<Vec<_>>(),
            [Some("bank")]
        );
        assert!(view.tenant("shop").is_none());
    }

    #[test]
    fn a_hold_that_is_carried_over_keeps_its_author() {
        let point = after(&ControlState::default(), vec![put_tenant("bank")]);
        let author = Author { credential: "corp:1f".to_owned(), is_cluster_wide: false };
        let hold = ControlCommandV1::PlaceHold(HoldSpec::new(HoldScope::Tenant { tenant: "bank".to_owned() }));
        let newest = after_authored(&point, vec![(Author::cluster(), put_issuer("new")), (author.clone(), hold)]);

        let restored = restored(&point, &newest);
        let (id, _) = restored.active_holds(NOW_NS).next().expect("the hold");
        assert_eq!(restored.authors().author_of(&Item::Hold(id)), author);
    }

    #[test]
    fn keys_that_were_revoked_or_rotated_are_named() {
        let items = vec![put_tenant("bank"), put_key("a1"), put_key("a2"), put_key("a3")];
        let point = after(&ControlState::default(), items);
        let revoke = ControlCommandV1::RevokeCredential { id: "a1".to_owned(), keep_children: false };
        let ControlCommandV1::PutCredential { credential, .. } = put_key("a4") else { unreachable!("it is a key") };
        let rotate = ControlCommandV1::PutCredential { credential, ttl_s: 0, replaces: Some(("a2".to_owned(), 60)) };
        let newest = after(&point, vec![revoke, rotate]);

        let named = describe_removals(&view(&point), &view(&newest), NOW_NS);
        assert_eq!(named, ["key a1 (a1) of tenant bank", "key a2 (a2) of tenant bank"]);
    }

    fn put_channel(name: &str, secret: u8) -> ControlCommandV1 {
        let spec = ChannelSpec {
            tenant: String::new(),
            name: name.to_owned(),
            kind: ChannelKind::Webhook,
            host: "hooks.example".to_owned(),
            region: String::new(),
            events: Vec::new(),
            approvers: Vec::new(),
            arguments: false,
        };
        let unassigned = ControlRevision(0);
        ControlCommandV1::PutChannel(ChannelV1 {
            id: unassigned,
            version: unassigned,
            spec,
            encrypted_secrets: vec![secret],
        })
    }

    fn put_issuer(audience: &str) -> ControlCommandV1 {
        let url = "https://a.example".to_owned();
        let audience = vec![audience.to_owned()];
        ControlCommandV1::PutIssuer(IssuerSpec { name: "corp".to_owned(), url, audience, ..IssuerSpec::default() })
    }

    #[test]
    fn channels_and_issuers_that_were_removed_or_changed_do_not_return() {
        let items = vec![put_channel("kept", 1), put_channel("gone", 1), put_channel("rotated", 1), put_issuer("old")];
        let point = after(&ControlState::default(), items);
        let remove = ControlCommandV1::RemoveChannel { tenant: String::new(), name: "gone".to_owned() };
        let newest = after(&point, vec![remove, put_channel("rotated", 2), put_issuer("new")]);

        let restored = restored(&point, &newest);
        assert_eq!(restored.channels().all().map(|channel| channel.spec.name.as_str()).collect::<Vec<_>>(), ["kept"]);
        assert!(restored.issuers().get("corp").is_none());

        let named = describe_removals(&view(&point), &view(&newest), NOW_NS);
        assert_eq!(named, ["issuer corp", "channel gone of the cluster", "channel rotated of the cluster"]);
    }

    #[test]
    fn a_restore_repeats_the_events_whose_rows_name_a_step_and_undoes_the_others() {
        let hold = || HoldSpec::new(HoldScope::Tenant { tenant: "bank".to_owned() });
        let changes = [
            ControlCommandV1::BlockNetwork { network: "192.0.2.0/24".to_owned(), reason: String::new() },
            ControlCommandV1::UnblockNetwork("192.0.2.0/24".to_owned()),
            ControlCommandV1::PlaceHold(hold()),
            ControlCommandV1::LiftHold(hold()),
            ControlCommandV1::StoreBundle { digest: [1; 32], text: "never activated".to_owned() },
            ControlCommandV1::RemoveBundle { digest: [1; 32] },
            ControlCommandV1::AddAdminToken(digest_of_key("token")),
            ControlCommandV1::RevokeCredential { id: "a1".to_owned(), keep_children: false },
            put_channel("ops", 2),
            ControlCommandV1::RemoveChannel { tenant: String::new(), name: "ops".to_owned() },
            put_issuer("new"),
            ControlCommandV1::RemoveIssuer { name: "corp".to_owned(), keep_children: false },
        ];
        let items = vec![put_tenant("bank"), put_key("a1"), put_channel("ops", 1), put_issuer("old")];
        let mut point = after(&ControlState::default(), items);
        for change in changes {
            let newest = after(&point, vec![change]);
            let event = newest.log().events_after(point.revision()).next().expect("an event").event.clone();
            let is_repeated = restored(&point, &newest).revision() > point.revision();
            assert_eq!(is_repeated, !event.properties().reapply.is_empty(), "{event:?}");
            point = newest;
        }
    }

    #[test]
    fn each_retention_period_is_the_longer_of_the_two() {
        let put_days = |routine, notable| {
            let retention = RetentionSpec {
                routine: Some(Age::days(routine)),
                notable: Some(Age::days(notable)),
                administrative: None,
            };
            let spec = TenantSpec { retention: Some(retention), ..TenantSpec::new("bank") };
            vec![ControlCommandV1::PutTenant { spec, wrapped_key: wrapped_key() }]
        };
        let point = after(&ControlState::default(), put_days(30, 90));
        let newest = after(&point, put_days(60, 40));

        let ages = view(&restored(&point, &newest)).tenant("bank").expect("it exists").retention();
        assert_eq!((ages.routine, ages.notable), (Age::days(60), Age::days(90)));
    }

    #[test]
    fn a_deleted_tenant_stays_deleted_and_loses_its_key_despite_an_earlier_legal_hold() {
        let tenant = "bank".to_owned();
        let reason = "a court case".to_owned();
        let by = "ann".to_owned();
        let hold = LegalHoldV1 { tenant, scope: LegalScope::Tenant, from_ns: 0, to_ns: 0, reason, by, at_ns: 0 };
        let point = after(&ControlState::default(), vec![put_tenant("bank"), ControlCommandV1::SetLegalHold(hold)]);
        let newest = without_bank(&point);

        let encoded = |state: &ControlState| crate::runtime::cbor::encode(state);
        let restored = restored(&point, &newest);
        assert!(has_key(&encoded(&point)) && !has_key(&encoded(&restored)));
        assert!(view(&restored).deleted_tenants().get("bank").is_some_and(|deleted| deleted.erased_revision.is_some()));
    }
}
