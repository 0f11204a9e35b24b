//! Homes: sets of partitions whose leaders stand in one region, each with its own slot table.
//!
//! An agent belongs to one home for ever, and its slot gives its partition there. A home grows by
//! adding a partition, which then takes slots from the others (ARCHITECTURE 1):
//!
//! ```text
//! PartitionAdded:  its nodes bootstrap a Raft group, which loads the cluster's rules
//! PartitionOpened: it counts as a partition; the first one of a home gets all slots
//! HandoffBegun:    another partition gives up some slots, and their state is copied
//! HandoffEnded:    the slot table names the new owner
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::survival::has_clock_quorum;
use super::{Member, Topology};
use crate::control::{Redaction, TenantSpec};
use crate::ids::{GroupId, NodeId, Slot};
use crate::limits::{HOMES_MAX, SLOTS};
use crate::settings::privacy::PrivacyMode;
use crate::slot::slot_of;

/// Maximum bytes of the name of a region, a zone or a home: that of a Kubernetes label's value.
const NAME_BYTES_MAX: usize = 63;
/// Maximum number of regions in a residency.
const RESIDENCY_REGIONS_MAX: usize = 64;
/// Regions or zones that it takes to survive the loss of any one of them.
const FAILURE_DOMAINS_MIN: usize = 3;

word_enum! {
    /// The largest failure that a home should survive.
    pub enum SurvivalGoal {
        /// The loss of a region. A verdict takes a round trip to the nearest other region.
        Region = "region",
        /// The loss of an availability zone. All voters are in the home's own region.
        Zone = "zone",
    }
}

/// Settings of a home.
#[skip_serializing_none]
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
#[serde(default)]
pub struct HomeSpec {
    /// Its name.
    pub name: String,
    /// Region of its leaders. While that has no members, leaders are anywhere within the residency.
    pub region: String,
    /// The failure that it must survive. Absent for a region, or the best that its nodes can give.
    pub survive: Option<SurvivalGoal>,
    /// Regions that its records never leave. Empty for any.
    pub residency: Vec<String>,
    /// Least redaction of the actions that are stored here, whatever their tenant's setting.
    pub storage_redaction: Redaction,
    /// Privacy mode of the tenants that are created here without one.
    pub privacy_mode: PrivacyMode,
}

impl HomeSpec {
    /// The home that a region gets by default.
    pub fn of_region(region: &str) -> Self {
        Self { name: region.to_owned(), region: region.to_owned(), ..Self::default() }
    }

    /// True if the home's records may be in this region.
    pub fn allows(&self, region: &str) -> bool {
        self.residency.is_empty() || self.residency.iter().any(|allowed| allowed == region)
    }
}

/// A home with its partitions.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Home {
    /// Its settings.
    pub spec: HomeSpec,
    /// Partition of each of the [`SLOTS`] slots. Empty until its first partition is open.
    pub slots: Vec<GroupId>,
    /// The partitions with which it began. They are the parents of its tenants' leased limits, and
    /// stay so when slots move.
    pub first_partitions: Vec<GroupId>,
    /// True if it gets a partition for each node of its region. A home keeps the partitions that it
    /// was bootstrapped with until a node joins.
    pub grows: bool,
    /// The handoff of slots that is under way.
    pub handoff: Option<Handoff>,
}

impl Home {
    /// Partition of the agents in a slot. `None` until the home has an open partition.
    pub fn partition_of(&self, slot: Slot) -> Option<GroupId> {
        self.slots.get(usize::from(slot.0)).copied()
    }

    /// Partition that is the parent of the leases in a slot. It never changes.
    pub fn lease_parent(&self, slot: Slot) -> Option<GroupId> {
        let at = usize::from(slot.0).checked_rem(self.first_partitions.len())?;
        Some(self.first_partitions[at])
    }

    /// Slots of a partition, in order.
    pub fn slots_of(&self, group: GroupId) -> impl Iterator<Item = Slot> + '_ {
        (0..SLOTS).zip(&self.slots).filter(move |(_, owner)| **owner == group).map(|(slot, _)| Slot(slot))
    }
}

