"""Reads the calls that are paused for approvals from a LangGraph checkpoint, and the application's answers to them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from .langgraph_runs import step_of

#: The channels to which a task writes without finishing.
_CONTROL_CHANNELS = ("__interrupt__", "__resume__", "__error__", "__error_source_node__")
#: The resume values, and the types of decisions, with which the application lets a paused call continue.
_CONTINUING_VALUES = (True, "accept", "approve", "approved", "continue", "resume", "yes")
_NOT_CONTINUED = 'a paused call cannot be edited, and continues only with no resume value, True or {"type": "approve"}'


@dataclass(frozen=True)
class Pause:
    """An interrupt for an approval."""

    #: The interrupt's value, with the keys `approval` and `tool`.
    value: Mapping[str, Any]
    #: The decision with which the application has rejected the call, if it has.
    rejection: Mapping[str, Any] | None
    #: True if the call has finished since. Its interrupt stays in the checkpoint.
    is_finished: bool

    @property
    def is_waiting(self) -> bool:
        return self.rejection is None and not self.is_finished


def read_pauses(checkpoint: Any, config: Mapping[str, Any]) -> dict[str, Pause]:
    """Return the pauses in a checkpoint by the id of their LangGraph task. `config` is the running task's."""
    writes = getattr(checkpoint, "pending_writes", None) or ()
    finished = {task for task, channel, _ in writes if channel not in _CONTROL_CHANNELS}
    pauses = {}
    for task, channel, written in writes:
        if channel != "__interrupt__":
            continue
        for interrupt in written if isinstance(written, (list, tuple)) else [written]:
            if isinstance(interrupt.value, dict) and "approval" in interrupt.value:
                rejection = _rejection(_resume_value(interrupt.id, config))
                pauses[task] = Pause(interrupt.value, rejection, task in finished)
    return pauses


def _resume_value(interrupt_id: str, config: Mapping[str, Any]) -> Any:
    """Return the value that `interrupt` would return. Calling it would pause the run if there is none."""
    configurable = config["configurable"]
    by_id = configurable.get("__pregel_resume_map")
    if by_id:
        return by_id.get(interrupt_id)
    # LangGraph keeps a value while a subgraph runs, so it may have answered an earlier interrupt.
    if "|" in configurable["checkpoint_ns"] and step_of(config).run.is_resumed_without_value:
        return None
    return configurable["__pregel_scratchpad"].get_null_resume(False)


def consume_resume_value(config: Mapping[str, Any]) -> None:
    """Prevent a later interrupt of a subgraph from receiving the value that has rejected a call."""
    config["configurable"]["__pregel_scratchpad"].get_null_resume(True)


def _rejection(value: Any) -> Mapping[str, Any] | None:
    """Return the decision that rejects a call, or `None` if the resume value is known to continue it.

    Decisions have either form that LangChain's `HumanInTheLoopMiddleware` accepts. Any other value may be a refusal
    or an edit, so the original call must not run.
    """
    decisions = value.get("decisions", [value]) if isinstance(value, Mapping) else [value]
    for decision in decisions if isinstance(decisions, (list, tuple)) else [decisions]:
        kind = decision.get("type") if isinstance(decision, Mapping) else decision
        if kind == "reject":
            return decision if isinstance(decision, Mapping) else {"type": kind}
        if decision is not None and kind not in _CONTINUING_VALUES:
            return {"message": _NOT_CONTINUED}
    return None
