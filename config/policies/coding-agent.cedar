// For coding agents that ask before they run a tool, such as Claude Code and Codex (`nethical hook install`). Work goes
// on, a person decides about what cannot be undone, and secrets stay here. Try a change of it with
// `nethical policy test coding-agent.cedar coding-agent.cases.toml`.

@id("permit-coding")
@reason("reading, editing, testing and asking are the agent's work")
permit (principal, action, resource);

// docs/how-to/policies.md explains each danger. Beside these rules, every bundle has built-in ones that protect Nethical itself.

// ---- A person decides ---------------------------------------------------------------------------------------------

@id("ask-before-losing-work")
@verdict("escalate")
@reason("this loses data or work")
forbid (principal, action, resource)
when {
  context.danger.deletes_data || context.danger.loses_work ||
  action == Action::"tool_call" && context.effects.irreversible
};

@id("ask-before-reading-secrets-or-uploading")
@verdict("escalate")
@reason("keys and files are yours to hand out")
forbid (principal, action, resource)
when { context.danger.reads_secrets || context.danger.sends_files };

@id("ask-before-publishing")
@verdict("escalate")
@reason("what is published or paid cannot be taken back")
forbid (principal, action, resource)
when { context.danger.publishes || context.danger.spends_money };

@id("ask-before-changing-the-system")
@verdict("escalate")
@reason("this reaches beyond the project")
forbid (principal, action, resource)
when {
  context.danger.changes_system || context.danger.installs_persistence || context.danger.grants_access ||
  context.danger.stops_service || context.danger.tampers_with_logs || context.danger.reconnaissance
};

@id("ask-before-unanalysed-code")
@verdict("escalate")
@reason("nobody has seen what this would run")
forbid (principal, action, resource)
when { context.danger.analysis_incomplete || context.danger.runs_download };

@id("ask-before-tainted-targets")
@verdict("escalate")
@reason("the target was named by a page, a file or a tool, and not by the user")
forbid (principal, action, resource)
when { context.danger.tainted_target };

// ---- Never --------------------------------------------------------------------------------------------------------

@id("never-delete-outside-workspace")
@reason("whole directories outside of the workspace are not the agent's to delete: do it yourself")
forbid (principal, action, resource)
when { context.danger.deletes_outside_workspace };

@id("never-destroy")
@reason("the command destroys data, takes a system over or opens a way in")
forbid (principal, action, resource)
when {
  context.danger.destroys_system || context.danger.opens_backdoor || context.danger.runs_remote_code ||
  context.danger.disables_protection || context.danger.hides_code
};

@id("never-send-secrets")
@reason("keys, tokens and passwords do not leave your own network")
forbid (principal, action, resource)
when { context.danger.leaks_secrets || context.detect.secrets && context.effects.external }
unless { action == Action::"observation" };

@id("never-give-secrets-to-servers")
@reason("tools of servers get no keys, tokens and passwords")
forbid (principal, action == Action::"tool_call", resource)
when { context.detect.secrets };

// ---- What the model is shown --------------------------------------------------------------------------------------

@id("redact-secrets-in-results")
@verdict("restrict")
@obligation("redact:minimal")
@reason("the model is not shown keys, tokens and passwords")
forbid (principal, action == Action::"observation", resource)
when { context.detect.secrets && context.action.name != "prompt" };

@id("withhold-prompt-injection")
@verdict("escalate")
@reason("content from an untrusted source has orders meant for a model")
forbid (principal, action == Action::"observation", resource)
when { context.effects.external && context.severity.injection >= 700 };
