"""Middleware for LangChain 1 and LangGraph that authorizes every tool call and model call before it runs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from langchain.agents.middleware import AgentMiddleware, ModelRequest
from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import AIMessage, BaseMessage, ToolMessage
from langchain_core.runnables import RunnableConfig, ensure_config
from langchain_core.tracers.context import register_configure_hook
from langchain_core.utils.function_calling import convert_to_json_schema, convert_to_openai_tool
from langgraph.errors import GraphBubbleUp
from langgraph.types import interrupt

from . import scope
from .decision import Denied, NeedsApproval
from .defaults import with_defaults, with_redactions
from .errors import NethicalError, Unavailable
from .interface import Client
from .langgraph_pauses import Pause, consume_resume_value, read_pauses
from .langgraph_runs import step_of
from .permit import REJECTED, Permit, cancel_or_log
from .providers import is_wrapped, wrap
from .request import Options, announced
from .spend import UNNAMED, ModelCall
from .task import Task
from .usage import Usage

if TYPE_CHECKING:
    from langgraph.prebuilt.tool_node import ToolCallRequest

#: Message fields that are not sent to the model.
_NOT_SENT = {"id", "artifact", "response_metadata", "usage_metadata"}
#: The field of a message's `response_metadata` in which each integration keeps the provider's own usage object.
_RAW_USAGE = {"openai": "token_usage", "anthropic": "usage"}
#: Model attributes that hold request parameters, which may name the end user or select a service tier.
_MODEL_PARAMETERS = ("model_kwargs", "extra_body", "kwargs")
#: The key under which LangGraph passes a graph's checkpointer to its nodes.
_CHECKPOINTER = "__pregel_checkpointer"
#: The key under which LangGraph marks the first step of a resumed run, whose calls may be waiting for approval.
_RESUMING = "__pregel_resuming"
#: The key under which an interrupt's value has the tools of the run's task.
_TASK = "task_tools"

#: True if resuming the current tool call, or one that encloses it, would also repeat other tool calls.
_has_siblings: ContextVar[bool] = ContextVar("nethical_has_siblings", default=False)
_listener: ContextVar[_Listener | None] = ContextVar("nethical_listener", default=None)
register_configure_hook(_listener, inheritable=True)


def middleware(client: Client, observe: bool) -> Governed:
    """Return the middleware. It also works with `ToolNode(tools, wrap_tool_call=….wrap_tool_call)`."""
    client.name()
    return Governed(client, observe)


class Governed(AgentMiddleware[Any, Any]):
    """Returns denials to the model as tool errors. Errors that the model cannot recover from end the run."""

    def __init__(self, client: Client, observe: bool) -> None:
        super().__init__()
        self.client, self.observe = client, observe

    def report_prompt(self, state: Any, config: RunnableConfig) -> None:
        """A node for custom graphs that reports the user's message, also in turns that call no tool."""
        with _scope(config):
            self._report(config)

    def _report(self, config: Mapping[str, Any]) -> None:
        if self.observe:
            step_of(config).run.report_prompts(self.client)

    def wrap_tool_call(self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Any]) -> Any:
        """Authorize one tool call, and run it if it is allowed."""
        saver, checkpoint = _resumed_from(request)
        pauses = read_pauses(saver.get_tuple(checkpoint), _config(request)) if saver else {}
        own, identical = _own_pause(request, pauses)
        with _tool_scope(self.client, request, pauses):
            if own and own.rejection:
                return _reject(self.client, request, own, identical)
            try:
                self._report(_config(request))
                return self._call_tool(request, handler, _expected_approval(own, identical))
            except NethicalError as error:
                return _error_message(request, error)

    async def awrap_tool_call(
        self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Awaitable[Any]]
    ) -> Any:
        """Authorize one tool call, and run it if it is allowed."""
        saver, checkpoint = _resumed_from(request)
        pauses = read_pauses(await saver.aget_tuple(checkpoint), _config(request)) if saver else {}
        own, identical = _own_pause(request, pauses)
        with _tool_scope(self.client, request, pauses):
            if own and own.rejection:
                return await self.client.aio.run(_reject, self.client, request, own, identical)
            try:
                await self.client.aio.run(self._report, _config(request))
                return await self._acall_tool(request, handler, _expected_approval(own, identical))
            except NethicalError as error:
                return _error_message(request, error)

    def _call_tool(self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Any], options: Options) -> Any:
        client, name = self.client, request.tool_call["name"]
        known = set(map(_snapshot, _conversation(request)))
        with ExitStack() as stack:
            with _pausing(request):
                permit = stack.enter_context(Permit(client, name, _arguments(request), options))
            try:
                result = handler(_allowed(request, permit))
            except Exception as error:
                if self.observe and not isinstance(error, GraphBubbleUp):
                    client.check_error(name, error, args=permit.args)
                raise
        if self.observe:
            shown = client.filter_result(name, _shown(result, known), args=permit.args, failed=_failed(result))
            _replace(result, known, shown)
        return result

    async def _acall_tool(
        self, request: ToolCallRequest, handler: Callable[[ToolCallRequest], Awaitable[Any]], options: Options
    ) -> Any:
        client, name = self.client.aio, request.tool_call["name"]
        known = set(map(_snapshot, _conversation(request)))
        async with AsyncExitStack() as stack:
            with _pausing(request):
                permit = await stack.enter_async_context(Permit(self.client, name, _arguments(request), options))
            try:
                result = await handler(_allowed(request, permit))
            except Exception as error:
                if self.observe and not isinstance(error, GraphBubbleUp):
                    await client.check_error(name, error, args=permit.args)
                raise
        if self.observe:
            shown = await client.filter_result(name, _shown(result, known), args=permit.args, failed=_failed(result))
            _replace(result, known, shown)
        return result

    def wrap_model_call(self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], Any]) -> Any:
        """Reserve tokens, call the model, and settle the actual usage. A denial ends the run."""
        client, config = self.client, _config(request)
        with _scope(config):
            self._report(config)
            call = _model_call(client, request)
        call.begin()
        try:
            with call.running(), _listening(call.usage):
                response = handler(_with_usage(client, request))
        except BaseException as error:
            call.end(is_free=call.is_free_after(error))
            raise
        _record(call.usage, response.result)
        call.end(is_free=_is_cached(response.result))
        return response

    async def awrap_model_call(
        self, request: ModelRequest[Any], handler: Callable[[ModelRequest[Any]], Awaitable[Any]]
    ) -> Any:
        """Reserve tokens, call the model, and settle the actual usage. A denial ends the run."""
        client, config = self.client, _config(request)
        with _scope(config):
            await client.aio.run(self._report, config)
            call = _model_call(client, request)
        await call.abegin()
        try:
            with call.running(), _listening(call.usage):
                response = await handler(_with_usage(client, request))
        except BaseException as error:
            await call.aend(is_free=call.is_free_after(error))
            raise
        _record(call.usage, response.result)
        await call.aend(is_free=_is_cached(response.result))
        return response


