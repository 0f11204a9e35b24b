/** The client: asks a cluster before an agent acts. */

import { Cluster, sleep } from "./cluster.js";
import { checked, Denied, read, repeated, Unreadable, type Decision, type Json } from "./decision.js";
import { Misconfigured, NethicalError, Refused, ToolFailed, Withheld } from "./errors.js";
import { action, checkName, isData, newId, parts, plain, replaced, reserve, resultContext } from "./request.js";
import type { Call, Options } from "./request.js";

declare const process: { env: Record<string, string | undefined> };

/** Milliseconds between two questions whether a person has answered. */
const POLL_MS = 1_000;
const POLL_MS_MAX = 15_000;
const SETTLED = ["committed", "released", "late"];

/** Settings of a client. What is left out is read from `NETHICAL_*` variables. */
export interface Settings {
  /** The nodes, in order of preference; `NETHICAL_ENDPOINT`, separated by commas. */
  endpoints?: string | string[] | undefined;
  /** `NETHICAL_TENANT`. */
  tenant?: string | undefined;
  /** `NETHICAL_AGENT`. */
  agent?: string | undefined;
  /** The task or conversation. */
  session?: string | undefined;
  /** `NETHICAL_TOKEN`. */
  key?: string | undefined;
  /** Obligations of policies that your program meets, such as `sandbox`. */
  supportedObligations?: string[] | undefined;
  /** Time for which tools wait for a person to approve; 0 if nothing is said. */
  approvalWaitMs?: number | undefined;
  /** Longest time for a decision; 15 s if nothing is said. */
  deadlineMs?: number | undefined;
  /** Time after which another node is asked; 2.5 s if nothing is said. */
  attemptMs?: number | undefined;
  /** First pause between two questions whether a person has answered; 1 s if nothing is said. */
  pollMs?: number | undefined;
  /** Lifetime of the reservation of a model call or a tool; 600 s if nothing is said. */
  ttlSeconds?: number | undefined;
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
];

/** Leave to run one piece of code. */
export interface Permit<A extends object> {
  /** The arguments to run with. They differ from what was asked if the policy redacts. */
  readonly args: A;
  readonly decision: Decision;
  /** Says what was used of the reserved costs. Units left out count as used in full. */
  used(amounts: Record<string, number>): void;
  /** Says that nothing was used, so that all reserved costs are given back. */
  unused(): void;
}

/** A client of a cluster. Every method that returns has allowed; everything else throws. */
export class Nethical {
  readonly agent: string | undefined;
  readonly session: string | undefined;
  readonly ttlSeconds: number;
  /** What this client and those from `forAgent` have learnt about their key. */
  shared = { areCostsRefused: false };
  readonly #tenant: string | undefined;
  readonly #cluster: Cluster;
  readonly #settings: Settings;

