// API queries that are used by several pages.

import { useMay } from "../lib/caller";
import { api, exact, ok, type Schemas, usePages, useRead } from "./client";
import type { operations } from "./schema";

export type StatsQuery = NonNullable<operations["getStats"]["parameters"]["query"]>;
export type ApprovalQuery = NonNullable<operations["listApprovals"]["parameters"]["query"]>;
export type EntryQuery = NonNullable<operations["listEntries"]["parameters"]["query"]>;

/** An action as it is stored in the audit trail. */
export interface Action {
  request_id: string;
  tenant: string;
  agent: string;
  session: string;
  user?: { id: string; verified: boolean } | null;
  kind: string;
  name: string;
  resource?: { type?: string; id?: string };
  args: unknown;
  context: unknown;
}

/** Returns the action that an audit record contains or refers to, or `undefined` if no action can be read. */
export function actionOf(entry: Schemas["EntryView"]): Action | undefined {
  return ((entry.kind === "decision" ? entry.body : entry.details?.action) ?? undefined) as Action | undefined;
}

export function useStatus() {
  return useRead(["status"], () => ok(api.GET("/v1/status")), { every: 3_000 });
}

export function useTenants() {
  const enabled = useMay("read");
  return useRead(["tenants"], () => ok(api.GET("/v1/tenants")), { every: 10_000, enabled });
}

/** Returns the names of the tenants in observe mode. With `only`, it considers only that tenant. */
export function useObservedTenants(only: string | undefined): string[] {
  return (useTenants().data ?? [])
    .filter(({ tenant, mode }) => mode === "observe" && (!only || tenant === only))
    .map(({ tenant }) => tenant ?? "");
}

export function useStats(query: StatsQuery) {
  return useRead(["stats", query], () => ok(api.GET("/v1/stats", { params: { query } })), { every: 10_000 });
}

/** Queries approvals. A filter can leave a page empty although more follow, so up to 20 empty pages are skipped. */
export function useApprovals(
  tenant: string | undefined,
  state: Schemas["ApprovalState"] = "pending",
  filter: ApprovalQuery = {},
) {
  const query = { tenant, state, limit: 100, ...filter };
  const readPage = (cursor: ApprovalQuery["cursor"]) =>
    exact<Schemas["ApprovalList"]>(
      api.GET("/v1/approvals", { params: { query: { ...query, cursor } }, parseAs: "text" }),
    );
  async function read(cursor = filter.cursor) {
    let page = await readPage(cursor);
    for (let skipped = 0; page.approvals.length === 0 && page.cursor && skipped < 20; skipped += 1) {
      if (page.missing_partitions?.length) break;
      page = await readPage(page.cursor);
    }
    return page;
  }
  return usePages(["approvals", query], read, (page) => page.cursor);
}

export function readApproval(id: string) {
  return exact<Schemas["ApprovalView"]>(
    api.GET("/v1/approvals/{decision_id}", { params: { path: { decision_id: id } }, parseAs: "text" }),
  );
}

export function readChannels(tenant: string | undefined) {
  return ok(api.GET("/v1/channels", { params: { query: { tenant } } }));
}

export function useChannels(tenant: string | undefined) {
  return useRead(["channels", tenant], () => readChannels(tenant));
}

export function useHolds(tenant: string | undefined) {
  const read = (cursor?: string) => ok(api.GET("/v1/holds", { params: { query: { tenant, cursor, limit: 200 } } }));
  return usePages(["holds", tenant], read, (page) => page.cursor);
}

export function readEntries(query: EntryQuery) {
  return exact<Schemas["EntryPage"]>(api.GET("/v1/audit/entries", { params: { query }, parseAs: "text" }));
}

/**
 * Queries audit records. The node can return an empty page even though more records follow, so up to 20 consecutive
 * empty pages are skipped. An incomplete page is returned at once, because each read may wait for a failed partition.
 * The provisional records of such a partition follow the page's other records.
 */
export function useEntries(query: EntryQuery, every: number | false = false) {
  async function read(cursor?: string) {
    let page = await readEntries({ ...query, cursor });
    for (let skipped = 0; page.entries.length === 0 && page.more && skipped < 20; skipped += 1) {
      if (page.provisional_entries?.length) break;
      if (page.missing_partitions?.length && !page.remote_homes?.length) break;
      page = await readEntries({ ...query, cursor: page.cursor });
    }
    return { ...page, entries: [...page.entries, ...(page.provisional_entries ?? [])] };
  }
  return usePages(["entries", query], read, (page) => (page.more ? page.cursor : undefined), every);
}

/** Maximum number of rows in a CSV download, which the browser holds in memory. */
const CSV_ROWS_MAX = 100_000;

/**
 * Downloads all pages of a query, and returns them as the parts of one CSV file. A query for decisions also includes
 * the records that count repeated denials.
 */
export async function readCsv(query: EntryQuery, onProgress: (rows: number) => void): Promise<string[]> {
  const kinds = query.kind === "decision" ? (["decision", "denials-repeated"] as const) : [query.kind];
  const parts: string[] = [];
  let rows = 0;
  for (const kind of kinds) {
    let cursor: string | undefined;
    do {
      const params = { query: { ...query, kind, cursor, limit: 1_000 } };
      const call = api.GET("/v1/audit/entries.csv", { params, parseAs: "text" });
      const page: string = await ok(call);
      cursor = (await call).response.headers.get("nethical-next-cursor") ?? undefined;

      // Every page starts with the header row. Cells contain no line breaks.
      const body = page.slice(page.indexOf("\n") + 1);
      parts.push(parts.length === 0 ? page : body);
      rows += body.split("\n").length - 1;
      if (rows > CSV_ROWS_MAX)
        throw new Error("More than 100,000 records match. Narrow the search, or use `nethical audit export`");
      onProgress(rows);
    } while (cursor);
  }
  return parts;
}

/**
 * Queries the limits of `tenant`, with up to `top` counters per limit. Without a tenant, it covers the first 20 tenants
 * that have limits, and sets `more` if other tenants were omitted. `only` selects the counters of an agent or a user.
 */
export function useUsage(tenant: string | undefined, top: number, only: { agent?: string; user?: string } = {}) {
  const TENANTS_MAX = 20;
  async function read() {
    const usage = (tenant: string) => ok(api.GET("/v1/limits/usage", { params: { query: { tenant, top, ...only } } }));
    const [limits, own] = await Promise.all([
      ok(api.GET("/v1/limits", { params: { query: { tenant } } })),
      tenant ? usage(tenant) : undefined,
    ]);
    const tenants = [...new Set(limits.map((limit) => limit.tenant))];
    const counters = own ?? (await Promise.all(tenants.slice(0, TENANTS_MAX).map(usage))).flat();
    const read = limits.filter((limit) => tenants.indexOf(limit.tenant) < TENANTS_MAX);
    return { limits: read, counters, more: tenants.length > TENANTS_MAX };
  }
  return useRead(["usage", tenant, top, only], read, { every: 10_000 });
}