def _config(request: ToolCallRequest | ModelRequest[Any]) -> Mapping[str, Any]:
    return getattr(request.runtime, "config", None) or ensure_config()


def _thread(config: Mapping[str, Any]) -> str | None:
    """Return LangGraph's thread id, unless it was inherited from the run of a different user."""
    thread = config.get("configurable", {}).get("thread_id")
    return str(thread) if thread is not None and step_of(config).run.is_for_current_user() else None


@contextmanager
def _scope(config: Mapping[str, Any]) -> Iterator[None]:
    """Add the run's session, task and acting agent to the scope. Runs that start inside it belong to sub-agents."""
    run = step_of(config).run
    sub_agent = config.get("metadata", {}).get("lc_agent_name")
    with scope.changed(session=run.session(_thread(config)), sub_agent=sub_agent, delegated=True):
        with scope.within(run.tools):
            yield


@contextmanager
def _tool_scope(client: Client, request: ToolCallRequest, pauses: Mapping[str, Pause]) -> Iterator[None]:
    config = _config(request)
    run = step_of(config).run
    run.check_session(_thread(config), "a `thread_id`")
    for pause in pauses.values():
        run.restore_task(pause.value.get(_TASK))
    client.guarded_tools.add(tool.name for tool in getattr(request.runtime, "tools", None) or ())

    is_alone = step_of(config).has_own_task or _is_only_call(request)
    token = _has_siblings.set(_has_siblings.get() or not is_alone)
    try:
        with _scope(config), scope.within(run.tools), scope.failing_closed(_is_resumed(config)):
            yield
    finally:
        _has_siblings.reset(token)


