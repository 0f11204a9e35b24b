//! Enforces data residency (guarantee G8 in ARCHITECTURE.md).
//!
//! Replica placement keeps a home's stored data in the regions of its residency. This module covers
//! all other ways in which data could leave them:
//!
//! - A node that has the data does not serve RPCs for it from nodes outside the residency. Each RPC
//!   declares which data it involves ([`DataScope`]), and [`admits_request`] checks this before the
//!   RPC is handled.
//! - A node outside the residency does not send such RPCs and does not forward actions. It responds
//!   with `residency-redirect` instead.
//! - A query that spans several homes returns results only for the partitions that this node may
//!   read ([`VisiblePartitions`]), and the response lists the homes that were left out.
//!
//! A region can be removed from a residency only if it has never had one of the home's replicas. The
//! nodes that have the data enforce the new residency as soon as they learn of it. Otherwise, a node with
//! an outdated topology may refuse a permitted request, but never allows a forbidden one.

use std::collections::BTreeMap;
use std::sync::Arc;

use nethical_audit::keys::shared::MASTER;
use nethical_protocol::api::RemoteHome;
use nethical_protocol::control::TenantSpec;
use nethical_protocol::error::{Code, Problem, Redirect};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::sometimes;
use nethical_protocol::topology::home::{Home, HomeSpec};
use nethical_protocol::topology::presets::format_residency;
use nethical_protocol::topology::{Member, MemberState, Topology};

use crate::control::state::cache::ControlCache;
use crate::runtime::options::Options;
use crate::runtime::rpc::DataScope;
use crate::runtime::topology::TopologyWatch;

/// Maximum number of members listed in a redirect.
const MEMBERS_MAX: usize = 8;
/// Maximum number of members from one region in a redirect, so that the list is still useful if a
/// region fails.
const MEMBERS_PER_REGION_MAX: usize = 4;

/// A snapshot of the residency requirements of all homes, as this node currently knows them.
pub struct Residency {
    topology: Arc<Topology>,
    local_node: NodeId,
    has_http_tls: bool,
}

/// The partitions that a query covers, split by whether data residency allows this node to read
/// them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct VisiblePartitions {
    /// The partitions that this node may query, in ascending order.
    pub partitions: Vec<GroupId>,
    /// The homes whose partitions this node may not query.
    pub remote_homes: Vec<RemoteHome>,
    /// The partitions that no node can query, because they are lost.
    pub lost: Vec<GroupId>,
}

impl VisiblePartitions {
    /// Returns the sorted list of partitions that are missing from a response: the unresponsive
    /// partitions in `unresponsive`, the lost partitions, and the partitions that data residency
    /// does not allow this node to query.
    pub fn missing_partitions(&self, mut unresponsive: Vec<u32>) -> Vec<u32> {
        unresponsive.extend(self.remote_homes.iter().flat_map(|home| &home.partitions));
        unresponsive.extend(self.lost.iter().map(|group| group.0));
        unresponsive.sort_unstable();
        unresponsive
    }
}

/// Returns `true` if data residency allows this node to serve a request from node `from` that
/// involves the data described by `data_scope`.
pub fn admits_request(
    control_cache: &ControlCache,
    topology: &TopologyWatch,
    from: NodeId,
    data_scope: DataScope<'_>,
) -> bool {
    let residency = Residency::new(topology, &control_cache.options);
    let group = match data_scope {
        DataScope::Global => return true,
        DataScope::Partition(group) => Some(group),
        DataScope::Agent { tenant, agent } => control_cache
            .view()
            .tenant(tenant)
            .and_then(|tenant| residency.topology.partition_of_agent(&tenant.spec, agent)),
    };
    group.is_some_and(|group| residency.admits(group, from))
}

/// Returns `true` if a node in `region` may have the keys that are recorded under `name`, which is a
/// home's [`Topology::backup_key_name`]. Every node may have the keys of [`MASTER`].
pub fn may_have_keys(topology: &Topology, name: &str, region: &str) -> bool {
    let mut allowed_homes = topology.homes.iter().filter(|home| home.spec.allows(region));
    name == MASTER || allowed_homes.any(|home| topology.backup_key_name(&home.spec.name) == name)
}

impl Residency {
    /// Captures the residency requirements from this node's latest topology.
    pub fn new(topology: &TopologyWatch, options: &Options) -> Self {
        Self { topology: topology.latest(), local_node: options.node, has_http_tls: options.has_http_tls }
    }

    /// Returns `true` if `node` is known to be in a region where the data of `group` is permitted.
    pub fn admits(&self, group: GroupId, node: NodeId) -> bool {
        !group.is_partition() || self.topology.home_of(group).is_some_and(|home| self.is_in_residency(home, node))
    }

