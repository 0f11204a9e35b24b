"""Tests that an escalated tool call pauses its run, and that only the cluster lets it continue."""

from __future__ import annotations

import asyncio
import os
from typing import Any

import pytest

if not os.environ.get("NETHICAL_TEST_FRAMEWORKS"):
    pytest.skip("needs the agent frameworks: run `sdk/test frameworks`", allow_module_level=True)

from agents import Runner, RunState, function_tool
from fake import FakeNode, allows, denies, escalates
from langchain.agents import create_agent
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import Command
from scripted import Chat, custom_graph, openai_agent

from nethical import Unavailable
from nethical.openai_agents import pending_approvals

THREAD = {"configurable": {"thread_id": "chat-1"}}


class Shop(FakeNode):
    """Has two tools, and decides refunds with `answer`."""

    def __init__(self) -> None:
        super().__init__(lambda request: (self.answer if request.get("name") == "refund" else allows)(request))
        self.answer = escalates
        self.refunds = 0

    def refund(self, reason: str = "late") -> str:
        """Refund the order."""
        self.refunds += 1
        return "refunded"

    def look(self) -> str:
        """Look up the order."""
        return "found"

    def check_outcome(self, output: str) -> None:
        """Check a conversation that was started, resumed too early, and then resumed after the answer."""
        is_approved = self.answer is allows
        assert self.refunds == is_approved and ("refunded" if is_approved else "no-refunds") in output
        refunds = [call | {"request_id": None, "approval": ""} for call in self.tool_calls if call["name"] == "refund"]
        others = [call["name"] for call in self.tool_calls if call["name"] != "refund"]
        assert refunds == [refunds[0]] * 3 and len(others) == len(set(others))
        assert self.prompts == ["hi"]


@pytest.fixture
def shop() -> Any:
    with Shop() as shop:
        yield shop


@pytest.mark.parametrize("answer", [allows, denies])
@pytest.mark.parametrize("kind", ["sync", "async", "custom"])
def test_langgraph_resumes_the_exact_call(shop: Shop, kind: str, answer: Any) -> None:
    saver = InMemorySaver()

    def run(given: Any) -> Any:
        governed, model = shop.guard().langchain(), Chat(calls=["look", "refund"])
        graph = create_agent(model, [shop.look, shop.refund], middleware=[governed], checkpointer=saver)
        if kind == "custom":
            graph = custom_graph(governed, [shop.refund]).compile(saver)
        return asyncio.run(graph.ainvoke(given, THREAD)) if kind == "async" else graph.invoke(given, THREAD)

    for given in ({"messages": ["hi"]}, Command(resume=True)):
        (pause,) = run(given)["__interrupt__"]
        assert pause.value == {"approval": "4.1.6", "tool": "refund", "args": {}} and not shop.refunds
    shop.answer = answer
    shop.check_outcome(run(None)["messages"][-1].content)


def test_langgraph_does_not_pause_without_a_checkpointer(shop: Shop) -> None:
    graph = custom_graph(shop.guard().langchain(), [shop.refund]).compile()
    assert "approval 4.1.6" in graph.invoke({"messages": ["hi"]}, THREAD)["messages"][-1].content


@pytest.mark.parametrize("is_nested", [False, True])
def test_langgraph_does_not_pause_if_resuming_would_repeat_another_tool(shop: Shop, is_nested: bool) -> None:
    governed = shop.guard().langchain()

    def ask() -> str:
        """Ask a sub-agent."""
        return custom_graph(governed, [shop.refund]).compile().invoke({"messages": ["go"]})["messages"][-1].content

    graph = custom_graph(governed, [shop.look, ask if is_nested else shop.refund]).compile(InMemorySaver())
    assert "repeat exactly this call" in graph.invoke({"messages": ["hi"]}, THREAD)["messages"][-1].content


@pytest.mark.parametrize("answer", [allows, denies])
@pytest.mark.parametrize("kind", ["plain", "sub-agent", "own approval"])
def test_openai_agents_resume_the_exact_call(shop: Shop, kind: str, answer: Any) -> None:
    async def run(saved: str | None, approve: bool = False) -> tuple[Any, str]:
        agent = openai_agent("clerk", shop.look, function_tool(shop.refund, needs_approval=kind == "own approval"))
        if kind == "sub-agent":
            agent = openai_agent("chief", agent.as_tool("ask", "Ask."))
        shop.guard().openai(agent)
        given: Any = await RunState.from_string(agent, saved) if saved else "hi"
        if approve:
            given.approve(given.get_interruptions()[0])
        result = await Runner.run(agent, given)
        return result, result.to_state().to_string()

    result, saved = asyncio.run(run(None))
    if kind == "own approval":
        assert result.interruptions and not pending_approvals(result)
        result, saved = asyncio.run(run(saved, approve=True))
    assert pending_approvals(result) == ["4.1.6"]

    result, saved = asyncio.run(run(saved, approve=answer is denies))
    assert pending_approvals(result) == ["4.1.6"] and not shop.refunds
    shop.answer = answer
    shop.check_outcome(asyncio.run(run(saved))[0].final_output)


@pytest.mark.parametrize("resume", [None, Command(resume=True)])
def test_langgraph_fails_open_except_for_a_resumed_call(shop: Shop, resume: Any) -> None:
    saver = InMemorySaver()

    def run(given: Any, **settings: Any) -> None:
        governed = shop.guard(**settings).langchain()
        graph = create_agent(Chat(calls=["refund"]), [shop.refund], middleware=[governed], checkpointer=saver)
        graph.invoke(given, THREAD)

    run({"messages": ["hi"]})
    shop.go_down()
    for fail_open in (False, True):
        with pytest.raises(Unavailable):
            run(resume, fail_open=fail_open, deadline=0.1)
    assert shop.refunds == 0
    shop.script = [allows]
    run(resume)
    assert shop.refunds == 1
    shop.go_down()
    run({"messages": ["hi"]}, fail_open=True, deadline=0.1)
    assert shop.refunds == 2


@pytest.mark.parametrize("kind", ["plain", "sub-agent"])
def test_openai_agents_fail_open_except_for_a_resumed_call(shop: Shop, kind: str) -> None:
    async def run(saved: str | None, **settings: Any) -> str:
        agent = openai_agent("clerk", shop.refund)
        if kind == "sub-agent":
            agent = openai_agent("chief", agent.as_tool("ask", "Ask."))
        shop.guard(**settings).openai(agent)
        result = await Runner.run(agent, await RunState.from_string(agent, saved) if saved else "hi")
        return result.to_state().to_string()

    saved = asyncio.run(run(None))
    shop.go_down()
    with pytest.raises(Exception, match="no decision was received"):
        asyncio.run(run(saved, fail_open=True, deadline=0.1))
    assert shop.refunds == 0
    asyncio.run(run(None, fail_open=True, deadline=0.1))
    assert shop.refunds == 1
    shop.script = [allows]
    asyncio.run(run(saved))
    assert shop.refunds == 2
