//! Limits: the administrator's spec and the fact that partitions apply. The ledger does
//! the counting.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Placement;
use crate::action::money;
use crate::decision::LimitMode;
use crate::ids::{KeyedId, LimitNumber};
use crate::is_default;
use crate::{schema, time};

/// Stands for all tenants of the cluster together, in place of a tenant's name.
pub const EVERY_TENANT: &str = "*";

/// Algorithm of a limit.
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
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum LimitKind {
    /// `amount` per `period_s`, with a burst, by the generic cell rate algorithm (ITU-T I.371).
    Rate {
        /// Units per period.
        #[schema(value_type = schema::LimitUnits)]
        amount: u64,
        /// Length of the period in seconds.
        #[schema(value_type = schema::LimitSeconds)]
        period_s: u64,
        /// Units that may come at once.
        #[schema(value_type = schema::LimitUnits)]
        burst: u64,
    },
    /// `cap` per calendar window in UTC, counted from 1970; 86,400 s is a UTC day.
    Budget {
        /// Units per window.
        #[schema(value_type = schema::LimitUnits)]
        cap: u64,
        /// Length of the window in seconds.
        #[schema(value_type = schema::LimitSeconds)]
        window_s: u64,
    },
    /// `cap` for the lifetime of the limit. Its counters never reset.
    Lifetime {
        /// Units.
        #[schema(value_type = schema::LimitUnits)]
        cap: u64,
    },
    /// At most `cap` in every window of this length, wherever it begins. A charge counts for
    /// `window_s`, plus at most 1/32.
    Rolling {
        /// Units per window.
        #[schema(value_type = schema::LimitUnits)]
        cap: u64,
        /// Length of the window in seconds.
        #[schema(value_type = schema::LimitSeconds)]
        window_s: u64,
    },
    /// At most `cap` live reservations, whatever they reserve. An action without a reservation
    /// needs a free place but does not take it.
    Concurrency {
        /// Reservations.
        #[schema(value_type = schema::LimitUnits)]
        cap: u64,
    },
    /// `cap` per day, week or month of the limit's time zone.
    Calendar {
        /// Units per window.
        #[schema(value_type = schema::LimitUnits)]
        cap: u64,
        /// The window.
        window: CalendarWindow,
    },
}

word_enum! {
    /// A window of people's calendar. It begins at midnight by the clocks of a time zone.
    pub enum CalendarWindow {
        /// One day.
        Day = "day",
        /// From Monday to Sunday.
        Week = "week",
        /// From the first to the last day of a month.
        Month = "month",
    }
}

/// Difference between a time zone's clocks and UTC, from one moment to the next entry's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ZoneOffset {
    /// Seconds since 1970 from which it holds.
    pub from_s: i64,
    /// Seconds that the clocks are ahead of UTC.
    pub ahead_s: i32,
}

/// Plans with a name and a rate of requests. Enterprise customers get a limit of their own.
pub const PLANS: [(&str, LimitKind); 2] = [
    ("standard", LimitKind::Rate { amount: 60, period_s: 60, burst: 20 }),
    ("premium", LimitKind::Rate { amount: 300, period_s: 60, burst: 60 }),
];

word_enum! {
    /// Parts of an action that form a limit's key. Each combination has its own counter.
    pub enum KeyPart {
        /// One counter for the tenant.
        Tenant = "tenant",
        /// One for each cohort.
        Cohort = "cohort",
        /// One for each agent.
        Agent = "agent",
        /// One for each session.
        Session = "session",
        /// One for each action name.
        Tool = "tool",
        /// One for each region that clients name.
        Region = "region",
        /// One for each person behind the agents (`context.user`). Actions without a person share
        /// one.
        User = "user",
    }
}

word_enum! {
    /// Treatment of units used beyond the reservation.
    #[derive(Default)]
    pub enum Overrun {
        /// Charged, even beyond the cap. Later actions wait.
        #[default]
        Debt = "debt",
        /// Reported, but not charged.
        Cap = "cap",
    }
}

/// A limit as the administrator writes it. An empty match field matches everything.
#[derive(
    Debug, Clone, PartialEq, Eq, Serialize, Deserialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, ToSchema,
)]
pub struct LimitSpec {
    /// The limit's name, unique within the tenant.
    #[schema(value_type = schema::Name)]
    pub id: String,
    /// The tenant that it binds.
    #[schema(value_type = schema::Name)]
    pub tenant: String,
    /// The unit: `requests`, which is the default, or a unit of the action's cost.
    #[serde(default = "LimitSpec::requests")]
    pub unit: String,
    /// Algorithm of the limit.
    #[serde(flatten)]
    pub kind: LimitKind,
    /// Parts of the key. Each combination has its own counter.
    pub key: Vec<KeyPart>,
    /// `enforce` refuses. `shadow` counts what it would have admitted, and `soft` what goes ahead,
    /// beyond the cap as well; neither refuses. Default: `enforce`.
    #[serde(default)]
    pub mode: LimitMode,
    /// Units used beyond the reservation: `debt` charges them, so that later actions wait, and
    /// `cap` only reports them. Default: `debt`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrun: Overrun,
    /// Units of the cap or burst that only critical actions may take.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reserve: u64,
    /// Only this agent.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub agent: String,
    /// Only this tool, in any spelling. `*` stands for any text: `write_*`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tool: String,
    /// Only these tools, like `tool`. Both together bind what either names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 64)]
    pub tools: Vec<String>,
    /// Only this cohort.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cohort: String,
    /// Agents that it does not bind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 64)]
    pub except: Vec<String>,
    /// Time zone of a calendar window, by its IANA name. Empty for UTC.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub timezone: String,
    /// The clocks of that time zone, oldest first. The node that gets the limit fills them in.
    #[serde(skip)]
    pub offsets: Vec<ZoneOffset>,
}

