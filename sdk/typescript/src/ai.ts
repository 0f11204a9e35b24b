/** Wrappers for the Vercel AI SDK that authorize every tool call and model call before it runs. */

import { afterLast, partsOf, reportUserMessages, ToolGate, type AdapterOptions } from "./adapter.js";
import { approvalSaver, cancelRejected, pausedFor, withMetadata } from "./ai-pauses.js";
import type { Nethical } from "./client.js";
import { isObject, type Json } from "./decision.js";
import { Misconfigured, NethicalError } from "./errors.js";
import { replaced } from "./request.js";
import { currentScope, inScope, narrowed, nested, type ActiveScope } from "./scope.js";
import { member, ModelCall, overridden } from "./spend.js";
import { parseTask, toolNames } from "./task.js";
import type { Usage } from "./usage.js";

/** A tool, as created by the AI SDK's `tool()`. */
interface AiTool {
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  execute?: ((input: any, options: any) => any) | undefined;
  needsApproval?: unknown;
}
interface CallOptions {
  toolCallId: string;
  /** The conversation so far. All tool calls of one step receive the same array. */
  messages: Json[];
}

/**
 * Adds authorization to a set of tools: `generateText({ tools: governTools(guard, { refund }) })`.
 *
 * Denials are returned to the model, and an escalation ends the run with a `tool-approval-request`. Throws
 * `Misconfigured` for a tool without an `execute` function, which runs outside this process, unless it is listed in
 * `ungoverned`.
 */
export function governTools<T extends Record<string, AiTool>>(
  guard: Nethical,
  tools: T,
  {
    observe = true,
    reportPrompts = observe,
    onPause,
    ungoverned = [],
  }: AdapterOptions & { ungoverned?: string[] } = {},
): T {
  const gate = new ToolGate(guard, onPause);
  const governed = Object.entries(tools).map(([name, tool]) => {
    const execute = tool.execute;
    if (!execute) {
      if (ungoverned.includes(name)) return [name, tool];
      throw new Misconfigured(`tool ${name} cannot be intercepted: remove it, or pass ungoverned: ["${name}"]`);
    }

    const needsApproval = async (input: object, options: CallOptions): Promise<boolean> => {
      const call = { id: options.toolCallId, name, args: input ?? {}, mayBeResumed: isResumed(options) };
      if (call.mayBeResumed) {
        // An error ends the run only here. In `run`, it would become the call's result.
        const resumed = { ...call, pausedFor: pausedFor(guard, options.messages, call.id) };
        await gate.needsApproval(options.messages, resumed, { canPause: false });
        // The AI SDK drops a resumed call unless it still needs approval.
        return true;
      }
      const save = approvalSaver(guard, call.id);
      if (reportPrompts) await reportStep(guard, options.messages, tools);
      const own = tool.needsApproval;
      if (typeof own === "function" ? await own.call(tool, input, options) : own) return true;
      return gate.needsApproval(options.messages, { ...call, save });
    };

    const run = async (input: object, options: CallOptions): Promise<unknown> => {
      const { toolCallId: id, messages } = options;
      const mayBeResumed = isResumed(options);
      const paused = mayBeResumed ? pausedFor(guard, messages, id) : undefined;
      const decision = await gate.start(messages, { id, name, args: input, mayBeResumed, pausedFor: paused });
      const call = { args: decision.args };
      let result: unknown;
      try {
        const args = replaced(input, decision.request.args, decision.args);
        result = await nested(() => finalResult(execute.call(tool, args, options)));
      } catch (error) {
        if (observe) await guard.checkError(name, error, undefined, call);
        throw error;
      } finally {
        await guard.finish(decision, {});
      }
      return observe ? guard.filterResult(name, result, undefined, call) : result;
    };
    const guarded = {
      ...tool,
      needsApproval: (input: object, options: CallOptions) =>
        inScope(scopeOf(options), () => needsApproval(input, options)),
      execute: (input: object, options: CallOptions) =>
        inScope(scopeOf(options), () => run(input ?? {}, options)).catch(messageForModel),
    };
    toolNames.set(tool, name).set(guarded, name);
    guard.shared.guardedTools.add(name);
    return [name, guarded];
  });
  return Object.fromEntries(governed) as T;
}

/** Returns the scope of a tool call. The task of a paused call applies until the user's next message. */
function scopeOf(options: CallOptions): ActiveScope {
  const turn = afterLast(options.messages ?? [], ({ role }) => role === "user");
  const parts = (type: string) => turn.flatMap(({ content }) => partsOf(content, type));
  const paused = new Set(parts("tool-approval-request").map((part) => part.toolCallId));
  const calls = parts("tool-call").filter((part) => paused.has(part.toolCallId));
  const saved = calls.map((part) => member(part, "providerOptions", "nethical", "taskTools"));
  return saved.filter(Boolean).map(parseTask).reduce(narrowed, currentScope());
}

function messageForModel(error: unknown): string {
  if (!(error instanceof NethicalError) || error.endsRun) throw error;
  return error.message;
}

/** Returns a tool's result. For a generator, that is its last value, which is the only one that the model reads. */
async function finalResult(result: unknown): Promise<unknown> {
  if (!isObject(result) || !(Symbol.asyncIterator in result)) return result;
  let last: unknown;
  for await (const value of result as AsyncIterable<unknown>) last = value;
  return last;
}

