"""Parses the cluster's decisions and determines whether this program may run the action.

This is the only module that turns a response into permission to act. It fails closed: a response that it
does not understand never allows an action.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from .errors import NethicalError

#: Obligations that the cluster fulfils itself when it records the decision.
_MET_BY_CLUSTER = frozenset({"log-full", "notify", "redact-logs"})
_REASONS_SHOWN_MAX = 3
#: The final messages for a call whose approval request is over, by reason code. Repeating it would open a new request.
_FINAL_TEXTS = {
    "approval-expired": "Denied: the approval request has expired, so the call did not run. "
    "Tell the user, and repeat the call only if they ask for it",
    "approval-ended": "Denied: the approval request has been used, cancelled or closed. "
    "The call may already have run, so check that before you repeat it",
}


class Unreadable(Exception):
    """The response is not a valid decision for the request that was sent."""


@dataclass(frozen=True)
class Observed:
    """A verdict that was recorded but not enforced, because its tenant or rule is in observe mode."""

    verdict: str
    #: Each reason has a `code` and a `detail`.
    reasons: Sequence[Mapping[str, Any]]


@dataclass(frozen=True)
class Decision:
    """The cluster's decision about one action. It is truthy if the action may run exactly as requested.

    If the policy redacts arguments, the decision is falsy although `allowed` is true, because the action
    may run only with the redacted `args`.
    """

    request_id: str
    #: Identifies the decision's record in the audit trail.
    decision_id: str
    #: `allow`, `restrict`, `escalate`, `block` or `terminate`.
    verdict: str
    #: True if the action may run with the arguments in `args`.
    allowed: bool
    #: The arguments to run the action with. They differ from the requested ones if the policy redacts them.
    args: Mapping[str, Any]
    #: An explanation of the decision, for a model or a person to read.
    text: str
    #: The id of the pending approval, if a person must approve the action first.
    approval: str | None = None
    #: If set, the same action may be allowed when it is retried after this many seconds.
    retry_after: float | None = None
    #: True if the decision reserved costs, which must be settled after the action has run.
    is_reserved: bool = False
    #: Set if the verdict would have been stricter without observe mode.
    observed: Observed | None = None
    #: True if the client allowed the action itself during an outage. `decision_id` is then empty.
    failed_open: bool = False
    #: The complete response body, as described in the HTTP API reference.
    answer: Mapping[str, Any] = field(default_factory=dict, repr=False)
    #: The request that was decided.
    request: Mapping[str, Any] = field(default_factory=dict, repr=False)

    def __bool__(self) -> bool:
        return self.allowed and self.answer.get("transform") is None

    def check(self) -> Decision:
        """Return the decision if it allows the action; raise `Denied` otherwise."""
        if self.allowed:
            return self
        if self.approval:
            raise NeedsApproval(self)
        is_over = self.verdict == "terminate" or _state(self.answer) == "terminated"
        raise (AgentTerminated if is_over else Denied)(self)


class Denied(NethicalError):
    """The cluster denied the action. The message explains why, for a model or a person to read."""

    def __init__(self, decision: Decision) -> None:
        self.decision = decision
        super().__init__(decision.text)


class NeedsApproval(Denied):
    """A person must approve the action first. `decision.approval` is the approval's id."""


class AgentTerminated(Denied):
    """The run must end, because its user, its session or the whole agent was stopped. The client remains usable."""

    ends_run = True


def read(answer: Mapping[str, Any], request: Mapping[str, Any], supported: frozenset[str]) -> Decision:
    """Parse the response to `request`. `supported` contains the obligations that this program fulfils."""
    decision_id, verdict = answer.get("decision_id"), answer.get("verdict")
    if not isinstance(decision_id, str) or not isinstance(verdict, str):
        raise Unreadable("the response is not a decision")
    if answer.get("request_id") != request["request_id"]:
        raise Unreadable("the response is for a different request")
    lack, args = None, request.get("args", {})
    allowed = verdict in ("allow", "restrict") and answer.get("allowed") is True
    approval = _pending(answer) if verdict == "escalate" else None
    if allowed or approval:
        lack, args = _conditions(answer, args, supported)
    if lack:
        # Approval does not waive obligations, so do not wait for an approver if this program cannot fulfil them.
        approval = None
    return Decision(
        request_id=request["request_id"],
        decision_id=decision_id,
        verdict=verdict,
        allowed=allowed and lack is None,
        args=args,
        text=_text(answer, allowed, lack, approval),
        approval=approval,
        retry_after=_seconds(answer),
        is_reserved=allowed and answer.get("reservation") is not None,
        observed=_observed(answer),
        answer=answer,
        request=request,
    )


