//! Summarizes the action in an audit record, and finds the content that named its target.

use nethical_analysis::Effects;
use nethical_analysis::detect::Detectors;
use nethical_analysis::summary::{RecordedAnalysis, summarize};
use nethical_audit_store::body::BodyV1;
use nethical_ledger::taint::SOURCE_ELSEWHERE;
use nethical_protocol::api::{ActionSummary, TaintSource};
use nethical_protocol::ids::GroupId;

use crate::control::state::view::ControlView;

/// Returns the summary of the action in `body`, or `None` if the record is not a decision.
pub fn summarize_body(detectors: &Detectors, body: &BodyV1) -> Option<ActionSummary> {
    let BodyV1::Decision { action, evaluation, attributes, .. } = body else { return None };
    let [_, changed_paths, hosts, _, recipients] = &attributes.analysis.name_lists;
    let effects = Effects::from_bits_retain(evaluation.effects);
    let summary = summarize(detectors, action, RecordedAnalysis { effects, recipients, hosts, changed_paths });
    Some(ActionSummary { harms: attributes.analysis.harms.clone(), ..summary })
}

/// Returns the source of the tainted target in `body`, a record of partition `group`. The source has
/// no summary yet, because that is in another record.
pub fn taint_source(view: &ControlView, group: GroupId, body: &BodyV1) -> Option<TaintSource> {
    let BodyV1::Decision { attributes, .. } = body else { return None };
    let leaf_index = attributes.tainted_by.filter(|leaf_index| *leaf_index != SOURCE_ELSEWHERE)?;
    Some(TaintSource { entry: view.decision_id(group, leaf_index), summary: None })
}
