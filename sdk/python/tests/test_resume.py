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
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import Command
from scripted import Chat, openai_agent

from nethical.openai_agents import pending_approvals

THREAD = {"configurable": {"thread_id": "chat-1"}}
REJECTION = {"type": "reject", "message": "the customer keeps the order"}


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

    def resume(self, rejected: int = 0) -> None:
        """Resume the run, and reject that many of its paused calls."""
        guard = self.node.guard()
        with guard.scope(session="chat-1", facts={"owner": self.owner}):
            self.run(guard, rejected)

    def run(self, guard: Any, rejected: int) -> None:
        raise NotImplementedError


class LangGraph(Conversation):
    def run(self, guard: Any, rejected: int) -> None:
        given: Any = None if self.saved else {"messages": ["hi"]}
        if rejected and self.calls == 1:
            given = Command(resume={"decisions": [REJECTION]})
        elif rejected:
            given = Command(resume={pause.id: REJECTION for pause in self.pauses[:rejected]})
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
    def run(self, guard: Any, rejected: int) -> None:
        asyncio.run(self.arun(guard, rejected))

    async def arun(self, guard: Any, rejected: int) -> None:
        agent = openai_agent("clerk", function_tool(self.refund))
        agent.model.repetitions = self.calls
        if self.kind == "sub-agent":
            agent = openai_agent("chief", agent.as_tool("ask", "Ask."))
        guard.openai(agent)
        given: Any = await RunState.from_string(agent, self.saved) if self.saved else "hi"
        for index in range(rejected):
            given.reject(given.get_interruptions()[index], rejection_message=REJECTION["message"])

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


@pytest.mark.parametrize("calls", [1, 2])
@pytest.mark.parametrize("state", ["pending", "approved"])
def test_a_rejection_cancels_the_request(node: ApprovalNode, chat: Conversation, calls: int, state: str) -> None:
    chat.start(calls)
    chat.resume()
    node.states[0] = state
    chat.resume(rejected=calls)
    assert (node.states, chat.approvals, chat.refunds) == (["cancelled"], [], 0)
    assert chat.output.count(REJECTION["message"]) == calls


def test_a_shared_request_is_cancelled_with_its_last_call(node: ApprovalNode, chat: Conversation) -> None:
    chat.start(2)
    chat.resume(rejected=1)
    assert (node.states, chat.approvals) == (["pending"], ["4.1.0"])
    chat.resume(rejected=1)
    assert (node.states, chat.approvals) == (["cancelled"], [])


def test_a_rejection_stands_if_cancelling_fails(node: ApprovalNode, chat: Conversation, caplog: Any) -> None:
    chat.start()
    node.states[0], node.can_cancel = "approved", False
    chat.resume(rejected=1)
    assert chat.refunds == 0 and "failed to cancel approval 4.1.0" in caplog.text


@pytest.mark.parametrize(
    ("value", "refunds"),
    [
        (True, 1),
        ({"type": "approve"}, 1),
        (False, 0),
        ("reject", 0),
        ({"type": "deny"}, 0),
        ({"decisions": [{"type": "edit"}]}, 0),
    ],
)
def test_langgraph_continues_only_with_a_known_resume_value(node: ApprovalNode, value: Any, refunds: int) -> None:
    chat = Conversation(node, "sub-agent")
    middleware = [node.guard().langchain()]
    graph = create_agent(Chat(calls=["refund"]), [chat.refund], middleware=middleware, checkpointer=InMemorySaver())
    (pause,) = graph.invoke({"messages": ["hi"]}, THREAD)["__interrupt__"]
    node.states[0] = "approved"
    graph.invoke(Command(resume={pause.id: value}), THREAD)
    assert (node.states, chat.refunds) == (["used" if refunds else "cancelled"], refunds)


def test_langgraph_ignores_the_rejection_of_an_earlier_interrupt(node: ApprovalNode) -> None:
    chat, governed = Conversation(node, "sub-agent"), node.guard().langchain()

    def look() -> str:
        """Look up the order."""
        return "found"

    review = HumanInTheLoopMiddleware({"look": True})
    clerk = create_agent(Chat(calls=["look", "refund"]), [look, chat.refund], middleware=[review, governed])

    def ask() -> str:
        """Ask the clerk."""
        return clerk.invoke({"messages": ["go"]})["messages"][-1].content

    graph = create_agent(Chat(calls=["ask"]), [ask], middleware=[governed], checkpointer=InMemorySaver())
    graph.invoke({"messages": ["hi"]}, THREAD)
    graph.invoke(Command(resume={"decisions": [REJECTION]}), THREAD)
    node.states[0] = "approved"
    graph.invoke(None, THREAD)
    assert (node.states, chat.refunds) == (["used"], 1)
