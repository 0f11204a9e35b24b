"""Middleware for LangChain 1 and LangGraph: every tool call is decided before it runs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from langchain.agents.middleware import AgentMiddleware
from langchain_core.messages import ToolMessage

from .decision import Decision
from .errors import NethicalError
from .interface import Client

if TYPE_CHECKING:
    from langgraph.prebuilt.tool_node import ToolCallRequest


def middleware(client: Client, observe: bool) -> Governed:
    """Return the middleware. `ToolNode(tools, wrap_tool_call=….wrap_tool_call)` takes it too."""
    client.name()
    return Governed(client, observe)


class Governed(AgentMiddleware[Any, Any]):
    """Tells the model why a call is denied. What a model cannot fix ends the run."""

    def __init__(self, client: Client, observe: bool) -> None:
        super().__init__()
        self.client, self.observe = client, observe

    def wrap_tool_call(self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Any]) -> Any:
        """Decide and run one call."""
        client, call = self._client(request), request.tool_call
        try:
            result = handler(_allowed(request, client.allowed(call["name"], call["args"])))
            if self.observe:
                client.check_result(call["name"], _shown(result))
            return result
        except NethicalError as error:
            return _told(request, error)

    async def awrap_tool_call(
        self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Awaitable[Any]]
    ) -> Any:
        """Decide and run one call."""
        client, call = self._client(request).aio, request.tool_call
        try:
            result = await handler(_allowed(request, await client.allowed(call["name"], call["args"])))
            if self.observe:
                await client.check_result(call["name"], _shown(result))
            return result
        except NethicalError as error:
            return _told(request, error)

    def _client(self, request: ToolCallRequest) -> Client:
        """Return the client for this conversation: LangGraph's thread is the session."""
        config = getattr(request.runtime, "config", None) or {}
        thread = config.get("configurable", {}).get("thread_id")
        return self.client.for_agent(self.client.name(), thread and str(thread))


def _allowed(request: ToolCallRequest, decision: Decision) -> ToolCallRequest:
    return request.override(tool_call={**request.tool_call, "args": dict(decision.args)})


def _told(request: ToolCallRequest, error: NethicalError) -> ToolMessage:
    if error.ends_run:
        raise error
    call = request.tool_call
    return ToolMessage(str(error), tool_call_id=call["id"], name=call["name"], status="error")


def _shown(result: Any) -> Any:
    """Return what the model will read of a result: a message, or messages inside a command."""
    if isinstance(result, ToolMessage):
        return result.content
    update = getattr(result, "update", None)
    messages = update.get("messages", []) if isinstance(update, dict) else []
    return [getattr(message, "content", str(message)) for message in messages]
