//! Checks that nothing of a home was ever on a node outside of the residency that was then in force
//! (ARCHITECTURE.md G8): no message, no answer to a client, no file and no object.
//!
//! Residencies come from the plan. The cluster only tells to which home a partition belongs.

use std::time::Duration;

use nethical_env::Clock;

use crate::world::Fleet;
use crate::world::sightings::{Owner, ResidencyObservation};

/// Interval between two looks at all disks.
const EVERY: Duration = Duration::from_millis(250);

/// Notes the files of all machines repeatedly, until it is stopped from outside.
pub async fn watch_disks(fleet: Fleet) {
    while fleet.homes().have_residency() {
        for node in fleet.nodes() {
            fleet.disk(node).durable_files().iter().for_each(|(path, _)| fleet.sightings().note_file(node, path));
        }
        fleet.clock().sleep(EVERY).await;
    }
}

/// Returns one sentence for each home or partition that was seen on a node outside.
pub fn breaches(fleet: &Fleet) -> Vec<String> {
    let topology = fleet.newest_topology().unwrap_or_default();
    let breaches =
        fleet.sightings().all().into_iter().filter_map(|((owner, node), ResidencyObservation { at, what })| {
            let home = match &owner {
                Owner::Home(home) => home,
                Owner::Group(group) => &topology.placement(*group)?.home,
            };
            let is_outside = !fleet.homes().is_inside(home, node, at);
            is_outside
                .then(|| format!("node {node} is outside of home {home}, and had {what} at {} ms", at.as_millis()))
        });
    breaches.collect()
}
