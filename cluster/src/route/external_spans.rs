//! Finds the external detector's spans that apply to the redacted arguments in a response.

use std::sync::Arc;

use nethical_analysis::detect::external::{ExternalScan, ExternalSpan};
use nethical_analysis::detect::redact::parse_obligation;
use nethical_audit_store::body::BodyV1;
use nethical_protocol::decision::Decision;
use nethical_protocol::error::{Code, Problem};

use crate::audit::reader::AuditReader;
use crate::audit::reader::entry::read_decision;

/// Returns the spans to redact for a decision. `scan` is the result for the current request. A
/// retry uses the spans in the original audit record instead, so that it gets the same response
/// without calling the detector.
///
/// # Errors
/// Returns `outcome-unknown` if the body of the original record cannot be read.
pub async fn spans_to_redact(
    reader: &Arc<AuditReader>,
    decision: &Decision,
    scan: Option<Arc<ExternalScan>>,
) -> Result<Vec<ExternalSpan>, Problem> {
    let redacts =
        decision.allowed && decision.obligations.iter().any(|required| parse_obligation(&required.id).is_some());
    if !redacts {
        return Ok(Vec::new());
    }
    let Some(scan) = scan else { return Ok(Vec::new()) };
    if !decision.replayed {
        return Ok(scan.spans.clone());
    }

    let Ok((_, Some(BodyV1::Decision { attributes, .. }))) =
        Box::pin(read_decision(reader, decision.decision_id)).await
    else {
        let detail = format!(
            "this request was decided in {}, but its redacted arguments cannot be rebuilt: the audit record's content \
             was erased, has expired or cannot currently be read",
            decision.decision_id
        );
        return Err(Problem::new(Code::OutcomeUnknown, detail));
    };
    Ok(attributes.analysis.external.map(|original| original.spans).unwrap_or_default())
}
