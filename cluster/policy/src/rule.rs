//! Parses the annotations of a policy, such as its id, verdict, reason and obligations.

use std::sync::Arc;

use cedar_policy::{Effect, Policy};
use nethical_protocol::sha256::Sha256;

use nethical_analysis::Danger;
use nethical_protocol::decision::{EnforcementMode, Verdict};
use nethical_protocol::limits::{APPROVAL_TTL_S_MAX, APPROVER_GROUPS_MAX, MIN_APPROVERS_MAX, NAME_BYTES_MAX};

/// The id of the implicit rule that blocks an action when no permit matches. A policy may not use
/// this id.
pub const DEFAULT_DENY: &str = "default-deny";

/// The prefix that decisions add to the id of each rule from a tenant's bundle.
pub const TENANT_PREFIX: &str = "tenant:";

/// The rules that every bundle includes, each as a tuple of danger, id, verdict and reason.
///
/// The built-in rules keep an agent from bypassing all other rules. Without them, an agent could
/// tamper with Nethical, hide an action by making it too complex to analyse, or get its session's
/// history evicted. The last rule keeps redaction from destroying the values that it hides.
pub const BUILT_IN: [(Danger, &str, Verdict, &str); 6] = [
    (
        Danger::TampersWithNethical,
        "built-in-protect-nethical",
        Verdict::Block,
        "an agent may not tamper with Nethical, the system that governs it",
    ),
    (
        Danger::ChangesAgentSettings,
        "built-in-protect-settings",
        Verdict::Escalate,
        "the action changes settings that control the agent's permissions",
    ),
    (
        Danger::TooComplex,
        TOO_COMPLEX,
        Verdict::Block,
        "the action is too complex to analyse, or has more than 128 paths, hosts, programs or recipients; split it up",
    ),
    (
        Danger::UnconfirmedHarm,
        "built-in-unconfirmed-harm",
        Verdict::Escalate,
        "the analysis cannot rule out serious harm, so the action requires approval",
    ),
    (
        Danger::EvictedHistory,
        "built-in-evicted-history",
        Verdict::Escalate,
        "this session's history was evicted and might have stopped the action, so it requires approval; a new \
         session does not",
    ),
    (
        Danger::UsesPlaceholder,
        "built-in-keep-redacted-values",
        Verdict::Block,
        "a placeholder is not the real value; edit only the lines without redacted values, and let programs read \
         secrets from their files or environment variables",
    ),
];

/// The id of the built-in rule that blocks an action that is too complex to analyse fully.
pub const TOO_COMPLEX: &str = "built-in-too-complex";

const ID_BYTES_MAX: usize = 128;
const REASON_BYTES_MAX: usize = 512;
const OBLIGATIONS_MAX: usize = 8;
const OBLIGATION_BYTES_MAX: usize = 64;

/// The annotations of a rule. Audit records store only the hash of the rule's id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleAnnotations {
    /// The value of `@id`.
    pub id: Arc<str>,
    /// The value of `@reason`, or an empty string if there is none.
    pub reason: Arc<str>,
    /// The comma-separated values of `@obligation`.
    pub obligations: Vec<Arc<str>>,
    /// The value of `@verdict`, or the default verdict for the policy's effect.
    pub verdict: Verdict,
    /// The value of `@mode`.
    pub mode: EnforcementMode,
    /// Whether the rule depends on a danger or on a detector. All other rules are *business rules*.
    pub is_security_rule: bool,
    /// The value of `@approval_ttl`, which is the time limit for an approval in seconds, or 0 if
    /// there is none.
    pub approval_ttl_s: u32,
    /// The comma-separated groups in `@approvers`. An approver must belong to at least one of
    /// them. If the list is empty, any approver may respond.
    pub approvers: Vec<Arc<str>>,
    /// The value of `@min_approvers`, which is the number of different people who must approve. The default is 1.
    pub min_approvers: u8,
}

impl RuleAnnotations {
    /// Returns the rule that blocks an action when no permit matches.
    pub(super) fn default_deny() -> Self {
        let reason = "no policy permits this action".into();
        let (obligations, approval_ttl_s, approvers) = Default::default();
        Self {
            id: DEFAULT_DENY.into(),
            reason,
            obligations,
            verdict: Verdict::Block,
            mode: EnforcementMode::Enforce,
            approval_ttl_s,
            approvers,
            min_approvers: 1,
            is_security_rule: false,
        }
    }

    /// Returns the built-in rules, each paired with the danger that triggers it.
    pub(super) fn built_in() -> [(Danger, Self); BUILT_IN.len()] {
        BUILT_IN.map(|(danger, id, verdict, reason)| {
            (
                danger,
                Self { id: id.into(), reason: reason.into(), verdict, is_security_rule: true, ..Self::default_deny() },
            )
        })
    }

