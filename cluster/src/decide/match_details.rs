//! Explanations of why the policy's rules matched an action, such as the file that it deletes or
//! the argument that is missing. They quote the action, so they are added to the response but
//! not to the leaf. Those that describe a harm are also stored in the erasable body.

use nethical_ledger::command::{EvaluationV1, VerdictOrAllow};
use nethical_protocol::decision::{Observed, Reason};

/// The explanations for one decision.
#[derive(Debug, Default)]
pub struct MatchDetails {
    enforced: Vec<String>,
    observed: Vec<String>,
}

impl MatchDetails {
    /// Calls `describe` for the enforced rules and for the observed ones. `is_observed` is the tenant's mode.
    pub fn new(evaluation: &EvaluationV1, is_observed: bool, describe: impl Fn(&EvaluationV1) -> Vec<String>) -> Self {
        let enforced = if is_observed { Vec::new() } else { describe(evaluation) };
        let observed = match &evaluation.observed {
            Some(observed) => describe(&EvaluationV1 {
                verdict: VerdictOrAllow(observed.verdict),
                rules: observed.rules.clone(),
                ..evaluation.clone()
            }),
            None if is_observed => describe(evaluation),
            None => Vec::new(),
        };
        Self { enforced, observed }
    }

    /// Appends the explanations to a response, as reasons with the code `danger`.
    pub fn add_to(self, reasons: &mut Vec<Reason>, observed: Option<&mut Observed>) {
        reasons.extend(self.enforced.into_iter().map(danger_reason));
        if let Some(observed) = observed {
            observed.reasons.extend(self.observed.into_iter().map(danger_reason));
        }
    }
}

fn danger_reason(detail: String) -> Reason {
    Reason { code: "danger".to_owned(), detail }
}
