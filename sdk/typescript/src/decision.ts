/**
 * Parses the cluster's decisions and determines whether this program may run the action.
 *
 * This is the only module that turns a response into permission to act. It fails closed: a response that it
 * does not understand never allows an action.
 */

import { NethicalError } from "./errors.js";

/** A JSON object. */
export type Json = Record<string, unknown>;

/** A verdict that was recorded but not enforced, because its tenant or rule is in observe mode. */
export interface Observed {
  readonly verdict: string;
  readonly reasons: readonly { readonly code: string; readonly detail: string }[];
}

/** The cluster's decision about one action. */
export interface Decision {
  readonly requestId: string;
  /** Identifies the decision's record in the audit trail. */
  readonly decisionId: string;
  /** `allow`, `restrict`, `escalate`, `block` or `terminate`. */
  readonly verdict: string;
  /** True if the action may run with the arguments in `args`. */
  readonly allowed: boolean;
  /** The arguments to run the action with. They differ from the requested ones if the policy redacts them. */
  readonly args: Json;
  /** An explanation of the decision, for a model or a person to read. */
  readonly text: string;
  /** The id of the pending approval, if a person must approve the action first. */
  readonly approval?: string | undefined;
  /** If set, the same action may be allowed when it is retried after this many milliseconds. */
  readonly retryAfterMs?: number | undefined;
  /** True if the decision reserved costs, which must be settled after the action has run. */
  readonly isReserved: boolean;
  /** Set if the verdict would have been stricter without observe mode. */
  readonly observed?: Observed | undefined;
  /** True if the client allowed the action itself during an outage. `decisionId` is then empty. */
  readonly failedOpen?: boolean;
  /** The complete response body, as described in the HTTP API reference. */
  readonly answer: Json;
  /** The request that was decided. */
  readonly request: Json;
}

/** The cluster denied the action. The message explains why, for a model or a person to read. */
export class Denied extends NethicalError {
  constructor(
    readonly decision: Decision,
    endsRun = false,
  ) {
    super(decision.text, endsRun);
  }
}

/** A person must approve the action first. `decision.approval` is the approval's id. */
export class NeedsApproval extends Denied {}

/** The run must end, because its user, its session or the whole agent was stopped. The client remains usable. */
export class AgentTerminated extends Denied {
  constructor(decision: Decision) {
    super(decision, true);
  }
}

/** The response is not a valid decision for the request that was sent. */
export class Unreadable extends Error {}

/** Obligations that the cluster fulfils itself when it records the decision. */
const MET_BY_CLUSTER = new Set(["log-full", "notify", "redact-logs"]);
const REASONS_SHOWN_MAX = 3;
/** The final messages for a call whose approval request is over, by reason code. Repeating it would open a new one. */
const FINAL_TEXTS = {
  "approval-expired":
    "Denied: the approval request has expired, so the call did not run. " +
    "Tell the user, and repeat the call only if they ask for it",
  "approval-ended":
    "Denied: the approval request has been used, cancelled or closed. " +
    "The call may already have run, so check that before you repeat it",
};

