// Shows the active policy version and its rules.
import { Link } from "wouter";
import type { Schemas } from "../../api/client";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Layout";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { Time } from "../../components/Time";
import { address } from "../../lib/address";
import { useCaller, useTenant } from "../../lib/caller";
import { RollBackButton } from "./Activate";
import { type Active, short, useMayChange } from "./reads";

/** The labels of the policy's layers. */
const LAYERS: Record<Schemas["RuleLayer"], string> = { custom: "Custom", base: "Base", "built-in": "Built-in" };

export function InForce({ active, onEdit }: { active: Active; onEdit: () => void }) {
  const [tenant, mayChange] = [useTenant(), useMayChange()];
  const own = useCaller().tenant;
  const actions = mayChange && (
    <>
      {active && <RollBackButton active={active} />}
      <button type="button" onClick={onEdit}>
        Edit rules
      </button>
    </>
  );
  return (
    <Card title="Active rules" actions={actions}>
      {active ? (
        <p>
          Version <code title={active.digest}>{short(active.digest)}</code>, created{" "}
          <Time at={active.created_at} full /> by <Text>{active.author ?? "Nethical"}</Text>.
        </p>
      ) : (
        <p>This tenant has no policy of its own. Only the cluster policy applies to its agents.</p>
      )}
      {active?.base && <Base base={active.base} text={active.effective_text} />}
      {active && <Rules rules={active.rules} />}
      {tenant && (
        <p className="muted">
          Each action is evaluated against both the cluster policy and the tenant policy, and the stricter verdict
          applies. A tenant can therefore tighten the rules but not loosen them. A tenant policy does not need a{" "}
          <code>permit</code> rule. If it has one, it is an allowlist, but tool results need no permit.{" "}
          {!own && <Link href="/policy">View the cluster policy.</Link>}
        </p>
      )}
    </Card>
  );
}

function Rules({ rules }: { rules: Schemas["PolicyRule"][] }) {
  const tenant = useTenant();
  return (
    <Table
      rows={rules}
      rowKey={({ layer, id }) => `${layer} ${id}`}
      empty="This version has no rules."
      columns={[
        {
          title: "Rule",
          cell: ({ id, layer }) => (
            <Link
              className="name"
              href={address("/decisions", { tenant, rule: tenant && layer !== "built-in" ? `tenant:${id}` : id })}
            >
              <Text>{id}</Text>
            </Link>
          ),
        },
        {
          title: "Verdict",
          kind: "tight",
          cell: ({ disabled, observed, verdict }) => (
            <Badge>{disabled ? "disabled" : observed ? `would ${verdict}` : verdict}</Badge>
          ),
        },
        { title: "Source", kind: "tight", cell: ({ layer }) => LAYERS[layer] },
        { title: "Description", kind: "wide", cell: ({ reason }) => <Text>{reason}</Text> },
      ]}
    />
  );
}

function Base({ base, text }: { base: Schemas["PolicyBase"]; text: string }) {
  return (
    <>
      <p>
        It extends the base policy <code>{base.name}</code>, version {base.version}.
        {base.disabled.length > 0 && <Text>{` Disabled rules: ${base.disabled.join(", ")}.`}</Text>}
        {base.latest_version > base.version && ` The next draft that you activate uses version ${base.latest_version}.`}
      </p>
      <details>
        <summary>Cedar text of all rules</summary>
        <pre>
          <Text>{text}</Text>
        </pre>
      </details>
    </>
  );
}
