//! Homes: their settings, their slot tables and the handoffs between their partitions.
//!
//! An agent belongs to one home permanently. The agent hashes to a slot, and the home's slot table
//! maps that slot to a partition. A home grows by adding a partition, which then takes over slots
//! from the existing partitions in handoffs:
//!
//! ```text
//! PartitionAdded:  the assigned nodes bootstrap a Raft group, which loads the cluster's settings
//! PartitionOpened: the partition is ready for use; a home's first partition receives all slots
//! HandoffBegun:    an existing partition offers some of its slots, and the slots' state is copied
//! HandoffDecided:  the handoff is committed or aborted, as in two-phase commit
//! HandoffFinished: the slot table assigns the moved slots to their new owner
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::Topology;
use crate::control::{Redaction, TenantSpec};
use crate::ids::{GroupId, NodeId, Slot};
use crate::limits::{HOMES_MAX, SLOTS};
use crate::settings::privacy::PrivacyMode;
use crate::settings::tiers::TierSchedule;
use crate::slot::slot_of;

/// Maximum length of a region, zone or home name, in bytes. It matches the limit for Kubernetes
/// label values.
const NAME_BYTES_MAX: usize = 63;
/// Maximum number of regions in a residency.
const RESIDENCY_REGIONS_MAX: usize = 64;
/// Minimum number of regions or zones needed to survive the loss of any one of them.
pub(super) const FAILURE_DOMAINS_MIN: usize = 3;
/// The numbers of replicas that a home can choose. An even number survives no more failures than the
/// next smaller one.
pub(super) const REPLICA_COUNTS: [u32; 3] = [3, 5, 7];

string_enum! {
    /// The largest failure that a home should survive.
    pub enum SurvivalGoal {
        /// Survive the loss of a region. Each decision takes a round trip to the nearest other
        /// region.
        Region = "region",
        /// Survive the loss of an availability zone. All voters are in the home's own region.
        Zone = "zone",
    }
}

/// Settings of a home.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct HomeSpec {
    /// The home's name.
    pub name: String,
    /// The region that hosts the leaders of the home's partitions. While this region has no
    /// members, the leaders may be in any region that `residency` allows.
    pub region: String,
    /// The survival goal: the failure that the home must tolerate. If absent, the home aims to
    /// survive the loss of a region. If its nodes are not spread widely enough for that, it
    /// survives the largest failure that it can.
    pub survive: Option<SurvivalGoal>,
    /// The number of replicas of each partition: 3, 5 or 7. Five replicas survive the loss of any two
    /// nodes. If absent, the number is that of `cluster.replicas`.
    pub replicas: Option<u32>,
    /// The regions that the home's records must stay in (data residency). An empty list allows any
    /// region.
    pub residency: Vec<String>,
    /// The minimum level of redaction for actions stored in this home, regardless of the tenant's
    /// setting.
    pub storage_redaction: Redaction,
    /// The default privacy mode for tenants created in this home.
    pub privacy_mode: PrivacyMode,
    /// The ages at which the home's audit records change storage tier.
    pub tiers: TierSchedule,
    /// Whether tenants may use the home even if its residency leaves it with a single replica.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_unreplicated: bool,
}

impl HomeSpec {
    /// Returns the settings of a region's default home.
    pub fn for_region(region: &str) -> Self {
        Self { name: region.to_owned(), region: region.to_owned(), ..Self::default() }
    }

    /// Returns `true` if the home's residency allows its records to be in `region`.
    pub fn allows(&self, region: &str) -> bool {
        self.residency.is_empty() || self.residency.iter().any(|allowed| allowed == region)
    }
}

/// A home with its partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// The home's settings.
    pub spec: HomeSpec,
    /// The slot table, which maps each of the [`SLOTS`] hash slots to a partition. Empty until the
    /// home's first partition is ready for use.
    pub slots: Vec<GroupId>,
    /// The partitions that the home started with. Slots move only to partitions that were added later.
    pub first_partitions: Vec<GroupId>,
    /// True if the home should grow to one partition per node in its region. A home that was
    /// created at bootstrap keeps its initial partitions until a new node joins.
    pub may_grow: bool,
    /// The slot handoff that is in progress, if any.
    pub handoff: Option<Handoff>,
    /// The slots that were offered in a handoff, but that their partition had to keep. They are
    /// forgotten when the next partition opens.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub retained_slots: BTreeSet<Slot>,
    /// The regions in which the home's partitions have had replicas. A residency must include all of them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_regions: BTreeSet<String>,
}

