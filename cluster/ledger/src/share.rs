//! Fair sharing of a partition's bounded tables among tenants. Each item in a table uses one
//! permit.
//!
//! Every table follows one of two rules:
//! - *Items that cannot be evicted* (reservations, approvals, counters, leases): a tenant gets
//!   another permit only while its permit count is below the number of free permits
//!   ([`TenantShares::admits`]). One tenant can therefore fill half of the table, a second tenant
//!   half of the remainder, and so on. A tenant that holds few permits can always get another.
//! - *Items that can be evicted* (request ids, idle agents): a tenant may use all free capacity.
//!   When the table is full, items are evicted from the tenant that holds the most
//!   ([`TenantShares::eviction_victim`]).
//!
//! Both rules depend only on the current permit counts, so they need no clock and no history.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Deref};

use imbl::OrdMap;

use nethical_protocol::ids::KeyedId;

/// Number of permits that each tenant holds in one table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TenantShares {
    permits: BTreeMap<KeyedId, usize>,
    /// Tenants ordered by size class. A tenant's size class is the base-2 logarithm of its permit
    /// count, rounded down.
    by_size: BTreeSet<(u32, KeyedId)>,
    total: usize,
}

impl TenantShares {
    /// Returns the number of permits that a tenant holds.
    pub fn permits_of(&self, tenant: KeyedId) -> usize {
        self.permits.get(&tenant).copied().unwrap_or(0)
    }

    /// Returns the total number of permits held by all tenants.
    pub fn total(&self) -> usize {
        self.total
    }

    /// Returns the tenant that holds the most permits, or `None` if the table is empty.
    pub fn largest(&self) -> Option<KeyedId> {
        let (size_class, _) = *self.by_size.last()?;
        let candidates = self.by_size.range((size_class, KeyedId::NONE)..).map(|(_, tenant)| *tenant);
        candidates.max_by_key(|tenant| self.permits_of(*tenant))
    }

    /// Returns `true` if the tenant may take another permit from a table with a capacity of
    /// `capacity`. It may do so while the number of permits that it holds is less than the number
    /// of free permits.
    pub fn admits(&self, tenant: KeyedId, capacity: usize) -> bool {
        self.permits_of(tenant) < capacity.saturating_sub(self.total)
    }

    /// Returns the tenant whose items are evicted when the tenant `requester` adds an item to a
    /// full table. This is `requester` itself if it is [among the largest
    /// tenants](TenantShares::is_among_largest), and otherwise one of the largest tenants.
    pub fn eviction_victim(&self, requester: KeyedId) -> KeyedId {
        let largest = self.by_size.last().filter(|_| !self.is_among_largest(requester));
        largest.map_or(requester, |(_, tenant)| *tenant)
    }

    /// Returns `true` if the tenant is one of the largest holders of permits. Counts are rounded
    /// down to a power of two before they are compared, so 64 and 127 permits are a tie.
    pub fn is_among_largest(&self, tenant: KeyedId) -> bool {
        self.permits_of(tenant).checked_ilog2() == self.by_size.last().map(|(size_class, _)| *size_class)
    }

    /// Adds one permit to a tenant's count.
    pub fn add(&mut self, tenant: KeyedId) {
        let permits = self.permits.entry(tenant).or_default();
        *permits += 1;
        self.total += 1;
        // The tenant has moved up to the next size class.
        if permits.is_power_of_two() {
            let size_class = permits.ilog2();
            if size_class > 0 {
                self.by_size.remove(&(size_class - 1, tenant));
            }
            self.by_size.insert((size_class, tenant));
        }
    }

    /// Removes one permit from a tenant's count.
    pub fn remove(&mut self, tenant: KeyedId) {
        let Some(permits) = self.permits.get_mut(&tenant) else { return };
        let size_class = permits.ilog2();
        let changes_size_class = permits.is_power_of_two();
        *permits -= 1;
        self.total -= 1;
        if changes_size_class {
            self.by_size.remove(&(size_class, tenant));
            if *permits == 0 {
                self.permits.remove(&tenant);
            } else {
                self.by_size.insert((size_class - 1, tenant));
            }
        }
    }
}

/// Number of items that each owner has in a table. It stores no zeros.
#[derive(Debug, Clone)]
pub(crate) struct Counts<Owner>(BTreeMap<Owner, usize>);

impl<Owner> Default for Counts<Owner> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<Owner: Ord> Counts<Owner> {
    pub fn count_of(&self, owner: &Owner) -> usize {
        self.0.get(owner).copied().unwrap_or(0)
    }

    /// Returns the owner that has the most items, and their number.
    pub fn largest(&self) -> Option<(&Owner, usize)> {
        self.0.iter().map(|(owner, count)| (owner, *count)).max_by_key(|(_, count)| *count)
    }

    pub fn add(&mut self, owner: Owner) {
        *self.0.entry(owner).or_default() += 1;
    }

    pub fn remove(&mut self, owner: &Owner) {
        match self.0.get_mut(owner) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.0.remove(owner)),
        }
    }
}

/// A key of a [`FairMap`]. The key and its value together determine which tenant holds the item's
/// permit.
pub trait TenantOwned<V>: Ord {
    /// Returns the tenant that owns the item. The tenant must not change while the item is in the
    /// table.
    fn tenant(&self, value: &V) -> KeyedId;
}

/// A map that counts its items per tenant, so that tenants can share its capacity fairly. It
/// dereferences to an [`OrdMap`] for reading. Clones share their items copy-on-write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FairMap<K: Ord, V> {
    items: OrdMap<K, V>,
    shares: TenantShares,
}

