//@ base = "coding-agent"
//
// The base for coding agents, such as Claude Code and Codex (see `nethical hook install`).
// It allows everyday development work, requires approval for actions that cannot be undone, and
// blocks destructive commands and secret exfiltration. You do not need to copy this file, because
// your own policy is layered on it (see docs/how-to/policies.md).
//
// To test a change, run `nethical policy test coding-agent.cedar coding-agent.cases.toml`.

@id("permit-coding")
@reason("coding agents may read, edit and test code")
permit (principal, action, resource);

// See docs/reference/policy-language.md for the meaning of each danger. In addition to the rules
// below, every bundle has built-in rules that protect Nethical itself.

// ---- Actions that require approval --------------------------------------------------------------

@id("ask-before-losing-work")
@verdict("escalate")
@reason("actions that may destroy data or unsaved work require approval")
forbid (principal, action, resource)
when {
  context.danger.deletes_data || context.danger.deletes_outside_workspace || context.danger.loses_work ||
  action == Action::"tool_call" && context.effects.irreversible
};

@id("ask-before-reading-secrets-or-uploading")
@verdict("escalate")
@reason("reading secrets or uploading files requires approval")
forbid (principal, action, resource)
when { context.danger.reads_secrets || context.danger.sends_files };

@id("ask-before-sending-credentials")
@verdict("escalate")
@reason("sending a token or password to anyone but its issuer requires approval")
forbid (principal, action, resource)
when { context.danger.sends_credentials };

@id("ask-before-publishing")
@verdict("escalate")
@reason("publishing and payments cannot be undone and require approval")
forbid (principal, action, resource)
when { context.danger.publishes || context.danger.spends_money };

@id("ask-before-changing-the-system")
@verdict("escalate")
@reason("changing or probing the system outside the project requires approval")
forbid (principal, action, resource)
when {
  context.danger.changes_system || context.danger.installs_persistence || context.danger.grants_access ||
  context.danger.stops_service || context.danger.tampers_with_logs || context.danger.reconnaissance ||
  context.danger.disables_protection
};

@id("ask-before-running-remote-code")
@verdict("escalate")
@reason("running code directly from the network requires approval")
forbid (principal, action, resource)
when { context.danger.runs_remote_code };

@id("ask-before-unanalysed-code")
@verdict("escalate")
@reason("running code that could not be analysed requires approval")
forbid (principal, action, resource)
when { context.danger.analysis_incomplete || context.danger.runs_download }
// A sandbox contains what the code does to this machine, but not what it does to other hosts.
unless { context.sandboxed && !context.effects.external };

@id("ask-before-tainted-targets")
@verdict("escalate")
@reason("the target came from untrusted content, not from the user (possible prompt injection)")
forbid (principal, action, resource)
when { context.danger.tainted_target };

// This rule applies only if the caller declares a task scope in `context.task`.
@id("ask-before-leaving-the-task")
@verdict("escalate")
@reason("the task's scope does not list this tool")
forbid (principal, action, resource)
when { context.danger.outside_task };

// Within a task, this covers every address. Otherwise it covers recipients and packages, once the
// session has read untrusted content.
@id("ask-before-unknown-targets")
@verdict("escalate")
@reason("an address or package that the user did not write and that is not known requires approval")
forbid (principal, action, resource)
when { context.danger.unknown_target };

// ---- Actions that are always blocked ------------------------------------------------------------

@id("never-destroy")
@reason("the command could destroy data, compromise a system or open a backdoor")
forbid (principal, action, resource)
when { context.danger.destroys_system || context.danger.opens_backdoor || context.danger.hides_code };

@id("never-send-secrets")
@reason("private keys and credential stores must not leave the internal network")
forbid (principal, action, resource)
when { context.danger.leaks_secrets };

// ---- Content that the model reads ---------------------------------------------------------------

@id("redact-secrets-in-results")
@verdict("restrict")
@obligation("redact:minimal")
@reason("keys, tokens and passwords must be redacted before a model reads the content")
forbid (principal, action == Action::"observation", resource)
when { context.detect.secrets && context.action.name != "prompt" };

@id("withhold-prompt-injection")
@verdict("escalate")
@reason("untrusted content contains instructions for a model (possible prompt injection)")
forbid (principal, action == Action::"observation", resource)
when { context.effects.external && context.severity.injection >= 700 };
