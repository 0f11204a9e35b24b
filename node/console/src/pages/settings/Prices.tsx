// Settings for model prices. Like the node, this page represents prices as integer millionths of a currency unit, which
// avoids floating-point rounding.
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

/** Formats millionths as a decimal string. For example, 75000 becomes "0.075" and 2500000 becomes "2.50". */
function decimalOf(micros: number): string {
  const digits = String(micros).padStart(7, "0");
  return `${digits.slice(0, -6)}.${digits.slice(-6).replace(/0{1,4}$/, "")}`;
}

function microsOf(text: string): number {
  const [match, whole = "", fraction = ""] = /^(?=\.?\d)(\d{0,7})(?:\.(\d{0,6}))?$/.exec(text) ?? [];
  if (!match) throw new Error(`Invalid price "${text}". Enter a number with at most six decimal places, such as 0.15`);
  return Number(whole + fraction.padEnd(6, "0"));
}

function currencyOf(unit: string): string {
  return unit.replace("_micros", "").toUpperCase();
}

async function change(body: Schemas["PriceChange"]) {
  return unacknowledged(await ok(api.POST("/v1/prices", { body })));
}

/** Saves a model's price. The request replaces the whole price, so fields not in the form are resent unchanged. */
function set(model: string, values: Values, old?: Price) {
  const rates = RATES.filter(({ name }) => values(name)).map(({ name }) => [name, microsOf(values(name))]);
  return change({ set: { [model]: { unit: DOLLARS, ...old, per_million: Object.fromEntries(rates) } } });
}

async function add(values: Values) {
  const { prices } = await ok(api.GET("/v1/prices"));
  if (Object.hasOwn(prices, values("model")))
    throw new Error("This model already has a price. Find it in the list and select Edit");
  return set(values("model"), values);
}

export function Prices() {
  const [[search, setSearch], mayOperate] = [useState(""), useMayOperate()];
  const prices = useRead(["prices"], () => ok(api.GET("/v1/prices")), { every: 60_000 });
  const button = mayOperate && (
    <ChangeButton label="Add price" className="primary" title="Add a model price" confirm="Save" change={add}>
      <Input
        label="Model"
        name="model"
        required
        defaultValue={search.trim()}
        hint="The model name that agents use, such as gpt-4o-mini."
      />
      <RateFields />
    </ChangeButton>
  );
  return (
    <>
      <Card title="Prices per million tokens" actions={button}>
        <p className="muted">
          Prices convert token usage into cost for all tenants. A monetary budget denies calls to models that have no
          price.
        </p>
        <Input label="Search models" type="search" value={search} onChange={(event) => setSearch(event.target.value)} />
        <Loaded from={prices}>
          {({ prices }) => <PriceTable all={Object.entries(prices)} search={search.trim().toLowerCase()} />}
        </Loaded>
      </Card>
      {mayOperate && (
        <Card title="Import prices">
          <p className="muted">
            Download the price list from the LiteLLM repository, and then import it with this command. Prices are not
            updated automatically.
          </p>
          <Snippet label="Price import command">
            nethical limit price import model_prices_and_context_window.json
          </Snippet>
        </Card>
      )}
    </>
  );
}

function PriceTable({ all, search }: { all: Row[]; search: string }) {
  const mayOperate = useMayOperate();
  // Sort an exact match first. Otherwise, longer names that contain it could push it out of the visible rows.
  const isExact = ([model]: Row) => Number(model.toLowerCase() === search);
  const found = all
    .filter(([model]) => model.toLowerCase().includes(search))
    .sort((one, other) => isExact(other) - isExact(one));
  return (
    <>
      <small role="status">
        {found.length > ROWS_MAX
          ? `Showing ${ROWS_MAX} of ${count(found.length, "model")}. Search to find the others.`
          : found.length > 0 && count(found.length, "model")}
      </small>
      <Table
        rows={found.slice(0, ROWS_MAX)}
        rowKey={([model]) => model}
        empty={all.length > 0 ? "No matching models." : "No prices yet."}
        columns={[
          {
            title: "Model",
            kind: "wide",
            cell: ([model, { long_context }]) => (
              <>
                <Text>{model}</Text>
                {long_context && (
                  <small>Different prices apply above {number(long_context.above_tokens)} input tokens</small>
                )}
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
  if (typeof micros !== "number") return <span className="muted">same as input</span>;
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
          Monetary budgets deny calls to models that have no price. If the model is free, set its price to 0 instead.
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
        placeholder={isRequired ? undefined : "Same as input"}
        defaultValue={typeof micros === "number" ? decimalOf(micros) : ""}
      />
    );
  };
  return (
    <>
      <fieldset>
        <legend>{!price || price.unit === DOLLARS ? "Dollars" : currencyOf(price.unit)} per million tokens</legend>
        <div className="answers">{RATES.map(field)}</div>
      </fieldset>
      {price?.long_context && (
        <small>
          Prices for calls with more than {number(price.long_context.above_tokens)} input tokens will not change.
        </small>
      )}
    </>
  );
}
