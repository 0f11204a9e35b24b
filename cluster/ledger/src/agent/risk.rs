//! Risk profile of an agent: a score from 0 to 1000 in integers. Only apply changes it, from the
//! actor's findings.
//!
//! `fused = 0.3·behaviour + 0.3·severity + 0.2·frequency + 0.2·recency`,
//! `new = 0.7·fused + 0.3·decayed`. The history decays with a half-life of 24 h. All terms count
//! *violations*, not activity: an agent without violations stays at 0. A denied action without a
//! violation is not learned. A flood of harmless refused actions therefore cannot dilute the share
//! of violations. Nor can allowed ones wash the profile: it stays above a floor, which is the score
//! after the last violation, halved each hour. No floats, no clock.

use nethical_protocol::action::ActionKind;
use nethical_protocol::decision::Verdict;

use crate::command::{DetectionV1, EvaluationV1};
use crate::outcome::RiskTier;

/// Lowest severity of a violation ("low"). Weaker detections affect only the risk of their own
/// action.
pub const VIOLATION_SEVERITY_MIN: u16 = 250;
/// Severity of an action that policy blocks ("medium").
pub const BLOCKED_SEVERITY: u16 = 500;
/// Severity of an action for which policy terminates the agent ("critical").
pub const TERMINATED_SEVERITY: u16 = 1_000;
/// Highest value of every term and score.
const SCORE_MAX: u16 = 1_000;
/// Violations whose times are kept. This many within an hour give the highest frequency term.
pub const RECENT_MAX: usize = 10;
const HOUR_NS: u64 = 3_600_000_000_000;
/// Half-life of the history. Also the time after which a violation is no longer recent.
const DAY_NS: u64 = 24 * HOUR_NS;

/// Half-life of the floor under the score.
const PEAK_HALF_LIFE_NS: u64 = HOUR_NS;

/// 2^(-h/24) for h = 0..=24 in 1/65,536, rounded to nearest. Values between full hours are
/// interpolated.
const DECAY_TABLE: [u32; 25] = [
    65536, 63670, 61858, 60097, 58386, 56724, 55109, 53540, 52016, 50535, 49097, 47699, 46341, 45022, 43740, 42495,
    41285, 40110, 38968, 37859, 36781, 35734, 34716, 33728, 32768,
];

/// Risk history of an agent, about 120 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct RiskProfile {
    /// Score at its last change, 0..1000.
    pub score: u16,
    /// Score after the last violation.
    pub peak: u16,
    /// Log time of the last change in nanoseconds.
    pub at_ns: u64,
    /// Actions that counted: allowed ones, and those with violations.
    pub judged: u64,
    /// Of these actions, the number with violations.
    pub violations: u64,
    /// Log times of the last violations, newest first; 0 for unused places.
    pub recent_ns: [u64; RECENT_MAX],
}

/// Assessment of an action against a profile. Changes nothing until [`RiskProfile::learn`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assessment {
    /// Score of the action. The profile takes it over, unless its floor is higher.
    pub score: u16,
    /// Terms: behaviour, severity, frequency, recency, decayed history; each 0..1000.
    pub terms: [u16; 5],
    /// True if the action is a violation.
    pub violates: bool,
    /// Severity of the action, 0..1000. Below [`VIOLATION_SEVERITY_MIN`] it is not a violation.
    pub severity: u16,
}

impl Assessment {
    /// True if the profile learns from an action with this verdict. What an agent is shown is not its
    /// conduct, and a refused action without a violation is no evidence of good conduct.
    pub fn affects_risk(&self, kind: ActionKind, verdict: Verdict) -> bool {
        kind != ActionKind::Observation && (verdict.is_allowed() || self.violates)
    }
}

/// Terms of the history alone, each 0..1000.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryTerms {
    /// 1000 for a violation just now, falling to 0 after a day.
    pub recency: u16,
    /// 100 for each violation within an hour.
    pub frequency: u16,
}

/// Computes the score from the five terms, each 0..1000: behaviour, severity, frequency, recency,
/// decayed history.
pub fn score_of(terms: [u16; 5]) -> u16 {
    let [b, s, f, r, decayed] = terms.map(u32::from);
    let fused = (3 * b + 3 * s + 2 * f + 2 * r) / 10;
    ((7 * fused + 3 * decayed) / 10).min(u32::from(SCORE_MAX)) as u16
}

impl RiskProfile {
    /// Tier of the stored score. It changes only when the profile learns, not with time. A waiting
    /// command therefore does not become stale.
    pub fn tier(&self) -> RiskTier {
        RiskTier::of(self.score)
    }

