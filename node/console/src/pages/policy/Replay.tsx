// Judges the last week's decisions again by the draft, and shows which verdicts would change.
import { useEffect, useRef, useState } from "react";
import { Link } from "wouter";
import { api, ok, type Schemas } from "../../api/client";
import { Badge } from "../../components/Badge";
import { Card, Notice } from "../../components/Layout";
import { Failure } from "../../components/Loaded";
import { Table } from "../../components/Table";
import { Text } from "../../components/Text";
import { address } from "../../lib/address";
import { useTenant } from "../../lib/caller";
import { count, number } from "../../lib/format";
import { asText, weekAgo } from "./reads";

const EXAMPLES_MAX = 3;
const REASONS_MAX = 3;

/** Decisions that change in the same way, by the same rules. */
interface Group {
  key: string;
  count: number;
  first: Schemas["VerdictChange"];
  examples: Schemas["VerdictChange"][];
}

interface Run {
  /** The draft that is replayed. */
  text: string;
  state: "running" | "done" | "stopped";
  error?: Error;
  same: number;
  changed: number;
  groups: Group[];
  lacking: number;
  /** The first reasons why decisions could not be replayed. */
  whys: string[];
}

/** Adds a page to the sums. Only a few decisions are kept, since there may be millions. */
function added(run: Run, page: Schemas["ReplayPage"]): Run {
  const groups = new Map(run.groups.map((group) => [group.key, group]));
  for (const flip of page.changed) {
    const key = JSON.stringify([flip.recorded, flip.candidate, flip.rules]);
    const { count = 0, examples = [], first = flip } = groups.get(key) ?? {};
    groups.set(key, { key, first, count: count + 1, examples: [...examples, flip].slice(0, EXAMPLES_MAX) });
  }
  return {
    ...run,
    same: run.same + page.unchanged,
    changed: run.changed + page.changed.length,
    groups: [...groups.values()].sort((one, other) => other.count - one.count),
    lacking: run.lacking + page.skipped.length,
    whys: [...new Set([...run.whys, ...page.skipped.map(({ reason }) => reason)])].slice(0, REASONS_MAX),
  };
}

function useReplay() {
  const [tenant, [run, setRun]] = [useTenant(), useState<Run>()];
  const current = useRef<AbortController>(null);
  useEffect(() => () => current.current?.abort(), []);
  async function start(text: string) {
    current.current = new AbortController();
    const [{ signal }, from] = [current.current, weekAgo()];
    let sums: Run = { text, state: "running", same: 0, changed: 0, groups: [], lacking: 0, whys: [] };
    let cursor: string | undefined;
    try {
      do {
        setRun(sums);
        const page = await ok(
          api.POST("/v1/policy/replay", { params: { query: { tenant, from, cursor } }, ...asText(text) }),
        );
        if (signal.aborted) return;
        [sums, cursor] = [added(sums, page), page.cursor ?? undefined];
      } while (cursor);
      setRun({ ...sums, state: "done" });
    } catch (error) {
      if (!signal.aborted) setRun({ ...sums, state: "stopped", error: error as Error });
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
      {isRunning ? "Stop the replay" : "Replay last 7 days"}
    </button>
  );
  return (
    <Card title="What would change" actions={button}>
      {run ? (
        <Result run={run} isStale={run.text !== text} />
      ) : (
        <p className="muted">
          A replay judges recorded actions again by the draft, and lists the verdicts that differ. It changes nothing.
        </p>
      )}
    </Card>
  );
}

function Result({ run, isStale }: { run: Run; isStale: boolean }) {
  const judged = run.same + run.changed;
  const summary =
    judged > 0 ? `${number(run.changed)} of ${count(judged, "decision")} would change` : "No decision was replayed";
  return (
    <>
      {isStale && <Notice tone="warn">This result is stale: the draft has changed since. Replay it again.</Notice>}
      {run.state === "running" && <progress aria-label="The replay is running" />}
      <p className="replay-summary" role="status" aria-busy={run.state === "running"}>
        {run.state === "running" && judged === 0
          ? "Replaying…"
          : `${summary}${{ running: " so far", done: "", stopped: " in the part that was read" }[run.state]}.`}
      </p>
      {run.state === "stopped" && (
        <Notice tone="warn">The replay was stopped early. Whole agents may be missing from it.</Notice>
      )}
      <Failure error={run.error} />
      {run.lacking > 0 && (
        <Notice tone="warn">
          {count(run.lacking, "more decision")} could not be replayed, and may change too:{" "}
          <Text>{run.whys.join("; ")}</Text>.
        </Notice>
      )}
      {run.groups.length > 0 && <Groups groups={run.groups} />}
      {judged > 0 && <small>These are the verdicts of policy alone. Limits, holds and risk are not replayed.</small>}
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
        { title: "By rule", cell: ({ first }) => <Text>{first.rules.join(", ") || "No rule permits it"}</Text> },
        { title: "First examples", cell: (group) => group.examples.map(example) },
      ]}
    />
  );
}