impl Home {
    /// Creates a home that has no partitions yet.
    pub(super) fn new(spec: HomeSpec) -> Self {
        let (slots, first_partitions, retained_slots, former_regions) = Default::default();
        Self { spec, slots, first_partitions, may_grow: true, handoff: None, retained_slots, former_regions }
    }

    /// Returns the partition that owns `slot`, or `None` if the home has no open partition yet.
    pub fn partition_of(&self, slot: Slot) -> Option<GroupId> {
        self.slots.get(usize::from(slot.0)).copied()
    }

    /// Returns the slots that a partition owns, in ascending order.
    pub fn slots_of(&self, group: GroupId) -> impl Iterator<Item = Slot> + '_ {
        (0..SLOTS).zip(&self.slots).filter(move |(_, owner)| **owner == group).map(|(slot, _)| Slot(slot))
    }
}

/// A migration of hash slots, with their agents' state, between two partitions of the same home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Handoff {
    /// The handoff's id, which is the topology's version number (`epoch`) at the time when the
    /// handoff was planned. Later handoffs have higher ids.
    pub id: u64,
    /// The partition that currently owns the slots.
    pub from: GroupId,
    /// The partition that receives the slots.
    pub to: GroupId,
    /// The hash slots that are offered to the receiving partition, in ascending order. The
    /// partition `from` may keep some of them, such as slots with open reservations or approvals.
    pub slots: Vec<Slot>,
    /// The control group's decision, or `None` while the slots' state is being copied.
    pub decision: Option<HandoffDecision>,
}

/// Determines which partition may serve the slots that the source of a handoff has released.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub enum HandoffDecision {
    /// The receiving partition has stored the slots' state, and must adopt the slots.
    Commit,
    /// The receiving partition took too long, and the source must take the slots back.
    Abort,
}

impl HandoffDecision {
    /// Returns `committed` or `aborted`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Commit => "committed",
            Self::Abort => "aborted",
        }
    }
}

/// Validates the name of a region, zone or home. `label` is the kind of name, for use in the error
/// message.
///
/// # Errors
/// Returns a message that describes the allowed length and characters.
pub fn check_topology_name(label: &str, name: &str) -> Result<(), String> {
    let is_valid = |character: char| character.is_ascii_alphanumeric() || ['-', '.', '_'].contains(&character);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_valid) {
        return Ok(());
    }
    Err(format!("{name:?} is not a valid {label} name: use 1 to {NAME_BYTES_MAX} letters, digits, '-', '.' and '_'"))
}

impl Topology {
    /// Returns the home with the given name.
    pub fn home(&self, name: &str) -> Option<&Home> {
        self.homes.iter().find(|home| home.spec.name == name)
    }

    /// Returns the home with the given name.
    ///
    /// # Errors
    /// If there is no such home, returns a message that lists the existing homes.
    pub fn expect_home(&self, name: &str) -> Result<&Home, String> {
        self.home(name).ok_or_else(|| {
            let names: Vec<&str> = self.homes.iter().map(|home| home.spec.name.as_str()).collect();
            format!("there is no home {name:?}; the homes (named sets of partitions) are {}", names.join(", "))
        })
    }

    /// Returns the home of a partition, or `None` for the control group and unknown
    /// partitions.
    pub fn home_of(&self, group: GroupId) -> Option<&Home> {
        self.home(&self.placement(group)?.home)
    }

    /// Returns the number of replicas that each partition of a home should have. For the control group,
    /// whose home is the empty string, this is the cluster's default.
    pub fn replicas_of(&self, home: &str) -> usize {
        self.home_spec(home).and_then(|spec| spec.replicas).unwrap_or(self.replicas) as usize
    }

    /// Returns every region in which a partition of the home has or has had a replica.
    pub(super) fn regions_with_records(&self, home: &Home) -> BTreeSet<String> {
        let mut regions = home.former_regions.clone();
        for placement in self.groups.iter().filter(|placement| placement.home == home.spec.name) {
            for node in placement.storing_nodes() {
                if !regions.contains(self.region(node)) {
                    regions.insert(self.region(node).to_owned());
                }
            }
        }
        regions
    }

    /// Records the regions of a partition's replicas, before a change that may take one away from its node.
    pub(super) fn remember_regions(&mut self, group: GroupId) {
        let Some(regions) = self.home_of(group).map(|home| self.regions_with_records(home)) else { return };
        if let Some(home) = self.home_of_mut(group) {
            home.former_regions = regions;
        }
    }

