//! Readiness checks of a node. They measure progress, not role: a node that applies nothing is not
//! ready (ARCHITECTURE 19).

use std::sync::Arc;

use nethical_protocol::error::Problem;
use nethical_protocol::ids::GroupId;
use nethical_protocol::status::ReadyCheck;
use nethical_protocol::topology::MemberState;

use crate::groups::Core;
use crate::groups::partition::PartitionReplica;
use crate::node::founding::Refusal;
use crate::node::log_time;

impl Core {
    /// Named readiness checks. They measure progress, not role: a node that applies nothing is not
    /// ready.
    pub fn ready(&self) -> Vec<ReadyCheck> {
        let check = |name: &str, result: Result<String, String>| ReadyCheck {
            name: name.to_owned(),
            ok: result.is_ok(),
            detail: result.unwrap_or_else(|why| why),
        };
        let refusal = self.refusal.borrow().as_ref().map(Refusal::to_string);
        let admits = self.shared.contact.check_admission(self.shared.view().revision(), self.shared.world.clock.now());
        let mut checks = vec![
            check("configuration", refusal.map_or_else(|| Ok("fits the zone".to_owned()), Err)),
            check("founding", self.check_founding()),
            check("clock", self.check_clock().map(|()| "agrees with the others".to_owned()).map_err(|p| p.detail)),
            check("disk", self.check_disk()),
            check("replicas", self.check_replicas()),
            check("leaders", self.check_leaders()),
            check("control", admits.map(|()| "reached".to_owned()).map_err(|problem| problem.detail)),
            check("policy", self.check_policy()),
            check("sealer", self.check_sealer()),
        ];
        // Connections outlive a certificate. A node that still decides stays ready.
        let certificate = self.shared.machine.check_certificate(self.shared.world.clock.wall_ns());
        let decides = checks.iter().all(|check| check.ok);
        checks.insert(0, check("certificate", if decides { certificate.or_else(Ok) } else { certificate }));
        checks
    }

    /// Fails until this node knows its zone, and the zone counts it as a member.
    pub(crate) fn check_founding(&self) -> Result<String, String> {
        let state = self.shared.topology.now().member(self.shared.options.node).map(|member| member.state);
        let (peers, present) = (self.peers(), self.shared.world.directory.present());
        match self.founding() {
            Some(_) if matches!(state, None | Some(MemberState::Invited)) => Err("this node is joining".to_owned()),
            Some(founding) => Ok(format!("epoch {}", founding.zone.epoch)),
            None if !peers.is_empty() && !peers.iter().any(|peer| present.contains(peer)) => {
                Err("the zone's founding record is not known yet, and no node in [[peers]] answers. If they have \
                    left, list the present members there, and set cluster.joined"
                    .to_owned())
            }
            None => Err("the zone's founding record is not known yet".to_owned()),
        }
    }

    fn settled_partitions(&self) -> Vec<Arc<PartitionReplica>> {
        self.partitions().into_iter().filter(|replica| self.is_settled_here(replica.group.id())).collect()
    }

    /// Fails if a majority of the other nodes contradict this node's clock. Ids that a door makes
    /// would then be refused as too old or from the future.
    pub fn check_clock(&self) -> Result<(), Problem> {
        let (shared, clock) = (&self.shared, &*self.shared.world.clock);
        let Some(off_ms) = shared.timekeeper.off_by_ms(clock, shared.size()) else { return Ok(()) };
        Err(log_time::off(off_ms))
    }

    /// True if this node should take no further entries of a group, because its disk is nearly
    /// full.
    pub fn rests(&self, group: GroupId) -> bool {
        let shared = &self.shared;
        shared.machine.rests(shared.options.node, || (self.placed(group), shared.world.directory.present()))
    }

    fn check_disk(&self) -> Result<String, String> {
        let shared = &self.shared;
        for replica in self.settled_partitions() {
            let members = self.placed(replica.group.id());
            shared
                .machine
                .check_room(&members, || shared.world.directory.present())
                .map_err(|problem| problem.detail)?;
        }
        let is_short = shared.machine.is_short(shared.options.node);
        Ok(if is_short { "nearly full; other nodes have room" } else { "has room" }.to_owned())
    }

    fn check_replicas(&self) -> Result<String, String> {
        if let Some((group, why)) = self.starting.lock().iter().find(|(group, _)| self.is_settled_here(**group)) {
            return Err(format!("group {group} {why}"));
        }
        let stopped = self.settled_partitions().into_iter().find(|replica| !replica.group.is_running());
        match stopped {
            Some(replica) => Err(format!("group {} has stopped", replica.group.id())),
            None => Ok(format!("{} partition replicas run", self.partitions.read().len())),
        }
    }

    fn check_leaders(&self) -> Result<String, String> {
        match self.settled_partitions().iter().find(|replica| !replica.is_led()) {
            Some(replica) => Err(format!("group {} has no leader that may decide", replica.group.id())),
            None => Ok("every group here has one".to_owned()),
        }
    }

    fn check_policy(&self) -> Result<String, String> {
        let lacks = |replica: &Arc<PartitionReplica>| replica.machine.lock().ledger.policy().is_none();
        match self.settled_partitions().iter().find(|replica| lacks(replica)) {
            Some(replica) => Err(format!("no policy is in force in group {} yet", replica.group.id())),
            None => match self.shared.view().policy() {
                Some((revision, _)) => Ok(format!("revision {revision} is in force")),
                None => Err("this node has no policy bundle yet".to_owned()),
            },
        }
    }

    fn check_sealer(&self) -> Result<String, String> {
        let lags = |replica: &Arc<PartitionReplica>| replica.machine.lock().trail().is_lagging();
        match self.partitions().iter().find(|replica| lags(replica)) {
            Some(replica) => Err(format!("the sealer of group {} is behind", replica.group.id())),
            None => Ok("keeps up".to_owned()),
        }
    }

    /// True if all checks pass.
    pub fn is_ready(&self) -> bool {
        self.ready().iter().all(|check| check.ok)
    }
}
