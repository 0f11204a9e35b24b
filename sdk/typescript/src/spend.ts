/**
 * Meters a model call: reserves its maximum token usage, and settles the usage that the provider reports.
 *
 * The cluster receives the model name and the size of the request, but none of the messages. A conversation
 * therefore cannot be too long to authorize, and content that was already observed is not inspected again.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import type { Nethical } from "./client.js";
import { isObject, type Decision, type Json } from "./decision.js";
import { NethicalError, Refused } from "./errors.js";
import { reserve } from "./request.js";

/** Usage per unit. An omitted unit is charged the full reserved amount. `undefined` releases the reservation. */
export type Used = Record<string, number> | undefined;

/**
 * The name prefix for a model whose real name is unknown to the adapter. If the model uses a wrapped
 * provider client, that client meters the call under the real name instead.
 */
export const UNNAMED = "unnamed/";

/** Allowance for tokens that a provider adds to a request, such as its instructions for tool use. */
const OVERHEAD_TOKENS = 1024;
/** Matches message parts whose token count cannot be derived from their size in bytes. */
const MEDIA = /"type":"(input_|computer_)?(image|audio|video|media|file|document|screenshot|item_reference)/;
/** Parameters that add input that the provider has stored or fetches itself. */
const STORED = ["previous_response_id", "conversation", "container", "mcp_servers", "web_search_options"];
/** HTTP statuses after which the model may still have run: timeouts and gateway errors. */
const MAY_HAVE_RUN = new Set([408, 499, 502, 504, 524]);
/** Codes of errors that are thrown before a request is sent. */
const NOT_SENT = new Set(["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"]);
const CAUSES_MAX = 8;

const outer = new AsyncLocalStorage<ModelCall>();

/** A model call, from reservation to settlement. Calls to `end` after the first have no effect. */
export class ModelCall {
  private constructor(
    private readonly guard: Nethical,
    private readonly model: string,
    private decision: Decision | undefined,
  ) {}

  /**
   * Reserves tokens for the call, or throws `Denied`.
   *
   * If an enclosing framework adapter has already reserved tokens for this call, its reservation is reused.
   * `request` contains the call's parameters, named as in the OpenAI or Anthropic API.
   */
  static async begin(guard: Nethical, model: string, request: Json, hasOutput = true): Promise<ModelCall> {
    const around = outer.getStore();
    if (around?.model.startsWith(UNNAMED)) await around.end(undefined);
    const taken = around?.model.split("/").at(-1) === model.split("/").at(-1) ? around?.take() : undefined;
    return new ModelCall(guard, model, taken ?? (await authorize(guard, model, request, hasOutput)));
  }

  private take(): Decision | undefined {
    const { decision } = this;
    this.decision = undefined;
    return decision;
  }

  /** Settles the call. A failure is only logged, so that a response that has been paid for is not lost. */
  async end(used: Used): Promise<void> {
    const decision = this.take();
    if (decision) await this.guard.finish(decision, used && this.guard.shared.areCostsRefused ? {} : used);
  }

  /**
   * Runs code that calls the model, and settles if it throws. A wrapped provider client inside `code` takes
   * over the reservation, so that the call is charged once.
   */
  async attempt<R>(code: () => R | PromiseLike<R>): Promise<R> {
    try {
      return await outer.run(this, async () => code());
    } catch (error) {
      await this.end(afterError(error));
      throw error;
    }
  }

  /** Returns a copy of a stream that settles the call when the stream ends, fails or is cancelled. */
  follow<T>(stream: ReadableStream<T>, used: () => Used): ReadableStream<T> {
    const reader = stream.getReader();
    return new ReadableStream<T>({
      pull: async (copy) => {
        try {
          const { done, value } = await reader.read();
          if (!done) return copy.enqueue(value);
          await this.end(used());
          copy.close();
        } catch (error) {
          await this.end(used());
          throw error;
        }
      },
      cancel: async (reason) => void (await Promise.allSettled([this.end(used()), reader.cancel(reason)])),
    });
  }
}