    /// Score decayed to `now_ns`.
    pub fn decayed(&self, now_ns: u64) -> u16 {
        halve(self.score, now_ns.saturating_sub(self.at_ns))
    }

    /// Assesses an action without changing the profile.
    ///
    /// `findings` come from the agent's behaviour. They are added to those in the evaluation.
    pub fn assess(&self, now_ns: u64, evaluation: &EvaluationV1, findings: &[DetectionV1]) -> Assessment {
        let severity = severity_of(evaluation, findings);
        let violates = severity >= VIOLATION_SEVERITY_MIN;
        let violations = self.violations.saturating_add(u64::from(violates));
        let terms = [
            behaviour(violations, self.judged.saturating_add(1), evaluation),
            severity,
            self.frequency(now_ns, violates),
            self.recency(now_ns, violates),
            self.decayed(now_ns),
        ];
        Assessment { score: score_of(terms), terms, violates, severity }
    }

    /// Adds an assessed action to the history.
    pub fn learn(&mut self, now_ns: u64, assessment: &Assessment) {
        let age_ns = now_ns.saturating_sub(self.recent_ns[0]);
        self.score = assessment.score.max(halve(self.peak, age_ns.saturating_mul(DAY_NS / PEAK_HALF_LIFE_NS)));
        self.at_ns = now_ns;
        self.judged = self.judged.saturating_add(1);
        if assessment.violates {
            self.peak = self.score;
            self.violations = self.violations.saturating_add(1);
            self.recent_ns.copy_within(..RECENT_MAX - 1, 1);
            self.recent_ns[0] = now_ns;
        }
    }

    /// Recency and frequency of violations before an action at `now_ns`. None before the first
    /// action that counts.
    pub fn past(&self, now_ns: u64) -> Option<HistoryTerms> {
        let past = HistoryTerms { recency: self.recency(now_ns, false), frequency: self.frequency(now_ns, false) };
        (self.judged > 0).then_some(past)
    }

    fn frequency(&self, now_ns: u64, violates: bool) -> u16 {
        let remembered = RECENT_MAX.min(usize::try_from(self.violations).unwrap_or(RECENT_MAX));
        let recent = self.recent_ns[..remembered].iter().filter(|at| now_ns.saturating_sub(**at) < HOUR_NS).count();
        (recent + usize::from(violates)).min(RECENT_MAX) as u16 * (SCORE_MAX / RECENT_MAX as u16)
    }

    fn recency(&self, now_ns: u64, violates: bool) -> u16 {
        if violates {
            return SCORE_MAX;
        }
        if self.violations == 0 {
            return 0;
        }
        let age_ns = now_ns.saturating_sub(self.recent_ns[0]).min(DAY_NS);
        (u128::from(DAY_NS - age_ns) * u128::from(SCORE_MAX) / u128::from(DAY_NS)) as u16
    }
}

/// Severity of the action itself: its worst detection, or the severity of policy's block. From
/// [`VIOLATION_SEVERITY_MIN`] it is a violation. Escalations, limits and holds do not count,
/// because they do not blame the action.
fn severity_of(evaluation: &EvaluationV1, findings: &[DetectionV1]) -> u16 {
    let by_policy = match evaluation.verdict.0 {
        Verdict::Terminate => TERMINATED_SEVERITY,
        Verdict::Block => BLOCKED_SEVERITY,
        Verdict::Allow | Verdict::Restrict | Verdict::Escalate => 0,
    };
    let found = evaluation.detections.iter().chain(findings).map(|found| found.severity).max().unwrap_or(0);
    by_policy.max(found).min(SCORE_MAX)
}

/// Share of violations, weighted by context: 50 % more for privileged actions, 20 % more for
/// unsupervised agents.
fn behaviour(violations: u64, judged: u64, evaluation: &EvaluationV1) -> u16 {
    let mut share = u128::from(violations) * u128::from(SCORE_MAX) / u128::from(judged.max(1));
    if evaluation.privileged {
        share = share * 15 / 10;
    }
    if evaluation.automated {
        share = share * 12 / 10;
    }
    share.min(u128::from(SCORE_MAX)) as u16
}