/// Slots on their way from one partition to another one of the same home.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Handoff {
    /// Epoch of the topology in which it was planned. Later handoffs have higher ids.
    pub id: u64,
    /// The partition that has the slots.
    pub from: GroupId,
    /// The partition that gets them.
    pub to: GroupId,
    /// The slots that are offered, in order. `from` may keep some of them.
    pub slots: Vec<Slot>,
}

/// Checks the name of a region, a zone or a home. `what` says which of them it is.
///
/// # Errors
/// Says which names are valid.
pub fn check_place_name(what: &str, name: &str) -> Result<(), String> {
    let is_valid = |letter: char| letter.is_ascii_alphanumeric() || ['-', '.', '_'].contains(&letter);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_valid) {
        return Ok(());
    }
    Err(format!("{name:?} is not the name of a {what}: use 1 to {NAME_BYTES_MAX} letters, digits, '-', '.' and '_'"))
}

impl Topology {
    /// A home by name.
    pub fn home(&self, name: &str) -> Option<&Home> {
        self.homes.iter().find(|home| home.spec.name == name)
    }

    /// A home by name.
    ///
    /// # Errors
    /// Lists the homes that there are.
    pub fn expect_home(&self, name: &str) -> Result<&Home, String> {
        self.home(name).ok_or_else(|| {
            let names: Vec<&str> = self.homes.iter().map(|home| home.spec.name.as_str()).collect();
            format!("there is no home {name:?}; the homes are {}", names.join(", "))
        })
    }

    /// Home of a partition. `None` for the meta group, the control group and unknown partitions.
    pub fn home_of(&self, group: GroupId) -> Option<&Home> {
        self.home(&self.placement(group)?.home)
    }

    /// The home for a tenant that is created at this node without one: the first in its region, or
    /// else one without a region. Never that of another region: the node's own may be about to get
    /// a home with a residency.
    pub fn default_home(&self, node: NodeId) -> Option<&Home> {
        let near = self.homes.iter().find(|home| home.spec.region == self.region(node));
        near.or_else(|| self.homes.iter().find(|home| home.spec.region.is_empty()))
    }

    /// Partition of an agent. `None` while its home is pending, unknown or has no open partition.
    pub fn partition_of_agent(&self, tenant: &TenantSpec, agent: &str) -> Option<GroupId> {
        if tenant.is_home_pending(agent) {
            return None;
        }
        self.home(tenant.home_of(agent))?.partition_of(slot_of(&tenant.tenant, agent, tenant.placement))
    }

    /// The open partitions in which a tenant may have agents and records, in order.
    pub fn partitions_of_tenant(&self, tenant: &TenantSpec) -> Vec<GroupId> {
        let homes = tenant.homes();
        self.groups.iter().filter(|one| one.is_open && homes.contains(one.home.as_str())).map(|one| one.group).collect()
    }

    /// True if a partition's records may be on this node, or pass through it.
    pub fn is_resident(&self, group: GroupId, node: NodeId) -> bool {
        self.home_of(group).is_none_or(|home| home.spec.allows(self.region(node)))
    }

    /// The open partitions, in order.
    pub fn partitions(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.groups.iter().filter(|one| one.is_open && one.group.is_partition()).map(|one| one.group)
    }

    /// The open partitions of a home, in order.
    pub fn partitions_of<'a>(&'a self, home: &'a str) -> impl Iterator<Item = GroupId> + 'a {
        self.groups.iter().filter(move |one| one.is_open && one.home == home).map(|one| one.group)
    }

