// Blends an agent's risk score with the score of an external classifier (see
// docs/how-to/external-detector.md). The classifier is consulted only in the gray zone from 400 to
// 600, where the risk score alone is inconclusive:
//
//   blended = 0.7 * risk score + 0.3 * classifier's score
//
// To test the rules, run `nethical policy test gray-zone.cedar gray-zone.cases.toml`.

// The example has no base, because the default base already restricts risky agents.
//@ base = "none"

@id("permit-all")
permit (principal, action, resource);

@id("gray-zone-blend")
@verdict("restrict")
@reason("the blend of the risk score and the classifier's score is 700 or more")
forbid (principal, action, resource)
when { context.agent.risk >= 400 && context.agent.risk <= 600 }
when { 7 * context.agent.risk + 3 * context.detector.score >= 7000 };

// This rule takes effect if detector.on_failure is "allow".
@id("gray-zone-unscanned")
@verdict("escalate")
@reason("the risk score is inconclusive and the classifier failed")
forbid (principal, action, resource)
when { context.agent.risk >= 400 && context.agent.risk <= 600 }
when { context.detector.failed };
