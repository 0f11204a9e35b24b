//! Rules that quarantine (block) an agent automatically. This module validates rule sets, tracks
//! the current sets and converts them to the control updates that partitions apply.

use nethical_analysis::detect;
use nethical_ledger::agent::risk::VIOLATION_SEVERITY_MIN;
use nethical_protocol::error::Problem;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::settings::quarantine::{
    QUARANTINE_RULES_MAX, QUARANTINE_RUN_MAX, QUARANTINE_SECONDS_MAX, QUARANTINE_VIOLATIONS_MAX, QuarantineFact,
    QuarantineRule, QuarantineRuleFact, QuarantineSpec, QuarantineWhen, QuarantineWhenFact,
};

use super::table::Table;
use super::{ControlState, EventV1, check_tenant, invalid};

const SECOND_NS: u64 = 1_000_000_000;

/// Returns the event that sets a quarantine rule set, or `None` if the same set is already active.
///
/// # Errors
/// If the set is invalid, nothing is changed and the error lists every problem in each rule.
pub(super) fn event_of(state: &ControlState, spec: &QuarantineSpec) -> Result<Option<EventV1>, Problem> {
    if !spec.tenant.is_empty() {
        check_tenant(state, &spec.tenant)?;
    }
    let wrong = problems(spec);
    if !wrong.is_empty() {
        return Err(invalid(wrong.join("; ")));
    }
    let old = state.quarantine().of(&spec.tenant);
    Ok((old != spec.rules).then(|| EventV1::Quarantine(spec.clone())))
}

fn problems(spec: &QuarantineSpec) -> Vec<String> {
    let mut wrong = Vec::new();
    if spec.rules.len() > QUARANTINE_RULES_MAX {
        wrong.push(format!(
            "at most {QUARANTINE_RULES_MAX} quarantine rules are allowed, but there are \
            {}",
            spec.rules.len()
        ));
    }
    for (position, rule) in (1..).zip(&spec.rules) {
        wrong.extend(problems_of(rule).into_iter().map(|what| format!("rule {position}: {what}")));
    }
    wrong
}

fn problems_of(rule: &QuarantineRule) -> Vec<String> {
    let within = |what: &str, value: u64, least: u64, most: u64| {
        let fits = (least..=most).contains(&value);
        (!fits).then(|| format!("{what} must be between {least} and {most}, but is {value}"))
    };
    let ttl = within("ttl_s", rule.ttl_s, 0, QUARANTINE_SECONDS_MAX);
    let when = match &rule.when {
        QuarantineWhen::Elevated { actions } => {
            vec![within("actions", u64::from(*actions), 1, u64::from(QUARANTINE_RUN_MAX))]
        }
        QuarantineWhen::Violations { count, severity, within_s } => vec![
            within("count", u64::from(*count), 1, u64::from(QUARANTINE_VIOLATIONS_MAX)),
            within("severity", u64::from(*severity), u64::from(VIOLATION_SEVERITY_MIN), 1_000),
            within("within_s", *within_s, 1, QUARANTINE_SECONDS_MAX),
        ],
        QuarantineWhen::Finding { finding, severity } => {
            let unknown = detect::number(finding).is_none();
            let shown: String = finding.chars().take(40).collect();
            let named = unknown.then(|| format!("there is no detector {shown:?}"));
            vec![named, within("severity", u64::from(*severity), 1, 1_000)]
        }
    };
    when.into_iter().flatten().chain(ttl).collect()
}

/// The current rule sets, keyed by tenant. The cluster-wide set has an empty tenant name.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct QuarantineRuleSets(Table<String, QuarantineSpec>);

impl QuarantineRuleSets {
    /// Replaces a rule set. An empty list of rules removes the set.
    pub(super) fn set(&mut self, spec: &QuarantineSpec) {
        if spec.rules.is_empty() {
            self.0.remove(&spec.tenant);
        } else {
            self.0.insert(spec.tenant.clone(), spec.clone());
        }
    }

    /// Returns a tenant's rules, or the cluster-wide rules if `tenant` is empty.
    pub fn of(&self, tenant: &str) -> &[QuarantineRule] {
        self.0.get(tenant).map(|set| set.rules.as_slice()).unwrap_or_default()
    }

    /// Returns all rule sets, starting with the cluster-wide set.
    pub fn iter(&self) -> impl Iterator<Item = &QuarantineSpec> {
        self.0.values()
    }
}

