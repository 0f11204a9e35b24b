//! Messages about the usage of limits.

use nethical_governance::command::{CountersV1, LeaseKey};
use nethical_governance::quota::whole::{UsedV1, WholeV1};
use nethical_protocol::error::Problem;
use nethical_protocol::ids::DecisionId;

message! {
    /// Asks for the usage of all limits that bind an agent.
    struct UsageAskV1 {
        /// Tenant name.
        pub tenant: String,
        /// Name.
        pub agent: String,
        /// The person behind the agent, for limits by person. Empty for none.
        pub user: String,
    }

    /// Limits as known to the agent's group.
    enum UsageAnswerV1 {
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
    struct SharesAskV1 {
        /// The group.
        pub group: u32,
        /// Leases to report.
        pub leases: Vec<LeaseKey>,
    }

    /// Shares of a group.
    enum SharesAnswerV1 {
        /// Counters, one per lease, in order.
        Shares(Vec<CountersV1>),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }

    /// Asks the parent of leases for their total usage.
    struct WholeAskV1 {
        /// The group.
        pub group: u32,
        /// Leases with the counters of each group.
        pub told: Vec<(LeaseKey, Vec<(u32, CountersV1)>)>,
    }

    /// Total usage of leases.
    enum WholeAnswerV1 {
        /// Totals, one per lease, in order. `None` if the limit is not known here.
        Wholes(Vec<Option<WholeV1>>),
        /// Not the leader. Names the node to ask, if known.
        NotLeader(Option<u64>),
    }
}
