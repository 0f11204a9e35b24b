//! RPC messages for limit usage, leases and settlements.

use nethical_ledger::command::{CountersV1, LeaseDemandV1, LeaseGrantV1, LeaseKey, LifetimeTotalsV1};
use nethical_ledger::quota::close::GrantedLifetimeV1;
use nethical_ledger::quota::total_usage::{LimitUsageV1, TotalUsageV1};
use nethical_protocol::decision::{ActionOutcome, Settlement};
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId, LimitNumber};

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    rkyv;

    /// Reports the actual usage of an action whose estimated cost was reserved.
    struct SettleRequestV1 {
        /// The decision that made the reservation.
        pub decision: DecisionId,
        /// The usage that the client reported.
        pub outcome: ActionOutcome,
        /// The caller, who must own the reservation. `None` if the caller may settle any
        /// reservation.
        pub owner: Option<String>,
    }

    /// Requests more units of a shared limit from its parent partition.
    struct LeaseRequestV1 {
        /// The lease and the units that the child requests.
        pub request: LeaseDemandV1,
    }

    /// Requests that a child partition return the unused units of a lease.
    struct RecallRequestV1 {
        /// The Raft group of the child partition.
        pub group: GroupId,
        /// The lease whose units are recalled.
        pub lease: LeaseKey,
        /// What the parent has granted, if the limit does not refill. A child that has not received all of it
        /// closes the lifetime.
        pub lifetime: Option<GrantedLifetimeV1>,
    }

    /// Requests that a parent partition add the spending of closed leases to its counters.
    struct MergeLeasesRequestV1 {
        /// The Raft group of the parent partition.
        pub group: GroupId,
        /// The Raft group of the child partition.
        pub child: GroupId,
        /// The closed lifetimes.
        pub closed: Vec<(LeaseKey, LifetimeTotalsV1)>,
    }

    /// Requests the usage of all limits that apply to an agent.
    struct UsageRequestV1 {
        /// The name of the tenant.
        pub tenant: String,
        /// The name of the agent.
        pub agent: String,
        /// The user for whom the agent acts, which selects the counter of per-user limits. Empty if
        /// there is no user.
        pub user: String,
    }

    /// Requests the counters with the highest usage for each of a tenant's limits.
    struct CountersRequestV1 {
        /// The Raft group of the partition to query.
        pub group: GroupId,
        /// The tenant whose limits are queried.
        pub tenant: KeyedId,
        /// If set, restricts the response to this limit.
        pub limit: Option<LimitNumber>,
        /// Maximum number of counters to return per limit.
        pub count: u32,
        /// If set, only the counters of this user are returned.
        pub user: Option<KeyedId>,
    }

    /// Asks a partition for the state of the leases that it has received from parent partitions.
    struct SharesRequestV1 {
        /// The Raft group of the partition to query.
        pub group: GroupId,
        /// The leases to report on.
        pub leases: Vec<LeaseKey>,
    }

    /// Requests the total usage of shared limits from their parent partition.
    struct LeaseTotalsRequestV1 {
        /// The Raft group of the parent partition.
        pub group: GroupId,
        /// Each lease, with the counters that each child partition reported for it.
        pub reported: Vec<(LeaseKey, Vec<(u32, CountersV1)>)>,
    }
}

leader_responses! {
    rkyv;

    /// The result of the settlement. If the same outcome was already reported, this is the result
    /// of the earlier settlement.
    SettleResponseV1 = Settlement;
    /// The grant or refusal, as recorded in the parent's log.
    LeaseResponseV1 = LeaseGrantV1;
    /// The counters of the child's lease after the units were returned.
    RecallResponseV1 = CountersV1;
    /// The lifetimes that are merged. The others must be sent again.
    MergeLeasesResponseV1 = Vec<(LeaseKey, LifetimeTotalsV1)>;
    /// The usage, ordered by limit number, and the id of the agent's last decision. If a limit has
    /// one counter per session, cohort, tool or region, the usage is for the counter that matches
    /// this decision.
    UsageResponseV1 = (Vec<LimitUsageV1>, Option<DecisionId>);
    /// The counters with the highest usage for each limit.
    CountersResponseV1 = Vec<LimitUsageV1>;
    /// For each requested lease, in request order, its counters and the units that the partition's
    /// reservations have set aside.
    SharesResponseV1 = Vec<(CountersV1, u64)>;
    /// The total usage for each requested lease, in request order, or `None` if the parent does not
    /// know the limit.
    LeaseTotalsResponseV1 = Vec<Option<TotalUsageV1>>;
}
