//! Annotations of one policy: its id, verdict, reason and obligations.

use std::sync::Arc;

use cedar_policy::{Effect, Policy};
use sha2::{Digest, Sha256};

use nethical_analysis::Danger;
use nethical_protocol::decision::Verdict;
use nethical_protocol::limits::{APPROVAL_TTL_S_MAX, GROUPS_MAX, NAME_BYTES_MAX};

/// Id of the rule for a missing permit. No policy may use it.
pub const DEFAULT_DENY: &str = "default-deny";

/// Begins the id of each rule of a tenant's bundle, as decisions name it.
pub const TENANT_PREFIX: &str = "tenant:";

/// The rules that every bundle has: their dangers, ids, verdicts and reasons. An agent that could
/// reach what governs it would be free of all other rules, and so would one that hides an action
/// behind the limits of the analysis.
pub const BUILT_IN: [(Danger, &str, Verdict, &str); 3] = [
    (
        Danger::TampersWithNethical,
        "built-in-protect-nethical",
        Verdict::Block,
        "an agent may not reach what governs it",
    ),
    (
        Danger::ChangesAgentSettings,
        "built-in-protect-settings",
        Verdict::Escalate,
        "these settings say what an agent may do",
    ),
    (
        Danger::TooComplex,
        TOO_COMPLEX,
        Verdict::Block,
        "the action exceeds a limit of the analysis, or names more than 128 paths, hosts, programs or recipients; split it up",
    ),
];

/// Id of the built-in rule that blocks an action whose analysis is incomplete.
pub const TOO_COMPLEX: &str = "built-in-too-complex";

const ID_BYTES_MAX: usize = 128;
const REASON_BYTES_MAX: usize = 512;
const OBLIGATIONS_MAX: usize = 8;
const OBLIGATION_BYTES_MAX: usize = 64;

/// Text of a rule. Leaves contain only its hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleText {
    /// `@id`.
    pub id: Arc<str>,
    /// `@reason`; empty if absent.
    pub reason: Arc<str>,
    /// `@obligation`, split at commas.
    pub obligations: Vec<Arc<str>>,
    /// `@verdict`, or the default for the policy's effect.
    pub verdict: Verdict,
    /// `@approval_ttl`: time for an approval in seconds; 0 if absent.
    pub approval_ttl_s: u32,
    /// `@approvers`, split at commas: the groups of which one must answer. Empty for anybody.
    pub approvers: Vec<Arc<str>>,
}

impl RuleText {
    /// The rule that applies without a permit.
    pub(super) fn default_deny() -> Self {
        let reason = "no policy permits this action".into();
        let (obligations, approval_ttl_s, approvers) = Default::default();
        Self { id: DEFAULT_DENY.into(), reason, obligations, verdict: Verdict::Block, approval_ttl_s, approvers }
    }

    /// The built-in rules, each with the danger that makes it match.
    pub(super) fn built_in() -> [(Danger, Self); 3] {
        BUILT_IN.map(|(danger, id, verdict, reason)| {
            (danger, Self { id: id.into(), reason: reason.into(), verdict, ..Self::default_deny() })
        })
    }

    /// Reads a policy's annotations and returns all problems.
    pub(super) fn read(policy: &Policy) -> (Self, Vec<AnnotationError>) {
        let mut faults: Vec<AnnotationError> = policy.annotations().filter_map(|(key, _)| unknown(key)).collect();
        let mut note = |fault: Result<(), AnnotationError>| faults.extend(fault.err());
        let id = policy.annotation("id").unwrap_or_default();
        note(check_id(id));
        let reason = policy.annotation("reason").unwrap_or_default();
        note(check_reason(reason));
        let verdict = read_verdict(policy).unwrap_or_else(|fault| {
            note(Err(fault));
            Verdict::Block
        });
        let obligations = read_obligations(policy.annotation("obligation")).unwrap_or_else(|fault| {
            note(Err(fault));
            Vec::new()
        });
        if verdict == Verdict::Allow && !obligations.is_empty() {
            let message = "a permit with @obligation needs @verdict(\"restrict\")";
            note(Err(AnnotationError::new("obligation", message, "allow obliges to nothing")));
        }
        let approval_ttl_s = read_approval_ttl(policy.annotation("approval_ttl"), verdict).unwrap_or_else(|fault| {
            note(Err(fault));
            0
        });
        let approvers = read_approvers(policy.annotation("approvers"), verdict).unwrap_or_else(|fault| {
            note(Err(fault));
            Vec::new()
        });
        (Self { id: id.into(), reason: reason.into(), obligations, verdict, approval_ttl_s, approvers }, faults)
    }

    /// True for a rule that every bundle has, other than [`DEFAULT_DENY`].
    pub(super) fn is_built_in(&self) -> bool {
        self.id.starts_with("built-in-")
    }

    /// Hash of the rule in leaves: the first 8 bytes of SHA-256 of its id.
    pub fn hash(&self) -> [u8; 8] {
        rule_hash(&self.id)
    }

    /// `id: reason`, for answers.
    pub fn sentence(&self) -> String {
        if self.reason.is_empty() { self.id.to_string() } else { format!("{}: {}", self.id, self.reason) }
    }
}

/// Returns the first 8 bytes of SHA-256 of a rule's id.
pub fn rule_hash(id: &str) -> [u8; 8] {
    let digest = Sha256::digest(id.as_bytes());
    let mut hash = [0; 8];
    hash.copy_from_slice(&digest[..8]);
    hash
}