    /// Returns `true` if `node` may see the data that this node has collected about a tenant's
    /// agents. That data can come from any of the tenant's homes whose residency includes this
    /// node. The other node must be inside the residency of all those homes too. If `tenant` is
    /// `None`, all homes are considered.
    pub fn may_see_agent_data(&self, tenant: Option<&TenantSpec>, node: NodeId) -> bool {
        let may_share = |home: &&Home| self.is_in_residency(home, node) || !self.is_in_residency(home, self.local_node);
        node == self.local_node || self.homes_of(tenant).is_ok_and(|homes| homes.iter().all(may_share))
    }

    /// Checks that this node may read a partition's records.
    ///
    /// # Errors
    /// Returns `residency-redirect` if this node is outside the partition's residency.
    pub fn check_partition(&self, group: GroupId) -> Result<(), Problem> {
        match self.topology.home_of(group).filter(|home| !self.includes_local_node(home)) {
            Some(home) => Err(self.redirect(&home.spec, false)),
            None => Ok(()),
        }
    }

    /// Checks that this node may accept a tenant's actions for a partition.
    ///
    /// # Errors
    /// Returns `residency-redirect` if this node is outside the partition's residency.
    pub fn check_actions(&self, tenant: &TenantSpec, group: GroupId) -> Result<(), Problem> {
        match self.topology.home_of(group).filter(|home| !self.includes_local_node(home)) {
            Some(home) => Err(self.redirect(&home.spec, tenant.homes().len() == 1)),
            None => Ok(()),
        }
    }

    /// Checks that this node may accept an agent's actions. If `agent` is `None`, checks that the
    /// node may accept actions for at least one of the tenant's homes. The check passes for homes
    /// that this node does not know yet, because no action can be routed to them.
    ///
    /// # Errors
    /// Returns `residency-redirect` if the actions must be sent to another node.
    pub fn check_agent(&self, tenant: &TenantSpec, agent: Option<&str>) -> Result<(), Problem> {
        // The common case, which avoids looking up the agent's partition.
        if self.topology.homes.iter().all(|home| self.includes_local_node(home)) {
            return Ok(());
        }
        if let Some(agent) = agent {
            let group = self.topology.partition_of_agent(tenant, agent);
            return group.map_or(Ok(()), |group| self.check_actions(tenant, group));
        }

        let is_outside_all_homes =
            self.homes_of(Some(tenant)).is_ok_and(|homes| !homes.iter().any(|home| self.includes_local_node(home)));
        match self.topology.home(tenant.default_home_name()).filter(|_| is_outside_all_homes) {
            Some(home) => Err(self.redirect(&home.spec, true)),
            None => Ok(()),
        }
    }

    /// Returns the partitions that a query covers. `tenant` and `home` each narrow the selection if
    /// they are given.
    ///
    /// # Errors
    /// Returns `residency-redirect` if all the partitions are in one home and this node is outside
    /// that home's residency. Otherwise returns the same errors as [`Self::visible_partitions`].
    pub fn visible_partitions_or_redirect(
        &self,
        tenant: Option<&TenantSpec>,
        home: Option<&str>,
    ) -> Result<VisiblePartitions, Problem> {
        let visible = self.visible_partitions(tenant, home)?;
        if let [only] = visible.remote_homes.as_slice()
            && visible.partitions.is_empty()
        {
            // The home is remote, so this check returns the redirect.
            only.partitions.iter().try_for_each(|group| self.check_partition(GroupId(*group)))?;
        }
        Ok(visible)
    }

    /// Like [`Self::visible_partitions_or_redirect`], but never redirects. Use it for queries that
    /// can be served even if no partition is visible.
    ///
    /// # Errors
    /// Returns `not-ready` while this node does not know the homes, and `malformed-request` if
    /// there is no home named `home`.
    pub fn visible_partitions(
        &self,
        tenant: Option<&TenantSpec>,
        home: Option<&str>,
    ) -> Result<VisiblePartitions, Problem> {
        let homes = self.homes_of(tenant)?;
        let mut visible = VisiblePartitions::default();
        let requested_home = home.map(|name| self.topology.expect_home(name)).transpose();
        let requested_home = requested_home.map_err(|message| Problem::new(Code::MalformedRequest, message))?;
        for home in homes
            .into_iter()
            .filter(|home| requested_home.is_none_or(|requested_home| requested_home.spec.name == home.spec.name))
        {
            visible.lost.extend(self.topology.lost_in(&home.spec.name));
            let partitions = self.topology.partitions_of(&home.spec.name);
            if self.includes_local_node(home) {
                visible.partitions.extend(partitions);
            } else {
                sometimes!(true, "a query omitted a home because of its residency");
                let partitions = partitions.map(|group| group.0).collect();
                let endpoints = self.endpoints(&home.spec);
                visible.remote_homes.push(RemoteHome { home: home.spec.name.clone(), partitions, endpoints });
            }
        }
        visible.partitions.sort_unstable();
        visible.remote_homes.retain(|home| !home.partitions.is_empty());
        Ok(visible)
    }

