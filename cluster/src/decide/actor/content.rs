//! Digests of an action's content. They are used to recognise retries of a request, and to
//! determine which actions an approval covers.

use std::collections::BTreeSet;

use nethical_analysis::git_status::GIT_STATUS;
use nethical_ledger::command::RequestKey;
use nethical_policy::RuleText;
use nethical_protocol::action::Action;
use nethical_protocol::fields::JsonFields;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::request::{object, time_in};

use crate::decide::actor::canonical::canonical_json;
use crate::rules::view::Tenant;

/// Context fields that identify one attempt rather than the action. A tool never receives the
/// context, and policy is evaluated again for every attempt, so an approval can ignore them.
///
/// The state of the repository only matters to an approval to lose work. See [`loss_digest`].
const ATTEMPT_FIELDS: [&str; 11] = [
    "action_id",
    GIT_STATUS,
    "request_id",
    "span_id",
    "time",
    "timestamp",
    "tool_call_id",
    "tool_use_id",
    "trace_id",
    "traceparent",
    "tracestate",
];
/// The built-in shell tools of coding agents. An MCP server's tools have a prefix and never match.
const SHELL_TOOLS: [&str; 6] = ["bash", "exec_command", "powershell", "run_shell_command", "shell", "shell_command"];
/// Arguments of the [`SHELL_TOOLS`] that are only shown to the user. The model words them anew for
/// every call.
const SHELL_CAPTIONS: [&str; 2] = ["description", "justification"];

/// Returns the idempotency key of a request. The key consists of the pseudonymised request id and a
/// MAC of the request's exact content.
///
/// Call ids from agent protocols (`call_1`, `search:0`) are at best unique within one turn of a
/// conversation. The same call id with different content, or from a different agent, is therefore
/// treated as a different request.
pub fn request_key(tenant: &Tenant, action: &Action) -> RequestKey {
    let digest = digest_with(tenant, action, &action.args_json, &action.context_json);
    let content = match action.approval.is_empty() {
        true => *digest.0.first_chunk().expect("a digest has 16 bytes"),
        false => tenant.keys.content_mac(&[&digest.0, action.approval.as_bytes()]),
    };
    let id = match time_in(&action.request_id) {
        Some(_) => tenant.keys.keyed_id("request", &action.request_id),
        None => tenant.keys.keyed_id("call", [&content, action.request_id.as_bytes()].concat()),
    };
    RequestKey { id, content, issued_at_ms: action.issued_at_ms, client_chosen: action.client_chosen }
}

/// Returns a digest of everything that determines an action's effect. It is the same for every
/// retry of the action, whichever JSON encoder the client uses.
pub fn action_digest(tenant: &Tenant, action: &Action) -> KeyedId {
    let is_shell = SHELL_TOOLS.iter().any(|tool| action.name.eq_ignore_ascii_case(tool));
    let captions: &[&str] = if is_shell && has_command(&action.args_json) { &SHELL_CAPTIONS } else { &[] };
    let args = canonical_json(&action.args_json, captions);
    digest_with(tenant, action, &args, &canonical_json(&action.context_json, &ATTEMPT_FIELDS))
}

/// Returns the digest of an action that loses work. It also covers the reported state of the
/// repository, so that an approval does not extend to work that was done after the request.
pub fn loss_digest(tenant: &Tenant, action: &Action) -> KeyedId {
    let content = action_digest(tenant, action);
    let status = JsonFields::of("context", &action.context_json).ok().and_then(|mut context| context.take(GIT_STATUS));
    let Some(status) = status else { return content };
    let status = canonical_json(status.get(), &[]);
    tenant.keys.content_digest(&[GIT_STATUS.as_bytes(), content.0.as_slice(), status.as_bytes()])
}

fn has_command(args_json: &str) -> bool {
    JsonFields::of("args", args_json)
        .is_ok_and(|args| args.left().iter().any(|(name, _)| name == "command" || name == "cmd"))
}

/// Returns the digest of an action with the given arguments and context.
fn digest_with(tenant: &Tenant, action: &Action, args_json: &str, context_json: &str) -> KeyedId {
    let flags = [action.kind as u8, u8::from(action.is_critical), u8::from(action.is_self_reported)];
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
    let parts: [&[u8]; 12] = [
        action.agent.as_bytes(),
        action.user.as_bytes(),
        action.session.as_bytes(),
        action.cohort.as_bytes(),
        action.region.as_bytes(),
        &flags,
        action.name.as_bytes(),
        action.resource_type.as_bytes(),
        action.resource_id.as_bytes(),
        args_json.as_bytes(),
        context_json.as_bytes(),
        &costs,
    ];
    tenant.keys.content_digest(&parts)
}

/// Returns the digest that an approval is bound to. It covers the action's `content` digest from
/// [`action_digest`], and the approver groups that the matching `rules` require.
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
/// digest, as in [`action_digest`].
///
/// `rules` are the policy rules that required the approval. They are part of the digest, so the
/// approval does not cover an action that a different set of rules escalates.
pub fn common_digest(tenant: &Tenant, action: &Action, any: &[KeyedId], rules: &[[u8; 8]]) -> KeyedId {
    let common = Action { args_json: others(tenant, &action.args_json, any), ..action.clone() };
    let digest = action_digest(tenant, &common);
    tenant.keys.content_digest(&[&digest.0, &rules.concat()])
}

