//! The regions and zones of a plan's nodes, and the round trips between them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Name of the only region of a plan that lists none.
const ONLY_REGION: &str = "local";
/// Maximum round trip, in milliseconds.
const ROUND_TRIP_MS_MAX: u64 = 2_000;

/// A region, with its row in the table of round trips.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Region {
    /// Name of the region, and of its home.
    pub name: String,
    /// Round trips to all regions in the plan's order, in milliseconds. That to itself is between
    /// its zones. Empty in all regions if nothing is delayed.
    #[serde(default)]
    pub round_trips_ms: Vec<u64>,
}

/// The failure that the homes survive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Survive {
    /// The loss of a region: the voters of a partition are in several regions.
    Region,
    /// The loss of a zone: they are in the zones of one region.
    Zone,
}

impl Survive {
    /// Returns the value of `nethical init --survive`.
    pub fn as_str(self) -> &'static str {
        match self {
            Survive::Region => "region",
            Survive::Zone => "zone",
        }
    }
}

/// The place of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// Name of its region.
    pub region: String,
    /// Name of its zone, which no other region has.
    pub zone: String,
}

/// The regions of a plan. Empty if all nodes are in one region.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Regions(Vec<Region>);

impl Regions {
    /// Returns the names of all regions, at least one.
    pub fn names(&self) -> Vec<&str> {
        match self.0.is_empty() {
            true => vec![ONLY_REGION],
            false => self.0.iter().map(|region| region.name.as_str()).collect(),
        }
    }

    /// Returns true if there is more than one region.
    pub fn are_several(&self) -> bool {
        self.0.len() > 1
    }

    /// Returns true if there is a table of round trips.
    pub fn have_round_trips(&self) -> bool {
        self.0.iter().any(|region| !region.round_trips_ms.is_empty())
    }

    /// Returns the location of the node at `index`, from 0. Nodes take the regions in turns, and
    /// those of one region take its `zones` in turns.
    pub fn location(&self, index: usize, zones: usize) -> Location {
        let names = self.names();
        let region = names[index % names.len()];
        let zone = index / names.len() % zones + 1;
        Location { region: region.to_owned(), zone: format!("{region}-az{zone}") }
    }

    /// Returns the round trip between two regions; `None` without a table.
    pub fn round_trip(&self, from: &str, to: &str) -> Option<Duration> {
        let index = |name: &str| self.0.iter().position(|region| region.name == name);
        self.0[index(from)?].round_trips_ms.get(index(to)?).copied().map(Duration::from_millis)
    }

    /// Returns the reason why the regions make no sense.
    pub fn check(&self) -> Result<(), String> {
        let columns = if self.have_round_trips() { self.0.len() } else { 0 };
        for (index, Region { name, round_trips_ms }) in self.0.iter().enumerate() {
            if name.is_empty() || !name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-') {
                return Err(format!("the region {name:?} needs a name of letters, digits and hyphens"));
            }
            if round_trips_ms.len() != columns || round_trips_ms.iter().any(|ms| *ms > ROUND_TRIP_MS_MAX) {
                return Err(format!("{name} needs {columns} round trips of at most {ROUND_TRIP_MS_MAX} ms"));
            }
            for (earlier, other) in self.0[..index].iter().enumerate() {
                if other.name == *name {
                    return Err(format!("the region {name} is listed twice"));
                }
                if round_trips_ms.get(earlier) != other.round_trips_ms.get(index) {
                    return Err(format!("{name} and {} disagree on the round trip between them", other.name));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn regions(rows: &[(&str, &[u64])]) -> Regions {
        Regions(
            rows.iter().map(|(name, ms)| Region { name: (*name).to_owned(), round_trips_ms: ms.to_vec() }).collect(),
        )
    }

    #[test]
    fn nodes_take_regions_and_then_zones_in_turns() {
        let two = regions(&[("a", &[1, 70]), ("b", &[70, 2])]);
        let zones: Vec<String> = (0..5).map(|index| two.location(index, 2).zone).collect();
        assert_eq!(zones, ["a-az1", "b-az1", "a-az2", "b-az2", "a-az1"]);
        assert_eq!(Regions::default().location(2, 3).zone, "local-az3");
        assert_eq!(two.round_trip("b", "a"), Some(Duration::from_millis(70)));
        assert_eq!(Regions::default().round_trip("local", "local"), None);
    }

    #[test]
    fn a_bad_table_is_refused_with_its_reason() {
        let refused = |rows: &[(&str, &[u64])]| regions(rows).check().expect_err("a bad table");
        assert!(refused(&[("a", &[1, 70]), ("b", &[])]).contains("b needs 2 round trips"));
        assert!(refused(&[("a", &[1, 70]), ("b", &[80, 1])]).contains("disagree"));
        assert!(refused(&[("a", &[]), ("a", &[])]).contains("twice"));
        assert!(refused(&[("a,b", &[])]).contains("letters"));
    }
}