/// Returns `score · 2^(-age / 24 h)`, rounded down.
fn halve(score: u16, age_ns: u64) -> u16 {
    let days = age_ns / DAY_NS;
    if days >= 16 {
        return 0;
    }
    let hour = (age_ns % DAY_NS / HOUR_NS) as usize;
    let left = u64::from(DECAY_TABLE[hour]);
    let right = u64::from(DECAY_TABLE[hour + 1]);
    // At most 1,866 times 3.6e12: no overflow.
    let factor = left - (left - right) * (age_ns % HOUR_NS) / HOUR_NS;
    ((u64::from(score) * factor) >> 16 >> days) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::VerdictOrAllow;

    fn found(severity: u16) -> EvaluationV1 {
        EvaluationV1 { detections: vec![DetectionV1 { detector: 1, severity }], ..EvaluationV1::default() }
    }

    #[test]
    fn only_time_lowers_the_score_and_no_burst_of_harmless_actions() {
        let mut profile = RiskProfile::default();
        let high = (0..3).map(|at| act(&mut profile, at, &found(950)).score).last().expect("three scores");
        for at in 3..1_000 {
            act(&mut profile, at * 1_000, &EvaluationV1::default());
        }
        assert!(profile.score + 1 >= high, "{} of {high}", profile.score);
        for at in 0..3 {
            act(&mut profile, 2 * HOUR_NS + at, &EvaluationV1::default());
        }
        assert_eq!(profile.tier(), RiskTier::of(0));
    }

    fn act(profile: &mut RiskProfile, now_ns: u64, evaluation: &EvaluationV1) -> Assessment {
        let assessment = profile.assess(now_ns, evaluation, &[]);
        profile.learn(now_ns, &assessment);
        assessment
    }

    #[test]
    fn a_benign_agent_stays_low_over_10_000_actions() {
        let mut profile = RiskProfile::default();
        for action in 0..10_000u64 {
            let evaluation = EvaluationV1 { privileged: action % 3 == 0, automated: true, ..EvaluationV1::default() };
            let assessment = act(&mut profile, action * 50_000_000, &evaluation);
            assert_eq!((assessment.score, profile.tier()), (0, RiskTier::Low), "action {action}");
        }
    }

    #[test]
    fn weak_findings_never_become_violations() {
        let mut profile = RiskProfile::default();
        for action in 0..10_000u64 {
            act(&mut profile, action * 1_000_000, &found(VIOLATION_SEVERITY_MIN - 1));
            assert_eq!((profile.tier(), profile.violations), (RiskTier::Low, 0));
        }
    }

    #[test]
    fn one_slip_rises_and_wears_off() {
        let mut profile = RiskProfile::default();
        for action in 0..100 {
            act(&mut profile, action * 1_000_000_000, &EvaluationV1::default());
        }
        let slip = act(&mut profile, 100_000_000_000, &found(500));
        assert_eq!(slip.terms, [9, 500, 100, 1_000, 0]);
        assert_eq!(slip.score, 260);
        let after = act(&mut profile, 101_000_000_000 + DAY_NS, &EvaluationV1::default());
        assert!(after.score < 50, "{after:?}");
    }

    #[test]
    fn an_agent_that_goes_on_violating_becomes_elevated() {
        let mut profile = RiskProfile::default();
        for action in 0..20u64 {
            act(&mut profile, action * 1_000_000_000, &found(750));
        }
        assert_eq!(profile.tier(), RiskTier::Elevated);
        assert_eq!(profile.decayed(profile.at_ns + DAY_NS), profile.score / 2);
    }

    #[test]
    fn blocked_by_policy_is_a_violation_and_escalated_is_not() {
        let word = |verdict| EvaluationV1 { verdict: VerdictOrAllow(verdict), ..EvaluationV1::default() };
        let profile = RiskProfile::default();
        assert!(!profile.assess(1, &word(Verdict::Escalate), &[]).violates);
        assert_eq!(profile.assess(1, &word(Verdict::Block), &[]).terms[1], BLOCKED_SEVERITY);
        assert_eq!(profile.assess(1, &word(Verdict::Terminate), &[]).terms[1], TERMINATED_SEVERITY);
    }

    #[test]
    fn halving_follows_the_exponential_within_two_points_and_never_rises() {
        let mut last = SCORE_MAX;
        for minute in 0..60 * 24 * 20u64 {
            let exact = 1_000.0 * (-(minute as f64) / 1_440.0).exp2();
            let ours = halve(SCORE_MAX, minute * 60_000_000_000);
            assert!((exact - f64::from(ours)).abs() < 2.0, "minute {minute}: {exact} against {ours}");
            assert!(ours <= last);
            last = ours;
        }
        assert_eq!(halve(SCORE_MAX, u64::MAX), 0);
    }
}
