// Replaces the names of people with [PERSON] before an action proceeds. See
// docs/how-to/external-detector.md.

@id("redact-names")
@verdict("restrict")
@obligation("redact")
@reason("the action contains a person's name")
forbid (principal, action, resource)
when { context.detector.entities.contains("PERSON") };
