"""Guardrails for the OpenAI Agents SDK: every tool call and model call is decided first."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import AsyncIterator
from typing import Any

from agents import (
    Agent,
    FunctionTool,
    ToolGuardrailFunctionOutput,
    ToolInputGuardrail,
    ToolInputGuardrailData,
    ToolOutputGuardrail,
    ToolOutputGuardrailData,
)
from agents.run_internal import run_loop

from .errors import Misconfigured, NethicalError
from .interface import Client
from .permit import Permit
from .request import plain
from .spend import UNNAMED, ModelCall, Used, after_error, tokens

_NAME = "nethical"
#: Begins the result that the SDK makes of a tool's exception. Guardrails get no other sign of it.
_FAILURE = "An error occurred while running the tool"
#: Keeps a permit in the context of a tool call, from one guardrail to the other.
_PERMIT = "_nethical_permit"
#: The SDK's hooks see neither the model of a run nor its failures, so this function is wrapped.
_resolve_model = run_loop.get_model


def govern(client: Client, agent: Any, observe: bool, ungoverned: frozenset[str]) -> None:
    """Put guardrails on all tools and MCP servers of an agent and of those that it hands over to.

    Refuses tools that run where no guardrail sees them, unless `ungoverned` names them.
    """
    before: ToolInputGuardrail[Any] = ToolInputGuardrail(lambda data: _before(client, data), _NAME)
    after: ToolOutputGuardrail[Any] = ToolOutputGuardrail(lambda data: _after(client, data, observe), _NAME)
    run_loop.get_model = _model
    waiting, seen = [agent], set()
    while waiting:
        one = waiting.pop()
        if not isinstance(one, Agent):
            raise Misconfigured(f"{one!r} is not an agent of the OpenAI Agents SDK")
        if id(one) in seen:
            continue
        seen.add(id(one))
        one.input_guardrails = _Marked(one.input_guardrails, client)
        for tool in one.tools:
            if isinstance(tool, FunctionTool):
                _guard(tool, before, after)
                waiting += [inner] if (inner := getattr(tool, "_agent_instance", None)) else []
            elif tool.name not in ungoverned:
                raise Misconfigured(
                    f"tool {tool.name!r} runs where nobody can stop it: remove it, or say ungoverned=[{tool.name!r}]"
                )
        for server in one.mcp_servers:
            _guard(server, before, after)
        waiting += [_target(handoff) for handoff in one.handoffs]


def _guard(tool: Any, before: ToolInputGuardrail[Any], after: ToolOutputGuardrail[Any]) -> None:
    """Put the guardrails first. A tool that several agents share gets them once."""
    others = [guardrail for guardrail in tool.tool_input_guardrails or [] if guardrail.name != _NAME]
    tool.tool_input_guardrails = [before, *others]
    others = [guardrail for guardrail in tool.tool_output_guardrails or [] if guardrail.name != _NAME]
    tool.tool_output_guardrails = [after, *others]


def _target(handoff: Any) -> Any:
    """Return the agent behind a handoff."""
    reference = getattr(handoff, "_agent_ref", None)
    target = reference() if reference else handoff
    if not isinstance(target, Agent):
        raise Misconfigured(f"handoff {handoff!r} hides its agent: govern that agent by itself, then add the handoff")
    return target


async def _before(client: Client, data: ToolInputGuardrailData) -> ToolGuardrailFunctionOutput:
    call = data.context
    try:
        args = _arguments(data)
        await _leave(call)
        permit = await Permit(_client(client, data), call.tool_name, args, {}).__aenter__()
    except NethicalError as error:
        return _told(error)
    except ValueError as error:
        return ToolGuardrailFunctionOutput.reject_content(f"The arguments are not JSON: {error}")
    vars(call)[_PERMIT], decision = permit, permit.decision
    if decision.args != args:
        await _leave(call)
        # A guardrail cannot replace arguments, but the model can.
        allowed = json.dumps(decision.args, ensure_ascii=False)
        message = f"Not allowed with these arguments. Call it again with exactly these: {allowed}"
        return ToolGuardrailFunctionOutput.reject_content(message, decision.decision_id)
    return ToolGuardrailFunctionOutput.allow(decision.decision_id)


async def _leave(call: Any) -> None:
    """Give back the place that a tool call has under concurrency limits."""
    if permit := vars(call).pop(_PERMIT, None):
        await permit.__aexit__(None, None, None)


async def _after(client: Client, data: ToolOutputGuardrailData, observe: bool) -> ToolGuardrailFunctionOutput:
    await _leave(data.context)
    if not observe:
        return ToolGuardrailFunctionOutput.allow()
    try:
        content = plain(data.output, "output")
    except Misconfigured:
        content = str(data.output)  # The model reads the same.
    name, failed = data.context.tool_name, isinstance(content, str) and content.startswith(_FAILURE)
    try:
        shown = await _client(client, data).aio.filter_result(name, content, args=_arguments(data), failed=failed)
    except NethicalError as error:
        return _told(error)
    if shown == content:
        return ToolGuardrailFunctionOutput.allow()
    # The model reads the message of a rejection in the place of the result.
    text = shown if isinstance(shown, str) else json.dumps(shown, ensure_ascii=False)
    return ToolGuardrailFunctionOutput.reject_content(text)


def _arguments(data: ToolInputGuardrailData) -> dict[str, Any]:
    """Return the arguments of a call as one object. Raises `ValueError` if they are not JSON."""
    args = json.loads(data.context.tool_arguments or "{}")
    return args if isinstance(args, dict) else {"input": args}


def _told(error: NethicalError) -> ToolGuardrailFunctionOutput:
    """Tell the model. What it cannot fix ends the run."""
    if error.ends_run:
        raise error
    return ToolGuardrailFunctionOutput.reject_content(str(error))


def _client(client: Client, data: ToolInputGuardrailData) -> Client:
    """Return the client for the agent that acts. The run's `group_id` is the session."""
    session = getattr(data.context.run_config, "group_id", None)
    return client.for_agent(client.agent or data.agent.name, session)