    /// Parses a policy's annotations. Returns the rule together with all errors that were found.
    pub(super) fn read(policy: &Policy) -> (Self, Vec<AnnotationError>) {
        let mut errors: Vec<AnnotationError> =
            policy.annotations().filter_map(|(key, _)| check_known_annotation(key)).collect();
        let mut record_error = |error: Result<(), AnnotationError>| errors.extend(error.err());
        let id = policy.annotation("id").unwrap_or_default();
        record_error(check_id(id));
        let reason = policy.annotation("reason").unwrap_or_default();
        record_error(check_reason(reason));
        let verdict = read_verdict(policy).unwrap_or_else(|error| {
            record_error(Err(error));
            Verdict::Block
        });
        let mode = read_mode(policy).unwrap_or_else(|error| {
            record_error(Err(error));
            EnforcementMode::Enforce
        });
        let obligations = read_obligations(policy.annotation("obligation")).unwrap_or_else(|error| {
            record_error(Err(error));
            Vec::new()
        });
        if verdict == Verdict::Allow && !obligations.is_empty() {
            let message = "a permit with @obligation needs @verdict(\"restrict\")";
            record_error(Err(AnnotationError::new(
                "obligation",
                message,
                "without @verdict, a permit has the verdict `allow`, and `allow` cannot have obligations",
            )));
        }
        let approval_ttl_s = read_approval_ttl(policy.annotation("approval_ttl"), verdict).unwrap_or_else(|error| {
            record_error(Err(error));
            0
        });
        let approvers = read_approvers(policy.annotation("approvers"), verdict).unwrap_or_else(|error| {
            record_error(Err(error));
            Vec::new()
        });
        let min_approvers = read_min_approvers(policy.annotation("min_approvers"), verdict).unwrap_or_else(|error| {
            record_error(Err(error));
            1
        });
        (
            Self {
                id: id.into(),
                reason: reason.into(),
                obligations,
                verdict,
                mode,
                approval_ttl_s,
                approvers,
                min_approvers,
                is_security_rule: false,
            },
            errors,
        )
    }

    /// Returns `true` if the rule names approver groups or requires several people. Neither an approved
    /// target nor the user at a coding agent's prompt can then stand in for them.
    pub fn restricts_approvers(&self) -> bool {
        !self.approvers.is_empty() || self.min_approvers > 1
    }

    /// Returns `true` if this is a built-in rule. [`DEFAULT_DENY`] does not count as one.
    pub(super) fn is_built_in(&self) -> bool {
        self.id.starts_with("built-in-")
    }

    /// Returns the hash that identifies the rule in audit records. It consists of the first 8 bytes
    /// of the SHA-256 digest of the rule's id.
    pub fn hash(&self) -> [u8; 8] {
        rule_hash(&self.id)
    }

    /// Formats the rule for a response as `id: reason`, or as just the id if it has no reason.
    pub fn id_and_reason(&self) -> String {
        if self.reason.is_empty() { self.id.to_string() } else { format!("{}: {}", self.id, self.reason) }
    }
}

/// Returns the first 8 bytes of the SHA-256 digest of a rule id.
pub fn rule_hash(id: &str) -> [u8; 8] {
    let digest = Sha256::digest(id.as_bytes());
    let mut hash = [0; 8];
    hash.copy_from_slice(&digest[..8]);
    hash
}

/// An error in one annotation.
pub(super) struct AnnotationError {
    /// The annotation's name, without the `@`.
    pub key: String,
    pub message: String,
    pub help: String,
}

impl AnnotationError {
    fn new(key: &str, message: impl Into<String>, help: &str) -> Self {
        Self { key: key.to_owned(), message: message.into(), help: help.to_owned() }
    }
}

fn check_known_annotation(key: &str) -> Option<AnnotationError> {
    let is_known =
        ["id", "verdict", "mode", "obligation", "reason", "approval_ttl", "approvers", "min_approvers"].contains(&key);
    let help = "the supported annotations are @id, @verdict, @mode, @obligation, @reason, @approval_ttl, @approvers \
                and @min_approvers";
    (!is_known).then(|| AnnotationError::new(key, format!("unknown annotation @{key}"), help))
}

fn check_id(id: &str) -> Result<(), AnnotationError> {
    if id.is_empty() || id.len() > ID_BYTES_MAX || id == DEFAULT_DENY || id.starts_with("built-in-") {
        let message = format!(
            "every policy needs an @id of 1 to {ID_BYTES_MAX} bytes; {DEFAULT_DENY:?} and \"built-in-…\" are reserved"
        );
        return Err(AnnotationError::new(
            "id",
            message,
            "decisions refer to rules by id; add @id(\"what-it-does\") before the policy",
        ));
    }
    Ok(())
}

fn check_reason(reason: &str) -> Result<(), AnnotationError> {
    if reason.len() > REASON_BYTES_MAX {
        let message = format!("@reason has {} bytes; at most {REASON_BYTES_MAX} are accepted", reason.len());
        return Err(AnnotationError::new("reason", message, "shorten the reason to one sentence"));
    }
    Ok(())
}

