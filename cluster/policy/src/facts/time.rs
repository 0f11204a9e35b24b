//! Time of an action, as the clocks of its tenant show it.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};

/// Names of the days, from Monday.
pub const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// A local time. Without its zone, so that later changes of zones cannot change it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LocalTime {
    /// Seconds since 1970-01-01 00:00 on the same clocks.
    pub seconds: i64,
}

impl LocalTime {
    /// The time in a zone with this IANA name, from nanoseconds since 1970 in UTC. UTC if the zone
    /// is unknown; [`is_zone`] tells.
    pub fn at(wall_ns: u64, zone: &str) -> Self {
        let seconds = (wall_ns / 1_000_000_000) as i64;
        let moment = Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
        Self { seconds: seconds + zone_of(zone).map_or(0, |zone| i64::from(zone.to_offset(moment).seconds())) }
    }

    /// Reads `2026-12-24T09:30`.
    pub fn from_text(text: &str) -> Option<Self> {
        let time: DateTime = text.parse().ok()?;
        Offset::UTC.to_timestamp(time).ok().map(|moment| Self { seconds: moment.as_second() })
    }

    /// Hour of the day, 0 to 23.
    pub fn hour(self) -> u64 {
        self.seconds.rem_euclid(86_400) as u64 / 3_600
    }

    /// Name of the day.
    pub fn weekday(self) -> &'static str {
        // 1970 began on a Thursday.
        WEEKDAYS[(self.seconds.div_euclid(86_400) + 3).rem_euclid(7) as usize]
    }

    /// `2026-12-24`.
    pub fn date(self) -> String {
        let moment = Timestamp::from_second(self.seconds).unwrap_or(Timestamp::MAX);
        Offset::UTC.to_datetime(moment).date().to_string()
    }
}

/// True if there is a time zone with this IANA name.
pub fn is_zone(name: &str) -> bool {
    zone_of(name).is_some()
}

/// Only the database inside this program counts, so that every node knows the same zones.
fn zone_of(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_show_the_time_of_their_zone() {
        let parts_of = |time: LocalTime| (time.date(), time.weekday(), time.hour());
        // 2026-07-01T22:30:00Z
        let summer = 1_782_945_000 * 1_000_000_000;
        assert_eq!(parts_of(LocalTime::at(summer, "UTC")), ("2026-07-01".into(), "wednesday", 22));
        assert_eq!(parts_of(LocalTime::at(summer, "Europe/Berlin")), ("2026-07-02".into(), "thursday", 0));
        assert_eq!(parts_of(LocalTime::at(summer, "America/New_York")), ("2026-07-01".into(), "wednesday", 18));
        assert_eq!(parts_of(LocalTime::default()), ("1970-01-01".into(), "thursday", 0));
        assert_eq!(LocalTime::from_text("2026-07-01T22:30"), Some(LocalTime::at(summer, "UTC")));
        assert!(is_zone("Asia/Tokyo") && !is_zone("Tokyo") && !is_zone(""));
        // The latest possible time is 2554-07-21T23:34:33Z.
        assert_eq!(parts_of(LocalTime::at(u64::MAX, "Asia/Tokyo")), ("2554-07-22".into(), "monday", 8));
    }
}
