//! Executes membership operations: admits spare nodes, drains, replaces and removes nodes, and
//! moves replicas between nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use rand_chacha::ChaCha12Rng;

use nethical_audit_store::log_dir;
use nethical_cluster::operations::membership::new_nodes::{self, JoinRequest};
use nethical_env::{Clock, Disk};
use nethical_protocol::api::*;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, LogId, NodeId};
use nethical_protocol::ring::RingNode;
use nethical_protocol::sometimes;
use nethical_protocol::topology::MemberState;

use super::Workload;
use crate::environment::CrashKind;
use crate::environment::administrator::Execute;
use crate::plan::AdminOpKind;

/// Lifetime of a join token in seconds. It exceeds every simulated clock jump.
const JOIN_TOKEN_TTL_S: u64 = 100 * 365 * 86_400;
/// Time within which a leaving node must have moved all its replicas to other nodes.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(90);
/// Time within which an operation with an unknown outcome takes effect, if it takes effect at all.
const LATE_ADMIN_OP_MAX: Duration = Duration::from_secs(10);
/// Time within which a running node must learn that it was removed. Faults may isolate it for part
/// of this time.
const REMOVAL_NOTICE_TIMEOUT: Duration = Duration::from_secs(60);
/// The default of `node.drain_on_stop_s`.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Fault id that keeps a machine powered off while its node restarts.
const RESTART_FAULT_ID: u32 = u32::MAX - 4;

impl Workload {
    /// Executes a membership operation. Does nothing for other kinds of operations.
    pub(super) async fn change_members(&self, op: &AdminOpKind, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        match op {
            AdminOpKind::Join => self.join(rng).await,
            AdminOpKind::Grow => self.grow(rng).await,
            AdminOpKind::Restart { node } => self.restart(NodeId(*node)).await,
            AdminOpKind::Leave { node } => self.leave(*node, MemberOperation::Leave, rng).await,
            AdminOpKind::Forget { node } => self.forget(NodeId(*node), rng).await,
            AdminOpKind::Replace { node, with } => self.replace(NodeId(*node), NodeId(*with), rng).await,
            AdminOpKind::Move { group, to } => self.move_group(GroupId(*group), NodeId(*to), rng).await,
            AdminOpKind::Drain { node, for_ms } => self.drain(*node, *for_ms, rng).await,
            AdminOpKind::LeaveAndCancel { node, for_ms } => self.leave_and_cancel(*node, *for_ms, rng).await,
            _ => Ok(()),
        }
    }

    /// Admits the next spare node with a new join token, and starts it.
    async fn join(&self, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        let member_list = self.admin_call(rng, |service| async move { service.execute(ListMembers {}).await }).await?;
        let Some(spare) = self.fleet.spec().members().nth(member_list.members.len()) else { return Ok(()) };
        let token = self.create_join_token(vec![spare.region.clone()], rng).await?;
        self.admit(&spare, token, rng).await
    }

    async fn create_join_token(&self, regions: Vec<String>, rng: &mut ChaCha12Rng) -> Result<String, Problem> {
        let created = self.admin_call(rng, move |service| {
            let body = KeySpec::join_token(regions.clone(), JOIN_TOKEN_TTL_S);
            async move { service.execute(CreateKey { body }).await }
        });
        Ok(created.await?.key.unwrap_or_default())
    }

    /// Admits the node of a spare machine, and starts it.
    async fn admit(&self, spare: &RingNode, token: String, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        let RingNode { node, region, zone } = spare;
        let request = JoinRequest {
            token,
            region: region.clone(),
            zone: zone.clone(),
            key_fingerprint: format!("{:064x}", node.0 - 1),
            peer: "spare".to_owned(),
            release: self.fleet.release(*node),
        };
        let admitted = self.admin_call_with_node(rng, |running| {
            let membership = running.handles.membership.clone();
            let request = request.clone();
            async move {
                let admitted = new_nodes::admit(&membership, &request).await;
                admitted.map(|admitted| (admitted.node, membership.cluster_id.get().copied()))
            }
        });
        let (id, cluster_id) = admitted.await?;
        sometimes!(true, "a node was admitted");
        // A concurrent join may have taken the intended id. Start the node only if the assigned id
        // belongs to a machine in the requested region and zone.
        let machine = self.fleet.spec().members().nth(id.0 as usize - 1);
        if machine.is_some_and(|machine| machine.region == *region && machine.zone == *zone) {
            self.fleet.admit(id, cluster_id);
        }
        Ok(())
    }

    /// Admits all spare nodes with one join token, and waits until the cluster has no topology changes left to make.
    async fn grow(&self, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        let spec = self.fleet.spec();
        let regions: BTreeSet<String> = spec.regions.iter().cloned().collect();
        let token = self.create_join_token(regions.into_iter().collect(), rng).await?;
        for spare in spec.members().skip(spec.initial_members().len()) {
            self.admit(&spare, token.clone(), rng).await?;
        }

        while !self.is_fully_grown() {
            self.fleet.clock().sleep(Duration::from_secs(1)).await;
        }
        self.fleet.trace_event(None, "grown", &[]);
        Ok(())
    }

