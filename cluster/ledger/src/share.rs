//! Fair shares of a table: how tenants divide the bounded number of permits that a group has for
//! all.
//!
//! Two rules, the same for every table:
//! - *What stays until it ends* (reservations, approvals, counters, leases): a tenant gets another
//!   permit while it holds fewer than are free ([`Shares::admits`]). One tenant alone can fill half
//!   of the capacity, a second one half of the rest. So whoever holds little always finds a permit.
//! - *What may be forgotten* (request ids, idle agents): a tenant may use all that is free. If the
//!   table is full, the tenant that holds most makes space ([`Shares::giver`]).
//!
//! Both follow from the numbers of permits held, so they need no clock and no history.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Deref, RangeBounds};

use nethical_protocol::ids::KeyedId;

/// Number of permits that each tenant holds in one table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shares {
    held: BTreeMap<KeyedId, usize>,
    /// Tenants by the size of what they hold: the exponent of the greatest power of two in it.
    by_size: BTreeSet<(u32, KeyedId)>,
    total: usize,
}

impl Shares {
    /// Number of permits that a tenant holds.
    pub fn of(&self, tenant: KeyedId) -> usize {
        self.held.get(&tenant).copied().unwrap_or(0)
    }

    /// Number of permits held by all tenants.
    pub fn total(&self) -> usize {
        self.total
    }

    /// True if the tenant may take another permit in a table of `most` permits: it holds fewer than
    /// are free.
    pub fn admits(&self, tenant: KeyedId, most: usize) -> bool {
        self.of(tenant) < most.saturating_sub(self.total)
    }

    /// The tenant that makes space in a full table. It is the asking tenant itself, if that one
    /// [gives](Shares::gives).
    pub fn giver(&self, asking: KeyedId) -> KeyedId {
        let most = self.by_size.last().filter(|_| !self.gives(asking));
        most.map_or(asking, |(_, tenant)| *tenant)
    }

    /// True if the tenant is among those that hold most. They hold more than half as much as
    /// anybody.
    pub fn gives(&self, tenant: KeyedId) -> bool {
        self.of(tenant).checked_ilog2() == self.by_size.last().map(|(size, _)| *size)
    }

    /// Counts one more permit.
    pub fn add(&mut self, tenant: KeyedId) {
        let held = self.held.entry(tenant).or_default();
        *held += 1;
        self.total += 1;
        if held.is_power_of_two() {
            let size = held.ilog2();
            if size > 0 {
                self.by_size.remove(&(size - 1, tenant));
            }
            self.by_size.insert((size, tenant));
        }
    }

    /// Counts one permit less.
    pub fn remove(&mut self, tenant: KeyedId) {
        let Some(held) = self.held.get_mut(&tenant) else { return };
        let size = held.ilog2();
        let is_smaller = held.is_power_of_two();
        *held -= 1;
        self.total -= 1;
        if is_smaller {
            self.by_size.remove(&(size, tenant));
            match *held {
                0 => drop(self.held.remove(&tenant)),
                _ => drop(self.by_size.insert((size - 1, tenant))),
            }
        }
    }
}

/// Key of an item in a [`FairMap`]. Key and value name the tenant that holds the permit.
pub trait TenantOwned<V>: Ord {
    /// The tenant. It must not change while the item is in the table.
    fn tenant(&self, value: &V) -> KeyedId;
}

/// A map whose permits are shared by tenants. Reads like a `BTreeMap`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FairMap<K, V> {
    items: BTreeMap<K, V>,
    shares: Shares,
}

impl<K, V> Default for FairMap<K, V> {
    fn default() -> Self {
        Self { items: BTreeMap::new(), shares: Shares::default() }
    }
}

impl<K, V> Deref for FairMap<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &BTreeMap<K, V> {
        &self.items
    }
}

impl<K: TenantOwned<V>, V> FairMap<K, V> {
    /// Number of permits by tenant.
    pub fn tenants(&self) -> &Shares {
        &self.shares
    }

