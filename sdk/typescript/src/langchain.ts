/** Middleware for LangChain 1 that authorizes every tool call and model call before it runs. */

import { afterLast, frameworkScope, frameworkStore, pauseFor, reportUserMessages, requireSession } from "./adapter.js";
import { keepResumable, REJECTED, type AdapterOptions } from "./adapter.js";
import { cancelOrLog, type Nethical } from "./client.js";
import { Denied, isObject, NeedsApproval, type Decision, type Json } from "./decision.js";
import { parserOf, withDefaults } from "./defaults.js";
import { NethicalError, Unavailable } from "./errors.js";
import { configured, pausesOf, type SavedPause } from "./langgraph-pauses.js";
import { announced, type Options } from "./request.js";
import { currentScope, failingClosed, inScope, narrowed, nested, type ActiveScope } from "./scope.js";
import { member, ModelCall, UNNAMED } from "./spend.js";
import { parseTask, type Task } from "./task.js";
import type { Usage } from "./usage.js";

interface ToolMessageFields {
  content: string;
  tool_call_id: string;
  name: string;
  status: "error";
}
interface Request {
  toolCall: { id?: string; name: string; args: Json };
  /** Absent if the model has named an unknown tool. */
  tool?: { schema?: unknown };
  state?: { messages: Json[] };
  runtime: object;
}
interface Model {
  model?: string;
  n?: number;
  user?: string;
  service_tier?: string;
  modelKwargs?: Json;
  invocationKwargs?: Json;
  callbacks?: unknown;
  fields?: { callbacks?: unknown };
  bound?: Model;
  getLsParams?(options: Json): Json;
  _getModelInstance?(): Promise<Model>;
}
interface ModelRequest {
  model: Model;
  modelSettings?: Json;
  systemMessage?: Json;
  messages: Json[];
  tools: Json[];
  responseFormat?: unknown;
  runtime?: { signal?: AbortSignal };
}

/**
 * Returns the options for `createMiddleware`: `createMiddleware(langchainMiddleware(guard, ToolMessage))`.
 *
 * Pass your program's own `ToolMessage` class, because LangChain does not recognize messages from another
 * copy of the library. Denials are returned to the model as tool errors. Errors that the model cannot
 * recover from end the run. If the agent has a checkpointer, an escalation interrupts the run with a `Pause`.
 */
export function langchainMiddleware<M>(
  guard: Nethical,
  ToolMessage: new (fields: ToolMessageFields) => M,
  { observe = true, reportPrompts = observe, onPause }: AdapterOptions = {},
) {
  guard.name();
  const callTool = async (request: Request, pauses: SavedPause[], handler: (request: Request) => unknown) => {
    const call = request.toolCall;
    try {
      const decision = await startOrInterrupt(guard, request, pauses, onPause);
      const { args } = decision;
      const known = new Set(request.state?.messages.map(snapshot));
      let result: unknown;
      try {
        result = await nested(() => handler({ ...request, toolCall: { ...call, args } }));
      } catch (error) {
        // LangGraph throws such errors to interrupt a run, so they are not tool failures.
        const isInterrupt = isObject(error) && error.is_bubble_up === true;
        if (observe && !isInterrupt) await guard.checkError(call.name, error, undefined, { args });
        throw error;
      } finally {
        await guard.finish(decision, {});
      }
      if (!observe) return result;
      const failed = isObject(result) && result.status === "error";
      const allowed = await guard.filterResult(call.name, shown(result, known), undefined, { args, failed });
      return replaced(result, known, allowed);
    } catch (error) {
      if (!(error instanceof NethicalError) || error.endsRun) throw error;
      return new ToolMessage({
        content: error.message,
        tool_call_id: call.id ?? "",
        name: call.name,
        status: "error",
      });
    }
  };
  const callModel = async (request: ModelRequest, handler: (request: ModelRequest) => unknown): Promise<unknown> => {
    for (const { name } of request.tools) if (typeof name === "string") guard.shared.guardedTools.add(name);
    const call = await modelCall(guard, request);
    const response: unknown = await call.attempt(() => handler(request));
    // For structured output, the usage is in the response's `messages`.
    const messages = [response, member(response, "messages")].flat().filter(isObject);
    const answer = messages.find((message) => message.usage_metadata) ?? messages[0];
    record(call.usage, answer);
    call.isFree ||= answer !== undefined && cachedAnswers.has(answer);
    await call.end();
    return response;
  };
  // `any` is needed because LangChain's request types depend on the type of the agent's state.
  /* eslint-disable @typescript-eslint/no-explicit-any */
  return {
    name: "nethical",
    beforeAgent: async (state: any, runtime: unknown): Promise<undefined> => {
      // The input of a subgraph may have been written by another node's model.
      if (isSubgraph(runtime)) return;
      restoredTasks.get(runOf())?.delete(configured(runtime, "thread_id"));
      if (!reportPrompts) return;
      await inScope(scopeOf(runtime), () => reportUserMessages(guard, newUserMessages(state.messages)));
    },
    wrapToolCall: async (request: any, handler: (request: any) => any): Promise<any> => {
      const pauses = await pausesOf(request.runtime);
      return inScope(toolScope(request, pauses), () => callTool(request, pauses, handler));
    },
    wrapModelCall: (request: any, handler: (request: any) => any): Promise<any> =>
      inScope(scopeOf(request.runtime), () => callModel(request, handler)),
  };
  /* eslint-enable @typescript-eslint/no-explicit-any */
}

