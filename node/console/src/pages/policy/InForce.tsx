// Shows the active policy version and its rules. While a canary is running, it also compares the verdicts of the two
// versions.
import { Link } from "wouter";
import type { Schemas } from "../../api/client";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Layout";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { Time } from "../../components/Time";
import { address } from "../../lib/address";
import { useCaller, useTenant } from "../../lib/caller";
import { number } from "../../lib/format";
import { ActivateButton, RollBackButton } from "./Activate";
import { type Active, short, useMayChange } from "./reads";

const VERDICTS = ["allow", "restrict", "escalate", "block", "terminate"] as const;

/** The labels of the policy's layers. */
const LAYERS: Record<Schemas["RuleLayer"], string> = { custom: "Custom", base: "Base", "built-in": "Built-in" };

export function InForce({ active, onEdit }: { active: Active; onEdit: () => void }) {
  const [tenant, mayChange] = [useTenant(), useMayChange()];
  const own = useCaller().tenant;
  const actions = mayChange && (
    <>
      {active && !active.canary && <RollBackButton active={active} />}
      <button type="button" onClick={onEdit}>
        Edit rules
      </button>
    </>
  );
  return (
    <>
      {active?.canary && <Canary active={active} canary={active.canary} />}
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
    </>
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
        { title: "Verdict", kind: "tight", cell: (rule) => <Badge>{rule.disabled ? "disabled" : rule.verdict}</Badge> },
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

function Canary({ active, canary }: { active: Schemas["PolicyView"]; canary: Schemas["CanaryView"] }) {
  const source = { digest: canary.digest };
  const buttons = useMayChange() && (
    <>
      <RollBackButton active={active} />
      <ActivateButton label="Change percentage" source={source} percent={canary.percent} />
      <ActivateButton label="Activate for all agents" className="primary" source={source} />
    </>
  );
  const sides = [
    { name: "Active", digest: active.digest, percent: 100 - canary.percent, counts: canary.by_active },
    { name: "Canary", digest: canary.digest, percent: canary.percent, counts: canary.by_canary },
  ];
  type Side = (typeof sides)[number];
  return (
    <Card title="Canary" actions={buttons}>
      <p>
        <Badge>canary</Badge> Version <code title={canary.digest}>{short(canary.digest)}</code> applies to{" "}
        <strong>{canary.percent}% of agents</strong>.
      </p>
      <Table<Side>
        rows={sides}
        rowKey={(side) => side.name}
        empty=""
        columns={[
          {
            title: "Version",
            kind: "wide",
            cell: (side) => (
              <>
                <strong>{side.name}</strong>
                <small>{side.percent}% of agents</small>
              </>
            ),
          },
          {
            title: "Decisions",
            kind: "number",
            cell: (side) => (side.counts.decisions ? number(side.counts.decisions) : "none recorded"),
          },
          ...VERDICTS.map((verdict) => ({
            title: verdict.charAt(0).toUpperCase() + verdict.slice(1),
            kind: "number" as const,
            cell: ({ counts }: Side) => <Share part={counts[verdict]} whole={counts.decisions} />,
          })),
        ]}
      />
      <small>
        These counts may be too low. A node's counts reset when it restarts, and unreachable nodes are not included.
      </small>
    </Card>
  );
}

function Share({ part, whole }: { part: number; whole: number }) {
  if (whole === 0) return "–";
  const percent = (100 * part) / whole;
  return (
    <>
      {part > 0 && percent < 0.1 ? "< 0.1" : percent.toFixed(1)}%<small>{number(part)}</small>
    </>
  );
}
