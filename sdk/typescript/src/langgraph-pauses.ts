/** Reads the calls that are paused for approvals from a LangGraph checkpoint, and the application's answers to them. */

import { isObject, type Json } from "./decision.js";
import { member } from "./spend.js";

/** The channels to which a task writes without finishing. */
const CONTROL_CHANNELS = ["__interrupt__", "__resume__", "__error__", "__error_source_node__"];

/** An interrupt for an approval. */
export interface SavedPause {
  /** The interrupt's value, which is a `Pause`. */
  value: Json;
  /** The decision with which the application has rejected the call, if it has. */
  rejection: Json | undefined;
  /** True if the call has finished since. Its interrupt stays in the checkpoint. */
  isFinished: boolean;
}

interface Checkpointer {
  getTuple(config: Json): Promise<{ pendingWrites?: [task: string, channel: string, value: unknown][] } | undefined>;
}

/** Returns the pauses from which the current step resumes. */
export async function pausesOf(runtime: unknown): Promise<SavedPause[]> {
  if (!configured(runtime, "__pregel_resuming")) return [];
  const namespace = String(configured(runtime, "checkpoint_ns")).split("|").slice(0, -1).join("|");
  const configurable = {
    thread_id: configured(runtime, "thread_id"),
    checkpoint_ns: namespace,
    checkpoint_id: member(configured(runtime, "checkpoint_map"), namespace),
  };
  const checkpointer = configured(runtime, "__pregel_checkpointer") as Checkpointer | undefined;
  const writes = (await checkpointer?.getTuple({ configurable }))?.pendingWrites ?? [];
  const finished = new Set(writes.filter(([, channel]) => !CONTROL_CHANNELS.includes(channel)).map(([task]) => task));

  const pauses: SavedPause[] = [];
  for (const [task, channel, written] of writes) {
    if (channel !== "__interrupt__") continue;
    for (const { id, value } of [written].flat().filter(isObject)) {
      if (!(isObject(value) && "approval" in value)) continue;
      pauses.push({ value, rejection: rejectionIn(resumeValue(runtime, id)), isFinished: finished.has(task) });
    }
  }
  return pauses;
}

/** Returns the value that `interrupt` would return. Calling it would pause the run if there is none. */
function resumeValue(runtime: unknown, interruptId: unknown): unknown {
  const byId = configured(runtime, "__pregel_resume_map");
  return byId ? member(byId, String(interruptId)) : member(configured(runtime, "__pregel_scratchpad"), "nullResume");
}

/** The resume values, and the types of decisions, with which the application lets a paused call continue. */
const CONTINUING_VALUES: unknown[] = [true, "accept", "approve", "approved", "continue", "resume", "yes"];
const NOT_CONTINUED =
  'a paused call cannot be edited, and continues only with no resume value, true or {type: "approve"}';

/**
 * Returns the decision that rejects a call, or `undefined` if the resume value is known to continue it.
 *
 * Decisions have either form that LangChain's `humanInTheLoopMiddleware` accepts. Any other value may be a refusal or
 * an edit, so the original call must not run.
 */
function rejectionIn(value: unknown): Json | undefined {
  for (const decision of [member(value, "decisions") ?? value].flat()) {
    if (decision === undefined || decision === null) continue;
    const kind = isObject(decision) ? decision.type : decision;
    if (kind === "reject") return isObject(decision) ? decision : {};
    if (!CONTINUING_VALUES.includes(kind)) return { message: NOT_CONTINUED };
  }
  return undefined;
}

export function configured(runtime: unknown, key: string): unknown {
  return member(runtime, "configurable", key) ?? member(runtime, "config", "configurable", key);
}
