//! A tenant's own bundle, and its evaluation beside the cluster's.
//!
//! Each bundle judges an action by itself, and the more severe verdict wins. A tenant can therefore
//! tighten the cluster's rules, and never loosen them.
//!
//! - Without a permit of the cluster, the action is blocked, whatever the tenant permits.
//! - A tenant's bundle with a `permit` is a list of what is allowed: all else is blocked.
//! - A tenant's bundle without any `permit` only adds its forbids.
//!
//! The ids of a tenant's rules get the prefix [`TENANT_PREFIX`]. Reasons and leaves thus say which
//! bundle a rule is of, and both bundles may use the same id.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use nethical_analysis::Analysis;
use nethical_ledger::command::{EvaluationV1, VerdictOrAllow};
use nethical_ledger::quota::band::Band;
use nethical_protocol::action::Action;
use nethical_protocol::decision::Verdict;
use nethical_protocol::limits::REASONS_MAX;

use super::{AgentFacts, Bundle, Evaluated, PolicyResult, RuleText, input};

/// Begins the id of each rule of a tenant's bundle, as decisions name it.
pub const TENANT_PREFIX: &str = "tenant:";

impl Bundle {
    /// Makes this a tenant's bundle, for [`Deciding::tenant`]. It must not have evaluated anything.
    pub fn for_tenant(mut self) -> Self {
        for rule in self.rules.iter_mut().chain([&mut self.default_deny]) {
            rule.id = format!("{TENANT_PREFIX}{}", rule.id).into();
        }
        self.by_hash = self.rules.iter().enumerate().map(|(number, rule)| (rule.hash(), number)).collect();
        if !self.forbids.contains(&false) {
            self.default_deny.verdict = Verdict::Allow;
        }
        self
    }
}

/// The bundles that decide about an action.
#[derive(Debug, Clone)]
pub struct Deciding {
    /// The cluster's active bundle, or its canary.
    pub cluster: Arc<Bundle>,
    /// The tenant's bundle, made by [`Bundle::for_tenant`]. `None` if it has none.
    pub tenant: Option<Arc<Bundle>>,
}

impl Deciding {
    /// The cluster's bundle, and then the tenant's.
    pub fn each(&self) -> impl Iterator<Item = &Arc<Bundle>> {
        std::iter::once(&self.cluster).chain(&self.tenant)
    }

    /// Returns the text of a rule of either bundle.
    pub fn describe(&self, rule: [u8; 8]) -> Option<RuleText> {
        self.each().find_map(|bundle| bundle.describe(rule))
    }

    /// [`Bundle::bars`] for either bundle.
    pub fn bars(&self, action: &Action, decided_by: &[[u8; 8]]) -> bool {
        self.each().any(|bundle| bundle.bars(action, decided_by))
    }

    /// [`Bundle::grounds`] of both bundles, each sentence once.
    pub fn grounds(&self, evaluation: &EvaluationV1, analysis: &Analysis<'_>, wants_all: bool) -> Vec<String> {
        let mut grounds = self.cluster.grounds(evaluation, analysis, wants_all);
        for ground in self.tenant.iter().flat_map(|own| own.grounds(evaluation, analysis, wants_all)) {
            if !grounds.contains(&ground) {
                grounds.push(ground);
            }
        }
        grounds
    }

    /// Returns the joint result. `evaluate` gives that of one bundle.
    pub fn evaluate(&self, evaluate: impl Fn(&Bundle) -> PolicyResult) -> PolicyResult {
        let of_cluster = evaluate(&self.cluster);
        match &self.tenant {
            Some(own) => self.combine(&of_cluster, &evaluate(own)),
            None => of_cluster,
        }
    }

    /// Adds the tenant's verdict to an evaluation by the cluster's bundle. `bands_for` gives the
    /// remaining quota in the order of a bundle's [`Bundle::limits_named`].
    pub fn tighten(
        &self,
        evaluated: &mut Evaluated<'_>,
        action: &Action,
        agent: AgentFacts,
        bands_for: impl FnOnce(&Bundle) -> Vec<Band>,
    ) {
        let Some(own) = &self.tenant else { return };
        let bands = bands_for(own);
        let of_tenant = own.evaluate(&input(action, &evaluated.analysis, &evaluated.evaluation, agent, &bands));
        let of_cluster = PolicyResult {
            verdict: evaluated.evaluation.verdict.0,
            rules: std::mem::take(&mut evaluated.evaluation.rules),
            obligations: Vec::new(),
            reasons: Vec::new(),
            lifted: evaluated.lifted,
            approval_ttl_s: evaluated.approval_ttl_s,
        };
        let joint = self.combine(&of_cluster, &of_tenant);
        (evaluated.evaluation.verdict, evaluated.evaluation.rules) = (VerdictOrAllow(joint.verdict), joint.rules);
        (evaluated.obligations, evaluated.reasons) = (joint.obligations, joint.reasons);
        (evaluated.lifted, evaluated.approval_ttl_s) = (joint.lifted, joint.approval_ttl_s);
    }

