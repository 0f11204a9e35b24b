// The table of audit records, and links to the agents and sessions that appear in it.
import { Link } from "wouter";
import type { Schemas } from "../api/client";
import { actionOf } from "../api/reads";
import { address } from "../lib/address";
import { useTenant } from "../lib/caller";
import { COST_DECIMALS, count, money, number } from "../lib/format";
import { Badge } from "./Badge";
import { Table } from "./Table";
import { Text } from "./Text";
import { Time } from "./Time";

type Named = { tenant?: string | null; agent?: string | null };

/** Links to an agent's page. The agent's tenant is shown below the link unless a tenant is selected. */
export function AgentLink({ tenant, agent }: Named) {
  const isTenantSelected = !!useTenant();
  const isUnreadable = agent === "(erased)" || agent === "(expired)";
  return (
    <>
      {agent && tenant && !isUnreadable ? (
        <Link className="name" href={address("/agents/show", { tenant, agent })}>
          <Text>{agent}</Text>
        </Link>
      ) : (
        <span className="muted">{agent ?? "–"}</span>
      )}
      {!isTenantSelected && (
        <small className="name">
          <Text>{tenant}</Text>
        </small>
      )}
    </>
  );
}

export function SessionLink({ tenant, agent, session }: Named & { session: string }) {
  return (
    <Link className="name" href={address("/sessions", { tenant, agent, session })}>
      <Text>{session}</Text>
    </Link>
  );
}

/** An audit record as a table row. Decisions in the live feed have the same shape. */
export type EntryRow = Omit<Schemas["LiveDecision"], "verdict"> & {
  verdict: string;
  /** The tokens and money that the record charges or reserves, as text. */
  cost?: string;
  /** For a settlement, the id of the decision whose reservation it ends. */
  settles?: string;
};

const KINDS: Record<Schemas["EntryKind"], string> = {
  decision: "Decision",
  control: "Configuration change",
  "hold-placed": "Hold placed",
  "hold-lifted": "Hold lifted",
  "era-opened": "Audit log started",
  "reservation-ended": "Cost settled",
  "approval-decided": "Approval decided",
  "denials-repeated": "Repeated blocks",
  "subjects-erased": "Records erased",
  notice: "Notice",
  charge: "Charge",
};
export const KIND_OPTIONS = Object.entries(KINDS);

const CHARGES = new Map([
  ["adjustment", "Cost adjusted"],
  ["usage", "Usage reported"],
]);

/** Returns a record's title: the tool or model name for a decision, and the record type for other records. */
export function titleOf({ kind, details, body_state }: Schemas["EntryView"]): string {
  if (kind === "decision") return details?.name ?? `(${body_state ?? "unknown"})`;
  return (CHARGES.get(details?.outcome ?? "") ?? KINDS[kind]) + (details?.name ? `: ${details.name}` : "");
}

/** Removes the prefix `tenant:` from the rule ids in a reason. */
export function withoutPrefix(reason: string): string {
  return reason.replace(/(^|; )tenant:/g, "$1");
}

/** Returns the deciding reason for a decision (empty for the verdict `allow`), or a description of any other record. */
export function meaningOf({ decision, details = {}, body, kind }: Schemas["EntryView"]): string {
  if (decision) return decision.verdict === "allow" ? "" : (decision.reasons[0]?.detail ?? "");
  type Change = { what: string; by?: string; by_name?: string; detail?: string };
  const { approver, reason, changes = [] } = (body ?? {}) as { approver?: string; reason?: string; changes?: Change[] };
  return [
    details.text,
    kind === "approval-decided" && approver && `by ${approver}`,
    reason,
    details.count && count(details.count, "time"),
    ...changes.map(
      ({ what, by, by_name, detail }) => what + (by ? ` by ${by_name ?? by}` : "") + (detail ? ` (${detail})` : ""),
    ),
  ]
    .filter(Boolean)
    .join("; ");
}

