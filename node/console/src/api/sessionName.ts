// Names a coding agent's session by its project and start time, because its id is a UUID.
import { projectOf } from "../lib/calls";
import { useRead } from "./client";
import { actionOf, readEntries } from "./reads";

const START = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });

/** Returns a name such as "shop, 8 Jan, 14:02", or the id of a session that has no project or if `enabled` is false. */
export function useSessionName(tenant: string | null | undefined, session: string, enabled = true): string {
  const read = () => readEntries({ tenant: tenant ?? undefined, session, kind: "decision", order: "asc", limit: 1 });
  const first = useRead(["session start", tenant, session], read, { every: false, enabled }).data?.entries[0];
  const project = first && projectOf(actionOf(first));
  return project ? `${project}, ${START.format(new Date(first.details?.at ?? ""))}` : session;
}
