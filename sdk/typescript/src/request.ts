/** Builds the JSON requests that describe actions to the cluster's HTTP API. */

import { isObject, type Json } from "./decision.js";
import { Misconfigured } from "./errors.js";

export const KINDS = [
  "tool_call",
  "message",
  "model_call",
  "code_execution",
  "data_access",
  "delegation",
  "lifecycle",
  "observation",
] as const;

/** A cost that is settled after the action has run. */
export interface Reserved {
  reserve: number;
  ttl_s?: number;
}

/** Optional attributes of an action, in addition to its name and arguments. */
export interface Options {
  /** The kind of action. Defaults to `tool_call`. */
  kind?: (typeof KINDS)[number] | undefined;
  /** Overrides the client's agent name. */
  agent?: string | undefined;
  /** The id of the task or conversation. Content that the agent reads affects decisions in the same session. */
  session?: string | undefined;
  /** The type and id of the resource that the action operates on, such as `["mcp_tool", "travel/book"]`. */
  resource?: [type: string, id: string] | undefined;
  /** The cost per unit. The cluster rounds fractions up. Use `reserve` for an amount that is settled later. */
  cost?: Record<string, number | Reserved> | undefined;
  /** Additional attributes that policies can read. */
  context?: Json | undefined;
  /** A label for a group of agents, which limits and holds can target. */
  cohort?: string | undefined;
  region?: string | undefined;
  /** Allows the action to use the capacity that limits set aside for critical actions. */
  critical?: boolean | undefined;
  /**
   * The id of the approval request for which the call has paused. If that request has ended, the denial is final.
   * If the call has changed, a new request opens, and the client cancels this one.
   */
  approval?: string | undefined;
  /** Set if identical calls wait for `approval`. If another of them has used it, this call gets a new request. */
  sharesApproval?: boolean | undefined;
  /** A UUIDv7 or ULID that serves as an idempotency key: a retry with the same id returns the original decision. */
  requestId?: string | undefined;
}

/** Maps each option to its field in the JSON request. */
const MEMBERS: { [Name in Exclude<keyof Options, "sharesApproval">]: string } = {
  kind: "kind",
  agent: "agent_id",
  session: "session",
  resource: "resource",
  cost: "cost",
  context: "context",
  cohort: "cohort",
  region: "region",
  critical: "critical",
  approval: "approval",
  requestId: "request_id",
};

/** Maximum size of the tool call arguments that are sent along with a result. Larger arguments are omitted. */
const CALL_BYTES_MAX = 16_384;

/** Reserves a cost that is known only after the action has run. `ttlSeconds` overrides the client's setting. */
export function reserve(amount: number, ttlSeconds?: number): Reserved {
  return ttlSeconds === undefined ? { reserve: amount } : { reserve: amount, ttl_s: ttlSeconds };
}

/** Completes reserved costs that have no TTL. An action's costs expire together, so one cost's TTL applies to all. */
export function withTtl(cost: Record<string, number | Reserved>, defaultSeconds: number): Json {
  const reserved = Object.entries(cost).filter((entry): entry is [string, Reserved] => isObject(entry[1]));
  const ttl = reserved.find(([, amount]) => amount.ttl_s !== undefined)?.[1].ttl_s ?? defaultSeconds;
  return { ...cost, ...Object.fromEntries(reserved.map(([unit, amount]) => [unit, { ttl_s: ttl, ...amount }])) };
}

/** Builds the request for an action. Throws `Misconfigured` for input that no node would accept. */
export function action(tenant: string | undefined, name: string, args: object, options: Options): Json {
  const request: Json = { request_id: newId(), kind: "tool_call", tenant, name };
  for (const [option, value] of Object.entries(options)) {
    checkName("option", option, Object.keys(MEMBERS));
    if (value !== undefined) request[MEMBERS[option as keyof typeof MEMBERS]] = value;
  }
  checkName("kind", String(request.kind), KINDS);
  if (!request.agent_id) throw new Misconfigured("no agent name: pass `agent` or set NETHICAL_AGENT");
  if (Array.isArray(request.resource)) {
    [request.resource_type, request.resource_id] = request.resource as string[];
    delete request.resource;
  }
  const shown = plain(args, "args");
  if (!isObject(shown)) throw new Misconfigured("the arguments must be a single object, such as { order: 7 }");
  return { ...request, args: shown };
}

