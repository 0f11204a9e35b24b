"""The client, which requests a decision from the cluster before an agent performs an action."""

from __future__ import annotations

import copy
import dataclasses
import logging
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from types import EllipsisType
from typing import TYPE_CHECKING, Any, TypeVar, overload
from urllib.parse import quote

from . import task, tracing
from .asynchronous import AsyncNethical
from .backoff import pauses
from .cluster import Cluster
from .decision import Decision, Denied, Unreadable, has_reason, read, repeated
from .errors import Misconfigured, NethicalError, Refused, ToolFailed, Unavailable, Withheld
from .fail_open import FailOpen
from .node import Reply
from .permit import Permit, cancel_or_log, settle_or_log
from .profile import connection
from .request import Options, action, announced, inspectable, new_id, plain, result_context, with_ttl
from .scope import Facts, Scope, User, current, entered, failing_closed, with_facts
from .tool import governed

if TYPE_CHECKING:
    from typing_extensions import Unpack

C = TypeVar("C")
F = TypeVar("F", bound=Callable[..., Any])

_LOG = logging.getLogger("nethical")


class Nethical:
    """A client for a Nethical cluster. It is thread-safe and can still be used after a fork.

    Omitted settings are read from the environment variables `NETHICAL_ENDPOINT` (a comma-separated list),
    `NETHICAL_TOKEN`, `NETHICAL_TENANT` and `NETHICAL_AGENT`, and then from the profile that
    `nethical hook install` saves.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        tenant: str | None = None,
        agent: str | None = None,
        session: str | None = None,
        key: str | None = None,
        supported_obligations: Iterable[str] = (),
        approval_wait: float = 0.0,
        deadline: float = 15.0,
        attempt: float = 2.5,
        ttl_s: int = 600,
        fail_open: bool = False,
    ) -> None:
        """Create a client for the given endpoints, tenant and agent.

        - `session`: the default session of a program with one conversation. Adapters ignore it; see `scope`.
        - `supported_obligations`: the policy obligations that your program fulfils, such as `sandbox`.
        - `approval_wait`: how long tools wait for a person to approve an action, in seconds.
        - `deadline`: the maximum time to obtain a decision, including retries, in seconds.
        - `attempt`: the timeout of a single attempt, in seconds, after which the client tries another node.
        - `ttl_s`: the lifetime of the reservation for a model call or tool call, in seconds (at most 3600).
        - `fail_open`: allow actions without a decision while the whole cluster is down, and log each of them.
        """
        if not isinstance(fail_open, bool):
            raise Misconfigured(f"`fail_open` is {fail_open!r}: pass True or False")
        found = connection(endpoints, key, tenant)
        self._cluster = Cluster(found.endpoints, found.key, deadline, attempt, found.ca, detect_outages=fail_open)
        self._fail_open = FailOpen() if fail_open else None
        self._key = found.key
        self.tenant = found.tenant
        # The tenant can be omitted if there is an API key, because the key identifies its tenant.
        if not self.tenant and not found.key:
            raise Misconfigured("no tenant: pass `tenant` or set NETHICAL_TENANT")
        self.agent = agent or os.environ.get("NETHICAL_AGENT")
        self.session = session
        self.approval_wait = approval_wait
        self.ttl_s = ttl_s
        #: Set when the cluster has responded that this API key is not permitted to report costs.
        self.costs_refused = threading.Event()
        #: Set once this client or one of its copies has opened a scope with a user or a session.
        self._uses_scopes = threading.Event()
        #: Set once this client or one of its copies has opened a scope with `tools`.
        self._uses_tasks = threading.Event()
        #: Decorators and adapters add their tools, so that a misspelled name in a task can be reported.
        self.guarded_tools = task.GuardedTools()
        self._supported_obligations = frozenset(supported_obligations)
        # The node's deadline is 90% of the attempt timeout, so that it responds before the client tries another node.
        self._node_wait_ms = max(int(attempt * 900), 1)

    def for_agent(self, agent: str) -> Nethical:
        """Return a copy of this client for another agent. The copy shares this client's connections."""
        other = copy.copy(self)
        other.agent = agent
        return other

    def has_same_tenant(self, other: object) -> bool:
        """Return whether another client names the same tenant or, if neither names one, has the same API key."""
        return isinstance(other, Nethical) and (self.tenant or self._key) == (other.tenant or other._key)

    @contextmanager
    def scope(
        self, *, user: User | EllipsisType = ..., session: str | None = None, facts: Facts | None = None,
        identifying_facts: Iterable[str] | None = None, tools: Iterable[object] | EllipsisType = ...,
        delegated: bool = False, fail_closed: bool = False,
    ) -> Iterator[None]:  # fmt: skip
        """Describe the request that a `with` block serves, for all clients, decorators and adapters.

        - `user`: the end user's id, or a mapping with `id` and attributes. Rules read it as `context.user`.
        - `session`: the conversation's id. It must be unique among all users of the agent.
        - `facts`: a mapping, or a sync or async function `(tool, args)` that returns one for each tool call.
          Rules read it as `context.facts`.
        - `identifying_facts`: the names of the facts that identify a call. The others may change after an approval,
          unless an escalating rule reads them. A nested scope with its own `facts` does not inherit the names.
        - `tools`: the tools that the task may use for changes, as functions, a framework's tool objects, or names in
          which `*` matches any characters. With `[]`, the task only reads. Rules read it as `context.task`.
        - `delegated`: the input of runs in the block is not the user's text, so adapters do not report it.
        - `fail_closed`: calls in the block need a decision even if the client has `fail_open`.

        A nested scope inherits omitted values, but not the session or facts of a different user. It can only
        narrow `tools`. Raises `Misconfigured` for a malformed value, including `user=None` and `tools=None`.

        Once a client has opened a scope with a user, a session or tools, its calls outside any scope raise
        `Misconfigured`.
        """
        if user is not ... or session:
            self._uses_scopes.set()
        inner = current().nested(user, session, facts, delegated)
        if identifying_facts is not None:
            inner = inner.identified_by(identifying_facts)
        if tools is not ...:
            listed = task.parse(tools)
            inner = dataclasses.replace(inner.narrowed(listed), listed=inner.listed + listed)
            self._uses_tasks.set()
        with entered(inner), failing_closed(fail_closed):
            yield

    def _session(self, scope: Scope) -> str | None:
        """Return a scope's session. Users never share the client's default session."""
        return scope.session or (None if scope.user else self.session)

    def _check_scope(self, session: str | None) -> None:
        """Raise `Misconfigured` if a call appears to have lost its scope. `session` is the call's own."""
        scope = current()
        if self._uses_scopes.is_set() and not (scope.is_open or scope.user or session or self.session):
            raise Misconfigured(
                "this call is outside any scope, although the client uses scopes: in a thread pool, submit "
                "`contextvars.copy_context().run`; for work without a user, open `scope(session=…)`"
            )

    def _scoped(self, scope: Scope, request: dict[str, Any]) -> dict[str, Any]:
        """Add a scope to a request. Raises `Misconfigured` if the request appears to have lost its task."""
        request = scope.added_to(request)
        # A session does not replace a task, as it does a user. A task does not restrict model calls.
        is_lost = not scope.is_open and "task" not in request.get("context", {})
        if is_lost and self._uses_tasks.is_set() and request.get("kind") != "model_call":
            raise Misconfigured(
                "this call is outside any scope, although the client declares a task's tools: in a thread pool, submit "
                "`contextvars.copy_context().run`; for work that may use any tool, open `scope()` without `tools`"
            )
        return request

    @property
    def aio(self) -> AsyncNethical:
        """The `async` interface of this client."""
        return AsyncNethical(self)

    def name(self) -> str:
        """Return the agent's name. Raises `Misconfigured` if no agent is configured."""
        if not self.agent:
            raise Misconfigured("no agent name: pass `agent` or set NETHICAL_AGENT")
        return self.agent

    def decide(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Decision:
        """Request a decision for an action.

        The decision is falsy if the action is denied, or if it may run only with different `args`. Raises
        `Unavailable` if no node returns a decision in time, and `Refused` if the cluster rejects the
        request itself.
        """
        self._check_scope(options.get("session"))
        own: Options = {}
        if self.agent:
            own["agent"] = self.agent
        merged: Options = {**own, **with_facts(name, args, options)}
        scope = current().for_action(options)
        if session := options.get("session") or self._session(scope):
            merged["session"] = session
        if cost := options.get("cost"):
            merged["cost"] = with_ttl(cost, self.ttl_s)
        is_shared = merged.pop("shares_approval", False)
        request = self._scoped(scope, action(self.tenant, name, args, **merged))
        self.guarded_tools.warn_of_unknown(scope.listed, name)
        return self._submit(request | {"options": {"deadline_ms": self._node_wait_ms}}, is_shared)

    def action(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Permit:
        """Authorize a block of code: `with guard.action("refund", {"cents": 500}) as permit: …`.

        The block runs only if the action is allowed. Reserved costs are settled when the block exits.
        """
        return Permit(self, name, args, options)

    def authorize(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Decision:
        """Request a decision, and return it if the action is allowed. Raises `Denied` otherwise.

        If the action requires approval, wait up to `approval_wait` seconds for a person to approve it.
        """
        decision = self.decide(name, args, **options)
        if decision.approval and self.approval_wait > 0:
            return self.wait_for_approval(decision, self.approval_wait)
        return decision.check()

    def wait_for_approval(self, decision: Decision, timeout: float = 3600.0) -> Decision:
        """Wait for a person to approve an action, and return the decision that allows it.

        Raises `Denied` if the request is denied, expires or is cancelled, and `NeedsApproval` if it is still
        pending after `timeout` seconds.
        """
        for pause in pauses(timeout):
            if not decision.approval:
                break
            time.sleep(pause)
            decision = self.resubmit(decision)
        return decision.check()

    def resubmit(self, decision: Decision) -> Decision:
        """Submit an escalated action again. Returns `decision` if its approval is still pending."""
        request = {**decision.request, "request_id": new_id()}
        if decision.approval:
            request["approval"] = decision.approval
        with failing_closed():
            # This call has not run, so only an identical one can have used its approval.
            return decision if self._still_waits(request) else self._submit(request, is_shared=True)

    def _submit(self, request: Mapping[str, Any], is_shared: bool) -> Decision:
        """Request a decision for an action, which may name the approval request for which it has paused."""
        decision = self._decided("/v1/decisions", request)
        named = request.get("approval")
        if not named:
            return decision

        if decision.approval not in (None, named):
            cancel_or_log(self, named, f"superseded by approval {decision.approval}")
        if has_reason(decision.answer, "approval-ended"):
            unnamed = {field: value for field, value in request.items() if field != "approval"}
            if self._was_ended_by_identical_call(named, unnamed, is_shared):
                with failing_closed():
                    return self._decided("/v1/decisions", unnamed | {"request_id": new_id()})
        return decision

    def _was_ended_by_identical_call(self, approval: str, unnamed: Mapping[str, Any], is_shared: bool) -> bool:
        """Return whether another call has used the request, or has replaced it with one that covers this call."""
        try:
            state = self.get_approval(approval)["state"]
        except Refused:
            return False  # The request is no longer stored.
        if state == "used":
            return is_shared
        return state == "cancelled" and self._still_waits(unnamed)

    def _still_waits(self, request: Mapping[str, Any]) -> bool:
        """Check whether an approval is still pending, using a dry run, which records nothing and permits no action."""
        dry_run = {**request, "request_id": new_id(), "options": {**request["options"], "mode": "dry_run"}}
        try:
            answer = self._cluster.ask("/v1/decisions", dry_run, dry_run["request_id"], lambda reply: reply.body)
        except Refused:
            return False  # This node does not support dry runs.
        return has_reason(answer, "approval-pending")

    def get_approval(self, approval: str) -> Mapping[str, Any]:
        """Return an approval request that this API key has opened, with its `state` and `expires_at_ns`.

        Raises `Refused` if the request does not exist or belongs to another key.
        """
        return self._ask_about_approval("GET", quote(approval, safe=""), None)

    def cancel_approval(self, approval: str, reason: str | None = None) -> Mapping[str, Any]:
        """Cancel an approval request that this API key has opened, and return it.

        Raises `Refused` unless the request is pending, approved but unused, or already cancelled.
        """
        body = {"reason": reason} if reason else {}
        return self._ask_about_approval("POST", f"{quote(approval, safe='')}/cancel", body)

    def _ask_about_approval(self, method: str, path: str, body: Mapping[str, Any] | None) -> Mapping[str, Any]:
        about = {"tenant": self.tenant, "agent_id": self.agent}
        return self._cluster.ask(f"/v1/approvals/{path}", body, new_id(), _approval, method, about)

    def observe(self, source: str, content: Any, *, user: bool = False, session: str | None = None) -> Decision:
        """Submit content for inspection before the agent reads it.

        If the decision is falsy, do not pass the content to the model. `source` identifies where the
        content came from, such as a tool, a web page or a mailbox. Set `user` if the user wrote the
        content.
        """
        return self._observed(source, content, session, {"from": "user" if user else "external"})

    def _observed(self, source: str, content: Any, session: str | None, more: Mapping[str, Any]) -> Decision:
        self._check_scope(session)
        about = ({"tenant": self.tenant} if self.tenant else {}) | {
            "agent_id": current().agent or self.name(), "source": source,
            "session": session or self._session(current()) or "", **more,
        }  # fmt: skip
        request = about | {"request_id": new_id(), "content": plain(content, "content")}
        return self._decided("/v1/observations", self._scoped(current(), request))

    def check_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False, origin: str = "external",
    ) -> None:  # fmt: skip
        """Submit a tool's result for inspection before the agent reads it.

        `args` are the arguments of the tool call. Set `failed` if the result is an error. `origin` is the
        observation's field `from`, such as `interim_result` if the tool has not finished. Raises `Withheld`
        unless the agent may read the result unchanged.
        """
        self._screened(tool, result, session, result_context(args, failed), can_replace=False, origin=origin)

    def filter_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False,
    ) -> Any:  # fmt: skip
        """Submit a tool's result for inspection, and return either the result or a redacted copy.

        A redacted copy is JSON data, whatever the result's type, and includes a notice that tells the model about
        the redaction. A value without a JSON form is inspected and returned as its `str()`. Raises `Withheld` if
        the agent may not read the result, or if it is larger than 3 MiB.
        """
        return self._screened(tool, result, session, result_context(args, failed), can_replace=True)

    def check_error(
        self, tool: str, error: Exception, session: str | None = None, *, args: Mapping[str, Any] | None = None
    ) -> None:
        """Submit the message of a tool's exception for inspection, because frameworks show it to the model.

        Returns normally if the caller may re-raise the original. Raises `ToolFailed` if the message had to
        be redacted, and `Withheld` if the agent may not read it.
        """
        if isinstance(error, NethicalError):
            return
        text = f"{type(error).__name__}: {error}"
        shown = self.filter_result(tool, text, session, args=args, failed=True)
        if shown != text:
            raise ToolFailed(shown) from None

    def _screened(
        self, tool: str, result: Any, session: str | None, context: Any, can_replace: bool, origin: str = "external"
    ) -> Any:
        try:
            result = inspectable(result) if can_replace else result
            decision = self._observed(tool, result, session, {"from": origin, "context": context}).check()
            if decision:
                return result
            if can_replace and "content" in decision.args:
                notice = decision.answer["transform"].get("notice")
                return announced(decision.args["content"], notice) if notice else decision.args["content"]
            text = f"Denied: the content must be redacted but cannot be replaced (decision {decision.decision_id})."
            raise Denied(dataclasses.replace(decision, allowed=False, text=text))
        except NethicalError as error:
            raise Withheld(error) from error

    def settle(self, decision: Decision, used: Mapping[str, float] | None = None) -> None:
        """Report the actual usage of an action with reserved costs. `None` releases the whole reservation."""
        self.send_outcome(decision, {"release": True} if used is None else {"used": dict(used)})

    def send_outcome(self, decision: Decision, outcome: Mapping[str, Any]) -> None:
        """Settle an action with a body of `POST /v1/decisions/{id}/outcome`, such as a model's `usage`.

        Raises `Refused` if the cluster rejects the outcome, and `Unavailable` if no node responds. With
        `fail_open`, an outage is only logged.
        """
        if decision.failed_open:
            return
        path = f"/v1/decisions/{decision.decision_id}/outcome"
        try:
            self._cluster.ask(path, outcome, decision.request_id, _settled, about=decision.request)
        except Unavailable as error:
            if not error.is_outage:
                raise
            _LOG.error("failed to settle decision %s with %s: %s", decision.decision_id, outcome, error.why)

    @overload
    def tool(self, function: F, /) -> F: ...

    @overload
    def tool(
        self, /, *, name: str | None = None, unseen: Iterable[str] = (), observe: bool = False,
        **options: Unpack[Options],
    ) -> Callable[[F], F]: ...  # fmt: skip

    def tool(
        self, function: F | None = None, /, *, name: str | None = None, unseen: Iterable[str] = (),
        observe: bool = False, **options: Unpack[Options],
    ) -> F | Callable[[F], F]:  # fmt: skip
        """Decorate a sync or async function so that each call runs only if the cluster allows it.

        `name` defaults to the function's name, and is required for a method such as `_run` or `forward`.
        `unseen` lists arguments that contain no data, such as connections, and are not sent to the cluster.
        If `observe` is true, the function's result or exception is also inspected before the agent reads
        it, and is redacted if the policy requires it. A generator function is authorized when iteration
        starts, and each of its items is inspected separately.
        """
        wrap = partial(governed, self, name=name, unseen=frozenset(unseen), observe=observe, options=options)
        return wrap if function is None else wrap(function)

    def wrap(self, client: C, *, ungoverned: Iterable[str] = ()) -> C:
        """Return a copy of an OpenAI or Anthropic client whose model calls are authorized and metered.

        The copy rejects requests whose cost it cannot meter, unless their path is listed in `ungoverned`.
        """
        from .providers import wrap

        return wrap(self, client, tuple(ungoverned))  # type: ignore[no-any-return]

    def langchain(self, *, observe: bool = True) -> Any:
        """Return middleware for LangChain and LangGraph: `create_agent(…, middleware=[…])`."""
        from .langchain import middleware

        return middleware(self, observe)

    def openai(self, agent: F, *, observe: bool = True, ungoverned: Iterable[str] = ()) -> F:
        """Add authorization to an agent of the OpenAI Agents SDK and to all agents that it can hand off to."""
        from .openai_agents import govern

        govern(self, agent, observe, frozenset(ungoverned))
        return agent

    def mcp(self, server: str, *, observe: bool = False) -> Any:
        """Return an extension for MCP servers: `MCPServer("travel", extensions=[…])`."""
        from .mcp_server import extension

        return extension(self, server, observe)

    def _decided(self, path: str, request: Mapping[str, Any]) -> Decision:
        decision = self._fail_open.decide(path, request, self._ask) if self._fail_open else self._ask(path, request)
        tracing.note(decision)
        if decision.is_reserved and not decision.allowed:
            # The cluster allowed the action, but this program cannot meet its conditions, so it will not run.
            settle_or_log(self, decision, None)
            return dataclasses.replace(decision, is_reserved=False)
        return decision

    def _ask(self, path: str, request: Mapping[str, Any]) -> Decision:
        def parse_reply(reply: Reply) -> Decision:
            if reply.status == 200:
                return read(reply.body, request, self._supported_obligations)
            return repeated(reply.body, request)

        return self._cluster.ask(path, request, str(request["request_id"]), parse_reply)


def _approval(reply: Reply) -> Mapping[str, Any]:
    if not isinstance(reply.body.get("state"), str):
        raise Unreadable("the response is not an approval request")
    return reply.body


def _settled(reply: Reply) -> None:
    if reply.body.get("state") not in ("committed", "released", "late"):
        raise Unreadable("the response is not a settlement")