async function authorize(guard: Nethical, model: string, request: Json, hasOutput: boolean): Promise<Decision> {
  const text = JSON.stringify(request);
  const data = new TextEncoder().encode(text);
  // Without the checksum, different requests of the same size would look like an agent stuck in a loop.
  const checksum = data.reduce((sum, byte) => (sum * 257 + byte) % 999_983, 0);
  const args = { request_bytes: data.length, request_checksum: checksum };
  if (!guard.shared.areCostsRefused) {
    const bounds = Object.entries({
      // A token is at least one byte long, so the request size is an upper bound.
      "tokens.input": hasUnseenInput(request, text) ? undefined : args.request_bytes + OVERHEAD_TOKENS,
      "tokens.output": hasOutput ? outputMax(request) : 0,
      in_flight: 1,
    });
    const cost = bounds.flatMap(([unit, most]) =>
      most === undefined ? [] : [[unit, reserve(most, guard.ttlSeconds)]],
    );
    try {
      return await guard.authorize(model, args, { kind: "model_call", cost: Object.fromEntries(cost) });
    } catch (error) {
      if (!(error instanceof Refused) || error.code !== "cost-requires-gateway") throw error;
    }
    if (!guard.shared.areCostsRefused) {
      console.warn("nethical: tokens are not counted: reporting costs requires an API key with the `gateway` role");
    }
    guard.shared.areCostsRefused = true;
  }
  return guard.authorize(model, args, { kind: "model_call" });
}

function hasUnseenInput(request: Json, text: string): boolean {
  const tools = [request.tools].flat().filter(isObject);
  const isHosted = tools.some(({ type }) => type !== undefined && type !== "function" && type !== "custom");
  return isHosted || STORED.some((name) => request[name]) || isObject(request.prompt) || MEDIA.test(text);
}

function outputMax(request: Json): number | undefined {
  const limit = count(request.max_completion_tokens, request.max_output_tokens, request.max_tokens);
  const answers = Math.max(count(request.n) ?? 1, count(request.best_of) ?? 1);
  return limit ? limit * answers * (Array.isArray(request.prompt) ? request.prompt.length : 1) : undefined;
}

/** Returns the first value that is a non-negative integer. */
function count(...values: unknown[]): number | undefined {
  return values.find((value): value is number => Number.isSafeInteger(value) && Number(value) >= 0);
}

/** Returns the nested property at `path`, or `undefined`. */
export function member(value: unknown, ...path: string[]): unknown {
  return path.reduce((inner, name) => (isObject(inner) ? inner[name] : undefined), value);
}

/** Converts a usage object from OpenAI, Anthropic or a framework to units. Unreported units are omitted. */
export function tokens(usage: unknown): Record<string, number> {
  if (!isObject(usage)) return {};
  const { inputTokens, outputTokens } = usage;
  const [details] = [
    usage.prompt_tokens_details ?? usage.input_tokens_details ?? usage.input_token_details ?? usage.inputTokensDetails,
  ].flat();
  const detail = (...names: string[]) => count(...names.map((name) => member(details ?? inputTokens, name)));
  // Anthropic excludes cached tokens from `input_tokens`. All other providers include them in the input count.
  const [read, written] = [count(usage.cache_read_input_tokens) ?? 0, count(usage.cache_creation_input_tokens) ?? 0];
  const own = count(usage.input_tokens, inputTokens, member(inputTokens, "total"));
  const total = count(usage.prompt_tokens) ?? (own === undefined ? 0 : own + read + written);
  // Frameworks fill in zeros if the provider reports no usage.
  if (total === 0) return {};
  const used = Object.entries({
    "tokens.input": total,
    "tokens.output": count(usage.completion_tokens, usage.output_tokens, outputTokens, member(outputTokens, "total")),
    "tokens.cache_read": read || detail("cached_tokens", "cache_read", "cacheRead") || undefined,
    "tokens.cache_write": written || detail("cache_write_tokens", "cache_creation", "cacheWrite") || undefined,
  });
  return Object.fromEntries(used.filter((entry): entry is [string, number] => entry[1] !== undefined));
}

/** Returns the charge for a call that reported no usage: nothing if it was refused, else the full reservation. */
export function afterStatus(status: number): Used {
  return status >= 400 && !MAY_HAVE_RUN.has(status) ? undefined : {};
}

/** Returns the charge for a failed call: nothing if it was refused or never sent, else the full reservation. */
function afterError(error: unknown): Used {
  for (let depth = 0; depth < CAUSES_MAX && isObject(error); depth++, error = error.cause) {
    if (error instanceof NethicalError || NOT_SENT.has(String(error.code))) return undefined;
    const status = count(error.status, error.statusCode);
    if (status !== undefined) return afterStatus(status);
  }
  return {};
}

/** Returns a view of an object in which some methods are replaced. */
export function overridden<T extends object>(target: T, methods: Json): T {
  return new Proxy(target, {
    get(_, name) {
      const own: unknown = Reflect.get(target, name);
      if (typeof own !== "function" || name === "constructor") return own;
      return Object.hasOwn(methods, name) ? methods[name as string] : own.bind(target);
    },
  });
}
