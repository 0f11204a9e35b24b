//! Gives half of all seeds zones, a home in each region, and the loss of zones and regions. Some of
//! these fleets are large, and some are far apart.
//!
//! Uses its own random numbers, so that the plans of the other seeds stay the same.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha12Rng;

use nethical_protocol::control::AgentHome;
use nethical_protocol::ids::NodeId;
use nethical_protocol::topology::home::{HomeSpec, SurvivalGoal};
use nethical_protocol::topology::{Change, Topology};

use super::{BOOTSTRAPPED_BY_MS, REGIONS, Shape};
use crate::engine::rng;
use crate::plan::fault::{Entry, Fault};
use crate::plan::homes::Homes;
use crate::plan::{AdminOp, AdminOpKind, CALM, FleetSpec, Plan, TenantHomes};

/// One in this many fleets with homes is large. Such a run costs several times as much.
const LARGE_EVERY: u32 = 12;
/// Range of the one-way latencies between regions that are far apart, in milliseconds.
const FAR_MS: std::ops::RangeInclusive<u64> = 35..=165;
/// Round trips in which a fleet is bootstrapped and gets its tenants and limits.
const SET_UP_ROUND_TRIPS: u64 = 50;
/// Least contact with the control group that a leader far from it can live on, in milliseconds.
const FAR_REVOCATION_MS: u64 = 5_000;
/// Time by which the last outage outlasts the longest permitted stall, in milliseconds.
const OUTLASTS_MS: u64 = 2_000;
const ZONES: [&str; 3] = ["a", "b", "c"];

/// The state while the homes of a seed are drawn.
pub(super) struct HomeGenerator {
    rng: ChaCha12Rng,
    is_far: bool,
}

impl HomeGenerator {
    /// Decides whether a seed has homes, and fixes in `shape` what they need. A shape that
    /// describes its fleet gets none.
    pub(super) fn of(seed: u64, shape: &mut Shape) -> Option<Self> {
        let mut rng = rng::fork(seed, "homes");
        if shape.nodes.or(shape.replicas).is_some() || shape.partitions.is_some() || rng.random_bool(0.5) {
            return None;
        }
        shape.replicas = Some(3);
        let is_far = rng.random_ratio(1, 3);
        if is_far {
            // Clients wait most of the time, so it takes more of them to show as much.
            shape.heartbeat_ms = shape.heartbeat_ms.or(Some(500));
            shape.clients = shape.clients.or(Some(14));
        }
        if rng.random_ratio(1, LARGE_EVERY) {
            shape.nodes = [10, 12, 15, 20].choose(&mut rng).copied();
            shape.partitions = Some(2);
            shape.clients = shape.clients.or(Some(6));
        }
        Some(Self { rng, is_far })
    }

    /// Draws zones, distances, and the time after which silent nodes are replaced.
    pub(super) fn draw_places(&mut self, fleet: &mut FleetSpec) {
        let zones = if self.rng.random_ratio(1, 4) { 2 } else { ZONES.len() };
        let regions = &fleet.regions;
        let earlier = |at: usize| regions[..at].iter().filter(|region| **region == regions[at]).count();
        fleet.zones = (0..regions.len()).map(|at| ZONES[earlier(at) % zones].to_owned()).collect();
        fleet.replace_after_s = self.rng.random_bool(0.5).then(|| self.rng.random_range(1..4));
        if !self.is_far {
            return;
        }
        // Both ways take equally long: a large difference would look like a wrong clock.
        let between = REGIONS.map(|_| REGIONS.map(|_| self.rng.random_range(FAR_MS)));
        let number = |at: usize| REGIONS.iter().position(|region| *region == regions[at]).unwrap_or(0);
        for (from, row) in fleet.latency_ms.iter_mut().enumerate() {
            for (to, latency) in row.iter_mut().enumerate().filter(|(to, _)| number(*to) != number(from)) {
                *latency = between[number(from).min(number(to))][number(from).max(number(to))];
            }
        }
    }

    /// Draws outages among the other faults, each with its start and duration. Some are long enough
    /// for silent nodes to be replaced.
    pub(super) fn draw_outages(&mut self, fleet: &FleetSpec, length_ms: u64) -> Vec<(u64, u64, Fault)> {
        let times = BOOTSTRAPPED_BY_MS..length_ms - CALM.as_millis() as u64;
        let count = self.rng.random_range(0..3);
        (0..count)
            .map(|_| (self.rng.random_range(times.clone()), self.rng.random_range(500..9_000), self.outage(fleet)))
            .collect()
    }

    fn outage(&mut self, fleet: &FleetSpec) -> Fault {
        let at = self.rng.random_range(0..fleet.regions.len());
        let region = fleet.regions[at].clone();
        let zone = fleet.zones[at].clone();
        let is_only = fleet.regions.iter().all(|other| *other == region);
        if is_only || self.rng.random_bool(0.5) {
            Fault::ZoneLost { region, zone }
        } else {
            Fault::RegionLost { region }
        }
    }

