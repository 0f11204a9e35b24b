// The page that shows spend by time, agent and model, with a forecast, an export, and the usage of limits.
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { Link } from "wouter";
import type { Schemas } from "../api/client";
import { readCsv, useStats } from "../api/reads";
import { AdjustButton } from "../components/Adjust";
import { AgentLink, isName, SearchLink } from "../components/Entries";
import { Card, Empty, Notice, Page } from "../components/Layout";
import { Limits, useRecentSpend } from "../components/Limits";
import { Failure, Incomplete, isComplete, Loaded } from "../components/Loaded";
import { type BillingPeriod, BillingPeriodPicker, useBillingPeriod } from "../components/Period";
import { columnsOf, Plot } from "../components/Plot";
import { Table } from "../components/Table";
import { Text } from "../components/Text";
import { Tile } from "../components/Tiles";
import { address, type Params } from "../lib/address";
import { useMay, useTenant } from "../lib/caller";
import { download } from "../lib/download";
import { monthForecast } from "../lib/forecast";
import { amount, COST_DECIMALS, compact, count, isMoney, money, number } from "../lib/format";
import { useMayOperate } from "./settings/shared";

type Stats = Schemas["StatsView"];
type StatsRead = ReturnType<typeof useStats>;

/** Number of rows that a ranking shows before it is expanded. */
const RANKED = 10;

export function Spend() {
  const tenant = useTenant();
  const period = useBillingPeriod();
  const stats = useStats({ tenant, ...period.query, step: period.step });
  const agents = useStats({ tenant, ...period.query, by: "agent", sort: "spend", limit: 1_000 });
  const models = useStats({ tenant, ...period.query, by: "model", sort: "spend", limit: 1_000 });
  const recent = useRecentSpend(tenant).data;
  const known = stats.error ? undefined : stats.data;
  const isLowerBound = known && !isComplete(known);
  const search = (filter: Params = {}) =>
    known && address("/decisions", { tenant, from: known.from, to: known.to, ...filter });
  return (
    <Page
      title="Spend and limits"
      lead="Limits are enforced across all nodes. When a budget is exhausted, new calls are denied."
      actions={<BillingPeriodPicker period={period} tenant={tenant} />}
    >
      {models.data && <Unpriced stats={models.data} tenant={tenant} />}
      <div className="tiles">
        <Tile label="Spent" href={search()} value={known && money(known.total.spend)} isLowerBound={isLowerBound} />
        {period.name === "this-month" && (
          <Tile
            label="Forecast for the month"
            value={known && recent && isComplete(known, recent) ? money(monthForecast(known, recent)) : undefined}
          />
        )}
        <Tile
          label="Estimated charges"
          href={search({ estimated: "true" })}
          value={known && money(known.total.spend_estimated ?? {})}
          isLowerBound={isLowerBound}
        />
        <Tile
          label="Tokens"
          href={search()}
          value={known && (known.total.spend.tokens ? compact(known.total.spend.tokens) : 0)}
          isLowerBound={isLowerBound}
        />
      </div>
      <History stats={stats} period={period} tenant={tenant} />
      <Limits tenant={tenant} />
      <div className="halves">
        <Ranking by="agent" from={agents} />
        <Ranking by="model" from={models} />
      </div>
    </Page>
  );
}

function Unpriced({ stats, tenant }: { stats: Stats; tenant: string | undefined }) {
  const mayOperate = useMayOperate();
  const rows = stats.rows.filter((row) => row.unpriced_tokens);
  if (!stats.total.unpriced_tokens) return null;
  return (
    <Notice tone="warn">
      <strong>The spend omits {count(stats.total.unpriced_tokens, "token")} of models that had no price.</strong> A new
      price applies to future calls{!mayOperate && ", and requires a cluster admin"}.
      <ul className="list">
        {rows.slice(0, RANKED).map(({ model, unpriced_tokens = 0 }) => (
          <li key={model}>
            <Text>{model}</Text>: {count(unpriced_tokens, "token")}.{" "}
            {mayOperate && <Link href={address("/settings/prices", { tenant, model })}>Set price</Link>}
          </li>
        ))}
      </ul>
    </Notice>
  );
}

