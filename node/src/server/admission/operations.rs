//! Concurrency limits for the operations of the administration API (the bulkhead pattern).
//!
//! Each class of operations has its own pool of permits, so that a flood of queries delays neither a
//! change nor a status request. An operation waits first for one of its tenant's permits, and then
//! for one of the node's. Both queues are FIFO. A tenant therefore has only a few operations in the
//! node's queue, however many it sends. The listener's memory limit bounds the waiting requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use nethical_env::keyed_semaphore::{KeyedPermit, KeyedSemaphore};
use nethical_protocol::api::{
    ActivatePolicy, CancelApproval, CheckPolicy, GetApproval, GetBackup, GetRawLeaves, GetStatus, ListApprovals,
    ListEntries, Operation, PutPolicy, ReplayPolicy, RevokeKey, RevokeTarget, RollbackPolicy, Route, StorePolicy,
};
use nethical_protocol::control::caller::{Caller, Permission};
use nethical_protocol::error::{Code, Problem};

use super::fair_share::holder_key;

/// Maximum number of a tenant's concurrent operations of one class.
const PER_TENANT_MAX: usize = 8;
/// Maximum number of a tenant's concurrent operations of a class that validates policies.
/// The sandbox runs two at a time.
const VALIDATIONS_PER_TENANT_MAX: usize = 1;
/// Number of tenants that can use all of their permits at the same time.
const BUSY_TENANTS_MAX: usize = 4;
/// Maximum time that an operation waits for its permits.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The operations that share a pool of permits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Status,
    AgentStatus,
    /// Backup status requests, which can be long polls.
    BackupStatus,
    ApprovalLists,
    ApprovalReads,
    ApprovalAnswers,
    /// Requesters that read or cancel their approvals, and must not delay the approvers.
    OwnApprovals,
    /// Reads of audit records in bulk, which can take seconds.
    Searches,
    PolicyTests,
    PolicyChanges,
    Reads,
    Changes,
}

impl Class {
    /// Returns the class of an operation, or `None` if it never waits. The first matching row applies.
    fn of(caller: &Caller, route: &Route) -> Option<Self> {
        let is_in = |routes: &[Route]| routes.iter().any(|listed| listed.name == route.name);
        let needs = |permission: Permission| route.permission == Some(permission);
        let changes_policy = is_in(&[PutPolicy::ROUTE, StorePolicy::ROUTE, ActivatePolicy::ROUTE]);
        let table = [
            // These are needed in an emergency.
            (is_in(&[RevokeKey::ROUTE, RevokeTarget::ROUTE, RollbackPolicy::ROUTE]), None),
            (is_in(&[GetStatus::ROUTE]) && caller.role.has_permission(Permission::Review), Some(Self::Status)),
            (is_in(&[GetStatus::ROUTE]), Some(Self::AgentStatus)),
            (is_in(&[GetBackup::ROUTE]), Some(Self::BackupStatus)),
            (is_in(&[ListApprovals::ROUTE]), Some(Self::ApprovalLists)),
            (is_in(&[GetApproval::ROUTE]) && caller.role.has_permission(Permission::Review), Some(Self::ApprovalReads)),
            (is_in(&[GetApproval::ROUTE, CancelApproval::ROUTE]), Some(Self::OwnApprovals)),
            (needs(Permission::Approve), Some(Self::ApprovalAnswers)),
            (is_in(&[ListEntries::ROUTE, GetRawLeaves::ROUTE]), Some(Self::Searches)),
            (is_in(&[CheckPolicy::ROUTE, ReplayPolicy::ROUTE]), Some(Self::PolicyTests)),
            (changes_policy && caller.tenant.is_some(), Some(Self::PolicyChanges)),
            (needs(Permission::Read) || needs(Permission::Review), Some(Self::Reads)),
            (needs(Permission::Manage) || needs(Permission::Grant), Some(Self::Changes)),
        ];
        table.into_iter().find(|(applies, _)| *applies)?.1
    }

    fn permits_per_tenant(self) -> usize {
        if matches!(self, Self::PolicyTests | Self::PolicyChanges) {
            VALIDATIONS_PER_TENANT_MAX
        } else {
            PER_TENANT_MAX
        }
    }
}

/// Limits the concurrent administrative operations on one node.
#[derive(Default)]
pub struct OperationLimiter {
    pools: Mutex<BTreeMap<Class, Arc<Pool>>>,
}

/// The permit to run one operation. It is released on drop.
pub struct OperationPermit {
    _tenant: KeyedPermit,
    _node: Option<OwnedSemaphorePermit>,
}

