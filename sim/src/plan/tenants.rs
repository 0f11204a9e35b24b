//! Defines the two tenants that exist in every run: their names, the units of their limits, and
//! their policies.

use nethical_policy::layer::Base;

use crate::plan::WorkloadSpec;

/// Name of the multi-partition ("spread") tenant, whose agents are distributed over all partitions.
pub const SPREAD_TENANT: &str = "spread-works";
/// Name of the single-partition tenant, whose agents are all in the same partition.
pub const SINGLE_TENANT: &str = "single-house";
/// Unit of the single-partition tenant's main budget.
pub const CREDITS: &str = "credits";
/// Unit of the single-partition tenant's second, optional budget.
pub const USD_MICROS: &str = "usd_micros";
/// Id of the rule that the stricter policy adds.
pub const STRICTER_RULE_ID: &str = "block-searches";
/// Cedar source of the rule that the stricter policy adds.
const STRICTER_RULE_SOURCE: &str = "\n@id(\"block-searches\")\n@reason(\"the stricter policy of this run\")\n\
forbid (principal, action == Action::\"message\", resource);\n";
/// Id of the rule that requires two approvers for calls to the `bulk_wire` tool.
pub const TWO_PERSON_RULE: &str = "ask-two-people";
/// Cedar source of that rule, and of the one that requires approval for calls to the `wire` tool.
const APPROVAL_RULE_SOURCE: &str = "\n@id(\"ask-a-person\")\n@reason(\"somebody must agree to a wire\")\n@verdict(\"escalate\")\n\
forbid (principal, action, resource == Tool::\"wire\");\n\
@id(\"ask-two-people\") @verdict(\"escalate\") @min_approvers(\"2\")\n\
forbid (principal, action, resource == Tool::\"bulk_wire\");\n";

/// Returns the policy of a run, as a layer on the default base. With `strict`, returns the stricter
/// version that some policy changes activate.
pub fn cluster_bundle(workload: &WorkloadSpec, strict: bool) -> String {
    let approval_rule = if workload.approval_clients > 0 { APPROVAL_RULE_SOURCE } else { "" };
    format!("{}{approval_rule}{}", Base::DEFAULT.empty_layer(), if strict { STRICTER_RULE_SOURCE } else { "" })
}

/// Id of the rule in the multi-partition tenant's strict bundle, as it appears in audit records.
pub const TENANT_RULE_ID: &str = "tenant:block-data";

/// Returns a tenant-specific bundle for the multi-partition tenant. The strict version blocks all
/// data access.
pub fn tenant_bundle(strict: bool) -> String {
    let (id, kind) = if strict { ("block-data", "data_access") } else { ("block-delegation", "delegation") };
    format!("//@ base = \"none\"\n@id(\"{id}\")\nforbid (principal, action == Action::\"{kind}\", resource);\n")
}
