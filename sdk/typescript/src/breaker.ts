/**
 * The circuit breaker for one endpoint (Nygard, "Release It!").
 *
 * - Closed: attempts are allowed. After a failed attempt, the endpoint enters a cooldown (called a "rest"
 *   in the code), during which new calls prefer other endpoints.
 * - Open: after three consecutive failures, calls skip the endpoint.
 * - Half-open: one second after the last failure, a single call probes the endpoint. A response closes the
 *   breaker, and a failure opens it again.
 *
 * This implementation differs from the standard pattern in one way. When all breakers are open, calls keep
 * retrying until one call has given up, and only then start to fail fast. Concurrent calls can open a
 * breaker within milliseconds, so requests would otherwise fail every time that a client's only node
 * restarts.
 */

const FAILURES_TO_OPEN = 3;
/** The interval between probes, which is also the minimum cooldown. */
const INTERVAL_MS = 1_000;
const REST_MS_MAX = 30_000;
/** The cooldown of an unresponsive endpoint is this multiple of the failed attempt's duration. */
const REST_FACTOR = 10;
/**
 * How long new calls fail fast after a call has given up. The state expires so that a client that has been
 * idle does not reject concurrent calls because of an outage that may be over.
 */
const FAIL_FAST_MS = 30_000;

/**
 * The way in which an attempt failed. `problem` is any other error response, such as `no-quorum`. It shows
 * that the endpoint itself works, so it closes the breaker.
 */
export type Failure = "absent" | "lost" | "not-ready" | "problem";

/** The state of a circuit breaker. Times are in milliseconds, as returned by `performance.now()`. */
export class Breaker {
  /** A description of the most recent failure. */
  why = "";
  #failures = 0;
  #restsUntil = 0;
  #probedAt = 0;
  #openUntil = 0;
  #failsFastUntil = 0;

  constructor(readonly attemptMs: number) {}

  /** Compares endpoints that are all in cooldown: closed breakers first, then the earliest end of cooldown. */
  static compare(one: Breaker, other: Breaker): number {
    return Number(other.#isClosed) - Number(one.#isClosed) || one.#restsUntil - other.#restsUntil;
  }

  get #isClosed(): boolean {
    return this.#failures < FAILURES_TO_OPEN;
  }

  /** True if calls should fail fast instead of waiting for this endpoint. */
  get isInOutage(): boolean {
    return this.#failsFastUntil > performance.now();
  }

  /** Returns whether an attempt is allowed. While a probe is in flight, no other attempt is allowed. */
  admit(): boolean {
    if (this.#isClosed) return true;
    const now = performance.now();
    if (this.#openUntil > now) return false;
    [this.#probedAt, this.#openUntil] = [now, now + this.attemptMs];
    return true;
  }

  /** Like `admit`, but returns false during a cooldown. After a cooldown, a single call tries the endpoint first. */
  admitRested(): boolean {
    const now = performance.now();
    if (this.#restsUntil > now || !this.admit()) return false;
    if (this.#restsUntil) this.#restsUntil = now + this.attemptMs;
    return true;
  }

  /** Records a response from the endpoint, which closes the breaker. */
  close(): void {
    this.#failures = this.#restsUntil = this.#probedAt = this.#openUntil = this.#failsFastUntil = 0;
  }

  /** Records a failed attempt that started at the time `begun`. */
  fail(failure: Failure, why: string, begun: number): void {
    const now = performance.now();
    const silenceMs = failure === "absent" || failure === "lost" ? now - begun : 0;
    if (failure === "problem") this.close();
    else [this.#failures, this.why] = [this.#failures + 1, why];
    this.#restsUntil = now + Math.min(Math.max(INTERVAL_MS, silenceMs * REST_FACTOR), REST_MS_MAX);
    // The failure of an earlier attempt must not allow a second concurrent probe.
    if (this.#probedAt <= begun) this.#openUntil = now + INTERVAL_MS;
  }

  /** Records that a call gave up without a response. If the breaker is open, new calls now fail fast. */
  giveUp(): void {
    if (!this.#isClosed) this.#failsFastUntil = performance.now() + FAIL_FAST_MS;
  }
}