def repeated(problem: Mapping[str, Any], request: Mapping[str, Any]) -> Decision:
    """Convert a `denial-repeated` error, which a node serves from its cache of recent denials, to a decision."""
    earlier = str(problem.get("repeat_of", "unknown"))
    return Decision(
        request_id=request["request_id"],
        decision_id=earlier,
        verdict="block",
        allowed=False,
        args=request.get("args", {}),
        text=f"Denied again: {problem.get('detail', '')}{_wait(problem)} (decision {earlier}).",
        retry_after=_seconds(problem),
        answer=problem,
        request=request,
    )


def _conditions(
    answer: Mapping[str, Any], args: Mapping[str, Any], supported: frozenset[str]
) -> tuple[str | None, Mapping[str, Any]]:
    """Return a description of the requirement that this program cannot meet, if any, and the arguments to use."""
    revision, duties = answer.get("revision"), answer.get("obligations")
    is_known = isinstance(revision, Mapping) and bool(revision.get("bundle"))
    if answer["verdict"] == "restrict" and not is_known:
        return "the obligations of this decision are no longer known", args
    if not isinstance(duties, list):
        return "the response does not list its obligations", args
    names = [str(duty.get("id")) if isinstance(duty, Mapping) else "?" for duty in duties]
    lacking = [name for name in names if not (name in _MET_BY_CLUSTER or name in supported or _redacts(name))]
    if lacking:
        listed = " and ".join(lacking)
        return f'unmet obligation {listed}: if you fulfil it, pass supported_obligations=["{lacking[0]}"]', args
    transform = answer.get("transform")
    if transform is None:
        return None, args
    if isinstance(transform, Mapping) and transform.get("path") == "args" and isinstance(transform.get("value"), dict):
        return None, transform["value"]
    return "the arguments must be replaced, but the response has no valid replacement", args


def _redacts(duty: str) -> bool:
    """Return true for redaction obligations, which are fulfilled by applying the response's `transform`.

    If the response has no `transform`, there was nothing to redact.
    """
    return duty == "redact" or duty.startswith("redact:")


def _text(answer: Mapping[str, Any], allowed: bool, lack: str | None, approval: str | None) -> str:
    where, why = f"(decision {answer['decision_id']})", _reasons(answer)
    if lack:
        return f"Denied: {lack}{why.replace(':', ';', 1)} {where}."
    if allowed:
        return f"Allowed{why} {where}."
    if approval:
        return f"Denied until a person approves it{why} (approval {approval})."
    if _state(answer) == "terminated":
        return f"Denied, and the agent is terminated{why} {where}."
    if answer["verdict"] == "terminate":
        return f"Denied, and this run is terminated{why} {where}."
    for code, text in _FINAL_TEXTS.items():
        if has_reason(answer, code):
            return f"{text} {where}."
    return f"Denied{why}{_wait(answer)} {where}."


def _reasons(answer: Mapping[str, Any]) -> str:
    shown = [str(reason.get("detail") or reason.get("code")) for reason in _given(answer)[:_REASONS_SHOWN_MAX]]
    return f": {'; '.join(shown)}" if shown else ""


def _given(answer: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the reasons listed in the response."""
    reasons = answer.get("reasons")
    return [reason for reason in reasons if isinstance(reason, Mapping)] if isinstance(reasons, list) else []


def has_reason(answer: Mapping[str, Any], code: str) -> bool:
    """Return whether the response lists a reason with this code."""
    return any(reason.get("code") == code for reason in _given(answer))


def _pending(answer: Mapping[str, Any]) -> str | None:
    """Return the id of the action's pending approval."""
    approval = answer.get("approval")
    name = approval.get("id") if isinstance(approval, Mapping) and approval.get("state") == "pending" else None
    return name if isinstance(name, str) else None


def _observed(answer: Mapping[str, Any]) -> Observed | None:
    observed = answer.get("observed")
    return Observed(str(observed.get("verdict")), _given(observed)) if isinstance(observed, Mapping) else None


def _state(answer: Mapping[str, Any]) -> object:
    agent = answer.get("agent")
    return agent.get("state") if isinstance(agent, Mapping) else None


def _seconds(answer: Mapping[str, Any]) -> float | None:
    wait_ms = answer.get("retry_after_ms")
    return wait_ms / 1000 if isinstance(wait_ms, int) else None


def _wait(answer: Mapping[str, Any]) -> str:
    wait = _seconds(answer)
    return "" if wait is None else f"; retry in {-int(-wait // 1)} s"
