//! Readiness checks of a node. They measure progress, not role: a node that applies nothing is not
//! ready (ARCHITECTURE 19).

use std::sync::Arc;

use nethical_protocol::ids::GroupId;
use nethical_protocol::status::ReadyCheck;
use nethical_protocol::topology::MemberState;

use crate::decide::replica::PartitionReplica;
use crate::membership::Membership;
use crate::runtime::bootstrap::Refusal;

impl Membership {
    /// Named readiness checks. They measure progress, not role: a node that applies nothing is not
    /// ready.
    pub fn ready(&self) -> Vec<ReadyCheck> {
        let check = |name: &str, result: Result<String, String>| ReadyCheck {
            name: name.to_owned(),
            ok: result.is_ok(),
            detail: result.unwrap_or_else(|why| why),
        };
        let refusal = self.refusal.borrow().as_ref().map(Refusal::to_string);
        let fits = || Ok(self.home_warning().unwrap_or_else(|| "fits the cluster".to_owned()));
        let admits = self.rules.view_for_admission();
        let mut checks = vec![
            check("configuration", refusal.map_or_else(fits, Err)),
            check("bootstrap", self.check_bootstrap()),
            check("clock", self.check_clock()),
            check("disk", self.check_disk()),
            check("replicas", self.check_replicas()),
            check("leaders", self.check_leaders()),
            check("control", admits.map(|_| "reached".to_owned()).map_err(|problem| problem.detail)),
            check("policy", self.check_policy()),
            check("signing-key", self.check_signing_key()),
            check("segment-writer", self.check_segment_writer()),
        ];
        if self.replicas.backup.is_configured() || self.replicas.backup.witness_refusal.get().is_some() {
            let cleared = || Ok("stops no replica here".to_owned());
            let counts = |group: GroupId| group == GroupId::META || self.topology.is_stable_on_node(group);
            checks.insert(1, check("backup", self.replicas.backup.obstacle(counts).map_or_else(cleared, Err)));
        }
        // Connections outlive a certificate. A node that still decides stays ready.
        let certificate = self.machine.check_certificate(self.env.clock.wall_ns());
        let decides = checks.iter().all(|check| check.ok);
        checks.insert(0, check("certificate", if decides { certificate.or_else(Ok) } else { certificate }));
        checks
    }

    /// Fails until this node knows its cluster, and the cluster counts it as a member.
    pub(crate) fn check_bootstrap(&self) -> Result<String, String> {
        let state = self.topology.now().member(self.options.node).map(|member| member.state);
        let peers = self.topology.peers();
        let present = self.env.directory.present();
        match self.topology.bootstrap_record() {
            Some(_) if matches!(state, None | Some(MemberState::Invited)) => Err("this node is joining".to_owned()),
            Some(_) => Ok(format!("epoch {}", self.topology.now().epoch)),
            None if !peers.is_empty() && !peers.iter().any(|peer| present.contains(peer)) => {
                Err("the cluster's bootstrap record is not known yet, and no node in [[peers]] accepts this one. If \
                    they say that it is not a member, its invitation has ended or is another cluster's, for example a \
                    rehearsal's. If they have left, list the present members there, and set cluster.joined"
                    .to_owned())
            }
            None => Err(match peers.iter().find(|peer| !present.contains(peer)) {
                Some(absent) => format!(
                    "the cluster's bootstrap record is not known yet, and node {absent} does not answer: the first \
                     start of a cluster waits for all of its nodes"
                ),
                None => "the cluster's bootstrap record is not known yet".to_owned(),
            }),
        }
    }

    /// Says why this node cannot begin to lead, if it knows too few clocks.
    pub(super) fn missing_clocks(&self) -> Option<String> {
        self.clock_monitor.missing_quorum(&*self.env.clock, self.topology.size())
    }

