// What the parts of the policy page read. All of it is about the chosen tenant's bundles, or else the cluster's.
import { ApiError, api, ok, type Schemas, useRead } from "../../api/client";
import { useCaller, useMay, useTenant } from "../../lib/caller";

/** The bundle in force. Null for a tenant that has none of its own. */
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

/** True if the caller may change the bundles that the page is about. */
export function useMayChange(): boolean {
  const [tenant, own] = [useTenant(), useCaller().tenant];
  return useMay(tenant ? "manage" : "operate") && (!own || own === tenant);
}

/** The options of a call whose body is a bundle. */
export function asText(body: string) {
  return { body, bodySerializer: () => body, headers: { "Content-Type": "text/plain; charset=utf-8" } };
}

/** The beginning of a digest, by which people tell bundles apart. */
export function short(digest: string): string {
  return digest.slice(0, 12);
}

/** The whole hour that began seven days ago. */
export function weekAgo(): string {
  const HOUR_MS = 3_600_000;
  return new Date((Math.floor(Date.now() / HOUR_MS) - 7 * 24) * HOUR_MS).toISOString().replace(".000", "");
}
