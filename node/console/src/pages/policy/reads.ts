// Queries for the policy page. They apply to the selected tenant's policy, or to the cluster policy if no tenant is
// selected.
import { ApiError, api, ok, type Schemas, useRead } from "../../api/client";
import { useCaller, useMay, useTenant } from "../../lib/caller";

/** The active policy version, or null for a tenant that has no policy of its own. */
export type Active = Schemas["PolicyView"] | null;

export async function readActive(tenant: string | undefined): Promise<Active> {
  try {
    return await ok(api.GET("/v1/policy", { params: { query: { tenant } } }));
  } catch (error) {
    if (tenant && error instanceof ApiError && error.problem.code === "not-found") return null;
    throw error;
  }
}

export function useActive() {
  const tenant = useTenant();
  return useRead(["policy", tenant], () => readActive(tenant));
}

export function useBundles() {
  const tenant = useTenant();
  return useRead(["policies", tenant], () => ok(api.GET("/v1/policies", { params: { query: { tenant } } })));
}

/** Returns `true` if the caller may change the policy that the page shows. */
export function useMayChange(): boolean {
  const [tenant, own] = [useTenant(), useCaller().tenant];
  return useMay(tenant ? "manage" : "operate") && (!own || own === tenant);
}

/** Returns the request options for sending policy text as the request body. */
export function asText(body: string) {
  return { body, bodySerializer: () => body, headers: { "Content-Type": "text/plain; charset=utf-8" } };
}

/** Shortens a digest to the 12 characters that identify a policy version in the console. */
export function short(digest: string): string {
  return digest.slice(0, 12);
}

/** Returns the time seven days ago, rounded down to the hour, in RFC 3339 format. */
export function weekAgo(): string {
  const HOUR_MS = 3_600_000;
  return new Date((Math.floor(Date.now() / HOUR_MS) - 7 * 24) * HOUR_MS).toISOString().replace(".000", "");
}
