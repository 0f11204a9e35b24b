//! The map types of the control state.
//!
//! A [`Table`] is a persistent B-tree (Driscoll et al., "Making Data Structures Persistent", 1989).
//! A clone takes constant time and shares all nodes with the original, and an update copies only
//! the nodes on the path to its key. A node therefore derives each new view of the configuration in
//! logarithmic time, while requests keep using older views.
//!
//! Copying a node clones up to 16 values, so large values should be in an `Arc`.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use imbl::OrdMap;
use rkyv::collections::util::{Entry, EntryAdapter};
use rkyv::rancor::Fallible;
use rkyv::ser::{Allocator, Writer};
use rkyv::vec::{ArchivedVec, VecResolver};
use rkyv::{Archive, Deserialize, Place, Serialize};

use nethical_protocol::ids::ControlRevision;

/// A persistent ordered map. It is encoded like a `BTreeMap`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table<K: Ord, V>(OrdMap<K, V>);

/// A secondary index, which maps a name to a set of keys.
pub type Index<K> = Table<String, Table<K, ()>>;

impl<K: Ord + Clone, V: Clone> Table<K, V> {
    /// Removes and returns the first entry, unless its key is greater than `last`.
    pub(super) fn pop_through(&mut self, last: &K) -> Option<(K, V)> {
        let first = self.0.get_min().map(|(key, _)| key.clone()).filter(|key| key <= last)?;
        self.0.remove_with_key(&first)
    }
}

impl<K: Ord + Clone> Table<K, ()> {
    /// Adds `key` to the set if `is_member` is `true`, and removes it otherwise.
    pub(super) fn set_member(&mut self, key: K, is_member: bool) {
        if is_member {
            self.0.insert(key, ());
        } else {
            self.0.remove(&key);
        }
    }
}

impl<K: Ord + Clone, V: Clone> Table<String, Table<K, V>> {
    /// Inserts an entry into the inner table `name`.
    pub(super) fn insert_in(&mut self, name: &str, key: K, value: V) {
        self.0.entry(name.to_owned()).or_default().insert(key, value);
    }

    /// Removes an entry from the inner table `name`, and removes that table once it is empty.
    pub(super) fn remove_in(&mut self, name: &str, key: &K) {
        let Some(inner) = self.0.get_mut(name) else { return };
        inner.0.remove(key);
        if inner.0.is_empty() {
            self.0.remove(name);
        }
    }

    /// Returns the entries of the inner table `name`.
    pub(super) fn iter_in<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        self.0.get(name).into_iter().flatten()
    }

    /// Returns the number of entries in the inner table `name`.
    pub(super) fn len_in(&self, name: &str) -> usize {
        self.0.get(name).map_or(0, |inner| inner.0.len())
    }
}

impl<K: Ord, V> Default for Table<K, V> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord, V> Deref for Table<K, V> {
    type Target = OrdMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<K: Ord, V> DerefMut for Table<K, V> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<'a, K: Ord, V> IntoIterator for &'a Table<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = imbl::ordmap::Iter<'a, K, V, imbl::shared_ptr::DefaultSharedPtr>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

impl<K: serde::Serialize + Ord, V: serde::Serialize> serde::Serialize for Table<K, V> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter())
    }
}

impl<'de, K, V> serde::Deserialize<'de> for Table<K, V>
where
    K: serde::Deserialize<'de> + Ord + Clone,
    V: serde::Deserialize<'de> + Clone,
{
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entries: BTreeMap<K, V> = serde::Deserialize::deserialize(deserializer)?;
        Ok(Self(entries.into_iter().collect()))
    }
}

impl<K: Archive + Ord, V: Archive> Archive for Table<K, V> {
    type Archived = ArchivedVec<Entry<K::Archived, V::Archived>>;
    type Resolver = VecResolver;

    fn resolve(&self, resolver: Self::Resolver, out: Place<Self::Archived>) {
        ArchivedVec::resolve_from_len(self.0.len(), resolver, out);
    }
}

impl<K, V, S> Serialize<S> for Table<K, V>
where
    K: Serialize<S> + Ord,
    V: Serialize<S>,
    S: Fallible + Allocator + Writer + ?Sized,
{
    fn serialize(&self, serializer: &mut S) -> Result<Self::Resolver, S::Error> {
        let entries = self.0.iter().map(|(key, value)| EntryAdapter::<_, _, K, V>::new(key, value));
        ArchivedVec::serialize_from_iter::<EntryAdapter<&K, &V, K, V>, _, _>(entries, serializer)
    }
}

impl<K, V, D> Deserialize<Table<K, V>, D> for ArchivedVec<Entry<K::Archived, V::Archived>>
where
    K: Archive + Ord + Clone,
    V: Archive + Clone,
    K::Archived: Deserialize<K, D>,
    V::Archived: Deserialize<V, D>,
    D: Fallible + ?Sized,
{
    fn deserialize(&self, deserializer: &mut D) -> Result<Table<K, V>, D::Error> {
        let mut map: OrdMap<K, V> = OrdMap::new();
        for entry in self.iter() {
            map.insert(entry.key.deserialize(deserializer)?, entry.value.deserialize(deserializer)?);
        }
        Ok(Table(map))
    }
}

/// The items that were removed recently. A tombstone distinguishes a repeated removal from the
/// removal of an item that never existed.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
#[serde(bound(deserialize = "K: serde::Deserialize<'de> + Clone, V: serde::Deserialize<'de> + Clone"))]
pub struct Tombstones<K: Ord, V> {
    by_key: Table<K, (ControlRevision, V)>,
    by_revision: Table<ControlRevision, K>,
}

impl<K: Ord, V> Default for Tombstones<K, V> {
    fn default() -> Self {
        Self { by_key: Table::default(), by_revision: Table::default() }
    }
}

impl<K: Ord + Clone, V: Clone> Tombstones<K, V> {
    /// Records that `revision` removed the item `key`.
    pub(super) fn insert(&mut self, revision: ControlRevision, key: K, value: V) {
        if let Some((earlier, _)) = self.by_key.insert(key.clone(), (revision, value)) {
            self.by_revision.remove(&earlier);
        }
        self.by_revision.insert(revision, key);
    }

    /// Returns the value that was recorded with the removal of `key`.
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.by_key.get(key).map(|(_, value)| value)
    }

    /// Drops the tombstones up to and including revision `horizon`.
    pub(super) fn expire(&mut self, horizon: ControlRevision) {
        while let Some((_, key)) = self.by_revision.pop_through(&horizon) {
            self.by_key.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tombstone_expires_with_the_latest_removal_of_its_item() {
        let mut removed = Tombstones::<u8, ()>::default();
        for (revision, key) in [(1, 7), (2, 8), (3, 7)] {
            removed.insert(ControlRevision(revision), key, ());
        }

        removed.expire(ControlRevision(2));
        assert_eq!([7, 8].map(|key| removed.get(&key).is_some()), [true, false]);
        removed.expire(ControlRevision(3));
        assert!(removed.by_key.is_empty() && removed.by_revision.is_empty());
    }
}
