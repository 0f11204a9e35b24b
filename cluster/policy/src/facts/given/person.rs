//! The person behind the agent, and the properties of the resource, from the request's context.
//!
//! A request names the person in `context.user`: an object with `id`, `groups`, `roles` and any
//! other property, or only the id. AuthZEN's subject properties count as well, and a subject of
//! type `user` is the person. The properties of the resource are in `resource.properties`.

use std::borrow::Cow;
use std::collections::BTreeSet;

use nethical_analysis::Value;

/// The person and the resource that a request names beside its arguments.
pub struct RequestProperties<'a> {
    pub user: Value<'a>,
    pub resource: Value<'a>,
}

impl<'a> RequestProperties<'a> {
    /// Reads a context. One that is not an object gives texts, which have no readable attribute.
    pub fn of(context_json: &'a str, agent: &'a str) -> Self {
        let fields = match Value::of(context_json) {
            Value::Map(fields) => fields,
            Value::Null => Vec::new(),
            other => return Self { user: other.clone(), resource: other },
        };
        // What `context.user` says comes last, because the last one of a name counts.
        let mut user = Vec::new();
        let mut own = Vec::new();
        let mut resource = Value::Null;
        for (name, value) in fields {
            match (&*name, value) {
                ("user", Value::Map(fields)) => own = fields,
                ("user", Value::Null) => {}
                ("user", id) => own = vec![("id".into(), id)],
                ("resource.properties", value) => resource = value,
                ("subject.type", Value::Text(kind)) if kind == "user" => {
                    user.insert(0, (Cow::Borrowed("id"), Value::Text(agent.into())));
                }
                (name, value) => user
                    .extend(name.strip_prefix("subject.properties.").map(|name| (Cow::Owned(name.to_owned()), value))),
            }
        }
        user.extend(own);
        let mut seen: BTreeSet<Cow<'a, str>> = BTreeSet::new();
        user.reverse();
        user.retain(|(name, _): &(Cow<'a, str>, Value<'a>)| seen.insert(name.clone()));
        user.reverse();
        Self { user: Value::Map(user), resource }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_person_is_named_in_the_context_or_is_the_subject() {
        let attribute = |context: &str, name: &str| {
            RequestProperties::of(context, "alice").user.get(name).and_then(Value::text).map(str::to_owned)
        };
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(attribute(r#"{"user": {"id": "mia", "role": "clerk"}}"#, "role"), some("clerk"));
        assert_eq!(attribute(r#"{"user": "mia"}"#, "id"), some("mia"));
        let authzen = r#"{"subject.type": "user", "subject.properties.role": "clerk"}"#;
        assert_eq!((attribute(authzen, "id"), attribute(authzen, "role")), (some("alice"), some("clerk")));
        let both = r#"{"user": {"role": "chief"}, "subject.properties.role": "clerk", "subject.type": "user"}"#;
        assert_eq!((attribute(both, "id"), attribute(both, "role")), (some("alice"), some("chief")));
        assert_eq!((attribute("{}", "id"), attribute("", "id")), (None, None));
        assert!(matches!(RequestProperties::of("[1]", "alice").user, Value::List(_)), "unreadable, not empty");
    }
}
