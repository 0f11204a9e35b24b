//! Retention of encrypted bodies: classes, a time for each class, and legal holds.
//!
//! Leaves and proofs stay for ever. Only the encrypted body behind a leaf expires. This module
//! judges nothing.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use utoipa::ToSchema;

use crate::error::{Code, Problem};
use crate::ids::KeyedId;
use crate::limits::{NAME_BYTES_MAX, RETENTION_S_MAX, RETENTION_S_MIN};
use crate::probe;

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;
/// Length of a leap year. Retention for years is thus never a day short.
const YEAR_S: u64 = 366 * DAY_S;
/// Units in text form, longest first.
const UNITS: [(&str, u64); 5] = [("y", YEAR_S), ("d", DAY_S), ("h", HOUR_S), ("m", 60), ("s", 1)];
const FOREVER: &str = "forever";

word_enum! {
    /// Retention class of a body. The body's leaf alone determines it.
    pub enum RetentionClass {
        /// Actions allowed without conditions, within all limits, by agents of low or normal risk.
        Routine = "routine",
        /// All other actions.
        Notable = "notable",
        /// Actions of people: holds on agents, their releases, approvals.
        Administrative = "administrative",
    }
}

/// Retention time of a body in seconds, counted from its leaf's log time. Text form: `36h`, `30d`,
/// `7y` or `forever`. A year has 366 days.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
#[schema(value_type = String, pattern = "^([0-9]+[smhdy]|forever)$")]
pub struct Age(u64);

impl Age {
    /// No end.
    pub const FOREVER: Age = Age(u64::MAX);

    /// An age of this many seconds.
    pub const fn seconds(seconds: u64) -> Self {
        Self(seconds)
    }

    /// An age of this many days.
    pub const fn days(days: u64) -> Self {
        Self(days * DAY_S)
    }

    /// Parses the text form.
    pub fn from_words(words: &str) -> Option<Self> {
        if words == FOREVER {
            return Some(Self::FOREVER);
        }
        let (unit, seconds) = UNITS.into_iter().find(|(unit, _)| words.ends_with(unit))?;
        let count: u64 = words.strip_suffix(unit)?.parse().ok()?;
        count.checked_mul(seconds).filter(|seconds| *seconds < u64::MAX).map(Self)
    }

    /// The age in nanoseconds; the greatest number for `forever`.
    pub fn ns(self) -> u64 {
        self.0.saturating_mul(1_000_000_000)
    }

    /// Refuses an age outside its bounds. `what` names the setting.
    ///
    /// # Errors
    /// `invalid-change` with the bounds.
    pub(crate) fn check(self, what: &str) -> Result<(), Problem> {
        let least = probe::knob("retention.age-s-min", RETENTION_S_MIN);
        if self == Self::FOREVER || (least..=RETENTION_S_MAX).contains(&self.0) {
            return Ok(());
        }
        let bounds = format!("{} to {}, or {FOREVER}", Self(least), Self(RETENTION_S_MAX));
        Err(Problem::new(Code::InvalidChange, format!("{what} is {self}; it may be {bounds}")))
    }
}

impl std::fmt::Display for Age {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if *self == Self::FOREVER {
            return f.write_str(FOREVER);
        }
        let fitting = UNITS.into_iter().find(|(_, seconds)| self.0 > 0 && self.0.is_multiple_of(*seconds));
        let (unit, seconds) = fitting.unwrap_or(("s", 1));
        write!(f, "{}{unit}", self.0 / seconds)
    }
}

impl Serialize for Age {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Age {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let words = String::deserialize(deserializer)?;
        Self::from_words(&words).ok_or_else(|| de::Error::custom("an age is written 36h, 30d, 7y or forever"))
    }
}