    /// Returns `true` if all machines are members, and the cluster is stable.
    pub(super) fn is_fully_grown(&self) -> bool {
        self.fleet.newest_topology().is_some_and(|topology| {
            topology.active_members().count() == self.fleet.spec().regions.len() && self.is_stable(&topology)
        })
    }

    /// Restarts a node of a healthy cluster, and checks that it leads no group when it stops.
    async fn restart(&self, node: NodeId) -> Result<(), Problem> {
        let running = self.fleet.node(node).ok_or_else(|| Problem::new(Code::NotReady, "the node is down"))?;
        let led_groups = || -> Vec<GroupId> {
            let replicas = running.handles.replicas.replicas().into_iter();
            replicas.filter(|group| group.leadership().borrow().is_leader).map(|group| group.id()).collect()
        };
        sometimes!(!led_groups().is_empty(), "a leader was asked to stop");
        let membership = running.handles.membership.clone();
        let _ = running.scope.spawn(async move { membership.drain(DRAIN_TIMEOUT).await }).await;

        let still_led = led_groups();
        if !still_led.is_empty() {
            let message = format!("node {node} stopped while it led partitions {still_led:?}");
            self.fleet.invariants().record_violation("drained", message);
        }
        self.fleet.power_off(node, RESTART_FAULT_ID, CrashKind::Process);
        self.fleet.clock().sleep(Duration::from_secs(1)).await;
        self.fleet.power_on(node, RESTART_FAULT_ID);
        Ok(())
    }

    /// Drains a node and undrains it after `for_ms`.
    async fn drain(&self, node: u64, for_ms: u64, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        self.execute_member_op(node, MemberOperation::Drain, rng).await?;
        sometimes!(true, "a node was drained");
        self.fleet.clock().sleep(Duration::from_millis(for_ms)).await;
        self.execute_member_op(node, MemberOperation::Undrain, rng).await.map(drop)
    }

    /// Starts removing a node, and cancels the removal after `for_ms`.
    async fn leave_and_cancel(&self, node: u64, for_ms: u64, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        if self.execute_member_op(node, MemberOperation::Leave, rng).await.is_err() {
            // The request may still take effect, so the removal is completed.
            return self.leave(node, MemberOperation::Leave, rng).await;
        }
        self.fleet.clock().sleep(Duration::from_millis(for_ms)).await;
        let Ok(list) = self.execute_member_op(node, MemberOperation::Undrain, rng).await else {
            // The cancellation came too late, or its outcome is unknown. A member list cannot show
            // which, because any node may return an outdated one, so the removal is completed.
            return self.leave(node, MemberOperation::Leave, rng).await;
        };
        sometimes!(!list.moves.is_empty(), "a node removal was cancelled during its moves");
        Ok(())
    }

    /// Replaces `node` with the node `with`. If that replacement is already in effect, only repeats
    /// the request and checks that it is not refused.
    async fn replace(&self, node: NodeId, with: NodeId, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        let op = MemberOperation::Replace { with };
        let is_in_effect =
            || self.fleet.newest_topology().is_some_and(|newest| newest.replacements.contains(&(node, with)));
        if !is_in_effect() {
            return self.leave(node.0, op, rng).await;
        }

        sometimes!(true, "a replacement was repeated");
        let repeated = self.execute_member_op(node.0, op, rng).await;
        if repeated.as_ref().is_err_and(|problem| problem.code == Code::InvalidChange) && is_in_effect() {
            let message = format!("a repeated request to replace node {node} with node {with} was refused");
            self.fleet.invariants().record_violation("members", message);
        }
        repeated.map(drop)
    }

    /// Removes a node from the cluster, waits until it has no replicas, and decommissions its
    /// machine.
    async fn leave(&self, node: u64, op: MemberOperation, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        if let Err(problem) = self.execute_member_op(node, op, rng).await {
            // The removal request failed. An earlier attempt with an unknown outcome may still take
            // effect, so wait and check again whether the node is leaving.
            //
            // The cluster should accept a repeated request for a node that is already leaving. If
            // it refused one, return the error. Other checks then report that the node was never
            // removed.
            let is_repeat_refused = problem.code == Code::InvalidChange && self.is_leaving(node);
            self.fleet.clock().sleep(LATE_ADMIN_OP_MAX).await;
            if is_repeat_refused || !self.is_leaving(node) {
                return Err(problem);
            }
        }
        self.await_leave(node, rng).await
    }

