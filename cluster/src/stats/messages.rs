//! Messages about refused calls.

use nethical_protocol::api::RefusedCall;

use crate::runtime::message::message;

message! {
    /// Asks for the calls that a node has refused.
    struct RefusalsRequestV1 {
        /// Returns only those of this tenant.
        pub tenant: Option<String>,
        /// Maximum number.
        pub count: u64,
    }

    /// Refused calls of a node, the newest first.
    struct RefusalsResponseV1 {
        /// The calls.
        pub refusals: Vec<RefusalV1>,
    }

    /// Refused calls of one kind.
    struct RefusalV1 {
        /// The last call.
        pub call: RefusedCall,
        /// Number of calls.
        pub count: u64,
        /// Time of the first call, nanoseconds since 1970.
        pub first_ns: u64,
        /// Time of the last call, nanoseconds since 1970.
        pub last_ns: u64,
    }
}
