//! Digests of an action's content. They are used to recognise retries of a request, and to
//! determine which actions an approval covers.

use std::collections::BTreeSet;

use serde_json::value::RawValue;

use nethical_analysis::names;
use nethical_analysis::paths::HOME_DIRECTORIES_FIELD;
use nethical_analysis::programs::is_in;
use nethical_analysis::shell_call::identifying_arguments;
use nethical_ledger::command::RequestKey;
use nethical_policy::Evaluated;
use nethical_policy::tools::ANNOTATIONS_FIELD;
use nethical_protocol::action::identity::{CALL_IDENTITY, CallIdentity};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::canonical::canonical_json;
use nethical_protocol::fields::JsonFields;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::proxied_caller::CALLER_FIELD;
use nethical_protocol::request::{extract_timestamp_ms, to_json_object};

use crate::control::state::view::Tenant;
use crate::decide::actor::facts;

/// The context fields that state for whom an action runs. A [`CallIdentity`] cannot omit them.
const ALWAYS_IDENTIFYING_FIELDS: [&str; 3] = [CALL_IDENTITY, CALLER_FIELD, "data_subject"];
/// The context fields that only label one attempt. Any other field may tell two customers apart.
const ATTEMPT_LABEL_FIELDS: &str = "action_id attempt call_id correlation_id request_id span_id time timestamp \
    tool_call_id tool_use_id trace_id traceparent tracestate";
/// The context fields that Nethical defines, and that are known not to name a customer. A target is
/// bound to its user and its workspace separately.
const IMPERSONAL_FIELDS: [&str; 13] = [
    CALL_IDENTITY,
    ANNOTATIONS_FIELD,
    HOME_DIRECTORIES_FIELD,
    "budget_model",
    "called_as",
    "injection_score",
    "local_facts",
    "replaces_results",
    "sandboxed",
    "sub_agent",
    "task",
    "user",
    "workspace",
];
/// The context fields that describe a conversation rather than the call.
const SESSION_FIELDS: [&str; 3] = ["injection_score", "replaces_results", "task"];
/// Maximum length in bytes of a context field's name that is normalised and looked up.
const FIELD_NAME_BYTES_MAX: usize = 32;

/// What a digest of an action is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// An approval, which allows one call and survives a change of state.
    Approval,
    /// A target, which allows any number of calls. It is bound to all facts, unless the application lists them.
    Target,
}

/// Returns the idempotency key of a request. The key consists of the pseudonymised request id and a
/// MAC of the request's exact content.
///
/// Call ids from agent protocols (`call_1`, `search:0`) are at best unique within one turn of a
/// conversation. The same call id with different content, or from a different agent, is therefore
/// treated as a different request.
pub fn request_key(tenant: &Tenant, action: &Action) -> RequestKey {
    let digest = digest_with(tenant, action, &action.args_json, &action.context_json);
    let content = if action.approval.is_empty() {
        *digest.0.first_chunk().expect("a digest has 16 bytes")
    } else {
        tenant.keys.content_mac(&[&digest.0, action.approval.as_bytes()])
    };

    // An id without a timestamp is treated as a call id.
    let id = match extract_timestamp_ms(&action.request_id) {
        Some(_) => tenant.keys.keyed_id("request", &action.request_id),
        None => tenant.keys.keyed_id("call", [&content, action.request_id.as_bytes()].concat()),
    };
    RequestKey { id, content, issued_at_ms: action.issued_at_ms, client_chosen: action.client_chosen }
}

/// Returns a digest of everything that determines an action's effect. It is the same for every
/// retry of the action, whichever JSON encoder the client uses. A malformed [`CallIdentity`] is
/// ignored, so that all arguments count.
pub fn action_digest(tenant: &Tenant, action: &Action) -> KeyedId {
    let identity = call_identity(action);
    let args = identifying_args(action, &identity, None);
    let context =
        select_context(action, &identity, Purpose::Approval, |name, value| is_identifying(&identity, name, value));
    digest_with(tenant, action, &args, &context)
}

