// The dialog that corrects a charge with an audited adjustment.
import { type ReactNode, useState } from "react";
import { api, ok, type Schemas } from "../api/client";
import { address } from "../lib/address";
import { amount, microsOf } from "../lib/format";
import { ChangeButton, Input, NextStep, Select, TenantField, type Values } from "./Form";
import { Notice } from "./Layout";
import { AMOUNT } from "./Limits";
import { Text } from "./Text";

const EFFECTS: Record<Schemas["ChargeEffect"], string> = {
  applied: "was adjusted",
  "exceeds-spent": "is unchanged, because the credit exceeds the spending in its current window",
  "earlier-window": "is unchanged, because the correction is dated before its current window began",
  "shared-rolling": "is unchanged, because a rolling window that partitions share cannot be credited",
  "counters-full": "is unchanged, because the tenant has too many counters",
};

/** Returns a UUIDv7 (RFC 9562). */
function requestId(): string {
  const random = Array.from(crypto.getRandomValues(new Uint8Array(18)), (byte) => (byte % 16).toString(16)).join("");
  const time = Date.now().toString(16).padStart(12, "0");
  return `${time.slice(0, 8)}-${time.slice(8)}-7${random.slice(0, 3)}-8${random.slice(3, 6)}-${random.slice(6)}`;
}

async function send(body: Schemas["AdjustmentRequest"]): Promise<ReactNode | NextStep> {
  const { entry, limits, pending, replayed } = await ok(api.POST("/v1/limits/adjustments", { body }));
  const isApplied = !pending && Object.values(limits).every((effect) => effect === "applied");
  const micros = body.amounts.usd_micros ?? 0;
  const result = (
    <>
      <Notice tone={isApplied ? "good" : "warn"}>
        The {micros < 0 ? "credit" : "charge"} of {amount(Math.abs(micros), "usd_micros", "exact")} was{" "}
        {replayed && "already "}recorded as{" "}
        <a href={address(`/decisions/${entry}`, { tenant: body.tenant })}>audit record {entry}</a>.
        {pending && " Some partitions have not applied it yet, and may still spend this amount."}
      </Notice>
      <ul className="list">
        {Object.entries(limits).map(([id, effect]) => (
          <li key={id}>
            Budget <Text>{id}</Text> {EFFECTS[effect]}.
          </li>
        ))}
      </ul>
    </>
  );
  if (!pending) return result;
  return new NextStep({
    title: "Complete the correction",
    confirm: "Try again",
    change: () => send(body),
    children: result,
  });
}

function adjust(values: Values) {
  const sign = values("direction") === "credit" ? -1 : 1;
  const optional = (name: string) => values(name) || undefined;
  return send({
    request_id: values("request_id"),
    tenant: values("tenant"),
    agent: optional("agent"),
    user: optional("user"),
    model: optional("model"),
    decision: optional("decision"),
    date: optional("date"),
    amounts: { usd_micros: sign * microsOf(values("amount")) },
    reason: values("reason"),
  });
}

export function AdjustButton() {
  return (
    <ChangeButton label="Correct a charge" title="Correct a charge" confirm="Record correction" change={adjust}>
      <AdjustFields />
    </ChangeButton>
  );
}

function AdjustFields() {
  // The id lasts as long as the dialog, so submitting again after a lost response cannot adjust twice.
  const [id] = useState(requestId);
  return (
    <>
      <p className="muted">
        A correction changes the matching budgets and the spend on its effective date. Name the agent, or the id of the
        decision that was charged wrongly.
      </p>
      <input type="hidden" name="request_id" value={id} />
      <TenantField />
      <div className="answers">
        <Select
          label="Correction"
          name="direction"
          options={[
            ["credit", "Credit"],
            ["charge", "Extra charge"],
          ]}
        />
        <Input label="Amount in USD" name="amount" {...AMOUNT} />
        <Input label="Agent" name="agent" />
        <Input label="Decision id" name="decision" />
        <Input label="End user" name="user" placeholder="Optional" />
        <Input label="Model" name="model" placeholder="Optional" />
      </div>
      <Input
        label="Effective date"
        name="date"
        type="date"
        hint="In the tenant's time zone. Leave it empty for today, or if you name a decision."
      />
      <Input label="Reason" name="reason" required hint="Recorded in the audit trail with your name." />
    </>
  );
}