    /// Adds the homes to a plan that is complete otherwise.
    pub(super) fn finish(mut self, plan: &mut Plan) {
        self.draw_homes(&mut plan.fleet);
        self.draw_work(plan);
        protect_single_voters(plan);
        // The topology does not show a replica that has lost its memory and does not vote yet.
        if self.rng.random_bool(0.5) && !plan.faults.iter().any(|entry| entry.fault.is_costly()) {
            self.append_outage(plan);
        }
        if self.is_far {
            allow_for_distance(plan);
        }
    }

    /// Draws the home of each region, with settings that the initial members can meet.
    fn draw_homes(&mut self, fleet: &mut FleetSpec) {
        let initial = Topology::initial(&fleet.initial_members(), fleet.replicas);
        let regions: Vec<&str> =
            REGIONS.into_iter().filter(|region| fleet.regions.iter().any(|of| of == region)).collect();
        for region in &regions {
            let mut spec = HomeSpec::of_region(region);
            if self.rng.random_bool(0.5) {
                let allowed = regions.iter().filter(|other| *other == region || self.rng.random_bool(0.6));
                spec.residency = allowed.map(|other| (*other).to_owned()).collect();
            }
            let survive = [None, Some(SurvivalGoal::Region), Some(SurvivalGoal::Zone)][self.rng.random_range(0..3)];
            // A region that only has spare nodes gets the default.
            let mut choices = [HomeSpec { survive, ..spec.clone() }, spec].into_iter();
            let valid = choices.find(|spec| initial.check(&Change::HomeCreated(spec.clone())).is_ok());
            fleet.homes.push(valid.unwrap_or_else(|| HomeSpec::of_region(region)));
        }
        fleet.partitions = fleet.partitions.max(fleet.initial_homes().len() as u32);
    }

    /// Draws the homes of tenants and agents, and orders about homes.
    fn draw_work(&mut self, plan: &mut Plan) {
        let homes = plan.fleet.initial_homes();
        let rng = &mut self.rng;
        let any = |rng: &mut ChaCha12Rng| homes[rng.random_range(0..homes.len())].clone();
        let rules = rng.random_range(0..4);
        let agents = (0..rules).map(|digit| AgentHome { agents: format!("*{digit}"), home: any(rng).name }).collect();
        plan.work.homes = TenantHomes { spread: Some(any(rng).name), single: Some(any(rng).name), agents };
        let mut orders = Vec::new();
        if rng.random_ratio(1, 6) {
            orders.push(AdminOpKind::CreateHome(HomeSpec {
                name: "added".to_owned(),
                ..HomeSpec::of_region(&any(rng).region)
            }));
        }
        let resident =
            homes.iter().find_map(|home| Some((home, plan.fleet.regions.iter().find(|of| !home.allows(of))?)));
        if let Some((home, region)) = resident {
            orders.push(AdminOpKind::Read { for_ms: 4_000 });
            let widen = AdminOpKind::Widen { home: home.name.clone(), region: region.clone() };
            orders.extend(rng.random_bool(0.5).then_some(widen));
        }
        let times = BOOTSTRAPPED_BY_MS + 1_000..plan.length_ms - CALM.as_millis() as u64;
        plan.work
            .orders
            .extend(orders.into_iter().map(|order| AdminOp { at_ms: rng.random_range(times.clone()), order }));
        plan.work.orders.sort_by_key(|order| order.at_ms);
    }

    /// Lengthens the run by an outage that comes alone, so that the check `survival` judges it.
    fn append_outage(&mut self, plan: &mut Plan) {
        let at_ms = plan.length_ms;
        let for_ms = plan.fleet.stall_ms_max() + OUTLASTS_MS;
        let id = plan.faults.iter().map(|entry| entry.id).max().unwrap_or(0) + 1;
        plan.faults.push(Entry { id, at_ms, for_ms, fault: self.outage(&plan.fleet) });
        plan.length_ms += for_ms + CALM.as_millis() as u64 / 2;
    }
}

/// Removes the faults that could cost a single voter its memory. A home has one if its residency
/// allows fewer nodes than a partition has replicas.
fn protect_single_voters(plan: &mut Plan) {
    let fleet = &plan.fleet;
    let initial = plan.fleet.initial_members();
    let homes = Homes::of(plan);
    let is_single = |home: &&HomeSpec| initial.iter().filter(|one| home.allows(&one.region)).count() < fleet.replicas;
    // The voter may move to any node that the residency ever allows.
    let may_be_single = |node: &u64| {
        fleet.homes.iter().filter(is_single).any(|home| homes.is_inside(&home.name, NodeId(*node), Duration::MAX))
    };
    plan.faults.retain(|entry| !entry.fault.is_costly() || !entry.fault.nodes(fleet).iter().any(may_be_single));
}

/// Delays all faults and orders until a fleet that is far apart is set up, and gives its leaders
/// time to reach the control group.
fn allow_for_distance(plan: &mut Plan) {
    let delay_ms = SET_UP_ROUND_TRIPS * plan.fleet.round_trip_ms_max();
    plan.length_ms += delay_ms;
    plan.faults.iter_mut().for_each(|entry| entry.at_ms += delay_ms);
    plan.work.orders.iter_mut().for_each(|order| order.at_ms += delay_ms);
    plan.knobs.entry("control.revocation-ms".to_owned()).and_modify(|ms| *ms = FAR_REVOCATION_MS.max(*ms));
}