    /// Checks that a home can be created. Returns false if it exists with these settings.
    pub(super) fn check_home_created(&self, spec: &HomeSpec) -> Result<bool, String> {
        match self.home(&spec.name) {
            Some(home) if home.spec == *spec => return Ok(false),
            Some(_) => return Err(format!("home {} exists with other settings", spec.name)),
            None if self.homes.len() >= HOMES_MAX => return Err(format!("a cluster has at most {HOMES_MAX} homes")),
            None => {}
        }
        check_place_name("home", &spec.name)?;
        check_place_name("region", &spec.region)?;
        if !self.staying().any(|member| member.region == spec.region) {
            let regions: BTreeSet<&str> = self.staying().map(|member| member.region.as_str()).collect();
            let regions = regions.into_iter().collect::<Vec<_>>().join(", ");
            return Err(format!("region {} has no nodes; the cluster has nodes in {regions}", spec.region));
        }
        self.check_home_settings(spec).map(|()| true)
    }

    /// Checks that the settings of a home can change. Returns false if they are the same.
    pub(super) fn check_home_changed(&self, before: &HomeSpec, spec: &HomeSpec) -> Result<bool, String> {
        let old = &self.expect_home(&spec.name)?.spec;
        if old == spec {
            return Ok(false);
        }
        if old != before {
            return Err(format!("home {} was changed by another order meanwhile: repeat this one", old.name));
        }
        if old.region != spec.region {
            return Err(format!("home {} is in {}, and cannot change its region", old.name, old.region));
        }
        let is_narrower = match old.residency.is_empty() {
            true => !spec.residency.is_empty(),
            false => !old.residency.iter().all(|region| spec.allows(region)),
        };
        if is_narrower {
            return Err(format!(
                "the residency of home {} can only be widened, because its records may have been anywhere within it: \
                 create another home",
                old.name
            ));
        }
        // A goal that was met once is kept while nodes are missing.
        let survive = spec.survive.filter(|_| spec.survive != old.survive);
        self.check_home_settings(&HomeSpec { survive, ..spec.clone() }).map(|()| true)
    }

    /// Checks that some placement meets a home's residency and its survival goal.
    pub(super) fn check_home_settings(&self, spec: &HomeSpec) -> Result<(), String> {
        let HomeSpec { name, region, residency, .. } = spec;
        if residency.len() > RESIDENCY_REGIONS_MAX {
            return Err(format!("a residency has at most {RESIDENCY_REGIONS_MAX} regions"));
        }
        residency.iter().try_for_each(|region| check_place_name("region", region))?;
        if !spec.allows(region) {
            return Err(format!("home {name} is in {region}, but its residency allows only {}", residency.join(", ")));
        }
        self.check_survival_goal(spec, None)
    }

