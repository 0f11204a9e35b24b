/**
 * The request scope, which carries the user, the session, business facts and the task's tools to every call inside it.
 *
 * Tools, agents and clients are usually created once and shared by all users, so they read the scope on each call.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { isObject, type Json } from "./decision.js";
import { Misconfigured } from "./errors.js";
import { isRecord, plain } from "./request.js";
import { intersection, parseTask, taskInContext, type Task, type Tools } from "./task.js";

/** An end user's id, or an object with the `id` and other attributes. Rules read it as `context.user`. */
export type User = string | { id: string } | (Json & { id: string });

/** Business facts, or a function that returns them for each tool call. Rules read them as `context.facts`. */
export type Facts = Json | ((tool: string, args: Json) => object | PromiseLike<object>);

/** The argument of `Nethical.scope`. */
export interface Scope {
  user?: User;
  /** The id of the conversation. It must be unique among all conversations of the agent, across users. */
  session?: string | undefined;
  facts?: Facts | undefined;
  /**
   * The names of the facts that identify a call. The others may change after an approval, unless an escalating rule
   * reads them. An inner scope with its own `facts` does not inherit the names.
   */
  identifyingFacts?: readonly string[] | undefined;
  /** The tools that the task may use for changes. With `[]`, it only reads. An inner scope can only narrow them. */
  tools?: Tools;
  /** If true, calls need a decision even if their client has `failOpen`. An inner scope cannot undo this. */
  failClosed?: boolean | undefined;
}

/** A scope, with the fields that only the SDK sets. */
export interface ActiveScope extends Scope {
  tools?: Task;
  /** The names as this scope and the enclosing ones list them, before their intersection. */
  listed?: Task;
  /** The task of the outermost tool call of a LangGraph run, which a pause saves. */
  outermostCall?: { tools: Task | undefined };
  /** True inside a scope that the application opened. */
  isOpen?: boolean;
  /** The framework's name for the agent that is acting. */
  subAgent?: string | undefined;
  /** The agent and the data subject of the tool call whose result is being inspected. */
  agent?: string | undefined;
  dataSubject?: string | undefined;
  /** The framework's id for the enclosing conversation, and the id of its user. */
  conversation?: { id: string | undefined; user: string | undefined };
  /** True inside a tool or a guardrail, where the input of an agent does not come from the user. */
  isNested?: boolean;
  /** True if resuming the current tool call, or one that encloses it, would also repeat other tool calls. */
  hasSiblings?: boolean;
}

const storage = new AsyncLocalStorage<ActiveScope>();

export function currentScope(): ActiveScope {
  return storage.getStore() ?? {};
}

/** Runs `code` in a scope. If it returns a generator, the generator's body also runs in that scope. */
export function inScope<R>(scope: ActiveScope, code: () => R): R {
  const result = storage.run(scope, code);
  if (!/Generator]$/.test(Object.prototype.toString.call(result))) return result;

  // A generator otherwise runs in the scope of its consumer.
  const generator = result as Generator;
  for (const method of ["next", "return", "throw"] as const) {
    const step = generator[method].bind(generator);
    generator[method] = (value?: unknown) => storage.run(scope, () => step(value));
  }
  return result;
}

/** Runs a tool or a guardrail. See `ActiveScope.isNested`. */
export function nested<R>(code: () => R): R {
  return inScope({ ...currentScope(), isNested: true }, code);
}

/** Runs `code` with `failOpen` disabled if `condition` is true. */
export function failingClosed<R>(condition: boolean, code: () => R): R {
  return inScope(childScope({ failClosed: condition }), code);
}

/** Like `nested`, for a tool that cannot be wrapped. It applies to the rest of the calling asynchronous function. */
export function enterNested(scope: ActiveScope): void {
  storage.enterWith({ ...scope, isNested: true });
}

