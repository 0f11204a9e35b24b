/** Logic that the framework adapters share: selecting the session, reporting user messages, and pausing a run. */

import type { Nethical } from "./client.js";
import { Denied, isObject, NeedsApproval, type Decision, type Json } from "./decision.js";
import { withDefaults, type Parser } from "./defaults.js";
import { Misconfigured, NethicalError, Unavailable } from "./errors.js";
import { plain, type Options } from "./request.js";
import { currentScope, failingClosed, userId, type ActiveScope } from "./scope.js";
import { member } from "./spend.js";
import type { Task } from "./task.js";

/** A tool call that has paused its run until a person answers an approval. */
export interface Pause {
  /** The approval's id, as in the `approval.decided` webhook. */
  approval: string;
  /** The framework's id for the tool call. */
  callId: string;
  tool: string;
  args: Json;
  user: string | undefined;
  session: string | undefined;
  /** The tools of the task in which the call has paused, if it has one. */
  taskTools?: readonly string[];
  /** Explains why the call needs approval. */
  reason: string;
}

/** The reason with which adapters cancel the approval request of a rejected call. */
export const REJECTED = "the application rejected the call";

export interface AdapterOptions {
  /** Whether tool results are inspected. Defaults to true. */
  observe?: boolean;
  /** Whether user messages are reported. Defaults to `observe`. Turn it off if a model writes the agent's input. */
  reportPrompts?: boolean;
  /** Called each time that a tool call pauses the run. */
  onPause?: (pause: Pause) => unknown;
}

export interface ToolCall {
  id: string;
  name: string;
  args: object;
  /** The tool's parser, if the framework has not yet applied the defaults to `args`. */
  parse?: Parser | undefined;
  /** If true, the call does not fail open, because it may be waiting for approval. */
  mayBeResumed: boolean;
  /** The approval for which the call has paused, so that its expiry or a duplicate resume opens no other. */
  pausedFor?: Pick<Options, "approval" | "sharesApproval"> | undefined;
  /** Saves the approval for which the call pauses with the run, or `undefined` once it no longer waits. */
  save?: (approval: string | undefined) => void;
}

/** Completes the current scope with the framework's conversation id and its name for the acting agent. */
export function frameworkScope(conversation: unknown, subAgent?: string): ActiveScope {
  const scope = currentScope();
  const acting = { ...scope, subAgent: subAgent ?? scope.subAgent };
  const id = String(conversation ?? "") || undefined;
  const user = userId(scope.user);

  // Frameworks pass their conversation id on to nested runs, including those for a different user.
  const outer = scope.conversation;
  if (outer?.user !== undefined && outer.user !== user && outer.id === id) return acting;
  return { ...acting, session: scope.session ?? id, conversation: { id, user } };
}

/** A user is sufficient, because the cluster then uses the user as the session. */
function hasSession(): boolean {
  const { session, user } = currentScope();
  return session !== undefined || user !== undefined;
}

/** Throws `Misconfigured` if a tool call would share its session, and therefore its approvals, with other callers. */
export function requireSession(tool: string, alternative?: string): void {
  if (hasSession()) return;
  const remedy = `run it inside guard.scope({ user, session }, () => …)${alternative ? `, or ${alternative}` : ""}`;
  throw new Misconfigured(`the call to tool ${tool} has no session: ${remedy}`);
}

/** Returns the store of the `AsyncLocalStorage` that a framework shares between its copies under a global symbol. */
export function frameworkStore(symbol: string): unknown {
  return Reflect.get(globalThis, Symbol.for(symbol))?.getStore();
}

/** Returns the items after the last one that matches, or all items if none does. */
export function afterLast<T>(items: T[], matches: (item: T) => boolean): T[] {
  return items.slice(items.map(matches).lastIndexOf(true) + 1);
}

/** Reports the text of user messages, without attachments. Throws `Denied` if the agent may not read one. */
export async function reportUserMessages(guard: Nethical, messages: Json[]): Promise<void> {
  if (currentScope().isNested || !hasSession()) return;
  for (const { content } of messages) {
    const parts = partsOf(content, "text", "input_text").map((part) => part.text);
    const text = typeof content === "string" ? content : parts.join("\n");
    if (text) await guard.observe("prompt", text, { user: true });
  }
}

