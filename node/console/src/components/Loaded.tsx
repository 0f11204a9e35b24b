// The states of a reading: loading, failed, out of date and incomplete. None of them looks like "nothing".
import type { ReactNode } from "react";
import { ApiError, type Schemas } from "../api/client";
import { sentence } from "../lib/format";
import { Notice } from "./Layout";
import { Text } from "./Text";

/** Says what failed, in the node's words, and where to go on. */
export function Failure({ error }: { error: Error | null | undefined }) {
  if (!error) return null;
  const { code, endpoints, class: kind } = error instanceof ApiError ? error.problem : ({} as ApiError["problem"]);
  return (
    <Notice tone="bad">
      <Text>{sentence(error.message)}</Text>
      {kind === "unknown" && " It may have taken effect."} <Elsewhere endpoints={endpoints ?? []} />{" "}
      {code && <a href={`/docs/reference/errors.html#${code}`}>What this means</a>}
    </Notice>
  );
}

function Elsewhere({ endpoints }: { endpoints: string[] }) {
  const origin = endpoints.find((endpoint) => /^https?:\/\//.test(endpoint));
  return origin && <a href={origin + location.pathname + location.search}>Open this page at {origin}.</a>;
}

interface Reading<T> {
  data?: T;
  error?: Error | null;
}

/** Shows its children once there is data. Data from before a failure stays, marked as out of date. */
export function Loaded<T>({ from: { data, error }, children }: { from: Reading<T>; children: (data: T) => ReactNode }) {
  if (data === undefined) {
    return error ? (
      <Failure error={error} />
    ) : (
      <div className="loading" role="status">
        <span className="visually-hidden">Loading</span>
      </div>
    );
  }
  return (
    <>
      {error && (
        <Notice tone="warn">
          This is out of date. <Text>{sentence(error.message)}</Text>
        </Notice>
      )}
      {children(data)}
    </>
  );
}

/** The fields in which answers say what they lack. */
export interface Gaps {
  missing_partitions?: number[];
  missing_nodes?: number[];
  remote_homes?: Schemas["RemoteHome"][];
  withheld?: string[];
}

export function isComplete(...answers: Gaps[]): boolean {
  return answers.every(
    (gaps) =>
      ![gaps.missing_partitions, gaps.missing_nodes, gaps.remote_homes, gaps.withheld].some((list) => list?.length),
  );
}

/** Names what some answers lack. `unit` is what their numbers stand for. */
export function Incomplete({ of, unit = "partition" }: { of: Gaps[]; unit?: "partition" | "node" }) {
  if (isComplete(...of)) return null;
  const homes = [...new Map(of.flatMap((gaps) => gaps.remote_homes ?? []).map((home) => [home.home, home])).values()];
  const missing = new Set(of.flatMap((gaps) => [...(gaps.missing_partitions ?? []), ...(gaps.missing_nodes ?? [])]));
  const silent = [...missing].filter((id) => !homes.some((home) => home.partitions.includes(id)));
  const withheld = [...new Set(of.flatMap((gaps) => gaps.withheld ?? []))];
  return (
    <Notice tone="warn">
      This is incomplete.
      {silent.length > 0 &&
        ` It lacks ${unit}${silent.length > 1 ? "s" : ""} ${silent.join(", ")}, which did not answer.`}
      {withheld.length > 0 && <Text>{` Exact counts of ${withheld.join(", ")} are withheld for privacy.`}</Text>}
      {homes.map((home) => (
        <span key={home.home}>
          {" "}
          The data of home {home.home} stays in its regions. <Elsewhere endpoints={home.endpoints} />
        </span>
      ))}
    </Notice>
  );
}

/** The button for the next page of a list. */
export function More({
  of,
}: {
  of: { hasNextPage: boolean; isFetchingNextPage: boolean; fetchNextPage: () => unknown };
}) {
  if (!of.hasNextPage) return null;
  return (
    <p className="more">
      <button
        type="button"
        aria-disabled={of.isFetchingNextPage}
        onClick={() => of.isFetchingNextPage || of.fetchNextPage()}
      >
        {of.isFetchingNextPage ? "Loading…" : "Show more"}
      </button>
    </p>
  );
}