/** Formats the money and tokens in a map from unit to amount, such as "$0.0215 for 1,200 tokens". */
function usageOf(amounts: Record<string, number> = {}): string {
  const spent = money(amounts, COST_DECIMALS);
  return [spent !== "–" && spent, amounts.tokens && `${number(amounts.tokens)} tokens`].filter(Boolean).join(" for ");
}

/** Describes what a record charges or, if it charges nothing yet, what it reserves. */
export function costOf({ kind, details = {} }: Schemas["EntryView"]): string {
  const charged = usageOf(details.charged);
  if (charged) return details.estimated ? `${charged} (estimated)` : charged;
  const reserved = usageOf(details.reserved);
  if (!reserved) return "";
  return kind === "decision" ? `Reserved ${reserved}` : "No charge";
}

export function rowOf(entry: Schemas["EntryView"]): EntryRow {
  const { at = "", tenant, agent, outcome, summary, decision } = entry.details ?? {};
  const verdict = entry.decision?.verdict ?? outcome ?? "recorded";
  // A late settlement corrects an earlier one, so it keeps its own row.
  const isSettlement = entry.kind === "reservation-ended" && outcome !== "late";
  return {
    id: entry.decision_id,
    at,
    tenant,
    agent,
    kind: entry.decision && actionOf(entry)?.kind,
    name: titleOf(entry),
    summary,
    verdict,
    reason: meaningOf(entry),
    cost: costOf(entry),
    settles: (isSettlement && decision) || undefined,
  };
}

/** Merges each settlement into the row of its decision, if both are in `rows`, so that a model call is one row. */
export function withSettlements<Row extends EntryRow>(rows: Row[]): Row[] {
  const ids = new Set(rows.map((row) => row.id));
  const costs = new Map(rows.map((row) => [row.settles, row.cost]));
  return rows
    .filter((row) => !row.settles || !ids.has(row.settles))
    .map((row) => ({ ...row, cost: costs.get(row.id) || row.cost }));
}

/** Shows an action's amounts, targets and cost. It omits the tool's name, which the caller shows. */
export function Preview({ kind, summary, cost }: Pick<EntryRow, "kind" | "summary" | "cost">) {
  const { text = "", tool = "" } = summary ?? {};
  const rest = text.startsWith(tool) ? text.slice(tool.length).replace(/^:? /, "") : text;
  const preview = [rest, cost].filter(Boolean).join(" · ") || (kind === "model_call" && "Model call");
  if (!preview) return null;
  return (
    <span className="preview">
      <Text>{preview}</Text>
    </span>
  );
}

/** Shows an action's name as a link, followed by its summary. */
export function ActionCell({ href, ...row }: { href: string } & Pick<EntryRow, "kind" | "name" | "summary" | "cost">) {
  return (
    <>
      <Link className="clip" href={href}>
        {row.kind === "observation" && <span className="muted">Content from </span>}
        <Text>{row.name ?? "(unreadable)"}</Text>
      </Link>
      <Preview {...row} />
    </>
  );
}

export function EntryTable({
  rows,
  empty,
  isComplete,
  hideAgent,
}: {
  rows: EntryRow[];
  empty: string;
  isComplete?: boolean;
  hideAgent?: boolean;
}) {
  const tenant = useTenant();
  return (
    <Table
      rows={withSettlements(rows)}
      rowKey={(row) => row.id}
      empty={empty}
      isComplete={isComplete}
      columns={[
        { title: "Time", kind: "tight", cell: (row) => <Time at={row.at} /> },
        !hideAgent && { title: "Agent", kind: "fifth", cell: (row) => <AgentLink {...row} /> },
        {
          title: "Verdict",
          kind: "tight",
          cell: (row) => (
            <span className="verdict">
              <Badge>{row.verdict}</Badge>
            </span>
          ),
        },
        {
          title: "Action",
          kind: "wide",
          cell: (row) => <ActionCell href={address(`/decisions/${row.id}`, { tenant })} {...row} />,
        },
        {
          title: "Reason",
          cell: (row) =>
            row.reason && (
              <small className="name">
                <Text>{withoutPrefix(row.reason)}</Text>
              </small>
            ),
        },
      ]}
    />
  );
}
