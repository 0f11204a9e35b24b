//! Types that exist only to describe JSON in the OpenAPI document. They are used for fields whose
//! Rust type is less specific than the values that the API accepts or returns. A field refers to
//! one of these types with `#[schema(value_type = …)]`.

/// Declares types that describe JSON and are never constructed.
#[macro_export]
macro_rules! schemas {
    ($($item:item)+) => {$(
        #[derive(utoipa::ToSchema)]
        #[allow(dead_code, clippy::large_enum_variant, reason = "the type only describes JSON")]
        $item
    )+};
}

/// Declares enums that list the possible values of string fields.
macro_rules! words {
    ($($name:ident { $($word:ident),+ })+) => {$(
        #[derive(utoipa::ToSchema)]
        #[serde(rename_all = "kebab-case")]
        pub enum $name { $($word),+ }
    )+};
}

schemas! {
    /// Whether a request is for a decision or a dry run.
    #[serde(rename_all = "snake_case")]
    pub enum EvaluationMode { Enforce, DryRun }

    /// Any JSON object.
    pub struct Object {}

    /// A name of at most 256 bytes, without control characters.
    #[schema(min_length = 1, max_length = 256, pattern = r"^[^\u0000-\u001f\u007f-\u009f]+$")]
    pub struct Name(String);

    /// The amount of a limit. An amount of money may have up to six decimal places.
    #[schema(minimum = 1, maximum = 281474976710656u64)]
    pub struct LimitUnits(u64);

    /// The period or window of a limit in seconds.
    #[schema(minimum = 1, maximum = 3162240000u64)]
    pub struct LimitSeconds(u64);

    /// The verdict in the legacy format of V1B3hR/nethical.
    #[serde(rename_all = "UPPERCASE")]
    pub enum LegacyVerdict { Allow, Restrict, Block, Quarantine, Terminate }
}

words! {
    AlarmPattern {
        SybilProbing, CoordinatedAttack, DistributedReconnaissance, LockstepAgents, PayloadEntropyShift,
        HookBypassed, Tampering
    }
    EntryKind {
        Decision, Control, HoldPlaced, HoldLifted, EraOpened, ReservationEnded, ApprovalDecided, DenialsRepeated,
        SubjectsErased, Notice, Charge, TargetsChanged, Lost
    }
    LimitPlan { Standard, Premium }
    SortOrder { Desc, Asc }
    StorageTier { Hot, Warm, Cold, Archive }
    SubjectKind { Agent, Person, Tenant }
}
