// A typed client for the node's public API, and the React hooks that pages use for queries and mutations.
import {
  keepPreviousData,
  QueryCache,
  QueryClient,
  useInfiniteQuery,
  useMutation,
  useQuery,
} from "@tanstack/react-query";
import createClient from "openapi-fetch";
import { parseJson } from "./json";
import type { components, paths } from "./schema";
import { fetchWithSession } from "./session";

export type Schemas = components["schemas"];

/** A failed API request. It contains the node's problem details (RFC 9457), or a message if the node sent none. */
export class ApiError extends Error {
  constructor(readonly problem: Partial<Schemas["Problem"]> & { detail: string }) {
    super(problem.detail);
  }
}

/** Default polling interval of queries, in milliseconds. */
const REFRESH_MS = 5_000;
/** Timeout of GET requests. Other requests have no timeout, because aborting one would leave its outcome unknown. */
const READ_TIMEOUT_MS = 20_000;

async function send(request: Request): Promise<Response> {
  const signal = request.method === "GET" ? AbortSignal.timeout(READ_TIMEOUT_MS) : null;
  try {
    return await fetchWithSession(request, { signal });
  } catch {
    const outcome = request.method === "GET" ? "" : " The request may or may not have taken effect.";
    throw new ApiError({ detail: `The node at ${location.host} is not responding.${outcome}` });
  }
}

export const api = createClient<paths>({ fetch: send });

type ApiResult<T> = { data?: T; error?: unknown; response: Response };

/** Returns the response body if the request succeeded, and throws an {@link ApiError} otherwise. */
export async function ok<T>(call: Promise<ApiResult<T>>): Promise<T> {
  const { data, error, response } = await call;
  if (response.ok) return data as T;
  const isProblem = typeof error === "object" && error !== null && "detail" in error;
  throw new ApiError(
    isProblem ? (error as Schemas["Problem"]) : { detail: `The request failed with HTTP ${response.status}.` },
  );
}

/**
 * Like {@link ok}, but parses the response without losing digits or duplicate keys. Use it with `parseAs: "text"` for
 * responses that contain an action's arguments.
 */
export async function exact<T>(call: Promise<ApiResult<string>>): Promise<T> {
  return parseJson(await ok(call)) as T;
}

export const queries: QueryClient = new QueryClient({
  defaultOptions: {
    queries: { retry: false, refetchInterval: REFRESH_MS, staleTime: 1_000, networkMode: "always" },
    mutations: { networkMode: "always" },
  },
  queryCache: new QueryCache({
    onError(error, query) {
      const isLoggedOut = error instanceof ApiError && error.problem.code === "unauthenticated";
      if (isLoggedOut && query.queryKey[0] !== "caller") queries.invalidateQueries({ queryKey: ["caller"] });
    },
  }),
});

/**
 * Runs a query and polls it while the tab is visible.
 *
 * `every` is the polling interval in milliseconds (default: 5,000), or `false` to disable polling. With `keep`, the
 * previous result remains available while the query for a new key is loading.
 */
export function useRead<T>(
  key: unknown[],
  read: () => Promise<T>,
  options: { every?: number | false; enabled?: boolean; keep?: boolean } = {},
) {
  const { every = REFRESH_MS, enabled = true, keep = false } = options;
  return useQuery({
    queryKey: key,
    queryFn: read,
    refetchInterval: every,
    enabled,
    ...(keep && { placeholderData: keepPreviousData }),
  });
}

/** Runs a paginated query. Polling stops once a second page is loaded, so that rows in a long list do not move. */
export function usePages<T>(
  key: unknown[],
  read: (cursor?: string) => Promise<T>,
  next: (page: T) => string | null | undefined,
  every: number | false = REFRESH_MS,
) {
  return useInfiniteQuery({
    queryKey: key,
    queryFn: ({ pageParam }) => read(pageParam),
    initialPageParam: undefined as string | undefined,
    getNextPageParam: next,
    refetchInterval: (query) => ((query.state.data?.pages.length ?? 0) > 1 ? false : every),
    refetchOnWindowFocus: every !== false,
  });
}

/** Runs a mutation, and then refetches all of the page's queries. */
export function useChange<Input, Output>(change: (input: Input) => Promise<Output>) {
  return useMutation({ mutationFn: change, onSettled: () => void queries.invalidateQueries() });
}