/// A tenant's retention times. An absent one keeps its value; a new tenant gets the default.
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
pub struct RetentionSpec {
    /// Time for actions that were allowed without conditions, within all limits, by agents of low
    /// or normal risk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routine: Option<Age>,
    /// Time for all other actions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notable: Option<Age>,
    /// Time for actions of people: holds on agents, their releases, approvals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub administrative: Option<Age>,
}

impl RetentionSpec {
    /// Refuses times outside their bounds.
    ///
    /// # Errors
    /// `invalid-change` with the class.
    pub fn check(&self) -> Result<(), Problem> {
        let ages = [self.routine, self.notable, self.administrative];
        RetentionClass::ALL
            .into_iter()
            .zip(ages)
            .try_for_each(|(class, age)| age.map_or(Ok(()), |age| age.check(&format!("retention.{}", class.as_str()))))
    }

    /// Fills absent times from an older spec.
    pub fn or(self, older: Self) -> Self {
        Self {
            routine: self.routine.or(older.routine),
            notable: self.notable.or(older.notable),
            administrative: self.administrative.or(older.administrative),
        }
    }

    /// All times, with defaults for absent ones.
    pub fn ages(&self) -> RetentionAges {
        let RetentionAges { routine, notable, administrative } = RetentionAges::default();
        RetentionAges {
            routine: self.routine.unwrap_or(routine),
            notable: self.notable.unwrap_or(notable),
            administrative: self.administrative.unwrap_or(administrative),
        }
    }
}

/// Retention times of all classes.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
    ToSchema,
)]
pub struct RetentionAges {
    /// Time for actions that were allowed without conditions, within all limits, by agents of low
    /// or normal risk.
    pub routine: Age,
    /// Time for all other actions.
    pub notable: Age,
    /// Time for actions of people: holds on agents, their releases, approvals.
    pub administrative: Age,
}

impl Default for RetentionAges {
    fn default() -> Self {
        Self { routine: Age::days(365), notable: Age(7 * YEAR_S), administrative: Age(7 * YEAR_S) }
    }
}

impl RetentionAges {
    /// The shortest time.
    pub fn least(&self) -> Age {
        self.routine.min(self.notable).min(self.administrative)
    }

    /// The time for a class.
    pub fn of(&self, class: RetentionClass) -> Age {
        match class {
            RetentionClass::Routine => self.routine,
            RetentionClass::Notable => self.notable,
            RetentionClass::Administrative => self.administrative,
        }
    }
}

/// A request for a legal hold. Records that it covers neither expire nor can be erased while it
/// stands.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct LegalHoldSpec {
    /// The tenant.
    pub tenant: String,
    /// One agent of the tenant; empty for another scope.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// One person, as actions name it in `context.data_subject`; empty for another scope. With
    /// neither agent nor person, the hold covers the whole tenant.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub person: String,
    /// First log time covered, nanoseconds since 1970; 0 for no start.
    #[serde(default)]
    pub from_ns: u64,
    /// End of the log time covered, excluded; 0 for no end.
    #[serde(default)]
    pub to_ns: u64,
    /// Reason: a court order's file number, at most `NAME_BYTES_MAX` bytes. Kept in the clear.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Name of the person who sets it, as given. May be empty. Kept in the clear.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
}

impl LegalHoldSpec {
    /// Refuses a hold with an invalid scope, time or text.
    ///
    /// # Errors
    /// `invalid-change` with the field.
    pub fn check(&self) -> Result<(), Problem> {
        let refuse = |detail: String| Err(Problem::new(Code::InvalidChange, detail));
        if !self.agent.is_empty() && !self.person.is_empty() {
            return refuse("name an agent or a person, or neither for the whole tenant".to_owned());
        }
        if self.to_ns != 0 && self.to_ns <= self.from_ns {
            return refuse("to: it must be later than from".to_owned());
        }
        check_text("reason", &self.reason)?;
        check_text("by", &self.by)
    }
}

