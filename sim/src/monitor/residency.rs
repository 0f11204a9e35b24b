//! Checks data residency (guarantee G8 in ARCHITECTURE.md). A home is a set of partitions, and its
//! residency lists the regions in which its data must stay. No message, client response or file
//! that belongs to a home may ever be on a node outside the regions that the residency allows at
//! that time. A home's backup may be written only to the home's own object store. A home that has
//! none may use the main store, if its residency allows that store's region.
//!
//! The residencies are taken from the plan. The check relies on the cluster only to map partitions
//! to homes.

use std::time::Duration;

use nethical_env::Clock;
use nethical_protocol::topology::Topology;

use crate::world::Fleet;
use crate::world::sightings::{Owner, ResidencyObservation};

/// Interval between two scans of all disks.
const EVERY: Duration = Duration::from_millis(250);

/// Periodically records which files each machine stores, until the task is cancelled. Returns
/// immediately if no home has a residency.
pub async fn watch_disks(fleet: Fleet) {
    while fleet.homes().have_residency() {
        for node in fleet.nodes() {
            fleet.disk(node).durable_files().iter().for_each(|(path, _)| fleet.sightings().note_file(node, path));
        }
        fleet.clock().sleep(EVERY).await;
    }
}

/// Returns one message for each home or partition whose data was observed on a node outside its
/// residency, or was uploaded to an object store that the home must not use.
pub fn breaches(fleet: &Fleet) -> Vec<String> {
    let topology = fleet.newest_topology().unwrap_or_default();
    let breaches =
        fleet.sightings().all().into_iter().filter_map(|((owner, node), ResidencyObservation { at, what })| {
            let home = match &owner {
                Owner::Home(home) => home,
                Owner::Group(group) => &topology.placement(*group)?.home,
            };
            let is_outside = !fleet.homes().is_inside(home, node, at);
            is_outside.then(|| {
                format!(
                    "node {node} is outside of home {home}, but had that home's data ({what}) at time {} ms",
                    at.as_millis()
                )
            })
        });
    breaches.chain(misplaced_uploads(fleet, &topology)).collect()
}

/// Describes the uploads of partition data to a store that the partition's home must not use.
fn misplaced_uploads(fleet: &Fleet, topology: &Topology) -> Vec<String> {
    let of_partitions = fleet.uploads().into_iter().filter(|((group, _), _)| group.is_partition());
    let misplaced = of_partitions.filter_map(|((group, store), object)| {
        let home = &topology.placement(group)?.home;
        let store = match store {
            Some(owner) if owner == *home => return None,
            None if fleet.may_use_main_store(home) => return None,
            Some(owner) => format!("the store of home {owner}"),
            None => "the main store".to_owned(),
        };
        Some(format!("the object {object} belongs to home {home}, but was written to {store}"))
    });
    misplaced.collect()
}