/** Decides a tool call. LangGraph runs an interrupted call again from its start, which submits the same action. */
async function startOrInterrupt(
  guard: Nethical,
  { toolCall, tool, runtime }: Request,
  pauses: SavedPause[],
  onPause: AdapterOptions["onPause"],
): Promise<Decision> {
  requireSession(toolCall.name, "set configurable.thread_id");
  // A call in the first step of a resumed run may be waiting for approval.
  const isResumed = !!configured(runtime, "__pregel_resuming");
  const options = await resumeOptions(guard, toolCall, pauses);
  const args = await withDefaults(toolCall.args, parserOf(tool?.schema));
  try {
    return await failingClosed(isResumed, () => guard.start(toolCall.name, args, options));
  } catch (error) {
    if (error instanceof Unavailable && isResumed && !currentScope().hasSiblings) keepResumable(error);
    const interrupt = member(runtime, "interrupt");
    const canPause = typeof interrupt === "function" && !!configured(runtime, "__pregel_checkpointer");
    if (!(error instanceof NeedsApproval) || !canPause) throw error;
    if (currentScope().hasSiblings) {
      const advice = "To wait for the approval, repeat exactly this call, with no other tool call in the same message.";
      throw new Denied({ ...error.decision, text: `${error.decision.text} ${advice}` });
    }
    // Scopes that an enclosing tool has opened are not saved, because resuming opens them again.
    const pause = pauseFor(error, toolCall.id ?? "", currentScope().outermostCall?.tools);
    await onPause?.(pause);
    // `interrupt` returns once for each earlier resume value, and then throws. Those values are not permission.
    for (;;) interrupt(pause);
  }
}

/**
 * Names the approval for which a call paused, so that its expiry or a duplicate resume opens no other.
 *
 * If the application has rejected the call, cancels its request unless an identical call waits for it, and throws.
 */
async function resumeOptions(guard: Nethical, call: Request["toolCall"], pauses: SavedPause[]): Promise<Options> {
  const own = pauses.find(({ value }) => value.callId === call.id && value.tool === call.name);
  if (!own) return {};
  const approval = String(own.value.approval);
  const identical = pauses.filter((pause) => pause !== own && pause.value.approval === approval);
  if (!own.rejection) return { approval, sharesApproval: identical.length > 0 };

  if (identical.every(({ rejection, isFinished }) => rejection || isFinished)) {
    await cancelOrLog(guard, approval, REJECTED);
  }
  const reason = own.rejection.message ? ` Reason: ${String(own.rejection.message)}` : "";
  throw new NethicalError(`Denied: ${REJECTED}, so it did not run.${reason}`);
}

