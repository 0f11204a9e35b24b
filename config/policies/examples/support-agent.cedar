// Example rules for a support agent that answers customers, issues refunds and sends email.
//
// To test them, run `nethical policy test support-agent.cedar support-agent.cases.toml`.

@id("permit-support")
@reason("the agent may answer customers, look up data, issue refunds and send email")
permit (principal, action in [Action::"message", Action::"model_call", Action::"tool_call"], resource);

@id("refunds-up-to-500")
@verdict("escalate")
@reason("refunds above 500 require approval")
forbid (principal, action, resource == Tool::"refund")
when { context.args.amount > 500 };

@id("mail-within-the-company")
@reason("email may be sent only to acme.example")
forbid (principal, action, resource == Tool::"send_email")
when { context.outside["acme.example"] };

@id("office-hours")
@verdict("escalate")
@reason("payments outside office hours (Monday to Friday, 09:00 to 17:00) require approval")
forbid (principal, action, resource)
when { context.effects.spends }
unless {
  context.time.hour >= 9 && context.time.hour < 17 &&
  !["saturday", "sunday"].contains(context.time.weekday)
};