/// Refuses a text that is too long to be kept for ever.
pub(crate) fn check_text(what: &str, text: &str) -> Result<(), Problem> {
    if text.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(Problem::new(
        Code::InvalidChange,
        format!("{what} has {} bytes; at most {NAME_BYTES_MAX} are kept", text.len()),
    ))
}

/// Scope of a legal hold within its tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum LegalScope {
    /// Everything.
    Tenant,
    /// Records of an agent's actions.
    Agent(KeyedId),
    /// Records about a person.
    Person(KeyedId),
}

impl LegalScope {
    /// The JSON word.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tenant => "tenant",
            Self::Agent(_) => "agent",
            Self::Person(_) => "person",
        }
    }
}

/// A legal hold as partitions know it. Its id is the control revision that set it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LegalHoldFact {
    /// The tenant.
    pub tenant: KeyedId,
    /// Scope within the tenant.
    pub scope: LegalScope,
    /// First log time covered.
    pub from_ns: u64,
    /// End of the log time covered, excluded; 0 for no end.
    pub to_ns: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_written_in_their_greatest_unit_and_read_back() {
        let written = [("7y", 7 * YEAR_S), ("365d", 365 * DAY_S), ("36h", 36 * HOUR_S), ("90m", 5_400), ("61s", 61)];
        for (words, seconds) in written {
            assert_eq!(Age::from_words(words), Some(Age(seconds)), "{words}");
            assert_eq!(Age(seconds).to_string(), words);
        }
        assert_eq!((Age::from_words("24h"), Age(DAY_S).to_string()), (Some(Age::days(1)), "1d".to_owned()));
        assert_eq!(Age::from_words(FOREVER), Some(Age::FOREVER));
        assert_eq!(Age::FOREVER.ns(), u64::MAX);
        for words in ["", "7", "d", "-1d", "1.5d", "99999999999999999y", "18446744073709551615s", "7 y"] {
            assert_eq!(Age::from_words(words), None, "{words:?}");
        }
    }

    #[test]
    fn ages_out_of_their_bounds_are_refused_with_the_class() {
        let refused = |age: Age| {
            let spec = RetentionSpec { notable: Some(age), ..RetentionSpec::default() };
            spec.check().err().map(|problem| problem.detail)
        };
        assert_eq!(refused(Age::FOREVER), None);
        assert_eq!(refused(Age(RETENTION_S_MIN)), None);
        let why = refused(Age(RETENTION_S_MIN - 1)).expect("it is too short");
        assert_eq!(why, "retention.notable is 3599s; it may be 1h to 100y, or forever");
        assert!(refused(Age(RETENTION_S_MAX + 1)).is_some());
    }

    #[test]
    fn what_is_not_named_stays_and_in_the_end_is_the_default() {
        let older = RetentionSpec { routine: Some(Age::days(30)), ..RetentionSpec::default() };
        let newer = RetentionSpec { notable: Some(Age::FOREVER), ..RetentionSpec::default() };
        let ages = newer.or(older).ages();
        assert_eq!(ages.of(RetentionClass::Routine), Age::days(30));
        assert_eq!(ages.of(RetentionClass::Notable), Age::FOREVER);
        assert_eq!(ages.of(RetentionClass::Administrative).to_string(), "7y");
        assert_eq!(RetentionAges::default().routine.to_string(), "365d");
    }

    #[test]
    fn a_legal_hold_names_one_thing_and_a_time_that_is_one() {
        let spec = LegalHoldSpec { tenant: "t".to_owned(), agent: "a".to_owned(), ..LegalHoldSpec::default() };
        assert_eq!(spec.check(), Ok(()));
        assert!(LegalHoldSpec { person: "p".to_owned(), ..spec.clone() }.check().is_err());
        assert!(LegalHoldSpec { from_ns: 5, to_ns: 5, ..spec.clone() }.check().is_err());
        assert!(LegalHoldSpec { reason: "x".repeat(NAME_BYTES_MAX + 1), ..spec }.check().is_err());
    }
}