impl<K: Ord, V> Default for FairMap<K, V> {
    fn default() -> Self {
        Self { items: OrdMap::new(), shares: TenantShares::default() }
    }
}

impl<K: Ord, V> Deref for FairMap<K, V> {
    type Target = OrdMap<K, V>;

    fn deref(&self) -> &OrdMap<K, V> {
        &self.items
    }
}

impl<K: TenantOwned<V> + Clone, V: Clone> FairMap<K, V> {
    /// Returns the number of permits that each tenant holds.
    pub fn tenants(&self) -> &TenantShares {
        &self.shares
    }

    /// Adds or replaces an item, and returns the previous value if there was one.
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

    /// Removes and returns consecutive items, starting at `first` and stopping at the first key for
    /// which `is_in_range` returns `false`.
    pub fn take_from(&mut self, first: K, is_in_range: impl Fn(&K) -> bool) -> Vec<(K, V)>
    where
        K: Copy,
    {
        let keys: Vec<K> = self.items.range::<_, K>(first..).map(|(key, _)| *key).take_while(is_in_range).collect();
        keys.into_iter().filter_map(|key| Some((key, self.remove(&key)?))).collect()
    }

    /// Returns a mutable reference to an item. The caller must not change the item's tenant.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.items.get_mut(key)
    }

    /// Returns a mutable reference to an item, inserting `new` if the key is absent.
    pub fn get_or_insert(&mut self, key: K, new: V) -> &mut V {
        let tenant = key.tenant(&new);
        let shares = &mut self.shares;
        self.items.entry(key).or_insert_with(|| {
            shares.add(tenant);
            new
        })
    }

    /// Iterates mutably over all items.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.items.iter_mut()
    }

    /// Visits up to `count` items that follow the key `after`, and removes the obsolete ones.
    /// Returns the key to pass to the next sweep, or `None` if the next sweep must start from the
    /// beginning.
    pub fn sweep(
        &mut self,
        after: Option<K>,
        count: usize,
        is_obsolete: impl Fn(&K, &V, &TenantShares) -> bool,
    ) -> Option<K>
    where
        K: Copy,
    {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = None;
        let mut obsolete = Vec::new();
        for (visited, (key, value)) in (1..=count).zip(self.items.range::<_, K>((start, Bound::Unbounded))) {
            if is_obsolete(key, value, &self.shares) {
                obsolete.push(*key);
            }
            last = (visited == count).then_some(*key);
        }
        for key in obsolete {
            self.remove(&key);
        }
        last
    }

    /// Iterates mutably over all values.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.items.iter_mut().map(|(_, value)| value)
    }
}

impl<K: TenantOwned<V> + Clone, V: Clone> FromIterator<(K, V)> for FairMap<K, V> {
    fn from_iter<T: IntoIterator<Item = (K, V)>>(items: T) -> Self {
        let items: OrdMap<K, V> = items.into_iter().collect();
        let mut shares = TenantShares::default();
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
        /// For any sequence of acquired and returned permits, the counts match a naive model and
        /// the table never exceeds its capacity. A tenant is refused only if it holds at least as
        /// many permits as are free.
        #[test]
        fn a_tenant_with_few_permits_always_gets_another(
            most in 1..200usize,
            steps in prop::collection::vec((0..6u8, prop::bool::weighted(0.8)), 0..600),
        ) {
            let mut shares = TenantShares::default();
            let mut naive = BTreeMap::<u8, usize>::new();
            for (tenant, takes) in steps {
                let permits = naive.entry(tenant).or_default();
                if !takes && *permits > 0 {
                    shares.remove(id(tenant));
                    *permits -= 1;
                } else if takes {
                    let free = most - shares.total();
                    prop_assert_eq!(shares.admits(id(tenant), most), *permits < free);
                    if *permits < free {
                        shares.add(id(tenant));
                        *permits += 1;
                    }
                }
                prop_assert_eq!(shares.total(), naive.values().sum::<usize>());
                prop_assert!(shares.total() <= most);
                let again = naive.iter().flat_map(|(tenant, permits)| std::iter::repeat_n(id(*tenant), *permits));
                let mut counted = TenantShares::default();
                again.for_each(|tenant| counted.add(tenant));
                prop_assert_eq!(&counted, &shares, "the state must not depend on the order of operations");
            }
        }

        /// The tenant chosen for eviction holds at least half as many permits as any other tenant.
        #[test]
        fn eviction_picks_a_largest_tenant(permits in prop::collection::vec(0..300usize, 2..6), requester in 0..6u8) {
            let mut shares = TenantShares::default();
            for (tenant, permits) in (0..).zip(&permits) {
                (0..*permits).for_each(|_| shares.add(id(tenant)));
            }
            let most = permits.iter().copied().max().unwrap_or(0);
            let giver = shares.eviction_victim(id(requester));
            prop_assert!(most == 0 || 2 * shares.permits_of(giver) > most, "{giver} of {permits:?}");
            let own = shares.permits_of(id(requester));
            prop_assert!(2 * own > most || giver != id(requester) || most == 0);
        }
    }

    #[test]
    fn one_tenant_gets_half_and_the_next_one_half_of_the_rest() {
        let mut shares = TenantShares::default();
        let permits = [1, 2, 3].map(|tenant| {
            while shares.admits(id(tenant), 1_024) {
                shares.add(id(tenant));
            }
            shares.permits_of(id(tenant))
        });
        assert_eq!(permits, [512, 256, 128]);
    }
}
