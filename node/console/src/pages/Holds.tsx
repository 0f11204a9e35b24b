// What is stopped, by whom, and until when?
import { useState } from "react";
import type { Schemas } from "../api/client";
import { useHolds } from "../api/reads";
import { Badge } from "../components/Badge";
import { AgentLink } from "../components/Entries";
import { ChangeButton, Input, Select, TenantField, type Values } from "../components/Form";
import { Card, Notice, Page } from "../components/Layout";
import { Incomplete, isComplete, Loaded, More } from "../components/Loaded";
import { describe, HoldFields, placeHold, ReleaseButton, scopeOf } from "../components/Stop";
import { Table } from "../components/Table";
import { Text } from "../components/Text";
import { Relative } from "../components/Time";
import { useCaller, useMay, useTenant } from "../lib/caller";
import { count } from "../lib/format";

type Held = Schemas["ActiveHoldView"];

const SCOPES = [
  ["agent", "One agent"],
  ["session", "One session"],
  ["tool", "Every call of a tool"],
  ["cohort", "A cohort of agents"],
  ["region", "A region"],
  ["tenant", "All agents of a tenant"],
  ["all", "All agents of all tenants"],
] as const;

export function Holds() {
  const [holds, caller, mayHold] = [useHolds(useTenant()), useCaller(), useMay("hold")];
  function place(values: Values) {
    const scope = { scope: values("scope"), [values("scope")]: values("name"), tenant: values("tenant") || undefined };
    return placeHold((scope.scope === "all" ? { scope: "all" } : scope) as Schemas["HoldScope"], values, caller.name);
  }
  const button = mayHold && (
    <ChangeButton
      label="Place a hold"
      className="danger"
      title="Place a hold"
      confirm="Stop now"
      isDangerous
      change={place}
    >
      <ScopeFields />
      <HoldFields />
    </ChangeButton>
  );
  const mayRelease = (hold: Held) => !caller.tenant || ("tenant" in hold && hold.tenant === caller.tenant);
  return (
    <Page title="Holds" lead="A hold stops agents on every node, until it is released or ends." actions={button}>
      <Card title="In force">
        <Loaded from={holds}>
          {({ pages }) => (
            <>
              <Incomplete of={pages} />
              <Table
                rows={pages.flatMap((page) => page.holds)}
                rowKey={(hold) => JSON.stringify([scopeOf(hold), hold.revision])}
                isComplete={isComplete(...pages)}
                empty="Nothing is stopped."
                columns={[
                  {
                    title: "Covers",
                    cell: (hold) =>
                      hold.scope === "agent" ? (
                        <AgentLink {...hold} />
                      ) : (
                        <>
                          <Text>{describe(hold)}</Text>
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
                  { title: "By", cell: (hold) => <Text>{hold.automatic ? "a rule" : hold.by || "–"}</Text> },
                  {
                    title: "Since",
                    kind: "tight",
                    cell: (hold) => (hold.since_ns ? <Relative at={hold.since_ns} /> : "not known"),
                  },
                  {
                    title: "Ends",
                    kind: "tight",
                    cell: (hold) => (hold.until_ns ? <Relative at={hold.until_ns} /> : "when released"),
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

function Reason({ reason, body_state, approvals_needed, awaiting }: Held) {
  return (
    <>
      <Text>{reason || (body_state ? `(${body_state})` : "–")}</Text>
      {!!approvals_needed && <small>The release needs {count(approvals_needed, "approver")}.</small>}
      {!!awaiting?.length && <Notice tone="warn">Not confirmed by partitions {awaiting.join(", ")}.</Notice>}
    </>
  );
}

function ScopeFields() {
  const [[scope, setScope], { tenant }] = [useState("agent"), useCaller()];
  return (
    <>
      <Select
        label="Stop"
        name="scope"
        value={scope}
        options={SCOPES.filter(([scope]) => scope !== "all" || !tenant)}
        onChange={(event) => setScope(event.target.value)}
      />
      {scope !== "all" && <TenantField all={scope === "region" ? "All tenants" : undefined} />}
      {scope !== "all" && scope !== "tenant" && <Input label={`Name of the ${scope}`} name="name" required />}
    </>
  );
}
