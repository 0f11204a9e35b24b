// Why is this agent refused, what did it do, and is it stopped?
import { Link } from "wouter";
import type { Schemas } from "../api/client";
import { actionOf, useEntries, useHolds, useStats } from "../api/reads";
import { Badge } from "../components/Badge";
import { EntryTable, rowOf, SessionLink } from "../components/Entries";
import { Card, Notice, Page } from "../components/Layout";
import { Failure, Incomplete, isComplete, Loaded } from "../components/Loaded";
import { type Period, PeriodPicker, usePeriod } from "../components/Period";
import { describe, ReleaseButton, StopButton } from "../components/Stop";
import { Table } from "../components/Table";
import { Text } from "../components/Text";
import { Tile, Totals } from "../components/Tiles";
import { Relative } from "../components/Time";
import { address, useParam } from "../lib/address";
import { useTenant } from "../lib/caller";
import { number } from "../lib/format";
import { useAgent } from "./Agents";

/** Entries that are read, for the table and for the names of recent sessions. */
const RECENT = 100;

export function Agent() {
  const [tenant = "", [agent = ""], period] = [useTenant(), useParam("agent"), usePeriod("7d")];
  const [state, stats] = [
    useAgent(tenant, agent),
    useStats({ tenant, agent, from: period.from, by: "rule", sort: "blocked" }),
  ];
  const entries = useEntries({ tenant, agent, limit: RECENT }, 10_000);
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
      {state.data?.known && !state.error && <Badge>{state.data.state}</Badge>} Agent of <Text>{tenant}</Text>
    </>
  );
  return (
    <Page
      title={agent}
      lead={lead}
      back={{ label: "Agents", href: address("/agents", { tenant, period: period.name }) }}
      actions={actions}
    >
      <Failure error={state.error} />
      {state.data?.known === false && <Notice tone="warn">No agent of this name has acted.</Notice>}
      <Held tenant={tenant} agent={agent} />
      <div className="tiles">
        <Totals stats={stats} />
        <Tile
          label="Risk now, of 1,000"
          value={state.data && !state.error ? `${state.data.risk} ${state.data.tier}` : undefined}
        />
      </div>
      <div className="halves">
        <Card title={`Why it was refused in ${period.label}`}>
          <Loaded from={stats}>{(stats) => <Rules stats={stats} filter={{ tenant, agent }} period={period} />}</Loaded>
        </Card>
        <Card title="Recent sessions">
          <Loaded from={entries}>
            {({ pages }) => (
              <Sessions entries={pages.flatMap((page) => page.entries)} isComplete={isComplete(...pages)} />
            )}
          </Loaded>
        </Card>
      </div>
      <Card
        title="Latest entries"
        actions={<Link href={address("/decisions", { tenant, agent })}>All its decisions</Link>}
      >
        <Loaded from={entries}>
          {({ pages }) => (
            <>
              <Incomplete of={pages} />
              <EntryTable
                hideAgent
                rows={pages
                  .flatMap((page) => page.entries)
                  .slice(0, 20)
                  .map(rowOf)}
                isComplete={isComplete(...pages)}
                empty="It has done nothing yet."
              />
            </>
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

/** The holds that stop the agent whatever it does. */
function Held({ tenant, agent }: { tenant: string; agent: string }) {
  const holds = useHolds(tenant).data?.pages.flatMap((page) => page.holds) ?? [];
  return holds
    .filter((hold) => (hold.scope === "agent" ? hold.agent === agent : hold.scope === "tenant" || hold.scope === "all"))
    .map((hold) => (
      <Notice key={`${hold.scope} ${hold.revision}`} tone="bad">
        <strong>{hold.effect === "block" ? "Stopped" : "Restricted"}</strong>{" "}
        {hold.since_ns && <Relative at={hold.since_ns} />}
        <Text>{`${hold.scope === "agent" ? "" : ` with ${describe(hold)}`}${hold.by ? ` by ${hold.by}` : ""}${hold.reason ? `: ${hold.reason}` : ""}`}</Text>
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
    const name = <Text>{rule === "(hold)" ? "It was stopped by a hold" : rule}</Text>;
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
        empty="It was never refused in this period."
        columns={[
          { title: "Rule or limit", cell: cause },
          { title: "Refused", kind: "number", cell: (row) => number(row.blocked) },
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
      empty={`Its last ${RECENT} entries name no session.`}
      columns={[
        { title: "Session", cell: (action) => <SessionLink {...action} /> },
        { title: "Last action", kind: "tight", cell: ({ at }) => <Relative at={at} /> },
      ]}
    />
  );
}
