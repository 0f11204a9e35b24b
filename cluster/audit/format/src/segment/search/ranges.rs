//! Zone maps: range of log times and risks in each frame. They allow skipping whole frames.

use crate::field::{Field, layout};
use crate::filter::Filter;
use crate::reader::Reader;

/// Bytes of one zone.
pub const ZONE_BYTES: usize = 20;

/// Range of log times and risks of some leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ZoneMap {
    /// Earliest log time, nanoseconds since 1970.
    pub first_ns: u64,
    /// Latest log time, nanoseconds since 1970.
    pub last_ns: u64,
    /// Lowest risk; 65,535 if no leaf has one.
    pub risk_min: u16,
    /// Highest risk; 0 if no leaf has one.
    pub risk_max: u16,
}

layout!(ZoneMap: first_ns, last_ns, risk_min, risk_max);

impl ZoneMap {
    /// The zone of no leaves.
    pub const EMPTY: Self = Self { first_ns: u64::MAX, last_ns: 0, risk_min: u16::MAX, risk_max: 0 };

    pub(super) fn take(&mut self, at_ns: u64, risk: Option<u16>) {
        self.first_ns = self.first_ns.min(at_ns);
        self.last_ns = self.last_ns.max(at_ns);
        if let Some(risk) = risk {
            self.risk_min = self.risk_min.min(risk);
            self.risk_max = self.risk_max.max(risk);
        }
    }

    /// False if no leaf in the zone can match.
    pub fn admits(&self, filter: &Filter) -> bool {
        let Some((first, last)) = filter.times() else { return false };
        let (least, most) = filter.risks();
        let in_time = self.first_ns <= last && first <= self.last_ns;
        in_time && (!filter.is_about_decisions() || (self.risk_min <= most && least <= self.risk_max))
    }
}
