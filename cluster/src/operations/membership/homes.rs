//! Lists, creates, updates and deletes homes, and compares a node's configuration with the settings
//! of its region's home.
//!
//! The home settings in a node's configuration are used only once, when the home for its region is
//! created. After that, the home is replicated state that only an audited administrative operation
//! can change.

use std::sync::Arc;

use nethical_protocol::api::{ChangeHome, CreateHome, DeleteHome, HomeList};
use nethical_protocol::control::ControlAck;
use nethical_protocol::control::caller::Caller;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::NodeId;
use nethical_protocol::status::HomeStatus;
use nethical_protocol::topology::home::{HomeSpec, SurvivalGoal};
use nethical_protocol::topology::presets::format_residency;
use nethical_protocol::topology::{Change, Topology};

use crate::control::state::invalid;
use crate::operations::backup::repository::Repository;
use crate::operations::membership::Membership;
use crate::operations::membership::placements::reachable_nodes;
use crate::replicas::control_sync::change::commit_topology;

/// Lists all homes in this node's view of the topology.
pub fn list(membership: &Membership) -> HomeList {
    let reachable = reachable_nodes(membership);
    HomeList {
        homes: HomeStatus::all(&with_current_reachability(&membership.topology.latest(), |node| {
            reachable.contains(&node)
        })),
    }
}

/// Returns a copy of the topology in which a member is presumed dead if and only if it is
/// unreachable right now.
///
/// The copy is used to compute which failures each home can still survive. The result then reflects
/// an outage immediately, before the cluster has declared the unreachable members dead.
pub(super) fn with_current_reachability(topology: &Topology, is_reachable: impl Fn(NodeId) -> bool) -> Topology {
    let mut copy = topology.clone();
    copy.members.iter_mut().for_each(|member| member.presumed_dead = !is_reachable(member.node));
    copy
}

/// Creates a home. Its first partition is created in the background.
pub async fn create(
    membership: Arc<Membership>,
    caller: Arc<Caller>,
    request: CreateHome,
) -> Result<HomeStatus, Problem> {
    if !membership.options.auto_create_tenants {
        membership.topology.latest().check_replicated(&request.body).map_err(invalid)?;
    }
    submit_home_change(&membership, &caller, request.body, Change::HomeCreated).await
}

/// Changes the settings of a home.
pub async fn change(
    membership: Arc<Membership>,
    caller: Arc<Caller>,
    request: ChangeHome,
) -> Result<HomeStatus, Problem> {
    let old = membership.topology.latest().expect_home(&request.name).map_err(invalid)?.spec.clone();
    let before = Box::new(old.clone());
    let spec = request.body.apply_to(old);
    check_backup_stays_resident(&membership, &before, &spec).await?;
    submit_home_change(&membership, &caller, spec, |spec| Change::HomeChanged { before, spec }).await
}

/// Checks that a new residency does not exclude the main object store, if the home is or was backed up there.
async fn check_backup_stays_resident(membership: &Membership, old: &HomeSpec, new: &HomeSpec) -> Result<(), Problem> {
    let Some(repository) = Repository::for_node(&membership.env, &membership.options, &membership.keyring) else {
        return Ok(());
    };
    let region = &repository.location.region;
    if !old.allows(region) || new.allows(region) {
        return Ok(());
    }
    let uses_main_store = repository.has_home_in_main_store(&membership.topology.latest(), &old.name).await;
    let unavailable = |error| Problem::new(Code::NotReady, format!("cannot check where the backups are: {error}"));
    if !uses_main_store.map_err(unavailable)? {
        return Ok(());
    }
    Err(invalid(format!(
        "the data residency of home {} must include backup.region ({region:?}), because its records are backed up \
         there: correct that setting if the object store is within the residency, or create a new home",
        old.name
    )))
}

/// Deletes a home. The control group refuses this while a tenant uses the home.
pub async fn delete(
    membership: Arc<Membership>,
    caller: Arc<Caller>,
    request: DeleteHome,
) -> Result<ControlAck, Problem> {
    commit_topology(&membership.control, &caller, Change::HomeDeleted { name: request.name }).await
}

/// Submits a home's settings to the control group, which validates and records them. Returns the
/// status of the home after the change.
async fn submit_home_change(
    membership: &Arc<Membership>,
    caller: &Caller,
    mut spec: HomeSpec,
    change: impl FnOnce(HomeSpec) -> Change,
) -> Result<HomeStatus, Problem> {
    spec.residency.sort_unstable();
    spec.residency.dedup();
    let name = spec.name.clone();
    let ack = commit_topology(&membership.control, caller, change(spec)).await?;
    let topology = membership.topology.latest();
    let reachable = reachable_nodes(membership);
    let topology = with_current_reachability(&topology, |node| reachable.contains(&node));
    let home = topology.expect_home(&name).map_err(invalid)?;
    Ok(HomeStatus { unchanged: ack.unchanged, ..HomeStatus::new(&topology, home) })
}

