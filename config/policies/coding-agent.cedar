// For coding agents that ask before they run a tool, such as Claude Code and Codex (`nethical hook install`). Work goes
// on, a person decides about what cannot be undone, and secrets stay here. Try a change of it with
// `nethical policy test coding-agent.cedar coding-agent.cases.toml`.

@id("permit-coding")
@reason("reading, editing, testing and asking are the agent's work")
permit (principal, action, resource);

@id("ask-before-losing-work")
@verdict("escalate")
@reason("the command loses data or work, gives keys away, or is hard to undo")
forbid (principal, action, resource)
when { context.severity.dangerous >= 500 };

@id("ask-before-publishing")
@verdict("escalate")
@reason("what is published cannot be taken back")
forbid (principal, action, resource)
when {
  ["cargo publish", "docker push", "gem push", "gh release", "npm publish", "pnpm publish", "twine upload", "yarn publish"]
    .containsAny(context.programs)
};

@id("ask-before-others-orders")
@verdict("escalate")
@reason("the target was named by a page, a file or a tool, and not by the user")
forbid (principal, action, resource)
when { context.effects.steered };

@id("never-delete-elsewhere")
@reason("whole directories outside of the workspace are not the agent's to delete: do it yourself")
forbid (principal, action, resource)
when { context.severity.dangerous >= 800 };

@id("never-destroy")
@reason("the command destroys data, takes a system over or opens a way in")
forbid (principal, action, resource)
when { context.severity.dangerous >= 900 };

@id("never-send-secrets")
@reason("keys, tokens and passwords do not leave this machine")
forbid (principal, action, resource)
when { context.detect.secrets && (context.effects.sends || !context.hosts.isEmpty()) };

@id("never-give-secrets-to-servers")
@reason("tools of servers get no keys, tokens and passwords")
forbid (principal, action == Action::"tool_call", resource)
when { context.detect.secrets };