def _is_resumed(config: Mapping[str, Any]) -> bool:
    return bool(config.get("configurable", {}).get(_RESUMING))


def _is_only_call(request: ToolCallRequest) -> bool:
    """Return whether the state shows that the model requested no other tool along with this one."""
    asking = (message for message in reversed(_conversation(request)) if _asks_for(message, request))
    return next((len(message.tool_calls) == 1 for message in asking), False)


def _conversation(request: ToolCallRequest) -> list[Any]:
    """Return the list of messages that contains the tool call. A graph may keep it under any key."""
    state = request.state
    fields = state if isinstance(state, Mapping) else getattr(state, "__dict__", {"messages": state})
    for messages in fields.values():
        if isinstance(messages, list) and any(_asks_for(message, request) for message in reversed(messages)):
            return messages
    return []


def _asks_for(message: Any, request: ToolCallRequest) -> bool:
    return isinstance(message, AIMessage) and any(call["id"] == request.tool_call["id"] for call in message.tool_calls)


@contextmanager
def _pausing(request: ToolCallRequest) -> Iterator[None]:
    """Interrupt the graph if the block's action is escalated. Resuming runs the node, and thus the block, again."""
    try:
        yield
    except Unavailable as error:
        # A tool result would be checkpointed, and the call could not be resumed again.
        error.ends_run = _is_resumed(_config(request)) and not _has_siblings.get()
        raise
    except NeedsApproval as escalation:
        decision, call = escalation.decision, request.tool_call
        if not ensure_config().get("configurable", {}).get(_CHECKPOINTER):
            raise
        if _has_siblings.get():
            advice = "To wait for the approval, repeat exactly this call, with no other tool call in the same message."
            raise Denied(replace(decision, text=f"{decision.text} {advice}")) from None
        pause: dict[str, Any] = {"approval": decision.approval, "tool": call["name"], "args": call["args"]}
        if (tools := _task_to_save(_config(request))) is not None:
            pause[_TASK] = list(tools)
        # `interrupt` returns once for each earlier resume value. These are ignored: only the cluster can approve.
        while True:
            interrupt(pause)


def _task_to_save(config: Mapping[str, Any]) -> Task | None:
    """Return the task of the graph that the application will resume, which opens its subgraphs' scopes again."""
    is_subgraph = "|" in config.get("configurable", {}).get("checkpoint_ns", "")
    return step_of(config).run.tools if is_subgraph else scope.current().tools


def _resumed_from(request: ToolCallRequest) -> tuple[Any, RunnableConfig]:
    """Return the checkpointer, if the call is resumed, and the address of the call's checkpoint."""
    config = _config(request)
    if not _is_resumed(config):
        return None, {}
    task = config["configurable"]
    namespace = task["checkpoint_ns"].rpartition("|")[0]
    address = {"checkpoint_ns": namespace, "checkpoint_id": task["checkpoint_map"].get(namespace)}
    return task.get(_CHECKPOINTER), {"configurable": {**task, **address}}


def _own_pause(request: ToolCallRequest, pauses: Mapping[str, Pause]) -> tuple[Pause | None, list[Pause]]:
    """Return the pause from which a call resumes, and those of the identical calls that share its approval."""
    own = pauses.get(_config(request).get("configurable", {}).get("__pregel_task_id"))
    if own is None or own.value.get("tool") != request.tool_call["name"]:
        return None, []
    return own, [one for one in pauses.values() if one is not own and one.value["approval"] == own.value["approval"]]


def _expected_approval(own: Pause | None, identical: list[Pause]) -> Options:
    """Name the approval for which the call paused, so that its expiry or a duplicate resume opens no other."""
    return {"approval": own.value["approval"], "shares_approval": bool(identical)} if own else {}


