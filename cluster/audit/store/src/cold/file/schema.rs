//! Columns of a cold file: order, names, types and encodings. Other programs read them too.
//!
//! The order is part of the format. Columns of the leaf come first and those of the body last, so
//! that leaves can be fetched without bodies. Layout 1 must not change after the first file with it
//! is stored; a test pins its text.

use std::fmt::Write;
use std::sync::{Arc, LazyLock};

use parquet::schema::parser::parse_message_type;
use parquet::schema::types::{SchemaDescPtr, SchemaDescriptor, TypePtr};

use nethical_audit::leaf::codec::KINDS;

/// Type of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// True or false.
    Flag,
    /// One-byte unsigned integer.
    U8,
    /// Two-byte unsigned integer.
    U16,
    /// Four-byte unsigned integer.
    U32,
    /// Eight-byte unsigned integer.
    U64,
    /// Nanoseconds since 1970.
    Nanos,
    /// Milliseconds since 1970.
    Millis,
    /// One of the given words. This module uses the word's number, counted from the given first
    /// one.
    Word(&'static [&'static str], u8),
    /// This number of bytes.
    Fixed(usize),
    /// UTF-8.
    Text,
    /// JSON in UTF-8.
    Json,
    /// Any bytes.
    Binary,
    /// Eight-byte hashes, shown as hex and separated by commas.
    Hashes,
}

/// Encoding of a column before zstd compression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coding {
    /// Dictionary, for repeated values.
    Dictionary,
    /// Differences of integers, or lengths followed by bytes.
    Delta,
    /// Unchanged values.
    Plain,
}

/// A column.
pub(super) struct Spec {
    /// Name of the column.
    pub name: &'static str,
    /// Type of the column.
    pub kind: Kind,
    /// Encoding of the column.
    pub coding: Coding,
    /// True if the footer contains the smallest and largest value per row group. Readers use them
    /// to skip groups.
    pub is_bounded: bool,
}

macro_rules! columns {
    ($($variant:ident $name:literal $kind:expr, $coding:ident $(, $bounded:ident)?;)*) => {
        /// Columns in file order.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum Column { $($variant,)* }

        /// Columns in file order.
        pub(super) const COLUMNS: [Column; [$(Column::$variant,)*].len()] = [$(Column::$variant,)*];

        static SPECS: [Spec; COLUMNS.len()] = [$(Spec {
            name: $name,
            kind: $kind,
            coding: Coding::$coding,
            is_bounded: columns!(@bounded $($bounded)?),
        },)*];
    };
    (@bounded) => { false };
    (@bounded bounded) => { true };
}

const VERDICTS: &[&str] = &["allow", "restrict", "escalate", "block", "terminate"];
const STATUSES: &[&str] = &["active", "restricted", "quarantined", "terminated"];
const TIERS: &[&str] = &["low", "normal", "high", "elevated"];
const ACTION_KINDS: &[&str] =
    &["tool_call", "message", "model_call", "code_execution", "data_access", "delegation", "lifecycle", "observation"];
/// State of a body.
pub(super) const BODIES: &[&str] = &["none", "stored", "clear"];

