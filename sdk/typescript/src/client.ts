/** The client, which requests a decision from the cluster before an agent performs an action. */

import { createHmac } from "node:crypto";
import { Cluster, sleep } from "./cluster.js";
import { PausedCalls } from "./continuation.js";
import { checked, Denied, hasReason, isObject, read, repeated, Unreadable } from "./decision.js";
import type { Decision, Json } from "./decision.js";
import { Misconfigured, NethicalError, Refused, ToolFailed, Unavailable, Withheld } from "./errors.js";
import { FailOpen } from "./fail-open.js";
import { guardGenerator, isGenerator, type RunningCall, type ToolResult } from "./generator.js";
import { connection, type Connection } from "./profile.js";
import {
  action,
  announced,
  checkName,
  inspectable,
  isData,
  newId,
  plain,
  replaced,
  reserve,
  resultContext,
} from "./request.js";
import { withTtl, type Call, type Options } from "./request.js";
import {
  childScope,
  currentScope,
  failingClosed,
  inScope,
  nested,
  resultScope,
  withScope,
  type Scope,
} from "./scope.js";
import { GuardedTools, toolNames } from "./task.js";

declare const process: { env: Record<string, string | undefined> };

/** Initial interval between polls for an approval. */
const POLL_MS = 1_000;
const POLL_MS_MAX = 15_000;
const SETTLED = ["committed", "released", "late"];
const SCOPE_FIELDS: (keyof Scope)[] = ["user", "session", "facts", "identifyingFacts", "tools", "failClosed"];

/**
 * Client settings. The endpoints, tenant, agent and API key default to `NETHICAL_*` environment variables, and then to
 * the profile that `nethical hook install` saves.
 */
export interface Settings {
  /** Node URLs, in order of preference. Defaults to `NETHICAL_ENDPOINT`, a comma-separated list. */
  endpoints?: string | string[] | undefined;
  /** The tenant. Defaults to `NETHICAL_TENANT`. */
  tenant?: string | undefined;
  /** The agent's name. Defaults to `NETHICAL_AGENT`. */
  agent?: string | undefined;
  /** The session of a program that has only one conversation. Tool adapters ignore it: use `scope` with those. */
  session?: string | undefined;
  /** The API key. Defaults to `NETHICAL_TOKEN`. */
  key?: string | undefined;
  /** The policy obligations that your program fulfils, such as `sandbox`. */
  supportedObligations?: string[] | undefined;
  /** How long tools wait for a person to approve an action. Defaults to 0. */
  approvalWaitMs?: number | undefined;
  /** Maximum time to obtain a decision, including retries. Defaults to 15 s. */
  deadlineMs?: number | undefined;
  /** Timeout of a single attempt, after which the client tries another node. Defaults to 2.5 s. */
  attemptMs?: number | undefined;
  /** Initial interval between polls for an approval. Defaults to 1 s. */
  pollMs?: number | undefined;
  /** Lifetime of the reservation for a model call or tool call. Defaults to 600 s. */
  ttlSeconds?: number | undefined;
  /** Allows actions without a decision while the whole cluster is down, and logs each of them. Defaults to false. */
  failOpen?: boolean | undefined;
}

const SETTINGS: (keyof Settings)[] = [
  "endpoints",
  "tenant",
  "agent",
  "session",
  "key",
  "supportedObligations",
  "approvalWaitMs",
  "deadlineMs",
  "attemptMs",
  "pollMs",
  "ttlSeconds",
  "failOpen",
];

/** Permission to run one action, which `Nethical.run` passes to its callback. */
export interface Permit<A extends object> {
  /** The arguments to run the action with. They differ from the requested ones if the policy redacts them. */
  readonly args: A;
  readonly decision: Decision;
  /** Reports the actual usage of the reserved costs. Omitted units are charged the full reserved amount. */
  used(amounts: Record<string, number>): void;
  /** Reports that nothing was used, which releases all reserved costs. */
  unused(): void;
}

/** An approval request, as its requester sees it. The HTTP API reference describes the other fields. */
export interface Approval extends Json {
  readonly id: string;
  /** For example `pending`, `approved`, `denied`, `expired`, `used` or `cancelled`. */
  readonly state: string;
}

