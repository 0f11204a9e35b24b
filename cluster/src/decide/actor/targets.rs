//! Computes the keyed digests under which the ledger stores approved targets.
//!
//! A target is covered only by an identical one of the same agent, user and workspace. A path
//! therefore does not cover the paths inside it, and a host does not cover its subdomains.

use std::collections::BTreeMap;

use hex::FromHex;

use nethical_analysis::workspace_of;
use nethical_ledger::command::TargetsV1;
use nethical_protocol::action::Action;
use nethical_protocol::api::Target;
use nethical_protocol::ids::{GroupId, KeyedId};
use nethical_protocol::probe;

use crate::control::state::view::Tenant;
use crate::decide::actor::digests::{customer_context, repeated_call_digest};
use crate::decide::actor::pseudonym;

/// Returns an action's targets as the ledger identifies them. `person` is the action's data subject.
pub fn keyed_targets(tenant: &Tenant, action: &Action, person: Option<&str>, targets: &[Target]) -> TargetsV1 {
    let people = people_of(tenant, action, person);
    TargetsV1 { ids: digests(tenant, action, owner_digest(tenant, action, person), targets), people }
}

/// Returns the keyed ids under which an action's data subject `person` and its user are erased.
pub fn people_of(tenant: &Tenant, action: &Action, person: Option<&str>) -> [KeyedId; 2] {
    [person.unwrap_or_default(), &action.user].map(|name| pseudonym::keyed_id(tenant, "person", name))
}

/// Returns a digest of the owner of an action's targets: its user as the action spells it, or else the
/// customer that its context describes. `person` is the action's data subject.
///
/// An agent can name any person itself, so an unverified person is distinct from the verified one of
/// the same name.
pub fn owner_digest(tenant: &Tenant, action: &Action, person: Option<&str>) -> KeyedId {
    if probe::planted("approved-target-ignores-user") {
        return KeyedId::NONE;
    }
    let is_unverified = action.is_self_reported && (person.is_some() || !action.user.is_empty());
    let kind: &[u8] = if is_unverified { b"unverified owner" } else { b"owner" };
    let customer = if action.user.is_empty() { customer_context(action) } else { String::new() };
    tenant.keys.content_digest(&[kind, action.user.as_bytes(), customer.as_bytes()])
}

/// Returns the digest of each target, in the same order. `owner` is the [`owner_digest`], which cannot be
/// computed from a stored action, because its names may be redacted.
pub fn digests(tenant: &Tenant, action: &Action, owner: KeyedId, targets: &[Target]) -> Vec<KeyedId> {
    let customer = customer_context(action);
    let workspace = workspace_of(action).unwrap_or_default();
    // The exact targets of an action differ at most in whether an argument may vary.
    let mut call_digests = BTreeMap::new();
    for target in targets.iter().filter(|target| target.is_exact_call) {
        let varying = target.varying_argument.as_deref();
        call_digests.entry(varying).or_insert_with(|| repeated_call_digest(tenant, action, varying));
    }

    let digest = |target: &Target| {
        // A clerk may work for many customers, each of whom has their own payees.
        let customer = if target.is_address() { customer.as_str() } else { "" };
        let varying = target.varying_argument.as_deref();
        let call_digest = if target.is_exact_call { call_digests[&varying] } else { KeyedId::NONE };
        tenant.keys.content_digest(&[
            b"target".as_slice(),
            action.agent.as_bytes(),
            owner.0.as_slice(),
            customer.as_bytes(),
            workspace.as_bytes(),
            target.danger.as_bytes(),
            target.object.as_bytes(),
            target.usage.as_bytes(),
            varying.unwrap_or_default().as_bytes(),
            call_digest.0.as_slice(),
        ])
    };
    targets.iter().map(digest).collect()
}

/// Returns the id by which the API refers to a target in the partition `group`. The id remains valid if
/// the agent moves, because the partition only selects the home to search.
pub fn target_id(group: GroupId, digest: KeyedId) -> String {
    format!("{group}-{digest}")
}