    /// Returns the tier schedule of a partition's home. The audit logs of the control group and of
    /// unknown partitions stay in their current tiers.
    pub fn tiers_of(&self, group: GroupId) -> TierSchedule {
        self.home_of(group).map_or(TierSchedule::DISABLED, |home| home.spec.tiers)
    }

    /// Returns the settings for a new home that has no other home to copy from. They are the
    /// defaults, except for the tier schedule, which is that of the first home. A cluster that keeps
    /// all records on its disks thus continues to do so in a new region.
    pub fn default_home_spec(&self) -> HomeSpec {
        let tiers = self.homes.first().map(|home| home.spec.tiers).unwrap_or_default();
        HomeSpec { tiers, ..HomeSpec::default() }
    }

    /// Returns the home that is in `region` and named after it, or otherwise the first home in that
    /// region. The name takes precedence because a restore may move an older home into the region.
    pub fn home_in_region(&self, region: &str) -> Option<&Home> {
        let same_name = self.home(region).filter(|home| home.spec.region == region);
        same_name.or_else(|| self.homes.iter().find(|home| home.spec.region == region))
    }

    /// Returns the default home for a tenant that is created through `node`.
    ///
    /// This is the home of the node's region, or otherwise a home without a region. A home in
    /// another region is never chosen. The node's region may be about to get its own home with a
    /// data residency rule, and the tenant's data would then be stored in the wrong region.
    pub fn default_home(&self, node: NodeId) -> Option<&Home> {
        let local = self.home_in_region(self.region(node));
        local.or_else(|| self.homes.iter().find(|home| home.spec.region.is_empty()))
    }

    /// Returns the partition of an agent. Returns `None` if a pending change to the tenant's rules
    /// would assign the agent to a different home. Also returns `None` if the home is unknown or
    /// has no partition that is ready for use.
    pub fn partition_of_agent(&self, tenant: &TenantSpec, agent: &str) -> Option<GroupId> {
        if tenant.is_home_pending(agent) {
            return None;
        }
        self.home(tenant.home_of(agent))?.partition_of(slot_of(
            &tenant.tenant,
            agent,
            tenant.placement.unwrap_or_default(),
        ))
    }

    /// Returns the open partitions that may contain a tenant's agents and records, ordered by id.
    pub fn partitions_of_tenant(&self, tenant: &TenantSpec) -> Vec<GroupId> {
        let homes = tenant.homes();
        self.groups
            .iter()
            .filter(|placement| placement.is_open && homes.contains(placement.home.as_str()))
            .map(|placement| placement.group)
            .collect()
    }

    /// Returns `true` if data residency allows a partition's records to be stored on `node` or to
    /// pass through it.
    pub fn is_resident(&self, group: GroupId, node: NodeId) -> bool {
        self.home_of(group).is_none_or(|home| home.spec.allows(self.region(node)))
    }

    /// Returns all open partitions, ordered by id.
    pub fn partitions(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.groups
            .iter()
            .filter(|placement| placement.is_open && placement.group.is_partition())
            .map(|placement| placement.group)
    }

    /// Returns the open partitions of a home, ordered by id.
    pub fn partitions_of<'a>(&'a self, home: &'a str) -> impl Iterator<Item = GroupId> + 'a {
        self.groups
            .iter()
            .filter(move |placement| placement.is_open && placement.home == home)
            .map(|placement| placement.group)
    }

    /// Checks that a home can be created. Returns `Ok(false)` if it already exists with the same
    /// settings.
    pub(super) fn check_home_created(&self, spec: &HomeSpec) -> Result<bool, String> {
        match self.home(&spec.name) {
            Some(home) if home.spec == *spec => return Ok(false),
            Some(_) => {
                return Err(format!(
                    "home {} already exists with different settings; choose another name for the new home",
                    spec.name
                ));
            }
            None if self.homes.len() >= HOMES_MAX => {
                return Err(format!("a cluster can have at most {HOMES_MAX} homes (named sets of partitions)"));
            }
            None => {}
        }
        check_topology_name("home", &spec.name)?;
        self.check_region_has_members(&spec.region)?;
        self.check_replica_count(spec)?;
        self.check_home_settings(spec).map(|()| true)
    }

