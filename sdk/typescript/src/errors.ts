/**
 * The SDK's errors. If requesting a decision throws any of them, the action must not run.
 *
 * `Denied` and its subclasses contain a decision, and are defined in `decision.ts`.
 */

/** The base class of all errors that prevent an action from running. */
export class NethicalError extends Error {
  constructor(
    message: string,
    /** True if the agent's run cannot continue, because it is terminated or a person must fix a problem. */
    public endsRun = false,
  ) {
    super(message);
    this.name = new.target.name;
  }
}

/** The client's settings or the arguments of a call are invalid. No request was sent. */
export class Misconfigured extends NethicalError {
  constructor(message: string) {
    super(message, true);
  }
}

/** A node rejected the request itself, so no decision was made. Retrying will not help. */
export class Refused extends NethicalError {
  constructor(
    readonly code: string,
    readonly detail: string,
    readonly advice: string,
    readonly requestId: string,
  ) {
    super(`${detail.replace(/\.$/, "")}. ${advice} (${code}, request ${requestId})`, code !== "too-large");
  }
}

/** No node returned a decision before the deadline. */
export class Unavailable extends NethicalError {
  constructor(
    readonly why: string,
    readonly requestId: string,
    /** True if the cluster may have made a decision. A retry with the same request id returns that decision. */
    readonly maybeDecided: boolean,
    /** True if health checks confirmed that the cluster is down. Only a client with `failOpen` runs them. */
    readonly isOutage = false,
  ) {
    const unclear = maybeDecided ? " (the cluster may have made one)" : "";
    super(`Denied, because no decision was received${unclear}: ${why} (request ${requestId})`);
  }
}

/** The action has already run, but its result must not be shown to the model. Do not run the action again. */
export class Withheld extends NethicalError {
  constructor(why: NethicalError) {
    super(`The action has run and must not run again. Its result is withheld. ${why.message}`, why.endsRun);
    this.cause = why;
  }
}

/** Replaces a tool's error when its message had to be redacted. */
export class ToolFailed extends Error {
  override readonly name = "ToolFailed";
}
