// The bundle in force, and a canary's verdicts beside its own.
import type { Schemas } from "../../api/client";
import { Badge } from "../../components/Badge";
import { Card } from "../../components/Layout";
import { Table } from "../../components/Table";
import { useTenant } from "../../lib/caller";
import { count, number } from "../../lib/format";
import { ActivateButton, RollBackButton } from "./Activate";
import { type Active, short, useMayChange } from "./reads";

const VERDICTS = ["allow", "restrict", "escalate", "block", "terminate"] as const;

export function InForce({ active }: { active: Active }) {
  const [tenant, mayChange] = [useTenant(), useMayChange()];
  return (
    <>
      <Card title="In force" actions={mayChange && active && !active.canary && <RollBackButton active={active} />}>
        {active ? (
          <p>
            <Badge>active</Badge> Bundle <code title={active.digest}>{short(active.digest)}</code> with{" "}
            <strong>{count(active.policies, "rule")}</strong>. The policy is at revision {active.revision}.
          </p>
        ) : (
          <p>This tenant has no bundle of rules of its own. Only the cluster's rules judge its agents.</p>
        )}
        {tenant && (
          <p className="muted">
            The cluster's bundle and a tenant's both judge each action, and the stricter verdict wins: a tenant can
            tighten the rules, and never loosen them. A tenant's bundle needs no <code>permit</code>. Once it has one,
            all that it does not permit is blocked.
          </p>
        )}
      </Card>
      {active?.canary && <Canary active={active} canary={active.canary} />}
    </>
  );
}

function Canary({ active, canary }: { active: Schemas["PolicyView"]; canary: Schemas["CanaryView"] }) {
  const source = { digest: canary.digest };
  const buttons = useMayChange() && (
    <>
      <RollBackButton active={active} />
      <ActivateButton label="Change the share" source={source} percent={canary.percent} />
      <ActivateButton label="Activate for all agents" className="primary" source={source} />
    </>
  );
  const sides = [
    { name: "In force", digest: active.digest, percent: 100 - canary.percent, counts: canary.by_active },
    { name: "Canary", digest: canary.digest, percent: canary.percent, counts: canary.by_canary },
  ];
  type Side = (typeof sides)[number];
  return (
    <Card title="Canary" actions={buttons}>
      <p>
        <Badge>canary</Badge> Bundle <code title={canary.digest}>{short(canary.digest)}</code> decides for{" "}
        <strong>{canary.percent} % of agents</strong>, since revision {canary.since}.
      </p>
      <Table<Side>
        rows={sides}
        rowKey={(side) => side.name}
        empty=""
        columns={[
          {
            title: "Bundle",
            kind: "wide",
            cell: (side) => (
              <>
                <strong>{side.name}</strong>
                <small>{side.percent} % of agents</small>
              </>
            ),
          },
          {
            title: "Decisions",
            kind: "number",
            cell: (side) => (side.counts.decisions ? number(side.counts.decisions) : "none counted"),
          },
          ...VERDICTS.map((verdict) => ({
            title: verdict.charAt(0).toUpperCase() + verdict.slice(1),
            kind: "number" as const,
            cell: ({ counts }: Side) => <Share part={counts[verdict]} whole={counts.decisions} />,
          })),
        ]}
      />
      <small>There may be more: each node counts since its own start, and one that does not answer is left out.</small>
    </Card>
  );
}

function Share({ part, whole }: { part: number; whole: number }) {
  if (whole === 0) return "–";
  const percent = (100 * part) / whole;
  return (
    <>
      {part > 0 && percent < 0.1 ? "< 0.1" : percent.toFixed(1)} %<small>{number(part)}</small>
    </>
  );
}
