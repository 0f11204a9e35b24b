// Tries one action on the draft. The verdict follows the draft as it changes.
import { useState } from "react";
import { api, ok, type Schemas, useRead } from "../../api/client";
import { Badge, toneOf } from "../../components/Badge";
import { Input, Select, submitted, TenantField, TextArea, type Values } from "../../components/Form";
import { Card, Notice } from "../../components/Layout";
import { Failure, Loaded } from "../../components/Loaded";
import { Text } from "../../components/Text";
import { useTenant } from "../../lib/caller";

const KINDS = [
  ["tool_call", "Calls a tool"],
  ["model_call", "Calls a model"],
  ["message", "Sends a message"],
  ["code_execution", "Runs code"],
  ["data_access", "Reads or writes data"],
  ["delegation", "Hands work to another agent"],
  ["lifecycle", "Starts, stops or changes itself"],
  ["observation", "Is shown content"],
] as const;

interface Asked {
  action: Schemas["TrialAction"];
  /** JSON as it was typed. */
  args: string;
}

function isJsonObject(text: string): boolean {
  try {
    return text.startsWith("{") && !!JSON.parse(text);
  } catch {
    return false;
  }
}

function judge(tenant: string | undefined, text: string, { action, args }: Asked) {
  // The arguments go in as they were typed, because JavaScript would round their numbers.
  const bodySerializer = () =>
    `{"text":${JSON.stringify(text)},"action":{"args":${args},${JSON.stringify(action).slice(1)}}`;
  return ok(api.POST("/v1/policy/check", { params: { query: { tenant } }, body: { text, action }, bodySerializer }));
}

export function Trial({ text }: { text: string }) {
  const [tenant, [asked, setAsked]] = [useTenant(), useState<Asked | Error>()];
  function ask(values: Values) {
    const action = {
      tenant: values("tenant") || undefined,
      agent: values("agent"),
      kind: values("kind"),
      name: values("name"),
    };
    const args = values("args") || "{}";
    setAsked(
      isJsonObject(args) ? { action, args } : new Error('The arguments must be a JSON object, such as {"amount": 600}'),
    );
  }
  return (
    <Card title="Try an action">
      <form className="stack" onSubmit={submitted(ask)}>
        {!tenant && <TenantField all="The default tenant" />}
        <Input label="Agent" name="agent" required defaultValue="support-bot" />
        <Select label="Kind" name="kind" options={KINDS} />
        <Input label="Tool or model" name="name" required defaultValue="refund" />
        <TextArea label="Arguments as JSON" name="args" defaultValue={'{"amount": 600}'} />
        <button type="submit">Try it</button>
      </form>
      <div className="stack" aria-live="polite">
        {asked instanceof Error ? <Failure error={asked} /> : asked && <Outcome text={text} asked={asked} />}
        <small>
          {tenant ? "The draft and the cluster's bundle judge" : "The draft alone judges"} it, as the action of a new
          agent. Limits and holds take no part, and nothing is recorded.
        </small>
      </div>
    </Card>
  );
}

function Outcome({ text, asked }: { text: string; asked: Asked }) {
  const tenant = useTenant();
  const trial = useRead(["policy-trial", tenant, text, asked], () => judge(tenant, text, asked), { every: false });
  return (
    <Loaded from={trial}>
      {({ verdict, reasons }) =>
        verdict ? (
          <div className={`reason ${toneOf(verdict)}`}>
            <p>
              <Badge>{verdict}</Badge>{" "}
              <strong>
                <Text>{asked.action.name}</Text>
              </strong>{" "}
              by <Text>{asked.action.agent}</Text>
            </p>
            {reasons.map((reason) => (
              <p key={reason}>
                <Text>{reason}</Text>
              </p>
            ))}
            {reasons.length === 0 && verdict === "block" && <p>No rule permits it.</p>}
          </div>
        ) : (
          <Notice tone="warn">There is no verdict until the draft's problems are solved.</Notice>
        )
      }
    </Loaded>
  );
}
