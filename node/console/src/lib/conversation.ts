// Groups a session's audit records into the turns of a conversation.
//
// A hook's result has the id of its call. Other results are matched by agent, user, tool and, if the result has them,
// the call's arguments. Parallel calls finish in any order, so a result that matches several calls stays unpaired.
import { stringify } from "lossless-json";
import type { Schemas } from "../api/client";
import { actionOf } from "../api/reads";

type Entry = Schemas["EntryView"];

export interface Turn {
  entry: Entry;
  result?: Entry;
  /** For an unpaired result, the number of calls that it could belong to. */
  candidates?: number;
}

/** Returns the origin and content of an observation, or `undefined` for any other record. */
export function observationOf(entry: Entry): { from?: unknown; content?: unknown } | undefined {
  const action = actionOf(entry);
  return entry.decision && action?.kind === "observation" ? (action.args ?? {}) : undefined;
}

/** Returns what a result's context says about its call. */
export function outcomeOf(result: Entry): { call?: { args?: unknown }; call_id?: unknown; failed?: unknown } {
  return actionOf(result)?.context ?? {};
}

function couldAnswer(result: Entry, call: Entry): boolean {
  const reported = actionOf(result);
  const called = actionOf(call);
  if (!reported || !called || reported.agent !== called.agent || reported.name !== called.name) return false;
  // A result that was reported through a decision's outcome has no user.
  if (reported.user && reported.user.id !== called.user?.id) return false;
  const { call_id: id, call: { args } = {} } = outcomeOf(result);
  if (id !== undefined) return id === called.request_id;
  return args === undefined || stringify(args) === stringify(called.args);
}

/** Groups `entries`, which are ordered oldest first. */
export function turnsOf(entries: Entry[]): Turn[] {
  const turns: Turn[] = [];
  let open: Turn[] = [];
  for (const entry of entries) {
    const observation = observationOf(entry);
    const isResult = observation && (observation.from ?? "external") === "external";
    const calls = isResult ? open.filter((call) => couldAnswer(entry, call.entry)) : [];
    const [call] = calls;
    if (call && calls.length === 1 && (call.entry.decision?.allowed || outcomeOf(entry).call)) {
      call.result = entry;
      open = open.filter((other) => other !== call);
      continue;
    }

    const turn = { entry, candidates: calls.length };
    turns.push(turn);
    if (observation || !entry.decision) continue;
    // An escalated call stays open until it is resubmitted, because a coding agent's user can confirm it locally.
    const { allowed, verdict, approval } = entry.decision;
    if (approval)
      open = open.filter(({ entry: { decision } }) => decision?.allowed || decision?.approval?.id !== approval.id);
    if (allowed || verdict === "escalate") open.push(turn);
  }
  return turns;
}
