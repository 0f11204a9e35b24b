"""The SDK's errors. If requesting a decision raises any of them, the action must not run.

`Denied` and its subclasses contain a decision, and are defined in `decision.py`.
"""

from __future__ import annotations


class NethicalError(Exception):
    """The base class of all errors that prevent an action from running."""

    #: True if the agent's run cannot continue, because it is terminated or a person must fix a problem.
    ends_run = False


class Misconfigured(NethicalError, ValueError):
    """The client's settings or the arguments of a call are invalid. No request was sent."""

    ends_run = True


class Refused(NethicalError):
    """A node rejected the request itself, so no decision was made. Retrying will not help."""

    def __init__(self, code: str, detail: str, advice: str, request_id: str) -> None:
        self.code = code
        self.detail = detail
        self.advice = advice
        self.request_id = request_id
        self.ends_run = code != "too-large"
        super().__init__(f"{detail.rstrip('.')}. {advice} ({code}, request {request_id})")


class Unavailable(NethicalError):
    """No node returned a decision before the deadline."""

    def __init__(self, why: str, request_id: str, maybe_decided: bool, is_outage: bool = False) -> None:
        self.why = why
        #: True if health checks confirmed that the cluster is down. Only a client with `fail_open` runs them.
        self.is_outage = is_outage
        self.request_id = request_id
        #: True if the cluster may have made a decision. A retry with the same request id returns that decision.
        self.maybe_decided = maybe_decided
        unclear = " (the cluster may have made one)" if maybe_decided else ""
        super().__init__(f"Denied, because no decision was received{unclear}: {why} (request {request_id})")


class Withheld(NethicalError):
    """The action has already run, but its result must not be shown to the model. Do not run the action again."""

    def __init__(self, why: NethicalError) -> None:
        self.ends_run = why.ends_run
        super().__init__(f"The action has run and must not run again. Its result is withheld. {why}")


class ToolFailed(Exception):
    """Replaces a tool's exception when its message had to be redacted."""
