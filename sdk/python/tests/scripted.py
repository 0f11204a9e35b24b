"""Agents whose stateless models call the named tools in parallel, and then answer with the results."""

from __future__ import annotations

import uuid
from typing import Any

import agents
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from openai.types.responses import (
    Response,
    ResponseCompletedEvent,
    ResponseFunctionToolCall,
    ResponseOutputMessage,
    ResponseOutputText,
)

agents.set_tracing_disabled(True)


class Chat(BaseChatModel):
    calls: list[str]

    @property
    def _llm_type(self) -> str:
        return "scripted"

    def bind_tools(self, tools: Any, **_: Any) -> Any:
        return self

    def _generate(self, messages: Any, *_: Any, **__: Any) -> ChatResult:
        answer = AIMessage("", tool_calls=[{"name": name, "args": {}, "id": uuid.uuid4().hex} for name in self.calls])
        if messages[-1].type == "tool":
            answer = AIMessage(" ".join(message.content for message in messages if message.type == "tool"))
        return ChatResult(generations=[ChatGeneration(message=answer)])


def custom_graph(governed: Any, tools: list[Any]) -> StateGraph:
    model = Chat(calls=[tool.__name__ for tool in tools])
    graph = StateGraph(MessagesState)
    graph.add_node("model", lambda state: {"messages": [model.invoke(state["messages"])]})
    graph.add_node(ToolNode(tools, wrap_tool_call=governed.wrap_tool_call, awrap_tool_call=governed.awrap_tool_call))
    return graph.add_edge(START, "model").add_conditional_edges("model", tools_condition).add_edge("tools", "model")


class Model(agents.Model):
    #: How often the model calls each tool.
    repetitions = 1

    async def get_response(self, system_instructions: Any, input: Any, *_: Any, tools: Any, **__: Any) -> Any:
        output: list[Any] = []
        if input[-1].get("role") == "user":
            for tool in tools * self.repetitions:
                args = '{"input": "written by a model"}' if "input" in tool.params_json_schema["properties"] else "{}"
                call = {"call_id": uuid.uuid4().hex, "name": tool.name, "arguments": args}
                output.append(ResponseFunctionToolCall(type="function_call", **call))
        results = " ".join(item["output"] for item in input if "output" in item)
        text = ResponseOutputText(text=results, type="output_text", annotations=[])
        answer = ResponseOutputMessage(id="m", role="assistant", status="completed", type="message", content=[text])
        return agents.ModelResponse(output=output or [answer], usage=agents.Usage(), response_id=None)

    async def stream_response(self, instructions: Any, input: Any, _: Any, tools: Any, *__: Any, **___: Any) -> Any:
        output = (await self.get_response(instructions, input, tools=tools)).output
        response = Response.model_construct(id="r", output=output, usage=None, status="completed")
        yield ResponseCompletedEvent(type="response.completed", response=response, sequence_number=0)


def openai_agent(name: str, *tools: Any, **more: Any) -> Any:
    wrapped = [tool if isinstance(tool, agents.FunctionTool) else agents.function_tool(tool) for tool in tools]
    return agents.Agent(name, model=Model(), tools=wrapped, **more)
