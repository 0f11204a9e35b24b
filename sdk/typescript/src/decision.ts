/**
 * Decisions as the cluster answers them, and what they mean for this program.
 *
 * This is the only place that turns an answer into leave to act. What it does not understand is not
 * permission.
 */

import { NethicalError } from "./errors.js";

/** A JSON object. */
export type Json = Record<string, unknown>;

/** A decision of the cluster about one action. */
export interface Decision {
  readonly requestId: string;
  /** Names the record in the audit trail. */
  readonly decisionId: string;
  /** `allow`, `restrict`, `escalate`, `block` or `terminate`. */
  readonly verdict: string;
  /** True if the action may run, with `args`. */
  readonly allowed: boolean;
  /** The arguments to run with. They differ from what was asked if the policy redacts. */
  readonly args: Json;
  /** Why, for a model or a person. */
  readonly text: string;
  /** Id of the approval that a person must give first. */
  readonly approval?: string | undefined;
  /** Milliseconds after which the same action may pass. */
  readonly retryAfterMs?: number | undefined;
  /** True if costs are reserved until they are settled. */
  readonly isReserved: boolean;
  /** The whole answer, as the HTTP reference describes it. */
  readonly answer: Json;
  /** The request that was decided. */
  readonly request: Json;
}

/** The cluster has denied the action. The message says why, for a model or a person. */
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

/** The agent itself is stopped. None of its actions will be allowed again. */
export class AgentTerminated extends Denied {
  constructor(decision: Decision) {
    super(decision, true);
  }
}

/** An answer that is not a decision about the request. */
export class Unreadable extends Error {}

/** Obligations that the cluster meets itself, by its record. */
const MET_BY_CLUSTER = new Set(["log-full", "notify", "redact-logs"]);
const REASONS_SHOWN_MAX = 3;

export function isObject(value: unknown): value is Json {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Returns the decision if it allows the action; throws `Denied` otherwise. */
export function checked(decision: Decision): Decision {
  if (decision.allowed === true) return decision;
  if (decision.approval) throw new NeedsApproval(decision);
  throw isOver(decision.answer) ? new AgentTerminated(decision) : new Denied(decision);
}

/** Reads the answer to a request. `supported` has the obligations that this program meets. */
export function read(answer: Json, request: Json, supported: ReadonlySet<string>): Decision {
  const { decision_id: decisionId, verdict } = answer;
  if (typeof decisionId !== "string" || typeof verdict !== "string")
    throw new Unreadable("the answer is not a decision");
  if (answer.request_id !== request.request_id) throw new Unreadable("the answer is that of another request");
  const isGranted = (verdict === "allow" || verdict === "restrict") && answer.allowed === true;
  const sent = isObject(request.args) ? request.args : {};
  const opened = verdict === "escalate" ? pending(answer, request) : undefined;
  const { lack, args } = isGranted || opened ? conditions(answer, sent, supported) : { lack: undefined, args: sent };
  // A person's yes lifts no condition. Nobody is asked for one that cannot help this program.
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
    answer,
    request,
  };
}

/** Returns the denial that a node repeats from memory (`denial-repeated`). */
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

/** Returns the condition that cannot be met, if there is one, and the arguments to run with. */
function conditions(answer: Json, args: Json, supported: ReadonlySet<string>): { lack?: string; args: Json } {
  const { revision, obligations, transform } = answer;
  if (answer.verdict === "restrict" && !(isObject(revision) && revision.bundle)) {
    return { lack: "the conditions of this decision are not known any more", args };
  }
  if (!Array.isArray(obligations)) return { lack: "the answer does not say its conditions", args };
  const names = obligations.map((duty) => (isObject(duty) ? String(duty.id) : "?"));
  const lacking = names.filter((name) => !(MET_BY_CLUSTER.has(name) || supported.has(name) || redacts(name)));
  if (lacking.length > 0) {
    return {
      lack: `this needs ${lacking.join(" and ")}: if your program does that, say supportedObligations: ["${lacking[0]}"]`,
      args,
    };
  }
  if (transform === undefined) return { args };
  if (isObject(transform) && transform.path === "args" && isObject(transform.value)) return { args: transform.value };
  return { lack: "this needs other arguments, which the answer does not give", args };
}

/** True for obligations that the answer's `transform` meets. Without one, nothing was cut. */
function redacts(duty: string): boolean {
  return duty === "redact" || duty.startsWith("redact:");
}

function text(answer: Json, isGranted: boolean, lack: string | undefined, approval: string | undefined): string {
  const where = `(decision ${String(answer.decision_id)})`;
  const why = reasons(answer);
  if (lack) return `Denied: ${lack}${why.replace(":", ";")} ${where}.`;
  if (isGranted) return `Allowed${why} ${where}.`;
  if (approval) return `Denied until a person approves it${why} (approval ${approval}).`;
  if (isOver(answer)) return `Denied, and the agent is stopped${why} ${where}.`;
  return `Denied${why}${later(answer)} ${where}.`;
}

function reasons(answer: Json): string {
  const shown = given(answer)
    .slice(0, REASONS_SHOWN_MAX)
    .map((reason) => String(reason.detail || reason.code));
  return shown.length > 0 ? `: ${shown.join("; ")}` : "";
}

/** Returns the answer's reasons. */
function given(answer: Json): Json[] {
  return Array.isArray(answer.reasons) ? answer.reasons.filter(isObject) : [];
}

function isOver(answer: Json): boolean {
  return answer.verdict === "terminate" || (isObject(answer.agent) && answer.agent.state === "terminated");
}

/** Returns the id of the approval that the action waits for: a new one, or the one it names. */
function pending(answer: Json, request: Json): string | undefined {
  const { approval } = answer;
  const isNamed = given(answer).some((reason) => reason.code === "approval-pending");
  const opened = isObject(approval) && approval.state === "pending" ? approval.id : undefined;
  const id = isObject(approval) ? opened : isNamed ? request.approval : undefined;
  return typeof id === "string" ? id : undefined;
}

function wait(answer: Json): number | undefined {
  return typeof answer.retry_after_ms === "number" ? answer.retry_after_ms : undefined;
}

function later(answer: Json): string {
  const ms = wait(answer);
  return ms === undefined ? "" : `; ask again in ${Math.ceil(ms / 1000)} s`;
}
