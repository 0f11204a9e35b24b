//! Describes approved targets in words.

use itertools::Itertools;

use nethical_protocol::api::{Target, TargetScope};
use nethical_protocol::danger::Danger;

/// Formats targets as in `purge (cannot be undone; this exact call only) for agent coder in /srv/shop`.
pub(super) fn describe_targets<'a>(targets: impl IntoIterator<Item = &'a Target>, scope: &TargetScope) -> String {
    let describe_one = |target: &Target| {
        let Target { danger, object, usage, may_vary, .. } = target;
        let scope = if may_vary.is_empty() {
            "this exact call only".to_owned()
        } else {
            format!("may vary: {}", may_vary.join("; "))
        };
        if target.is_address() {
            return format!("{object} in {usage} ({scope})");
        }
        format!("{object} ({}; {scope})", describe_danger(danger))
    };
    let user_kind = if scope.is_user_unverified { "unverified user" } else { "user" };
    let user = match (&scope.user, &scope.workspace) {
        (Some(user), _) => format!(" and {user_kind} {user}"),
        (None, None) => " and its unnamed users with the same context".to_owned(),
        (None, Some(_)) => String::new(),
    };
    let workspace = scope.workspace.as_ref().map_or(String::new(), |workspace| format!(" in {workspace}"));
    format!("{} for agent {}{user}{workspace}", targets.into_iter().map(describe_one).join(", "), scope.agent)
}

/// Returns the first sentence of a danger's description, or its name if only a newer node knows it.
fn describe_danger(name: &str) -> String {
    if name == Target::IRREVERSIBLE {
        return "cannot be undone".to_owned();
    }
    let Some(danger) = Danger::ALL.into_iter().find(|danger| danger.name() == name) else { return name.to_owned() };
    danger.description().split('.').next().unwrap_or_default().to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_without_a_user_is_described_as_shared() {
        let scope = TargetScope { agent: "clerk".into(), user: None, is_user_unverified: false, workspace: None };
        let text = describe_targets([&Target::default()], &scope);
        assert!(text.ends_with("for agent clerk and its unnamed users with the same context"), "{text}");
    }

    #[test]
    fn a_danger_and_what_may_vary_are_described_in_words() {
        let scope = TargetScope { agent: "coder".into(), user: None, is_user_unverified: false, workspace: None };
        for (danger, object, may_vary, expected) in [
            (
                "loses_work",
                "git push --force",
                vec!["x".to_owned()],
                "git push --force (discards commits or uncommitted changes; may vary: x) for",
            ),
            ("irreversible", "purge", Vec::new(), "purge (cannot be undone; this exact call only) for"),
        ] {
            let target = Target { danger: danger.into(), object: object.into(), may_vary, ..Target::default() };
            let text = describe_targets([&target], &scope);
            assert!(text.starts_with(expected), "{text}");
        }
    }
}