/** See `ActiveScope.hasSiblings`. An agent with `version: "v1"` runs all calls of a message in one task. */
function hasSiblings({ state, runtime }: Request): boolean {
  if (currentScope().hasSiblings) return true;
  const hasOwnTask = !!member(configured(runtime, "__pregel_scratchpad"), "currentTaskInput", "lg_tool_call");
  const calls = state?.messages.filter(({ type }) => type === "ai").at(-1)?.tool_calls;
  return !hasOwnTask && !(Array.isArray(calls) && calls.length === 1);
}

/** Returns the human messages since the model's last turn, except those that middleware wrote, such as summaries. */
function newUserMessages(messages: Json[]): Json[] {
  const unanswered = afterLast(messages, ({ type }) => type === "ai");
  return unanswered.filter((message) => message.type === "human" && !member(message, "additional_kwargs", "lc_source"));
}

async function modelCall(client: Nethical, request: ModelRequest): Promise<ModelCall> {
  // `initChatModel` creates the model lazily, on first use.
  const made = (await request.model._getModelInstance?.()) ?? request.model;
  const model = made.bound ?? made;
  listenTo(model);
  // Integrations use different attributes for the model name and token limit, but their tracing parameters are uniform.
  const traced = model.getLsParams?.(request.modelSettings ?? {}) ?? {};
  const messages = [request.systemMessage, ...request.messages];
  const name = String(traced.ls_model_name ?? model.model ?? UNNAMED + model.constructor.name);
  const parameters = {
    max_tokens: traced.ls_max_tokens,
    n: model.n,
    user: model.user,
    service_tier: model.service_tier,
    ...model.modelKwargs,
    ...model.invocationKwargs,
    ...request.modelSettings,
    messages: messages.map((one) => ({ role: one?.type, content: one?.content, tool_calls: one?.tool_calls })),
    tools: request.tools.map((tool) => ("schema" in tool ? [tool.name, tool.description, schema(tool.schema)] : tool)),
    response_format: request.responseFormat,
  };
  return ModelCall.begin(client, name, parameters, request.runtime?.signal);
}

/** Answers from LangChain's cache. Their usage is all zeros, as it is if a provider reports none. */
const cachedAnswers = new WeakSet<object>();

/** A callback handler for what the middleware cannot see: the output of a stream that fails, and cache hits. */
const LISTENER = {
  name: "nethical",
  awaitHandlers: true,
  handleLLMNewToken(token: string, ...more: unknown[]): void {
    const calls = member(more.at(-1), "chunk", "message", "tool_call_chunks");
    ModelCall.current()?.usage.saw({ text: token, calls });
  },
  handleLLMEnd(output: unknown, ...more: unknown[]): void {
    const answer = member([member(output, "generations")].flat(2)[0], "message");
    if (member(more.at(-1), "cached") === true && isObject(answer)) cachedAnswers.add(answer);
  },
};

/** Adds `LISTENER` to a model's callbacks, because middleware cannot add callbacks to a single call. */
function listenTo(model: Model): void {
  // `ChatOpenAI` is rebuilt from its `fields` when tools are bound to it.
  for (const owner of [model, model.fields ?? {}]) {
    const callbacks = owner.callbacks ?? [];
    if (Array.isArray(callbacks) && !callbacks.includes(LISTENER)) owner.callbacks = [...callbacks, LISTENER];
  }
}

/** Records the model's answer. The provider's own usage is preferred, because LangChain's omits some details. */
function record(usage: Usage, message: Json = {}): void {
  if (!usage.hasStarted) usage.saw({ content: message.content, calls: message.tool_calls });
  const metadata = isObject(message.response_metadata) ? message.response_metadata : {};
  usage.servedBy(metadata.model_name ?? metadata.model, metadata.service_tier);
  usage.report(message.usage_metadata, "langchain");
  // For a stream, LangChain adds up the provider's objects or leaves out their counts, so they can be wrong.
  const { model_provider: provider, usage: own } = metadata;
  const isWhole = !("tool_call_chunks" in message) && (member(own, "prompt_tokens") ?? member(own, "input_tokens"));
  if (isWhole && (provider === "openai" || provider === "anthropic")) usage.report(own, provider);
}