/// Parses the result of [`target_id`].
pub fn parse_target_id(id: &str) -> Option<(GroupId, KeyedId)> {
    let (group, digest) = id.split_once('-')?;
    Some((group.parse().ok()?, KeyedId(<[u8; 16]>::from_hex(digest).ok()?)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use nethical_audit::keys::TenantKeys;
    use nethical_protocol::control::TenantSpec;

    use super::*;

    fn digest(action: &Action, person: Option<&str>, usage: &str) -> KeyedId {
        let tenant = Tenant { spec: TenantSpec::new("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
        let object = "office@roofer.example".to_owned();
        let target =
            Target { danger: Target::ADDRESS.to_owned(), object, usage: usage.to_owned(), ..Target::default() };
        keyed_targets(&tenant, action, person, &[target]).ids[0]
    }

    fn payment() -> Action {
        Action { agent: "clerk".into(), user: "ben".into(), context_json: "{}".into(), ..Action::default() }
    }

    #[test]
    fn a_target_is_shared_between_sessions_but_not_between_agents_people_workspaces_or_uses() {
        let of_ben = |action: &Action| digest(action, Some("ben"), "pay");
        assert_eq!(of_ben(&Action { session: "later".into(), ..payment() }), of_ben(&payment()));

        let all = [
            of_ben(&payment()),
            of_ben(&Action { agent: "butler".into(), ..payment() }),
            of_ben(&Action { user: "eve".into(), ..payment() }),
            of_ben(&Action { user: "Ben".into(), ..payment() }),
            of_ben(&Action { is_self_reported: true, ..payment() }),
            of_ben(&Action { resource_type: "cwd".into(), resource_id: "/srv/shop".into(), ..payment() }),
            digest(&Action { user: String::new(), ..payment() }, None, "pay"),
            digest(&Action { context_json: r#"{"data_subject":"maria"}"#.into(), ..payment() }, Some("maria"), "pay"),
            digest(&payment(), Some("ben"), "mail"),
        ];
        assert_eq!(BTreeSet::from(all).len(), all.len());
    }

    #[test]
    fn a_target_is_not_shared_between_customers_that_only_the_context_names() {
        let tenant = Tenant { spec: TenantSpec::new("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
        for (user, danger) in [("ben", Target::ADDRESS), ("", Target::ADDRESS), ("", "irreversible")] {
            let of = |context: &str| {
                let action = Action { user: user.into(), context_json: context.into(), ..payment() };
                keyed_targets(&tenant, &action, None, &[Target { danger: danger.into(), ..Target::default() }]).ids[0]
            };
            for field in ["customer_id", "kunde", "caller", "data_subject", "facts"] {
                assert_ne!(of(&format!(r#"{{"{field}":"7"}}"#)), of(&format!(r#"{{"{field}":"8"}}"#)), "{field}");
            }
            assert_ne!(of(r#"{"account":{"id":7}}"#), of(r#"{"account":{"id":8}}"#));
            assert_eq!(of(r#"{"trace_id":"4bf9","task":{"tools":[]}}"#), of("{}"));
            assert_eq!(of(r#"{"data_subject":"7","order":1}"#), of(r#"{"data_subject":"7","order":2}"#));
        }
    }

    #[test]
    fn the_target_of_a_tool_covers_only_calls_that_differ_in_the_varying_argument() {
        let tenant = Tenant { spec: TenantSpec::new("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
        let of = |args: &str, varying: &str, context: &str| {
            let action = Action { args_json: args.into(), context_json: context.into(), ..payment() };
            let target = Target { is_exact_call: true, varying_argument: Some(varying.into()), ..Target::default() };
            keyed_targets(&tenant, &action, None, &[target]).ids[0]
        };
        let approved = of(r#"{"id":1,"notify":true}"#, "id", "{}");
        assert_eq!(of(r#"{"notify":true,"id":2}"#, "id", r#"{"task":{"tools":[]}}"#), approved);
        assert_ne!(of(r#"{"id":1,"notify":false}"#, "id", "{}"), approved);
        assert_ne!(of(r#"{"id":1,"notify":true,"cascade":true}"#, "id", "{}"), approved);
        assert_ne!(of(r#"{"shop_id":1,"notify":true}"#, "shop_id", "{}"), approved);
        assert_ne!(of(r#"{"id":1,"notify":true}"#, "id", r#"{"facts":{"row_count":2}}"#), approved);
    }

    #[test]
    fn an_unverified_data_subject_is_distinct_from_the_verified_one() {
        let anonymous = || Action { user: String::new(), ..payment() };
        let claimed = Action { is_self_reported: true, ..anonymous() };
        assert_ne!(digest(&claimed, Some("ben"), "pay"), digest(&anonymous(), Some("ben"), "pay"));
    }

    #[test]
    fn a_shared_directory_is_not_a_workspace() {
        for directory in ["/", "~", "/tmp"] {
            let action = Action { resource_type: "cwd".into(), resource_id: directory.into(), ..payment() };
            assert_eq!(digest(&action, None, "pay"), digest(&payment(), None, "pay"), "{directory}");
        }
    }

    #[test]
    fn an_id_round_trips() {
        let target = (GroupId(3), KeyedId([0xab; 16]));
        assert_eq!(parse_target_id(&target_id(target.0, target.1)), Some(target));
        assert_eq!(parse_target_id("3-ab"), None);
    }
}
