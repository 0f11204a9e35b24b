"""The state that framework adapters keep for one run of an agent, including its sub-agents."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Mapping, Sequence
from typing import Any

from . import scope, task
from .decision import Denied
from .errors import Misconfigured
from .interface import Client

_INSTRUCTION_ROLES = ("system", "developer")


class Run:
    """Reports the user's new messages, and provides a session if the application names none."""

    def __init__(self, messages: Sequence[tuple[str, Any]] = (), *, has_history: bool = False) -> None:
        """Start a run in the current scope. `messages` is its input, as pairs of role and content."""
        self.user_id = scope.current().user_id
        #: The task in which the run started. A paused run saves it, so that resuming cannot drop or widen it.
        self.tools = scope.current().tools
        #: True if the run continues an earlier one, whose taint a new session would lose.
        self.has_history = has_history
        #: True if LangGraph continues the run with the input `None`.
        self.is_resumed_without_value = False
        self._id = uuid.uuid4()
        self._lock = threading.Lock()
        #: The number of prompts that have been reported, by agent and session.
        self._reported: dict[tuple[str, str | None], int] = {}

        self._prompts: list[str] = []
        for role, content in reversed(messages):
            if role not in ("user", *_INSTRUCTION_ROLES):
                self.has_history = True
                break
            if role == "user" and not scope.current().delegated and (text := _text(content)):
                self._prompts.insert(0, text)

    def restore_task(self, saved: Any) -> None:
        """Narrow the rest of a resumed run to the task that it paused in, unless the scope has that task again."""
        if saved is not None and task.parse(saved) != scope.current().tools:
            self.tools = task.intersection(self.tools, task.parse(saved))

    def session(self, conversation: str | None) -> str | None:
        """Return the scope's session, or the framework's conversation id, or else this run's own id.

        A run with a user gets no id of its own, because the cluster then keeps the user's taint across runs.
        """
        current = scope.current()
        return current.session or conversation or (None if current.user else f"run-{self._id}")

    def check_session(self, conversation: str | None, setting: str) -> None:
        """Raise `Misconfigured` if a tool call would be decided without the history of its conversation."""
        if self.has_history and not (scope.current().session or conversation or scope.current().user):
            raise Misconfigured(
                "this run may continue an earlier conversation, but has no session: "
                f"run every turn inside `with guard.scope(session=…)`, or set {setting}"
            )

    def is_for_current_user(self) -> bool:
        """Return false if the application has opened a scope for a different user since the run started."""
        return self.user_id in (None, scope.current().user_id)

    def report_prompts(self, client: Client) -> None:
        """Report each new user message once to the current session. Raises `Denied` if the cluster blocks one."""
        if not self.is_for_current_user():
            return
        key = (client.name(), scope.current().session or scope.current().user_id)
        # Parallel tool calls wait here, so that none is decided before the cluster has seen the messages.
        with self._lock, scope.changed(sub_agent=None):
            for prompt in self._prompts[self._reported.setdefault(key, 0) :]:
                decision = client.observe("prompt", prompt, user=True)
                if decision.approval:
                    raise Denied(decision)  # The run must not pause, because resuming skips its messages.
                decision.check()
                self._reported[key] += 1


def _text(content: Any) -> str:
    """Return the text of a message, without attachments and tool results, which the user did not write."""
    if isinstance(content, list):
        return "\n".join(filter(None, map(_text, content)))
    if isinstance(content, Mapping) and content.get("type") in ("text", "input_text"):
        return _text(content.get("text"))
    return content if isinstance(content, str) else ""