/** Returns true if the last message answers an approval request for this call. */
function isResumed({ toolCallId, messages }: CallOptions): boolean {
  const answered = partsOf(messages.at(-1)?.content, "tool-approval-response").map((part) => part.approvalId);
  const requests = messages.flatMap(({ content }) => partsOf(content, "tool-approval-request"));
  return requests.some((part) => part.toolCallId === toolCallId && answered.includes(part.approvalId));
}

/** The report of each step, which its parallel tool calls share. */
const reports = new WeakMap<Json[], Promise<void>>();

/** Reports the user messages since the last call to one of `tools`. That call has reported the earlier ones. */
function reportStep(guard: Nethical, messages: Json[], tools: Record<string, AiTool>): Promise<void> {
  const callsTool = ({ content }: Json) =>
    partsOf(content, "tool-call").some((part) => tools[String(part.toolName)]?.execute);
  const unreported = afterLast(messages, callsTool).filter(({ role }) => role === "user");
  const report = reports.get(messages) ?? reportUserMessages(guard, unreported);
  reports.set(messages, report);
  return report;
}

/** A language model or an embedding model. Each kind implements only some of these methods. */
interface AiModel {
  doGenerate(options: Json): PromiseLike<Json>;
  doStream(options: Json): PromiseLike<{ stream: ReadableStream<Json> }>;
  doEmbed(options: Json): PromiseLike<Json>;
}

/**
 * Adds authorization and metering to a language model or an embedding model. A denial ends the run.
 *
 * Usage: `generateText({ model: governModel(guard, openai("gpt-4o")) })`.
 */
export function governModel<M extends { modelId: string }>(guard: Nethical, model: M): M {
  guard.name();
  if (!isObject(model)) throw new Misconfigured(`expected a model object, not a name: use gateway("${String(model)}")`);
  const own = model as unknown as AiModel;
  const begin = async ({ prompt, tools, responseFormat, maxOutputTokens, providerOptions, abortSignal }: Json) => {
    if (Array.isArray(prompt)) await cancelRejected(guard, prompt);
    const stored = ["previousResponseId", "conversation"].map((name) => member(providerOptions, "openai", name));
    // The Anthropic provider adds the thinking budget to the output token limit.
    const thinking = Number(member(providerOptions, "anthropic", "thinking", "budgetTokens") ?? 0);
    const limit = Number(maxOutputTokens) + thinking;
    const request = {
      messages: prompt,
      tools,
      responseFormat,
      max_tokens: limit,
      conversation: stored.find(Boolean),
      service_tier: member(providerOptions, "openai", "serviceTier"),
      user: endUser(providerOptions),
    };
    return ModelCall.begin(guard, model.modelId, request, abortSignal);
  };
  return overridden(model, {
    async doGenerate(options: Json) {
      const call = await begin(options);
      const result = await call.attempt(() => own.doGenerate(options));
      call.usage.saw(result.content);
      call.usage.servedBy(member(result, "response", "modelId"), member(result, "response", "body", "service_tier"));
      call.usage.stateCost(member(result, "response", "headers", "x-litellm-response-cost"));
      record(call.usage, result);
      call.isFree = isCached(result);
      await call.end();
      return { ...result, content: (result.content as Json[]).map((part) => withMetadata(part, currentScope())) };
    },
    async doStream(options: Json) {
      const scope = currentScope();
      const call = await begin(options);
      const result = await call.attempt(() => own.doStream(options));
      call.isFree = isCached(result);
      let hasFailed = false;
      const transform = (part: Json, copy: TransformStreamDefaultController<Json>): void => {
        if (part.type === "response-metadata") call.usage.servedBy(part.modelId, undefined);
        if (String(part.type).endsWith("-delta")) call.usage.saw({ delta: part.delta });
        if (part.type === "error") hasFailed = true;
        if (part.type === "finish") record(call.usage, part, !hasFailed);
        copy.enqueue(withMetadata(part, scope));
      };
      const stream = result.stream.pipeThrough(new TransformStream({ transform }));
      return { ...result, stream: call.follow(stream) };
    },
    async doEmbed(options: Json) {
      const request = { input: options.values, user: endUser(options.providerOptions) };
      const call = await ModelCall.begin(guard, model.modelId, request, options.abortSignal, false);
      const result = await call.attempt(() => own.doEmbed(options));
      call.usage.report(result.usage, "ai-sdk");
      call.usage.stateCost(member(result, "response", "headers", "x-litellm-response-cost"));
      call.isFree = isCached(result);
      await call.end();
      return result;
    },
  });
}

/** Records the usage of a result, or of the last part of a stream. */
function record(usage: Usage, result: Json, isFinal = true): void {
  usage.servedBy(undefined, member(result, "providerMetadata", "openai", "serviceTier"));
  usage.report(result.usage, "ai-sdk", isFinal);
}

/** Returns true for a response from the cache of a LiteLLM proxy. */
function isCached(result: unknown): boolean {
  return !!member(result, "response", "headers", "x-litellm-cache-key");
}

/** Returns the end user that a call's provider options name. */
function endUser(options: unknown): unknown {
  const forOpenAi = member(options, "openai", "user") ?? member(options, "openai", "safetyIdentifier");
  return forOpenAi ?? member(options, "anthropic", "metadata", "userId");
}