    /// Returns `true` if any running node's topology shows that `node` is leaving or has left.
    fn is_leaving(&self, node: u64) -> bool {
        self.fleet.running_nodes().iter().any(|(_, running)| {
            let state = running.handles.topology.latest().member(NodeId(node)).map(|member| member.state);
            matches!(state, Some(MemberState::Leaving | MemberState::Left))
        })
    }

    async fn await_leave(&self, node: u64, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        let started_at = self.now();
        while self.now() - started_at < LEAVE_TIMEOUT {
            self.fleet.clock().sleep(Duration::from_millis(500)).await;
            let listing = self.admin_call(rng, |service| async move { service.execute(ListMembers {}).await }).await;
            let state = listing.ok().and_then(|list| member_state(&list, node));
            if state == Some(MemberState::Left) {
                sometimes!(true, "a node left");
                self.fleet.decommission(NodeId(node));
                self.check_disk_empty(NodeId(node)).await;
                self.check_cannot_rejoin(NodeId(node)).await;
                return Ok(());
            }
        }
        self.fleet
            .invariants()
            .record_violation("members", format!("node {node} did not hand off its partitions in time"));
        Err(Problem::new(Code::OutcomeUnknown, "the node has not left the cluster"))
    }

    /// Declares a node permanently lost, although it may still be running. The node must learn of
    /// its removal as soon as it reaches the other nodes.
    async fn forget(&self, node: NodeId, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        let forgotten = self.admin_call(rng, move |service| async move {
            service.execute(ForgetMember { node, body: ForgetRequest::default() }).await
        });
        forgotten.await?;
        sometimes!(self.fleet.node(node).is_some(), "a node was declared lost while it ran");
        self.await_removal_notice(node).await;
        Ok(())
    }

    /// Checks that a removed node no longer stores a log, snapshot or audit segment of any Raft
    /// group.
    async fn check_disk_empty(&self, node: NodeId) {
        let disk = self.fleet.disk(node);
        let groups = std::iter::once(GroupId::CONTROL).chain(self.fleet.partitions());
        let directories = groups.map(|group| log_dir(LogId { group, era: 1 }));
        for directory in directories.chain(["snap".to_owned()]) {
            let files = disk.list(&directory).await.unwrap_or_default();
            if !files.is_empty() {
                self.fleet.invariants().record_violation(
                    "members",
                    format!("node {node} has left, but still stores {files:?} in {directory}"),
                );
            }
        }
    }

    /// Restarts a removed node with an empty disk, and checks that it learns of its removal.
    async fn check_cannot_rejoin(&self, node: NodeId) {
        self.fleet.recommission(node);
        self.await_removal_notice(node).await;
    }

    /// Waits until a running node learns of its removal, and then decommissions its machine.
    async fn await_removal_notice(&self, node: NodeId) {
        let started_at = self.now();
        let is_notified =
            || self.fleet.node(node).is_some_and(|running| running.handles.membership.stop_reason.borrow().is_some());
        while !is_notified() && self.now() - started_at < REMOVAL_NOTICE_TIMEOUT {
            self.fleet.clock().sleep(Duration::from_millis(500)).await;
        }
        if !is_notified() {
            self.fleet
                .invariants()
                .record_violation("members", format!("running node {node} did not learn of its removal"));
        }
        self.fleet.decommission(node);
    }

    /// Manually moves a replica of `group` to node `to`.
    async fn move_group(&self, group: GroupId, to: NodeId, rng: &mut ChaCha12Rng) -> Result<(), Problem> {
        let moved = self.admin_call(rng, move |service| async move {
            let body = MoveRequest { to, from: None, dry_run: false };
            service.execute(MovePartition { partition: group, body }).await
        });
        let moved = moved.await?;
        sometimes!(moved.moving.is_some(), "a partition was moved manually");
        Ok(())
    }

    async fn execute_member_op(
        &self,
        node: u64,
        op: MemberOperation,
        rng: &mut ChaCha12Rng,
    ) -> Result<MemberList, Problem> {
        let response = self.admin_call(rng, move |service| async move {
            let node = NodeId(node);
            let body = DryRun::default();
            match op {
                MemberOperation::Drain => service.execute(DrainMember { node, body }).await,
                MemberOperation::Undrain => service.execute(UndrainMember { node, body }).await,
                MemberOperation::Leave => service.execute(RemoveMember { node, body }).await,
                MemberOperation::Replace { with } => {
                    service.execute(ReplaceMember { node, body: ReplaceRequest { with, dry_run: false } }).await
                }
            }
        });
        let response = response.await;
        let is_refused = response.as_ref().is_err_and(|problem| problem.code == Code::InvalidChange);
        sometimes!(is_refused, "a membership operation was refused");
        response
    }
}

fn member_state(list: &MemberList, node: u64) -> Option<MemberState> {
    list.members.iter().find(|view| view.member.node.0 == node).map(|view| view.member.state)
}