  constructor(settings: Settings = {}, shared?: Cluster) {
    for (const name of Object.keys(settings)) checkName("setting", name, SETTINGS);
    const env = process.env;
    const given = settings.endpoints ?? env.NETHICAL_ENDPOINT ?? "http://127.0.0.1:8001";
    const endpoints = typeof given === "string" ? given.split(",").filter((endpoint) => endpoint.trim()) : given;
    const { deadlineMs = 15_000, attemptMs = 2_500 } = settings;
    const key = settings.key ?? env.NETHICAL_TOKEN;
    this.#cluster = shared ?? new Cluster(endpoints, key, deadlineMs, attemptMs);
    this.#tenant = settings.tenant ?? env.NETHICAL_TENANT;
    // A key has its tenant.
    if (!this.#tenant && !key) throw new Misconfigured('name the tenant: tenant: "airline", or NETHICAL_TENANT');
    this.agent = settings.agent ?? env.NETHICAL_AGENT;
    this.session = settings.session;
    this.ttlSeconds = settings.ttlSeconds ?? 600;
    this.#settings = settings;
  }

  /** Returns this client for another agent or session. Both share their nodes. */
  forAgent(agent: string, session: string | undefined = this.session): Nethical {
    return Object.assign(new Nethical({ ...this.#settings, agent, session }, this.#cluster), { shared: this.shared });
  }

  /** Returns the agent's name. Throws `Misconfigured` if there is none. */
  name(): string {
    if (!this.agent) throw new Misconfigured('name the agent: agent: "booking-bot", or NETHICAL_AGENT');
    return this.agent;
  }

  /** Returns the decision that allows an action, or throws `Denied`. */
  async authorize(name: string, args: object = {}, options: Options = {}): Promise<Decision> {
    const own = { agent: this.agent, session: this.session };
    const given = Object.entries(options).filter(([, value]) => value !== undefined);
    const request = action(this.#tenant, name, args, { ...own, ...Object.fromEntries(given) });
    // A node answers before this client turns to another one.
    request.options = { deadline_ms: Math.max(1, Math.floor(this.#cluster.attemptMs * 0.9)) };
    const decision = await this.#decided("/v1/decisions", request);
    const waitMs = this.#settings.approvalWaitMs ?? 0;
    return decision.approval && waitMs > 0 ? this.waitForApproval(decision, waitMs) : checked(decision);
  }

  /**
   * Waits until a person has approved an action, and returns the decision that allows it. Throws
   * `Denied` if the answer is no, and `NeedsApproval` if there is none in time.
   */
  async waitForApproval(decision: Decision, timeoutMs = 3_600_000): Promise<Decision> {
    const until = performance.now() + timeoutMs;
    let pause = this.#settings.pollMs ?? POLL_MS;
    for (let left = timeoutMs; decision.approval && left > 0; left = until - performance.now()) {
      await sleep(Math.min(pause, left));
      pause = Math.min(pause * 1.5, POLL_MS_MAX);
      const request = { ...decision.request, request_id: newId(), approval: decision.approval };
      if (!(await this.#stillWaits(request))) decision = await this.#decided("/v1/decisions", request);
    }
    return checked(decision);
  }

  /** Asks what a decision would be. This leaves no record, and its answer is not permission to act. */
  async #stillWaits(request: Json): Promise<boolean> {
    const options = { ...(request.options as Json), mode: "dry_run" };
    const dryRun: Json = { ...request, request_id: newId(), options };
    try {
      const answer = await this.#cluster.ask("/v1/decisions", dryRun, String(dryRun.request_id), ({ body }) => body);
      return answer.verdict === "escalate";
    } catch (error) {
      if (error instanceof Refused) return false; // This node does not make dry runs.
      throw error;
    }
  }

  /** Runs code only if the action is allowed, and settles reserved costs when it ends. */
  async run<A extends object, R>(
    name: string,
    args: A,
    options: Options,
    code: (permit: Permit<A>) => R | Promise<R>,
  ): Promise<R> {
    const decision = await this.start(name, args, options);
    let used: Record<string, number> | undefined = {};
    try {
      return await code({
        args: replaced(args, decision.request.args, decision.args),
        decision,
        used: (amounts) => void (used = amounts),
        unused: () => void (used = undefined),
      });
    } finally {
      await this.finish(decision, used);
    }
  }

  /** As `authorize`, and takes a place under concurrency limits, which `finish` gives back. */
  async start(name: string, args: object, options: Options = {}): Promise<Decision> {
    // All reserved costs of an action expire together.
    const given = Object.values(options.cost ?? {}).find((amount) => typeof amount === "object");
    const cost = { in_flight: reserve(1, given?.ttl_s ?? this.ttlSeconds), ...options.cost };
    return this.authorize(name, args, { ...options, cost });
  }

  /** Settles what is reserved. The action has run, so a failure is logged and not thrown. */
  async finish(decision: Decision, used: Record<string, number> | undefined): Promise<void> {
    if (!decision.isReserved) return;
    await this.settle(decision, used).catch((error: unknown) => {
      const outcome = JSON.stringify(used ?? "nothing");
      console.error(`nethical: decision ${decision.decisionId} is not settled with ${outcome}: ${String(error)}`);
    });
  }

  /** Wraps a function of one object, so that it runs only if each call is allowed. */
  tool<A extends object, R>(
    name: string,
    code: (args: A) => R | Promise<R>,
    { observe = false, ...options }: Options & { observe?: boolean } = {},
  ): (args: A) => Promise<R> {
    return async (args) => {
      let allowed = args;
      const result = await this.run(name, args, options, async (permit) => {
        allowed = permit.args;
        try {
          return await code(allowed);
        } catch (error) {
          if (observe) await this.checkError(name, error, options.session, { args: allowed });
          throw error;
        }
      });
      return observe ? this.filterResult(name, result, options.session, { args: allowed }) : result;
    };
  }

  /** Tells what the agent is about to read. Throws `Denied` unless it may read it unchanged. */
  async observe(
    source: string,
    content: unknown,
    { user = false, session = this.session }: { user?: boolean; session?: string | undefined } = {},
  ): Promise<void> {
    await this.#observed(source, content, { user, session, canReplace: false });
  }

  /** Returns the content, or its redacted copy if the caller can use one. Throws `Denied`. */
  async #observed(
    source: string,
    content: unknown,
    how: { user: boolean; session: string | undefined; canReplace: boolean; context?: Json },
  ): Promise<unknown> {
    const { user, session, canReplace, context } = how;
    const about = { tenant: this.#tenant, agent_id: this.name(), source, from: user ? "user" : "external" };
    const all = parts(plain(content, "content"));
    for (const part of all) {
      const request = { ...about, session: session ?? "", context, request_id: newId(), content: part };
      const decision = checked(await this.#decided("/v1/observations", request));
      if (decision.answer.transform === undefined) continue;
      if (canReplace && all.length === 1 && isData(content) && "content" in decision.args) return decision.args.content;
      const text = `Denied: it must be redacted, and cannot be replaced here (decision ${decision.decisionId}).`;
      throw new Denied({ ...decision, allowed: false, text });
    }
    return content;
  }

  /** Has a tool's result judged. Throws `Withheld` unless the agent may read it unchanged. */
  async checkResult(tool: string, result: unknown, session = this.session, call: Call = {}): Promise<void> {
    try {
      await this.#observed(tool, result, { user: false, session, canReplace: false, context: resultContext(call) });
    } catch (error) {
      throw error instanceof NethicalError ? new Withheld(error) : error;
    }
  }

  /**
   * Returns what the agent may read of a tool's result: the result, or a redacted copy. Throws
   * `Withheld` if it may read nothing, or if a result that is not plain JSON data or is too long
   * for one observation would have to be redacted.
   */
  async filterResult<R>(tool: string, result: R, session = this.session, call: Call = {}): Promise<R> {
    try {
      const context = resultContext(call);
      return (await this.#observed(tool, result, { user: false, session, canReplace: true, context })) as R;
    } catch (error) {
      throw error instanceof NethicalError ? new Withheld(error) : error;
    }
  }

  /**
   * Has the text of a tool's error judged, because frameworks show it to the model. Returns if the
   * error may be thrown again. Throws `ToolFailed` with a redacted text, or `Withheld`.
   */
  async checkError(tool: string, error: unknown, session = this.session, { args }: Call = {}): Promise<void> {
    if (error instanceof NethicalError) return;
    const text = isData(error) && typeof error !== "string" ? JSON.stringify(error) : String(error);
    const shown = await this.filterResult(tool, text, session, { args, failed: true });
    if (shown !== text) throw new ToolFailed(shown);
  }

  /** Says what an action with reserved costs has used. Without amounts it used nothing. */
  async settle(decision: Decision, used?: Record<string, number>): Promise<void> {
    const path = `/v1/decisions/${decision.decisionId}/outcome`;
    const check = ({ body }: { body: Json }) => {
      if (!SETTLED.includes(String(body.state))) throw new Unreadable("the answer is not a settlement");
    };
    await this.#cluster.ask(path, used ? { used } : { release: true }, decision.requestId, check, decision.request);
  }

  async #decided(path: string, request: Json): Promise<Decision> {
    const supportedObligations = new Set(this.#settings.supportedObligations);
    return this.#cluster.ask(path, request, String(request.request_id), ({ status, body }) =>
      status === 200 ? read(body, request, supportedObligations) : repeated(body, request),
    );
  }
}
