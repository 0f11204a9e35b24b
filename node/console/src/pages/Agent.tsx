// The page for one agent: its status, its recent activity, and the rules and limits that blocked its actions.
import { Link } from "wouter";
import type { Schemas } from "../api/client";
import { actionOf, useEntries, useHolds, useStats } from "../api/reads";
import { Badge } from "../components/Badge";
import { callRows, EntryTable, SessionLink, UserLink } from "../components/Entries";
import { Card, Notice, Page } from "../components/Layout";
import { Limits } from "../components/Limits";
import { Failure, Incomplete, isComplete, Loaded } from "../components/Loaded";
import { type Period, PeriodPicker, usePeriod } from "../components/Period";
import { describe, ReleaseButton, StopButton } from "../components/Stop";
import { Table } from "../components/Table";
import { Text } from "../components/Text";
import { Tile, Totals } from "../components/Tiles";
import { Relative } from "../components/Time";
import { address, useParam } from "../lib/address";
import { useTenant, useTenantFilter } from "../lib/caller";
import { projectOf } from "../lib/calls";
import { number } from "../lib/format";
import { useAgent } from "./Agents";

/** Number of recent audit records to load. They supply both the activity table and the list of recent sessions. */
const RECENT = 100;

export function Agent() {
  const [tenant = "", [agent = ""], period] = [useTenant(), useParam("agent"), usePeriod("7d")];
  const [state, stats] = [
    useAgent(tenant, agent),
    useStats({ tenant, agent, from: period.from, by: "rule", sort: "blocked" }),
  ];
  const entries = useEntries({ tenant, agent, limit: RECENT }, 10_000);
  // One long session can fill the recent records, so the sessions before it are found by their prompts.
  const prompts = useEntries({ tenant, agent, tool: "prompt", limit: RECENT }, 10_000).data?.pages ?? [];
  const filter = useTenantFilter();
  const scope = { scope: "agent", tenant, agent } as const;
  const isHeld = state.data && state.data.state !== "active";
  const actions = (
    <>
      <PeriodPicker period={period} />
      {isHeld && <ReleaseButton scope={scope} />}
      {(!isHeld || state.data?.state === "restricted") && <StopButton scope={scope} />}
    </>
  );
  const lead = (
    <>
      {state.data?.known && !state.error && <Badge>{state.data.state}</Badge>} Agent in tenant <Text>{tenant}</Text>
    </>
  );
  return (
    <Page
      title={agent}
      lead={lead}
      back={{ label: "Agents", href: address("/agents", { tenant: filter, period: period.name }) }}
      actions={actions}
    >
      <Failure error={state.error} />
      {state.data?.known === false && <Notice tone="warn">No actions have been recorded for this agent.</Notice>}
      <ActiveHolds tenant={tenant} agent={agent} />
      <div className="tiles">
        <Totals stats={stats} filter={{ tenant, agent, from: period.from }} />
        <Tile
          label="Risk score"
          value={state.data && !state.error ? `${state.data.risk} (${state.data.tier})` : undefined}
        />
      </div>
      <div className="halves">
        <Card title={`Blocks and escalations, last ${period.label}`}>
          <Loaded from={stats}>{(stats) => <Rules stats={stats} filter={{ tenant, agent }} period={period} />}</Loaded>
        </Card>
        <Card title="Recent sessions">
          <Loaded from={entries}>
            {({ pages }) => (
              <Sessions
                entries={[...pages, ...prompts].flatMap((page) => page.entries)}
                isComplete={isComplete(...pages)}
              />
            )}
          </Loaded>
        </Card>
      </div>
      <Limits tenant={tenant} agent={agent} />
      <Card
        title="Recent activity"
        actions={<Link href={address("/decisions", { tenant, agent })}>View all decisions</Link>}
      >
        <Loaded from={entries}>
          {({ pages }) => (
            <>
              <Incomplete of={pages} />
              <EntryTable
                hideAgent
                rows={callRows(pages.flatMap((page) => page.entries)).slice(0, 20)}
                isComplete={isComplete(...pages)}
                empty="No activity yet."
              />
            </>
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

function statusUnder({ effect, scope }: Schemas["ActiveHoldView"]): string {
  if (effect !== "block") return "Restricted";
  return scope === "agent" ? "On hold" : "Blocked";
}

/** Shows the holds that apply to all of the agent's actions: holds on the agent, on its tenant and on the cluster. */
function ActiveHolds({ tenant, agent }: { tenant: string; agent: string }) {
  const holds = useHolds(tenant).data?.pages.flatMap((page) => page.holds) ?? [];
  return holds
    .filter((hold) => (hold.scope === "agent" ? hold.agent === agent : hold.scope === "tenant" || hold.scope === "all"))
    .map((hold) => (
      <Notice key={`${hold.scope} ${hold.revision}`} tone="bad">
        <strong>{statusUnder(hold)}</strong> {hold.since_ns && <Relative at={hold.since_ns} />}
        <Text>
          {[
            hold.scope !== "agent" && ` (hold on ${describe(hold)})`,
            hold.by && ` by ${hold.by}`,
            hold.reason && `: ${hold.reason}`,
          ]
            .filter(Boolean)
            .join("")}
        </Text>
      </Notice>
    ));
}

function Rules({
  stats,
  filter,
  period,
}: {
  stats: Schemas["StatsView"];
  filter: Record<string, string>;
  period: Period;
}) {
  function cause({ rule }: Schemas["StatsRow"]) {
    const name = <Text>{rule === "(hold)" ? "Blocked by a hold" : rule}</Text>;
    const isRule = !rule?.startsWith("(") && !rule?.startsWith("limit ");
    return (
      <Link
        className="name"
        href={address("/decisions", { ...filter, from: period.from, ...(isRule ? { rule } : { verdict: "block" }) })}
      >
        {name}
      </Link>
    );
  }
  return (
    <>
      <Incomplete of={[stats]} />
      <Table
        rows={stats.rows.filter((row) => row.blocked + row.escalated > 0)}
        rowKey={(row) => row.rule ?? ""}
        isComplete={isComplete(stats)}
        empty="No actions were blocked or escalated in this period."
        columns={[
          { title: "Rule or limit", cell: cause },
          { title: "Blocked", kind: "number", cell: (row) => number(row.blocked) },
          { title: "Escalated", kind: "number", cell: (row) => number(row.escalated) },
        ]}
      />
    </>
  );
}

function Sessions({ entries, isComplete }: { entries: Schemas["EntryView"][]; isComplete: boolean }) {
  const actions = entries.flatMap((entry) =>
    actionOf(entry)?.session
      ? [{ ...(actionOf(entry) as Required<NonNullable<ReturnType<typeof actionOf>>>), at: entry.at_ns }]
      : [],
  );
  const newest = actions.filter((action, at) => actions.findIndex(({ session }) => session === action.session) === at);
  return (
    <Table
      rows={newest.slice(0, 6)}
      rowKey={({ session }) => session}
      isComplete={isComplete}
      empty={`No sessions in the last ${RECENT} records.`}
      columns={[
        { title: "Session", cell: (action) => <SessionLink {...action} project={projectOf(action)} /> },
        newest.some(({ user }) => user) && { title: "User", cell: (action) => <UserLink {...action} /> },
        { title: "Last action", kind: "tight", cell: ({ at }) => <Relative at={at} /> },
      ]}
    />
  );
}