/** Converts a Standard Schema, such as Zod's, to JSON Schema. Serializing it directly would omit descriptions. */
function schema(given: unknown): unknown {
  const convert = member(given, "~standard", "jsonSchema", "input");
  return typeof convert === "function" ? convert({ target: "draft-07" }) : given;
}

/** Returns the scope of a step, whose session defaults to LangGraph's thread id. */
function scopeOf(runtime: unknown): ActiveScope {
  const thread = configured(runtime, "thread_id");
  const name = member(runningConfig(), "metadata", "lc_agent_name");
  return narrowed(frameworkScope(thread, name as string | undefined), restoredTasks.get(runOf())?.get(thread));
}

/** The tasks of runs that were resumed without them, by run and thread. Applications can share a run's key. */
const restoredTasks = new WeakMap<object, Map<unknown, Task | undefined>>();

/** Returns the scope of a tool call. The task of a pause applies to the rest of the resumed run. */
function toolScope(request: Request, pauses: SavedPause[]): ActiveScope {
  const { runtime } = request;
  const given = scopeOf(runtime);
  const saved = pauses.flatMap(({ value: { taskTools } }) => (taskTools ? [parseTask(taskTools)] : []));
  const scope = saved.reduce(narrowed, given);
  if (JSON.stringify(scope.tools) !== JSON.stringify(given.tools)) {
    const run = runOf();
    restoredTasks.set(run, (restoredTasks.get(run) ?? new Map()).set(configured(runtime, "thread_id"), scope.tools));
  }
  const outermostCall = (isSubgraph(runtime) && scope.outermostCall) || { tools: scope.tools };
  return { ...scope, outermostCall, hasSiblings: hasSiblings(request) };
}

/** Returns an object that all steps of the current run share. */
function runOf(): object {
  return member(runningConfig(), "control") ?? {};
}

/** Returns the configuration of the running step, of which middleware receives only a part. */
function runningConfig(): unknown {
  const extra = member(frameworkStore("ls:tracing_async_local_storage"), "extra") ?? {};
  return Reflect.get(extra, Symbol.for("lc:child_config"));
}

function isSubgraph(runtime: unknown): boolean {
  return String(configured(runtime, "checkpoint_ns")).includes("|");
}

/** Returns the content that the model will read from a tool result, which is a message or a command with messages. */
function shown(result: unknown, known: Set<string>): unknown {
  if (!isObject(result)) return result;
  return "content" in result ? result.content : newMessages(result, known).map((message) => message.content);
}

/** Writes the allowed, possibly redacted content back to where `shown` read it from. */
function replaced(result: unknown, known: Set<string>, allowed: unknown): unknown {
  if (!isObject(result)) return allowed;
  const put = (message: Json, content: unknown): void => {
    message.content = content;
    // LangChain serializes a message from its constructor arguments, so update those too.
    if (isObject(message.lc_kwargs)) message.lc_kwargs.content = content;
  };
  if ("content" in result) {
    put(result, allowed);
    return result;
  }
  const all = newMessages(result, known);
  const contents = allowed as unknown[];
  all.forEach((message, index) => put(message, contents[index]));
  // A notice about redaction follows the last message, and is added to that message.
  const last = all.at(-1);
  const notice = contents[all.length];
  if (last && isObject(notice)) put(last, announced(last.content, String(notice.text)));
  return result;
}

/** Returns a message's identity and current content, which a tool can change in place. */
function snapshot({ id, type, tool_call_id, content }: Json): string {
  return JSON.stringify([id, type, tool_call_id, content]);
}

/** Returns the messages that a tool added or changed. A handoff also returns the conversation so far. */
function newMessages(command: Json, known: Set<string>): Json[] {
  return messages(command).filter((message) => !known.has(snapshot(message)));
}

/** Returns the messages in a LangGraph command. A graph may keep them under any key that has a tool message. */
function messages({ update }: Json): Json[] {
  const entries: unknown[][] = Array.isArray(update) ? update.filter(Array.isArray) : Object.entries(update ?? {});
  return entries.flatMap(([key, value]) => {
    const all = [value].flat().filter(isObject);
    return key === "messages" || all.some((message) => "tool_call_id" in message) ? all : [];
  });
}
