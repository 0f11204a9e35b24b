// Who is logged in, and which tenant the pages are about.
import { createContext, use } from "react";
import type { Schemas } from "../api/client";
import { useParam } from "./address";

export const CallerContext = createContext<Schemas["WhoAmI"] | undefined>(undefined);

export function useCaller(): Schemas["WhoAmI"] {
  const caller = use(CallerContext);
  if (!caller) throw new Error("nobody is logged in");
  return caller;
}

/** True if the caller's role has a verb. Pages hide what the node would refuse; the node decides. */
export function useMay(permission: Schemas["Permission"]): boolean {
  return useCaller().permissions.includes(permission);
}

/** The tenant in the address, or else the caller's own. Undefined stands for all tenants. */
export function useTenant(): string | undefined {
  const [chosen] = useParam("tenant");
  const { tenant } = useCaller();
  return chosen ?? tenant ?? undefined;
}
