// What models cost. The node counts in millionths of a currency, and so does this page: no price becomes a fraction.
import { useState } from "react";
import { api, ok, type Schemas, useRead } from "../../api/client";
import { ChangeButton, Input, unacknowledged, type Values } from "../../components/Form";
import { Card, Snippet } from "../../components/Layout";
import { Loaded } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { count, number } from "../../lib/format";
import { useMayOperate } from "./shared";

type Price = Schemas["Price"];
type Row = [model: string, price: Price];

const ROWS_MAX = 50;
const DOLLARS = "usd_micros";
const RATES = [
  { name: "input", label: "Input", isRequired: true },
  { name: "output", label: "Output", isRequired: true },
  { name: "cache_read", label: "Cache read", isRequired: false },
  { name: "cache_write", label: "Cache write", isRequired: false },
] as const;

/** 75000 becomes "0.075", and 2500000 becomes "2.50". */
function decimalOf(micros: number): string {
  const digits = String(micros).padStart(7, "0");
  return `${digits.slice(0, -6)}.${digits.slice(-6).replace(/0{1,4}$/, "")}`;
}

function microsOf(text: string): number {
  const [match, whole = "", fraction = ""] = /^(?=\.?\d)(\d{0,7})(?:\.(\d{0,6}))?$/.exec(text) ?? [];
  if (!match) throw new Error(`Write "${text}" as a number with a point and at most six digits after it, such as 0.15`);
  return Number(whole + fraction.padEnd(6, "0"));
}

function currencyOf(unit: string): string {
  return unit.replace("_micros", "").toUpperCase();
}

async function change(body: Schemas["PriceChange"]) {
  return unacknowledged(await ok(api.POST("/v1/prices", { body })));
}

/** A price is replaced whole, so what the form does not show is sent back as it was. */
function set(model: string, values: Values, old?: Price) {
  const rates = RATES.filter(({ name }) => values(name)).map(({ name }) => [name, microsOf(values(name))]);
  return change({ set: { [model]: { unit: DOLLARS, ...old, per_million: Object.fromEntries(rates) } } });
}

async function add(values: Values) {
  const { prices } = await ok(api.GET("/v1/prices"));
  if (Object.hasOwn(prices, values("model")))
    throw new Error("This model has a price. Search for it, and edit it there");
  return set(values("model"), values);
}

export function Prices() {
  const [[search, setSearch], mayOperate] = [useState(""), useMayOperate()];
  const prices = useRead(["prices"], () => ok(api.GET("/v1/prices")), { every: 60_000 });
  const button = mayOperate && (
    <ChangeButton label="Set a price" className="primary" title="Set the price of a model" confirm="Save" change={add}>
      <Input
        label="Model"
        name="model"
        required
        defaultValue={search.trim()}
        hint="Its name as agents call it, such as gpt-4o-mini."
      />
      <RateFields />
    </ChangeButton>
  );
  return (
    <>
      <Card title="Prices for a million tokens" actions={button}>
        <p className="muted">
          Prices turn tokens into money, for all tenants. A budget of money refuses a model that has no price.
        </p>
        <Input label="Search models" type="search" value={search} onChange={(event) => setSearch(event.target.value)} />
        <Loaded from={prices}>
          {({ prices }) => <PriceTable all={Object.entries(prices)} search={search.trim().toLowerCase()} />}
        </Loaded>
      </Card>
      {mayOperate && (
        <Card title="Import many prices">
          <p className="muted">
            This command reads the list of prices from LiteLLM's repository, once you have downloaded it. Prices do not
            update themselves.
          </p>
          <Snippet label="The command that imports prices">
            nethical limit price import model_prices_and_context_window.json
          </Snippet>
        </Card>
      )}
    </>
  );
}

function PriceTable({ all, search }: { all: Row[]; search: string }) {
  const mayOperate = useMayOperate();
  // The very name comes first, since no longer search could single it out.
  const isExact = ([model]: Row) => Number(model.toLowerCase() === search);
  const found = all
    .filter(([model]) => model.toLowerCase().includes(search))
    .sort((one, other) => isExact(other) - isExact(one));
  return (
    <>
      <small role="status">
        {found.length > ROWS_MAX
          ? `The first ${ROWS_MAX} of ${count(found.length, "model")}. Search to find the others.`
          : found.length > 0 && count(found.length, "model")}
      </small>
      <Table
        rows={found.slice(0, ROWS_MAX)}
        rowKey={([model]) => model}
        empty={all.length > 0 ? "No model with a price has this in its name." : "No model has a price yet."}
        columns={[
          {
            title: "Model",
            kind: "wide",
            cell: ([model, { long_context }]) => (
              <>
                <Text>{model}</Text>
                {long_context && <small>Other prices above {number(long_context.above_tokens)} input tokens</small>}
              </>
            ),
          },
          ...RATES.map(({ name, label }) => ({
            title: label,
            kind: "number" as const,
            cell: ([, price]: Row) => <Rate micros={price.per_million[name]} unit={price.unit} />,
          })),
          mayOperate && {
            title: "Actions",
            kind: "actions",
            cell: ([model, price]) => <Buttons model={model} price={price} />,
          },
        ]}
      />
    </>
  );
}

function Rate({ micros, unit }: { micros: number | null | undefined; unit: string }) {
  if (typeof micros !== "number") return <span className="muted">as input</span>;
  return unit === DOLLARS ? `$${decimalOf(micros)}` : `${decimalOf(micros)} ${currencyOf(unit)}`;
}

function Buttons({ model, price }: { model: string; price: Price }) {
  return (
    <>
      <ChangeButton
        label="Edit"
        className="small"
        title={`Edit the price of ${model}`}
        confirm="Save"
        change={(values) => set(model, values, price)}
      >
        <RateFields price={price} />
      </ChangeButton>
      <ChangeButton
        label="Remove"
        className="small"
        title={`Remove the price of ${model}`}
        confirm="Remove now"
        isDangerous
        change={() => change({ remove: [model] })}
      >
        <p>
          Budgets of money refuse calls of a model that has no price. If the model is free, give it the price 0 instead.
        </p>
      </ChangeButton>
    </>
  );
}

function RateFields({ price }: { price?: Price }) {
  const field = ({ name, label, isRequired }: (typeof RATES)[number]) => {
    const micros = price?.per_million[name];
    return (
      <Input
        key={name}
        label={label}
        name={name}
        inputMode="decimal"
        required={isRequired}
        placeholder={isRequired ? undefined : "As input"}
        defaultValue={typeof micros === "number" ? decimalOf(micros) : ""}
      />
    );
  };
  return (
    <>
      <fieldset>
        <legend>{!price || price.unit === DOLLARS ? "Dollars" : currencyOf(price.unit)} for a million tokens</legend>
        <div className="answers">{RATES.map(field)}</div>
      </fieldset>
      {price?.long_context && (
        <small>The prices above {number(price.long_context.above_tokens)} input tokens stay as they are.</small>
      )}
    </>
  );
}
