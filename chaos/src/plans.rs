//! Loads the built-in plans and plan files.

use crate::plan::Plan;

/// The TOML source of each built-in plan.
const PLANS: [&str; 31] = [
    include_str!("../plans/smoke.toml"),
    include_str!("../plans/rolling-restart.toml"),
    include_str!("../plans/join-and-leave.toml"),
    include_str!("../plans/kill-leaders.toml"),
    include_str!("../plans/freeze.toml"),
    include_str!("../plans/one-way-partitions.toml"),
    include_str!("../plans/slow-links.toml"),
    include_str!("../plans/full-disk.toml"),
    include_str!("../plans/broken-link.toml"),
    include_str!("../plans/one-way-link.toml"),
    include_str!("../plans/hung-disk.toml"),
    include_str!("../plans/slow-first-start.toml"),
    include_str!("../plans/blocked-log.toml"),
    include_str!("../plans/overload.toml"),
    include_str!("../plans/sustained.toml"),
    include_str!("../plans/peak.toml"),
    include_str!("../plans/agents.toml"),
    include_str!("../plans/failover.toml"),
    include_str!("../plans/region-lost.toml"),
    include_str!("../plans/new-addresses.toml"),
    include_str!("../plans/kills-in-moves.toml"),
    include_str!("../plans/replace.toml"),
    include_str!("../plans/grow.toml"),
    include_str!("../plans/three-regions.toml"),
    include_str!("../plans/survive-zone.toml"),
    include_str!("../plans/ten-regions.toml"),
    include_str!("../plans/disk-corruption.toml"),
    include_str!("../plans/clock-skew.toml"),
    include_str!("../plans/backup-faults.toml"),
    include_str!("../plans/restore.toml"),
    include_str!("../plans/kills-in-restore.toml"),
];

/// Returns each built-in plan together with its TOML source.
pub fn all() -> impl Iterator<Item = (Plan, &'static str)> {
    PLANS.into_iter().map(|text| (Plan::parse(text).expect("a test parses the built-in plans"), text))
}

/// Returns the built-in plan called `name`. If there is none, treats `name` as the path of a plan
/// file.
pub fn find(name: &str) -> Result<Plan, String> {
    if let Some((plan, _)) = all().find(|(plan, _)| plan.name == name) {
        return Ok(plan);
    }
    let text = std::fs::read_to_string(name).map_err(|error| {
        let names: Vec<String> = all().map(|(plan, _)| plan.name).collect();
        format!("not a readable file ({error}) or a built-in plan; the built-in plans are {}", names.join(", "))
    })?;
    Plan::parse(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_plans_are_valid_and_can_be_found_by_name() {
        let names: Vec<String> = all().map(|(plan, _)| plan.name).collect();
        for name in &names {
            assert_eq!(find(name).map(|plan| plan.name).as_ref(), Ok(name));
        }
        assert!(find("no-such-plan").expect_err("nothing").contains("kill-leaders"));
    }
}
