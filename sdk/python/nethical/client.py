"""The client: asks a cluster before an agent acts."""

from __future__ import annotations

import dataclasses
import os
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, overload

from . import tracing
from .asynchronous import AsyncNethical
from .backoff import pauses
from .cluster import Cluster
from .decision import Decision, Denied, Unreadable, read, repeated
from .errors import Misconfigured, NethicalError, Refused, ToolFailed, Withheld
from .node import Reply
from .permit import Permit
from .request import Options, action, new_id, parts, plain, result_context
from .tool import governed

if TYPE_CHECKING:
    from typing_extensions import Unpack

C = TypeVar("C")
F = TypeVar("F", bound=Callable[..., Any])


class Nethical:
    """A client of a cluster. Threads may share it, and it survives a fork.

    What is left out is read from `NETHICAL_ENDPOINT` (separated by commas), `NETHICAL_TOKEN`,
    `NETHICAL_TENANT` and `NETHICAL_AGENT`.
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
    ) -> None:
        """Name the nodes, the tenant and the agent.

        `supported_obligations` lists obligations of policies that your program meets, such as `sandbox`. Tools wait
        `approval_wait` seconds for a person to approve. `deadline` is the longest time for a
        decision in seconds, and `attempt` the time after which another node is asked. The
        reservation of a model call or a tool expires after `ttl_s` seconds, at most 3600.
        """
        given = endpoints or os.environ.get("NETHICAL_ENDPOINT") or "http://127.0.0.1:8001"
        nodes = [node for node in given.split(",") if node.strip()] if isinstance(given, str) else list(given)
        key = key or os.environ.get("NETHICAL_TOKEN")
        self._cluster = Cluster(nodes, key, deadline, attempt)
        self.tenant = tenant or os.environ.get("NETHICAL_TENANT")
        # A key has its tenant.
        if not self.tenant and not key:
            raise Misconfigured("name the tenant: Nethical(…, tenant='airline') or NETHICAL_TENANT")
        self.agent = agent or os.environ.get("NETHICAL_AGENT")
        self.session = session
        self.approval_wait = approval_wait
        self.ttl_s = ttl_s
        #: Set once the cluster has said that this key may not state costs.
        self.costs_refused = threading.Event()
        self._supported_obligations = frozenset(supported_obligations)
        # A node answers before this client turns to another one.
        self._node_wait_ms = max(int(attempt * 900), 1)

    def for_agent(self, agent: str, session: str | None = None) -> Nethical:
        """Return this client for another agent or session. Both share their connections."""
        other = object.__new__(type(self))
        other.__dict__ |= self.__dict__ | {"agent": agent, "session": session or self.session}
        return other

    @property
    def aio(self) -> AsyncNethical:
        """This client for `async` code."""
        return AsyncNethical(self)

    def name(self) -> str:
        """Return the agent's name. Raises `Misconfigured` if there is none."""
        if not self.agent:
            raise Misconfigured("name the agent: Nethical(…, agent='booking-bot') or NETHICAL_AGENT")
        return self.agent

    def decide(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Decision:
        """Ask if an action may run. The decision is false if it may not, or only with other `args`.

        Raises `Unavailable` if nobody decides, and `Refused` if the request is wrong.
        """
        own: Options = {}
        if self.agent:
            own["agent"] = self.agent
        if self.session:
            own["session"] = self.session
        said: Options = {**own, **options}
        request = action(self.tenant, name, args, **said)
        return self._decided("/v1/decisions", request | {"options": {"deadline_ms": self._node_wait_ms}})

    def action(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Permit:
        """Guard a block: `with guard.action("refund", {"cents": 500}) as permit: …`.

        The block runs only if the action is allowed. Reserved costs are settled at its end.
        """
        return Permit(self, name, args, options)

    def authorize(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Decision:
        """Return the decision that allows an action, or raise `Denied`.

        Waits for a person if the client has an `approval_wait`.
        """
        decision = self.decide(name, args, **options)
        if decision.approval and self.approval_wait > 0:
            return self.wait_for_approval(decision, self.approval_wait)
        return decision.check()

    def wait_for_approval(self, decision: Decision, timeout: float = 3600.0) -> Decision:
        """Wait until a person has approved an action, and return the decision that allows it.

        Raises `Denied` if the answer is no, and `NeedsApproval` if there is none in time.
        """
        for pause in pauses(timeout):
            if not decision.approval:
                break
            time.sleep(pause)
            decision = self.resubmit(decision)
        return decision.check()

    def resubmit(self, decision: Decision) -> Decision:
        """Ask once more for an action that a person may have approved by now."""
        request = {**decision.request, "request_id": new_id(), "approval": decision.approval}
        return decision if self._still_waits(request) else self._decided("/v1/decisions", request)

    def _still_waits(self, request: Mapping[str, Any]) -> bool:
        """Ask what a decision would be. This leaves no record, and its answer is not permission to act."""
        dry_run = {**request, "request_id": new_id(), "options": {**request["options"], "mode": "dry_run"}}
        try:
            answer = self._cluster.ask("/v1/decisions", dry_run, dry_run["request_id"], lambda reply: reply.body)
        except Refused:
            return False  # This node does not make dry runs.
        return answer.get("verdict") == "escalate"

    def observe(self, source: str, content: Any, *, user: bool = False, session: str | None = None) -> Decision:
        """Tell what the agent is about to read. If the decision is false, keep it from the model.

        `source` is a tool, a page or a mailbox. `user` marks the user's own words.
        """
        return self._observed(source, content, session, {"from": "user" if user else "external"})

    def _observed(self, source: str, content: Any, session: str | None, more: Mapping[str, Any]) -> Decision:
        about = ({"tenant": self.tenant} if self.tenant else {}) | {
            "agent_id": self.name(), "source": source, "session": session or self.session or "", **more,
        }  # fmt: skip
        for part in parts(plain(content, "content")):
            decision = self._decided("/v1/observations", about | {"request_id": new_id(), "content": part})
            if not decision:
                break
        return decision

    def check_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False,
    ) -> None:  # fmt: skip
        """Have a tool's result judged before the agent reads it.

        `args` are the arguments of its call, and `failed` says that it is an error. Raises `Withheld`
        unless the agent may read it unchanged.
        """
        self._screened(tool, result, session, result_context(args, failed), can_replace=False)

    def filter_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False,
    ) -> Any:  # fmt: skip
        """Return what the agent may read of a tool's result: the result, or a redacted copy.

        Raises `Withheld` if it may read nothing, or if a result that is not plain JSON data or is
        too long for one observation would have to be redacted.
        """
        return self._screened(tool, result, session, result_context(args, failed), can_replace=True)

    def check_error(
        self, tool: str, error: Exception, session: str | None = None, *, args: Mapping[str, Any] | None = None
    ) -> None:
        """Have the text of a tool's exception judged, because frameworks show it to the model.

        Returns if the exception may be raised again. Raises `ToolFailed` with a redacted text, or
        `Withheld`.
        """
        if isinstance(error, NethicalError):
            return
        text = f"{type(error).__name__}: {error}"
        shown = self.filter_result(tool, text, session, args=args, failed=True)
        if shown != text:
            raise ToolFailed(shown) from None

    def _screened(self, tool: str, result: Any, session: str | None, context: Any, can_replace: bool) -> Any:
        try:
            decision = self._observed(tool, result, session, {"from": "external", "context": context}).check()
            if decision:
                return result
            # An object or a part of a long text differs from what was sent.
            if can_replace and "content" in decision.args and decision.request["content"] == result:
                return decision.args["content"]
            text = f"Denied: it must be redacted, and cannot be replaced here (decision {decision.decision_id})."
            raise Denied(dataclasses.replace(decision, allowed=False, text=text))
        except NethicalError as error:
            raise Withheld(error) from error

    def settle(self, decision: Decision, used: Mapping[str, float] | None = None) -> None:
        """Say what an action with reserved costs has used. `None` means that it used nothing."""
        outcome = {"release": True} if used is None else {"used": dict(used)}
        path = f"/v1/decisions/{decision.decision_id}/outcome"
        self._cluster.ask(path, outcome, decision.request_id, _settled, about=decision.request)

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
        """Decorate a function, sync or async, so that it runs only if each call is allowed.

        `unseen` names arguments that hold no data, such as connections. `observe` has what the
        function returns or raises judged as well, and redacted if the policy says so, before the
        agent reads it.
        """
        wrap = partial(governed, self, name=name, unseen=frozenset(unseen), observe=observe, options=options)
        return wrap if function is None else wrap(function)

    def wrap(self, client: C, *, ungoverned: Iterable[str] = ()) -> C:
        """Return a copy of an OpenAI or Anthropic client whose model calls are decided and counted.

        It refuses requests whose cost it cannot count, unless `ungoverned` names their path.
        """
        from .providers import wrap

        return wrap(self, client, tuple(ungoverned))  # type: ignore[no-any-return]

    def langchain(self, *, observe: bool = True) -> Any:
        """Return middleware for LangChain and LangGraph: `create_agent(…, middleware=[…])`."""
        from .langchain import middleware

        return middleware(self, observe)

    def openai(self, agent: F, *, observe: bool = True, ungoverned: Iterable[str] = ()) -> F:
        """Govern an agent of the OpenAI Agents SDK, with those that it hands over to."""
        from .openai_agents import govern

        govern(self, agent, observe, frozenset(ungoverned))
        return agent

    def mcp(self, server: str, *, observe: bool = False) -> Any:
        """Return an extension for MCP servers: `MCPServer("travel", extensions=[…])`."""
        from .mcp_server import extension

        return extension(self, server, observe)

    def _decided(self, path: str, request: Mapping[str, Any]) -> Decision:
        def judged(reply: Reply) -> Decision:
            if reply.status == 200:
                return read(reply.body, request, self._supported_obligations)
            return repeated(reply.body, request)

        decision = self._cluster.ask(path, request, str(request["request_id"]), judged)
        tracing.note(decision)
        return decision


def _settled(reply: Reply) -> None:
    if reply.body.get("state") not in ("committed", "released", "late"):
        raise Unreadable("the answer is not a settlement")
