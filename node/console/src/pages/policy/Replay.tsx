// Re-evaluates the last seven days of decisions against the draft, and shows which verdicts would change.
import { useEffect, useRef, useState } from "react";
import { Link } from "wouter";
import { api, ok, type Schemas } from "../../api/client";
import { Badge } from "../../components/Badge";
import { Card, Notice } from "../../components/Layout";
import { Failure, type Gaps, Incomplete } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { address } from "../../lib/address";
import { useTenant } from "../../lib/caller";
import { count, number } from "../../lib/format";
import { asText, weekAgo } from "./reads";

const EXAMPLES_MAX = 3;
const REASONS_MAX = 3;

/** A group of decisions with the same recorded verdict, the same new verdict and the same determining rules. */
interface Group {
  key: string;
  count: number;
  first: Schemas["VerdictChange"];
  examples: Schemas["VerdictChange"][];
}

interface Run extends Pick<Gaps, "lost_records"> {
  /** The text of the draft being replayed. */
  text: string;
  state: "running" | "done" | "stopped";
  error?: Error;
  same: number;
  changed: number;
  groups: Group[];
  skipped: number;
  /** The first few distinct reasons why decisions were skipped. */
  skipReasons: string[];
}

/** Adds a page of results to the totals. Only a few examples are kept, because there may be millions of decisions. */
function addPage(run: Run, page: Schemas["ReplayPage"]): Run {
  const groups = new Map(run.groups.map((group) => [group.key, group]));
  for (const change of page.changed) {
    const key = JSON.stringify([change.recorded, change.candidate, change.rules]);
    const { count = 0, examples = [], first = change } = groups.get(key) ?? {};
    groups.set(key, { key, first, count: count + 1, examples: [...examples, change].slice(0, EXAMPLES_MAX) });
  }
  return {
    ...run,
    lost_records: page.lost_records,
    same: run.same + page.unchanged,
    changed: run.changed + page.changed.length,
    groups: [...groups.values()].sort((one, other) => other.count - one.count),
    skipped: run.skipped + page.skipped.length,
    skipReasons: [...new Set([...run.skipReasons, ...page.skipped.map(({ reason }) => reason)])].slice(0, REASONS_MAX),
  };
}

function useReplay() {
  const [tenant, [run, setRun]] = [useTenant(), useState<Run>()];
  const current = useRef<AbortController>(null);
  useEffect(() => () => current.current?.abort(), []);
  async function start(text: string) {
    current.current = new AbortController();
    const [{ signal }, from] = [current.current, weekAgo()];
    let totals: Run = { text, state: "running", same: 0, changed: 0, groups: [], skipped: 0, skipReasons: [] };
    let cursor: string | undefined;
    try {
      do {
        setRun(totals);
        const page = await ok(
          api.POST("/v1/policy/replay", { params: { query: { tenant, from, cursor } }, ...asText(text) }),
        );
        if (signal.aborted) return;
        [totals, cursor] = [addPage(totals, page), page.cursor ?? undefined];
      } while (cursor);
      setRun({ ...totals, state: "done" });
    } catch (error) {
      if (!signal.aborted) setRun({ ...totals, state: "stopped", error: error as Error });
    }
  }
  function stop() {
    current.current?.abort();
    setRun((last) => last && { ...last, state: "stopped" });
  }
  return { run, start, stop };
}

export function Replay({ text, isUsable }: { text: string; isUsable: boolean }) {
  const { run, start, stop } = useReplay();
  const isRunning = run?.state === "running";
  const button = (
    <button type="button" disabled={!isRunning && !isUsable} onClick={() => (isRunning ? stop() : start(text))}>
      {isRunning ? "Stop replay" : "Replay last 7 days"}
    </button>
  );
  return (
    <Card title="Impact of the draft" actions={button}>
      {run ? (
        <Result run={run} isStale={run.text !== text} />
      ) : (
        <p className="muted">
          A replay evaluates recorded actions against the draft and lists the verdicts that would change. Agents are not
          affected.
        </p>
      )}
    </Card>
  );
}

function Result({ run, isStale }: { run: Run; isStale: boolean }) {
  const replayed = run.same + run.changed;
  const summary =
    replayed > 0
      ? `${number(run.changed)} of ${count(replayed, "decision")} would change`
      : "No decisions were replayed";
  return (
    <>
      {isStale && <Notice tone="warn">The draft has changed since this replay. Run the replay again.</Notice>}
      {run.state === "running" && <progress aria-label="Replay in progress" />}
      <p className="replay-summary" role="status" aria-busy={run.state === "running"}>
        {run.state === "running" && replayed === 0
          ? "Replaying…"
          : `${summary}${{ running: " so far", done: "", stopped: " (partial result)" }[run.state]}.`}
      </p>
      {run.state === "stopped" && (
        <Notice tone="warn">The replay was stopped early. Some agents may be missing from the results.</Notice>
      )}
      <Failure error={run.error} />
      <Incomplete of={[{ lost_records: run.lost_records }]} />
      {run.skipped > 0 && (
        <Notice tone="warn">
          {count(run.skipped, "more decision")} could not be replayed and might also change:{" "}
          <Text>{run.skipReasons.join("; ")}</Text>.
        </Notice>
      )}
      {run.groups.length > 0 && <Groups groups={run.groups} />}
      {replayed > 0 && <small>Only the policy is re-evaluated. Limits, holds and risk scores are not replayed.</small>}
    </>
  );
}

function Groups({ groups }: { groups: Group[] }) {
  const tenant = useTenant();
  const example = ({ decision_id, agent, action }: Schemas["VerdictChange"]) => (
    <Link key={decision_id} className="name" href={address(`/decisions/${decision_id}`, { tenant })}>
      <Text>{action}</Text> by <Text>{agent}</Text>
    </Link>
  );
  return (
    <Table
      rows={groups}
      rowKey={(group) => group.key}
      empty=""
      columns={[
        {
          title: "Change",
          kind: "tight",
          cell: ({ first }) => (
            <>
              <Badge>{first.recorded}</Badge> → <Badge>{first.candidate}</Badge>
            </>
          ),
        },
        { title: "Decisions", kind: "number", cell: (group) => number(group.count) },
        { title: "Rules", cell: ({ first }) => <Text>{first.rules.join(", ") || "No matching permit rule"}</Text> },
        { title: "Examples", cell: (group) => group.examples.map(example) },
      ]}
    />
  );
}