fn read_verdict(policy: &Policy) -> Result<Verdict, AnnotationError> {
    let invalid = |word: &str, effect: &str, valid_verdicts: &str| {
        AnnotationError::new(
            "verdict",
            format!("@verdict({word:?}) is not valid on a {effect}; use {valid_verdicts}"),
            "write verdicts in lower case",
        )
    };
    let forbid_verdicts = "restrict, escalate, block or terminate";
    match (policy.effect(), policy.annotation("verdict")) {
        (Effect::Permit, None | Some("allow")) => Ok(Verdict::Allow),
        (Effect::Permit, Some("restrict")) => Ok(Verdict::Restrict),
        (Effect::Permit, Some(word)) => Err(invalid(word, "permit", "allow or restrict")),
        (Effect::Forbid, None) => Ok(Verdict::Block),
        (Effect::Forbid, Some("allow")) => Err(invalid("allow", "forbid", forbid_verdicts)),
        (Effect::Forbid, Some(word)) => {
            Verdict::from_word(word).ok_or_else(|| invalid(word, "forbid", forbid_verdicts))
        }
    }
}

fn read_mode(policy: &Policy) -> Result<EnforcementMode, AnnotationError> {
    let Some(word) = policy.annotation("mode") else { return Ok(EnforcementMode::Enforce) };
    match (EnforcementMode::from_word(word), policy.effect()) {
        (None, _) => {
            Err(AnnotationError::new("mode", format!("@mode({word:?}) is not valid"), "use enforce or observe"))
        }
        (Some(EnforcementMode::Observe), Effect::Permit) => Err(AnnotationError::new(
            "mode",
            "a permit cannot be in observe mode",
            "to observe an allowlist, write it as `forbid … unless { … }`",
        )),
        (Some(mode), _) => Ok(mode),
    }
}

fn read_approval_ttl(text: Option<&str>, verdict: Verdict) -> Result<u32, AnnotationError> {
    let Some(text) = text else { return Ok(0) };
    let invalid = |message: String, help: &str| Err(AnnotationError::new("approval_ttl", message, help));
    if verdict != Verdict::Escalate {
        let message = "@approval_ttl needs @verdict(\"escalate\")".to_owned();
        return invalid(message, "only escalated actions need approval");
    }
    match text.parse::<u32>() {
        Ok(seconds) if (1..=APPROVAL_TTL_S_MAX).contains(&u64::from(seconds)) => Ok(seconds),
        _ => {
            invalid(format!("@approval_ttl must be 1 to {APPROVAL_TTL_S_MAX} seconds"), "write @approval_ttl(\"900\")")
        }
    }
}

fn read_approvers(text: Option<&str>, verdict: Verdict) -> Result<Vec<Arc<str>>, AnnotationError> {
    let Some(text) = text else { return Ok(Vec::new()) };
    let groups: Vec<&str> = text.split(',').map(str::trim).collect();
    let invalid = |message: String, help: &str| Err(AnnotationError::new("approvers", message, help));
    if verdict != Verdict::Escalate {
        return invalid("@approvers needs @verdict(\"escalate\")".to_owned(), "only escalated actions need approval");
    }
    if groups.len() > APPROVER_GROUPS_MAX || groups.iter().any(|group| !(1..=NAME_BYTES_MAX).contains(&group.len())) {
        let message = format!("@approvers must list 1 to {APPROVER_GROUPS_MAX} group names, separated by commas");
        return invalid(message, "write @approvers(\"finance, legal\")");
    }
    Ok(groups.into_iter().map(Into::into).collect())
}

fn read_min_approvers(text: Option<&str>, verdict: Verdict) -> Result<u8, AnnotationError> {
    let Some(text) = text else { return Ok(1) };
    let invalid = |message: String, help: &str| Err(AnnotationError::new("min_approvers", message, help));
    if verdict != Verdict::Escalate {
        let message = "@min_approvers needs @verdict(\"escalate\")".to_owned();
        return invalid(message, "only escalated actions need approval");
    }
    match text.parse() {
        Ok(count @ 1..=MIN_APPROVERS_MAX) => Ok(count),
        _ => invalid(format!("@min_approvers must be 1 to {MIN_APPROVERS_MAX}"), "write @min_approvers(\"2\")"),
    }
}

fn read_obligations(text: Option<&str>) -> Result<Vec<Arc<str>>, AnnotationError> {
    let Some(text) = text else { return Ok(Vec::new()) };
    let parts: Vec<&str> = text.split(',').map(str::trim).collect();
    let has_invalid_name = parts.iter().any(|part| part.is_empty() || part.len() > OBLIGATION_BYTES_MAX);
    if has_invalid_name || parts.len() > OBLIGATIONS_MAX {
        let message = format!(
            "@obligation must list 1 to {OBLIGATIONS_MAX} comma-separated names of 1 to {OBLIGATION_BYTES_MAX} bytes"
        );
        return Err(AnnotationError::new("obligation", message, "write @obligation(\"redact, notify\")"));
    }
    if let Some(Err(message)) =
        parts.iter().find_map(|part| nethical_analysis::detect::redact::parse_obligation(part).filter(Result::is_err))
    {
        return Err(AnnotationError::new("obligation", message, "`redact` is short for `redact:standard:mask`"));
    }
    Ok(parts.into_iter().map(Into::into).collect())
}
