// The typed client of the node's public API, and the hooks through which pages read and change things.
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

export type Schemas = components["schemas"];

/** A failed call: the node's problem document (RFC 9457), or the reason why there is none. */
export class ApiError extends Error {
  constructor(readonly problem: Partial<Schemas["Problem"]> & { detail: string }) {
    super(problem.detail);
  }
}

/** Milliseconds between two readings of what a page shows. */
const REFRESH_MS = 5_000;
/** Time limit of a reading. A change has none, because its outcome would be unknown. */
const READ_TIMEOUT_MS = 20_000;

async function send(request: Request): Promise<Response> {
  const signal = request.method === "GET" ? AbortSignal.timeout(READ_TIMEOUT_MS) : null;
  try {
    return await fetch(request, { signal });
  } catch {
    const outcome = request.method === "GET" ? "" : " It may or may not have done what you asked.";
    throw new ApiError({ detail: `The node at ${location.host} does not answer.${outcome}` });
  }
}

export const api = createClient<paths>({ fetch: send });

type Answer<T> = { data?: T; error?: unknown; response: Response };

/** Returns the body of a successful call, and throws an {@link ApiError} otherwise. */
export async function ok<T>(call: Promise<Answer<T>>): Promise<T> {
  const { data, error, response } = await call;
  if (response.ok) return data as T;
  const isProblem = typeof error === "object" && error !== null && "detail" in error;
  throw new ApiError(isProblem ? (error as Schemas["Problem"]) : { detail: `The answer is HTTP ${response.status}.` });
}

/** Like {@link ok}, for a call with `parseAs: "text"` whose answer has an agent's arguments. */
export async function exact<T>(call: Promise<Answer<string>>): Promise<T> {
  return parseJson(await ok(call)) as T;
}

export const queries: QueryClient = new QueryClient({
  defaultOptions: {
    queries: { retry: false, refetchInterval: REFRESH_MS, staleTime: 1_000, networkMode: "always" },
    mutations: { networkMode: "always" },
  },
  queryCache: new QueryCache({
    onError(error, query) {
      const hasEnded = error instanceof ApiError && error.problem.code === "unauthenticated";
      if (hasEnded && query.queryKey[0] !== "caller") queries.invalidateQueries({ queryKey: ["caller"] });
    },
  }),
});

/** Reads something while its page is visible, every five seconds unless `every` says otherwise. */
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

/** Reads a list page by page. Only a list of one page is read again and again, so that a long one holds still. */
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

/** Makes a change, and then reads everything on the page again. */
export function useChange<Input, Output>(change: (input: Input) => Promise<Output>) {
  return useMutation({ mutationFn: change, onSettled: () => void queries.invalidateQueries() });
}