    /// Checks that a region has a member that is not leaving.
    fn check_region_has_members(&self, region: &str) -> Result<(), String> {
        check_topology_name("region", region)?;
        if !self.staying_members().any(|member| member.region == region) {
            let regions: BTreeSet<&str> = self.staying_members().map(|member| member.region.as_str()).collect();
            let regions = regions.into_iter().collect::<Vec<_>>().join(", ");
            return Err(format!("region {region} has no nodes; the cluster has nodes in {regions}"));
        }
        Ok(())
    }

    /// Returns `true` if the cluster replicates its data, but the home's residency allows too few nodes
    /// for more than one replica.
    fn is_unreplicated(&self, spec: &HomeSpec) -> bool {
        let allowed = self.staying_members().filter(|member| spec.allows(&member.region)).count();
        allowed < FAILURE_DOMAINS_MIN
            && self.staying_members().count().min(spec.replicas.unwrap_or(self.replicas) as usize)
                >= FAILURE_DOMAINS_MIN
    }

    /// Checks that a home is replicated like the rest of the cluster, or explicitly allowed not to be.
    ///
    /// # Errors
    /// Returns a message that lists the remedies.
    pub fn check_replicated(&self, spec: &HomeSpec) -> Result<(), String> {
        if spec.allow_unreplicated || !self.is_unreplicated(spec) {
            return Ok(());
        }
        Err(format!(
            "the residency of home {} allows fewer than {FAILURE_DOMAINS_MIN} nodes, so the loss of one node would \
             stop its agents and could lose their records; add nodes within that residency, or accept the risk \
             with --allow-unreplicated in `nethical cluster home create` or `nethical cluster home set`",
            spec.name
        ))
    }

    /// Validates a change to a home's settings. Returns `Ok(false)` if the settings are unchanged.
    pub(super) fn check_home_changed(&self, before: &HomeSpec, spec: &HomeSpec) -> Result<bool, String> {
        let home = self.expect_home(&spec.name)?;
        let old = &home.spec;
        if old == spec {
            return Ok(false);
        }
        if old != before {
            return Err(format!("home {} was changed concurrently by another request: try again", old.name));
        }

        let is_moved = old.region != spec.region;
        if is_moved {
            self.check_region_has_members(&spec.region)?;
            // The planner never moves a partition that has a single replica.
            if self.staying_members().filter(|member| spec.allows(&member.region)).count() < FAILURE_DOMAINS_MIN {
                return Err(format!("home {} cannot move until it may use {FAILURE_DOMAINS_MIN} nodes", old.name));
            }
        }

        let mut excluded = self.regions_with_records(home);
        excluded.retain(|region| !spec.allows(region));
        if !excluded.is_empty() {
            return Err(format!(
                "the data residency of home {} must include {}, because its records have been stored there: create a \
                 new home instead",
                old.name,
                Vec::from_iter(excluded).join(", ")
            ));
        }

        // Validate the number of replicas and the survival goal only if they are affected. Both remain in
        // place even while there are too few nodes to meet them.
        let has_new_replicas = spec.replicas != old.replicas;
        if has_new_replicas {
            self.check_replica_count(spec)?;
            self.check_keeps_survival(old, spec)?;
        }
        let needs_goal_check = spec.survive != old.survive || is_moved || has_new_replicas;
        let survive = if needs_goal_check { spec.survive } else { None };
        self.check_home_settings(&HomeSpec { survive, ..spec.clone() }).map(|()| true)
    }

    /// Checks that a home without a survival goal can still survive the loss of a region with its new number of
    /// replicas, if it could before.
    fn check_keeps_survival(&self, old: &HomeSpec, spec: &HomeSpec) -> Result<(), String> {
        let survives_region_loss = |spec: &HomeSpec| {
            self.check_survival_goal(&HomeSpec { survive: Some(SurvivalGoal::Region), ..spec.clone() }, None)
        };
        if spec.survive.is_some() || survives_region_loss(old).is_err() {
            return Ok(());
        }
        survives_region_loss(spec).map_err(|reason| format!("{reason}; add nodes to the smaller regions first"))
    }

    /// Checks that a home's own number of replicas is valid, and that it can use that many nodes.
    fn check_replica_count(&self, spec: &HomeSpec) -> Result<(), String> {
        let Some(replicas) = spec.replicas else { return Ok(()) };
        if !REPLICA_COUNTS.contains(&replicas) {
            return Err(format!("a home can have 3, 5 or 7 replicas, but not {replicas}"));
        }
        let allowed = self.staying_members().filter(|member| spec.allows(&member.region)).count();
        if allowed < replicas as usize {
            let name = &spec.name;
            return Err(format!(
                "home {name} can use only {allowed} nodes, so add nodes before setting {replicas} replicas"
            ));
        }
        Ok(())
    }

