/**
 * Detects an outage of the whole cluster, for clients that fail open.
 *
 * A failed call does not prove an outage, because one customer's input or traffic can cause a timeout. The client
 * therefore also asks every node for `/readyz`, which carries no input and is exempt from admission control.
 */

import { GATEWAY_ERRORS, READINESS_PATH, TransportError, type Node } from "./node.js";
import type { Routes } from "./routes.js";

/** The error codes that a lost quorum causes. A node that has restarted without a quorum is `not-ready`. */
const QUORUM_CODES = ["no-quorum", "control-group-unreachable", "not-ready"];
/** The error codes that can occur during an outage. A proxy's response has none. */
const OUTAGE_CODES = [...QUORUM_CODES, "not-leader", "outcome-unknown", ""];
/** The readiness checks that a lost quorum fails. Load alone can fail some of the others. */
const QUORUM_CHECKS = ["leaders", "control"];
/** The minimum interval between health checks during an outage. */
const INTERVAL_MS = 1_000;

/** The state of a node, which is `up` unless it is known to be down. The cluster has that of its healthiest node. */
export type Health = "up" | "no-quorum" | "unreachable";

export function reportsLostQuorum(codes: string[]): boolean {
  return codes.some((code) => QUORUM_CODES.includes(code));
}

/** Caches the cluster's health. Concurrent calls share one check. */
export class HealthMonitor {
  #health: Health = "up";
  #validUntil = 0;
  #running: Promise<Health> | undefined;

  constructor(private readonly routes: Routes) {}

  /** Returns the cluster's health before a call. Outside an outage, this sends no request. */
  async current(): Promise<Health> {
    return this.#health === "up" ? "up" : this.#check();
  }

  /** Returns whether an outage explains a failed call, whose attempts received the error `codes`. */
  async confirmsOutage(codes: string[]): Promise<boolean> {
    if (!codes.every((code) => OUTAGE_CODES.includes(code))) return false;
    const health = await this.#check();
    return health === "unreachable" || (health === "no-quorum" && reportsLostQuorum(codes));
  }

  async #check(): Promise<Health> {
    if (this.#health !== "up" && performance.now() < this.#validUntil) return this.#health;
    this.#running ??= this.#checkNodes().finally(() => (this.#running = undefined));
    return this.#running;
  }

  async #checkNodes(): Promise<Health> {
    const begun = performance.now();
    const states = await Promise.all(this.routes.nodes().map((node) => this.#checkNode(node)));
    this.#health = (["up", "no-quorum"] as const).find((state) => states.includes(state)) ?? "unreachable";
    // Checks that time out take at most a third of a sequential caller's time.
    const now = performance.now();
    this.#validUntil = now + Math.max(INTERVAL_MS, 2 * (now - begun));
    return this.#health;
  }

  async #checkNode(node: Node): Promise<Health> {
    try {
      const { status, body } = await node.ask(READINESS_PATH, null, this.routes.attemptMs);
      if (!("ready" in body)) return GATEWAY_ERRORS.includes(status) && !("class" in body) ? "unreachable" : "up";

      node.breaker.close();
      const lacksQuorum = Array.isArray(body.checks) && body.checks.some(({ name }) => QUORUM_CHECKS.includes(name));
      return lacksQuorum ? "no-quorum" : "up";
    } catch (error) {
      return error instanceof TransportError && error.isDown ? "unreachable" : "up";
    }
  }
}
