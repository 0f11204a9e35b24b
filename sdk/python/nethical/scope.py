"""The request scope, which carries the user, the session, business facts and the task's tools to every call in a block.

The scope is a context variable and is read when a call is made, so concurrent requests can share one client
and the same tools.
"""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, replace
from types import EllipsisType
from typing import Any

from . import task
from .errors import Misconfigured
from .request import Options, plain
from .task import Task

#: A user's id, or a mapping with `id` and other attributes.
User = str | Mapping[str, Any]
#: A mapping, or a sync or async function that returns one for a tool's name and arguments.
Facts = Mapping[str, Any] | Callable[[str, dict[str, Any]], Mapping[str, Any] | Awaitable[Mapping[str, Any]]]


@dataclass(frozen=True)
class Scope:
    """The attributes of the current request."""

    user: User | None = None
    session: str | None = None
    facts: Facts | None = None
    #: The names of the facts that identify a call for its approval, or `None` for the cluster's default.
    identifying_facts: tuple[str, ...] | None = None
    #: The tools that may be used for changes, or `None` if no task is declared. They can only be narrowed.
    tools: Task | None = None
    #: The names as this scope and the enclosing ones list them, before their intersection.
    listed: Task = ()
    #: The framework's name for the acting agent. Adapters set it.
    sub_agent: str | None = None
    #: The agent and the data subject of the tool call whose result is being inspected.
    agent: str | None = None
    data_subject: str | None = None
    #: True if a model or tool, not the user, writes the input of runs that start in this scope.
    delegated: bool = False
    #: True if calls need a decision even if their client fails open.
    fail_closed: bool = False
    #: True inside a scope that the application opened, and false if only adapters have set attributes.
    is_open: bool = False

    @property
    def user_id(self) -> str | None:
        """The user's id, without other attributes."""
        return self.user["id"] if isinstance(self.user, Mapping) else self.user

    def nested(self, user: User | EllipsisType, session: str | None, facts: Facts | None, delegated: bool) -> Scope:
        """Validate the attributes of an inner scope, and inherit the omitted ones unless its user differs."""
        if session is not None and not (session and isinstance(session, str)):
            raise Misconfigured(f"the session is {session!r}: pass the conversation's id as a non-empty string")

        inner = replace(self, delegated=self.delegated or delegated, is_open=True)
        # `None` usually means that a lookup failed, so it must not select the enclosing scope's user.
        if not isinstance(user, EllipsisType):
            inner = replace(inner, user=_checked_user(user))
        if self.user_id not in (None, inner.user_id):
            inner = replace(inner, session=None, facts=None, identifying_facts=None)
        if facts is not None:
            inner = replace(inner, facts=facts if callable(facts) else _json_object(facts, "`facts`"))
            # An inherited list would omit the names of the new facts, which could then change after an approval.
            inner = replace(inner, identifying_facts=None)
        return replace(inner, session=session or inner.session)

    def identified_by(self, names: Iterable[str]) -> Scope:
        """Return this scope with the names of its identifying facts."""
        listed = tuple(names) if isinstance(names, Iterable) and not isinstance(names, str) else None
        if listed is None or not all(isinstance(name, str) for name in listed):
            raise Misconfigured(f'`identifying_facts` is {names!r}: pass a list of names, such as ["order_id"]')
        return replace(self, identifying_facts=tuple(sorted(listed)))

    def narrowed(self, tools: Task | None) -> Scope:
        """Return this scope with only those of its tools that `tools` also permits."""
        return replace(self, tools=task.intersection(self.tools, tools))

    def for_action(self, options: Options) -> Scope:
        """Return the scope of an action. If the action names a different user, it gets no session or facts."""
        user = (options.get("context") or {}).get("user")
        user_id = user.get("id") if isinstance(user, Mapping) else user
        if user_id is None or self.user_id in (None, user_id):
            return self
        return replace(self, user=user, session=None, facts=None, identifying_facts=None)

    def for_result(self, request: Mapping[str, Any]) -> Scope:
        """Return the scope of a call's result or error, with its request's agent, session, user and data subject."""
        context = request.get("context") or {}
        scope = replace(self, agent=request.get("agent_id"), session=request.get("session"))
        return replace(scope, user=context.get("user"), data_subject=context.get("data_subject"))

    def added_to(self, request: dict[str, Any]) -> dict[str, Any]:
        """Add the scope to a request's context. Its own values take precedence, but can only narrow the task."""
        context = dict(request.get("context") or {})
        own_task = context.pop("task", None)
        tools = task.intersection(self.tools, None if own_task is None else task.from_context(own_task))
        if tools is not None:
            context["task"] = {"tools": list(tools)}

        if self.identifying_facts is not None and "kind" in request:
            context["call_identity"] = {"facts": list(self.identifying_facts), **(context.get("call_identity") or {})}

        own = context.get("user")
        if self.user and own is None:
            context["user"] = self.user
        elif self.user and isinstance(own, Mapping):
            attributes = self.user if isinstance(self.user, Mapping) else {"id": self.user}
            context["user"] = {**attributes, **own}
        if self.sub_agent:
            context.setdefault("sub_agent", self.sub_agent)
        if self.data_subject:
            context.setdefault("data_subject", self.data_subject)
        return request | {"context": context} if context else request


