/**
 * The circuit breaker of one endpoint (Nygard, "Release It!").
 *
 * - Closed: attempts pass. After a failed one the endpoint rests: calls prefer to begin elsewhere.
 * - Open, after three consecutive failures: calls skip the endpoint.
 * - Half-open, a second after the last failure: one call probes the endpoint. An answer closes the
 *   breaker, and a failure opens it again.
 *
 * It departs from the pattern in one point. While all breakers are open, calls still retry until
 * one of them has given up, and only then fail fast. Concurrent calls open a breaker within
 * milliseconds, so every restart of a client's only node would otherwise fail requests.
 */

const FAILURES_TO_OPEN = 3;
/** Time between probes, and the shortest rest. */
const INTERVAL_MS = 1_000;
const REST_MS_MAX = 30_000;
/** An endpoint that gave no answer rests this many times as long as the attempt took. */
const REST_FACTOR = 10;
/**
 * Time for which calls fail fast after the last one has given up. Older knowledge must not refuse
 * the concurrent calls of a client that has been idle.
 */
const FAIL_FAST_MS = 30_000;

/**
 * How an attempt has failed. After any other `problem`, such as `no-quorum`, the endpoint itself
 * works, so that closes the breaker.
 */
export type Failure = "absent" | "lost" | "not-ready" | "problem";

/** The state of a breaker. Times are those of `performance.now()`. */
export class Breaker {
  /** The last failure, in words. */
  why = "";
  #failures = 0;
  #restsUntil = 0;
  #probedAt = 0;
  #openUntil = 0;
  #failsFastUntil = 0;

  constructor(readonly attemptMs: number) {}

  /** Orders endpoints that all rest: closed ones first, then by the end of their rest. */
  static compare(one: Breaker, other: Breaker): number {
    return Number(other.#isClosed) - Number(one.#isClosed) || one.#restsUntil - other.#restsUntil;
  }

  get #isClosed(): boolean {
    return this.#failures < FAILURES_TO_OPEN;
  }

  /** True if calls should not wait for this endpoint. */
  get isInOutage(): boolean {
    return this.#failsFastUntil > performance.now();
  }

  /** Says if an attempt may pass. If it is the probe, no other passes until it has ended. */
  admit(): boolean {
    if (this.#isClosed) return true;
    const now = performance.now();
    if (this.#openUntil > now) return false;
    [this.#probedAt, this.#openUntil] = [now, now + this.attemptMs];
    return true;
  }

  /** Like `admit`, but false during a rest. After a rest, one call goes first. */
  admitRested(): boolean {
    const now = performance.now();
    if (this.#restsUntil > now || !this.admit()) return false;
    if (this.#restsUntil) this.#restsUntil = now + this.attemptMs;
    return true;
  }

  /** Records an answer. */
  close(): void {
    this.#failures = this.#restsUntil = this.#probedAt = this.#openUntil = this.#failsFastUntil = 0;
  }

  /** Records an attempt that has failed. */
  fail(failure: Failure, why: string, begun: number): void {
    const now = performance.now();
    const silenceMs = failure === "absent" || failure === "lost" ? now - begun : 0;
    if (failure === "problem") this.close();
    else [this.#failures, this.why] = [this.#failures + 1, why];
    this.#restsUntil = now + Math.min(Math.max(INTERVAL_MS, silenceMs * REST_FACTOR), REST_MS_MAX);
    // The end of an older attempt does not end the probe.
    if (this.#probedAt <= begun) this.#openUntil = now + INTERVAL_MS;
  }

  /** Records that a call has ended without an answer. */
  giveUp(): void {
    if (!this.#isClosed) this.#failsFastUntil = performance.now() + FAIL_FAST_MS;
  }
}
