//! Evaluates the actions of one session without a cluster.
//!
//! This module tracks the session's state and the agent's risk score, as a cluster would. It does
//! not apply limits, holds (kill switches) or approvals.

use std::convert::Infallible;
use std::sync::Arc;

use nethical_analysis::detect::Detectors;
use nethical_analysis::detect::external::ExternalScan;
use nethical_ledger::agent::risk::RiskProfile;
use nethical_ledger::taint::SessionTaint;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::ids::KeyedId;

use crate::results::SessionResults;
use crate::taint::{Marker, SessionView, SourceNames};
use crate::{AgentAttributes, Bundle, Evaluated, evaluate_in_session};

/// The simulated time between consecutive actions, which is used to compute the agent's risk score.
const STEP_NS: u64 = 5_000_000_000;

/// The state of a simulated session. It starts out as the first session of a new agent.
#[derive(Debug, Default)]
pub struct OfflineSession {
    session: Arc<SessionTaint>,
    sources: SourceNames,
    risk: RiskProfile,
    steps: u64,
}

impl OfflineSession {
    /// Evaluates the next action and adds it to the session's state. There is no audit log, so the
    /// action's sequence number, starting at 1, stands in for its audit log index.
    pub fn evaluate<'a>(&mut self, detectors: &Detectors, bundle: &Bundle, action: &'a Action) -> Evaluated<'a> {
        self.evaluate_with_scan(detectors, bundle, action, None)
    }

    /// Returns this session as it would continue after an eviction.
    #[cfg(test)]
    pub(crate) fn evicted(&self) -> Self {
        let session = Arc::new(SessionTaint::resumed(self.session.history()));
        Self { session, sources: SourceNames::default(), ..*self }
    }

    /// Like [`Self::evaluate_with_scan`], but panics if the action is stopped and would have been allowed
    /// after an eviction of the session.
    #[cfg(test)]
    #[track_caller]
    pub(crate) fn evaluate_and_check_eviction<'a>(
        &mut self,
        detectors: &Detectors,
        bundle: &Bundle,
        action: &'a Action,
        scan: Option<&ExternalScan>,
    ) -> Evaluated<'a> {
        let mut evicted = self.evicted();
        let evaluated = self.evaluate_with_scan(detectors, bundle, action, scan);
        let is_stopped = |evaluated: &Evaluated<'_>| {
            // These dangers count even if the bundle has no rule for them.
            let mut dangers = evaluated.analysis.footprint.findings.iter().map(|finding| finding.danger);
            !evaluated.evaluation.verdict.0.is_allowed()
                || dangers.any(|danger| ["tainted_target", "outside_task", "unknown_target"].contains(&danger.name()))
        };
        if is_stopped(&evaluated) {
            let after_eviction = evicted.evaluate_with_scan(detectors, bundle, action, scan);
            assert!(is_stopped(&after_eviction), "an eviction lets {} {} through", action.name, action.args_json);
        }
        evaluated
    }

    /// Like [`Self::evaluate`], but also uses a result of the external detector.
    pub(crate) fn evaluate_with_scan<'a>(
        &mut self,
        detectors: &Detectors,
        bundle: &Bundle,
        action: &'a Action,
        scan: Option<&ExternalScan>,
    ) -> Evaluated<'a> {
        // Nothing is stored, so the retained results are not encrypted.
        let marker = Marker::new(KeyedId::NONE);
        let results = SessionResults::new(bundle, None, &self.session, marker, self.steps * STEP_NS / 1_000_000_000);
        let results_json = results.recall(action, "", |json| Some(json.to_vec()));

        let view = SessionView {
            session: self.session.clone(),
            marker,
            results_json: &results_json,
            queried_tools: Bundle::queried_tools([bundle]),
            user_pseudonym: "",
            tenant_bundle: None,
            sources: &mut self.sources,
        };
        let agent = AgentAttributes { tier: self.risk.tier(), risk: self.risk.score, ..AgentAttributes::default() };
        let mut evaluated = evaluate_in_session(detectors, bundle, action, agent, &[], Some(view), scan);
        let keep_plain = |json: &str| Ok::<_, Infallible>(json.into());
        let Ok(()) = results.update(action, &evaluated.analysis, &mut evaluated.taint_update, keep_plain);

        self.steps += 1;
        let session = Arc::make_mut(&mut self.session);
        session.apply_update(&evaluated.taint_update, self.steps);
        if evaluated.evaluation.verdict.0.is_allowed() {
            session.record_allowed_call(&evaluated.taint_update);
        }
        if evaluated.evaluation.verdict.0.is_allowed() || action.kind == ActionKind::Observation {
            session.update_results(&evaluated.taint_update);
        }
        session.record_flagged(&evaluated.taint_update.flagged, evaluated.evaluation.verdict.0, KeyedId::NONE);
        let assessment = self.risk.assess(self.steps * STEP_NS, &evaluated.evaluation, &[]);
        if assessment.affects_risk(action.kind, evaluated.evaluation.verdict.0) {
            self.risk.learn(self.steps * STEP_NS, &assessment);
        }
        evaluated
    }
}
