// Example rules for an agent that books appointments for patients and staff. Each request
// identifies the user in its context:
// `"context": {"user": {"id": "mia", "roles": ["patient"], "patient_id": "p-7"}}`.
//
// To test the rules, run `nethical policy test clinic-agent.cedar clinic-agent.cases.toml`.

@id("permit-own-records")
@reason("patients may view their own records")
permit (principal, action == Action::"tool_call", resource == Tool::"get_patient")
when {
  context.user.roles.contains("patient") &&
  context.user has patient_id && context.args.patient_id == context.user.patient_id
};

@id("permit-staff")
@reason("staff may view all records and book appointments")
permit (principal, action == Action::"tool_call", resource)
when { context.user.roles.contains("staff") };

@id("permit-free-slots")
@reason("all users may view available appointments")
permit (principal, action == Action::"tool_call", resource == Tool::"get_slots");

@id("own-documents-only")
@reason("only the owner of a document may change it")
forbid (principal, action, resource in ResourceType::"document")
when { context.effects.writes }
unless { context.resource.owner == context.user.id };
