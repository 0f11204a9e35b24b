//! Ages at which a tenant's audit records move to the next storage tier. Each node decides when it
//! moves them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::{Code, Problem};
use crate::settings::retention::Age;

/// A tenant's ages. An absent one keeps its value; a new tenant uses each node's own setting.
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
    /// Age until which records are hot, counted from their log time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hot: Option<Age>,
    /// Age until which records stay on the nodes' disks, counted from their leaves' log time.
    /// `forever` keeps them out of the object store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warm: Option<Age>,
}

impl TierAges {
    /// Refuses ages outside their bounds, and a `warm` age below the `hot` age.
    ///
    /// # Errors
    /// `invalid-change` with the setting.
    pub fn check(&self) -> Result<(), Problem> {
        self.hot.map_or(Ok(()), |age| age.check("tier_ages.hot"))?;
        self.warm.map_or(Ok(()), |age| age.check("tier_ages.warm"))?;
        match (self.hot, self.warm) {
            (Some(hot), Some(warm)) if warm < hot => {
                let detail =
                    format!("tier_ages.warm is {warm}, and tier_ages.hot {hot}: only warm records become cold");
                Err(Problem::new(Code::InvalidChange, detail))
            }
            _ => Ok(()),
        }
    }

    /// Fills absent ages from an older spec.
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
    fn ages_have_bounds_and_an_order() {
        assert_eq!(ages("1d", "forever").check(), Ok(()));
        assert_eq!(ages("1d", "1d").check(), Ok(()));
        let why = |ages: TierAges| ages.check().expect_err("it is refused").detail;
        assert_eq!(
            why(ages("2d", "36h")),
            "tier_ages.warm is 36h, and tier_ages.hot 2d: only warm records become cold"
        );
        assert_eq!(why(ages("59m", "1d")), "tier_ages.hot is 59m; it may be 1h to 100y, or forever");
        assert!(why(ages("1h", "101y")).starts_with("tier_ages.warm is 101y"));
    }

    #[test]
    fn what_is_not_named_stays() {
        let newer = TierAges { hot: None, ..ages("1h", "2d") };
        assert_eq!(newer.or(ages("1d", "forever")), ages("1d", "2d"));
    }
}
