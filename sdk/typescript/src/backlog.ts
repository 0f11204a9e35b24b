/** Queues the observations of an outage, and delivers them in order and at least once. */

import type { Decision, Json } from "./decision.js";
import { owner } from "./denials.js";
import { Unavailable } from "./errors.js";
import { newId } from "./request.js";

export type Send = (observation: Json) => Promise<Decision>;

const BYTES_MAX = 128 << 20;
const OWNER_BYTES_MAX = 1 << 20;
/** The minimum charge for an observation, which bounds their number. */
const ENTRY_BYTES_MIN = 4096;

interface Queue {
  readonly entries: { payer: string; body: string; bytes: number }[];
  delivery?: Promise<void>;
  stopReason?: string;
}

/** The undelivered observations of one tenant, by session. */
export class Backlog {
  readonly #queues = new Map<string, Queue>();
  /** The sessions that other sessions' calls may deliver. A failure removes one, so it delays them only once. */
  readonly #drainable = new Set<string>();
  readonly #ownerBytes = new Map<string, number>();
  #bytes = 0;

  /** Queues an observation. Throws `Unavailable` if it does not fit. */
  add(request: Json): void {
    const payer = owner(request);
    const body = JSON.stringify(request);
    const bytes = Math.max(new TextEncoder().encode(body).length, ENTRY_BYTES_MIN);
    if ((this.#ownerBytes.get(payer) ?? 0) + bytes > OWNER_BYTES_MAX || this.#bytes + bytes > BYTES_MAX) {
      const why = "the backlog of observations has no room for this content; wait until the cluster is back";
      throw new Unavailable(why, String(request.request_id), false, true);
    }

    const session = sessionOf(request);
    const queue = this.#queues.get(session) ?? { entries: [] };
    queue.entries.push({ payer, body, bytes });
    this.#charge(payer, bytes);
    this.#queues.set(session, queue);
    this.#drainable.add(session);
  }

  /** Delivers all observations of the request's session, or throws an error. */
  async deliver(request: Json, send: Send): Promise<void> {
    const session = sessionOf(request);
    try {
      while (this.#queues.has(session)) await this.#deliverNext(session, send);
    } catch (error) {
      if (!(error instanceof Unavailable)) throw error;
      throw new Unavailable(error.why, String(request.request_id), false, error.isOutage);
    }
  }

  /** Tries to deliver one observation of any session, so that finished sessions do not fill the backlog. */
  async drainOne(send: Send): Promise<void> {
    const [session] = this.#drainable;
    if (session === undefined) return;
    this.#drainable.delete(session);
    await this.#deliverNext(session, send).catch(() => {});
  }

  async #deliverNext(session: string, send: Send): Promise<void> {
    const queue = this.#queues.get(session);
    if (!queue) return;
    if (queue.stopReason) throw new Unavailable(queue.stopReason, "", false);
    queue.delivery ??= this.#sendFirst(session, queue, send).finally(() => delete queue.delivery);
    await queue.delivery;
  }

  async #sendFirst(session: string, queue: Queue, send: Send): Promise<void> {
    const { payer, body } = queue.entries[0]!;
    // The original id may be too old for the cluster to accept.
    const { allowed, answer, decisionId, text } = await send({ ...JSON.parse(body), request_id: newId() });
    if (!allowed && typeof answer.retry_after_ms === "number") {
      throw new Unavailable(`an earlier observation must wait. ${text}`, "", false);
    }

    this.#drainable.delete(session);
    for (const entry of queue.entries.splice(0, allowed ? 1 : Infinity)) this.#charge(entry.payer, -entry.bytes);
    if (!allowed) {
      // The cluster assumes that denied content was withheld, but the agent has read it.
      queue.stopReason = `content read during an outage was denied by decision ${decisionId}; start a new session`;
      this.#charge(payer, ENTRY_BYTES_MIN);
    } else if (queue.entries.length > 0) {
      this.#drainable.add(session);
    } else {
      this.#queues.delete(session);
    }
  }

  #charge(payer: string, bytes: number): void {
    this.#bytes += bytes;
    const total = (this.#ownerBytes.get(payer) ?? 0) + bytes;
    if (total > 0) this.#ownerBytes.set(payer, total);
    else this.#ownerBytes.delete(payer);
  }
}

function sessionOf(request: Json): string {
  return JSON.stringify([request.agent_id, request.session || [owner(request)]]);
}
