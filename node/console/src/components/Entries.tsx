// The table of audit records, and links to the agents, users and sessions that appear in it.

import type { ReactNode } from "react";
import { Link } from "wouter";
import type { Schemas } from "../api/client";
import { type Action, actionOf } from "../api/reads";
import { useSessionName } from "../api/sessionName";
import { address, type Params } from "../lib/address";
import { useMay, useTenant } from "../lib/caller";
import { callsOf, projectOf } from "../lib/calls";
import { COST_DECIMALS, count, money, number } from "../lib/format";
import { Badge } from "./Badge";
import { Harms } from "./Harms";
import { Table } from "./Table";
import { Text } from "./Text";
import { Time } from "./Time";

type Named = { tenant?: string | null; agent?: string | null };

/** The node's placeholders for a name that is absent or cannot be read. */
const PLACEHOLDERS = ["(none)", "(other)", "(erased)", "(expired)", "(unavailable)"];

/** Returns `true` if `name` can be looked up or searched for. */
export function isName(name: string | null | undefined): name is string {
  return !!name && !PLACEHOLDERS.includes(name);
}

/** Returns `false` if the id was redacted before it was stored, so that a search or hold would miss the user. */
export function isUserId(id: string | undefined): id is string {
  return isName(id) && !/\[[A-Z_]+[\]:]/.test(id);
}

/** Links a figure or a name to the records behind it. It is plain text if there is nothing to search for. */
export function SearchLink({ filter, children }: { filter: Params | false; children: ReactNode }) {
  const mayRead = useMay("read");
  if (!filter || !mayRead || children === "0" || children === "–") return children;
  return <Link href={address("/decisions", filter)}>{children}</Link>;
}

/** Links to a user's records. An agent could name anyone, so an unverified user is marked. */
export function UserLink({ tenant, user }: Named & Pick<Action, "user">) {
  if (!user) return null;
  return (
    <>
      <SearchLink filter={isUserId(user.id) && { tenant, user: user.id }}>
        <Text>{user.id}</Text>
      </SearchLink>
      {!user.verified && <span className="muted"> (unverified)</span>}
    </>
  );
}

/** Links to an agent's page. The agent's tenant is shown below the link unless a tenant is selected. */
export function AgentLink({ tenant, agent }: Named) {
  const isTenantSelected = !!useTenant();
  const mayRead = useMay("read");
  return (
    <>
      {mayRead && tenant && isName(agent) ? (
        <Link className="name" href={address("/agents/show", { tenant, agent })}>
          <Text>{agent}</Text>
        </Link>
      ) : (
        <span className="muted">
          <Text>{agent ?? "–"}</Text>
        </span>
      )}
      {!isTenantSelected && (
        <small className="name">
          <Text>{tenant}</Text>
        </small>
      )}
    </>
  );
}

/** Links to a session. If `project` is set, the session is a coding agent's, and is shown by its name. */
export function SessionLink({ tenant, agent, session, project }: Named & { session: string; project?: string }) {
  const mayRead = useMay("read");
  const name = useSessionName(tenant, session, mayRead && !!project);
  if (!mayRead) return <Text>{session}</Text>;
  return (
    <Link className="name" href={address("/sessions", { tenant, agent, session })}>
      <Text>{name}</Text>
    </Link>
  );
}

/** An audit record as a table row. Decisions in the live feed have the same shape. */
export type EntryRow = Omit<Schemas["LiveDecision"], "verdict"> & {
  verdict: string;
  user?: Action["user"];
  session?: string;
  project?: string;
  /** What became of the call, such as `ran`. */
  outcome?: string;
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
  "targets-changed": "Targets changed",
  lost: "Record lost",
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
    kind === "targets-changed" && details.outcome + (approver ? ` by ${approver}` : ""),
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
  const observed = entry.decision?.observed;
  // A late settlement corrects an earlier one, so it keeps its own row.
  const isSettlement = entry.kind === "reservation-ended" && outcome !== "late";
  return {
    id: entry.decision_id,
    at,
    tenant,
    agent,
    user: actionOf(entry)?.user,
    session: actionOf(entry)?.session,
    project: projectOf(actionOf(entry)),
    kind: entry.decision && actionOf(entry)?.kind,
    name: titleOf(entry),
    summary,
    verdict,
    observed: observed?.verdict,
    reason: (entry.decision?.allowed && observed?.reasons[0]?.detail) || meaningOf(entry),
    cost: costOf(entry),
    settles: (isSettlement && decision) || undefined,
  };
}

/** Returns one row per call for `entries`, which are ordered newest first. */
export function callRows(entries: Schemas["EntryView"][], answers: Schemas["EntryView"][] = []): EntryRow[] {
  return callsOf(entries, answers).map(({ entry, outcome }) => ({ ...rowOf(entry), outcome }));
}

/** Merges each settlement into the row of its decision, if both are in `rows`, so that a model call is one row. */
function withSettlements<Row extends EntryRow>(rows: Row[]): Row[] {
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

/** Shows the enforced verdict, followed by the observed one and the call's outcome if they exist. */
export function Verdict({ verdict, observed, outcome }: Pick<EntryRow, "verdict" | "observed" | "outcome">) {
  return (
    <>
      <Badge>{verdict}</Badge> {observed && <Badge tone="warn">{`would ${observed}`}</Badge>}{" "}
      {outcome && <Badge>{outcome}</Badge>}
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
        rows.some((row) => row.user || row.session) && {
          title: "User and session",
          cell: ({ session, ...row }) =>
            (row.user || session) && (
              <>
                <UserLink {...row} />
                {session && (
                  <small>
                    <SessionLink {...row} session={session} />
                  </small>
                )}
              </>
            ),
        },
        {
          title: "Verdict",
          kind: "tight",
          cell: (row) => (
            <span className="verdict">
              <Verdict {...row} />
            </span>
          ),
        },
        {
          title: "Action",
          kind: "wide",
          cell: (row) => (
            <>
              <Harms summary={row.summary} />
              <ActionCell href={address(`/decisions/${row.id}`, { tenant })} {...row} />
            </>
          ),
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