    /// Checks that a home's tier schedule is valid, and that at least one placement satisfies its
    /// residency and survival goal.
    pub(super) fn check_home_settings(&self, spec: &HomeSpec) -> Result<(), String> {
        spec.tiers.check()?;

        let HomeSpec { name, region, residency, .. } = spec;
        if residency.len() > RESIDENCY_REGIONS_MAX {
            return Err(format!("a data residency setting can list at most {RESIDENCY_REGIONS_MAX} regions"));
        }
        residency.iter().try_for_each(|region| check_topology_name("region", region))?;
        if !spec.allows(region) {
            return Err(format!("home {name} is in {region}, but its data must stay in {}", residency.join(", ")));
        }
        self.check_survival_goal(spec, None)
    }

    /// Returns a message for each home whose survival goal the current members can no longer meet,
    /// explaining why.
    pub fn unmet_goals(&self) -> impl Iterator<Item = String> + '_ {
        self.homes.iter().filter_map(|home| self.check_survival_goal(&home.spec, None).err())
    }

    /// Checks that the members can meet a home's survival goal, if it has an explicit goal. The
    /// member `excluded` is not counted, to test the effect of removing it.
    pub(super) fn check_survival_goal(&self, spec: &HomeSpec, excluded: Option<NodeId>) -> Result<(), String> {
        let Some(goal) = spec.survive else { return Ok(()) };
        let allowed =
            self.staying_members().filter(|member| spec.allows(&member.region) && Some(member.node) != excluded);
        let (node_domains, region_suffix): (Vec<&str>, String) = match goal {
            SurvivalGoal::Region => (allowed.map(|member| member.region.as_str()).collect(), String::new()),
            SurvivalGoal::Zone => {
                let local = allowed.filter(|member| member.region == spec.region && !member.zone.is_empty());
                (local.map(|member| member.zone.as_str()).collect(), format!(" of {}", spec.region))
            }
        };
        let domains: BTreeSet<&str> = node_domains.iter().copied().collect();
        let name = &spec.name;
        let domain_kind = goal.as_str();
        let domain_count = domains.len();
        let refusal = |reason: String| Err(format!("home {name} cannot survive the loss of a {domain_kind}: {reason}"));
        let replicas = spec.replicas.unwrap_or(self.replicas) as usize;
        if replicas < FAILURE_DOMAINS_MIN {
            return refusal(format!("partitions have only {replicas} replicas"));
        }
        if domain_count < FAILURE_DOMAINS_MIN {
            return refusal(format!(
                "this requires nodes in {FAILURE_DOMAINS_MIN} {domain_kind}s{region_suffix}, but the home can use only \
                 {domain_count}"
            ));
        }

        // No domain may have a majority of the replicas. With the cluster's default, a partition has as many
        // replicas as the nodes allow, which may be fewer.
        let per_domain_max = replicas / 2;
        let usable_nodes =
            |domain: &&str| node_domains.iter().filter(|other| *other == domain).count().min(per_domain_max);
        if spec.replicas.is_some() && domains.iter().map(usable_nodes).sum::<usize>() < replicas {
            return refusal(format!(
                "{replicas} replicas do not fit with at most {per_domain_max} in each {domain_kind}"
            ));
        }
        Ok(())
    }

    /// Checks that a handoff can begin. Returns `Ok(false)` if it has already begun.
    pub(super) fn check_handoff_begun(&self, handoff: &Handoff) -> Result<bool, String> {
        let Handoff { id, from, to, slots, decision } = handoff;
        let home = self.home_of(*from).ok_or_else(|| format!("there is no partition {from}"))?;
        if home.handoff.as_ref() == Some(handoff) {
            return Ok(false);
        }

        let is_sibling = from != to && self.partitions_of(&home.spec.name).any(|group| group == *to);
        let are_slots_valid = slots.is_sorted_by(|previous, next| previous < next)
            && slots.iter().all(|slot| home.partition_of(*slot) == Some(*from));
        // The id is the epoch at which the handoff was planned, so any change since then
        // invalidates it.
        let is_fresh = *id == self.epoch && decision.is_none();
        if is_fresh && home.handoff.is_none() && is_sibling && are_slots_valid {
            return Ok(true);
        }
        Err(format!(
            "cannot start moving agents from partition {from} to partition {to}: the request does not match the \
             current topology"
        ))
    }

    /// Checks that a handoff can be decided. Returns `Ok(false)` if it already has this decision.
    ///
    /// Any `Ok` permits the caller to act on the decision. A handoff that has finished is therefore
    /// an error, because its decision is no longer known.
    pub(super) fn check_handoff_decided(&self, id: u64, decision: HandoffDecision) -> Result<bool, String> {
        let handoff = self.handoffs().find(|handoff| handoff.id == id);
        match handoff.ok_or_else(|| format!("handoff {id} is not in progress"))?.decision {
            None => Ok(true),
            Some(first) if first == decision => Ok(false),
            Some(first) => Err(format!("handoff {id} has already been {}", first.as_str())),
        }
    }

    /// Checks that a handoff can finish. Returns `Ok(false)` if it has already finished.
    pub(super) fn check_handoff_finished(&self, id: u64, moved: &[Slot]) -> Result<bool, String> {
        let Some(handoff) = self.handoffs().find(|handoff| handoff.id == id) else { return Ok(false) };
        let is_valid = match handoff.decision {
            None => return Err(format!("cannot complete handoff {id}: it is neither committed nor aborted")),
            Some(HandoffDecision::Commit) => moved.iter().all(|slot| handoff.slots.binary_search(slot).is_ok()),
            Some(HandoffDecision::Abort) => moved.is_empty(),
        };
        if !is_valid {
            return Err(format!(
                "cannot complete handoff {id}: the request lists hash slots that this handoff was not moving"
            ));
        }
        Ok(true)
    }

    /// Returns the handoffs in progress. Each home has at most one.
    pub fn handoffs(&self) -> impl Iterator<Item = &Handoff> {
        self.homes.iter().filter_map(|home| home.handoff.as_ref())
    }

    /// Returns an id such that all handoffs with lower ids have finished. Only handoffs in the home
    /// of `group` are considered.
    pub fn handoffs_finished_below(&self, group: GroupId) -> u64 {
        self.home_of(group).map_or(0, |home| home.handoff.as_ref().map_or(self.epoch, |handoff| handoff.id))
    }

    pub(super) fn begin_handoff(&mut self, handoff: &Handoff) {
        if let Some(home) = self.home_of_mut(handoff.from) {
            home.handoff = Some(handoff.clone());
        }
    }

    pub(super) fn decide_handoff(&mut self, id: u64, decision: HandoffDecision) {
        let mut handoffs = self.homes.iter_mut().filter_map(|home| home.handoff.as_mut());
        if let Some(handoff) = handoffs.find(|handoff| handoff.id == id) {
            handoff.decision = Some(decision);
        }
    }

    /// Ends a handoff, and assigns the slots in `moved` to the receiver. If it was committed, the
    /// offered slots that did not move are remembered, so that the planner tries other slots first.
    pub(super) fn finish_handoff(&mut self, id: u64, moved: &[Slot]) {
        for home in &mut self.homes {
            if let Some(handoff) = home.handoff.take_if(|handoff| handoff.id == id) {
                if handoff.decision == Some(HandoffDecision::Commit) {
                    home.retained_slots.extend(&handoff.slots);
                }
                for slot in moved {
                    home.slots[usize::from(slot.0)] = handoff.to;
                    home.retained_slots.remove(slot);
                }
            }
        }
    }

    /// Marks a partition as ready for use. A home's first partition receives all of its slots.
    pub(super) fn open_partition(&mut self, group: GroupId) {
        self.update_placement(group, |placement| placement.is_open = true);
        let Some(home) = self.home_of_mut(group) else { return };
        home.retained_slots.clear();
        if home.slots.is_empty() {
            home.slots = vec![group; usize::from(SLOTS)];
            home.first_partitions = vec![group];
        }
    }

    fn home_of_mut(&mut self, group: GroupId) -> Option<&mut Home> {
        let name = self.placement(group)?.home.clone();
        self.homes.iter_mut().find(|home| home.spec.name == name)
    }

    /// Returns the number of slots owned by each open partition of a home.
    pub fn slot_counts(&self, home: &Home) -> BTreeMap<GroupId, usize> {
        let mut counts: BTreeMap<GroupId, usize> =
            self.partitions_of(&home.spec.name).map(|group| (group, 0)).collect();
        home.slots.iter().for_each(|group| *counts.entry(*group).or_default() += 1);
        counts
    }
}
