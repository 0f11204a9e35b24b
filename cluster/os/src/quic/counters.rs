//! Counters for the transport's connections, rejections and protocol errors.
//!
//! Each counter is also exported as the metric `nethical_transport_<name>_total`.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($(#[doc = $meaning:literal] $name:ident;)*) => {
        /// The counters of one transport.
        #[derive(Default)]
        pub struct TransportCounters { $($name: AtomicU64,)* }

        /// A snapshot of the counter values.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct TransportCounts { $(#[doc = $meaning] pub $name: u64,)* }

        impl TransportCounts {
            /// The name and description of each metric.
            pub const METRICS: &[(&str, &str)] =
                &[$((concat!("nethical_transport_", stringify!($name), "_total"), $meaning),)*];
        }

        impl TransportCounters {
            $(
                pub(super) fn $name(&self) {
                    self.$name.fetch_add(1, Ordering::Relaxed);
                    metrics::counter!(concat!("nethical_transport_", stringify!($name), "_total")).increment(1);
                }
            )*

            /// Returns the current values of all counters.
            pub fn read(&self) -> TransportCounts {
                TransportCounts { $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Outgoing connections established to peers.
    dialled;
    /// Outgoing connection attempts that failed.
    dials_failed;
    /// Incoming connections accepted after certificate verification.
    accepted;
    /// Incoming connections rejected for a bad certificate, non-member, other cluster or overload.
    refused;
    /// Connections closed because the peer sent an invalid frame.
    malformed;
    /// Streams closed because a newer connection from the same peer replaced them.
    superseded;
    /// Responses not sent because they were too large or the handler panicked.
    unanswered;
}
