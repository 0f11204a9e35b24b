"""Links each step of a LangGraph graph to the input of its outermost graph.

Middleware sees only the graph's state, in which summaries and instructions to sub-agents are also human
messages. Only the outermost graph's input is known to come from the application, and only callbacks see it.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import convert_to_messages
from langchain_core.tracers.context import register_configure_hook

from .run import Run


@dataclass(frozen=True)
class Step:
    """A running graph, node or tool."""

    run: Run
    #: True if the enclosing node was started for exactly one tool call, with `Send`.
    has_own_task: bool = False


class _Tracker(BaseCallbackHandler):
    """Keeps the steps that are in progress. It sends nothing to the cluster."""

    run_inline = True
    ignore_llm = True
    ignore_chat_model = True

    def __init__(self) -> None:
        self.steps: dict[UUID | None, Step] = {}

    def on_chain_start(self, serialized: Any, inputs: Any, *, run_id: UUID, **details: Any) -> None:
        parent = self.steps.get(details.get("parent_run_id"))
        metadata = details.get("metadata") or {}
        if parent:
            is_node = any(tag.startswith("graph:step:") for tag in details.get("tags") or ())
            self.steps[run_id] = Step(parent.run, _is_one_call(inputs)) if is_node else parent
        elif "langgraph_node" in metadata:
            # A tracer has hidden the link to the outer graph.
            self.steps[run_id] = Step(Run(has_history=True))
        elif "ls_integration" in metadata:  # Graphs set this key, and plain chains do not.
            self.steps[run_id] = Step(_run(inputs))

    def on_tool_start(self, serialized: Any, input_str: str, *, run_id: UUID, **details: Any) -> None:
        self.steps[run_id] = self.steps.get(details.get("parent_run_id")) or Step(Run(has_history=True))

    def _end(self, *_: Any, run_id: UUID, **__: Any) -> None:
        self.steps.pop(run_id, None)

    on_chain_end = on_chain_error = on_tool_end = on_tool_error = _end


_tracker = _Tracker()
register_configure_hook(ContextVar("nethical_tracker", default=_tracker), inheritable=True)


def step_of(config: Mapping[str, Any]) -> Step:
    """Return the step that received `config`. Outside a graph, the input and the history are unknown."""
    run_id = getattr(config.get("callbacks"), "parent_run_id", None)
    return _tracker.steps.get(run_id) or Step(Run(has_history=True))


def _run(inputs: Any) -> Run:
    given: Any = inputs.get("messages") if isinstance(inputs, Mapping) else getattr(inputs, "messages", inputs)
    try:
        messages = convert_to_messages(given if isinstance(given, list) else [given])
    except (ValueError, TypeError, KeyError, NotImplementedError):
        run = Run(has_history=True)  # The graph is resuming, or has another kind of input.
        run.is_resumed_without_value = inputs is None
        return run

    # LangChain marks the human messages that it generates, such as summaries, with `lc_source`.
    roles = [one.additional_kwargs.get("lc_source") or one.type for one in messages]
    return Run([("user" if role == "human" else role, one.content) for role, one in zip(roles, messages)])


def _is_one_call(inputs: Any) -> bool:
    if isinstance(inputs, list):
        return len(inputs) == 1 and isinstance(inputs[0], dict) and inputs[0].get("type") == "tool_call"
    return isinstance(inputs, dict) and inputs.get("__type") == "tool_call_with_context"
