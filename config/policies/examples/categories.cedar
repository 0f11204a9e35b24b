// Rules by category and by OWASP id (docs/reference/finding-categories.md). Try them with
// `nethical policy test categories.cedar categories.cases.toml`.

@id("permit-all")
@reason("actions without findings are allowed")
permit (principal, action, resource);

@id("block-owasp-llm01")
@reason("possible prompt injection (OWASP LLM01)")
forbid (principal, action, resource)
when { context.owasp.LLM01 };

@id("review-privacy")
@verdict("escalate")
@reason("personal data and credentials need approval")
forbid (principal, action, resource)
when { context.category.privacy };

@id("review-excessive-agency")
@verdict("escalate")
@reason("actions with far-reaching effects need approval (OWASP LLM06)")
forbid (principal, action, resource)
when { context.owasp.LLM06 };
