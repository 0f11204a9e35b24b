/**
 * Keeps the task and the approval of a paused call in the messages of the Vercel AI SDK.
 *
 * Only the provider metadata of the model's tool call can carry them. `governModel` attaches that object before the
 * call is decided, and `governTools` adds the approval to it afterwards.
 */

import { partsOf, REJECTED, type ToolCall } from "./adapter.js";
import { cancelOrLog, type Nethical } from "./client.js";
import type { Json } from "./decision.js";
import { currentScope, userId, type ActiveScope } from "./scope.js";
import { member } from "./spend.js";

/** Maximum size of `undecided`, which keeps the calls of ungoverned tools. The oldest call is evicted first. */
const UNDECIDED_MAX = 4096;

/** The metadata of the tool calls that a model has just made, by `callKey`. */
const undecided = new Map<string, Json>();

/** Attaches the metadata to a part of a model's response, if it is a tool call. */
export function withMetadata(part: Json, scope: ActiveScope): Json {
  if (part.type !== "tool-call") return part;
  const nethical: Json = scope.tools ? { taskTools: scope.tools } : {};
  undecided.set(callKey(part.toolCallId, scope), nethical);
  if (undecided.size > UNDECIDED_MAX) undecided.delete(undecided.keys().next().value as string);
  return { ...part, providerMetadata: { ...(part.providerMetadata as Json), nethical } };
}

/** Returns the function that saves the approval of a new call in its metadata. */
export function approvalSaver(guard: Nethical, callId: string): NonNullable<ToolCall["save"]> {
  const key = callKey(callId);
  const metadata = undecided.get(key) ?? {};
  undecided.delete(key);
  return (approval) => {
    if (approval) Object.assign(metadata, { approval, signature: signature(guard, approval, callId) });
  };
}

/** Returns the approval for which a call has paused, if the messages have kept it. */
export function pausedFor(guard: Nethical, messages: Json[], callId: string): ToolCall["pausedFor"] {
  const approvals = savedApprovals(guard, messages);
  const approval = approvals.get(callId);
  if (!approval) return undefined;
  return { approval, sharesApproval: [...approvals.values()].filter((other) => other === approval).length > 1 };
}

/**
 * Cancels the approval requests of the calls that a resumed run has rejected, unless an identical call was resumed.
 *
 * The AI SDK calls no function of a rejected tool, so the rejection is first visible in the model's prompt.
 */
export async function cancelRejected(guard: Nethical, prompt: Json[]): Promise<void> {
  const results = partsOf(prompt.at(-1)?.content, "tool-result");
  const rejected = results.filter((part) => member(part, "output", "type") === "execution-denied");
  if (rejected.length === 0) return;

  const approvals = savedApprovals(guard, prompt);
  const kept = results.filter((part) => !rejected.includes(part)).map((part) => approvals.get(part.toolCallId));
  for (const approval of new Set(rejected.map((part) => approvals.get(part.toolCallId)))) {
    if (approval === undefined) {
      const remedy = "if it was paused by Nethical, pass the id from `onPause` to guard.cancelApproval";
      console.warn(`nethical: the messages have no approval request to cancel for a rejected call: ${remedy}`);
    } else if (!kept.includes(approval)) {
      await cancelOrLog(guard, approval, REJECTED);
    }
  }
}

/** Returns the approvals in the messages, by call id. */
function savedApprovals(guard: Nethical, messages: Json[]): Map<unknown, string> {
  const approvals = new Map<unknown, string>();
  for (const part of messages.flatMap(({ content }) => partsOf(content, "tool-call"))) {
    const saved = member(part, "providerOptions", "nethical");
    const approval = member(saved, "approval");
    // Models can repeat a call id in a later turn.
    approvals.delete(part.toolCallId);
    if (typeof approval === "string" && member(saved, "signature") === signature(guard, approval, part.toolCallId)) {
      approvals.set(part.toolCallId, approval);
    }
  }
  return approvals;
}

/** A browser may send the messages. Without a signature, it could name another user's request and cancel it. */
function signature(guard: Nethical, approval: string, callId: unknown): string {
  return guard.shared.sign(`paused call ${callKey(callId)} ${approval}`);
}

function callKey(callId: unknown, { user, session }: ActiveScope = currentScope()): string {
  return JSON.stringify([userId(user), session, callId]);
}