function History({ stats, period, tenant }: { stats: StatsRead; period: BillingPeriod; tenant: string | undefined }) {
  const [rows, setRows] = useState(0);
  // The export uses the bounds that the node chose for the totals, so that its rows add up to them.
  const save = useMutation({
    mutationFn: async ({ from, to }: Stats) => {
      setRows(0);
      const parts = await readCsv({ tenant, from, to }, setRows);
      download(`spend-${tenant ?? "all"}-${period.name}.csv`, "text/csv", parts);
    },
  });
  const { data } = stats;
  const actions = (
    <>
      {useMay("manage") && <AdjustButton />}
      {data && (
        <button type="button" aria-disabled={save.isPending} onClick={() => save.isPending || save.mutate(data)}>
          {save.isPending ? `Exporting ${count(rows, "row")}…` : "Export CSV"}
        </button>
      )}
    </>
  );
  return (
    <Card title={`Spend per ${period.step}`} actions={actions}>
      <Failure error={save.error} />
      <Loaded from={stats}>
        {(stats) => {
          const units = Object.keys(stats.total.spend).filter(isMoney);
          return (
            <>
              <Incomplete of={[stats]} />
              {units.length === 0 && isComplete(stats) && (
                <Empty>
                  No spend was recorded in this period. <a href="/docs/how-to/budgets.html">How spend is tracked</a>
                </Empty>
              )}
              {units.map((unit) => (
                <Plot
                  key={unit}
                  title="Spend"
                  series={[{ name: "Spent", tone: "note" }]}
                  format={(value) => amount(value, unit, chartDecimals(stats, unit))}
                  columns={columnsOf(stats, period, { tenant }, (row) => [row?.spend[unit] ?? 0])}
                />
              ))}
              <small>
                {describeRange(stats)}. The spend includes the estimated charges, such as for interrupted calls.
                Forecasts assume the average rate so far, or that of the last 7 days if it is higher.
              </small>
            </>
          );
        }}
      </Loaded>
    </Card>
  );
}

/** Returns the decimal places for a chart. Below two cents, whole cents could not tell its ticks apart. */
function chartDecimals({ rows }: Stats, unit: string): number {
  return rows.some((row) => (row.spend[unit] ?? 0) >= 20_000) ? 2 : COST_DECIMALS;
}

function describeRange({ from, to, timezone }: Stats): string {
  const format = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short", timeZone: timezone });
  return `From ${format.format(new Date(from))} to ${format.format(new Date(to))} (${timezone})`;
}

function Ranking({ by, from }: { by: "agent" | "model"; from: StatsRead }) {
  const tenant = useTenant();
  const [isExpanded, setExpanded] = useState(false);
  return (
    <Card title={`Spend by ${by}`}>
      <Loaded from={from}>
        {(stats) => {
          const rows = stats.rows
            .map((row, rank) => ({ ...row, rank }))
            .filter((row) => row.spend.tokens || money(row.spend) !== "–");
          const filterOf = (row: Schemas["StatsRow"]) =>
            isName(row[by]) && {
              tenant: row.tenant ?? tenant,
              [by === "model" ? "tool" : by]: row[by],
              from: stats.from,
              to: stats.to,
            };
          return (
            <>
              <Incomplete of={[stats]} />
              <Table
                rows={isExpanded ? rows : rows.slice(0, RANKED)}
                rowKey={(row) => row.rank}
                isComplete={isComplete(stats)}
                empty="No spend was recorded in this period."
                columns={[
                  by === "agent"
                    ? { title: "Agent", kind: "wide", cell: (row) => <AgentLink {...row} /> }
                    : {
                        title: "Model",
                        kind: "wide",
                        cell: (row) => (
                          <SearchLink filter={filterOf(row)}>
                            <Text>{row.model || "(no model)"}</Text>
                          </SearchLink>
                        ),
                      },
                  { title: "Tokens", kind: "number", cell: (row) => number(row.spend.tokens ?? 0) },
                  { title: "Spent", kind: "number", cell: (row) => <Spent {...row} filter={filterOf(row)} /> },
                ]}
              />
              {!isExpanded && rows.length > RANKED && (
                <p className="more">
                  <button type="button" onClick={() => setExpanded(true)}>
                    Show {number(rows.length - RANKED)} more
                  </button>
                </p>
              )}
              {isExpanded && stats.more && <small>The export includes the {by}s that are not listed.</small>}
            </>
          );
        }}
      </Loaded>
    </Card>
  );
}

/** The search cannot filter settlements by model, so a model's estimated amount links to all estimated charges. */
function Spent({
  spend,
  spend_estimated = {},
  unpriced_tokens,
  filter,
}: Schemas["StatsRow"] & { filter: Params | false }) {
  return (
    <>
      <SearchLink filter={filter}>{money(spend)}</SearchLink>
      {money(spend_estimated) !== "–" && (
        <small>
          <SearchLink filter={filter && { ...filter, tool: undefined, estimated: "true" }}>
            {money(spend_estimated)} estimated
          </SearchLink>
        </small>
      )}
      {!!unpriced_tokens && <small>{count(unpriced_tokens, "unpriced token")}</small>}
    </>
  );
}