    /// Returns the homes of a tenant, or all homes if `tenant` is `None`.
    fn homes_of(&self, tenant: Option<&TenantSpec>) -> Result<Vec<&Home>, Problem> {
        let homes: Option<Vec<&Home>> = match tenant {
            Some(tenant) => tenant.homes().into_iter().map(|name| self.topology.home(name)).collect(),
            None => Some(self.topology.homes.iter().collect()),
        };
        let unknown = || {
            Problem::new(
                Code::NotReady,
                "this node has not received the settings of all homes (data locations) yet; \
                try again",
            )
            .retry_after_ms(200)
        };
        homes.filter(|homes| !homes.is_empty()).ok_or_else(unknown)
    }

    fn is_in_residency(&self, home: &Home, node: NodeId) -> bool {
        home.spec.residency.is_empty() || home.spec.allows(self.topology.region(node))
    }

    fn includes_local_node(&self, home: &Home) -> bool {
        self.is_in_residency(home, self.local_node)
    }

    /// Builds a `residency-redirect` error, which lists the endpoints that can serve the request.
    /// The first endpoint also appears in the message text, because third-party protocols can carry
    /// only an error string.
    fn redirect(&self, home: &HomeSpec, whole_tenant: bool) -> Problem {
        let name = &home.name;
        let regions = format_residency(&home.residency);
        let endpoints = self.endpoints(home);
        let advice = endpoints.first().map(|first| format!("; send the request to {first}")).unwrap_or_default();
        let detail = format!("the data of home {name} must stay in {regions}, and this node is elsewhere{advice}");
        let redirect = Some(Box::new(Redirect { home: name.clone(), endpoints, whole_tenant }));
        Problem { redirect, ..Problem::new(Code::ResidencyRedirect, detail) }
    }

