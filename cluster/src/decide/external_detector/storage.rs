//! Masks the external detector's findings in an action before it is stored in the audit trail.

use nethical_analysis::detect::Detectors;
use nethical_analysis::detect::redact::{Mode, Redactor};
use nethical_analysis::text::normalise::Form;
use nethical_audit_store::body::AnalysisAttributesV1;
use nethical_protocol::action::Action;
use nethical_protocol::control::Redaction;

/// Returns a copy of the action in which the spans of `attributes.external` are masked, or `None`
/// if there is nothing to mask at the redaction level `level`. Also masks the paths, recipients
/// and findings in `attributes` that contain the text of a span, because they are derived from the
/// arguments.
pub fn mask(
    detectors: &Detectors,
    level: Redaction,
    action: &Action,
    attributes: &mut AnalysisAttributesV1,
) -> Option<Action> {
    let AnalysisAttributesV1 { external, name_lists, findings, harms, targets, .. } = attributes;
    let spans = &external.as_ref()?.spans;
    if spans.is_empty() || level < Redaction::Standard {
        return None;
    }

    // The analysis converts hosts and recipients to lower case.
    let mut values = Vec::new();
    for span in spans {
        let quoted = format!("\"{}\"", action.args_json.get(span.range()).unwrap_or_default());
        let value = serde_json::from_str::<String>(&quoted).unwrap_or_default().trim().to_lowercase();
        if !value.is_empty() {
            values.push((value, span.label()));
        }
    }
    let finding_texts = findings.iter_mut().flat_map(|finding| [&mut finding.object, &mut finding.why]);
    let target_texts = targets.iter_mut().map(|target| &mut target.object);
    for text in name_lists.iter_mut().flatten().chain(finding_texts).chain(harms).chain(target_texts) {
        let lower_case = text.to_lowercase();
        if let Some((_, label)) = values.iter().find(|(value, _)| lower_case.contains(value.as_str())) {
            *text = format!("[{label}]");
        }
    }

    let redactor = Redactor::new(detectors, level, Mode::Review).with_spans(spans);
    let args_json = redactor.redact(&action.args_json, Form::Json).0.into_owned();
    Some(Action { args_json, ..action.clone() })
}

#[cfg(test)]
mod tests {
    use nethical_analysis::detect::external::{ExternalScan, ExternalSpan};

    use super::*;

    #[test]
    fn a_name_is_masked_in_the_arguments_and_in_the_recipients() {
        let action = Action { args_json: r#"{"to":["Zo\u00eb","sales"]}"#.to_owned(), ..Action::default() };
        let spans = vec![ExternalSpan { start: 8, end: 16, entity: "PERSON".to_owned() }];
        let external = Some(ExternalScan { spans, ..ExternalScan::default() });
        let mut attributes =
            AnalysisAttributesV1 { external: external.map(Box::new), ..AnalysisAttributesV1::default() };
        attributes.name_lists[4] = vec!["zoë".to_owned(), "sales".to_owned()];
        let detectors = Detectors::new();

        assert_eq!(mask(&detectors, Redaction::Minimal, &action, &mut attributes), None);
        let masked = mask(&detectors, Redaction::Standard, &action, &mut attributes).expect("there is a span");
        assert_eq!(masked.args_json, r#"{"to":["[PERSON]","sales"]}"#);
        assert_eq!(attributes.name_lists[4], ["[PERSON]", "sales"]);
    }
}
