// Example rules that match findings by category and by OWASP id (see
// docs/reference/finding-categories.md).
//
// To test them, run `nethical policy test categories.cedar categories.cases.toml`.

@id("permit-all")
@reason("actions without findings are allowed")
permit (principal, action, resource);

@id("block-owasp-llm01")
@reason("possible prompt injection (OWASP LLM01)")
forbid (principal, action, resource)
when { context.owasp.LLM01 };

@id("review-privacy")
@verdict("escalate")
@reason("actions that involve personal data or credentials require approval")
forbid (principal, action, resource)
when { context.category.privacy };

@id("review-excessive-agency")
@verdict("escalate")
@reason("actions with far-reaching effects require approval (OWASP LLM06)")
forbid (principal, action, resource)
when { context.owasp.LLM06 };
