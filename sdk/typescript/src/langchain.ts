/** Middleware for LangChain 1: every tool call and model call is decided first. */

import type { Nethical } from "./client.js";
import { isObject, type Json } from "./decision.js";
import { NethicalError } from "./errors.js";
import { member, ModelCall, tokens, UNNAMED } from "./spend.js";

interface Told {
  content: string;
  tool_call_id: string;
  name: string;
  status: "error";
}
interface Request {
  toolCall: { id?: string; name: string; args: Json };
  runtime: object;
}
interface Model {
  model?: string;
  n?: number;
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
}

/**
 * Returns what `createMiddleware` takes: `createMiddleware(langchainMiddleware(guard, ToolMessage))`.
 *
 * `ToolMessage` is LangChain's class, because a message of another copy of the library would not be
 * one. The model is told why a call is denied. What a model cannot fix ends the run.
 */
export function langchainMiddleware<M>(
  guard: Nethical,
  ToolMessage: new (told: Told) => M,
  { observe = true }: { observe?: boolean } = {},
) {
  const agent = guard.name();
  return {
    name: "nethical",
    // LangChain's own types of requests depend on the agent's state.
    // eslint-disable-next-line @typescript-eslint/no-explicit-any
    wrapToolCall: async (request: any, handler: (request: any) => any): Promise<any> => {
      const { toolCall: call, runtime } = request as Request;
      const client = guard.forAgent(agent, session(runtime) ?? guard.session);
      try {
        const decision = await client.start(call.name, call.args);
        const { args } = decision;
        let result: unknown;
        try {
          result = await handler({ ...request, toolCall: { ...call, args } });
        } catch (error) {
          // LangGraph interrupts a run by such an error.
          const isInterrupt = isObject(error) && error.is_bubble_up === true;
          if (observe && !isInterrupt) await client.checkError(call.name, error, undefined, { args });
          throw error;
        } finally {
          await client.finish(decision, {});
        }
        if (!observe) return result;
        const failed = isObject(result) && result.status === "error";
        return replaced(result, await client.filterResult(call.name, shown(result), undefined, { args, failed }));
      } catch (error) {
        if (!(error instanceof NethicalError) || error.endsRun) throw error;
        return new ToolMessage({
          content: error.message,
          tool_call_id: call.id ?? "",
          name: call.name,
          status: "error",
        });
      }
    },
    // eslint-disable-next-line @typescript-eslint/no-explicit-any
    wrapModelCall: async (request: any, handler: (request: any) => any): Promise<any> => {
      const client = guard.forAgent(agent, session(request.runtime) ?? guard.session);
      const call = await modelCall(client, request as ModelRequest);
      const response: unknown = await call.attempt(() => handler(request));
      // A structured response comes with its messages.
      const reported = [response, member(response, "messages")].flat().map((one) => member(one, "usage_metadata"));
      await call.end(tokens(reported.find(isObject)));
      return response;
    },
  };
}

async function modelCall(client: Nethical, request: ModelRequest): Promise<ModelCall> {
  // `initChatModel` makes the model only when it is used.
  const made = (await request.model._getModelInstance?.()) ?? request.model;
  const model = made.bound ?? made;
  // Every integration names its model and its limit differently, except in its traces.
  const traced = model.getLsParams?.(request.modelSettings ?? {}) ?? {};
  const messages = [request.systemMessage, ...request.messages];
  return ModelCall.begin(client, String(traced.ls_model_name ?? model.model ?? UNNAMED + model.constructor.name), {
    max_tokens: traced.ls_max_tokens,
    n: model.n,
    ...request.modelSettings,
    messages: messages.map((one) => ({ role: one?.type, content: one?.content, tool_calls: one?.tool_calls })),
    tools: request.tools.map((tool) => ("schema" in tool ? [tool.name, tool.description, schema(tool.schema)] : tool)),
    response_format: request.responseFormat,
  });
}

/** Returns JSON Schema for a Standard Schema, such as Zod's, whose own JSON has no descriptions. */
function schema(given: unknown): unknown {
  const convert = member(given, "~standard", "jsonSchema", "input");
  return typeof convert === "function" ? convert({ target: "draft-07" }) : given;
}

/** Returns LangGraph's thread. */
function session(runtime: unknown): string | undefined {
  const config = isObject(runtime) ? (runtime.configurable ?? (runtime.config as Json | undefined)?.configurable) : {};
  const thread = isObject(config) ? config.thread_id : undefined;
  return thread === undefined ? undefined : String(thread);
}

/** Returns what the model will read of a result: a message, or messages inside a command. */
function shown(result: unknown): unknown {
  if (!isObject(result)) return result;
  return "content" in result ? result.content : messages(result).map((message) => message.content);
}

/** Puts what the model may read in the place of what `shown` has returned. */
function replaced(result: unknown, allowed: unknown): unknown {
  if (!isObject(result)) return allowed;
  const put = (message: Json, content: unknown): void => {
    message.content = content;
    // A message is saved from the fields with which it was made.
    if (isObject(message.lc_kwargs)) message.lc_kwargs.content = content;
  };
  if ("content" in result) put(result, allowed);
  else messages(result).forEach((message, index) => put(message, (allowed as unknown[])[index]));
  return result;
}

/** Returns the messages inside a command. */
function messages(command: Json): Json[] {
  return (isObject(command.update) ? [command.update.messages].flat() : []).filter(isObject);
}
