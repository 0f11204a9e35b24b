/**
 * Wraps the official OpenAI and Anthropic clients so that every model request is authorized and metered.
 *
 * The wrapper intercepts requests at the client's `fetch` function, so it covers every method, helper and
 * retry. It rejects API calls that it does not recognize instead of letting them through unmetered.
 */

import type { Nethical } from "./client.js";
import { isObject, type Json } from "./decision.js";
import { Misconfigured, NethicalError } from "./errors.js";
import { member, ModelCall } from "./spend.js";
import type { Usage, UsageFormat } from "./usage.js";

type Fetch = (url: string | URL | Request, init?: RequestInit) => Promise<Response>;

const COUNTED = /\/(completions|responses|responses\/compact|embeddings|messages)$/;
/** POST endpoints that do not run a model that is billed per token. */
const FREE =
  /\/(count_tokens|input_tokens|moderations|cancel|token)$|\/(files|uploads|conversations|vector_stores)(\/|$)/;
const EVENT_END = /(?<=\n\r?\n)/;

/** Maps each governed `fetch` to the original, so that a client that is wrapped twice is metered only once. */
const originals = new WeakMap<Fetch, Fetch>();
/** Maps the headers of each response that `refusal` created to the error that caused it. */
const refusals = new WeakMap<object, NethicalError>();

/**
 * Returns a copy of a client whose model calls are authorized and metered:
 * `governClient(guard, new OpenAI())`.
 *
 * The copy rejects requests whose cost it cannot meter, unless their path is listed in `ungoverned`.
 */
export function governClient<C extends { withOptions(options: object): unknown }>(
  guard: Nethical,
  client: C,
  { ungoverned = [] as string[] } = {},
): C {
  guard.name();
  const own = member(client, "fetch") as Fetch | undefined;
  if (!own || !client.withOptions) throw new Misconfigured("this is not an OpenAI or Anthropic client");
  const send = originals.get(own) ?? own;
  const fetch: Fetch = (url, init = {}) => governed(guard, send, ungoverned, url, init).catch(refusal);
  originals.set(fetch, send);
  // Override the method in a subclass, so that copies made by `withOptions` inherit it.
  const Base = client.constructor as new () => { makeStatusError(...parts: unknown[]): unknown };
  class Governed extends Base {
    // The arguments are the status, the body, a message and the headers.
    override makeStatusError(...parts: unknown[]): unknown {
      return refusals.get(parts[3] as object) ?? super.makeStatusError(...parts);
    }
  }
  return Object.setPrototypeOf(client.withOptions({ fetch }), Governed.prototype) as C;
}

/** Converts a `NethicalError` to a 403 response, because the provider's client retries if `fetch` throws. */
function refusal(error: unknown): Response {
  if (!(error instanceof NethicalError)) throw error;
  const headers = { "x-should-retry": "false" };
  const response = Response.json({ error: { message: error.message } }, { status: 403, headers });
  refusals.set(response.headers, error);
  return response;
}

async function governed(
  guard: Nethical,
  send: Fetch,
  ungoverned: string[],
  url: Parameters<Fetch>[0],
  init: RequestInit,
): Promise<Response> {
  const path = new URL(url instanceof Request ? url.url : url).pathname;
  const method = init.method ?? (url instanceof Request ? url.method : "GET");
  if (method.toUpperCase() !== "POST" || ungoverned.some((name) => path.includes(name))) return send(url, init);
  const body = COUNTED.test(path) && typeof init.body === "string" ? parsed(init.body) : {};
  if (typeof body.model !== "string") {
    if (FREE.test(path)) return send(url, init);
    throw new Misconfigured(`cannot meter the cost of POST ${path}: remove the call, or pass ungoverned: ["${path}"]`);
  }
  const hides = !!body.stream && path.endsWith("/completions") && !member(body, "stream_options", "include_usage");
  const asking = { ...body, stream_options: { ...(body.stream_options as Json), include_usage: true } };
  const call = await ModelCall.begin(guard, body.model, body, init.signal, !path.endsWith("/embeddings"));
  const response = await call.attempt(() => send(url, hides ? { ...init, body: JSON.stringify(asking) } : init));
  const meter = new Meter(call.usage, path.endsWith("/messages") ? "anthropic" : "openai", hides);
  // A LiteLLM proxy names the cache key of a response that comes from its cache.
  call.isFree = !response.ok || !!response.headers.get("x-litellm-cache-key");
  if (response.ok && response.body && response.headers.get("content-type")?.includes("text/event-stream")) {
    // If the stream is aborted before it is read, no reader sees the error, so settle on the abort signal.
    init.signal?.addEventListener("abort", () => void call.end(), { once: true });
    const copy = new Response(call.follow(meter.passed(response.body)), response);
    return Object.defineProperty(copy, "url", { value: response.url });
  }
  // The headers of a stream are sent before its cost is known, so only a whole response states its cost.
  call.usage.stateCost(response.headers.get("x-litellm-response-cost"));
  if (response.ok) meter.note(await call.attempt(() => response.clone().text()));
  await call.end();
  return response;
}

/** Records the usage of one response, which is either JSON or a stream of server-sent events. */
class Meter {
  /** `hides` is true if the caller did not request the usage chunk, which is then removed from the stream. */
  constructor(
    private readonly usage: Usage,
    private readonly format: UsageFormat,
    private readonly hides: boolean,
  ) {}

  /** Returns the stream of events to forward to the caller. */
  passed(body: ReadableStream<Uint8Array>): ReadableStream<Uint8Array> {
    const [decoder, encoder] = [new TextDecoder(), new TextEncoder()];
    let rest = "";
    const pass = (events: string[], copy: TransformStreamDefaultController<Uint8Array>): void => {
      const shown = events.filter((event) => this.isShown(event)).join("");
      if (shown) copy.enqueue(encoder.encode(shown));
    };
    const transform = (chunk: Uint8Array, copy: TransformStreamDefaultController<Uint8Array>): void => {
      const events = (rest + decoder.decode(chunk, { stream: true })).split(EVENT_END);
      rest = /\n\r?\n$/.test(events.at(-1) ?? "") ? "" : (events.pop() ?? "");
      pass(events, copy);
    };
    return body.pipeThrough(new TransformStream({ transform, flush: (copy) => pass([rest], copy) }));
  }

  private isShown(event: string): boolean {
    const lines = event.split("\n").filter((line) => line.startsWith("data:"));
    const { usage, choices } = this.note(lines.map((line) => line.slice(5)).join("\n"));
    return !(this.hides && usage && !(Array.isArray(choices) && choices.length > 0));
  }

  note(text: string): Json {
    const data = parsed(text);
    this.usage.read(data, this.format);
    return data;
  }
}

/** Parses a JSON object. Returns an empty object for invalid input, which the provider's client will report. */
function parsed(text: string): Json {
  try {
    const data: unknown = JSON.parse(text);
    return isObject(data) ? data : {};
  } catch {
    return {};
  }
}