/** Validates a new scope, and completes it from the current one. Throws `Misconfigured` for a malformed field. */
export function childScope(given: Scope): ActiveScope {
  const { user, session, facts, identifyingFacts } = given;
  let scope = { ...inheritedBy(userId(user)) };

  // `user: undefined` usually means that a lookup failed, so it must not select the enclosing scope's user.
  if ("user" in given) {
    if (!userId(user)) {
      throw new Misconfigured('the user has no id: pass a non-empty string, or an object such as { id: "4711" }');
    }
    scope.user = plain(user, "user") as User;
    if (userId(scope.user) !== userId(user)) throw new Misconfigured("the user's JSON has no id: pass a plain object");
  }
  if (session !== undefined) {
    if (!session || typeof session !== "string") {
      throw new Misconfigured("the session is malformed: pass the conversation's id as a non-empty string");
    }
    scope.session = session;
  }
  if (facts !== undefined) {
    scope.facts = typeof facts === "function" ? facts : checkedFacts(facts, "the facts");
    // An inherited list would omit the names of the new facts, which could then change after an approval.
    scope.identifyingFacts = undefined;
  }
  if (identifyingFacts !== undefined) {
    if (!Array.isArray(identifyingFacts) || identifyingFacts.some((name) => typeof name !== "string")) {
      throw new Misconfigured('`identifyingFacts` is malformed: pass an array of names, such as ["order_id"]');
    }
    scope.identifyingFacts = [...identifyingFacts].sort();
  }
  if ("tools" in given) {
    const listed = parseTask(given.tools);
    scope = { ...narrowed(scope, listed), listed: [...(scope.listed ?? []), ...listed] };
  }
  if (given.failClosed) scope.failClosed = true;
  return scope;
}

/** Returns `scope` with only those of its tools that `task` also permits. */
export function narrowed(scope: ActiveScope, task: Task | undefined): ActiveScope {
  const tools = intersection(scope.tools, task);
  return tools ? { ...scope, tools } : scope;
}

/** Returns the part of the current scope that applies to a user. Another user's session and facts never do. */
function inheritedBy(id: string | undefined): ActiveScope {
  const scope = currentScope();
  if (id === undefined || scope.user === undefined || id === userId(scope.user)) return scope;
  return { ...scope, user: id, session: undefined, facts: undefined, identifyingFacts: undefined };
}

/** Returns the scope of a call's result or error, with its request's agent, session, user and data subject. */
export function resultScope(request: Json): ActiveScope {
  const { user, data_subject: dataSubject } = isObject(request.context) ? request.context : {};
  const { agent_id: agent, session } = request;
  return { ...inheritedBy(userId(user)), agent, session, user, dataSubject } as ActiveScope;
}

export function userId(user: unknown): string | undefined {
  const id = isObject(user) ? user.id : user;
  return typeof id === "string" ? id : undefined;
}

/**
 * Completes a decision request or an observation from the current scope. The request's own values take precedence,
 * but can only narrow the task.
 *
 * `defaultSession` applies only if the scope has no user, because users must not share it.
 */
export async function withScope(request: Json, defaultSession: string | undefined): Promise<Json> {
  const given = isObject(request.context) ? request.context : {};
  const scope = inheritedBy(userId(given.user));
  const tools = intersection(scope.tools, (given.task ?? null) === null ? undefined : taskInContext(given.task));
  const identity = request.kind && scope.identifyingFacts ? { facts: scope.identifyingFacts } : undefined;
  const context = {
    sub_agent: scope.subAgent,
    data_subject: scope.dataSubject,
    ...given,
    user: merged(isObject(given.user) && typeof scope.user === "string" ? { id: scope.user } : scope.user, given.user),
    facts: merged(await factsFor(request, scope), given.facts),
    call_identity: merged(identity, given.call_identity),
    task: tools && { tools },
  };
  return {
    ...request,
    session: request.session ?? scope.session ?? (scope.user ? undefined : defaultSession),
    context: Object.values(context).some((value) => value !== undefined) ? context : undefined,
  };
}

function merged(inherited: unknown, given: unknown): unknown {
  return isObject(inherited) && isObject(given) ? { ...inherited, ...given } : (given ?? inherited);
}

async function factsFor({ kind, name, args }: Json, { facts, ...scope }: ActiveScope): Promise<Json | undefined> {
  if (typeof facts !== "function") return facts;
  if (kind === undefined || kind === "model_call") return undefined;

  let result: unknown;
  try {
    // The callback runs without facts, so that it can use a guarded function without recursion.
    result = await inScope(scope, () => facts(String(name), structuredClone(args as Json)));
  } catch (cause) {
    // The cause is not quoted, because a model or an MCP client may read this message.
    const remedy = "fix the error in `cause`, and return {} for a call that has no facts";
    throw Object.assign(new Misconfigured(`the facts callback failed for tool ${name}: ${remedy}`), { cause });
  }
  return checkedFacts(result, `the facts for tool ${name}`);
}

function checkedFacts(facts: unknown, what: string): Json {
  if (isObject(facts) && isRecord(facts)) return plain(facts, "facts") as Json;
  throw new Misconfigured(`${what} are malformed: use a plain object such as { owner: "4711" }, or {} for no facts`);
}