    /// Says why the members no longer give homes their survival goals, one sentence for each home.
    pub fn unmet_goals(&self) -> impl Iterator<Item = String> + '_ {
        self.homes.iter().filter_map(|home| self.check_survival_goal(&home.spec, None).err())
    }

    /// Checks that the members can give a home its explicit survival goal, `without` one of them.
    pub(super) fn check_survival_goal(&self, spec: &HomeSpec, without: Option<NodeId>) -> Result<(), String> {
        let Some(goal) = spec.survive else { return Ok(()) };
        let allowed = self.staying().filter(|member| spec.allows(&member.region) && Some(member.node) != without);
        let (domains, place): (BTreeSet<&str>, String) = match goal {
            SurvivalGoal::Region => (allowed.map(|member| member.region.as_str()).collect(), String::new()),
            SurvivalGoal::Zone => {
                let near = allowed.filter(|member| member.region == spec.region && !member.zone.is_empty());
                (near.map(|member| member.zone.as_str()).collect(), format!(" of {}", spec.region))
            }
        };
        let name = &spec.name;
        let what = goal.as_str();
        let found = domains.len();
        let refusal = |why: String| Err(format!("home {name} cannot survive the loss of a {what}: {why}"));
        if (self.replicas as usize) < FAILURE_DOMAINS_MIN {
            return refusal(format!("partitions have only {} replicas", self.replicas));
        }
        if found < FAILURE_DOMAINS_MIN {
            return refusal(format!(
                "that takes nodes in {FAILURE_DOMAINS_MIN} {what}s{place}, and it may use {found}"
            ));
        }
        // New leaders compare their clocks with those of most members, whatever their residency.
        let members: Vec<&Member> = self.staying().filter(|member| Some(member.node) != without).collect();
        for Member { region, zone, .. } in &members {
            let fails =
                |other: &&&Member| other.region == *region && (goal == SurvivalGoal::Region || other.zone == *zone);
            let lost = members.iter().filter(fails).count();
            let all = members.len();
            let is_domain = goal == SurvivalGoal::Region || !zone.is_empty();
            if is_domain && !has_clock_quorum(all - lost, all) {
                let zone = if goal == SurvivalGoal::Zone { format!("zone {zone} of ") } else { String::new() };
                return refusal(format!(
                    "{zone}{region} has {lost} of {all} nodes, and a new leader must compare clocks with most of them"
                ));
            }
        }
        Ok(())
    }

    /// Checks that a handoff can begin. Returns false if it has.
    pub(super) fn check_handoff_begun(&self, handoff: &Handoff) -> Result<bool, String> {
        let Handoff { id, from, to, slots } = handoff;
        let home = self.home_of(*from).ok_or_else(|| format!("there is no partition {from}"))?;
        if home.handoff.as_ref() == Some(handoff) {
            return Ok(false);
        }
        let is_sibling = from != to && self.partitions_of(&home.spec.name).any(|group| group == *to);
        let is_offered = slots.is_sorted_by(|one, next| one < next)
            && slots.iter().all(|slot| home.partition_of(*slot) == Some(*from));
        match *id == self.epoch && home.handoff.is_none() && is_sibling && is_offered {
            true => Ok(true),
            false => Err(format!("partition {from} cannot hand these slots to partition {to} now")),
        }
    }

    /// Checks that a handoff can end. Returns false if it has.
    pub(super) fn check_handoff_ended(&self, id: u64, moved: &[Slot]) -> Result<bool, String> {
        match self.handoffs().find(|handoff| handoff.id == id) {
            Some(handoff) if moved.iter().all(|slot| handoff.slots.binary_search(slot).is_ok()) => Ok(true),
            Some(_) => Err(format!("handoff {id} did not offer all of these slots")),
            None => Ok(false),
        }
    }

    /// The handoffs that are under way, at most one for each home.
    pub fn handoffs(&self) -> impl Iterator<Item = &Handoff> {
        self.homes.iter().filter_map(|home| home.handoff.as_ref())
    }

    /// Id below which all handoffs in a partition's home have ended.
    pub fn handoffs_ended_below(&self, group: GroupId) -> u64 {
        self.home_of(group).map_or(0, |home| home.handoff.as_ref().map_or(self.epoch, |handoff| handoff.id))
    }

    pub(super) fn begin_handoff(&mut self, handoff: &Handoff) {
        if let Some(home) = self.home_of_mut(handoff.from) {
            home.handoff = Some(handoff.clone());
        }
    }

    pub(super) fn end_handoff(&mut self, id: u64, moved: &[Slot]) {
        for home in &mut self.homes {
            if let Some(handoff) = home.handoff.take_if(|handoff| handoff.id == id) {
                moved.iter().for_each(|slot| home.slots[usize::from(slot.0)] = handoff.to);
            }
        }
    }

    pub(super) fn open_partition(&mut self, group: GroupId) {
        self.with_placement(group, |placement| placement.is_open = true);
        if let Some(home) = self.home_of_mut(group).filter(|home| home.slots.is_empty()) {
            home.slots = vec![group; usize::from(SLOTS)];
            home.first_partitions = vec![group];
        }
    }

    fn home_of_mut(&mut self, group: GroupId) -> Option<&mut Home> {
        let name = self.placement(group)?.home.clone();
        self.homes.iter_mut().find(|home| home.spec.name == name)
    }

    /// Number of slots of each open partition of a home.
    pub fn slot_counts(&self, home: &Home) -> BTreeMap<GroupId, usize> {
        let mut counts: BTreeMap<GroupId, usize> =
            self.partitions_of(&home.spec.name).map(|group| (group, 0)).collect();
        home.slots.iter().for_each(|group| *counts.entry(*group).or_default() += 1);
        counts
    }
}