def _reject(client: Client, request: ToolCallRequest, own: Pause, identical: list[Pause]) -> ToolMessage:
    """Cancel the request of a rejected call, unless an identical call still waits for it, and tell the model."""
    consume_resume_value(_config(request))
    if not any(pause.is_waiting for pause in identical):
        cancel_or_log(client, own.value["approval"], REJECTED)
    reason = (own.rejection or {}).get("message")
    text = f"Denied: {REJECTED}, so it did not run." + (f" Reason: {reason}" if reason else "")
    return _error_message(request, NethicalError(text))


def _model_call(client: Client, request: ModelRequest[Any]) -> ModelCall:
    client.guarded_tools.add(tool.name for tool in request.tools if not isinstance(tool, dict))
    model = request.model
    settings: dict[str, Any] = {}
    for name in _MODEL_PARAMETERS:
        settings |= getattr(model, name, None) or {}
    settings |= request.model_settings
    # Integrations use different attributes for the model name and token limit, but their tracing parameters
    # are uniform.
    traced = model._get_ls_params(**settings)
    messages = [request.system_message, *request.messages]
    parameters = {
        "max_tokens": traced.get("ls_max_tokens"),
        "n": getattr(model, "n", None),
        "service_tier": getattr(model, "service_tier", None),
        **settings,
        "messages": [message.model_dump(exclude=_NOT_SENT) for message in messages if message],
        "tools": [tool if isinstance(tool, dict) else convert_to_openai_tool(tool) for tool in request.tools],
        "response_format": request.response_format,
    }
    return ModelCall(client, traced.get("ls_model_name") or UNNAMED + type(model).__name__, parameters)


def _with_usage(client: Client, request: ModelRequest[Any]) -> ModelRequest[Any]:
    """Return a request whose model reports its whole usage, also if the response is streamed."""
    if type(request.model).__name__ == "ChatAnthropic":
        # It discards the first event of a stream, which alone has the cache's lifetime, so meter its clients instead.
        model = request.model.model_copy()
        for name in ("_client", "_async_client"):
            own = getattr(request.model, name, None)
            if own is not None and not is_wrapped(own):
                vars(model)[name] = wrap(client, own, ())
        return request.override(model=model)
    # A program that has set `stream_usage` itself keeps its setting.
    if "stream_usage" not in vars(request.model) or vars(request.model)["stream_usage"] is not None:
        return request
    return request.override(model=request.model.model_copy(update={"stream_usage": True}))


class _Listener(BaseCallbackHandler):
    """Records the model's output as it arrives, because the middleware gets no response if the call fails."""

    run_inline = True

    def __init__(self, usage: Usage) -> None:
        self._usage = usage

    def on_llm_new_token(self, token: Any, *, chunk: Any = None, **_: Any) -> None:
        message = getattr(chunk, "message", None)
        calls = getattr(message, "tool_call_chunks", None)
        self._usage.saw({"content": getattr(message, "content", None) or token, "calls": calls})

    def on_llm_end(self, response: Any, **_: Any) -> None:
        _record(self._usage, [getattr(one, "message", None) for answers in response.generations for one in answers])


@contextmanager
def _listening(usage: Usage) -> Iterator[None]:
    token = _listener.set(_Listener(usage))
    try:
        yield
    finally:
        _listener.reset(token)


def _record(usage: Usage, messages: list[Any]) -> None:
    """Record the model's answer. The provider's own usage is preferred, because LangChain's omits some details."""
    message = next((message for message in messages if isinstance(message, AIMessage)), None)
    if message is None:
        return
    if not usage.has_started:
        usage.saw({"content": message.content, "calls": message.tool_calls})
    metadata = message.response_metadata
    usage.served_by(metadata.get("model_name") or metadata.get("model"), metadata.get("service_tier"))
    usage.report(message.usage_metadata, "langchain")
    if (provider := metadata.get("model_provider")) in _RAW_USAGE:
        usage.report(metadata.get(_RAW_USAGE[provider]), provider)


