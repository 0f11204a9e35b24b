//! Remaining quota of a limit in coarse steps. Policy can see only these.
//!
//! The leader reads the band before the decision. Apply judges the limit itself at the action's log
//! position. An outdated band therefore makes nothing stale and admits nothing.

use nethical_protocol::ids::LimitNumber;

use super::{Quota, Subject, cost_of};
use crate::command::CostV1;
use crate::quota::bucket::CapacityCheck;

/// Remaining quota of one limit.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
#[repr(u8)]
pub enum QuotaLevel {
    /// The limit does not exist or does not apply to the action.
    #[default]
    None = 0,
    /// There is enough quota.
    Ok = 1,
    /// A fifth of the cap or less is left.
    Low = 2,
    /// Nothing is left, or too little for this action.
    Exhausted = 3,
}

impl QuotaLevel {
    /// All bands.
    pub const ALL: [QuotaLevel; 4] = [QuotaLevel::None, QuotaLevel::Ok, QuotaLevel::Low, QuotaLevel::Exhausted];

    /// Word for comparisons in policies.
    pub fn as_str(self) -> &'static str {
        ["none", "ok", "low", "exhausted"][self as usize]
    }

    /// Parses the word.
    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|band| band.as_str() == word)
    }

    fn of(cap: u64, remaining: u64) -> Self {
        match remaining {
            0 => Self::Exhausted,
            left if u128::from(left) * 5 <= u128::from(cap) => Self::Low,
            _ => Self::Ok,
        }
    }
}

impl Quota {
    /// Returns the remaining quota for an action before it is charged. Changes nothing.
    ///
    /// For a leased limit, a group knows only its own share. The band is [`QuotaLevel::Exhausted`] if the
    /// parent has refused and the share is too small, otherwise [`QuotaLevel::Ok`].
    pub fn band(&self, number: LimitNumber, subject: &Subject<'_>, costs: &[CostV1], now_ns: u64) -> QuotaLevel {
        let binds = self.limits.get(number).filter(|limit| limit.fact.tenant == subject.actor.tenant);
        let Some(limit) = binds.filter(|limit| subject.is_subject_to(limit)) else { return QuotaLevel::None };
        let cost = cost_of(costs, limit).unwrap_or(0);
        let cost = if limit.is_leased { cost.max(1) } else { cost };
        let judged = self.check_limit_capacity(limit, subject.counter(limit), subject.claim(cost), now_ns);
        match judged.fit {
            CapacityCheck::Available | CapacityCheck::Ahead | CapacityCheck::Short if limit.is_leased => QuotaLevel::Ok,
            CapacityCheck::Available | CapacityCheck::Ahead | CapacityCheck::Short => {
                QuotaLevel::of(judged.meter.cap(), judged.meter.remaining(judged.used))
            }
            CapacityCheck::After(_) | CapacityCheck::Exhausted | CapacityCheck::NoCounter | CapacityCheck::Never => {
                QuotaLevel::Exhausted
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fifth_of_the_cap_is_low_and_nothing_is_exhausted() {
        for (cap, remaining, band) in [
            (10, 10, QuotaLevel::Ok),
            (10, 3, QuotaLevel::Ok),
            (10, 2, QuotaLevel::Low),
            (10, 1, QuotaLevel::Low),
            (10, 0, QuotaLevel::Exhausted),
            (1, 1, QuotaLevel::Ok),
            (u64::MAX, u64::MAX / 5, QuotaLevel::Low),
            (0, 0, QuotaLevel::Exhausted),
        ] {
            assert_eq!(QuotaLevel::of(cap, remaining), band, "{remaining} of {cap}");
        }
        assert!(QuotaLevel::ALL.into_iter().all(|band| QuotaLevel::from_word(band.as_str()) == Some(band)));
    }
}
