"""Middleware for LangChain 1 and LangGraph that authorizes every tool call and model call before it runs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from langchain.agents.middleware import AgentMiddleware, ModelRequest
from langchain_core.messages import AIMessage, BaseMessage, ToolMessage
from langchain_core.runnables import ensure_config
from langchain_core.utils.function_calling import convert_to_openai_tool
from langgraph.errors import GraphBubbleUp

from .errors import NethicalError
from .interface import Client
from .permit import Permit
from .request import announced
from .spend import UNNAMED, ModelCall, after_error, tokens

if TYPE_CHECKING:
    from langgraph.prebuilt.tool_node import ToolCallRequest

#: Message fields that are not sent to the model.
_NOT_SENT = {"id", "artifact", "response_metadata", "usage_metadata"}


def middleware(client: Client, observe: bool) -> Governed:
    """Return the middleware. It also works with `ToolNode(tools, wrap_tool_call=….wrap_tool_call)`."""
    client.name()
    return Governed(client, observe)


class Governed(AgentMiddleware[Any, Any]):
    """Returns denials to the model as tool errors. Errors that the model cannot recover from end the run."""

    def __init__(self, client: Client, observe: bool) -> None:
        super().__init__()
        self.client, self.observe = client, observe

    def wrap_tool_call(self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Any]) -> Any:
        """Authorize one tool call, and run it if it is allowed."""
        client, call = self._client(request), request.tool_call
        try:
            with Permit(client, call["name"], call["args"], {}) as permit:
                try:
                    result = handler(_allowed(request, permit))
                except Exception as error:
                    if self.observe and not isinstance(error, GraphBubbleUp):
                        client.check_error(call["name"], error, args=permit.args)
                    raise
            if self.observe:
                shown = client.filter_result(call["name"], _shown(result), args=permit.args, failed=_failed(result))
                _replace(result, shown)
            return result
        except NethicalError as error:
            return _error_message(request, error)

    async def awrap_tool_call(
        self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Awaitable[Any]]
    ) -> Any:
        """Authorize one tool call, and run it if it is allowed."""
        client, call = self._client(request), request.tool_call
        try:
            async with Permit(client, call["name"], call["args"], {}) as permit:
                try:
                    result = await handler(_allowed(request, permit))
                except Exception as error:
                    if self.observe and not isinstance(error, GraphBubbleUp):
                        await client.aio.check_error(call["name"], error, args=permit.args)
                    raise
            if self.observe:
                name, failed = call["name"], _failed(result)
                _replace(result, await client.aio.filter_result(name, _shown(result), args=permit.args, failed=failed))
            return result
        except NethicalError as error:
            return _error_message(request, error)

    def wrap_model_call(self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], Any]) -> Any:
        """Reserve tokens, call the model, and settle the actual usage. A denial ends the run."""
        call = _model_call(self._client(request), request)
        call.begin()
        try:
            with call.running():
                response = handler(_with_usage(request))
        except BaseException as error:
            call.end(after_error(error))
            raise
        call.end(_used(response))
        return response

    async def awrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], Awaitable[Any]]
    ) -> Any:
        """Reserve tokens, call the model, and settle the actual usage. A denial ends the run."""
        call = _model_call(self._client(request), request)
        await call.abegin()
        try:
            with call.running():
                response = await handler(_with_usage(request))
        except BaseException as error:
            await call.aend(after_error(error))
            raise
        await call.aend(_used(response))
        return response

    def _client(self, request: ToolCallRequest | ModelRequest[Any]) -> Client:
        """Return the client for this conversation, using LangGraph's thread id as the session."""
        config = getattr(request.runtime, "config", None) or ensure_config()
        thread = config.get("configurable", {}).get("thread_id")
        return self.client.for_agent(self.client.name(), thread and str(thread))


def _model_call(client: Client, request: ModelRequest[Any]) -> ModelCall:
    model, settings = request.model, {**getattr(request.model, "kwargs", {}), **request.model_settings}
    # Integrations use different attributes for the model name and token limit, but their tracing parameters
    # are uniform.
    traced = model._get_ls_params(**settings)
    messages = [request.system_message, *request.messages]
    parameters = {
        "max_tokens": traced.get("ls_max_tokens"),
        "n": getattr(model, "n", None),
        **settings,
        "messages": [message.model_dump(exclude=_NOT_SENT) for message in messages if message],
        "tools": [tool if isinstance(tool, dict) else convert_to_openai_tool(tool) for tool in request.tools],
        "response_format": request.response_format,
    }
    return ModelCall(client, traced.get("ls_model_name") or UNNAMED + type(model).__name__, parameters)


def _with_usage(request: ModelRequest[Any]) -> ModelRequest[Any]:
    """Enable usage reporting for streamed responses, unless the program has set `stream_usage` itself."""
    if "stream_usage" not in vars(request.model) or vars(request.model)["stream_usage"] is not None:
        return request
    return request.override(model=request.model.model_copy(update={"stream_usage": True}))


def _used(response: Any) -> dict[str, int]:
    return tokens(next((message.usage_metadata for message in response.result if isinstance(message, AIMessage)), None))


def _allowed(request: ToolCallRequest, permit: Permit) -> ToolCallRequest:
    return request.override(tool_call={**request.tool_call, "args": dict(permit.args)})


def _error_message(request: ToolCallRequest, error: NethicalError) -> ToolMessage:
    if error.ends_run:
        raise error
    call = request.tool_call
    return ToolMessage(str(error), tool_call_id=call["id"], name=call["name"], status="error")


def _shown(result: Any) -> Any:
    """Return the content that the model will read from a tool result, which is a message or a command with messages."""
    if isinstance(result, ToolMessage):
        return result.content
    return [message.content if isinstance(message, BaseMessage) else message for message in _messages(result)]


def _replace(result: Any, shown: Any) -> None:
    """Write the allowed, possibly redacted content back to where `_shown` read it from."""
    if isinstance(result, ToolMessage):
        result.content = shown
        return
    messages = _messages(result)
    # A notice about redaction follows the last message, and is added to that message.
    if len(shown) > len(messages) > 0:
        *shown, last, notice = shown
        if isinstance(last, dict):
            shown.append(last | {"content": announced(last.get("content", ""), notice["text"])})
        else:
            shown.append(announced(last, notice["text"]))
    for index, (message, content) in enumerate(zip(messages, shown)):
        if isinstance(message, BaseMessage):
            message.content = content
        else:
            messages[index] = content


def _messages(command: Any) -> list[Any]:
    """Return the list of messages in a LangGraph command, wrapping a single message in a list."""
    update = getattr(command, "update", None)
    if not isinstance(update, dict) or "messages" not in update:
        return []
    if not isinstance(update["messages"], list):
        update["messages"] = [update["messages"]]
    messages: list[Any] = update["messages"]
    return messages


def _failed(result: Any) -> bool:
    return isinstance(result, ToolMessage) and result.status == "error"
