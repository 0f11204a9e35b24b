"""Tests what becomes of a paused call and its approval request when the run resumes from its saved state."""

from __future__ import annotations

import asyncio
import os
from typing import Any

import pytest

if not os.environ.get("NETHICAL_TEST_FRAMEWORKS"):
    pytest.skip("needs the agent frameworks: run `sdk/test frameworks`", allow_module_level=True)

from agents import Runner, RunState, function_tool
from fake import ApprovalNode
from langchain.agents import create_agent
from langgraph.checkpoint.memory import InMemorySaver
from scripted import Chat, openai_agent

from nethical.openai_agents import pending_approvals

THREAD = {"configurable": {"thread_id": "chat-1"}}


class Conversation:
    """A conversation in which the model requests identical refunds. Each step uses a new agent and client."""

    def __init__(self, node: ApprovalNode, kind: str) -> None:
        self.node, self.kind = node, kind
        self.owner = "ann"
        self.refunds = 0
        #: The approval of each paused call.
        self.approvals: list[str] = []
        #: The results that the model has read, once the run has finished.
        self.output = ""

    def refund(self) -> str:
        """Refund the order."""
        self.refunds += 1
        return "refunded"

    def start(self, calls: int = 1) -> None:
        self.calls = calls
        self.saved: Any = None
        self.resume()
        assert self.approvals == ["4.1.0"] * calls

    def resume(self) -> None:
        guard = self.node.guard()
        with guard.scope(session="chat-1", facts={"owner": self.owner}):
            self.run(guard)

    def run(self, guard: Any) -> None:
        raise NotImplementedError


class LangGraph(Conversation):
    def run(self, guard: Any) -> None:
        given: Any = None if self.saved else {"messages": ["hi"]}
        self.saved = self.saved or InMemorySaver()
        tools, calls = [self.refund], ["refund"] * self.calls
        if self.kind == "sub-agent":
            clerk = create_agent(Chat(calls=calls), tools, middleware=[guard.langchain()])

            def ask() -> str:
                """Ask the clerk."""
                return clerk.invoke({"messages": ["go"]})["messages"][-1].content

            tools, calls = [ask], ["ask"]
        graph = create_agent(Chat(calls=calls), tools, middleware=[guard.langchain()], checkpointer=self.saved)

        result = asyncio.run(graph.ainvoke(given, THREAD)) if self.kind == "async" else graph.invoke(given, THREAD)
        self.pauses = result.get("__interrupt__", [])
        self.approvals = [pause.value["approval"] for pause in self.pauses]
        self.output = result["messages"][-1].content


class OpenAi(Conversation):
    def run(self, guard: Any) -> None:
        asyncio.run(self.arun(guard))

    async def arun(self, guard: Any) -> None:
        agent = openai_agent("clerk", function_tool(self.refund))
        agent.model.repetitions = self.calls
        if self.kind == "sub-agent":
            agent = openai_agent("chief", agent.as_tool("ask", "Ask."))
        guard.openai(agent)
        given: Any = await RunState.from_string(agent, self.saved) if self.saved else "hi"

        if self.kind == "streamed":
            result: Any = Runner.run_streamed(agent, given)
            async for _ in result.stream_events():
                pass
        else:
            result = await Runner.run(agent, given)
        self.saved = result.to_state().to_string()
        self.approvals = pending_approvals(result)
        self.output = result.final_output


@pytest.fixture
def node() -> Any:
    with ApprovalNode() as node:
        yield node


@pytest.fixture(
    params=[(LangGraph, kind) for kind in ("plain", "async", "sub-agent")]
    + [(OpenAi, kind) for kind in ("plain", "streamed", "sub-agent")],
    ids=lambda param: f"{param[0].__name__}-{param[1]}",
)
def chat(request: Any, node: ApprovalNode) -> Any:
    framework, kind = request.param
    return framework(node, kind)


@pytest.mark.parametrize("calls", [1, 2])
@pytest.mark.parametrize(("state", "text"), [("expired", "has expired"), ("cancelled", "may already have run")])
def test_an_ended_request_is_final(node: ApprovalNode, chat: Conversation, calls: int, state: str, text: str) -> None:
    chat.start(calls)
    chat.resume()
    node.states[0] = state
    chat.resume()
    assert (node.states, chat.approvals, chat.refunds) == ([state], [], 0)
    assert chat.output.count(text) == calls


def test_a_repeated_resume_opens_no_request(node: ApprovalNode, chat: Conversation) -> None:
    chat.start()
    node.states[0] = "used"
    chat.resume()
    assert node.states == ["used"] and "may already have run" in chat.output


@pytest.mark.parametrize("calls", [1, 3])
def test_a_changed_call_pauses_for_a_new_request(node: ApprovalNode, chat: Conversation, calls: int) -> None:
    chat.start(calls)
    node.states[0], chat.owner = "approved", "ben"
    chat.resume()
    assert (node.states, chat.approvals, chat.refunds) == (["cancelled", "pending"], ["4.1.1"] * calls, 0)

    for refunds in range(1, calls + 1):
        node.states[-1] = "approved"
        chat.resume()
        assert chat.refunds == refunds and len(chat.approvals) == calls - refunds
    assert node.states == ["cancelled"] + ["used"] * calls