/// Returns a digest of a call that is the same in every session, and ignores the value of `varying_argument`.
/// It omits the agent and the user, to which a target is bound separately.
pub fn repeated_call_digest(tenant: &Tenant, action: &Action, varying_argument: Option<&str>) -> KeyedId {
    let identity = call_identity(action);
    let args = identifying_args(action, &identity, varying_argument);
    let context = select_context(action, &identity, Purpose::Target, |name, value| {
        !SESSION_FIELDS.contains(&name) && is_identifying(&identity, name, value)
    });
    let anonymous = Action { agent: String::new(), session: String::new(), user: String::new(), ..action.clone() };
    digest_with(tenant, &anonymous, &args, &context)
}

fn call_identity(action: &Action) -> CallIdentity {
    let context = JsonFields::parse("context", &action.context_json).ok();
    context.and_then(|mut context| context.read(CALL_IDENTITY).ok()?).unwrap_or_default()
}

/// Returns the identifying arguments other than `omitted`, as canonical JSON.
fn identifying_args(action: &Action, identity: &CallIdentity, omitted: Option<&str>) -> String {
    let declared = identity.args.as_ref().filter(|names| may_identify_by(action, names));
    let is_selected =
        |name: &str, _: &RawValue| omitted != Some(name) && declared.is_none_or(|names| names.contains(name));
    match JsonFields::parse("", &action.args_json) {
        Ok(mut fields) => canonical_json(&to_json_object(&fields.take_where(is_selected))),
        Err(_) => canonical_json(&action.args_json),
    }
}

/// Returns a canonical text of the selected context fields. It omits the facts that do not identify the call, and
/// the attributes of a user or a resource that has an id.
fn select_context(
    action: &Action,
    identity: &CallIdentity,
    purpose: Purpose,
    is_selected: impl FnMut(&str, &RawValue) -> bool,
) -> String {
    let Ok(mut context) = JsonFields::parse("context", &action.context_json) else {
        return action.context_json.clone();
    };
    let mut fields = context.take_where(is_selected);
    fields.sort_by(|left, right| left.0.cmp(&right.0));

    // For an MCP call, the resource is the tool itself.
    let has_resource_id = !action.resource_id.is_empty() && action.resource_id != action.name;
    let mut selected = String::new();
    for (name, value) in fields {
        let is_user_attribute = name == "user" || name.starts_with("subject.properties.");
        let text = match &*name {
            _ if is_user_attribute && !action.user.is_empty() => continue,
            "resource.properties" if has_resource_id => continue,
            "facts" if purpose == Purpose::Approval || identity.facts.is_some() => {
                facts::identifying(value.get(), identity.facts.as_ref())
            }
            _ => canonical_json(value.get()),
        };
        if !text.is_empty() {
            selected += &format!("{}:({text})", serde_json::Value::from(&*name));
        }
    }
    selected
}

/// Returns `true` if a context field must be equal for an approval to match.
fn is_identifying(identity: &CallIdentity, name: &str, value: &RawValue) -> bool {
    match &identity.context {
        Some(names) => ALWAYS_IDENTIFYING_FIELDS.contains(&name) || names.contains(name),
        None => !is_attempt_label(name, value),
    }
}

/// Returns `true` if the arguments `names` may identify the action.
///
/// An agent may not choose which arguments identify its own call. It could otherwise get a small
/// payment approved, and use the approval for a large one. For code execution, its choice is
/// accepted if it equals the built-in one.
fn may_identify_by(action: &Action, names: &BTreeSet<String>) -> bool {
    if !action.is_self_reported {
        return true;
    }
    action.kind == ActionKind::CodeExecution && identifying_arguments(&action.args_json).as_ref() == Some(names)
}

/// Returns `true` for a context field that is one of the [`ATTEMPT_LABEL_FIELDS`].
fn is_attempt_label(name: &str, value: &RawValue) -> bool {
    scalar_field_name(name, value).is_some_and(|name| is_in(&name, ATTEMPT_LABEL_FIELDS))
}