columns! {
    // The leaf.
    LeafIndex "leaf_index" Kind::U64, Delta, bounded;
    LeafKind "kind" Kind::Word(&KINDS, 1), Dictionary;
    LogTime "log_time" Kind::Nanos, Delta, bounded;
    LogGroup "log_group" Kind::U32, Dictionary;
    Era "era" Kind::U32, Dictionary;
    Term "term" Kind::U64, Dictionary;
    Slot "slot" Kind::U16, Dictionary;
    TenantKeyed "tenant_keyed" Kind::Fixed(16), Dictionary;
    AgentKeyed "agent_keyed" Kind::Fixed(16), Dictionary;
    SessionKeyed "session_keyed" Kind::Fixed(16), Dictionary;
    CohortKeyed "cohort_keyed" Kind::Fixed(16), Dictionary;
    ToolKeyed "tool_keyed" Kind::Fixed(16), Dictionary;
    RegionKeyed "region_keyed" Kind::Fixed(16), Dictionary;
    ResourceKeyed "resource_keyed" Kind::Fixed(16), Dictionary;
    RequestKeyed "request_keyed" Kind::Fixed(16), Plain;
    RequestContent "request_content" Kind::Fixed(8), Plain;
    IssuedAt "issued_at" Kind::Millis, Delta;
    ClientChosen "client_chosen" Kind::Flag, Plain;
    ActionKind "action_kind" Kind::Word(ACTION_KINDS, 0), Dictionary;
    Verdict "verdict" Kind::Word(VERDICTS, 0), Dictionary, bounded;
    PolicyVerdict "policy_verdict" Kind::Word(VERDICTS, 0), Dictionary;
    Status "status" Kind::Word(STATUSES, 0), Dictionary;
    Tier "tier" Kind::Word(TIERS, 0), Dictionary;
    Risk "risk" Kind::U16, Dictionary, bounded;
    RiskBehaviour "risk_behaviour" Kind::U16, Dictionary;
    RiskSeverity "risk_severity" Kind::U16, Dictionary;
    RiskFrequency "risk_frequency" Kind::U16, Dictionary;
    RiskRecency "risk_recency" Kind::U16, Dictionary;
    RiskHistory "risk_history" Kind::U16, Dictionary;
    PolicyRev "policy_rev" Kind::U64, Dictionary;
    ControlRev "control_rev" Kind::U64, Dictionary;
    Epoch "epoch" Kind::U64, Dictionary;
    Flags "flags" Kind::U8, Dictionary;
    RetryAfterNs "retry_after_ns" Kind::U64, Dictionary;
    ReserveTtlS "reserve_ttl_s" Kind::U32, Dictionary;
    Reserved "reserved" Kind::U16, Dictionary;
    Entropy "entropy" Kind::U8, Dictionary;
    Rules "rules" Kind::Hashes, Dictionary;
    Detections "detections" Kind::Binary, Dictionary;
    Reasons "reasons" Kind::Binary, Dictionary;
    Charges "charges" Kind::Binary, Dictionary;
    Limits "limits" Kind::Binary, Delta;
    DecisionIndex "decision_index" Kind::U64, Delta;
    Event "event" Kind::Binary, Delta;
    BodyCommitment "body_commitment" Kind::Fixed(32), Plain;
    LeafBytes "leaf_bytes" Kind::Binary, Delta;
    // The head of the body, or all that is stored of it.
    BodyState "body" Kind::Word(BODIES, 0), Dictionary;
    BodyGeneration "body_generation" Kind::U32, Dictionary;
    BodyNode "body_node" Kind::U64, Dictionary;
    BodyProcess "body_process" Kind::U64, Dictionary;
    BodyCounter "body_counter" Kind::U64, Delta;
    BodyPerson "body_person" Kind::Fixed(16), Dictionary;
    BodyPersonGeneration "body_person_generation" Kind::U32, Dictionary;
    StoredBody "stored_body" Kind::Binary, Delta;
    // The body.
    RequestId "request_id" Kind::Text, Delta;
    Tenant "tenant" Kind::Text, Dictionary, bounded;
    Agent "agent" Kind::Text, Dictionary, bounded;
    Session "session" Kind::Text, Delta;
    Cohort "cohort" Kind::Text, Dictionary;
    Region "region" Kind::Text, Dictionary;
    Name "name" Kind::Text, Dictionary;
    ResourceType "resource_type" Kind::Text, Dictionary;
    ResourceId "resource_id" Kind::Text, Delta;
    Cost "cost" Kind::Json, Delta;
    Approval "approval" Kind::Text, Delta;
    BodyIssuedAt "body_issued_at" Kind::Millis, Delta;
    Args "args" Kind::Json, Delta;
    Context "context" Kind::Json, Delta;
    BodyRest "body_rest" Kind::Binary, Dictionary;
    BodyBytes "body_bytes" Kind::Binary, Delta;
}

