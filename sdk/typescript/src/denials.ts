/**
 * Remembers what the cluster has denied, so that an outage does not allow it.
 *
 * Denials are kept in a Bloom filter whose cells are expiry times. Nothing is evicted, so a flood cannot flush it.
 * Tool names are hashed to 256 buckets, so one user can occupy only a thousandth of the cells.
 */

import { createHash } from "node:crypto";
import { isObject, type Decision, type Json } from "./decision.js";
import { newId } from "./request.js";
import { userId } from "./scope.js";

const CELLS = 1 << 20;
const LIFETIME_S = 86_400;
const ALL_TOOLS = "*";

/** Returns a key for the request's user, else its session, else its agent. */
export function owner(request: Json): string {
  const user = isObject(request.context) ? userId(request.context.user) : undefined;
  return JSON.stringify(user ? [user] : [request.agent_id, request.session || ""]);
}

/** The recent denials of one tenant. */
export class Denials {
  #expiries: Uint32Array | undefined;
  readonly #salt = newId();
  readonly #heldAgents = new Set<unknown>();

  /** Learns from a decision of the cluster. */
  record({ request, answer, allowed, verdict }: Decision): void {
    if (!allowed) this.add(request);

    const reasons = Array.isArray(answer.reasons) ? answer.reasons.filter(isObject) : [];
    const holds = reasons.filter(({ code }) => code === "hold" || code === "automatic-hold");
    const isInactive = isObject(answer.agent) && answer.agent.state !== "active";
    // Only the text of a reason tells an agent's hold from one that may apply to a single user.
    if (verdict !== "allow" && (isInactive || holds.some(({ detail }) => String(detail).startsWith("the agent ")))) {
      this.#heldAgents.add(request.agent_id);
    } else if (holds.length > 0 || verdict === "terminate") {
      this.#set(request, ALL_TOOLS);
    } else if (allowed && "name" in request) {
      this.#heldAgents.delete(request.agent_id);
    }
  }

  /** Denies the request's tool or source to its owner, with any arguments. */
  add(request: Json): void {
    this.#set(request, bucketOf(request));
  }

  /** Returns whether only the cluster may allow the request. */
  covers(request: Json): boolean {
    if (this.#heldAgents.has(request.agent_id)) return true;
    const isSet = (cell: number) => (this.#expiries?.[cell] ?? 0) > performance.now() / 1000;
    return [ALL_TOOLS, bucketOf(request)].some((bucket) => this.#cells(request, bucket).every(isSet));
  }

  #set(request: Json, bucket: string): void {
    this.#expiries ??= new Uint32Array(CELLS);
    for (const cell of this.#cells(request, bucket)) this.#expiries[cell] = performance.now() / 1000 + LIFETIME_S;
  }

  #cells(request: Json, bucket: string): number[] {
    const hex = digest(this.#salt, owner(request), bucket);
    return [0, 8, 16, 24].map((at) => parseInt(hex.slice(at, at + 8), 16) % CELLS);
  }
}

function bucketOf(request: Json): string {
  return digest(request.name, request.source).slice(0, 2);
}

function digest(...parts: unknown[]): string {
  return createHash("sha256").update(JSON.stringify(parts)).digest("hex");
}