/// Problem of one annotation.
pub(super) struct AnnotationError {
    /// Name of the annotation without `@`.
    pub key: String,
    pub message: String,
    pub help: String,
}

impl AnnotationError {
    fn new(key: &str, message: impl Into<String>, help: &str) -> Self {
        Self { key: key.to_owned(), message: message.into(), help: help.to_owned() }
    }
}

fn unknown(key: &str) -> Option<AnnotationError> {
    let is_known = ["id", "verdict", "obligation", "reason", "approval_ttl", "approvers"].contains(&key);
    let known = "known are @id, @verdict, @obligation, @reason, @approval_ttl and @approvers";
    (!is_known).then(|| AnnotationError::new(key, format!("unknown annotation @{key}"), known))
}

fn check_id(id: &str) -> Result<(), AnnotationError> {
    if id.is_empty() || id.len() > ID_BYTES_MAX || id == DEFAULT_DENY || id.starts_with("built-in-") {
        let message = format!(
            "every policy needs an @id of 1 to {ID_BYTES_MAX} bytes that is not {DEFAULT_DENY:?} or \"built-in-…\""
        );
        return Err(AnnotationError::new(
            "id",
            message,
            "decisions name rules by it: write @id(\"what-it-does\") in front",
        ));
    }
    Ok(())
}

fn check_reason(reason: &str) -> Result<(), AnnotationError> {
    if reason.len() > REASON_BYTES_MAX {
        let message = format!("@reason has {} bytes; at most {REASON_BYTES_MAX} are accepted", reason.len());
        return Err(AnnotationError::new("reason", message, "one sentence for the caller is enough"));
    }
    Ok(())
}

fn read_verdict(policy: &Policy) -> Result<Verdict, AnnotationError> {
    let fault = |word: &str, effect: &str, words: &str| {
        AnnotationError::new(
            "verdict",
            format!("@verdict({word:?}) on a {effect}: use {words}"),
            "verdicts are in lower case",
        )
    };
    let of_forbid = "restrict, escalate, block or terminate";
    match (policy.effect(), policy.annotation("verdict")) {
        (Effect::Permit, None | Some("allow")) => Ok(Verdict::Allow),
        (Effect::Permit, Some("restrict")) => Ok(Verdict::Restrict),
        (Effect::Permit, Some(word)) => Err(fault(word, "permit", "allow or restrict")),
        (Effect::Forbid, None) => Ok(Verdict::Block),
        (Effect::Forbid, Some("allow")) => Err(fault("allow", "forbid", of_forbid)),
        (Effect::Forbid, Some(word)) => Verdict::from_word(word).ok_or_else(|| fault(word, "forbid", of_forbid)),
    }
}

fn read_approval_ttl(text: Option<&str>, verdict: Verdict) -> Result<u32, AnnotationError> {
    let Some(text) = text else { return Ok(0) };
    let fault = |message: String, help: &str| Err(AnnotationError::new("approval_ttl", message, help));
    if verdict != Verdict::Escalate {
        let message = "@approval_ttl needs @verdict(\"escalate\")".to_owned();
        return fault(message, "only what is escalated can be approved");
    }
    match text.parse::<u32>() {
        Ok(seconds) if (1..=APPROVAL_TTL_S_MAX).contains(&u64::from(seconds)) => Ok(seconds),
        _ => fault(format!("@approval_ttl holds seconds, 1 to {APPROVAL_TTL_S_MAX}"), "write @approval_ttl(\"900\")"),
    }
}

fn read_approvers(text: Option<&str>, verdict: Verdict) -> Result<Vec<Arc<str>>, AnnotationError> {
    let Some(text) = text else { return Ok(Vec::new()) };
    let groups: Vec<&str> = text.split(',').map(str::trim).collect();
    let fault = |message: String, help: &str| Err(AnnotationError::new("approvers", message, help));
    if verdict != Verdict::Escalate {
        return fault("@approvers needs @verdict(\"escalate\")".to_owned(), "only what is escalated can be approved");
    }
    if groups.len() > GROUPS_MAX || groups.iter().any(|group| !(1..=NAME_BYTES_MAX).contains(&group.len())) {
        let message = format!("@approvers holds 1 to {GROUPS_MAX} names of groups, separated by commas");
        return fault(message, "write @approvers(\"finance, legal\")");
    }
    Ok(groups.into_iter().map(Into::into).collect())
}

fn read_obligations(text: Option<&str>) -> Result<Vec<Arc<str>>, AnnotationError> {
    let Some(text) = text else { return Ok(Vec::new()) };
    let parts: Vec<&str> = text.split(',').map(str::trim).collect();
    let odd = parts.iter().any(|part| part.is_empty() || part.len() > OBLIGATION_BYTES_MAX);
    if odd || parts.len() > OBLIGATIONS_MAX {
        let message = format!(
            "@obligation holds 1 to {OBLIGATIONS_MAX} words of 1 to {OBLIGATION_BYTES_MAX} bytes, separated by commas"
        );
        return Err(AnnotationError::new("obligation", message, "write @obligation(\"redact, notify\")"));
    }
    if let Some(Err(message)) =
        parts.iter().find_map(|part| nethical_analysis::detect::redact::obligation(part).filter(Result::is_err))
    {
        return Err(AnnotationError::new("obligation", message, "redact alone is redact:standard:mask"));
    }
    Ok(parts.into_iter().map(Into::into).collect())
}