/// Returns the context fields that might tell two customers apart, as a canonical text.
///
/// An action can state its customer in `data_subject`. Otherwise, every field counts that an approval
/// is bound to, except the [`IMPERSONAL_FIELDS`].
pub fn customer_context(action: &Action) -> String {
    let context = JsonFields::parse("context", &action.context_json);
    let has_data_subject = context.is_ok_and(|mut context| context.take("data_subject").is_some());
    let identity = call_identity(action);

    select_context(action, &identity, Purpose::Target, |name, value| {
        if IMPERSONAL_FIELDS.contains(&name) {
            return false;
        }
        if has_data_subject {
            ALWAYS_IDENTIFYING_FIELDS.contains(&name)
        } else {
            is_identifying(&identity, name, value)
        }
    })
}

/// Returns the normalised name of a context field that has a string or a number, such as `request_id`
/// for `X-Request-Id`. A name with a dot is a part of the request that the parser has moved into the
/// context, and yields `None`.
fn scalar_field_name(name: &str, value: &RawValue) -> Option<String> {
    let is_scalar = value.get().starts_with(|first: char| matches!(first, '"' | '-' | '0'..='9'));
    let is_plain = name.len() <= FIELD_NAME_BYTES_MAX && !name.contains('.');
    if !is_scalar || !is_plain {
        return None;
    }
    Some(names::with_server(name).trim_start_matches("x_").to_owned())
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

/// Returns a digest of the match details of an escalation, which can change while the action stays
/// the same:
///
/// - the escalating rules and their approver groups;
/// - the dangers that the analysis found, and the digests of the scripts that the action runs;
/// - the content that the action would destroy, and the paths that it reaches through symbolic links.
///
/// `read_values` has the arguments, facts, attributes and earlier results that the escalating rules read.
pub fn match_details_digest(tenant: &Tenant, evaluated: &Evaluated<'_>, read_values: &str) -> KeyedId {
    let footprint = &evaluated.analysis.footprint;
    let dangers: BTreeSet<u8> = footprint.findings.iter().map(|finding| finding.danger as u8).collect();
    let losses: Vec<u8> = footprint.loss_fingerprints.iter().flat_map(|loss| loss.to_le_bytes()).collect();
    tenant.keys.content_digest(&[
        &evaluated.escalated_by,
        &Vec::from_iter(dangers),
        Vec::from_iter(footprint.script_digests.iter().map(String::as_str)).join("\0").as_bytes(),
        &losses,
        read_values.as_bytes(),
        footprint.paths.join("\0").as_bytes(),
    ])
}

/// Returns the digest that an approval is bound to. It covers the action with its user and session
/// ([`action_digest`]), and the `match_details` of its escalation ([`match_details_digest`]).
pub fn approval_digest(tenant: &Tenant, action: &Action, match_details: KeyedId) -> KeyedId {
    tenant.keys.content_digest(&[&action_digest(tenant, action).0, &match_details.0])
}

#[cfg(test)]
mod tests {
    use nethical_analysis::detect::Detectors;
    use nethical_audit::keys::TenantKeys;
    use nethical_policy::{AgentAttributes, Bundle, evaluate_action};
    use nethical_protocol::action::Cost;
    use nethical_protocol::control::TenantSpec;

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
        let tenant = Tenant { spec: TenantSpec::new("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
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
    fn only_the_stated_fields_identify_a_call() {
        let digest = |statement: &str, args: &str, context: &str| {
            let context_json = format!(r#"{{"call_identity":{statement}{context}}}"#);
            digest_of(&Action { context_json, ..commit(args) })
        };
        let identity = r#"{"args":["command"],"context":["order"]}"#;
        let make = r#"{"command":"make"}"#;
        let reworded = r#"{"command":"make","description":"Build"}"#;

        let approved = digest(identity, make, "");
        assert_eq!(digest(identity, reworded, r#","files":{"changed":1}"#), approved);
        assert_ne!(digest(identity, r#"{"command":"make clean"}"#, ""), approved);
        assert_ne!(digest(identity, make, r#","order":7"#), approved);
        assert_ne!(digest(identity, make, r#","data_subject":"eve""#), approved);
        assert_ne!(digest(r#"{"args":["command"],"context":[]}"#, make, ""), approved, "the statement differs");
        assert_ne!(digest(r#"{"args":"command"}"#, make, ""), digest(r#"{"args":"command"}"#, reworded, ""));
    }

    #[test]
    fn the_attributes_of_a_user_or_a_resource_identify_the_call_only_if_it_has_no_id() {
        let digest = |has_id: bool, context: &str| {
            let id = if has_id { "7" } else { "" };
            digest_of(&Action { user: id.into(), resource_id: id.into(), context_json: context.into(), ..commit("{}") })
        };
        for field in ["user", "subject.properties.team", "resource.properties"] {
            let [before, after] = ["a", "b"].map(|team| format!(r#"{{"{field}":{{"team":"{team}"}}}}"#));
            assert_eq!(digest(true, &before), digest(true, &after), "{field}");
            assert_ne!(digest(false, &before), digest(false, &after), "{field}");
        }
    }

    #[test]
    fn an_agent_may_omit_only_the_arguments_that_a_hook_omits() {
        let digest = |kind: ActionKind, args: &str| {
            let context_json = r#"{"call_identity":{"args":["command"]}}"#.to_owned();
            digest_of(&Action { kind, context_json, is_self_reported: true, ..commit(args) })
        };
        let shell = |args: &str| digest(ActionKind::CodeExecution, args);
        assert_eq!(shell(r#"{"command":"make","timeout":9}"#), shell(r#"{"command":"make"}"#));
        assert_ne!(shell(r#"{"command":"make","host":"db"}"#), shell(r#"{"command":"make"}"#));

        let tool = |args: &str| digest(ActionKind::ToolCall, args);
        assert_ne!(tool(r#"{"command":"pay","amount":9}"#), tool(r#"{"command":"pay","amount":9000}"#));
    }

    #[test]
    fn by_default_only_the_labels_of_an_attempt_may_change_in_the_context() {
        let digest = |context: &str| digest_of(&Action { context_json: context.into(), ..commit("{}") });
        assert_eq!(digest(r#"{"x-correlation-id":"a1","attempt":2}"#), digest("{}"));
        assert_ne!(digest(r#"{"customer_id":7}"#), digest(r#"{"customer_id":8}"#));
        for context in
            [r#"{"facts":{"amount":9}}"#, r#"{"command":"ls"}"#, r#"{"caller":"a"}"#, r#"{"request.to":"a"}"#]
        {
            assert_ne!(digest(context), digest("{}"), "{context}");
        }
    }

    #[test]
    fn an_approval_is_bound_to_the_lost_content_and_to_the_targets_of_links() {
        let tenant = Tenant { spec: TenantSpec::new("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
        let bundle = Bundle::parse(r#"@id("all") permit (principal, action, resource);"#).expect("a bundle");
        let digest = |fingerprint: u32, target: &str| {
            let facts = serde_json::json!({"local_facts": {
                "links": {"/shop/a": [target]},
                "losses": [[{"overwrite": {"path": "/shop/a"}}, {"count": 1, "examples": ["a"], "fingerprint": fingerprint}]],
            }});
            let action = Action {
                name: "Bash".into(),
                resource_type: "cwd".into(),
                resource_id: "/shop".into(),
                context_json: facts.to_string(),
                ..commit(r#"{"command":"date > a"}"#)
            };
            match_details_digest(
                &tenant,
                &evaluate_action(&Detectors::new(), &bundle, &action, AgentAttributes::default(), &[]),
                "",
            )
        };
        let approved = digest(1, "/shop/b");
        assert_eq!(digest(1, "/shop/b"), approved);
        assert_ne!(digest(2, "/shop/b"), approved);
        assert_ne!(digest(1, "/shop/c"), approved);
    }

    #[test]
    fn an_approval_for_a_sandboxed_command_does_not_match_outside_the_sandbox() {
        let digest = |context: &str| digest_of(&Action { context_json: context.into(), ..commit("{}") });
        assert_ne!(digest(r#"{"sandboxed":true}"#), digest("{}"));
    }

    #[test]
    fn an_approval_is_bound_to_its_grounds() {
        let tenant = Tenant { spec: TenantSpec::new("t"), keys: TenantKeys::new(&[7; 32]), id: KeyedId([1; 16]) };
        let digest = |match_details: u8| approval_digest(&tenant, &commit("{}"), KeyedId([match_details; 16]));
        assert_ne!(digest(1), digest(2));
    }
}
