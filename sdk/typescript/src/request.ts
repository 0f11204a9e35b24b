/** Requests: what a program says about an action, as the HTTP listener reads it. */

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

/** Facts about an action beside its name and arguments. */
export interface Options {
  /** `tool_call` if nothing is said. */
  kind?: (typeof KINDS)[number] | undefined;
  /** The agent, in place of the client's. */
  agent?: string | undefined;
  /** The task or conversation. What the agent reads counts for its actions in the same session. */
  session?: string | undefined;
  /** Type and id of what the action works on, such as `["mcp_tool", "travel/book"]`. */
  resource?: [type: string, id: string] | undefined;
  /** Amounts by unit; the cluster rounds fractions up. `reserve` makes one that is settled later. */
  cost?: Record<string, number | { reserve: number; ttl_s: number }> | undefined;
  /** More facts for policies. */
  context?: Json | undefined;
  /** The approval that a person has given for exactly this action. */
  approval?: string | undefined;
  /** Groups agents, for limits and holds. */
  cohort?: string | undefined;
  region?: string | undefined;
  /** Takes what limits keep back for critical actions. */
  critical?: boolean | undefined;
  /** UUIDv7 or ULID. Repeat an action under its id to get the first decision again. */
  requestId?: string | undefined;
}

/** The members of the request that an option becomes. */
const MEMBERS: { [Name in keyof Required<Options>]: string } = {
  kind: "kind",
  agent: "agent_id",
  session: "session",
  resource: "resource",
  cost: "cost",
  context: "context",
  approval: "approval",
  cohort: "cohort",
  region: "region",
  critical: "critical",
  requestId: "request_id",
};

/** Characters of one observation. A node takes 384 KiB, and a character has up to four bytes. */
const PART_MAX = 90_000;
const OVERLAP = 1_000;
/** Bytes of a call's arguments that the report of its result repeats. Longer ones are left out. */
const CALL_BYTES_MAX = 16_384;

/** Reserves an amount that is known only afterwards. The reservation expires after `ttlSeconds`. */
export function reserve(amount: number, ttlSeconds = 60): { reserve: number; ttl_s: number } {
  return { reserve: amount, ttl_s: ttlSeconds };
}

/** Returns the request for an action. Refuses what no node would accept. */
export function action(tenant: string | undefined, name: string, args: object, options: Options): Json {
  const request: Json = { request_id: newId(), kind: "tool_call", tenant, name };
  for (const [option, value] of Object.entries(options)) {
    checkName("option", option, Object.keys(MEMBERS));
    if (value !== undefined) request[MEMBERS[option as keyof Options]] = value;
  }
  checkName("kind", String(request.kind), KINDS);
  if (!request.agent_id) throw new Misconfigured('name the agent: agent: "booking-bot", or NETHICAL_AGENT');
  if (Array.isArray(request.resource)) {
    [request.resource_type, request.resource_id] = request.resource as string[];
    delete request.resource;
  }
  const shown = plain(args, "args");
  if (!isObject(shown)) throw new Misconfigured("arguments are one object: { order: 7 }");
  return { ...request, args: shown };
}

/** Refuses a misspelt name, and lists the right ones. */
export function checkName(what: string, name: string, known: readonly string[]): void {
  if (known.includes(name)) return;
  throw new Misconfigured(`${what} ${JSON.stringify(name)} does not exist; there are ${known.join(", ")}`);
}

/** Returns a value as plain JSON. Refuses what JSON would leave out, because it would stay unseen. */
export function plain(value: unknown, name: string): unknown {
  if (value === null || value === undefined || typeof value === "string" || typeof value === "boolean") return value;
  if (typeof value === "number" && Number.isFinite(value)) return value;
  if (typeof value === "bigint") return value.toString();
  if (value instanceof Uint8Array) return new TextDecoder().decode(value);
  if (value instanceof Set) return plain([...value], name);
  if (value instanceof Map) return plain(Object.fromEntries(value), name);
  if (Array.isArray(value)) return value.map((item) => plain(item, name) ?? null);
  if (isObject(value) && typeof value.toJSON === "function") return plain(value.toJSON(), name);
  if (isObject(value) && (isRecord(value) || Object.keys(value).length > 0)) {
    return Object.fromEntries(Object.entries(value).map(([key, member]) => [key, plain(member, `${name}.${key}`)]));
  }
  throw new Misconfigured(`${name} is ${String(value)}, which nobody could judge: pass data`);
}

function isRecord(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === Object.prototype || prototype === null;
}

/** Puts the arguments that a decision allows in place of the caller's own. */
export function replaced<A extends object>(own: A, asked: unknown, allowed: Json): A {
  if (allowed === asked) return own;
  const before = isObject(asked) ? asked : {};
  const members = Object.entries(allowed).map(([name, value]) => {
    const given: unknown = (own as Json)[name];
    if (JSON.stringify(value) === JSON.stringify(before[name])) return [name, given];
    if (isData(given)) return [name, value];
    throw new Misconfigured(`the policy changes ${name}, which cannot be replaced: pass plain data`);
  });
  return Object.fromEntries(members) as A;
}

/** True for values that are JSON as they are. */
export function isData(value: unknown): boolean {
  if (Array.isArray(value)) return value.every(isData);
  if (isObject(value)) return isRecord(value) && Object.values(value).every(isData);
  return value === null || ["string", "number", "boolean"].includes(typeof value);
}

/** Cuts content that is too long for one observation. Parts overlap, so that no order is cut. */
export function parts(content: unknown): unknown[] {
  const text = typeof content === "string" ? content : (JSON.stringify(content) ?? "");
  if (text.length <= PART_MAX) return [content ?? ""];
  const starts = Array.from({ length: Math.ceil(text.length / (PART_MAX - OVERLAP)) }, (_, n) => n);
  return starts.map((n) => text.slice(n * (PART_MAX - OVERLAP)).slice(0, PART_MAX));
}

/** The call that a result belongs to. */
export interface Call {
  /** Its arguments. */
  args?: object | undefined;
  /** True if the result is an error. */
  failed?: boolean | undefined;
}

/** Returns the context for the result of a call. */
export function resultContext({ args, failed = false }: Call): Json {
  const shown = plain(args, "args");
  const fits = args !== undefined && new TextEncoder().encode(JSON.stringify(shown)).length <= CALL_BYTES_MAX;
  return fits ? { call: { args: shown }, failed } : { failed };
}

/** Returns a new UUIDv7 (RFC 9562), whose time the cluster needs to remember it. */
export function newId(): string {
  const time = Date.now().toString(16).padStart(12, "0");
  return `${time.slice(0, 8)}-${time.slice(8)}-7${crypto.randomUUID().slice(15)}`;
}