    /// Adds or replaces an item. Returns the replaced one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let tenant = key.tenant(&value);
        let old = self.items.insert(key, value);
        if old.is_none() {
            self.shares.add(tenant);
        }
        old
    }

    /// Removes an item.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let old = self.items.remove(key)?;
        self.shares.remove(key.tenant(&old));
        Some(old)
    }

    /// Removes and returns the items from `first` on, as long as their keys fit.
    pub fn take_from(&mut self, first: K, fits: impl Fn(&K) -> bool) -> Vec<(K, V)>
    where
        K: Copy,
    {
        let keys: Vec<K> = self.items.range(first..).map(|(key, _)| *key).take_while(fits).collect();
        keys.into_iter().filter_map(|key| Some((key, self.remove(&key)?))).collect()
    }

    /// Returns an item to change it. It must stay its tenant's.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.items.get_mut(key)
    }

    /// Returns an item to change it. Adds this one if it is missing.
    pub fn get_or_insert(&mut self, key: K, new: V) -> &mut V {
        let tenant = key.tenant(&new);
        let shares = &mut self.shares;
        self.items.entry(key).or_insert_with(|| {
            shares.add(tenant);
            new
        })
    }

    /// Items in a range of keys, to change them.
    pub fn range_mut(&mut self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &mut V)> {
        self.items.range_mut(range)
    }

    /// Visits the next `count` items after a key and removes the obsolete ones. Returns the key
    /// after which the next sweep goes on; `None` if it must start over.
    pub fn sweep(&mut self, after: Option<K>, count: usize, is_obsolete: impl Fn(&K, &V, &Shares) -> bool) -> Option<K>
    where
        K: Copy,
    {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = None;
        let mut obsolete = Vec::new();
        for (seen, (key, value)) in (1..=count).zip(self.items.range::<K, _>((from, Bound::Unbounded))) {
            if is_obsolete(key, value, &self.shares) {
                obsolete.push(*key);
            }
            last = (seen == count).then_some(*key);
        }
        for key in obsolete {
            self.remove(&key);
        }
        last
    }

    /// All items, to change them.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.items.values_mut()
    }
}

impl<K: TenantOwned<V>, V> FromIterator<(K, V)> for FairMap<K, V> {
    fn from_iter<T: IntoIterator<Item = (K, V)>>(items: T) -> Self {
        let items: BTreeMap<K, V> = items.into_iter().collect();
        let mut shares = Shares::default();
        items.iter().for_each(|(key, value)| shares.add(key.tenant(value)));
        Self { items, shares }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(tenant: u8) -> KeyedId {
        KeyedId([tenant; 16])
    }

    proptest! {
        /// Whatever is asked for and given back in whatever order, the numbers are right, a table
        /// is never too full, and a tenant is refused only if it holds as much as is free.
        #[test]
        fn who_holds_little_finds_a_permit(
            most in 1..200usize,
            steps in prop::collection::vec((0..6u8, prop::bool::weighted(0.8)), 0..600),
        ) {
            let mut shares = Shares::default();
            let mut naive = BTreeMap::<u8, usize>::new();
            for (tenant, takes) in steps {
                let held = naive.entry(tenant).or_default();
                if !takes && *held > 0 {
                    shares.remove(id(tenant));
                    *held -= 1;
                } else if takes {
                    let free = most - shares.total();
                    prop_assert_eq!(shares.admits(id(tenant), most), *held < free);
                    if *held < free {
                        shares.add(id(tenant));
                        *held += 1;
                    }
                }
                prop_assert_eq!(shares.total(), naive.values().sum::<usize>());
                prop_assert!(shares.total() <= most);
                let again = naive.iter().flat_map(|(tenant, held)| std::iter::repeat_n(id(*tenant), *held));
                let mut counted = Shares::default();
                again.for_each(|tenant| counted.add(tenant));
                prop_assert_eq!(&counted, &shares, "the same however it came about");
            }
        }

        /// Whoever makes space holds at least half as much as anybody.
        #[test]
        fn who_holds_most_makes_space(held in prop::collection::vec(0..300usize, 2..6), asking in 0..6u8) {
            let mut shares = Shares::default();
            for (tenant, held) in (0..).zip(&held) {
                (0..*held).for_each(|_| shares.add(id(tenant)));
            }
            let most = held.iter().copied().max().unwrap_or(0);
            let giver = shares.giver(id(asking));
            prop_assert!(most == 0 || 2 * shares.of(giver) > most, "{giver} of {held:?}");
            let own = shares.of(id(asking));
            prop_assert!(2 * own > most || giver != id(asking) || most == 0);
        }
    }

    #[test]
    fn one_tenant_gets_half_and_the_next_one_half_of_the_rest() {
        let mut shares = Shares::default();
        let held = [1, 2, 3].map(|tenant| {
            while shares.admits(id(tenant), 1_024) {
                shares.add(id(tenant));
            }
            shares.of(id(tenant))
        });
        assert_eq!(held, [512, 256, 128]);
    }
}
