// Combines the audit records of one tool call, so that a table shows each call once, with its outcome.
//
// A result names its call by id. For agents that have no such ids, it belongs to the latest call with the same
// arguments. `node/cli/src/audit/query/calls.rs` applies the same rules.
import { stringify } from "lossless-json";
import type { Schemas } from "../api/client";
import { type Action, actionOf } from "../api/reads";
import { outcomeOf } from "./conversation";

type Entry = Schemas["EntryView"];

/** A record that gets its own row. */
export interface Call {
  entry: Entry;
  /** What became of the call, if the listed records show that: `ran`, `failed` or the event of its approval. */
  outcome?: string;
}

function callKey({ tenant, agent, session, name }: Action, idOrArgs: unknown): string {
  return stringify([tenant, agent, session, name, idOrArgs ?? null]) ?? "";
}

/**
 * Combines `entries`, which are ordered newest first. The result omits results that reached the model unchanged, and
 * the reported usage of model calls if tool calls are listed. `answers` are further answers to approval requests,
 * oldest first, which a filter has kept out of `entries`.
 */
export function callsOf(entries: Entry[], answers: Entry[] = []): Call[] {
  const rows: Call[] = [];
  const calls = new Map<string, Call>();
  for (const entry of [...entries].reverse()) {
    const row: Call = { entry };
    const action = actionOf(entry);
    let isCombined = false;
    if (entry.decision && action && action.kind !== "observation") {
      for (const key of [entry.decision_id, callKey(action, action.request_id), callKey(action, action.args)])
        calls.set(key, row);
    } else if (entry.decision && action) {
      const reported = outcomeOf(entry);
      const key = callKey(action, reported.call_id ?? reported.call?.args);
      const call = calls.get(key);
      calls.delete(key);
      if (call) call.outcome = reported.failed === true ? "failed" : "ran";
      isCombined = !!call && entry.decision.verdict === "allow" && !entry.decision.observed;
    } else if (entry.kind === "approval-decided") {
      const call = calls.get(entry.details?.decision ?? "");
      const event = entry.details?.outcome ?? undefined;
      if (call && call.outcome !== "ran" && call.outcome !== "failed") call.outcome = event;
      isCombined = !!call && (event === "confirmed" || event === "declined");
    }
    if (!isCombined) rows.push(row);
  }
  for (const { details } of answers) {
    const call = calls.get(details?.decision ?? "");
    if (call && call.outcome !== "ran" && call.outcome !== "failed") call.outcome = details?.outcome ?? undefined;
  }
  return rows.reverse().filter(({ entry }) => calls.size === 0 || !isUsage(entry));
}

/** Returns `true` for the charge of a model call that a coding agent's hook has reported. */
export function isUsage({ kind, details }: Entry): boolean {
  return kind === "charge" && details?.outcome === "usage";
}

/** Returns the name of the directory in which a coding agent works, if the action is one of its own. */
export function projectOf(action: Action | undefined): string | undefined {
  const workspace = (action?.context as { workspace?: unknown } | null | undefined)?.workspace;
  const directory = workspace ?? (action?.resource?.type === "cwd" ? action.resource.id : undefined);
  return typeof directory === "string" ? directory.split(/[/\\]/).filter(Boolean).at(-1) : undefined;
}