impl OperationLimiter {
    /// Waits until `caller` may run an operation. Returns `None` if the operation needs no permit.
    ///
    /// # Errors
    /// Returns `overloaded` if no permit becomes available within 10 seconds.
    pub async fn admit(&self, caller: &Caller, route: &Route) -> Result<Option<OperationPermit>, Problem> {
        let Some(pool) = self.pool_for(caller, route) else { return Ok(None) };
        tokio::time::timeout(WAIT_MAX, pool.acquire(caller)).await.map(Some).map_err(|_| {
            let detail = "this node has too many queued administrative requests; send fewer at a time, and retry";
            Problem::new(Code::Overloaded, detail).retry_after_ms(1_000)
        })
    }

    fn pool_for(&self, caller: &Caller, route: &Route) -> Option<Arc<Pool>> {
        let class = Class::of(caller, route)?;
        let mut pools = self.pools.lock();
        Some(pools.entry(class).or_insert_with(|| Arc::new(Pool::new(class.permits_per_tenant()))).clone())
    }
}

/// The permits for one class of operations.
struct Pool {
    tenants: KeyedSemaphore<Arc<str>>,
    node: Arc<Semaphore>,
}

impl Pool {
    fn new(per_tenant: usize) -> Self {
        Self { tenants: KeyedSemaphore::new(per_tenant), node: Arc::new(Semaphore::new(per_tenant * BUSY_TENANTS_MAX)) }
    }

    async fn acquire(&self, caller: &Caller) -> OperationPermit {
        let tenant = self.tenants.acquire(holder_key(caller, None)).await;
        // The cluster's administrators do not wait behind tenants.
        let is_exempt = caller.tenant.is_none() && caller.role.has_permission(Permission::Operate);
        let node = if is_exempt { None } else { self.node.clone().acquire_owned().await.ok() };
        OperationPermit { _tenant: tenant, _node: node }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use nethical_protocol::api::{ApproveAction, ListHolds, PlaceHold};
    use nethical_protocol::control::caller::Role;

    use super::*;

    fn caller_of(tenant: &str) -> Caller {
        Caller { tenant: Some(tenant.to_owned()), ..Caller::root("a1") }
    }

    fn take_all(limiter: &OperationLimiter, caller: &Caller, route: &Route) -> Vec<OperationPermit> {
        std::iter::from_fn(|| limiter.admit(caller, route).now_or_never()?.expect("it has not timed out")).collect()
    }

    #[tokio::test]
    async fn each_class_has_its_own_limit() {
        let limiter = OperationLimiter::default();
        let shop = caller_of("shop");
        let agent = Caller { role: Role::Agent, ..caller_of("shop") };
        let _flood = take_all(&limiter, &agent, &GetStatus::ROUTE);

        let routes = [
            GetStatus::ROUTE,
            ListEntries::ROUTE,
            ListHolds::ROUTE,
            ListApprovals::ROUTE,
            ApproveAction::ROUTE,
            GetBackup::ROUTE,
            CheckPolicy::ROUTE,
            PutPolicy::ROUTE,
        ];
        let held = routes.map(|route| take_all(&limiter, &shop, &route));
        assert_eq!(held.each_ref().map(Vec::len), [8, 8, 8, 8, 8, 8, 1, 1]);
    }

    #[tokio::test]
    async fn excess_reads_queue_without_delaying_other_tenants_or_urgent_operations() {
        let limiter = OperationLimiter::default();
        let shop = caller_of("shop");
        let list = ListApprovals::ROUTE;
        let held = take_all(&limiter, &shop, &list);
        assert_eq!(held.len(), PER_TENANT_MAX);
        let mut queued = Box::pin(limiter.admit(&shop, &list));
        assert!(queued.as_mut().now_or_never().is_none());

        assert_eq!(take_all(&limiter, &caller_of("bank"), &list).len(), PER_TENANT_MAX);
        for route in [PlaceHold::ROUTE, GetApproval::ROUTE, ApproveAction::ROUTE, GetStatus::ROUTE, PutPolicy::ROUTE] {
            assert!(limiter.admit(&shop, &route).now_or_never().is_some(), "{}", route.name);
        }

        drop(held);
        assert!(queued.await.is_ok());
    }

    #[tokio::test]
    async fn validations_are_limited_per_tenant_and_per_node_but_the_administrator_is_admitted() {
        let limiter = OperationLimiter::default();
        let held = ["a", "b", "c", "d", "e"].map(|tenant| take_all(&limiter, &caller_of(tenant), &StorePolicy::ROUTE));
        assert_eq!(held.each_ref().map(Vec::len), [1, 1, 1, 1, 0]);
        for route in [CheckPolicy::ROUTE, PutPolicy::ROUTE] {
            assert!(!take_all(&limiter, &Caller::root("b2"), &route).is_empty());
        }
    }
}
