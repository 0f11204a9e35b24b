/**
 * Retries and failover: sends a request to one node after another until it gets a final response.
 *
 * A request keeps its id across all nodes and retries, so the cluster decides it only once. A request is
 * retried only if it had no effect or if it is resent with the same id. Circuit breakers can reject a call
 * only before its first attempt, so they never hide the fact that a request may have been decided.
 */

import type { Failure } from "./breaker.js";
import { Unreadable, type Json } from "./decision.js";
import { Misconfigured, Refused, Unavailable } from "./errors.js";
import { HealthMonitor, reportsLostQuorum } from "./health.js";
import { Absent, Lost, type Node, type Reply } from "./node.js";
import { Outage, Routes, type Walk } from "./routes.js";

const PAUSE_MS = 50;
const PAUSE_MS_MAX = 1_000;
/** Error codes for refusals by a single node. They do not prove that an earlier attempt was not decided. */
const NODE_LOCAL_CODES = new Set([
  "unauthenticated",
  "forbidden",
  "not-found",
  "method-not-allowed",
  "unsupported-media-type",
  "residency-redirect",
  "denial-repeated",
  "cost-requires-gateway",
]);
/** Maximum size of a request. A node would close the connection during a larger one, and seem to be down. */
const BODY_BYTES_MAX = 4 * 1024 * 1024;

/** The result of an attempt that did not produce a final response. */
interface Trouble {
  readonly failure: Failure;
  readonly why: string;
  readonly maybeDecided?: boolean;
  readonly waitMs?: number;
}

export const sleep = (ms: number): Promise<void> => new Promise((done) => setTimeout(done, ms));

/** Sends requests to the known nodes of a cluster, with retries. */
export class Cluster {
  readonly #routes: Routes;
  readonly #monitor: HealthMonitor | undefined;
  #wasReached = false;

  constructor(
    endpoints: string[],
    key: string | undefined,
    readonly deadlineMs: number,
    readonly attemptMs: number,
    ca?: string,
    detectOutages = false,
  ) {
    if (endpoints.length === 0) throw new Misconfigured('no endpoints: pass endpoints: ["http://127.0.0.1:8001"]');
    this.#routes = new Routes(endpoints, key, attemptMs, ca);
    this.#monitor = detectOutages ? new HealthMonitor(this.#routes) : undefined;
  }

  /**
   * Sends a request, and retries until `read` accepts a response.
   *
   * Throws `Refused` if the cluster rejects the request, and `Unavailable` if the deadline passes or all
   * circuit breakers are open. If the request does not contain a tenant and agent, as with a settlement,
   * `about` supplies them for routing. A `request` of `null` is sent as `GET`.
   */
  async ask<T>(
    path: string,
    request: Json | null,
    requestId: string,
    read: (reply: Reply) => T,
    about = request ?? {},
  ): Promise<T> {
    const body = request && encoded(request, requestId);
    let health = this.#monitor ? await this.#monitor.current() : "up";
    if (health === "unreachable") throw new Unavailable("no node is reachable", requestId, false, true);

    const codes: string[] = [];
    const until = performance.now() + this.deadlineMs;
    let [walk, maybeDecided, why] = [await this.#begin(about, requestId), false, "the deadline has passed"];
    for (let left = this.deadlineMs; left > 0; left = until - performance.now()) {
      const begun = performance.now();
      let trouble: Trouble;
      try {
        const reply = await walk.node.ask(path, body, Math.min(left, this.attemptMs));
        if (reply.status === 200 || (reply.body.code === "denial-repeated" && !maybeDecided)) {
          const answer = read(reply);
          this.#wasReached = true;
          this.#routes.answered(walk, reply);
          return answer;
        }
        const redirected = reply.status === 421 && this.#routes.follow(walk, reply.body);
        if (redirected) {
          walk.node.breaker.close();
          [walk, why] = [redirected, String(reply.body.detail)];
          continue;
        }
        codes.push(String(reply.body.code ?? ""));
        trouble = classify(reply, walk.node, maybeDecided);
      } catch (error) {
        if (error instanceof Refused || error instanceof Unavailable) walk.node.breaker.close();
        trouble = troubleOf(error);
      }
      why = trouble.why;
      maybeDecided ||= trouble.maybeDecided ?? false;
      walk = this.#routes.failed(walk, trouble.failure, why, begun);
      if (health === "no-quorum" && reportsLostQuorum(codes)) {
        if (await this.#monitor?.confirmsOutage(codes)) break;
        health = "up";
      }
      // If the client has never reached any node, the address is probably wrong, so give up early.
      if (!this.#wasReached && walk.absences === walk.failures && walk.failures >= 2 * walk.route.length) break;
      const pause = walk.isProbe ? 0 : Math.max(pauseOf(walk), trouble.waitMs ?? 0);
      if (pause >= until - performance.now()) break;
      await sleep(pause);
      const advanced = this.#routes.advance(walk);
      if (!advanced) break;
      walk = advanced;
    }
    walk.giveUp();
    throw new Unavailable(why, requestId, maybeDecided, await this.#monitor?.confirmsOutage(codes));
  }

  async #begin(about: Json, requestId: string): Promise<Walk> {
    try {
      return this.#routes.begin(about);
    } catch (error) {
      if (!(error instanceof Outage)) throw error;
      throw new Unavailable(error.message, requestId, false, await this.#monitor?.confirmsOutage([]));
    }
  }
}

/** Returns the delay before a retry: zero until every node has failed, then exponential backoff with jitter. */
function pauseOf({ steps, route }: Walk): number {
  const rounds = Math.floor(steps / route.length);
  const longest = Math.min(PAUSE_MS * 2 ** (rounds - 1), PAUSE_MS_MAX);
  return rounds === 0 ? 0 : longest * (0.5 + Math.random() / 2);
}

/** Classifies an attempt that produced no valid response. Rethrows all other errors. */
function troubleOf(error: unknown): Trouble {
  if (error instanceof Absent) return { failure: "absent", why: error.message };
  if (error instanceof Lost || error instanceof Unreadable) {
    return { failure: "lost", why: error.message, maybeDecided: true };
  }
  throw error;
}

/** Classifies an error response. The class `refused` is final and is thrown; other errors are retried. */
function classify({ status, body }: Reply, node: Node, maybeDecided: boolean): Trouble {
  const { class: kind, code = "", detail = `HTTP ${status}`, advice = "", request_id: id = "" } = body;
  const why = `${node.url}: ${String(detail)} (${String(code) || "no code"})`;
  // A response without an error code comes from a proxy that cannot reach its node.
  const failure = code === "not-ready" ? code : code ? "problem" : "lost";
  if (kind === "retry") return { failure, why, waitMs: Number(body.retry_after_ms) || 0 };
  const isFinal = kind === "refused" || kind === "redirect";
  if (isFinal && !(maybeDecided && NODE_LOCAL_CODES.has(String(code)))) {
    throw new Refused(String(code), String(detail), String(advice), String(id));
  }
  if (code === "request-too-old") throw new Unavailable(why, String(id), true);
  return { failure, why, maybeDecided: !isFinal };
}

/** Returns the body of a request. Throws `Refused` if it is too large. */
export function encoded(request: Json, requestId: string): string {
  const body = JSON.stringify(request);
  const bytes = new TextEncoder().encode(body).length;
  if (bytes > BODY_BYTES_MAX) {
    const detail = `the request has ${bytes} bytes; at most ${BODY_BYTES_MAX} are accepted`;
    throw new Refused("too-large", detail, "Send less content.", requestId);
  }
  return body;
}
