// Components for queries that are loading, failed, stale or incomplete. These states must never look like an empty
// result.
import type { ReactNode } from "react";
import { ApiError, type Schemas } from "../api/client";
import { sentence } from "../lib/format";
import { Notice } from "./Layout";
import { Text } from "./Text";

/** Shows an error message, with links to the error's documentation and to another node if the error suggests one. */
export function Failure({ error }: { error: Error | null | undefined }) {
  if (!error) return null;
  const { code, endpoints, class: kind } = error instanceof ApiError ? error.problem : ({} as ApiError["problem"]);
  return (
    <Notice tone="bad">
      <Text>{sentence(error.message)}</Text>
      {kind === "unknown" && " The request may have taken effect."} <OtherNodeLink endpoints={endpoints ?? []} />{" "}
      {code && <a href={`/docs/reference/errors.html#${code}`}>About this error</a>}
    </Notice>
  );
}

function OtherNodeLink({ endpoints }: { endpoints: string[] }) {
  const origin = endpoints.find((endpoint) => /^https?:\/\//.test(endpoint));
  return origin && <a href={origin + location.pathname + location.search}>Open this page at {origin}.</a>;
}

interface QueryState<T> {
  data?: T;
  error?: Error | null;
}

/** Renders its children once data is available. If a refresh fails, the old data is shown with a warning. */
export function Loaded<T>({
  from: { data, error },
  children,
}: {
  from: QueryState<T>;
  children: (data: T) => ReactNode;
}) {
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
          This data may be out of date. <Text>{sentence(error.message)}</Text>
        </Notice>
      )}
      {children(data)}
    </>
  );
}

/** The response fields that indicate an incomplete result. */
export interface Gaps {
  missing_partitions?: number[];
  missing_nodes?: number[];
  remote_homes?: Schemas["RemoteHome"][];
  withheld?: string[];
  lost_records?: { partition: number; first: number; last: number }[];
}

export function isComplete(...responses: Gaps[]): boolean {
  return responses.every(
    (gaps) =>
      ![gaps.missing_partitions, gaps.missing_nodes, gaps.remote_homes, gaps.withheld].some((list) => list?.length),
  );
}

/** Warns about data that is missing from the responses. `unit` specifies whether the ids are partitions or nodes. */
export function Incomplete({ of, unit = "partition" }: { of: Gaps[]; unit?: "partition" | "node" }) {
  const ranges = of.flatMap((gaps) => gaps.lost_records ?? []);
  const lost = [...new Set(ranges.map((range) => `${range.first} to ${range.last} of partition ${range.partition}`))];
  if (isComplete(...of) && lost.length === 0) return null;
  const homes = [...new Map(of.flatMap((gaps) => gaps.remote_homes ?? []).map((home) => [home.home, home])).values()];
  const missing = new Set(of.flatMap((gaps) => [...(gaps.missing_partitions ?? []), ...(gaps.missing_nodes ?? [])]));
  const unresponsive = [...missing].filter((id) => !homes.some((home) => home.partitions.includes(id)));
  const withheld = [...new Set(of.flatMap((gaps) => gaps.withheld ?? []))];
  return (
    <Notice tone="warn">
      These results are incomplete.
      {unresponsive.length > 0 &&
        ` No response from ${unit}${unresponsive.length > 1 ? "s" : ""} ${unresponsive.join(", ")}.`}
      {lost.length > 0 && ` Audit records ${lost.join(", ")} are permanently lost (accepted in a restore).`}
      {withheld.length > 0 && <Text>{` Exact counts of ${withheld.join(", ")} are withheld for privacy.`}</Text>}
      {homes.map((home) => (
        <span key={home.home}>
          {" "}
          Data in home {home.home} cannot leave its regions (data residency).{" "}
          <OtherNodeLink endpoints={home.endpoints} />
        </span>
      ))}
    </Notice>
  );
}

/** A button that loads the next page of a list. */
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