/// Returns the settings of the home of `region`. The region's nodes compare their
/// configuration with these settings. The home may have moved to another region since.
fn home_of_region<'a>(topology: &'a Topology, region: &str) -> Option<&'a HomeSpec> {
    topology.home(region).or(topology.home_in_region(region)).map(|home| &home.spec)
}

/// Returns the home settings that a new node in `region` should be configured with.
///
/// If the region has no home yet, the settings are copied from the first home whose residency
/// includes the region. Failing that, they are copied from the first home that allows all regions.
/// The number of replicas and the requirement to survive a zone or region failure are not copied, because
/// the region's first node could not meet them alone.
pub(super) fn spec_for_new_node(topology: &Topology, region: &str) -> HomeSpec {
    if let Some(recorded) = home_of_region(topology, region) {
        return recorded.clone();
    }
    let allowing = topology.homes.iter().map(|home| &home.spec).filter(|spec| spec.allows(region));
    let template = allowing.min_by_key(|spec| spec.residency.is_empty()).cloned();
    let template = template.unwrap_or_else(|| topology.default_home_spec());
    HomeSpec {
        name: region.to_owned(),
        region: region.to_owned(),
        survive: None,
        replicas: None,
        allow_unreplicated: false,
        ..template
    }
}

impl Membership {
    /// Returns a warning if the home settings in this node's configuration are not in effect,
    /// either because they differ from the settings of its region's home or because the region has
    /// no home.
    pub(super) fn home_warning(&self) -> Option<String> {
        let topology = self.topology.latest();
        let is_known = self.topology.is_current() && !topology.homes.is_empty();
        is_known.then(|| mismatch_warning(&topology, self.options.node, &self.options.home)).flatten()
    }
}

/// Compares the home settings that `node` is `configured` with to the topology. Returns `None` if
/// they match, or if the region has no home because an operator has moved or deleted it.
fn mismatch_warning(topology: &Topology, node: NodeId, configured: &HomeSpec) -> Option<String> {
    let Some(recorded) = home_of_region(topology, &configured.region) else {
        let is_vacated = topology.former_homes.values().any(|former| former.region == configured.region);
        if is_vacated || topology.was_home_deleted(&configured.name) {
            return None;
        }
        let reason = topology.check(&Change::HomeCreated(configured.clone())).err();
        let reason = reason.map_or_else(|| " yet".to_owned(), |reason| format!(": {reason}"));
        return Some(format!("region {} has no home{reason}", configured.region));
    };

    let pairs = settings(configured).into_iter().zip(settings(recorded)).filter(|(local, home)| local != home);
    let differences: Vec<String> =
        pairs.map(|((path, local), (_, home))| format!("{path} is {local}, but the home uses {home}")).collect();
    let name = &recorded.name;
    (!differences.is_empty()).then(|| {
        format!(
            "the configuration of node {node} differs from home {name} and is ignored: {}. \
             Correct the configuration, or change the home with `nethical cluster home set {name}`",
            differences.join("; ")
        )
    })
}

/// Formats the settings of a home as pairs of configuration key and value.
fn settings(spec: &HomeSpec) -> Vec<(&'static str, String)> {
    let mut pairs = vec![
        ("home.survive", spec.survive.map_or("not set", SurvivalGoal::as_str).to_owned()),
        ("home.residency", format_residency(&spec.residency)),
        ("home.storage_redaction", spec.storage_redaction.as_str().to_owned()),
        ("home.privacy_mode", spec.privacy_mode.as_str().to_owned()),
    ];
    pairs.extend(spec.tiers.settings().map(|(path, age_s)| (path, age_s.to_string())));
    pairs
}

#[cfg(test)]
mod tests {
    use nethical_protocol::api::HomeChange;
    use nethical_protocol::ids::GroupId;
    use nethical_protocol::ring::RingNode;
    use nethical_protocol::settings::tiers::TierSchedule;

    use super::*;

    fn resident() -> HomeSpec {
        HomeSpec { residency: vec!["a".to_owned()], ..HomeSpec::for_region("a") }
    }

    /// Returns a topology of five nodes, each in a different region. Only the regions `a` and `b`
    /// have homes.
    fn topology() -> Topology {
        let regions = (1..).zip(["a", "b", "c", "d", "e"]);
        let nodes: Vec<RingNode> = regions.map(|(node, region)| RingNode::in_region(NodeId(node), region)).collect();
        let homes = [resident(), HomeSpec::for_region("b")];
        Topology::initial(&nodes, 3).with_homes(&homes, None, Default::default()).expect("valid homes")
    }

    #[test]
    fn the_warning_for_an_edited_setting_names_the_command_that_applies_it() {
        assert_eq!(mismatch_warning(&topology(), NodeId(1), &resident()), None);
        let message = mismatch_warning(&topology(), NodeId(1), &HomeSpec::for_region("a")).expect("it differs");
        assert!(message.contains(": home.residency is ANYWHERE, but the home uses a. "), "{message}");
        assert!(message.ends_with("`nethical cluster home set a`"), "{message}");
    }