    /// Combines both results. Of more than [`REASONS_MAX`] rules, the cluster's are kept: otherwise
    /// a tenant could displace an obligation of the cluster by many rules of its own.
    fn combine(&self, of_cluster: &PolicyResult, of_tenant: &PolicyResult) -> PolicyResult {
        let verdict = of_cluster.verdict.max(of_tenant.verdict);
        // The stand-in for a permit in a bundle of forbids explains nothing.
        let stand_in = self.tenant.as_ref().map(|own| &own.default_deny).filter(|rule| rule.verdict == Verdict::Allow);
        let counts = |rule: &RuleText| {
            Some(rule) != stand_in
                && (rule.verdict == verdict || (verdict < Verdict::Block && !rule.obligations.is_empty()))
        };
        let described = |hash: &[u8; 8]| self.describe(*hash).filter(counts);
        let own = of_tenant.rules.iter().filter(|hash| !of_cluster.rules.contains(*hash));
        let mut own: Vec<RuleText> = own.filter_map(described).collect();
        own.sort_by_key(|rule| Reverse(rule.verdict));
        let mut matched: Vec<RuleText> =
            of_cluster.rules.iter().filter_map(described).chain(own).take(REASONS_MAX).collect();
        matched.sort_by_key(|rule| Reverse(rule.verdict));
        let rules: BTreeSet<[u8; 8]> = matched.iter().map(RuleText::hash).collect();
        let obligations: BTreeSet<Arc<str>> =
            matched.iter().flat_map(|rule| rule.obligations.iter().cloned()).collect();
        let escalating = [of_cluster, of_tenant].into_iter().filter(|result| result.verdict == Verdict::Escalate);
        PolicyResult {
            verdict,
            rules: rules.into_iter().collect(),
            obligations: obligations.into_iter().collect(),
            reasons: matched.iter().map(|rule| rule.sentence().into()).collect(),
            lifted: of_cluster.lifted.max(of_tenant.lifted),
            approval_ttl_s: escalating.map(|result| result.approval_ttl_s).min().unwrap_or(of_cluster.approval_ttl_s),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{bundle, called};

    const ALL: &str = r#"@id("all") permit(principal, action, resource);"#;
    const FIND: &str = r#"@id("find") permit(principal, action, resource == Tool::"find");"#;

    fn forbid(id: &str, annotations: &str) -> String {
        format!(r#"@id("{id}") {annotations} forbid(principal, action, resource == Tool::"book");"#)
    }

    /// The joint result for a call of `book`, and the sorted ids of its rules.
    fn judged(cluster: &str, tenant: &str) -> (PolicyResult, String) {
        let (cluster, tenant) = (Arc::new(bundle(cluster)), Some(Arc::new(bundle(tenant).for_tenant())));
        let bundles = Deciding { cluster, tenant };
        let result = bundles.evaluate(|bundle| bundle.evaluate(&called("book", 0)));
        let ids = result.rules.iter().map(|rule| bundles.describe(*rule).expect("a rule").id.to_string());
        let mut ids: Vec<String> = ids.collect();
        ids.sort();
        (result, ids.join(" "))
    }

    #[test]
    fn the_more_severe_verdict_wins_and_its_rules_name_their_bundle() {
        let (blocks, asks) = (forbid("no", ""), forbid("no", r#"@verdict("escalate")"#));
        let (cluster_blocks, cluster_asks) = (format!("{ALL}{blocks}"), format!("{ALL}{asks}"));
        let unrelated = blocks.replace("book", "pay");
        for (cluster, tenant, verdict, ids) in [
            (ALL, ALL, Verdict::Allow, "all tenant:all"),
            (cluster_blocks.as_str(), ALL, Verdict::Block, "no"),
            (cluster_blocks.as_str(), asks.as_str(), Verdict::Block, "no"),
            (cluster_asks.as_str(), blocks.as_str(), Verdict::Block, "tenant:no"),
            (FIND, ALL, Verdict::Block, "default-deny"),
            (ALL, FIND, Verdict::Block, "tenant:default-deny"),
            (ALL, unrelated.as_str(), Verdict::Allow, "all"),
        ] {
            let (result, named) = judged(cluster, tenant);
            assert_eq!((result.verdict, named.as_str()), (verdict, ids), "{cluster} | {tenant}");
        }
    }

    #[test]
    fn a_tenant_cannot_displace_an_obligation_of_the_cluster() {
        let cluster = format!("{ALL}{}", forbid("duty", r#"@verdict("restrict") @obligation("sandbox")"#));
        let asks = |number: usize| forbid(&format!("ask-{number}"), r#"@verdict("escalate") @approval_ttl("7200")"#);
        let (result, _) = judged(&cluster, &(0..2 * REASONS_MAX).map(asks).collect::<String>());
        assert_eq!((result.verdict, result.lifted), (Verdict::Escalate, Verdict::Restrict));
        assert_eq!((result.rules.len(), result.approval_ttl_s), (REASONS_MAX, 7_200));
        assert_eq!(result.obligations, [Arc::<str>::from("sandbox")]);
    }
}