_current: ContextVar[Scope] = ContextVar("nethical_scope", default=Scope())


def current() -> Scope:
    """Return the scope of the running task or thread."""
    return _current.get()


@contextmanager
def entered(scope: Scope) -> Iterator[None]:
    """Make `scope` the current scope for a block."""
    token = _current.set(scope)
    try:
        yield
    finally:
        # An abandoned generator is closed in another context, in which there is nothing to restore.
        with suppress(ValueError):
            _current.reset(token)


def changed(**changes: Any) -> AbstractContextManager[None]:
    """Replace attributes of the current scope for a block, without validation."""
    return entered(replace(current(), **changes))


def within(tools: Task | None) -> AbstractContextManager[None]:
    """Narrow the current scope's task to `tools` for a block."""
    return entered(current().narrowed(tools))


def failing_closed(condition: bool = True) -> AbstractContextManager[None]:
    """Disable `fail_open` for a block if `condition` is true. An inner block cannot enable it again."""
    return changed(fail_closed=condition or current().fail_closed)


def with_facts(tool: str, args: Mapping[str, Any] | None, options: Options) -> Options:
    """Add the scope's facts to an action's options. Raises `Misconfigured` if the callback fails."""
    facts: Any = _applicable_facts(options)
    if facts is None:
        return options
    if callable(facts):
        copy = _copied(args)
        with _calling_back(tool):
            facts = facts(tool, copy)
            if inspect.isawaitable(facts):
                facts = _wait_for(tool, facts)
    return _add_facts(tool, facts, options)


async def awith_facts(tool: str, args: Mapping[str, Any] | None, options: Options) -> Options:
    """The `async` version of `with_facts`, which runs the callback in the caller's event loop."""
    facts: Any = _applicable_facts(options)
    if facts is None:
        return options
    if callable(facts):
        copy = _copied(args)
        with _calling_back(tool):
            facts = facts(tool, copy)
            if inspect.isawaitable(facts):
                facts = await facts
    return _add_facts(tool, facts, options)


def _applicable_facts(options: Options) -> Facts | None:
    """Return the scope's facts for an action. A callback does not apply to model calls."""
    facts = current().for_action(options).facts
    if callable(facts) and options.get("kind") == "model_call":
        return None
    return facts


def _copied(args: Mapping[str, Any] | None) -> dict[str, Any]:
    return {name: plain(value, name) for name, value in (args or {}).items()}


def _add_facts(tool: str, facts: Any, options: Options) -> Options:
    checked = _json_object(facts, f"the result of the `facts` callback for {tool!r}")
    context = options.get("context") or {}
    own = _json_object(context.get("facts", {}), "`context.facts`")
    return {**options, "context": {**context, "facts": checked | own}}


@contextmanager
def _calling_back(tool: str) -> Iterator[None]:
    try:
        # The callback may call a guarded function, which must not invoke the callback again.
        with changed(facts=None):
            yield
    except Misconfigured:
        raise
    except Exception as error:
        # The error's own message is left out, because a model or an MCP client may read this one.
        raise Misconfigured(
            f"the `facts` callback raised {type(error).__name__} for {tool!r}, so the tool did not run: "
            "handle the error in the callback, and omit facts that are unknown"
        ) from error


def _wait_for(tool: str, facts: Awaitable[Any]) -> Any:
    async def wait() -> Any:
        return await facts

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return asyncio.run(wait())
    if inspect.iscoroutine(facts):
        facts.close()
    raise Misconfigured(
        f"{tool!r} blocks the event loop, so it cannot wait for an async `facts` callback: "
        "make the tool async, or the callback synchronous"
    )


def _checked_user(user: User) -> User:
    user_id = user.get("id") if isinstance(user, Mapping) else user
    if not user_id or not isinstance(user_id, str):
        raise Misconfigured(f"the user's id is {user_id!r}: pass a non-empty string, or a mapping with one as `id`")
    return user if isinstance(user, str) else _json_object(user, "`user`")


def _json_object(mapping: Any, what: str) -> dict[str, Any]:
    """Return a copy of a mapping as JSON data."""
    if not isinstance(mapping, Mapping):
        raise Misconfigured(f"{what} has the type {type(mapping).__name__}: use a mapping, which may be empty")
    copy = {}
    for name, value in mapping.items():
        try:
            copy[str(name)] = plain(value, name)
            json.dumps(copy[str(name)], allow_nan=False)
        except (ValueError, RecursionError):
            raise Misconfigured(
                f"{name!r} in {what} is not JSON data: use strings, finite numbers, booleans, lists or mappings"
            ) from None
    return copy
