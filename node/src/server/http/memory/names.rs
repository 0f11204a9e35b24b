//! Remembers subjects, actions and resources that clients have named, so that searches have
//! something to search in. Each node remembers what it was asked itself, since it started.

use std::collections::VecDeque;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// A subject, an action or a resource.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Entity {
    /// The type of a subject or resource; empty for an action.
    #[serde(rename = "type", default, skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// The id of a subject or resource; empty for none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// The name of an action.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Further attributes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub properties: Option<Box<RawValue>>,
}

impl Entity {
    /// True if both name the same thing.
    pub fn is(&self, other: &Self) -> bool {
        (&self.kind, &self.id, &self.name) == (&other.kind, &other.id, &other.name)
    }
}

/// Subject, action and resource.
pub type Parts = [Entity; 3];

/// Tenants that a node remembers. A new one evicts the longest idle one.
const TENANTS_MAX: usize = 32;
/// Subjects, actions and resources of a tenant, each. A new one evicts the longest unnamed one.
const NAMES_MAX: usize = 512;
/// Size of a name with its properties, which bounds the memory of a node to 48 MB. Larger ones are
/// not remembered.
const NAME_BYTES_MAX: usize = 1_024;

/// Subjects, actions and resources, each with its last properties, the newest last.
pub type Names = [VecDeque<Entity>; 3];

/// Names that clients have used, by tenant.
#[derive(Default)]
pub struct NameCache(Mutex<VecDeque<(String, Names)>>);

impl NameCache {
    /// Remembers the parts of an evaluation.
    pub fn see(&self, tenant: &str, parts: &Parts) {
        let mut tenants = self.0.lock();
        let at = tenants.iter().position(|(name, _)| name == tenant);
        let known = at.and_then(|at| tenants.remove(at));
        let (name, mut names) = known.unwrap_or_else(|| (tenant.to_owned(), Names::default()));
        names.iter_mut().zip(parts).for_each(|(list, part)| keep(list, part));
        if tenants.len() >= TENANTS_MAX {
            tenants.pop_front();
        }
        tenants.push_back((name, names));
    }

    /// Returns what the clients of a tenant have named.
    pub fn names(&self, tenant: &str) -> Names {
        let tenants = self.0.lock();
        tenants.iter().find(|(name, _)| name == tenant).map(|(_, names)| names.clone()).unwrap_or_default()
    }
}

/// Puts a name at the end of its list. Without properties, it keeps those that it had.
fn keep(list: &mut VecDeque<Entity>, new: &Entity) {
    let properties = new.properties.as_ref().map_or(0, |properties| properties.get().len());
    if new.kind.len() + new.id.len() + new.name.len() + properties > NAME_BYTES_MAX {
        return;
    }
    let known = list.iter().position(|known| known.is(new)).and_then(|at| list.remove(at));
    if list.len() >= NAMES_MAX {
        list.pop_front();
    }
    let before = known.and_then(|known| known.properties);
    list.push_back(Entity { properties: new.properties.clone().or(before), ..new.clone() });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(id: &str, properties: &str) -> Parts {
        let text = format!(r#"{{"type":"user","id":"{id}","properties":{properties}}}"#);
        [serde_json::from_str(&text).expect("an entity"), Entity::default(), Entity::default()]
    }

    #[test]
    fn names_are_remembered_once_with_their_last_properties_and_within_bounds() {
        let known = NameCache::default();
        known.see("t", &subject("ann", r#"{"role":"chief"}"#));
        known.see("t", &subject("ann", "null"));
        let [subjects, actions, _] = known.names("t");
        assert_eq!((subjects.len(), actions.len()), (1, 1));
        assert_eq!(subjects[0].properties.as_ref().map(|raw| raw.get()), Some(r#"{"role":"chief"}"#));
        (0..NAMES_MAX).for_each(|number| known.see("t", &subject(&number.to_string(), "null")));
        known.see("t", &subject(&"x".repeat(NAME_BYTES_MAX), "null"));
        let [subjects, ..] = known.names("t");
        assert_eq!((subjects.len(), subjects[0].id.as_str()), (NAMES_MAX, "0"), "the oldest went");
        (0..TENANTS_MAX).for_each(|number| known.see(&format!("t{number}"), &subject("ben", "null")));
        assert!(known.names("t")[0].is_empty(), "the longest idle tenant went");
    }
}