/** Throws `Misconfigured` for an unknown name, and lists the known names. */
export function checkName(what: string, name: string, known: readonly string[]): void {
  if (known.includes(name)) return;
  throw new Misconfigured(`${what} ${JSON.stringify(name)} does not exist; expected one of ${known.join(", ")}`);
}

/**
 * Converts a value to JSON data. A value that has no JSON form becomes a string if `orText` is set. Otherwise, it
 * throws `Misconfigured`, because the cluster would not see its content.
 */
export function plain(value: unknown, name: string, how: { orText?: boolean } = {}): unknown {
  if (value === null || value === undefined || typeof value === "string" || typeof value === "boolean") return value;
  if (typeof value === "number" && Number.isFinite(value)) return value;
  if (typeof value === "bigint") return value.toString();
  if (value instanceof Uint8Array) return new TextDecoder().decode(value);
  if (value instanceof Set) return plain([...value], name, how);
  if (value instanceof Map) return plain(Object.fromEntries(value), name, how);
  if (Array.isArray(value)) return value.map((item) => plain(item, name, how) ?? null);
  if (isObject(value) && typeof value.toJSON === "function") return plain(value.toJSON(), name, how);
  if (isObject(value) && (isRecord(value) || Object.keys(value).length > 0)) {
    const members = Object.entries(value).map(([key, member]) => [key, plain(member, `${name}.${key}`, how)]);
    return Object.fromEntries(members);
  }
  if (how.orText) return String(value);
  throw new Misconfigured(`cannot inspect ${name}, whose value is ${String(value)}: pass JSON data`);
}

/** Returns a result itself if the cluster can see all of it, and otherwise the copy that it sees. */
export function inspectable(result: unknown): unknown {
  try {
    plain(result, "result");
    return result;
  } catch (error) {
    if (!(error instanceof Misconfigured)) throw error;
    return plain(result, "result", { orText: true });
  }
}

/** Returns true for a plain object, as opposed to an instance of a class. */
export function isRecord(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === Object.prototype || prototype === null;
}

/** Replaces the caller's arguments with the possibly redacted ones that the decision allows. */
export function replaced<A extends object>(own: A, asked: unknown, allowed: Json): A {
  if (allowed === asked) return own;
  const before = isObject(asked) ? asked : {};
  const members = Object.entries(allowed).map(([name, value]) => {
    const given: unknown = (own as Json)[name];
    if (JSON.stringify(value) === JSON.stringify(before[name])) return [name, given];
    if (isData(given)) return [name, value];
    throw new Misconfigured(`the policy changed argument ${name}, but it cannot be replaced: pass JSON data`);
  });
  return Object.fromEntries(members) as A;
}

/** Returns true if the value is JSON data that needs no conversion. */
export function isData(value: unknown): boolean {
  if (Array.isArray(value)) return value.every(isData);
  if (isObject(value)) return isRecord(value) && Object.values(value).every(isData);
  return value === null || ["string", "number", "boolean"].includes(typeof value);
}

/** Adds the node's notice about a redaction to the redacted content, in a place that the model reads. */
export function announced(content: unknown, notice: string): unknown {
  if (typeof content === "string") return `${content}\n\n${notice}`;
  if (Array.isArray(content)) return [...content, { type: "text", text: notice }];
  if (!isObject(content)) return content;
  if (Array.isArray(content.content)) return { ...content, content: announced(content.content, notice) };
  if (typeof content.message === "string") return { ...content, message: announced(content.message, notice) };
  return { ...content, nethical_notice: notice };
}

/** The tool call that produced a result. */
export interface Call {
  /** The arguments of the call. */
  args?: object | undefined;
  /** True if the result is an error. */
  failed?: boolean | undefined;
  /** The observation's field `from`, such as `interim_result` if the tool has not finished. Defaults to `external`. */
  origin?: string | undefined;
}

/** Returns the `context` field for a tool's result: the call's arguments, and whether the call failed. */
export function resultContext({ args, failed = false }: Call): Json {
  const shown = plain(args, "args");
  const fits = args !== undefined && new TextEncoder().encode(JSON.stringify(shown)).length <= CALL_BYTES_MAX;
  return fits ? { call: { args: shown }, failed } : { failed };
}

/** Returns a new UUIDv7 (RFC 9562). The cluster needs the id's timestamp to deduplicate retries. */
export function newId(): string {
  const time = Date.now().toString(16).padStart(12, "0");
  return `${time.slice(0, 8)}-${time.slice(8)}-7${crypto.randomUUID().slice(15)}`;
}
