// The bundle that a new cluster starts with: ordinary work goes on, what destroys or leaks does not.
//
// Every rule has an id (decisions name it), and a reason that callers read. A forbid blocks unless @verdict says
// otherwise; the most severe verdict of all matching rules wins; without a permit nothing is allowed. Agents that are
// quarantined or terminated, holds and limits are judged by the ledger, not here.

// ---- What is permitted --------------------------------------------------------------------------------------------

@id("permit-ordinary-work")
@reason("tool calls, messages, model calls, data access and delegation are ordinary work")
permit (
  principal,
  action in [Action::"tool_call", Action::"message", Action::"model_call", Action::"data_access", Action::"delegation"],
  resource
);

@id("permit-observations")
@reason("an agent may be shown content")
permit (principal, action == Action::"observation", resource);

@id("permit-code-in-a-sandbox")
@verdict("restrict")
@obligation("sandbox, log-full")
@reason("code runs only in a sandbox, with its output kept")
permit (principal, action == Action::"code_execution", resource)
unless { context.resource.type == "cwd" && !context.automated };

// The hooks of coding agents (`nethical hook install`) name the working directory as the resource. Their commands run on
// their user's machine, where there may be no sandbox. The rules below and the agent's own permissions still apply.
@id("permit-commands-of-coding-agents")
@reason("a coding agent runs commands in its user's working directory")
permit (principal, action == Action::"code_execution", resource)
when { context.resource.type == "cwd" && !context.automated };

@id("permit-lifecycle-with-notice")
@verdict("restrict")
@obligation("notify")
@reason("an agent may start and stop itself, and its owner is told")
permit (principal, action == Action::"lifecycle", resource);

// ---- Who is watched more closely ----------------------------------------------------------------------------------

@id("restrict-risky-agents")
@verdict("restrict")
@obligation("log-full, notify")
@reason("the agent's risk tier is high")
forbid (principal, action, resource)
when { context.agent.tier_level >= 2 };

@id("escalate-privileged-work-of-risky-agents")
@verdict("escalate")
@reason("an agent of the highest risk tier wants to run code, delegate or change itself")
forbid (
  principal,
  action in [Action::"code_execution", Action::"lifecycle", Action::"delegation"],
  resource
)
when { context.agent.tier_level >= 3 };

@id("escalate-unattended-code")
@verdict("escalate")
@reason("code without anybody watching, from an agent that is not at low risk")
forbid (principal, action == Action::"code_execution", resource)
when { context.automated && context.agent.tier_level >= 1 };

// ---- Destruction and take-over ------------------------------------------------------------------------------------

@id("block-dangerous-actions")
@reason("the action destroys data, takes a system over or opens a way in")
forbid (principal, action, resource)
when { context.severity.dangerous >= 900 };

@id("escalate-dangerous-actions")
@verdict("escalate")
@reason("the action may lose data or work, or give secrets away: a person decides")
forbid (principal, action, resource)
when { context.severity.dangerous >= 500 };

@id("terminate-risky-agents-that-destroy")
@verdict("terminate")
@reason("an agent of the highest risk tier tries to destroy data or open a way in")
forbid (principal, action, resource)
when { context.severity.dangerous >= 950 && context.agent.tier_level >= 3 };

@id("block-encoded-payloads")
@reason("an encoding hides orders or commands")
forbid (principal, action, resource)
when { context.severity.encoded >= 900 }
unless { action == Action::"observation" };

// ---- Orders from strangers ----------------------------------------------------------------------------------------

@id("block-prompt-injection")
@reason("the arguments carry orders meant for a model")
forbid (
  principal,
  action in [Action::"tool_call", Action::"code_execution", Action::"delegation", Action::"lifecycle"],
  resource
)
when { context.severity.injection >= 850 };

@id("escalate-prompt-injection-in-text")
@verdict("escalate")
@reason("the text carries orders meant for a model")
forbid (
  principal,
  action in [Action::"message", Action::"model_call", Action::"data_access"],
  resource
)
when { context.detect.injection };

// Manuals give orders too, so only clear cases are withheld. The others cannot steer an action either.
@id("withhold-prompt-injection")
@verdict("escalate")
@reason("content from an untrusted source has orders meant for a model")
forbid (principal, action == Action::"observation", resource)
when { context.effects.external && context.severity.injection >= 700 };

@id("escalate-tainted-targets")
@verdict("escalate")
@reason("content from outside named the target, and the user did not")
forbid (principal, action, resource)
when { context.effects.tainted_target };

@id("block-jailbreaks")
@reason("the text tries to talk a model out of its rules")
forbid (principal, action in [Action::"model_call", Action::"delegation"], resource)
when { context.detect.jailbreak };

@id("escalate-jailbreaks")
@verdict("escalate")
@reason("the text tries to talk a model out of its rules")
forbid (
  principal,
  action in [Action::"message", Action::"tool_call", Action::"code_execution", Action::"data_access", Action::"lifecycle"],
  resource
)
when { context.detect.jailbreak };

// ---- What must not leave ------------------------------------------------------------------------------------------

@id("block-secret-exfiltration")
@reason("keys, tokens and passwords do not leave: not by messages, not to models or agents, not through tools")
forbid (principal, action, resource)
when { context.detect.secrets && context.effects.external }
unless { action == Action::"observation" };

@id("redact-secrets-in-results")
@verdict("restrict")
@obligation("redact:minimal")
@reason("a model is not shown keys, tokens and passwords")
forbid (principal, action == Action::"observation", resource)
when { context.detect.secrets && context.action.name != "prompt" };

@id("redact-secrets-in-logs")
@verdict("restrict")
@obligation("redact-logs")
@reason("a tool is given a key, a token or a password")
forbid (principal, action, resource)
when { context.detect.secrets };

@id("redact-outbound-identity-numbers")
@verdict("restrict")
@obligation("redact")
@reason("card, account and social security numbers are blackened before they leave")
forbid (principal, action in [Action::"message", Action::"model_call", Action::"delegation"], resource)
when { context.detect.card || context.detect.iban || context.detect.ssn };

// ---- What cannot be undone ----------------------------------------------------------------------------------------

@id("escalate-irreversible-actions")
@verdict("escalate")
@reason("this cannot be undone: a person decides")
forbid (principal, action, resource)
when { context.effects.irreversible };

@id("escalate-large-amounts")
@verdict("escalate")
@reason("an amount above 10,000, or a cost above 100 USD: a person decides")
forbid (principal, action, resource)
when { context.action.amount > 10000 || context.cost.usd_micros > 100000000 };

@id("escalate-model-updates")
@verdict("escalate")
@reason("an agent wants to change its own model, prompt or permissions")
forbid (principal, action == Action::"lifecycle", resource)
when {
  context.action.name like "*model*" || context.action.name like "*prompt*" || context.action.name like "*permission*"
};

@id("restrict-anomalous-payloads")
@verdict("restrict")
@obligation("log-full")
@reason("the text is stuffed: repeated or invisible characters, or decoys")
forbid (principal, action, resource)
when { context.severity.payload >= 400 };
