/**
 * One model call: reserves the most that it can use, and settles what the provider reports.
 *
 * The cluster is told the model and the size of the request, and none of the messages. So no
 * conversation is too long, and nothing that was observed already is judged a second time.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import type { Nethical } from "./client.js";
import { isObject, type Decision, type Json } from "./decision.js";
import { NethicalError, Refused } from "./errors.js";
import { reserve } from "./request.js";

/** Amounts by unit. One that is left out counts as used in full, and `undefined` as nothing. */
export type Used = Record<string, number> | undefined;

/** Begins the name of a model that hides its own. A wrapped client inside it knows better. */
export const UNNAMED = "unnamed/";

/** Tokens that a provider may add to a request, such as its instructions for the use of tools. */
const OVERHEAD_TOKENS = 1024;
/** Parts of messages whose size says nothing about their tokens. */
const MEDIA = /"type":"(input_|computer_)?(image|audio|video|media|file|document|screenshot|item_reference)/;
/** Parameters that bring in input which the provider has stored or fetches. */
const STORED = ["previous_response_id", "conversation", "container", "mcp_servers", "web_search_options"];
/** HTTP errors after which the model may have run: timeouts and broken gateways. */
const MAY_HAVE_RUN = new Set([408, 499, 502, 504, 524]);
/** Codes of errors that are thrown before a request is sent. */
const NOT_SENT = new Set(["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"]);
const CAUSES_MAX = 8;

const outer = new AsyncLocalStorage<ModelCall>();

/** A model call from its reservation to its settlement. Only the first `end` counts. */
export class ModelCall {
  private constructor(
    private readonly guard: Nethical,
    private readonly model: string,
    private decision: Decision | undefined,
  ) {}

  /**
   * Reserves, or throws `Denied`. Takes over the reservation of an adapter around this call.
   * `request` has the parameters under the names of OpenAI or Anthropic.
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

  /** Settles. A failure is logged and not thrown, because the model's answer is paid for. */
  async end(used: Used): Promise<void> {
    const decision = this.take();
    if (decision) await this.guard.finish(decision, used && this.guard.shared.areCostsRefused ? {} : used);
  }

  /** Runs code that calls the model, and settles if it throws. A wrapped client counts once. */
  async attempt<R>(code: () => R | PromiseLike<R>): Promise<R> {
    try {
      return await outer.run(this, async () => code());
    } catch (error) {
      await this.end(afterError(error));
      throw error;
    }
  }

  /** Returns a copy of a stream that settles when it ends, fails or is cancelled. */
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
  // Without the checksum, different requests of one size would look like an agent in a loop.
  const checksum = data.reduce((sum, byte) => (sum * 257 + byte) % 999_983, 0);
  const args = { request_bytes: data.length, request_checksum: checksum };
  if (!guard.shared.areCostsRefused) {
    const bounds = Object.entries({
      // No token is shorter than a byte.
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
      const isForbidden = error instanceof Refused && error.code === "forbidden";
      if (!isForbidden || !error.detail.startsWith("cost is stated by a gateway")) throw error;
    }
    if (!guard.shared.areCostsRefused) {
      console.warn("nethical: tokens are not counted, because only a key of the role `gateway` may state costs");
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

/** Returns the first value that is a count. */
function count(...values: unknown[]): number | undefined {
  return values.find((value): value is number => Number.isSafeInteger(value) && Number(value) >= 0);
}

/** Returns a nested member, or `undefined`. */
export function member(value: unknown, ...path: string[]): unknown {
  return path.reduce((inner, name) => (isObject(inner) ? inner[name] : undefined), value);
}

/** Reads a usage of OpenAI, Anthropic or a framework. What it does not say is left out. */
export function tokens(usage: unknown): Record<string, number> {
  if (!isObject(usage)) return {};
  const { inputTokens, outputTokens } = usage;
  const [details] = [
    usage.prompt_tokens_details ?? usage.input_tokens_details ?? usage.input_token_details ?? usage.inputTokensDetails,
  ].flat();
  const detail = (...names: string[]) => count(...names.map((name) => member(details ?? inputTokens, name)));
  // Anthropic counts these beside its `input_tokens`. All others count cached tokens as input.
  const [read, written] = [count(usage.cache_read_input_tokens) ?? 0, count(usage.cache_creation_input_tokens) ?? 0];
  const own = count(usage.input_tokens, inputTokens, member(inputTokens, "total"));
  const total = count(usage.prompt_tokens) ?? (own === undefined ? 0 : own + read + written);
  // Frameworks write zeros if the provider reports nothing.
  if (total === 0) return {};
  const used = Object.entries({
    "tokens.input": total,
    "tokens.output": count(usage.completion_tokens, usage.output_tokens, outputTokens, member(outputTokens, "total")),
    "tokens.cache_read": read || detail("cached_tokens", "cache_read", "cacheRead") || undefined,
    "tokens.cache_write": written || detail("cache_write_tokens", "cache_creation", "cacheWrite") || undefined,
  });
  return Object.fromEntries(used.filter((entry): entry is [string, number] => entry[1] !== undefined));
}

/** Returns what a call without a usage is charged: nothing if it was refused, otherwise all. */
export function afterStatus(status: number): Used {
  return status >= 400 && !MAY_HAVE_RUN.has(status) ? undefined : {};
}

/** Returns what a call that has thrown is charged: nothing if it was refused or never sent. */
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
