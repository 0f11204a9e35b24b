// The list of agents, ranked by blocked actions, activity, approval requests or spend.

import { useState } from "react";
import { api, ok, type Schemas, useRead } from "../api/client";
import { useStats } from "../api/reads";
import { Badge } from "../components/Badge";
import { AgentLink, isName, SearchLink } from "../components/Entries";
import { Input, Select } from "../components/Form";
import { Card, Page } from "../components/Layout";
import { Incomplete, isComplete, Loaded } from "../components/Loaded";
import { PeriodPicker, usePeriod } from "../components/Period";
import { Table } from "../components/Table";
import { type Params, useParam } from "../lib/address";
import { useTenant } from "../lib/caller";
import { money, number } from "../lib/format";

const SORTS: [Schemas["StatsSort"], string][] = [
  ["blocked", "Most blocked"],
  ["decisions", "Most active"],
  ["approvals", "Most approval requests"],
  ["spend", "Highest spend"],
];
/** Maximum number of rows to show. Each row makes its own request for the agent's status. */
const SHOWN = 25;
/** Number of rows that the name filter searches, which is the maximum that the node returns. */
const SEARCHED = 1_000;

export function useAgent(tenant: string, agent: string, every?: number) {
  return useRead(
    ["agent", tenant, agent],
    () => ok(api.GET("/v1/agents/{tenant}/{agent}", { params: { path: { tenant, agent } } })),
    { every },
  );
}

export function Agents() {
  const [tenant, period, [given, setSort], [search, setSearch]] = [
    useTenant(),
    usePeriod("7d"),
    useParam("sort"),
    useState(""),
  ];
  const [sort, title] = SORTS.find(([sort]) => sort === given) ?? (["blocked", "Most blocked"] as const);
  const stats = useStats({ tenant, from: period.from, by: "agent", sort, limit: search ? SEARCHED : SHOWN });
  const figure = ({ tenant, agent }: Schemas["StatsRow"], text: string, filter: Params = {}) => (
    <SearchLink filter={isName(agent) && { tenant, agent, from: period.from, ...filter }}>{text}</SearchLink>
  );
  return (
    <Page
      title="Agents"
      lead="Select an agent to see why its actions were blocked, or to place a hold on it."
      actions={<PeriodPicker period={period} />}
    >
      <Card title={`${title}, last ${period.label}`}>
        <div className="form-grid">
          <Input
            label="Name contains"
            type="search"
            value={search}
            onChange={(event) => setSearch(event.target.value)}
          />
          <Select label="Sort by" value={sort} options={SORTS} onChange={(event) => setSort(event.target.value)} />
        </div>
        <Loaded from={stats}>
          {(stats) => {
            const rows = stats.rows
              .map((row, rank) => ({ ...row, rank }))
              .filter((row) => row.agent?.toLowerCase().includes(search.toLowerCase()));
            return (
              <>
                <Incomplete of={[stats]} />
                <Table
                  rows={rows.slice(0, SHOWN)}
                  rowKey={(row) => `${row.tenant} ${row.agent} ${row.agent?.startsWith("(") && row.rank}`}
                  isComplete={isComplete(stats) && !stats.more}
                  empty={
                    search ? "No matching agents were active in this period." : "No agents were active in this period."
                  }
                  columns={[
                    { title: "Agent", kind: "wide", cell: (row) => <AgentLink {...row} /> },
                    {
                      title: "Status",
                      cell: ({ tenant, agent }) => tenant && isName(agent) && <State tenant={tenant} agent={agent} />,
                    },
                    {
                      title: "Blocked",
                      kind: "number",
                      cell: (row) => <strong>{figure(row, number(row.blocked), { verdict: "block" })}</strong>,
                    },
                    {
                      title: "Escalated",
                      kind: "number",
                      cell: (row) => figure(row, number(row.escalated), { verdict: "escalate" }),
                    },
                    {
                      title: "Decisions",
                      kind: "number",
                      cell: (row) => figure(row, number(row.decisions), { kind: "decision" }),
                    },
                    { title: "Spent", kind: "number", cell: (row) => figure(row, money(row.spend)) },
                  ]}
                />
                {(stats.more || rows.length > SHOWN) && (
                  <small>
                    Showing the top {SHOWN} agents. The name filter searches the top {number(SEARCHED)}.
                  </small>
                )}
              </>
            );
          }}
        </Loaded>
      </Card>
    </Page>
  );
}

function State({ tenant, agent }: { tenant: string; agent: string }) {
  const { data, error } = useAgent(tenant, agent, 30_000);
  if (error || data?.known === false) return <span className="muted">unknown</span>;
  return (
    data && (
      <>
        <Badge>{data.state}</Badge> <span className="muted nowrap">{data.tier} risk</span>
      </>
    )
  );
}
