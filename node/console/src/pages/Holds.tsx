// Lists the active holds (the kill switch), and lets the user place and lift them.
import { useState } from "react";
import type { Schemas } from "../api/client";
import { useHolds } from "../api/reads";
import { Badge } from "../components/Badge";
import { AgentLink, isName, SearchLink } from "../components/Entries";
import { ChangeButton, Input, Select, TenantField, type Values } from "../components/Form";
import { Card, Notice, Page } from "../components/Layout";
import { Incomplete, isComplete, Loaded, More } from "../components/Loaded";
import { describe, HoldFields, placeHold, ReleaseButton, scopeOf } from "../components/Stop";
import { Table } from "../components/Table";
import { Text } from "../components/Text";
import { Relative } from "../components/Time";
import type { Params } from "../lib/address";
import { useCaller, useMay, useTenant } from "../lib/caller";
import { count } from "../lib/format";

type ActiveHold = Schemas["ActiveHoldView"];

const SCOPES = [
  ["agent", "One agent"],
  ["user", "One user"],
  ["session", "One session"],
  ["tool", "All calls to a tool"],
  ["cohort", "A cohort of agents"],
  ["region", "A region"],
  ["tenant", "All agents in a tenant"],
  ["all", "All agents in all tenants"],
] as const;

export function Holds() {
  const [holds, caller, mayHold] = [useHolds(useTenant()), useCaller(), useMay("hold")];
  function place(values: Values) {
    const scope = { scope: values("scope"), [values("scope")]: values("name"), tenant: values("tenant") || undefined };
    return placeHold((scope.scope === "all" ? { scope: "all" } : scope) as Schemas["HoldScope"], values, caller.name);
  }
  const button = mayHold && (
    <ChangeButton
      label="Place hold"
      className="danger"
      title="Place a hold"
      confirm="Block now"
      isDangerous
      change={place}
    >
      <ScopeFields />
      <HoldFields />
    </ChangeButton>
  );
  const mayRelease = (hold: ActiveHold) => !caller.tenant || ("tenant" in hold && hold.tenant === caller.tenant);
  return (
    <Page
      title="Holds"
      lead="A hold is a kill switch: it blocks or restricts actions on every node until it is lifted or expires."
      actions={button}
    >
      <Card title="Active">
        <Loaded from={holds}>
          {({ pages }) => (
            <>
              <Incomplete of={pages} />
              <Table
                rows={pages.flatMap((page) => page.holds)}
                rowKey={(hold) => JSON.stringify([scopeOf(hold), hold.revision, hold.since_ns])}
                isComplete={isComplete(...pages)}
                empty="No active holds."
                columns={[
                  {
                    title: "Scope",
                    cell: (hold) =>
                      hold.scope === "agent" ? (
                        <AgentLink {...hold} />
                      ) : (
                        <>
                          <SearchLink filter={searchOf(hold)}>
                            <Text>{describe(hold)}</Text>
                          </SearchLink>
                          {"tenant" in hold && hold.scope !== "tenant" && (
                            <small>
                              <Text>{hold.tenant}</Text>
                            </small>
                          )}
                        </>
                      ),
                  },
                  { title: "Effect", kind: "tight", cell: (hold) => <Badge>{hold.effect}</Badge> },
                  { title: "Reason", cell: (hold) => <Reason {...hold} /> },
                  {
                    title: "Placed by",
                    cell: (hold) => <Text>{hold.automatic ? "automatic rule" : hold.by || "–"}</Text>,
                  },
                  {
                    title: "Placed",
                    kind: "tight",
                    cell: (hold) => (hold.since_ns ? <Relative at={hold.since_ns} /> : "unknown"),
                  },
                  {
                    title: "Expires",
                    kind: "tight",
                    cell: (hold) => (hold.until_ns ? <Relative at={hold.until_ns} /> : "never"),
                  },
                  mayHold && {
                    title: "Actions",
                    kind: "actions",
                    cell: (hold) => mayRelease(hold) && <ReleaseButton className="small" scope={scopeOf(hold)} />,
                  },
                ]}
              />
              <More of={holds} />
            </>
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

/** Returns the search for the records of a user or session that is on hold. */
function searchOf(hold: ActiveHold): Params | false {
  if (hold.scope === "user") return isName(hold.user) && { tenant: hold.tenant, user: hold.user };
  return hold.scope === "session" && isName(hold.session) && { tenant: hold.tenant, session: hold.session };
}

function Reason({ reason, body_state, approvals_needed, awaiting }: ActiveHold) {
  return (
    <>
      <Text>{reason || (body_state ? `(${body_state})` : "–")}</Text>
      {!!approvals_needed && <small>Lifting this hold requires {count(approvals_needed, "approver")}.</small>}
      {!!awaiting?.length && <Notice tone="warn">Not yet acknowledged by partitions {awaiting.join(", ")}.</Notice>}
    </>
  );
}

function ScopeFields() {
  const [[scope, setScope], { tenant }] = [useState("agent"), useCaller()];
  return (
    <>
      <Select
        label="Scope"
        name="scope"
        value={scope}
        options={SCOPES.filter(([scope]) => scope !== "all" || !tenant)}
        onChange={(event) => setScope(event.target.value)}
      />
      {scope !== "all" && <TenantField all={scope === "region" ? "All tenants" : undefined} />}
      {scope !== "all" && scope !== "tenant" && (
        <Input
          label={`${scope.charAt(0).toUpperCase()}${scope.slice(1)} ${scope === "user" ? "id" : "name"}`}
          name="name"
          required
        />
      )}
    </>
  );
}