/// Number of columns for leaves, heads and stored bodies. They come first.
pub(super) const LEAF_COLUMNS: usize = Column::StoredBody as usize + 1;

impl Column {
    /// Specification of the column.
    pub fn spec(self) -> &'static Spec {
        &SPECS[self as usize]
    }

    /// True if every row has a value.
    pub fn is_required(self) -> bool {
        matches!(self, Self::LeafIndex | Self::BodyState)
    }
}

impl Kind {
    /// Bytes of a value in a leaf. `None` if the length varies.
    pub fn bytes(self) -> Option<usize> {
        match self {
            Self::Flag | Self::U8 | Self::Word(..) => Some(1),
            Self::U16 => Some(2),
            Self::U32 => Some(4),
            Self::U64 | Self::Nanos | Self::Millis => Some(8),
            Self::Fixed(bytes) => Some(bytes),
            Self::Text | Self::Json | Self::Binary | Self::Hashes => None,
        }
    }

    /// Physical type and logical type annotation.
    fn words(self) -> (String, &'static str) {
        let (physical, logical) = match self {
            Self::Flag => ("boolean", ""),
            Self::U8 => ("int32", " (INTEGER(8,false))"),
            Self::U16 => ("int32", " (INTEGER(16,false))"),
            Self::U32 => ("int32", " (INTEGER(32,false))"),
            Self::U64 => ("int64", " (INTEGER(64,false))"),
            Self::Nanos => ("int64", " (TIMESTAMP(NANOS,true))"),
            Self::Millis => ("int64", " (TIMESTAMP(MILLIS,true))"),
            Self::Word(..) | Self::Text | Self::Hashes => ("binary", " (STRING)"),
            Self::Json => ("binary", " (JSON)"),
            Self::Binary => ("binary", ""),
            Self::Fixed(bytes) => return (format!("fixed_len_byte_array({bytes})"), ""),
        };
        (physical.to_owned(), logical)
    }
}

/// The schema in Parquet's text form.
pub(super) fn text() -> String {
    let mut out = "message nethical_cold_1 {\n".to_owned();
    for column in COLUMNS {
        let repetition = if column.is_required() { "required" } else { "optional" };
        let ((physical, logical), name) = (column.spec().kind.words(), column.spec().name);
        writeln!(out, "  {repetition} {physical} {name}{logical};").expect("writing to a string");
    }
    out + "}\n"
}

static SCHEMA: LazyLock<SchemaDescPtr> = LazyLock::new(|| {
    let parsed = parse_message_type(&text()).expect("a test reads this schema, and it does not change");
    Arc::new(SchemaDescriptor::new(Arc::new(parsed)))
});

/// The schema for writers.
pub(super) fn schema() -> TypePtr {
    SCHEMA.root_schema_ptr()
}

/// The schema for readers.
pub(super) fn descriptor() -> SchemaDescPtr {
    Arc::clone(&SCHEMA)
}

#[cfg(test)]
mod tests {
    use nethical_ledger::outcome::RiskTier;
    use nethical_protocol::action::ActionKind;
    use nethical_protocol::decision::{AgentStatus, Verdict};

    use super::*;

    #[test]
    fn words_are_those_of_the_numbers_in_leaves() {
        assert_eq!(VERDICTS, Verdict::ALL.map(Verdict::as_str));
        assert_eq!(STATUSES, AgentStatus::ALL.map(AgentStatus::as_str));
        assert_eq!(TIERS, RiskTier::ALL.map(RiskTier::as_str));
        assert_eq!(ACTION_KINDS, ActionKind::ALL.iter().map(|kind| kind.as_str()).collect::<Vec<_>>());
    }

    #[test]
    fn the_schema_is_pinned() {
        assert_eq!(text(), include_str!("schema-1.txt"), "a column that changes is another layout");
    }
}
