//! Decides the delivery of each datagram on a link, as a pure function without clock or sockets.
//!
//! The delivery depends only on (seed, direction, session, position). Two relays with the same seed
//! therefore lose the same datagrams, regardless of timing. Delays and cuts are given as durations.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A direction of a link. QUIC answers on the same path, so both directions pass the same relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Direction {
    /// From the sender to the target.
    ToTarget,
    /// From the target back to the sender.
    FromTarget,
}

impl Direction {
    /// Both directions, in the order of their numbers.
    pub const ALL: [Direction; 2] = [Direction::ToTarget, Direction::FromTarget];

    /// Returns the name in flags and reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Direction::ToTarget => "to-target",
            Direction::FromTarget => "from-target",
        }
    }
}

/// A period in which one direction passes nothing. The other direction keeps working, which makes
/// the fault hard to detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cut {
    /// Direction that is cut.
    pub direction: Direction,
    /// Start of the cut, since the relay's start.
    pub from: Duration,
    /// End of the cut, since the relay's start.
    pub until: Duration,
}

/// A cut that does not parse.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a cut; write to-target@3..8 or from-target@3..8, in whole seconds since the start")]
pub struct BadCut(String);

impl FromStr for Cut {
    type Err = BadCut;

    fn from_str(text: &str) -> Result<Self, BadCut> {
        let read = || {
            let (word, times) = text.split_once('@')?;
            let (from, until) = times.split_once("..")?;
            let direction = Direction::ALL.into_iter().find(|direction| direction.as_str() == word)?;
            let seconds = |text: &str| text.parse::<u32>().ok().map(|seconds| Duration::from_secs(seconds.into()));
            let from = seconds(from)?;
            let until = seconds(until)?;
            (from < until).then_some(Cut { direction, from, until })
        };
        read().ok_or_else(|| BadCut(text.to_owned()))
    }
}

/// The disturbances of a link.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Link {
    /// Seed of losses and jitter.
    pub seed: u64,
    /// Minimum delay in each direction.
    pub latency: Duration,
    /// Round trips between some senders and the target. Half of it is added in each direction.
    pub round_trips: BTreeMap<SocketAddr, Duration>,
    /// Maximum additional delay, drawn for each datagram. Datagrams can overtake each other within
    /// it.
    pub jitter: Duration,
    /// Percentage of datagrams that are lost; 100 loses all.
    pub loss_percent: u8,
    /// One-way cuts.
    pub cuts: Vec<Cut>,
}

/// The delivery of one datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The datagram is lost.
    Lost,
    /// The datagram arrives after this delay.
    After(Duration),
}

impl Link {
    /// Returns the delivery of the datagram at `position` (from 0) of one direction of one session.
    pub fn delivery(&self, direction: Direction, session: u64, position: u64) -> Delivery {
        let place = mix(self.seed ^ mix(session.wrapping_mul(2).wrapping_add(direction as u64) ^ mix(position)));
        if place % 100 < u64::from(self.loss_percent) {
            return Delivery::Lost;
        }
        let jitter_us = u64::try_from(self.jitter.as_micros()).unwrap_or(u64::MAX);
        let extra_us = if jitter_us == 0 { 0 } else { mix(place) % jitter_us };
        Delivery::After(self.latency + Duration::from_micros(extra_us))
    }

    /// Returns true if the direction is cut at this time since the start.
    pub fn is_cut(&self, direction: Direction, elapsed: Duration) -> bool {
        self.cuts.iter().any(|cut| cut.direction == direction && cut.from <= elapsed && elapsed < cut.until)
    }
}

/// The finaliser of SplitMix64 (Steele, Lea, Flood 2014): every input bit moves every output bit.
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(plan: &Link, direction: Direction, session: u64) -> Vec<u64> {
        (0..10_000).filter(|position| plan.delivery(direction, session, *position) == Delivery::Lost).collect()
    }

    #[test]
    fn one_seed_loses_the_same_datagrams_and_another_seed_others() {
        let plan = Link { seed: 7, loss_percent: 10, ..Link::default() };
        let other = Link { seed: 8, ..plan.clone() };
        let first = lost(&plan, Direction::ToTarget, 0);
        assert_eq!(first, lost(&plan.clone(), Direction::ToTarget, 0));
        assert_ne!(first, lost(&other, Direction::ToTarget, 0));
        assert_ne!(first, lost(&plan, Direction::FromTarget, 0), "the two ways have random numbers of their own");
        assert_ne!(first, lost(&plan, Direction::ToTarget, 1), "so have sessions");
        assert!((900..1_100).contains(&first.len()), "{} of 10,000 at ten percent", first.len());
    }

    #[test]
    fn nothing_is_lost_at_zero_and_everything_at_a_hundred() {
        assert!(lost(&Link::default(), Direction::ToTarget, 0).is_empty());
        assert_eq!(lost(&Link { loss_percent: 100, ..Link::default() }, Direction::ToTarget, 0).len(), 10_000);
    }

    #[test]
    fn delays_stay_between_latency_and_latency_plus_jitter() {
        let latency = Duration::from_millis(40);
        let jitter = Duration::from_millis(10);
        let plan = Link { latency, jitter, ..Link::default() };
        let delays: Vec<Delivery> =
            (0..1_000).map(|position| plan.delivery(Direction::ToTarget, 0, position)).collect();
        for delivery in &delays {
            assert!(
                matches!(delivery, Delivery::After(delay) if (latency..latency + jitter).contains(delay)),
                "{delivery:?}"
            );
        }
        assert!(delays.iter().any(|delivery| *delivery != delays[0]), "jitter varies");
        let steady = Link { latency, ..Link::default() };
        assert_eq!(steady.delivery(Direction::FromTarget, 3, 9), Delivery::After(latency));
    }

    #[test]
    fn a_cut_is_one_way_and_ends() {
        let plan = Link { cuts: vec!["to-target@3..8".parse().expect("a cut")], ..Link::default() };
        let at = Duration::from_secs;
        assert!(!plan.is_cut(Direction::ToTarget, at(2)));
        assert!(plan.is_cut(Direction::ToTarget, at(3)));
        assert!(!plan.is_cut(Direction::FromTarget, at(3)));
        assert!(!plan.is_cut(Direction::ToTarget, at(8)));
        for bad in ["", "to-target", "sideways@1..2", "to-target@2..1", "to-target@1..x", "to-target@-1..2"] {
            assert_eq!(bad.parse::<Cut>(), Err(BadCut(bad.to_owned())), "{bad}");
        }
    }
}
