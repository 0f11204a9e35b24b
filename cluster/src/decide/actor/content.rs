//! Digests of an action's content. They are used to recognise retries of a request, and to
//! determine which actions an approval covers.

use std::collections::{BTreeMap, BTreeSet};

use nethical_ledger::command::RequestKey;
use nethical_policy::RuleText;
use nethical_protocol::action::Action;
use nethical_protocol::fields::JsonFields;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::request::{object, time_in};

use crate::rules::view::Tenant;

/// Returns the idempotency key of a request, and a digest that identifies the action for approvals.
/// The key consists of the pseudonymised request id and a MAC of the request's content. The digest
/// covers that content too, but leaves out the approval id.
///
/// Call ids from agent protocols (`call_1`, `search:0`) are at best unique within one turn of a
/// conversation. The same call id with different content, or from a different agent, is therefore
/// treated as a different request.
pub fn request_key(tenant: &Tenant, action: &Action) -> (RequestKey, KeyedId) {
    // The critical flag is included only when it is set, so that non-critical actions keep the
    // digest that they had before the flag was introduced.
    let marks = [action.kind as u8, u8::from(action.is_critical)];
    let kind = if action.is_critical { &marks[..] } else { &marks[..1] };
    let costs: Vec<u8> = action
        .cost
        .iter()
        .flat_map(|cost| {
            [
                &(cost.unit.len() as u32).to_le_bytes()[..],
                cost.unit.as_bytes(),
                &cost.amount.to_le_bytes(),
                &cost.ttl_s.to_le_bytes(),
            ]
            .concat()
        })
        .collect();
    let parts: [&[u8]; 11] = [
        action.agent.as_bytes(),
        action.session.as_bytes(),
        action.cohort.as_bytes(),
        action.region.as_bytes(),
        kind,
        action.name.as_bytes(),
        action.resource_type.as_bytes(),
        action.resource_id.as_bytes(),
        action.args_json.as_bytes(),
        action.context_json.as_bytes(),
        &costs,
    ];
    let digest = tenant.keys.content_digest(&parts);
    let content = match action.approval.is_empty() {
        true => *digest.0.first_chunk().expect("a digest has 16 bytes"),
        false => tenant.keys.content_mac(&[&digest.0, action.approval.as_bytes()]),
    };
    let id = match time_in(&action.request_id) {
        Some(_) => tenant.keys.keyed_id("request", &action.request_id),
        None => tenant.keys.keyed_id("call", [&content, action.request_id.as_bytes()].concat()),
    };
    let request = RequestKey { id, content, issued_at_ms: action.issued_at_ms, client_chosen: action.client_chosen };
    (request, digest)
}

/// Returns the digest that an approval is bound to. It covers the action's `content` digest from
/// [`request_key`], and the approver groups that the matching `rules` require.
///
/// The groups are included because the rules that match an action can change with the time and the
/// session. For example, suppose that any operator may approve an action at noon, but a rule with
/// `@approvers("finance")` also matches in the evening. An approval from noon must not allow the
/// action in the evening.
pub fn approval_digest(tenant: &Tenant, content: KeyedId, rules: &[RuleText]) -> KeyedId {
    let mut lists = BTreeSet::new();
    for rule in rules.iter().filter(|rule| !rule.approvers.is_empty()) {
        let mut groups = rule.approvers.clone();
        groups.sort_unstable();
        // The joined string is unambiguous, because group names in a rule cannot contain commas.
        lists.insert(groups.join(","));
    }
    if lists.is_empty() {
        return content;
    }

    let mut parts: Vec<&[u8]> = vec![b"approvers".as_slice(), content.0.as_slice()];
    parts.extend(lists.iter().map(|list: &String| list.as_bytes()));
    tenant.keys.content_digest(&parts)
}

/// Returns the keyed id of an argument name.
pub fn argument_id(tenant: &Tenant, name: &str) -> KeyedId {
    tenant.keys.keyed_id("argument", name)
}

