// Where does the money go, and who is near the end of a limit?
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

/** Counters that are shown of each limit. */
const COUNTERS = 5;

export function Spend() {
  const [tenant, period] = [useTenant(), usePeriod("30d")];
  const stats = useStats({ tenant, from: period.from, step: period.step });
  return (
    <Page
      title="Spend and limits"
      lead="All nodes share these limits. Once a budget is used up, no further call starts."
      actions={<PeriodPicker period={period} />}
    >
      <Limits tenant={tenant} />
      <Card
        title={`Spent in ${period.label}`}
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
                    No money was charged. <a href="/docs/how-to/budgets.html">Count your model calls</a>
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
    <Card title={`The ten ${by}s that spent most`}>
      <Loaded from={useStats({ tenant, from: period.from, by, sort: "spend", limit: 10 })}>
        {(stats) => (
          <Table
            rows={stats.rows
              .map((row, rank) => ({ ...row, rank }))
              .filter((row) => row.spend.tokens || money(row.spend) !== "–")}
            rowKey={(row) => row.rank}
            isComplete={isComplete(stats)}
            empty="Nothing was charged in this period."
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

function fullness({ limit, counter }: Row): number {
  return counter ? Number(counter.used) / Math.max(1, capOf(limit)) : 0;
}

/** Says what a limit allows: "$500.00 a month for each agent". */
function terms(limit: Limit): string {
  const written = (value: number) => amount(value, limit.unit ?? "requests");
  const each = limit.key.filter((part) => part !== "tenant");
  const only = [limit.agent, limit.cohort, limit.tool, ...(limit.tools ?? [])].filter(Boolean);
  const whom =
    (each.length > 0 ? ` for each ${each.join(" and ")}` : "") + (only.length > 0 ? `, only ${only.join(", ")}` : "");
  switch (limit.kind) {
    case "rate":
      return `${written(limit.amount)} every ${number(limit.period_s)} s${limit.burst === limit.amount ? "" : ` (${number(limit.burst)} at once)`}${whom}`;
    case "calendar":
      return `${written(limit.cap)} a ${limit.window}${whom}`;
    case "lifetime":
      return `${written(limit.cap)} in all${whom}`;
    case "concurrency":
      return `${number(limit.cap)} at once${whom}`;
    default:
      return `${written(limit.cap)} in ${duration(limit.window_s)}${whom}`;
  }
}

function Limits({ tenant }: { tenant: string | undefined }) {
  const mayManage = useMay("manage");
  const button = mayManage && (
    <ChangeButton label="Set a budget" className="primary" title="Set a budget" confirm="Save" change={setBudget}>
      <BudgetFields />
    </ChangeButton>
  );
  return (
    <Card title="Limits, the fullest first" actions={button}>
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
              {more && <Notice tone="warn">This has only the first tenants. Choose a tenant to see its limits.</Notice>}
              <Table
                rows={rows.sort((one, other) => fullness(other) - fullness(one))}
                rowKey={({ limit, counter }) =>
                  JSON.stringify([limit.tenant, limit.id, counter?.key, counter && counters.indexOf(counter)])
                }
                empty="No limit is set, so agents may spend without end."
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
                          <Text>{terms(limit)}</Text>
                        </small>
                      </>
                    ),
                  },
                  {
                    title: "Counts for",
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
                <small>Only the {COUNTERS} fullest counters of each limit are shown.</small>
              )}
            </>
          );
        }}
      </Loaded>
    </Card>
  );
}

function Meter({ limit, counter }: Row) {
  if (!counter) return <span className="muted">No use is known.</span>;
  const [share, written] = [fullness({ limit, counter }), (value: number) => amount(value, limit.unit ?? "requests")];
  const width = (value: number) => ({ width: `${Math.min(100, (100 * value) / Math.max(1, capOf(limit)))}%` });
  return (
    <>
      <div className={`meter ${share >= 0.95 ? "bad" : share >= 0.8 ? "warn" : "note"}`}>
        <i style={width(counter.spent)} />
        <i style={width(counter.reserved)} />
      </div>
      <small>
        <strong>{Math.floor(100 * share)} %</strong> · {written(counter.spent)} spent
        {counter.reserved > 0 && `, ${written(counter.reserved)} reserved`}
        {!!counter.unconfirmed && `, ${written(counter.unconfirmed)} not known`}
        {counter.reset_s > 0 && ` · resets in ${duration(counter.reset_s)}`}
      </small>
    </>
  );
}

/** Amounts go to the node as they were typed, so that no float rounds them. */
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
        defaultValue="monthly-budget"
        hint="A limit of the same name is replaced."
      />
      <div className="form-grid">
        <Input label="Amount" {...AMOUNT} />
        <Select label="Unit" name="unit" options={[["usd", "US dollars"], "tokens", "requests"]} />
        <Select label="Per" name="window" options={["month", "week", "day"]} />
      </div>
      <Select
        label="Applies to"
        name="key"
        hint="Under a budget of money, a model without a price is refused."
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
        <ChangeButton label="Change" className="small" title={`Change ${id}`} confirm="Save" change={change}>
          <Input label={`Amount in ${typedUnit}`} {...AMOUNT} defaultValue={typed} />
        </ChangeButton>
      )}
      <ChangeButton
        label="Remove"
        className="small"
        title={`Remove ${id}`}
        confirm="Remove"
        isDangerous
        change={remove}
      >
        <p>
          It binds no agent any more: <Text>{terms(limit)}</Text>.
        </p>
      </ChangeButton>
    </>
  );
}