    /// Passes with too few known clocks, because leaders that have begun go on deciding.
    fn check_clock(&self) -> Result<String, String> {
        self.context.check_clock().map_err(|problem| problem.detail)?;
        self.clock_monitor.check_gap(&*self.env.clock, self.topology.size()).map_err(|problem| problem.detail)?;
        Ok(self.missing_clocks().unwrap_or_else(|| "agrees with the others".to_owned()))
    }

    fn settled_partitions(&self) -> Vec<Arc<PartitionReplica>> {
        self.replicas
            .partitions()
            .into_iter()
            .filter(|replica| self.topology.is_stable_on_node(replica.group.id()))
            .collect()
    }

    fn check_disk(&self) -> Result<String, String> {
        for replica in self.settled_partitions() {
            let members = self.topology.placed(replica.group.id());
            self.machine.check_space(&members, || self.env.directory.present()).map_err(|problem| problem.detail)?;
        }
        let is_short = self.machine.is_short(self.options.node);
        Ok(if is_short { "nearly full; other nodes have space" } else { "has space" }.to_owned())
    }

    pub(super) fn check_replicas(&self) -> Result<String, String> {
        if let Some((group, why)) =
            self.replicas.starting.lock().iter().find(|(group, _)| self.topology.is_stable_on_node(**group))
        {
            return Err(format!("partition {group} {why}"));
        }
        let is_missing =
            |group: &GroupId| self.topology.is_stable_on_node(*group) && self.replicas.replica(*group).is_none();
        if let Some(group) = self.topology.partitions().find(is_missing) {
            return Err(format!("partition {group} is starting"));
        }
        let stopped = self.settled_partitions().into_iter().find(|replica| !replica.group.is_running());
        match stopped {
            Some(replica) => Err(format!("partition {} has stopped", replica.group.id())),
            None => Ok(format!("{} partition replicas run", self.replicas.partitions.read().len())),
        }
    }

    fn check_leaders(&self) -> Result<String, String> {
        match self.settled_partitions().iter().find(|replica| !replica.has_leader()) {
            Some(replica) => Err(format!("partition {} has no leader that may decide", replica.group.id())),
            None => Ok("every partition here has one".to_owned()),
        }
    }

    fn check_policy(&self) -> Result<String, String> {
        let lacks = |replica: &Arc<PartitionReplica>| replica.machine.lock().ledger.policy().is_none();
        match self.settled_partitions().iter().find(|replica| lacks(replica)) {
            Some(replica) => Err(format!("no policy is in force in partition {} yet", replica.group.id())),
            None => match self.rules.view().policy() {
                Some((revision, _)) => Ok(format!("revision {revision} is in force")),
                None => Err("this node has no policy bundle yet".to_owned()),
            },
        }
    }

    /// Waits for the cluster's first key only, so that a new cluster gives receipts once it is
    /// ready. A node has tried to fetch the seed by then. Later keys never make it unready.
    fn check_signing_key(&self) -> Result<String, String> {
        match self.signer.seeds.has_published() {
            true => Ok("is known".to_owned()),
            false => Err("this node has not heard of the cluster's first signing key yet".to_owned()),
        }
    }

    fn check_segment_writer(&self) -> Result<String, String> {
        let lags = |replica: &Arc<PartitionReplica>| replica.machine.lock().trail().is_lagging();
        match self.replicas.partitions().iter().find(|replica| lags(replica)) {
            Some(replica) => Err(format!("the segment writer of partition {} is behind", replica.group.id())),
            None => Ok("keeps up".to_owned()),
        }
    }

    /// Describes the services outside the cluster that fail for this node.
    pub fn outages(&self) -> Vec<String> {
        let backup = self.replicas.backup.problem().map(|why| format!("the backup is not kept up to date: {why}"));
        backup.into_iter().chain(self.machine.outages(self.env.clock.now())).collect()
    }

    /// True if all checks pass.
    pub fn is_ready(&self) -> bool {
        self.ready().iter().all(|check| check.ok)
    }
}
