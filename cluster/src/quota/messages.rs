//! Messages about usage, leases and settlements.

use nethical_governance::command::{CountersV1, LeaseAskV1, LeaseKey, LeaseTakeV1};
use nethical_governance::quota::whole::{UsedV1, WholeV1};
use nethical_protocol::decision::{ActionOutcome, Settlement};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::DecisionId;

use crate::runtime::message::message;

message! {
    /// Reports the actual usage of an action with a reservation.
    struct SettleRequestV1 {
        /// Decision that made the reservation.
        pub decision: DecisionId,
        /// Usage as reported by the client.
        pub outcome: ActionOutcome,
    }

    /// Result of settling a reservation.
    #[allow(clippy::large_enum_variant, reason = "read once and never kept in numbers")]
    enum SettleResponseV1 {
        /// Settled now, or earlier with the same outcome.
        Done(Settlement),
        /// Not settled, or the result is unknown.
        Problem(Problem),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Requests a larger share of a leased limit.
    struct LeaseRequestV1 {
        /// Group of the lease's parent.
        pub group: u32,
        /// Requested share.
        pub ask: LeaseAskV1,
    }

    /// Answer of a lease's parent.
    enum LeaseResponseV1 {
        /// Grant or refusal, as recorded in the parent's log.
        Granted(LeaseTakeV1),
        /// No answer is possible now. Contains the reason.
        Unavailable(String),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Asks a child to return the units that it does not use.
    struct RecallRequestV1 {
        /// Group of the child.
        pub group: u32,
        /// Lease to return from.
        pub lease: LeaseKey,
    }

    /// Counters of the child after the return.
    struct RecallResponseV1 {
        /// False if the receiver does not lead the group.
        pub leads: bool,
        /// Node of the leader, if known.
        pub hint: Option<u64>,
        /// Counters of the child's share.
        pub counters: CountersV1,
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

    /// Limits as known to the agent's group.
    enum UsageResponseV1 {
        /// Applied state, confirmed by a quorum.
        Used {
            /// Usage, ordered by limit number.
            limits: Vec<UsedV1>,
            /// Last decision of the agent. Limits count by its session, cohort, tool and region.
            last: Option<DecisionId>,
        },
        /// Not available.
        Problem(Problem),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Asks for a group's shares of leases.
    struct SharesRequestV1 {
        /// The group.
        pub group: u32,
        /// Leases to report.
        pub leases: Vec<LeaseKey>,
    }

    /// Shares of a group.
    enum SharesResponseV1 {
        /// Counters, one per lease, in order.
        Shares(Vec<CountersV1>),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Asks the parent of leases for their total usage.
    struct LeaseTotalsRequestV1 {
        /// The group.
        pub group: u32,
        /// Leases with the counters of each group.
        pub told: Vec<(LeaseKey, Vec<(u32, CountersV1)>)>,
    }

    /// Total usage of leases.
    enum LeaseTotalsResponseV1 {
        /// Totals, one per lease, in order. `None` if the limit is not known here.
        Wholes(Vec<Option<WholeV1>>),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }
}
