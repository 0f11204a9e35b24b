// The page that shows limit usage, and spend by time, agent and model. Administrators can also set budgets here.
import { api, ok, type Schemas } from "../api/client";
import { useStats, useUsage } from "../api/reads";
import { Badge } from "../components/Badge";
import { AgentLink } from "../components/Entries";
import { ChangeButton, Input, Select, TenantField, unacknowledged, type Values } from "../components/Form";
import { Card, Empty, Notice, Page } from "../components/Layout";
import { Incomplete, isComplete, Loaded } from "../components/Loaded";
import { type Period, PeriodPicker, usePeriod } from "../components/Period";
import { columnsOf, Plot } from "../components/Plot";
import { Table } from "../components/Table";
import { Text } from "../components/Text";
import { useMay, useTenant } from "../lib/caller";
import { amount, duration, isMoney, money, number } from "../lib/format";

type Limit = Schemas["LimitSpec"];
type Row = { limit: Limit; counter?: Schemas["LimitUsage"] };

/** Maximum number of counters shown per limit. */
const COUNTERS = 5;

export function Spend() {
  const [tenant, period] = [useTenant(), usePeriod("30d")];
  const stats = useStats({ tenant, from: period.from, step: period.step });
  return (
    <Page
      title="Spend and limits"
      lead="Limits are enforced across all nodes. When a budget is exhausted, new calls are denied."
      actions={<PeriodPicker period={period} />}
    >
      <Limits tenant={tenant} />
      <Card
        title={`Spend, last ${period.label}`}
        actions={stats.data && isComplete(stats.data) && <strong>{money(stats.data.total.spend)}</strong>}
      >
        <Loaded from={stats}>
          {(stats) => {
            const units = Object.keys(stats.total.spend).filter(isMoney);
            return (
              <>
                <Incomplete of={[stats]} />
                {units.length === 0 && isComplete(stats) && (
                  <Empty>
                    No spend was recorded in this period. <a href="/docs/how-to/budgets.html">Set up cost tracking</a>
                  </Empty>
                )}
                {units.map((unit) => (
                  <Plot
                    key={unit}
                    title="Spend"
                    series={[{ name: "Spent", tone: "note" }]}
                    format={(value) => amount(value, unit)}
                    columns={columnsOf(stats, period, (row) => [row?.spend[unit] ?? 0])}
                  />
                ))}
              </>
            );
          }}
        </Loaded>
      </Card>
      <div className="halves">
        <Ranking by="agent" tenant={tenant} period={period} />
        <Ranking by="model" tenant={tenant} period={period} />
      </div>
    </Page>
  );
}

