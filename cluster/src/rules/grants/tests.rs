//! Tests the life cycle of always-allow grants in the control state.

use nethical_protocol::control::{Author, TenantSpec};
use nethical_protocol::error::Code;
use nethical_protocol::ids::{GroupId, LogId, NodeId};
use nethical_protocol::ring::RingNode;
use nethical_protocol::topology::Topology;

use super::*;
use crate::rules::ended::TenantDeletedV1;
use crate::rules::signing_keys::EventPosition;
use crate::rules::{ChangeResult, ChangeV1, ControlCommandV1};

const SECOND_NS: u64 = 1_000_000_000;

fn control() -> ControlState {
    let mut state = ControlState::default();
    for tenant in ["bank", "shop"] {
        let change = ControlCommandV1::PutTenant { spec: TenantSpec::named(tenant), wrapped_key: vec![1] };
        submit(&mut state, 1, change).expect("the tenant is new");
    }
    state
}

fn submit(state: &mut ControlState, now_s: u64, change: ControlCommandV1) -> Result<ControlRevision, Code> {
    match state.apply(&ChangeV1 { now_ns: now_s * SECOND_NS, by: Author::cluster(), change }, EventPosition::default())
    {
        ChangeResult::Revision(revision) | ChangeResult::Unchanged(revision) => Ok(revision),
        ChangeResult::Refused(problem) => Err(problem.code),
    }
}

fn grant(tenant: &str, target: u8, ttl_s: u64) -> ControlCommandV1 {
    grant_from(9, tenant, target, ttl_s)
}

/// Returns the command for a grant from the approval at `leaf_index`.
fn grant_from(leaf_index: u64, tenant: &str, target: u8, ttl_s: u64) -> ControlCommandV1 {
    let grant = GrantV1 {
        tenant: tenant.to_owned(),
        approval: DecisionId { log: LogId { group: GroupId(2), era: 1 }, leaf_index },
        targets: vec![KeyedId([target; 16])],
        approver: "ann".to_owned(),
        reason: Vec::new(),
        until_ns: u64::MAX,
    };
    ControlCommandV1::PutGrant { grant, ttl_s }
}

fn count(state: &ControlState) -> usize {
    state.grants().list(None).len()
}

#[test]
fn a_grant_belongs_to_its_tenant_and_stays_revoked_after_compaction() {
    let mut state = control();
    let id = submit(&mut state, 1, grant("bank", 1, 60)).expect("a grant");
    let covering = |state: &ControlState, tenant: &str| state.grants().covering(tenant, KeyedId([1; 16]));
    state.compact(state.revision(), 0);
    assert_eq!([covering(&state, "bank"), covering(&state, "shop")], [Some((id, 61 * SECOND_NS)), None]);

    let revoke = |tenant: &str| ControlCommandV1::RevokeGrant { id, tenant: Some(tenant.to_owned()) };
    assert_eq!(submit(&mut state, 2, revoke("shop")), Err(Code::NotFound));
    let revoked = submit(&mut state, 2, revoke("bank")).expect("it is revoked");
    assert_eq!(submit(&mut state, 2, revoke("bank")), Ok(revoked), "a retry changes nothing");
    state.compact(state.revision(), 0);
    assert_eq!(covering(&state, "bank"), None);
}

#[test]
fn repeating_a_request_keeps_the_grant_until_it_expires() {
    let mut state = control();
    let id = submit(&mut state, 1, grant("bank", 1, 60)).expect("a grant");
    let covering = |state: &ControlState| state.grants().covering("bank", KeyedId([1; 16]));
    submit(&mut state, 2, grant("bank", 1, 60)).expect("a retry");
    assert_eq!(covering(&state), Some((id, 61 * SECOND_NS)));

    submit(&mut state, 61, grant("bank", 1, 60)).expect("a new grant");
    assert_eq!(covering(&state).map(|(_, until_ns)| until_ns), Some(121 * SECOND_NS));
}

#[test]
fn revoking_a_replaced_grant_fails() {
    let mut state = control();
    let old = submit(&mut state, 1, grant("bank", 1, 60)).expect("a grant");
    submit(&mut state, 2, grant_from(10, "bank", 1, 600)).expect("it replaces the grant");
    let revoke = ControlCommandV1::RevokeGrant { id: old, tenant: None };
    assert_eq!(submit(&mut state, 3, revoke), Err(Code::InvalidChange));
}

#[test]
fn the_lifetime_and_the_number_of_grants_are_bounded() {
    let mut state = control();
    assert_eq!(submit(&mut state, 1, grant("bank", 0, GRANT_TTL_S_MAX + 1)), Err(Code::InvalidChange));
    for target in 0..GRANTS_PER_TENANT_MAX {
        submit(&mut state, 1, grant("bank", target as u8, 60)).expect("there is room");
    }
    assert_eq!(submit(&mut state, 2, grant("bank", 255, 60)), Err(Code::InvalidChange));

    submit(&mut state, 2, grant_from(10, "bank", 0, 600)).expect("it replaces a grant");
    assert_eq!(count(&state), GRANTS_PER_TENANT_MAX);
    submit(&mut state, 61, grant("bank", 255, 60)).expect("the others have expired");
    assert_eq!(count(&state), 2);
}

#[test]
fn deleting_a_tenant_removes_its_grants_and_a_restore_removes_all() {
    let mut state = control();
    for tenant in ["bank", "shop"] {
        submit(&mut state, 1, grant(tenant, 1, 60)).expect("a grant");
    }
    let tenant = "bank".to_owned();
    let deletion = TenantDeletedV1 { tenant, id: KeyedId([3; 16]), reason: String::new(), at_ns: 0, homes: Vec::new() };
    submit(&mut state, 2, ControlCommandV1::EndTenant(deletion)).expect("it is deleted");
    assert_eq!((state.grants().list(Some("shop")).len(), count(&state)), (1, 1));

    let topology = Topology::initial(&[RingNode::in_region(NodeId(1), "a")], 1);
    state.open_era(&topology, 0, 3 * SECOND_NS).expect("a new era");
    assert_eq!(count(&state), 0);
}
