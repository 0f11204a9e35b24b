// Shows which tenants are in observe mode, and what enforcement would have stopped.
import { Link, useLocation } from "wouter";
import type { Schemas } from "../api/client";
import { useObservedTenants, useStats } from "../api/reads";
import { address, type Params } from "../lib/address";
import { useTenant } from "../lib/caller";
import { number } from "../lib/format";
import { SearchLink, withoutPrefix } from "./Entries";
import { Card, Notice } from "./Layout";
import { Incomplete, isComplete, Loaded } from "./Loaded";
import { Table } from "./Table";
import { Text } from "./Text";

const ROWS_MAX = 25;
/** An observed verdict is never `allow`, so the decisions that count as allowed would have been restricted. */
const COUNTS = [
  ["Would block", "blocked", "block"],
  ["Would escalate", "escalated", "escalate"],
  ["Would restrict", "allowed", "restrict"],
] as const;

export function ObserveBanner() {
  const tenant = useTenant();
  const names = useObservedTenants(tenant);
  const [path] = useLocation();
  if (names.length === 0) return null;
  return (
    <Notice tone="warn">
      <strong>
        Observe mode is on for <Text>{names.slice(0, 4).join(", ")}</Text>
        {names.length > 4 && " and other tenants"}.
      </strong>{" "}
      Policies and limits stop nothing, and no approvals are requested. Holds still apply.{" "}
      {path !== "/" && <Link href={address("/", { tenant })}>See what would have been stopped</Link>}
    </Notice>
  );
}

/** Counts the verdicts that were not enforced, by rule. It is hidden if there are none and no tenant is observed. */
export function ObservedCard({ from, label }: { from: string; label: string }) {
  const tenant = useTenant();
  const isObserving = useObservedTenants(tenant).length > 0;
  const stats = useStats({ tenant, from, observed: true, by: "rule", limit: ROWS_MAX });
  if (!isObserving && !stats.data?.total.decisions) return null;

  const all = { tenant, from, observed: "true" };
  // Limits, holds and other causes have rows too, but the search can filter only by a policy rule.
  const link = ({ rule }: Schemas["StatsRow"], text: string, filter: Params = {}) => (
    <SearchLink filter={text !== "0" && !/^(\(|limit )/.test(rule ?? "(") && { ...all, rule, ...filter }}>
      <Text>{text}</Text>
    </SearchLink>
  );
  return (
    <Card
      title={`Would have been stopped, last ${label}`}
      actions={<SearchLink filter={all}>View these decisions</SearchLink>}
    >
      <Loaded from={stats}>
        {(stats) => (
          <>
            <Incomplete of={[stats]} />
            <Table
              rows={stats.rows}
              rowKey={(row) => row.rule ?? ""}
              isComplete={isComplete(stats)}
              empty="Enforcement would have stopped nothing in this period."
              columns={[
                { title: "Rule or limit", kind: "wide", cell: (row) => link(row, withoutPrefix(row.rule ?? "(none)")) },
                ...COUNTS.map(([title, field, verdict]) => ({
                  title,
                  kind: "number" as const,
                  cell: (row: Schemas["StatsRow"]) => link(row, number(row[field]), { verdict }),
                })),
              ]}
            />
            <small>
              These verdicts were recorded but not enforced.{stats.more && ` Only the top ${ROWS_MAX} rules are shown.`}{" "}
              <a href="/docs/how-to/policies.html#observe-before-you-enforce">How to enforce them</a>
            </small>
          </>
        )}
      </Loaded>
    </Card>
  );
}