class _Marked(list[Any]):
    """The input guardrails of a governed agent. Unlike an attribute, they pass to its clones."""

    def __init__(self, guardrails: list[Any], client: Client) -> None:
        super().__init__(guardrails)
        self.client = client


def _model(agent: Any, run_config: Any) -> Any:
    """Return the model that the run has chosen: governed if the agent is, otherwise unchanged."""
    model, marked = _resolve_model(agent, run_config), agent.input_guardrails
    if not isinstance(marked, _Marked):
        return model
    return _Governed(marked.client.for_agent(marked.client.agent or agent.name, run_config.group_id), model)


class _Governed:
    """A model whose calls are reserved and settled. A denial ends the run."""

    def __init__(self, client: Client, model: Any) -> None:
        self._client, self._model = client, model

    def __getattr__(self, name: str) -> Any:
        return getattr(self._model, name)

    async def get_response(self, *args: Any, **named: Any) -> Any:
        call = self._call(*args, **named)
        await call.abegin()
        try:
            with call.running():
                response = await self._model.get_response(*args, **named)
        except BaseException as error:
            await call.aend(after_error(error))
            raise
        await call.aend(tokens(response.usage))
        return response

    async def stream_response(
        self, system_instructions: Any, input: Any, model_settings: Any, *args: Any, **named: Any
    ) -> AsyncIterator[Any]:
        if model_settings.include_usage is None:
            model_settings = dataclasses.replace(model_settings, include_usage=True)
        call = self._call(system_instructions, input, model_settings, *args, **named)
        events = self._model.stream_response(system_instructions, input, model_settings, *args, **named)
        used: Used = {}
        await call.abegin()
        try:
            try:
                with call.running():
                    event = await anext(events, None)
            except Exception as error:
                used = after_error(error)
                raise
            while event is not None:
                used = tokens(getattr(getattr(event, "response", None), "usage", None)) or used
                yield event
                event = await anext(events, None)
        finally:
            try:
                if hasattr(events, "aclose"):
                    await events.aclose()
            finally:
                await call.aend(used)

    def _call(
        self, system_instructions: Any, input: Any, model_settings: Any, tools: Any, output_schema: Any,
        handoffs: Any, *_: Any, **named: Any,
    ) -> ModelCall:  # fmt: skip
        parameters = {
            "max_tokens": model_settings.max_tokens,
            **(model_settings.extra_args or {}),
            "input": [system_instructions, input],
            "tools": [_described(tool) for tool in tools],
            "handoffs": [(one.tool_name, one.tool_description, one.input_json_schema) for one in handoffs],
            "schema": output_schema and not output_schema.is_plain_text() and output_schema.json_schema(),
            "previous_response_id": named.get("previous_response_id"),
            "conversation": named.get("conversation_id"),
            "prompt": named.get("prompt"),
        }
        name = getattr(self._model, "model", None)
        name = name if isinstance(name, str) else UNNAMED + type(self._model).__name__
        return ModelCall(self._client, name, parameters)


def _described(tool: Any) -> dict[str, Any]:
    if not isinstance(tool, FunctionTool):
        return {"type": "hosted"}
    return {"name": tool.name, "description": tool.description, "parameters": tool.params_json_schema}
