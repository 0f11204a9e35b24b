//! The ages at which a tenant's audit records move to the next storage tier. Each node schedules
//! the moves itself.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::{Code, Problem};
use crate::settings::retention::Age;

/// The ages at which a tenant's audit records change storage tier. An omitted age keeps its current
/// value. For a new tenant, each node's own setting applies.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
#[serde(default, deny_unknown_fields)]
pub struct TierAges {
    /// How long records stay in the hot storage tier, measured from each record's timestamp.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hot: Option<Age>,
    /// How long records stay on the nodes' disks, measured from each record's timestamp. With
    /// `forever`, records never move to the object store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warm: Option<Age>,
}

impl TierAges {
    /// Checks that both ages are within the allowed range and that `warm` is not less than `hot`.
    ///
    /// # Errors
    /// Returns `invalid-change`, naming the invalid setting.
    pub fn check(&self) -> Result<(), Problem> {
        self.hot.map_or(Ok(()), |age| age.check("tier_ages.hot"))?;
        self.warm.map_or(Ok(()), |age| age.check("tier_ages.warm"))?;
        match (self.hot, self.warm) {
            (Some(hot), Some(warm)) if warm < hot => {
                let detail =
                    format!("tier_ages.warm is {warm}; it must not be less than tier_ages.hot, which is {hot}");
                Err(Problem::new(Code::InvalidChange, detail))
            }
            _ => Ok(()),
        }
    }

    /// Fills in absent ages from `older`.
    pub fn or(self, older: Self) -> Self {
        Self { hot: self.hot.or(older.hot), warm: self.warm.or(older.warm) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ages(hot: &str, warm: &str) -> TierAges {
        TierAges { hot: Age::from_words(hot), warm: Age::from_words(warm) }
    }

    #[test]
    fn ages_must_be_in_range_and_warm_must_not_be_less_than_hot() {
        assert_eq!(ages("1d", "forever").check(), Ok(()));
        assert_eq!(ages("1d", "1d").check(), Ok(()));
        let why = |ages: TierAges| ages.check().expect_err("it is refused").detail;
        assert_eq!(
            why(ages("2d", "36h")),
            "tier_ages.warm is 36h; it must not be less than tier_ages.hot, which is 2d"
        );
        assert_eq!(why(ages("59m", "1d")), "tier_ages.hot is 59m; it must be 1h to 100y, or forever");
        assert!(why(ages("1h", "101y")).starts_with("tier_ages.warm is 101y"));
    }

    #[test]
    fn omitted_ages_keep_their_previous_value() {
        let newer = TierAges { hot: None, ..ages("1h", "2d") };
        assert_eq!(newer.or(ages("1d", "forever")), ages("1d", "2d"));
    }
}
