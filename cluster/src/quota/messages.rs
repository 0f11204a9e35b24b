//! Messages about usage, leases and settlements.

use nethical_ledger::command::{CountersV1, LeaseDemandV1, LeaseGrantV1, LeaseKey};
use nethical_ledger::quota::whole::{LimitUsageV1, TotalUsageV1};
use nethical_protocol::decision::{ActionOutcome, Settlement};
use nethical_protocol::ids::{DecisionId, GroupId, KeyedId, LimitNumber};

use crate::runtime::message::message;
use crate::runtime::rpc::leader_responses;

message! {
    /// Reports the actual usage of an action with a reservation.
    struct SettleRequestV1 {
        /// Decision that made the reservation.
        pub decision: DecisionId,
        /// Usage as reported by the client.
        pub outcome: ActionOutcome,
    }

    /// Requests a larger share of a leased limit.
    struct LeaseRequestV1 {
        /// Group of the lease's parent.
        pub group: GroupId,
        /// Requested share.
        pub request: LeaseDemandV1,
    }

    /// Asks a child to return the units that it does not use.
    struct RecallRequestV1 {
        /// Group of the child.
        pub group: GroupId,
        /// Lease to return from.
        pub lease: LeaseKey,
    }

    /// Asks for the usage of all limits that bind an agent.
    struct UsageRequestV1 {
        /// Tenant name.
        pub tenant: String,
        /// Name.
        pub agent: String,
        /// The person behind the agent, for limits by person. Empty for none.
        pub user: String,
    }

    /// Asks for the fullest counters of a tenant's limits.
    struct CountersRequestV1 {
        /// The group.
        pub group: GroupId,
        /// The tenant.
        pub tenant: KeyedId,
        /// Only this limit.
        pub limit: Option<LimitNumber>,
        /// Most counters of each limit.
        pub count: u32,
    }

    /// Asks for a group's shares of leases.
    struct SharesRequestV1 {
        /// The group.
        pub group: GroupId,
        /// Leases to report.
        pub leases: Vec<LeaseKey>,
    }

    /// Asks the parent of leases for their total usage.
    struct LeaseTotalsRequestV1 {
        /// The group.
        pub group: GroupId,
        /// Leases with the counters of each group.
        pub told: Vec<(LeaseKey, Vec<(u32, CountersV1)>)>,
    }
}

leader_responses! {
    /// The reservation was settled now, or earlier with the same outcome.
    SettleResponseV1 = Settlement;
    /// Grant or refusal, as recorded in the parent's log.
    LeaseResponseV1 = LeaseGrantV1;
    /// Counters of the child's share after the return.
    RecallResponseV1 = CountersV1;
    /// Usage ordered by limit number, and the agent's last decision. Limits count by that
    /// decision's session, cohort, tool and region.
    UsageResponseV1 = (Vec<LimitUsageV1>, Option<DecisionId>);
    /// The fullest counters of each limit.
    CountersResponseV1 = Vec<LimitUsageV1>;
    /// Counters of a group's shares and the units that its reservations hold, one per lease, in order.
    SharesResponseV1 = Vec<(CountersV1, u64)>;
    /// Totals, one per lease, in order. `None` if the limit is not known here.
    LeaseTotalsResponseV1 = Vec<Option<TotalUsageV1>>;
}