    #[test]
    fn a_home_moves_to_another_region_within_its_residency() {
        let mut topology = topology();
        let moved = |old: HomeSpec, region: &str| {
            let spec = HomeChange { region: Some(region.to_owned()), ..HomeChange::default() }.apply_to(old.clone());
            Change::HomeChanged { before: Box::new(old), spec }
        };
        assert!(topology.check(&moved(resident(), "c")).is_err());
        assert!(topology.check(&moved(HomeSpec::for_region("b"), "nowhere")).is_err());

        let change = moved(HomeSpec::for_region("b"), "e");
        assert_eq!(topology.check(&change), Ok(true));
        topology.apply(&change);
        let reachable = (1..=5).map(NodeId).collect();
        for _ in 0..20 {
            let Some(Change::Placed { group, desired }) = topology.next_change(&reachable, &Default::default()) else {
                break;
            };
            topology.apply(&Change::Placed { group, desired: desired.clone() });
            topology.apply(&Change::Settled { group, nodes: desired });
        }
        let leaders: Vec<_> = topology.groups.iter().filter(|one| one.home == "b").map(|one| one.desired[0]).collect();
        assert_eq!(leaders, [NodeId(5)]);
        assert_eq!(mismatch_warning(&topology, NodeId(2), &HomeSpec::for_region("b")), None);
    }

    /// Returns the change that sets the age for the cold tier of home `a`.
    fn cold_after(age_s: u64) -> Change {
        let spec = HomeChange { cold_after_s: Some(age_s), ..HomeChange::default() }.apply_to(resident());
        Change::HomeChanged { before: Box::new(resident()), spec }
    }

    #[test]
    fn a_partition_follows_the_tier_schedule_of_its_home_instead_of_the_configuration() {
        let mut topology = topology();
        assert!(topology.check(&cold_after(u64::MAX)).is_err());
        assert_eq!(topology.check(&cold_after(0)), Ok(true));
        topology.apply(&cold_after(0));

        let changed = TierSchedule { cold_after_s: 0, ..TierSchedule::default() };
        let tiers = [1, 2, 3].map(|group| topology.tiers_of(GroupId(group)));
        assert_eq!(tiers, [TierSchedule::DISABLED, changed, TierSchedule::default()]);

        let message = mismatch_warning(&topology, NodeId(1), &resident()).expect("it differs");
        assert!(message.contains(": audit.cold_after_s is 2592000, but the home uses 0. "), "{message}");
    }

    #[test]
    fn a_new_region_outside_every_residency_copies_the_tier_schedule_of_the_first_home() {
        let mut topology = topology();
        topology.apply(&cold_after(0));
        topology.homes.truncate(1);
        let new = spec_for_new_node(&topology, "far");
        assert_eq!((new.tiers.cold_after_s, new.residency.len()), (0, 0));
    }

    #[test]
    fn the_warning_for_a_region_without_a_home_gives_the_reason() {
        let configured = HomeSpec { survive: Some(SurvivalGoal::Zone), ..HomeSpec::for_region("c") };
        let message = mismatch_warning(&topology(), NodeId(3), &configured).expect("it has no zones");
        assert!(message.starts_with("region c has no home: home c cannot survive the loss of a zone"), "{message}");
    }

    #[test]
    fn a_region_whose_home_was_deleted_causes_no_warning() {
        let mut topology = topology();
        topology.apply(&Change::HomeDeleted { name: "a".to_owned() });
        assert_eq!(mismatch_warning(&topology, NodeId(1), &resident()), None);
    }

    #[test]
    fn a_new_region_copies_the_settings_of_a_home_whose_residency_includes_it() {
        let mut topology = topology();
        assert_eq!(spec_for_new_node(&topology, "a"), resident());
        topology.homes.reverse();
        topology.homes[1].spec.residency.push("near".to_owned());
        assert_eq!(spec_for_new_node(&topology, "near").residency, ["a", "near"]);
        topology.homes.remove(0);
        assert_eq!(spec_for_new_node(&topology, "far"), HomeSpec::for_region("far"), "no home allows it");
    }

    #[test]
    fn an_unreachable_member_immediately_affects_the_survival_status() {
        let survival = |unreachable| {
            with_current_reachability(&topology(), |node| node.0 != unreachable).survival(Some("b")).to_string()
        };
        assert_eq!(survival(0), "survives any one region");
        assert!(survival(2).starts_with("does not survive the loss of node"), "{}", survival(2));
    }

    #[test]
    fn the_replication_target_depends_on_the_kind_of_group_and_its_residency() {
        assert_eq!([1, 2, 3].map(|group| topology().replication_target(GroupId(group))), [5, 1, 3]);
        let alone = Topology::initial(&[RingNode::in_region(NodeId(1), "a")], 3);
        let alone = alone.with_homes(&[resident()], None, Default::default()).expect("a valid home");
        assert_eq!(alone.replication_target(GroupId(2)), 3, "it is the cluster that lacks nodes");
    }
}
