/** Allows actions without a decision during an outage, unless the cluster has recently denied them. */

import { Backlog } from "./backlog.js";
import { encoded } from "./cluster.js";
import { isObject, type Decision, type Json } from "./decision.js";
import { Denials } from "./denials.js";
import { Unavailable } from "./errors.js";
import { currentScope } from "./scope.js";

const OBSERVATIONS = "/v1/observations";

/** The fallback of a client and its copies. */
export class FailOpen {
  readonly #denials = new Denials();
  readonly #backlog = new Backlog();

  /** Returns the cluster's decision from `ask`, or allows the request during an outage. */
  async decide(path: string, request: Json, ask: (path: string, request: Json) => Promise<Decision>) {
    const send = async (body: Json, to = OBSERVATIONS) => {
      const decision = await ask(to, body);
      this.#denials.record(decision);
      return decision;
    };

    try {
      await this.#backlog.deliver(request, send);
      const decision = await send(request, path);
      await this.#backlog.drainOne(send);
      return decision;
    } catch (error) {
      if (!(error instanceof Unavailable)) throw error;
      // The model reads this error, and may repeat a resumed call as a new one.
      if (currentScope().failClosed) this.#denials.add(request);
      if (!error.isOutage || this.#denials.covers(request)) throw error;
      encoded(request, String(request.request_id)); // If the backlog failed, the request has not been validated.
      if (path === OBSERVATIONS) this.#backlog.add(request);
      return allow(request, error.why);
    }
  }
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