/// Returns the arguments that are not listed in `any`, as a JSON object.
fn others(tenant: &Tenant, args_json: &str, any: &[KeyedId]) -> String {
    let Ok(mut args) = JsonFields::of("args", args_json) else { return args_json.to_owned() };
    object(&args.take_where(|name, _| !any.contains(&argument_id(tenant, name))))
}

#[cfg(test)]
mod tests {
    use nethical_audit::keys::TenantKeys;
    use nethical_protocol::action::{ActionKind, Cost};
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

    fn digest_of(action: &Action) -> KeyedId {
        let tenant = Tenant { spec: TenantSpec::named("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
        action_digest(&tenant, action)
    }

    #[test]
    fn a_retry_has_the_same_digest_and_a_different_action_does_not() {
        let first = commit(r#"{"message":"one","branch":"main"}"#);
        let retry = Action {
            request_id: "r2".into(),
            issued_at_ms: 2,
            explain: true,
            approval: "2.1.5".into(),
            context_json: r#"{"trace_id":"4bf9","timestamp":17}"#.into(),
            ..commit(r#"{"branch": "main", "message": "one"}"#)
        };
        assert_eq!(digest_of(&retry), digest_of(&first));
        for other in [
            commit(r#"{"message":"one","branch":"prod"}"#),
            commit(r#"{"message":"one","branch":"main","timestamp":17}"#),
            Action { name: "git_push".into(), ..first.clone() },
            Action { resource_id: "8".into(), ..first.clone() },
            Action { session: String::new(), ..first.clone() },
            Action { user: "eve".into(), ..first.clone() },
            Action { is_self_reported: true, ..first.clone() },
            Action { context_json: r#"{"workspace":"/"}"#.into(), ..first.clone() },
            Action { kind: ActionKind::Message, ..first.clone() },
            Action { cost: vec![Cost::charged("usd_micros", 1)], ..first.clone() },
        ] {
            assert_ne!(digest_of(&other), digest_of(&first), "{other:?}");
        }
    }

    #[test]
    fn only_the_caption_of_a_shell_command_may_change() {
        let is_same = |tool: &str, one: &str, other: &str| {
            let of = |args: &str| digest_of(&Action { name: tool.into(), ..commit(args) });
            of(one) == of(other)
        };
        let approved = r#"{"command":"make","description":"Build"}"#;
        let reworded = r#"{"command":"make","description":"Build again"}"#;
        assert!(is_same("Bash", approved, reworded));
        assert!(!is_same("create_job", approved, reworded));
        assert!(!is_same("mcp__ci__bash", approved, reworded));
        assert!(!is_same("Bash", approved, r#"{"command":"make clean","description":"Build"}"#));
        assert!(!is_same("Bash", approved, r#"{"command":"make","dangerouslyDisableSandbox":true}"#));
        assert!(!is_same("shell", r#"{"description":"list"}"#, r#"{"description":"wipe"}"#));
        let nested = |text: &str| format!(r#"{{"command":"make","env":{{"description":"{text}"}}}}"#);
        assert!(!is_same("Bash", &nested("one"), &nested("two")));
    }

    #[test]
    fn the_state_of_the_repository_is_not_part_of_the_digest() {
        let digest = |context: &str| digest_of(&Action { context_json: context.into(), ..commit("{}") });
        let plain = digest(r#"{"workspace":"/shop"}"#);
        assert_eq!(digest(r#"{"workspace":"/shop","git_status":{"changed":["a"]}}"#), plain);
        assert_ne!(digest(r#"{"workspace":"/shop","git_status":{},"command":"ls"}"#), plain);
    }

    #[test]
    fn an_approval_to_lose_work_is_bound_to_the_state_of_the_repository() {
        let tenant = Tenant { spec: TenantSpec::named("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
        let digest = |context: &str| loss_digest(&tenant, &Action { context_json: context.into(), ..commit("{}") });
        let approved = digest(r#"{"git_status":{"changed":["a"],"fingerprint":"1"}}"#);
        assert_eq!(digest(r#"{"time":2,"git_status":{"fingerprint":"1", "changed":["a"]}}"#), approved);
        assert_ne!(digest(r#"{"git_status":{"changed":["a"],"fingerprint":"2"}}"#), approved);
        assert_ne!(digest("{}"), approved);
    }

    #[test]
    fn an_approval_for_a_sandboxed_command_does_not_match_outside_the_sandbox() {
        let digest = |context: &str| digest_of(&Action { context_json: context.into(), ..commit("{}") });
        assert_ne!(digest(r#"{"sandboxed":true}"#), digest("{}"));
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
        for args in [r#"{"message":"one","branch":"prod"}"#, r#"{"message":"one","branch":"main","force":true}"#] {
            assert_ne!(digest(&commit(args), &message), narrow, "{args}");
        }
        for other in
            [Action { session: "s2".into(), ..first.clone() }, Action { name: "git_push".into(), ..first.clone() }]
        {
            assert_ne!(digest(&other, &message), narrow);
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
