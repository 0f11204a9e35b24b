// Example rules for a coding agent that works on the repository in /srv/shop.
//
// To test them, run `nethical policy test coding-agent.cedar coding-agent.cases.toml`.

//@ base = "coding-agent"

@id("write-in-the-workspace")
@reason("files outside /srv/shop and /tmp must not be changed")
forbid (principal, action, resource)
when { context.changes_outside["/srv/shop, /tmp"] };

@id("publishing-needs-a-person")
@verdict("escalate")
@reason("publishing a package cannot be undone and requires approval")
forbid (principal, action, resource)
when { ["npm publish", "cargo publish", "twine upload"].containsAny(context.programs) };

@id("no-dangerous-commands")
@reason("the command could destroy data, compromise a system or open a backdoor")
forbid (principal, action, resource)
when { context.severity.dangerous >= 900 };
