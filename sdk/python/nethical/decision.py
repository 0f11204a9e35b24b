"""Decisions as the cluster answers them, and what they mean for this program.

This is the only place that turns an answer into leave to act. What it does not understand is not
permission.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from .errors import NethicalError

#: Obligations that the cluster meets itself, by its record.
_MET_BY_CLUSTER = frozenset({"log-full", "notify", "redact-logs"})
_REASONS_SHOWN_MAX = 3


class Unreadable(Exception):
    """An answer that is not a decision about the request."""


@dataclass(frozen=True)
class Decision:
    """A decision of the cluster about one action. It is true if the action may run as asked.

    If the policy redacts, the decision is false although `allowed` is true: the action may run only
    with `args`.
    """

    request_id: str
    #: Names the record in the audit trail.
    decision_id: str
    #: `allow`, `restrict`, `escalate`, `block` or `terminate`.
    verdict: str
    #: True if the action may run, with `args`.
    allowed: bool
    #: The arguments to run with. They differ from what was asked if the policy redacts.
    args: Mapping[str, Any]
    #: Why, for a model or a person.
    text: str
    #: Id of the approval that a person must give first.
    approval: str | None = None
    #: Seconds after which the same action may pass.
    retry_after: float | None = None
    #: True if costs are reserved until they are settled.
    is_reserved: bool = False
    #: The whole answer, as the HTTP reference describes it.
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
    """The cluster has denied the action. The text says why, for a model or a person."""

    def __init__(self, decision: Decision) -> None:
        self.decision = decision
        super().__init__(decision.text)


class NeedsApproval(Denied):
    """A person must approve the action first. `decision.approval` is the approval's id."""


class AgentTerminated(Denied):
    """The agent itself is stopped. None of its actions will be allowed again."""

    ends_run = True


def read(answer: Mapping[str, Any], request: Mapping[str, Any], supported: frozenset[str]) -> Decision:
    """Read the answer to a request. `supported` has the obligations that this program meets."""
    decision_id, verdict = answer.get("decision_id"), answer.get("verdict")
    if not isinstance(decision_id, str) or not isinstance(verdict, str):
        raise Unreadable("the answer is not a decision")
    if answer.get("request_id") != request["request_id"]:
        raise Unreadable("the answer is that of another request")
    lack, args = None, request.get("args", {})
    allowed = verdict in ("allow", "restrict") and answer.get("allowed") is True
    approval = _pending(answer, request) if verdict == "escalate" else None
    if allowed or approval:
        lack, args = _conditions(answer, args, supported)
    if lack:
        # A person's yes lifts no condition. Nobody is asked for one that cannot help this program.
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
        answer=answer,
        request=request,
    )


def repeated(problem: Mapping[str, Any], request: Mapping[str, Any]) -> Decision:
    """Return the denial that a node repeats from memory (`denial-repeated`)."""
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
    """Return the condition that cannot be met, if there is one, and the arguments to run with."""
    revision, duties = answer.get("revision"), answer.get("obligations")
    is_known = isinstance(revision, Mapping) and bool(revision.get("bundle"))
    if answer["verdict"] == "restrict" and not is_known:
        return "the conditions of this decision are not known any more", args
    if not isinstance(duties, list):
        return "the answer does not say its conditions", args
    names = [str(duty.get("id")) if isinstance(duty, Mapping) else "?" for duty in duties]
    lacking = [name for name in names if not (name in _MET_BY_CLUSTER or name in supported or _redacts(name))]
    if lacking:
        words = " and ".join(lacking)
        return f'this needs {words}: if your program does that, say `supported_obligations=["{lacking[0]}"]`', args
    transform = answer.get("transform")
    if transform is None:
        return None, args
    if isinstance(transform, Mapping) and transform.get("path") == "args" and isinstance(transform.get("value"), dict):
        return None, transform["value"]
    return "this needs other arguments, which the answer does not give", args


def _redacts(duty: str) -> bool:
    """True for obligations that the answer's `transform` meets. Without one, nothing was cut."""
    return duty == "redact" or duty.startswith("redact:")


def _text(answer: Mapping[str, Any], allowed: bool, lack: str | None, approval: str | None) -> str:
    where, why = f"(decision {answer['decision_id']})", _reasons(answer)
    if lack:
        return f"Denied: {lack}{why.replace(':', ';', 1)} {where}."
    if allowed:
        return f"Allowed{why} {where}."
    if approval:
        return f"Denied until a person approves it{why} (approval {approval})."
    if answer["verdict"] == "terminate" or _state(answer) == "terminated":
        return f"Denied, and the agent is stopped{why} {where}."
    return f"Denied{why}{_wait(answer)} {where}."


def _reasons(answer: Mapping[str, Any]) -> str:
    shown = [str(reason.get("detail") or reason.get("code")) for reason in _given(answer)[:_REASONS_SHOWN_MAX]]
    return f": {'; '.join(shown)}" if shown else ""


def _given(answer: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the answer's reasons."""
    reasons = answer.get("reasons")
    return [reason for reason in reasons if isinstance(reason, Mapping)] if isinstance(reasons, list) else []


def _pending(answer: Mapping[str, Any], request: Mapping[str, Any]) -> str | None:
    """Return the id of the approval that the action waits for: a new one, or the one it names."""
    approval = answer.get("approval")
    if isinstance(approval, Mapping):
        name = approval.get("id") if approval.get("state") == "pending" else None
    else:
        name = (
            request.get("approval") if "approval-pending" in [reason.get("code") for reason in _given(answer)] else None
        )
    return name if isinstance(name, str) else None


def _state(answer: Mapping[str, Any]) -> object:
    agent = answer.get("agent")
    return agent.get("state") if isinstance(agent, Mapping) else None


def _seconds(answer: Mapping[str, Any]) -> float | None:
    wait_ms = answer.get("retry_after_ms")
    return wait_ms / 1000 if isinstance(wait_ms, int) else None


def _wait(answer: Mapping[str, Any]) -> str:
    wait = _seconds(answer)
    return "" if wait is None else f"; ask again in {-int(-wait // 1)} s"
