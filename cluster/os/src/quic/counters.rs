//! Counts what happens on the wire: all that is dropped, refused or broken off.
//!
//! Each count is also a metric `nethical_transport_<name>_total`.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($(#[doc = $meaning:literal] $name:ident;)*) => {
        /// The counters of one transport.
        #[derive(Default)]
        pub struct TransportCounters { $($name: AtomicU64,)* }

        /// The counters at one moment.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct TransportCounts { $(#[doc = $meaning] pub $name: u64,)* }

        impl TransportCounts {
            /// Name and meaning of each metric.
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

            /// Reads all of them.
            pub fn read(&self) -> TransportCounts {
                TransportCounts { $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Connections that this node made to a peer.
    dialled;
    /// Dials that brought no connection.
    dials_failed;
    /// Incoming connections in use after their certificate was checked.
    accepted;
    /// Incoming connections refused: no good certificate, no member, another cluster, or too many.
    refused;
    /// Connections closed, at either end, because of bytes that are not frames of this protocol.
    malformed;
    /// Streams stopped because a newer connection of the same peer took their lane over.
    superseded;
    /// Answers that could not be sent: too large for a frame, or the service panicked.
    unanswered;
}