/// Converts a rule set to a control update for partitions. A rule that names a detector unknown to
/// this release never matches.
pub(super) fn fact_of(tenant: KeyedId, spec: &QuarantineSpec) -> QuarantineFact {
    let when = |when: &QuarantineWhen| match when {
        QuarantineWhen::Elevated { actions } => QuarantineWhenFact::Elevated { actions: *actions },
        QuarantineWhen::Violations { count, severity, within_s } => QuarantineWhenFact::Violations {
            count: *count,
            severity: *severity,
            within_ns: within_s.saturating_mul(SECOND_NS),
        },
        QuarantineWhen::Finding { finding, severity } => {
            QuarantineWhenFact::Finding { detector: detect::number(finding).unwrap_or(0), severity: *severity }
        }
    };
    let rule = |rule: &QuarantineRule| QuarantineRuleFact {
        when: when(&rule.when),
        effect: rule.effect,
        ttl_ns: rule.ttl_s.saturating_mul(SECOND_NS),
    };
    QuarantineFact { tenant, rules: spec.rules.iter().map(rule).collect() }
}

#[cfg(test)]
mod tests {
    use nethical_protocol::control::{Author, TenantSpec};
    use nethical_protocol::error::Code;
    use nethical_protocol::ids::ControlRevision;
    use nethical_protocol::settings::quarantine::HoldEffect;

    use super::super::{ChangeResult, ChangeV1, ControlCommandV1};
    use super::*;
    use crate::rules::signing_keys::EventPosition;

    fn put(state: &mut ControlState, tenant: &str, rules: &str) -> ChangeResult {
        let rules = serde_json::from_str(rules).expect("rules");
        let change = ControlCommandV1::PutQuarantine(QuarantineSpec { tenant: tenant.into(), rules });
        state.apply(&ChangeV1 { now_ns: 1, by: Author::cluster(), change }, EventPosition::default())
    }

    #[test]
    fn a_rule_set_is_created_replaced_and_removed_by_an_empty_set() {
        let mut state = ControlState::default();
        let spec = TenantSpec::named("t");
        state.apply(
            &ChangeV1 {
                now_ns: 1,
                by: Author::cluster(),
                change: ControlCommandV1::PutTenant { spec, wrapped_key: vec![] },
            },
            EventPosition::default(),
        );
        let one = r#"[{"when": "elevated", "actions": 3, "effect": "restrict", "ttl_s": 60}]"#;
        assert_eq!(put(&mut state, "t", one), ChangeResult::Revision(ControlRevision(2)));
        assert_eq!(put(&mut state, "t", one), ChangeResult::Unchanged(ControlRevision(2)));
        let two = r#"[{"when": "violations", "count": 5, "severity": 500, "within_s": 60},
            {"when": "finding", "finding": "exfiltration", "severity": 500}]"#;
        assert_eq!(put(&mut state, "", two), ChangeResult::Revision(ControlRevision(3)));
        let sets = state.quarantine();
        assert_eq!(
            sets.iter().map(|set| (set.tenant.as_str(), set.rules.len())).collect::<Vec<_>>(),
            [("", 2), ("t", 1)]
        );
        let fact = fact_of(KeyedId::NONE, sets.iter().next().expect("the cluster's"));
        let exfiltration = QuarantineWhenFact::Finding { detector: 134, severity: 500 };
        assert_eq!((fact.rules[1].when, fact.rules[1].effect), (exfiltration, HoldEffect::Block));
        assert_eq!(put(&mut state, "t", "[]"), ChangeResult::Revision(ControlRevision(4)));
        assert_eq!(put(&mut state, "t", "[]"), ChangeResult::Unchanged(ControlRevision(4)));
    }

    #[test]
    fn an_invalid_rule_set_reports_all_errors_and_changes_nothing() {
        let mut state = ControlState::default();
        let ChangeResult::Refused(problem) = put(&mut state, "nobody", "[]") else { panic!("accepted") };
        assert_eq!(problem.code, Code::UnknownTenant);
        let bad = r#"[{"when": "elevated", "actions": 0}, {"when": "violations", "count": 11, "severity": 100, "within_s": 0},
            {"when": "finding", "finding": "vibes", "severity": 0, "ttl_s": 999999999999}]"#;
        let ChangeResult::Refused(problem) = put(&mut state, "", bad) else { panic!("accepted") };
        assert_eq!(problem.code, Code::InvalidChange);
        for part in
            ["rule 1: actions", "rule 2: count", "rule 2: severity", "rule 2: within_s", "\"vibes\"", "rule 3: ttl_s"]
        {
            assert!(problem.detail.contains(part), "{part} in {}", problem.detail);
        }
        let nine = format!("[{}]", [r#"{"when": "elevated", "actions": 1}"#; 9].join(","));
        assert!(matches!(put(&mut state, "", &nine), ChangeResult::Refused(_)));
        assert_eq!(state.revision(), ControlRevision(0));
    }
}
