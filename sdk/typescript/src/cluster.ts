/**
 * The nodes of a cluster: asks one after the other until there is an answer.
 *
 * A request keeps its id at all nodes and through all repeats, so the cluster decides it once. Only
 * what did not happen, or is asked under the same id, is repeated. Circuit breakers refuse a call
 * only before its first attempt, so they never hide that it may have been decided.
 */

import type { Failure } from "./breaker.js";
import { Unreadable, type Json } from "./decision.js";
import { Misconfigured, Refused, Unavailable } from "./errors.js";
import { Absent, Lost, type Node, type Reply } from "./node.js";
import { Outage, Routes, type Walk } from "./routes.js";

const PAUSE_MS = 50;
const PAUSE_MS_MAX = 1_000;
/** Refusals by one node, which prove nothing about an earlier attempt. */
const SAYS_NOTHING = new Set([
  "unauthenticated",
  "forbidden",
  "not-found",
  "method-not-allowed",
  "unsupported-media-type",
  "residency-redirect",
  "denial-repeated",
]);

/** One attempt without a final answer. */
interface Trouble {
  readonly failure: Failure;
  readonly why: string;
  readonly maybeDecided?: boolean;
  readonly waitMs?: number;
}

export const sleep = (ms: number): Promise<void> => new Promise((done) => setTimeout(done, ms));

/** All nodes that a program knows. */
export class Cluster {
  readonly #routes: Routes;
  #wasReached = false;

  constructor(
    endpoints: string[],
    key: string | undefined,
    readonly deadlineMs: number,
    readonly attemptMs: number,
  ) {
    if (endpoints.length === 0) throw new Misconfigured('name the nodes: endpoints: ["http://127.0.0.1:8001"]');
    this.#routes = new Routes(endpoints, key, attemptMs);
  }

  /**
   * Asks until `read` returns. Throws `Refused`, or `Unavailable` when the time is up or in an
   * outage. `about` is the request with the tenant and agent, if this one names none.
   */
  async ask<T>(path: string, request: Json, requestId: string, read: (reply: Reply) => T, about = request): Promise<T> {
    const body = JSON.stringify(request);
    const until = performance.now() + this.deadlineMs;
    let [walk, maybeDecided, why] = [this.#begin(about, requestId), false, "there was no time"];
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
        trouble = judged(reply, walk.node, maybeDecided);
      } catch (error) {
        if (error instanceof Refused || error instanceof Unavailable) walk.node.breaker.close();
        trouble = troubleOf(error);
      }
      why = trouble.why;
      maybeDecided ||= trouble.maybeDecided ?? false;
      walk = this.#routes.failed(walk, trouble.failure, why, begun);
      // Who has never reached a node has most likely written a wrong address.
      if (!this.#wasReached && walk.absences === walk.failures && walk.failures >= 2 * walk.route.length) break;
      const pause = walk.isProbe ? 0 : Math.max(pauseOf(walk), trouble.waitMs ?? 0);
      if (pause >= until - performance.now()) break;
      await sleep(pause);
      const advanced = this.#routes.advance(walk);
      if (!advanced) break;
      walk = advanced;
    }
    walk.giveUp();
    throw new Unavailable(why, requestId, maybeDecided);
  }

  #begin(about: Json, requestId: string): Walk {
    try {
      return this.#routes.begin(about);
    } catch (error) {
      throw error instanceof Outage ? new Unavailable(error.message, requestId, false) : error;
    }
  }
}

/** Other nodes are tried at once. Pauses begin after all have failed, and grow. */
function pauseOf({ steps, route }: Walk): number {
  const rounds = Math.floor(steps / route.length);
  const longest = Math.min(PAUSE_MS * 2 ** (rounds - 1), PAUSE_MS_MAX);
  return rounds === 0 ? 0 : longest * (0.5 + Math.random() / 2);
}

/** Returns the trouble of an attempt without a readable answer. Throws all other errors again. */
function troubleOf(error: unknown): Trouble {
  if (error instanceof Absent) return { failure: "absent", why: error.message };
  if (error instanceof Lost || error instanceof Unreadable) {
    return { failure: "lost", why: error.message, maybeDecided: true };
  }
  throw error;
}

/** Judges a problem by its class: `refused` is final and thrown, everything else is asked again. */
function judged({ status, body }: Reply, node: Node, maybeDecided: boolean): Trouble {
  const { class: kind, code = "", detail = `HTTP ${status}`, advice = "", request_id: id = "" } = body;
  const why = `${node.url}: ${String(detail)} (${String(code) || "no code"})`;
  // An answer without a code is that of a proxy whose node is away.
  const failure = code === "not-ready" ? code : code ? "problem" : "lost";
  if (kind === "retry") return { failure, why, waitMs: Number(body.retry_after_ms) || 0 };
  const isFinal = kind === "refused" || kind === "redirect";
  if (isFinal && !(maybeDecided && SAYS_NOTHING.has(String(code)))) {
    throw new Refused(String(code), String(detail), String(advice), String(id));
  }
  if (code === "request-too-old") throw new Unavailable(why, String(id), true);
  return { failure, why, maybeDecided: !isFinal };
}