/// Returns a keyed digest for a *widened* approval, which covers similar actions as well as the
/// original one. All actions that the approval covers have the same digest.
///
/// `any` lists the ids of the arguments that may have any value. Everything else is included in the
/// digest, as in [`request_key`]. If every id in `any` is `KeyedId::NONE`, only the agent, session,
/// cohort, region, kind and tool are included.
///
/// `rules` are the policy rules that required the approval. They are part of the digest, so the
/// approval does not cover an action that a different set of rules escalates.
pub fn common_digest(tenant: &Tenant, action: &Action, any: &[KeyedId], rules: &[[u8; 8]]) -> KeyedId {
    let common = match any.iter().all(|id| id.is_none()) {
        true => Action {
            args_json: String::new(),
            context_json: String::new(),
            resource_type: String::new(),
            resource_id: String::new(),
            cost: Vec::new(),
            is_critical: false,
            ..action.clone()
        },
        false => Action { args_json: others(tenant, &action.args_json, any), ..action.clone() },
    };
    let (_, digest) = request_key(tenant, &common);
    tenant.keys.content_digest(&[&digest.0, &rules.concat()])
}

/// Returns the arguments that are not listed in `any`, as a JSON object sorted by name.
fn others(tenant: &Tenant, args_json: &str, any: &[KeyedId]) -> String {
    let Ok(args) = JsonFields::of("args", args_json) else { return args_json.to_owned() };
    let kept = args.left().iter().filter(|(name, _)| !any.contains(&argument_id(tenant, name)));
    let kept: BTreeMap<_, _> = kept.map(|(name, raw)| (name.clone(), *raw)).collect();
    object(&kept.into_iter().collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use nethical_audit::keys::TenantKeys;
    use nethical_protocol::control::TenantSpec;
    use nethical_protocol::decision::Verdict;

    use super::*;

    fn commit(args_json: &str) -> Action {
        Action {
            request_id: "r".into(),
            client_chosen: true,
            issued_at_ms: 1,
            tenant: "t".into(),
            agent: "a".into(),
            session: "s".into(),
            name: "git_commit".into(),
            resource_type: "repo".into(),
            resource_id: "7".into(),
            args_json: args_json.into(),
            context_json: "{}".into(),
            ..Action::default()
        }
    }

    #[test]
    fn a_widened_approval_lets_only_the_named_arguments_vary() {
        let tenant = Tenant { spec: TenantSpec::named("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
        let message = [argument_id(&tenant, "message"), KeyedId::NONE];
        let digest = |action: &Action, any: &[KeyedId]| common_digest(&tenant, action, any, &[[1; 8]]);
        let first = commit(r#"{"message":"one","branch":"main"}"#);
        let narrow = digest(&first, &message);
        for args in [r#"{"message":"two","branch":"main"}"#, r#"{"branch":"main"}"#, r#"{"branch":"main","message":5}"#]
        {
            assert_eq!(digest(&commit(args), &message), narrow, "{args}");
        }
        let wide = digest(&first, &[KeyedId::NONE; 2]);
        assert_ne!(narrow, wide);
        for args in [r#"{"message":"one","branch":"prod"}"#, r#"{"message":"one","branch":"main","force":true}"#] {
            assert_ne!(digest(&commit(args), &message), narrow, "{args}");
            assert_eq!(digest(&commit(args), &[KeyedId::NONE; 2]), wide, "{args}");
        }
        for other in
            [Action { session: "s2".into(), ..first.clone() }, Action { name: "git_push".into(), ..first.clone() }]
        {
            assert_ne!(digest(&other, &message), narrow);
            assert_ne!(digest(&other, &[]), wide);
        }
        assert_ne!(common_digest(&tenant, &first, &message, &[[1; 8], [2; 8]]), narrow, "a second rule escalates too");
    }

    #[test]
    fn an_approval_is_bound_to_the_required_approver_groups() {
        let tenant = Tenant { spec: TenantSpec::named("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
        let content = KeyedId([2; 16]);
        let rule = |groups: &[&str]| RuleText {
            id: "ask".into(),
            reason: "".into(),
            obligations: Vec::new(),
            verdict: Verdict::Escalate,
            approval_ttl_s: 0,
            approvers: groups.iter().map(|group| (*group).into()).collect(),
        };
        let digest = |rules: &[RuleText]| approval_digest(&tenant, content, rules);

        assert_eq!(digest(&[rule(&[])]), content);
        assert_ne!(digest(&[rule(&[]), rule(&["finance"])]), content);
        let either = digest(&[rule(&["finance", "legal"])]);
        assert_eq!(digest(&[rule(&["legal", "finance"]), rule(&[])]), either);
        assert_ne!(digest(&[rule(&["finance"]), rule(&["legal"])]), either);
    }
}