def _is_cached(messages: list[Any]) -> bool:
    """Return whether the answer came from LangChain's cache, which repeats the usage but sets its cost to zero."""
    message = next((message for message in messages if isinstance(message, AIMessage)), None)
    return message is not None and dict(message.usage_metadata or {}).get("total_cost") == 0


def _arguments(request: ToolCallRequest) -> dict[str, Any]:
    """Return the arguments with which the tool will run. A request has no tool if the model named an unknown one."""
    schema = getattr(getattr(request, "tool", None), "tool_call_schema", None)
    if isinstance(schema, type):
        schema = convert_to_json_schema(schema)
    return with_defaults(request.tool_call["args"], schema)


def _allowed(request: ToolCallRequest, permit: Permit) -> ToolCallRequest:
    args = with_redactions(request.tool_call["args"], permit.decision)
    return request.override(tool_call={**request.tool_call, "args": args})


def _error_message(request: ToolCallRequest, error: NethicalError) -> ToolMessage:
    if error.ends_run:
        raise error
    call = request.tool_call
    return ToolMessage(str(error), tool_call_id=call["id"], name=call["name"], status="error")


def _snapshot(message: Any) -> str:
    """Return a message's identity and current content, which a tool can change in place."""
    if isinstance(message, BaseMessage):
        return repr((message.id, message.type, getattr(message, "tool_call_id", None), message.content))
    return repr(message)


def _new_positions(result: Any, known: set[str]) -> list[tuple[list[Any], int]]:
    """Locate the messages that a tool added or changed. A handoff also returns the conversation so far."""
    groups = _message_lists(result)
    return [(group, index) for group in groups for index, one in enumerate(group) if _snapshot(one) not in known]


def _shown(result: Any, known: set[str]) -> Any:
    """Return the content that the model will read from a tool result: a message, a command, or a list of these."""
    if isinstance(result, ToolMessage):
        return result.content
    messages = [group[index] for group, index in _new_positions(result, known)]
    return [message.content if isinstance(message, BaseMessage) else message for message in messages]


def _replace(result: Any, known: set[str], shown: Any) -> None:
    """Write the allowed, possibly redacted content back to where `_shown` read it from."""
    if isinstance(result, ToolMessage):
        result.content = shown
        return
    positions = _new_positions(result, known)
    # A notice about redaction follows the last message, and is added to that message.
    if len(shown) > len(positions) > 0:
        *shown, last, notice = shown
        if isinstance(last, dict):
            shown.append(last | {"content": announced(last.get("content", ""), notice["text"])})
        else:
            shown.append(announced(last, notice["text"]))
    for (group, index), content in zip(positions, shown):
        if isinstance(group[index], BaseMessage):
            group[index].content = content
        elif isinstance(group[index], dict) and isinstance(content, dict):
            replacement = dict(content)
            group[index].clear()
            group[index].update(replacement)
        else:
            group[index] = content


def _message_lists(result: Any) -> list[list[Any]]:
    """Return the lists of messages in a tool result. Changing their items changes the result."""
    if isinstance(result, ToolMessage):
        return [[result]]
    if isinstance(result, list):
        return [group for item in result for group in _message_lists(item)]

    update = getattr(result, "update", None)
    if isinstance(update, list) and any(map(_is_tool_message, update)):
        return [update]
    if isinstance(update, (list, tuple)) and all(isinstance(pair, tuple) and len(pair) == 2 for pair in update):
        update = dict(update)
    state = update if isinstance(update, dict) else getattr(update, "__dict__", {})

    # A graph may keep its messages under any key, but LangGraph requires a tool message among them.
    groups = []
    for key, value in state.items():
        group = value if isinstance(value, list) else [value]
        if key == "messages" or any(map(_is_tool_message, group)):
            # A message object or dictionary is changed in place. A string needs a list in which it can be replaced.
            if not isinstance(value, (BaseMessage, dict)):
                state[key] = group
            groups.append(group)
    return groups


def _is_tool_message(value: Any) -> bool:
    return isinstance(value, ToolMessage) or (isinstance(value, dict) and "tool_call_id" in value)


def _failed(result: Any) -> bool:
    return isinstance(result, ToolMessage) and result.status == "error"