/** Returns the parts of a message's content that have one of the given types. */
export function partsOf(content: unknown, ...types: string[]): Json[] {
  return Array.isArray(content) ? content.filter((part) => isObject(part) && types.includes(String(part.type))) : [];
}

export function pauseFor({ decision: { approval, request, text } }: NeedsApproval, callId: string, task?: Task): Pause {
  return {
    approval: String(approval),
    callId,
    tool: String(request.name),
    args: request.args as Json,
    user: userId(member(request, "context", "user")),
    session: request.session as string | undefined,
    ...(task && { taskTools: task }),
    reason: text,
  };
}

/** Rethrows the error of a resumed call. An outage ends the run, because a tool result would complete the call. */
export function keepResumable(error: unknown): never {
  if (error instanceof Unavailable) error.endsRun = true;
  throw error;
}

/**
 * Releases the tool calls of a run that was garbage-collected. A framework can drop a call between two of its hooks,
 * for example if the run is aborted, and tells neither hook.
 */
export const abandoned = new FinalizationRegistry<{ guard: Nethical; decision: Decision }>(
  ({ guard, decision }) => void guard.finish(decision, undefined),
);

/** Unused outcomes, by run and call. Gates share them, because an agent can be governed again during a run. */
const decided = new WeakMap<object, Map<string, Decision | NethicalError>>();

/**
 * Decides a tool call once, in a framework that first asks whether the call needs approval and then runs it.
 *
 * `run` is an object that the framework passes to both steps. It limits the lifetime of an unused decision.
 */
export class ToolGate {
  constructor(
    private readonly guard: Nethical,
    private readonly onPause: AdapterOptions["onPause"],
  ) {}

  /** Returns true if the cluster escalates the call. An outcome that does not pause is kept for `start`. */
  async needsApproval(run: object, call: ToolCall, { canPause = true } = {}): Promise<boolean> {
    requireSession(call.name);
    const outcome = await this.#decide(call).catch((error: unknown) => {
      if (error instanceof NethicalError && !error.endsRun) return error;
      throw error;
    });
    if (outcome instanceof NeedsApproval && canPause) {
      call.save?.(outcome.decision.approval);
      await this.onPause?.(pauseFor(outcome, call.id, currentScope().tools));
      return true;
    }
    decided.set(run, (decided.get(run) ?? new Map()).set(keyOf(call), outcome));
    if (!(outcome instanceof NethicalError)) abandoned.register(run, { guard: this.guard, decision: outcome }, outcome);
    return false;
  }

  /** Like `Nethical.start`. A resumed call is submitted again, because the framework's approval is not permission. */
  async start(run: object, call: ToolCall): Promise<Decision> {
    requireSession(call.name);
    const key = keyOf(call);
    const outcome = decided.get(run)?.get(key);
    decided.get(run)?.delete(key);
    try {
      if (outcome instanceof NethicalError) throw outcome;
      if (outcome) abandoned.unregister(outcome);
      const decision = outcome ?? (await this.#decide(call));
      call.save?.(undefined);
      return decision;
    } catch (error) {
      if (error instanceof Denied) call.save?.(undefined);
      if (!(error instanceof NeedsApproval && call.pausedFor)) throw error;
      // The framework cannot pause this call again, but it can pause a repetition.
      const text = `${error.decision.text} To wait for the approval, repeat exactly this call.`;
      throw new NeedsApproval({ ...error.decision, text });
    }
  }

  async #decide({ name, args, parse, mayBeResumed, pausedFor }: ToolCall): Promise<Decision> {
    const completed = await withDefaults(args as Json, parse);
    const decision = failingClosed(mayBeResumed, () => this.guard.start(name, completed, pausedFor));
    return mayBeResumed ? decision.catch(keepResumable) : decision;
  }
}

/** Identifies a call. Its id is not sufficient, because the model chooses it. */
function keyOf({ id, name, args }: ToolCall): string {
  const { user, session } = currentScope();
  return JSON.stringify([user, session, id, name, plain(args, "args")]);
}