impl LimitSpec {
    /// An enforced limit on requests, with one counter for all that it binds.
    pub fn new(tenant: impl Into<String>, id: impl Into<String>, kind: LimitKind) -> Self {
        let (key, mode, overrun, reserve, agent, tool, tools, cohort, except, timezone, offsets) = Default::default();
        let id = id.into();
        let tenant = tenant.into();
        let unit = Self::requests();
        Self {
            id,
            tenant,
            unit,
            kind,
            key,
            mode,
            overrun,
            reserve,
            agent,
            tool,
            tools,
            cohort,
            except,
            timezone,
            offsets,
        }
    }

    /// The tools that it names, as the administrator wrote them. None for all tools.
    pub fn tools_named(&self) -> impl Iterator<Item = &String> {
        Some(&self.tool).filter(|tool| !tool.is_empty()).into_iter().chain(&self.tools)
    }

    /// Says what it allows, in people's units and without the name of the unit: `12.5 in each month`.
    pub fn amount_text(&self) -> String {
        let written = |amount: &u64| money::written(&self.unit, *amount).0;
        let length = |seconds: &u64| {
            Some(time::length(*seconds))
                .filter(|_| *seconds < 3_600 || seconds.is_multiple_of(3_600))
                .unwrap_or_else(|| format!("{seconds} s"))
        };
        match &self.kind {
            LimitKind::Rate { amount, period_s, burst } => {
                format!("{} per {}, burst {}", written(amount), length(period_s), written(burst))
            }
            LimitKind::Budget { cap, window_s } => format!("{} in each {}", written(cap), length(window_s)),
            LimitKind::Rolling { cap, window_s } => format!("{} in any {}", written(cap), length(window_s)),
            LimitKind::Lifetime { cap } => format!("{} for ever", written(cap)),
            LimitKind::Concurrency { cap } => format!("{cap} at once"),
            LimitKind::Calendar { cap, window } => format!("{} in each {}", written(cap), window.as_str()),
        }
    }

    fn requests() -> String {
        "requests".to_owned()
    }
}

/// A limit as partitions know it.
#[derive(Debug, Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct LimitFact {
    /// Its number. Leaves and buckets refer to the limit by it.
    pub number: LimitNumber,
    /// The tenant that it binds.
    pub tenant: KeyedId,
    /// Keyed id of the unit's name. Commands name costs by it.
    pub unit: KeyedId,
    /// True if the unit is money.
    pub is_money: bool,
    /// Algorithm of the limit.
    pub kind: LimitKind,
    /// Parts of the key, sorted, without duplicates.
    pub key: Vec<KeyPart>,
    /// Enforce, or only count.
    pub mode: LimitMode,
    /// Treatment of units used beyond the reservation.
    pub overrun: Overrun,
    /// Units of the cap or burst that only critical actions may take.
    pub reserve: u64,
    /// Only this agent, or [`KeyedId::NONE`].
    pub agent: KeyedId,
    /// Only these tools, sorted; empty for all.
    pub tools: ToolsFact,
    /// Only this cohort, or none.
    pub cohort: KeyedId,
    /// Agents that it does not bind, sorted.
    pub except: Vec<KeyedId>,
    /// Clocks of the time zone of a calendar window, oldest first. Empty for UTC.
    pub offsets: Vec<ZoneOffset>,
}

/// Tools that a limit or hold names.
#[derive(Debug, Clone, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ToolsFact {
    /// Keyed ids of names and of patterns, sorted.
    pub ids: Vec<KeyedId>,
    /// True if one of them is a pattern. A command must then come from a node that knows it.
    pub has_pattern: bool,
}

impl LimitFact {
    /// An enforced limit with one counter for all actions of its tenant.
    pub fn new(number: LimitNumber, tenant: KeyedId, unit: KeyedId, kind: LimitKind) -> Self {
        let (key, mode, overrun, reserve, agent, tools, cohort, except, offsets) = Default::default();
        let is_money = false;
        Self {
            number,
            tenant,
            unit,
            is_money,
            kind,
            key,
            mode,
            overrun,
            reserve,
            agent,
            tools,
            cohort,
            except,
            offsets,
        }
    }

    /// The tool that the limit binds, if it is exactly one.
    pub fn only_tool(&self) -> Option<KeyedId> {
        match &*self.tools.ids {
            [only] if !self.tools.has_pattern => Some(*only),
            _ => None,
        }
    }

    /// True if agents of several partitions share the counter. Each partition then spends a leased
    /// share (ARCHITECTURE 7).
    pub fn is_leased(&self, placement: Placement) -> bool {
        placement == Placement::Spread && self.agent.is_none() && !self.key.contains(&KeyPart::Agent)
    }
}
