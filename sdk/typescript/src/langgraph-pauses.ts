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

/** Finds a rejection in either form that LangChain's `humanInTheLoopMiddleware` accepts. */
function rejectionIn(value: unknown): Json | undefined {
  const decisions = [member(value, "decisions") ?? value].flat().filter(isObject);
  return decisions.find(({ type }) => type === "reject");
}

export function configured(runtime: unknown, key: string): unknown {
  return member(runtime, "configurable", key) ?? member(runtime, "config", "configurable", key);
}