function Ranking({ by, tenant, period }: { by: "agent" | "model"; tenant: string | undefined; period: Period }) {
  return (
    <Card title={`Top 10 ${by}s by spend`}>
      <Loaded from={useStats({ tenant, from: period.from, by, sort: "spend", limit: 10 })}>
        {(stats) => (
          <Table
            rows={stats.rows
              .map((row, rank) => ({ ...row, rank }))
              .filter((row) => row.spend.tokens || money(row.spend) !== "–")}
            rowKey={(row) => row.rank}
            isComplete={isComplete(stats)}
            empty="No spend was recorded in this period."
            columns={[
              by === "agent"
                ? { title: "Agent", cell: (row) => <AgentLink {...row} /> }
                : { title: "Model", cell: (row) => <Text>{row.model}</Text> },
              { title: "Tokens", kind: "number", cell: (row) => number(row.spend.tokens ?? 0) },
              { title: "Spent", kind: "number", cell: (row) => money(row.spend) },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function capOf(limit: Limit): number {
  return Number(limit.kind === "rate" ? limit.burst : limit.cap);
}

function usedFraction({ limit, counter }: Row): number {
  return counter ? Number(counter.used) / Math.max(1, capOf(limit)) : 0;
}

/** Describes a limit, for example "$500.00 per month for each agent". */
function describeLimit(limit: Limit): string {
  const format = (value: number) => amount(value, limit.unit ?? "requests");
  const each = limit.key.filter((part) => part !== "tenant");
  const only = [limit.agent, limit.cohort, limit.tool, ...(limit.tools ?? [])].filter(Boolean);
  const scope =
    (each.length > 0 ? ` for each ${each.join(" and ")}` : "") + (only.length > 0 ? `, only ${only.join(", ")}` : "");
  switch (limit.kind) {
    case "rate": {
      const burst = limit.burst === limit.amount ? "" : ` (burst of ${number(limit.burst)})`;
      return `${format(limit.amount)} every ${number(limit.period_s)} s${burst}${scope}`;
    }
    case "calendar":
      return `${format(limit.cap)} per ${limit.window}${scope}`;
    case "lifetime":
      return `${format(limit.cap)} in total${scope}`;
    case "concurrency":
      return `${number(limit.cap)} at a time${scope}`;
    default:
      return `${format(limit.cap)} in ${duration(limit.window_s)}${scope}`;
  }
}

function Limits({ tenant }: { tenant: string | undefined }) {
  const mayManage = useMay("manage");
  const button = mayManage && (
    <ChangeButton label="Set budget" className="primary" title="Set a budget" confirm="Save" change={setBudget}>
      <BudgetFields />
    </ChangeButton>
  );
  return (
    <Card title="Limits" actions={button}>
      <Loaded from={useUsage(tenant, COUNTERS)}>
        {({ limits, counters, more }) => {
          const unused = limits.filter(
            ({ tenant, id }) => !counters.some(({ limit }) => limit.tenant === tenant && limit.id === id),
          );
          const rows: Row[] = [
            ...counters.map((counter) => ({ limit: counter.limit, counter })),
            ...unused.map((limit) => ({ limit })),
          ];
          return (
            <>
              <Incomplete of={counters} />
              {more && <Notice tone="warn">Some tenants are not shown. Select a tenant to see its limits.</Notice>}
              <Table
                rows={rows.sort((one, other) => usedFraction(other) - usedFraction(one))}
                rowKey={({ limit, counter }) =>
                  JSON.stringify([limit.tenant, limit.id, counter?.key, counter && counters.indexOf(counter)])
                }
                empty="No limits are set, so spending is unrestricted."
                columns={[
                  {
                    title: "Limit",
                    cell: ({ limit }) => (
                      <>
                        <strong>
                          <Text>{limit.id}</Text>
                        </strong>{" "}
                        {limit.mode && limit.mode !== "enforce" && <Badge>{limit.mode}</Badge>}
                        <small>
                          <Text>{describeLimit(limit)}</Text>
                        </small>
                      </>
                    ),
                  },
                  {
                    title: "Scope",
                    cell: ({ limit, counter }) => (
                      <Text>{Object.values({ tenant: limit.tenant, ...counter?.key }).join(" / ")}</Text>
                    ),
                  },
                  { title: "Used", kind: "wide", cell: (row) => <Meter {...row} /> },
                  mayManage && {
                    title: "Actions",
                    kind: "actions",
                    cell: ({ limit }) => <LimitButtons limit={limit} />,
                  },
                ]}
              />
              {counters.some((counter) => counter.more) && (
                <small>For each limit, only the {COUNTERS} counters with the highest usage are shown.</small>
              )}
            </>
          );
        }}
      </Loaded>
    </Card>
  );
}

function Meter({ limit, counter }: Row) {
  if (!counter) return <span className="muted">No usage reported.</span>;
  const [share, format] = [
    usedFraction({ limit, counter }),
    (value: number) => amount(value, limit.unit ?? "requests"),
  ];
  const width = (value: number) => ({ width: `${Math.min(100, (100 * value) / Math.max(1, capOf(limit)))}%` });
  return (
    <>
      <div className={`meter ${share >= 0.95 ? "bad" : share >= 0.8 ? "warn" : "note"}`}>
        <i style={width(counter.spent)} />
        <i style={width(counter.reserved)} />
      </div>
      <small>
        <strong>{Math.floor(100 * share)}%</strong> · {format(counter.spent)} spent
        {counter.reserved > 0 && `, ${format(counter.reserved)} reserved`}
        {!!counter.unconfirmed && `, ${format(counter.unconfirmed)} unconfirmed`}
        {counter.reset_s > 0 && ` · resets in ${duration(counter.reset_s)}`}
      </small>
    </>
  );
}

/** Creates or replaces a limit. Amounts are sent as the strings that the user typed, to avoid rounding errors. */
async function putLimit(limit: object) {
  return unacknowledged(await ok(api.PUT("/v1/limits", { body: limit as Schemas["LimitRequest"] })));
}

function setBudget(values: Values) {
  const [tenant, id, cap, unit, window] = ["tenant", "id", "cap", "unit", "window"].map(values);
  return putLimit({ tenant, id, kind: "calendar", cap, unit, window, key: [values("key")] });
}

const AMOUNT = {
  name: "cap",
  required: true,
  inputMode: "decimal",
  pattern: "\\d+(\\.\\d{1,6})?",
  title: "A number such as 500 or 12.50",
} as const;

function BudgetFields() {
  return (
    <>
      <TenantField />
      <Input
        label="Name"
        name="id"
        required
        placeholder="monthly-budget"
        hint="An existing limit with this name will be replaced."
      />
      <div className="form-grid">
        <Input label="Amount" {...AMOUNT} />
        <Select label="Unit" name="unit" options={[["usd", "US dollars"], "tokens", "requests"]} />
        <Select label="Per" name="window" options={["month", "week", "day"]} />
      </div>
      <Select
        label="Scope"
        name="key"
        hint="A monetary budget denies calls to models that have no price."
        options={[
          ["tenant", "All agents together"],
          ["agent", "Each agent"],
          ["user", "Each end user"],
          ["session", "Each session"],
        ]}
      />
    </>
  );
}

function LimitButtons({ limit }: { limit: Limit }) {
  const { tenant, id, unit = "requests" } = limit;
  const [typedUnit, typed] = isMoney(unit) ? [unit.slice(0, 3), capOf(limit) / 1e6] : [unit, capOf(limit)];
  const change = (values: Values) =>
    putLimit({
      ...limit,
      unit: typedUnit,
      cap: values("cap"),
      ...(limit.reserve && isMoney(unit) && { reserve: (limit.reserve / 1e6).toFixed(6) }),
    });
  const remove = async () =>
    unacknowledged(await ok(api.DELETE("/v1/limits/{tenant}/{id}", { params: { path: { tenant, id } } })));
  return (
    <>
      {limit.kind !== "rate" && (
        <ChangeButton label="Edit" className="small" title={`Edit limit ${id}`} confirm="Save" change={change}>
          <Input label={`Amount in ${typedUnit}`} {...AMOUNT} defaultValue={typed} />
        </ChangeButton>
      )}
      <ChangeButton
        label="Remove"
        className="small"
        title={`Remove limit ${id}`}
        confirm="Remove"
        isDangerous
        change={remove}
      >
        <p>
          This limit will no longer be enforced: <Text>{describeLimit(limit)}</Text>.
        </p>
      </ChangeButton>
    </>
  );
}
