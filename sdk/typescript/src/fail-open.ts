/** Allows actions without a decision during an outage, unless they are known to need approval. */

import { createHash } from "node:crypto";
import { isObject, type Decision, type Json } from "./decision.js";
import { Unavailable } from "./errors.js";
import { currentScope, userId } from "./scope.js";

const EXCLUDED_MAX = 65_536;
/** The fields that identify a call, together with its user. Facts are left out, because they can change. */
const CALL_FIELDS = ["tenant", "agent_id", "session", "name", "args", "source", "content"];

/** The fallback of a client and its copies. */
export class FailOpen {
  /** The digests of the most recent calls that only the cluster may allow. */
  readonly #excluded = new Set<string>();

  /** Returns the cluster's decision, or allows the request during an outage. */
  async decide(request: Json, answer: Promise<Decision>): Promise<Decision> {
    try {
      const decision = await answer;
      if (decision.verdict === "escalate") this.#exclude(request);
      return decision;
    } catch (error) {
      if (!(error instanceof Unavailable)) throw error;
      // The model reads this error, and may repeat a resumed call as a new one.
      if (currentScope().failClosed) this.#exclude(request);
      if (!error.isOutage || this.#excluded.has(digest(request))) throw error;
      return allow(request, error.why);
    }
  }

  #exclude(request: Json): void {
    this.#excluded.add(digest(request));
    if (this.#excluded.size > EXCLUDED_MAX) this.#excluded.delete(this.#excluded.values().next().value as string);
  }
}

function digest(request: Json): string {
  const user = isObject(request.context) ? userId(request.context.user) : undefined;
  const call = [user, ...CALL_FIELDS.map((field) => request[field])];
  return createHash("sha256").update(JSON.stringify(call, sortKeys)).digest("hex");
}

function sortKeys(_: string, value: unknown): unknown {
  return isObject(value) ? Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1))) : value;
}

function allow(request: Json, why: string): Decision {
  const what = `${"name" in request ? "action" : "content from"} ${JSON.stringify(request.name ?? request.source)}`;
  const text = `Allowed ${what} without a decision: ${why} (request ${request.request_id}).`;
  console.warn(`nethical: agent ${request.agent_id} is failing open. ${text}`);
  return {
    requestId: String(request.request_id),
    decisionId: "",
    verdict: "allow",
    allowed: true,
    args: isObject(request.args) ? request.args : {},
    text,
    isReserved: false,
    failedOpen: true,
    answer: {},
    request,
  };
}