    /// Returns the client URLs of the live members in the regions that a home permits, starting
    /// with the region from which the home is led. If all of these members appear to be down, they
    /// are returned anyway, because they may recover before this node learns of it.
    fn endpoints(&self, home: &HomeSpec) -> Vec<String> {
        let is_up = |member: &Member| member.state == MemberState::Up && !member.presumed_dead;
        let mut members: Vec<&Member> =
            self.topology.active_members().filter(|member| home.allows(&member.region)).collect();
        if members.iter().any(|member| is_up(member)) {
            members.retain(|member| is_up(member));
        }
        members.sort_by_key(|member| member.region != home.region);

        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        members.retain(|member| {
            let count = counts.entry(member.region.clone()).or_default();
            *count += 1;
            *count <= MEMBERS_PER_REGION_MAX
        });
        members.truncate(MEMBERS_MAX);

        let scheme = if self.has_http_tls { "https" } else { "http" };
        let http = members.iter().map(|member| (scheme, &member.addresses.http));
        let quic = members.iter().map(|member| ("quic", &member.addresses.quic));
        let addresses = http.chain(quic).filter(|(_, address)| !address.is_empty());
        addresses.map(|(scheme, address)| format!("{scheme}://{address}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::AgentHome;
    use nethical_protocol::ring::RingNode;
    use nethical_protocol::topology::Addresses;

    use super::*;

    const US: u64 = 1;
    const IE: u64 = 2;
    const DE: u64 = 3;
    const JP: u64 = 4;

    /// Returns a topology with three homes. Home `us` has no residency requirement, home `de` is
    /// restricted to regions `de` and `ie`, and home `jp` is restricted to region `jp`.
    fn topology() -> Topology {
        let nodes = (1..).zip(["us", "ie", "de", "jp"]).map(|(node, region)| RingNode::in_region(NodeId(node), region));
        let home = |region: &str, residency: &[&str]| HomeSpec {
            residency: residency.iter().map(ToString::to_string).collect(),
            ..HomeSpec::for_region(region)
        };
        let homes = [home("us", &[]), home("de", &["de", "ie"]), home("jp", &["jp"])];
        let initial = Topology::initial(&nodes.collect::<Vec<_>>(), 3);
        let mut topology = initial.with_homes(&homes, None, Default::default()).expect("valid homes");
        for member in &mut topology.members {
            let [http, quic] = [80, 90].map(|port| format!("{}:{port}", member.region));
            member.addresses = Addresses { http, quic, ..Addresses::default() };
        }
        topology
    }

    fn at(node: u64, topology: Topology) -> Residency {
        Residency { topology: Arc::new(topology), local_node: NodeId(node), has_http_tls: true }
    }

    fn partition(home: &str) -> GroupId {
        topology().partitions_of(home).next().expect("a partition")
    }

    /// Returns a tenant with the default home `default_home`. For each home in `others`, agents
    /// named `<home>-*` are assigned to that home.
    fn tenant(default_home: &str, others: &[&str]) -> TenantSpec {
        let control_cache =
            others.iter().map(|home| AgentHome { agents: format!("{home}-*"), home: (*home).to_owned() });
        TenantSpec {
            home: Some(default_home.to_owned()),
            agent_homes: Some(control_cache.collect()),
            ..TenantSpec::new("t")
        }
    }

    fn target<T>(result: Result<T, Problem>) -> Option<(String, bool)> {
        result.err().and_then(|problem| problem.redirect).map(|redirect| (redirect.home, redirect.whole_tenant))
    }

    #[test]
    fn only_members_known_to_be_within_the_residency_receive_partition_data() {
        let residency = at(DE, topology());
        let admitted = |group| [US, IE, JP, 9].map(|node| residency.admits(group, NodeId(node)));
        assert_eq!(admitted(partition("de")), [false, true, false, false]);
        assert_eq!((admitted(partition("us")), admitted(GroupId::CONTROL)), ([true; 4], [true; 4]));
        assert_eq!(admitted(GroupId(99)), [false; 4], "its home is not known yet");
    }

    #[test]
    fn a_redirect_lists_live_members_within_the_residency_with_the_home_region_first() {
        let endpoints = |topology| {
            let problem = at(US, topology).check_partition(partition("de")).expect_err("it is outside");
            problem.redirect.expect("a redirect").endpoints
        };
        assert_eq!(endpoints(topology()), ["https://de:80", "https://ie:80", "quic://de:90", "quic://ie:90"]);
        let mut degraded = topology();
        degraded.members[2].presumed_dead = true;
        assert_eq!(endpoints(degraded), ["https://ie:80", "quic://ie:90"]);
    }

    #[test]
    fn actions_are_redirected_per_agent_and_per_tenant_only_if_none_of_its_homes_is_accessible() {
        let residency = at(US, topology());
        let mixed = tenant("us", &["jp"]);
        assert_eq!(target(residency.check_agent(&mixed, Some("jp-1"))), Some(("jp".to_owned(), false)));
        assert!(residency.check_agent(&mixed, Some("a")).is_ok() && residency.check_agent(&mixed, None).is_ok());
        assert_eq!(target(residency.check_agent(&tenant("de", &[]), Some("a"))), Some(("de".to_owned(), true)));
        assert_eq!(target(residency.check_agent(&tenant("de", &["jp"]), None)), Some(("de".to_owned(), true)));
        assert!(at(IE, topology()).check_agent(&tenant("de", &["jp"]), None).is_ok());
    }

    #[test]
    fn a_query_across_homes_lists_the_homes_that_it_omits() {
        let residency = at(IE, topology());
        let visible = residency.visible_partitions_or_redirect(None, None).expect("some are open");
        assert!(visible.partitions.contains(&partition("de")) && visible.partitions.contains(&partition("us")));
        assert_eq!((visible.remote_homes.len(), visible.remote_homes[0].home.as_str()), (1, "jp"));
        assert!(visible.missing_partitions(Vec::new()).contains(&partition("jp").0));
        assert_eq!(
            residency.visible_partitions_or_redirect(Some(&tenant("de", &[])), None).expect("it is open").remote_homes,
            []
        );
        assert_eq!(target(residency.visible_partitions_or_redirect(None, Some("jp"))), Some(("jp".to_owned(), false)));
        let code = |result: Result<VisiblePartitions, Problem>| result.err().map(|problem| problem.code);
        assert_eq!(code(residency.visible_partitions(None, Some("mars"))), Some(Code::MalformedRequest));
        assert_eq!(code(residency.visible_partitions(Some(&tenant("new", &[])), None)), Some(Code::NotReady));
        assert_eq!(code(at(IE, Topology::default()).visible_partitions(None, None)), Some(Code::NotReady));
    }

    #[test]
    fn agent_data_is_shared_only_with_nodes_within_the_residency() {
        let residency = at(DE, topology());
        let resident = tenant("de", &["jp"]);
        let free = tenant("us", &[]);
        let admitted = |tenant| [US, IE, DE, JP].map(|node| residency.may_see_agent_data(tenant, NodeId(node)));
        assert_eq!(admitted(Some(&resident)), [false, true, true, false]);
        assert_eq!((admitted(Some(&free)), admitted(None)), ([true; 4], [false, true, true, false]));
    }
}
