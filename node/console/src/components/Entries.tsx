// The table of audit records, and links to the agents and sessions that appear in it.
import { Link } from "wouter";
import type { Schemas } from "../api/client";
import { actionOf } from "../api/reads";
import { address } from "../lib/address";
import { useTenant } from "../lib/caller";
import { count, money } from "../lib/format";
import { Badge } from "./Badge";
import { Table } from "./Table";
import { inline, OMITTED, Text } from "./Text";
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
export type EntryRow = Omit<Schemas["LiveDecision"], "verdict"> & { verdict: string };

const KINDS: Record<Schemas["EntryKind"], string> = {
  decision: "Decision",
  control: "Configuration change",
  "hold-placed": "Agent quarantined",
  "hold-lifted": "Agent released",
  "era-opened": "Audit log started",
  "reservation-ended": "Cost settled",
  "approval-decided": "Approval decided",
  "denials-repeated": "Repeated denials",
  "subjects-erased": "Records erased",
  notice: "Notice",
};
export const KIND_OPTIONS = Object.entries(KINDS);

/** Returns a record's title: the tool or model name for a decision, and the record type for other records. */
export function titleOf({ kind, details, body_state }: Schemas["EntryView"]): string {
  if (kind === "decision") return details?.name ?? `(${body_state ?? "unknown"})`;
  return KINDS[kind] + (details?.name ? `: ${details.name}` : "");
}

/** Returns the first reason for a decision (empty for the verdict `allow`), or a summary of any other record. */
export function meaningOf({ decision, details = {}, body, kind }: Schemas["EntryView"]): string {
  if (decision) return decision.verdict === "allow" ? "" : (decision.reasons[0]?.detail ?? "");
  type Change = { what: string; by?: string; detail?: string };
  const { approver, reason, changes = [] } = (body ?? {}) as { approver?: string; reason?: string; changes?: Change[] };
  const charged = money(details.charged ?? {});
  return [
    details.text,
    kind === "approval-decided" && approver && `by ${approver}`,
    reason,
    details.count && count(details.count, "time"),
    charged !== "–" && `charged ${charged}`,
    ...changes.map(({ what, by, detail }) => what + (by ? ` by ${by}` : "") + (detail ? ` (${detail})` : "")),
  ]
    .filter(Boolean)
    .join("; ");
}

export function rowOf(entry: Schemas["EntryView"]): EntryRow {
  const { at = "", tenant, agent, outcome } = entry.details ?? {};
  const verdict = entry.decision?.verdict ?? outcome ?? "recorded";
  return {
    id: entry.decision_id,
    at,
    tenant,
    agent,
    kind: entry.decision && actionOf(entry)?.kind,
    name: titleOf(entry),
    arguments: inline(actionOf(entry)?.args),
    verdict,
    reason: meaningOf(entry),
  };
}

/** Shows an action's name as a link, followed by a preview of its arguments. */
export function ActionCell({
  href,
  kind,
  name,
  arguments: args,
}: { href: string } & Pick<EntryRow, "kind" | "name" | "arguments">) {
  const isObservation = kind === "observation";
  return (
    <>
      <Link className="clip" href={href}>
        {isObservation && <span className="muted">Content from </span>}
        <Text>{name ?? "(unreadable)"}</Text>
      </Link>
      {args && args !== "{}" && !(isObservation && args.includes(OMITTED)) && (
        <code className="clip arguments">
          <Text>{args}</Text>
        </code>
      )}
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
      rows={rows}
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
                <Text>{row.reason}</Text>
              </small>
            ),
        },
      ]}
    />
  );
}