/** A client for a Nethical cluster. Its methods return only if the action is allowed, and throw otherwise. */
export class Nethical {
  readonly agent: string | undefined;
  readonly ttlSeconds: number;
  /** The state that the client shares with its copies. */
  shared = {
    areCostsRefused: false,
    usesScopes: false,
    usesTasks: false,
    guardedTools: new GuardedTools(),
    fallback: new FailOpen(),
    pausedCalls: new PausedCalls(),
    /** Returns an HMAC under the API key, for state that an end user may be able to change. */
    sign: (text: string): string => {
      const hmac = createHmac("sha256", this.#settings.key ?? "");
      return hmac.update(text).digest("hex");
    },
  };
  readonly #tenant: string | undefined;
  readonly #cluster: Cluster;
  readonly #settings: Settings;

  constructor(settings: Settings = {}, shared?: Cluster) {
    for (const name of Object.keys(settings)) checkName("setting", name, SETTINGS);
    const { endpoints, key, tenant, ca } = shared ? (settings as Connection) : connection(settings);
    const { deadlineMs = 15_000, attemptMs = 2_500, failOpen = false } = settings;
    if (typeof failOpen !== "boolean") throw new Misconfigured("`failOpen` is malformed: pass true or false");
    this.#cluster = shared ?? new Cluster(endpoints, key, deadlineMs, attemptMs, ca, failOpen);
    this.#tenant = tenant;
    // The tenant can be omitted if there is an API key, because the key identifies its tenant.
    if (!this.#tenant && !key) throw new Misconfigured("no tenant: pass `tenant` or set NETHICAL_TENANT");
    this.agent = settings.agent ?? process.env.NETHICAL_AGENT;
    this.ttlSeconds = settings.ttlSeconds ?? 600;
    // Copies of this client reuse these values instead of reading the profile again.
    this.#settings = { ...settings, endpoints, key, tenant };
  }

  /** Returns a copy of this client for another agent. The copy shares this client's nodes. */
  forAgent(agent: string): Nethical {
    return Object.assign(new Nethical({ ...this.#settings, agent }, this.#cluster), { shared: this.shared });
  }

  /** Returns true if another client names the same tenant or, if neither names one, has the same API key. */
  hasSameTenant(other: Nethical): boolean {
    return (this.#tenant ?? this.#settings.key) === (other.#tenant ?? other.#settings.key);
  }

  /**
   * Runs `code` for one user and conversation, and returns its result.
   *
   * The scope applies to every call that `code` starts, through any client, tool or adapter. A nested scope inherits
   * the fields that it omits, unless it is for a different user. It can only narrow `tools`. Throws `Misconfigured`
   * for a malformed field.
   *
   * Once a client has opened a scope with a user, a session or tools, its calls outside any scope throw
   * `Misconfigured`.
   */
  scope<R>(scope: Scope, code: () => R): R {
    if (!scope || typeof scope !== "object" || typeof code !== "function") {
      throw new Misconfigured("expected an object and a function: call guard.scope({ user, session }, () => …)");
    }
    for (const name of Object.keys(scope)) checkName("scope field", name, SCOPE_FIELDS);
    if (scope.user || scope.session) this.shared.usesScopes = true;
    if (scope.tools) this.shared.usesTasks = true;
    return inScope({ ...childScope(scope), isOpen: true }, code);
  }

  /** Adds the current scope to a request. Throws `Misconfigured` if the request appears to have lost its scope. */
  async #scoped(request: Json): Promise<Json> {
    const { isOpen, user, tools, listed = [] } = currentScope();
    if (this.shared.usesScopes && !(isOpen || user || request.session || this.#settings.session)) {
      const remedy = "open the scope inside the queued job or callback; for work without a user, pass { session }";
      throw new Misconfigured(`this call is outside any scope, although the client uses scopes: ${remedy}`);
    }
    // A session does not replace a task, as it does a user. A task does not restrict model calls.
    const hasTask = tools || (isObject(request.context) && request.context.task);
    if (this.shared.usesTasks && !(isOpen || hasTask || request.kind === "model_call")) {
      const remedy = "open the scope inside the queued job or callback; for work that may use any tool, omit `tools`";
      throw new Misconfigured(`this call is outside any scope, although the client declares a task's tools: ${remedy}`);
    }
    if (typeof request.name === "string") this.shared.guardedTools.warnOfUnknown(listed, request.name);
    return withScope(request, this.#settings.session);
  }

  /** Returns the agent's name. Throws `Misconfigured` if no agent is configured. */
  name(): string {
    if (!this.agent) throw new Misconfigured("no agent name: pass `agent` or set NETHICAL_AGENT");
    return this.agent;
  }

  /**
   * Requests a decision, and returns it if the action is allowed. Throws `Denied` otherwise.
   *
   * If the action requires approval, waits up to `approvalWaitMs` for a person to approve it.
   */
  async authorize(name: string, args: object = {}, options: Options = {}): Promise<Decision> {
    const { sharesApproval = false, ...sent } = options;
    const request = action(this.#tenant, name, args, { ...sent, agent: options.agent ?? this.agent });
    if (options.cost) request.cost = withTtl(options.cost, this.ttlSeconds);
    // The node's deadline is 90% of the attempt timeout, so that it responds before the client tries another node.
    request.options = { deadline_ms: Math.max(1, Math.floor(this.#cluster.attemptMs * 0.9)) };
    const decision = await this.#submit(await this.#scoped(request), sharesApproval);
    const waitMs = this.#settings.approvalWaitMs ?? 0;
    return decision.approval && waitMs > 0 ? this.waitForApproval(decision, waitMs) : checked(decision);
  }

  /**
   * Waits for a person to approve an action, and returns the decision that allows it.
   *
   * Throws `Denied` if the request is denied, expires or is cancelled, and `NeedsApproval` if it is still pending
   * after `timeoutMs`.
   */
  async waitForApproval(decision: Decision, timeoutMs = 3_600_000): Promise<Decision> {
    const until = performance.now() + timeoutMs;
    let pause = this.#settings.pollMs ?? POLL_MS;
    for (let left = timeoutMs; decision.approval && left > 0; left = until - performance.now()) {
      await sleep(Math.min(pause, left));
      pause = Math.min(pause * 1.5, POLL_MS_MAX);
      const request = { ...decision.request, request_id: newId(), approval: decision.approval };
      if (await this.#stillWaits(request)) continue;
      // This call has not run, so only an identical one can have used its approval.
      decision = await failingClosed(true, () => this.#submit(request, true));
    }
    return checked(decision);
  }

  /** Requests a decision for an action, which may name the approval request for which it has paused. */
  async #submit(request: Json, isShared: boolean): Promise<Decision> {
    const decision = await this.#decided("/v1/decisions", request);
    const { approval: named, ...unnamed } = request;
    if (typeof named !== "string") return decision;

    if (decision.approval && decision.approval !== named) {
      await cancelOrLog(this, named, `superseded by approval ${decision.approval}`);
    }
    const hasEnded = hasReason(decision.answer, "approval-ended");
    if (hasEnded && (await this.#wasEndedByIdenticalCall(named, unnamed, isShared))) {
      return failingClosed(true, () => this.#decided("/v1/decisions", { ...unnamed, request_id: newId() }));
    }
    return decision;
  }

  /** Returns true if another call has used the request, or has replaced it with one that covers this call. */
  async #wasEndedByIdenticalCall(approval: string, unnamed: Json, isShared: boolean): Promise<boolean> {
    try {
      const { state } = await this.getApproval(approval);
      if (state === "used") return isShared;
      return state === "cancelled" && (await this.#stillWaits(unnamed));
    } catch (error) {
      if (error instanceof Refused) return false; // The request is no longer stored.
      throw error;
    }
  }

  /** Checks whether an approval is still pending, using a dry run, which records nothing and permits no action. */
  async #stillWaits(request: Json): Promise<boolean> {
    const options = { ...(request.options as Json), mode: "dry_run" };
    const dryRun: Json = { ...request, request_id: newId(), options };
    try {
      const answer = await this.#cluster.ask("/v1/decisions", dryRun, String(dryRun.request_id), ({ body }) => body);
      return hasReason(answer, "approval-pending");
    } catch (error) {
      if (error instanceof Refused) return false; // This node does not support dry runs.
      throw error;
    }
  }

  /** Returns an approval request that this API key has opened. Throws `Refused` for any other id. */
  async getApproval(approval: string): Promise<Approval> {
    return this.#askAboutApproval(encodeURIComponent(approval), null);
  }

  /**
   * Cancels an approval request that this API key has opened, and returns it.
   *
   * Throws `Refused` unless the request is pending, approved but unused, or already cancelled.
   */
  async cancelApproval(approval: string, reason?: string): Promise<Approval> {
    return this.#askAboutApproval(`${encodeURIComponent(approval)}/cancel`, { reason });
  }

  async #askAboutApproval(path: string, request: Json | null): Promise<Approval> {
    const check = ({ body }: { body: Json }) => {
      if (typeof body.state !== "string") throw new Unreadable("the response is not an approval request");
      return body as Approval;
    };
    const about = { tenant: this.#tenant, agent_id: this.agent };
    return this.#cluster.ask(`/v1/approvals/${path}`, request, newId(), check, about);
  }

  /** Runs `code` only if the action is allowed, and settles the reserved costs afterwards. */
  async run<A extends object, R>(
    name: string,
    args: A,
    options: Options,
    code: (permit: Permit<A>) => R | Promise<R>,
  ): Promise<R> {
    const decision = await this.start(name, args, options);
    const allowed = await this.#allowedArgs(args, decision);
    let used: Record<string, number> | undefined = {};
    try {
      const permit: Permit<A> = {
        args: allowed,
        decision,
        used: (amounts) => void (used = amounts),
        unused: () => void (used = undefined),
      };
      return await nested(() => code(permit));
    } finally {
      await this.finish(decision, used);
    }
  }

  /** Returns the arguments to run an action with. Releases its reservation if they cannot be redacted. */
  async #allowedArgs<A extends object>(args: A, decision: Decision): Promise<A> {
    try {
      return replaced(args, decision.request.args, decision.args);
    } catch (error) {
      await this.finish(decision, undefined);
      throw error;
    }
  }

  /** Like `authorize`, but also counts the action against concurrency limits until `finish` is called. */
  async start(name: string, args: object, options: Options = {}): Promise<Decision> {
    const cost = { in_flight: reserve(1), ...options.cost };
    return this.authorize(name, args, { ...options, cost });
  }

  /** Settles the reservation, if any. A failure is only logged, so that it does not replace the caller's result. */
  async finish(decision: Decision, used: Record<string, number> | undefined): Promise<void> {
    if (!decision.isReserved) return;
    await this.settle(decision, used).catch((error: unknown) => {
      const outcome = JSON.stringify(used ?? "nothing");
      console.error(`nethical: failed to settle decision ${decision.decisionId} with ${outcome}: ${String(error)}`);
    });
  }

  /**
   * Wraps a function that takes one object argument, so that each call runs only if the cluster allows it.
   *
   * If the function returns a generator, the call lasts until the generator ends or is closed, and `observe`
   * inspects each item separately.
   */
  tool<A extends object, R>(
    name: string,
    code: (args: A) => R | Promise<R>,
    { observe = false, ...options }: Options & { observe?: boolean } = {},
  ): (args: A) => Promise<ToolResult<R>> {
    const guarded = async (args: A) => {
      const scope = currentScope();
      const decision = await this.start(name, args, options);
      const allowed = await this.#allowedArgs(args, decision);
      const observed = resultScope(decision.request);
      const { session } = options;
      const call: RunningCall = {
        attempt: async <T>(step: () => T | Promise<T>): Promise<T> => {
          try {
            return await inScope({ ...scope, isNested: true }, async () => step());
          } catch (error) {
            if (observe) await inScope(observed, () => this.checkError(name, error, session, { args: allowed }));
            throw error;
          }
        },
        filter: async (value) =>
          observe ? inScope(observed, () => this.filterResult(name, value, session, { args: allowed })) : value,
        finish: () => this.finish(decision, {}),
      };

      let result: unknown;
      try {
        result = await call.attempt<unknown>(() => code(allowed));
      } finally {
        if (!isGenerator(result)) await call.finish();
      }
      return isGenerator(result) ? guardGenerator(result, call) : call.filter(result);
    };
    toolNames.set(guarded, name);
    this.shared.guardedTools.add(name);
    return guarded as unknown as (args: A) => Promise<ToolResult<R>>;
  }

  /**
   * Submits content for inspection before the agent reads it. Throws `Denied` unless the agent may read it
   * unchanged.
   */
  async observe(
    source: string,
    content: unknown,
    { user = false, session }: { user?: boolean; session?: string | undefined } = {},
  ): Promise<void> {
    await this.#observed(source, content, { origin: user ? "user" : "external", session, canReplace: false });
  }

  /** Inspects content, and returns it or, if `canReplace` is set, its redacted copy. Throws `Denied` otherwise. */
  async #observed(
    source: string,
    content: unknown,
    how: { origin: string | undefined; session: string | undefined; canReplace: boolean; context?: Json },
  ): Promise<unknown> {
    const { origin = "external", session, canReplace, context } = how;
    const about = { tenant: this.#tenant, agent_id: currentScope().agent ?? this.name(), source, from: origin };
    const sent = plain(content, "content") ?? "";
    const request = { ...about, session, context, request_id: newId(), content: sent };
    const decision = checked(await this.#decided("/v1/observations", await this.#scoped(request)));
    if (decision.answer.transform === undefined) return content;
    if (canReplace && "content" in decision.args) {
      const { notice } = decision.answer.transform as Json;
      return typeof notice === "string" ? announced(decision.args.content, notice) : decision.args.content;
    }
    const text = `Denied: the content must be redacted but cannot be replaced (decision ${decision.decisionId}).`;
    throw new Denied({ ...decision, allowed: false, text });
  }

  /** Submits a tool's result for inspection. Throws `Withheld` unless the agent may read it unchanged. */
  async checkResult(tool: string, result: unknown, session?: string, call: Call = {}): Promise<void> {
    try {
      const context = resultContext(call);
      await this.#observed(tool, result, { origin: call.origin, session, canReplace: false, context });
    } catch (error) {
      throw error instanceof NethicalError ? new Withheld(error) : error;
    }
  }

  /**
   * Submits a tool's result for inspection, and returns either the result or a redacted copy.
   *
   * A redacted copy is JSON data, whatever the result's type, and includes a notice that tells the model about
   * the redaction. A value without a JSON form is inspected and returned as a string. Throws `Withheld` if the
   * agent may not read the result, or if it is larger than 3 MiB.
   */
  async filterResult<R>(tool: string, result: R, session?: string, call: Call = {}): Promise<R> {
    try {
      const how = { origin: call.origin, session, canReplace: true, context: resultContext(call) };
      return (await this.#observed(tool, inspectable(result), how)) as R;
    } catch (error) {
      throw error instanceof NethicalError ? new Withheld(error) : error;
    }
  }

  /**
   * Submits the message of a tool's error for inspection, because frameworks show it to the model.
   *
   * Returns normally if the caller may rethrow the original. Throws `ToolFailed` if the message had to be
   * redacted, and `Withheld` if the agent may not read it.
   */
  async checkError(tool: string, error: unknown, session?: string, { args }: Call = {}): Promise<void> {
    if (error instanceof NethicalError) return;
    const text = isData(error) && typeof error !== "string" ? JSON.stringify(error) : String(error);
    const shown = await this.filterResult(tool, text, session, { args, failed: true });
    if (shown !== text) throw new ToolFailed(shown);
  }

  /** Reports the actual usage of an action with reserved costs. Omitting `used` releases the whole reservation. */
  async settle(decision: Decision, used?: Record<string, number>): Promise<void> {
    await this.sendOutcome(decision, used ? { used } : { release: true });
  }

  /**
   * Settles an action with a body of `POST /v1/decisions/{id}/outcome`, such as a model's `usage`.
   *
   * Throws `Refused` if the cluster rejects the outcome, and `Unavailable` if no node responds. With `failOpen`, an
   * outage is only logged.
   */
  async sendOutcome(decision: Decision, outcome: Json): Promise<void> {
    if (decision.failedOpen) return;
    const path = `/v1/decisions/${decision.decisionId}/outcome`;
    const check = ({ body }: { body: Json }) => {
      if (!SETTLED.includes(String(body.state))) throw new Unreadable("the response is not a settlement");
    };
    await this.#cluster.ask(path, outcome, decision.requestId, check, decision.request).catch((error: unknown) => {
      if (!(error instanceof Unavailable && error.isOutage)) throw error;
      const lost = JSON.stringify(outcome);
      console.error(`nethical: failed to settle decision ${decision.decisionId} with ${lost}: ${error.why}`);
    });
  }

  async #decided(path: string, request: Json): Promise<Decision> {
    const decision = this.#settings.failOpen
      ? await this.shared.fallback.decide(path, request, this.#ask.bind(this))
      : await this.#ask(path, request);
    if (decision.allowed || !decision.isReserved) return decision;
    // The cluster allowed the action, but this program cannot meet its conditions, so it will not run.
    await this.finish(decision, undefined);
    return { ...decision, isReserved: false };
  }

  async #ask(path: string, request: Json): Promise<Decision> {
    const supportedObligations = new Set(this.#settings.supportedObligations);
    return this.#cluster.ask(path, request, String(request.request_id), ({ status, body }) =>
      status === 200 ? read(body, request, supportedObligations) : repeated(body, request),
    );
  }
}

/** Cancels an approval request. A failure is only logged, so that it does not replace the caller's result. */
export async function cancelOrLog(guard: Nethical, approval: string, reason: string): Promise<void> {
  await guard.cancelApproval(approval, reason).catch((error: unknown) => {
    console.error(`nethical: failed to cancel approval ${approval} (${reason}): ${String(error)}`);
  });
}
