//! The two tenants of every run: their names, the units of their limits, and their policy.

use nethical_policy::default_bundle_text;

use crate::plan::WorkSpec;

/// Name of the tenant whose agents are spread over all partitions.
pub const SPREAD: &str = "spread-works";
/// Name of the tenant whose agents are in a single partition.
pub const SINGLE: &str = "single-house";
/// Unit of the single tenant's budget.
pub const CREDITS: &str = "credits";
/// Second unit of the single tenant.
pub const COINS: &str = "usd_micros";
/// Id of the rule that a stricter policy adds.
pub const STRICTER_RULE: &str = "block-searches";
/// Text of that rule.
const STRICTER: &str = "\n@id(\"block-searches\")\n@reason(\"the stricter policy of this run\")\n\
forbid (principal, action == Action::\"message\", resource);\n";
/// The rule that escalates actions for approval.
const ASKS: &str = "\n@id(\"ask-a-person\")\n@reason(\"somebody must agree to a wire\")\n@verdict(\"escalate\")\n\
forbid (principal, action, resource == Tool::\"wire\");\n";

/// Returns the policy of a run, or its stricter form for canaries and for some orders.
pub fn bundle_of(work: &WorkSpec, strict: bool) -> String {
    let asks = if work.approvals > 0 { ASKS } else { "" };
    format!("{}{asks}{}", default_bundle_text(), if strict { STRICTER } else { "" })
}

/// Id of the rule in the spread tenant's strict bundle, as leaves name it.
pub const TENANT_RULE: &str = "tenant:block-data";

/// Returns a bundle for the spread tenant. The strict one blocks all access to data.
pub fn tenant_bundle(strict: bool) -> String {
    let (id, kind) = if strict { ("block-data", "data_access") } else { ("block-delegation", "delegation") };
    format!("@id(\"{id}\")\nforbid (principal, action == Action::\"{kind}\", resource);\n")
}
