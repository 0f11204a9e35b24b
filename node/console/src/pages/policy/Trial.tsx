// Evaluates one test action against the draft. The verdict is updated whenever the draft changes.
import { useState } from "react";
import { api, ok, type Schemas, useRead } from "../../api/client";
import { Badge, toneOf } from "../../components/Badge";
import { Input, Select, submitted, TenantField, TextArea, type Values } from "../../components/Form";
import { Card, Notice } from "../../components/Layout";
import { Failure, Loaded } from "../../components/Loaded";
import { Text } from "../../components/Text";
import { useTenant } from "../../lib/caller";

const KINDS = [
  ["tool_call", "Tool call"],
  ["model_call", "Model call"],
  ["message", "Message"],
  ["code_execution", "Code execution"],
  ["data_access", "Data access"],
  ["delegation", "Delegation to another agent"],
  ["lifecycle", "Lifecycle (start, stop, self-change)"],
  ["observation", "Observation (content to read)"],
] as const;

interface TestInput {
  action: Schemas["TrialAction"];
  /** The action's arguments, as the JSON text that the user typed. */
  args: string;
}

function isJsonObject(text: string): boolean {
  try {
    return text.startsWith("{") && !!JSON.parse(text);
  } catch {
    return false;
  }
}

function evaluate(tenant: string | undefined, text: string, { action, args }: TestInput) {
  // Insert the arguments as raw text, because parsing them in JavaScript would round long numbers.
  const bodySerializer = () =>
    `{"text":${JSON.stringify(text)},"action":{"args":${args},${JSON.stringify(action).slice(1)}}`;
  return ok(api.POST("/v1/policy/check", { params: { query: { tenant } }, body: { text, action }, bodySerializer }));
}

export function Trial({ text }: { text: string }) {
  const [tenant, [input, setInput]] = [useTenant(), useState<TestInput | Error>()];
  function submit(values: Values) {
    const action = {
      tenant: values("tenant") || undefined,
      agent: values("agent"),
      kind: values("kind"),
      name: values("name"),
    };
    const args = values("args") || "{}";
    setInput(
      isJsonObject(args) ? { action, args } : new Error('The arguments must be a JSON object, such as {"amount": 600}'),
    );
  }
  return (
    <Card title="Test an action">
      <form className="stack" onSubmit={submitted(submit)}>
        {!tenant && <TenantField all="Default tenant" />}
        <Input label="Agent" name="agent" required defaultValue="support-bot" />
        <Select label="Action type" name="kind" options={KINDS} />
        <Input label="Tool or model" name="name" required defaultValue="refund" />
        <TextArea label="Arguments (JSON)" name="args" defaultValue={'{"amount": 600}'} />
        <button type="submit">Evaluate</button>
      </form>
      <div className="stack" aria-live="polite">
        {input instanceof Error ? <Failure error={input} /> : input && <Outcome text={text} input={input} />}
        <small>
          The action is evaluated against {tenant ? "the draft and the cluster policy" : "the draft only"}, as if it
          came from a new agent. Limits and holds are ignored, and nothing is recorded.
        </small>
      </div>
    </Card>
  );
}

function Outcome({ text, input }: { text: string; input: TestInput }) {
  const tenant = useTenant();
  const trial = useRead(["policy-trial", tenant, text, input], () => evaluate(tenant, text, input), { every: false });
  return (
    <Loaded from={trial}>
      {({ verdict, reasons }) =>
        verdict ? (
          <div className={`reason ${toneOf(verdict)}`}>
            <p>
              <Badge>{verdict}</Badge>{" "}
              <strong>
                <Text>{input.action.name}</Text>
              </strong>{" "}
              by <Text>{input.action.agent}</Text>
            </p>
            {reasons.map((reason) => (
              <p key={reason}>
                <Text>{reason}</Text>
              </p>
            ))}
            {reasons.length === 0 && verdict === "block" && <p>No rule permits this action.</p>}
          </div>
        ) : (
          <Notice tone="warn">Fix the errors in the draft to get a verdict.</Notice>
        )
      }
    </Loaded>
  );
}