export function isObject(value: unknown): value is Json {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Returns the decision if it allows the action; throws `Denied` otherwise. */
export function checked(decision: Decision): Decision {
  if (decision.allowed === true) return decision;
  if (decision.approval) throw new NeedsApproval(decision);
  const isOver = decision.verdict === "terminate" || isAgentTerminated(decision.answer);
  throw isOver ? new AgentTerminated(decision) : new Denied(decision);
}

/** Parses the response to `request`. `supported` contains the obligations that this program fulfils. */
export function read(answer: Json, request: Json, supported: ReadonlySet<string>): Decision {
  const { decision_id: decisionId, verdict } = answer;
  if (typeof decisionId !== "string" || typeof verdict !== "string")
    throw new Unreadable("the response is not a decision");
  if (answer.request_id !== request.request_id) throw new Unreadable("the response is for a different request");
  const isGranted = (verdict === "allow" || verdict === "restrict") && answer.allowed === true;
  const sent = isObject(request.args) ? request.args : {};
  const opened = verdict === "escalate" ? pending(answer) : undefined;
  const { lack, args } = isGranted || opened ? conditions(answer, sent, supported) : { lack: undefined, args: sent };
  // Approval does not waive obligations, so do not wait for an approver if this program cannot fulfil them.
  const approval = lack ? undefined : opened;
  return {
    requestId: String(request.request_id),
    decisionId,
    verdict,
    allowed: isGranted && lack === undefined,
    args,
    text: text(answer, isGranted, lack, approval),
    approval,
    retryAfterMs: wait(answer),
    isReserved: isGranted && answer.reservation !== undefined,
    observed: observedIn(answer),
    answer,
    request,
  };
}

/** Converts a `denial-repeated` error, which a node serves from its cache of recent denials, to a decision. */
export function repeated(problem: Json, request: Json): Decision {
  const decisionId = String(problem.repeat_of ?? "unknown");
  return {
    requestId: String(request.request_id),
    decisionId,
    verdict: "block",
    allowed: false,
    args: {},
    text: `Denied again: ${String(problem.detail)}${later(problem)} (decision ${decisionId}).`,
    retryAfterMs: wait(problem),
    isReserved: false,
    answer: problem,
    request,
  };
}

/** Returns a description of the requirement that this program cannot meet, if any, and the arguments to use. */
function conditions(answer: Json, args: Json, supported: ReadonlySet<string>): { lack?: string; args: Json } {
  const { revision, obligations, transform } = answer;
  if (answer.verdict === "restrict" && !(isObject(revision) && revision.bundle)) {
    return { lack: "the obligations of this decision are no longer known", args };
  }
  if (!Array.isArray(obligations)) return { lack: "the response does not list its obligations", args };
  const names = obligations.map((duty) => (isObject(duty) ? String(duty.id) : "?"));
  const lacking = names.filter((name) => !(MET_BY_CLUSTER.has(name) || supported.has(name) || redacts(name)));
  if (lacking.length > 0) {
    return {
      lack: `unmet obligation ${lacking.join(" and ")}: if you fulfil it, pass supportedObligations: ["${lacking[0]}"]`,
      args,
    };
  }
  if (transform === undefined) return { args };
  if (isObject(transform) && transform.path === "args" && isObject(transform.value)) return { args: transform.value };
  return { lack: "the arguments must be replaced, but the response has no valid replacement", args };
}

/**
 * Returns true for redaction obligations, which are fulfilled by applying the response's `transform`.
 *
 * If the response has no `transform`, there was nothing to redact.
 */
function redacts(duty: string): boolean {
  return duty === "redact" || duty.startsWith("redact:");
}

function text(answer: Json, isGranted: boolean, lack: string | undefined, approval: string | undefined): string {
  const where = `(decision ${String(answer.decision_id)})`;
  const why = reasons(answer);
  if (lack) return `Denied: ${lack}${why.replace(":", ";")} ${where}.`;
  if (isGranted) return `Allowed${why} ${where}.`;
  if (approval) return `Denied until a person approves it${why} (approval ${approval}).`;
  if (isAgentTerminated(answer)) return `Denied, and the agent is terminated${why} ${where}.`;
  if (answer.verdict === "terminate") return `Denied, and this run is terminated${why} ${where}.`;
  for (const [code, final] of Object.entries(FINAL_TEXTS)) {
    if (hasReason(answer, code)) return `${final} ${where}.`;
  }
  return `Denied${why}${later(answer)} ${where}.`;
}

function reasons(answer: Json): string {
  const shown = given(answer)
    .slice(0, REASONS_SHOWN_MAX)
    .map((reason) => String(reason.detail || reason.code));
  return shown.length > 0 ? `: ${shown.join("; ")}` : "";
}

/** Returns the reasons listed in the response. */
function given(answer: Json): Json[] {
  return Array.isArray(answer.reasons) ? answer.reasons.filter(isObject) : [];
}

function observedIn({ observed }: Json): Observed | undefined {
  if (!isObject(observed)) return undefined;
  const reasons = given(observed).map(({ code, detail = "" }) => ({ code: String(code), detail: String(detail) }));
  return { verdict: String(observed.verdict), reasons };
}

function isAgentTerminated(answer: Json): boolean {
  return isObject(answer.agent) && answer.agent.state === "terminated";
}

/** Returns whether the response lists a reason with this code. */
export function hasReason(answer: Json, code: string): boolean {
  return given(answer).some((reason) => reason.code === code);
}

/** Returns the id of the action's pending approval. */
function pending({ approval }: Json): string | undefined {
  const id = isObject(approval) && approval.state === "pending" ? approval.id : undefined;
  return typeof id === "string" ? id : undefined;
}

function wait(answer: Json): number | undefined {
  return typeof answer.retry_after_ms === "number" ? answer.retry_after_ms : undefined;
}

function later(answer: Json): string {
  const ms = wait(answer);
  return ms === undefined ? "" : `; retry in ${Math.ceil(ms / 1000)} s`;
}
