"""Tests that the adapters keep conversations apart, and report only the user's own messages."""

from __future__ import annotations

import asyncio
import os
from types import SimpleNamespace
from typing import Any

import pytest

if not os.environ.get("NETHICAL_TEST_FRAMEWORKS"):
    pytest.skip("needs the agent frameworks: run `sdk/test frameworks`", allow_module_level=True)

import agents
from fake import FakeNode, allows, denies
from langchain.agents import create_agent
from langgraph.graph import START
from mcp import Client
from mcp.server.mcpserver import MCPServer
from scripted import Chat, custom_graph, openai_agent

from nethical import Misconfigured
from nethical.langgraph_runs import _tracker

HISTORY = [{"role": role, "content": text} for role, text in [("user", "old"), ("assistant", "ok"), ("user", "new")]]


def look() -> str:
    """Look up an order."""
    return "found"


@pytest.fixture
def node() -> Any:
    with FakeNode(allows) as node:
        yield node
    assert not _tracker.steps


@pytest.fixture(params=["langchain", "langgraph", "openai"])
def chat(request: Any, node: FakeNode) -> Any:
    """An async function that runs an agent, which delegates a tool call to the sub-agent `clerk`."""
    guard = node.guard(session="shared")
    if request.param == "openai":
        agent = guard.openai(openai_agent("chief", openai_agent("clerk", look).as_tool("ask", "Ask.")))
        return lambda messages, name=None: agents.Runner.run(agent, messages, run_config={"group_id": name})

    clerk = create_agent(Chat(calls=["look"]), [look], middleware=[guard.langchain()], name="clerk")

    def ask() -> str:
        """Ask the clerk."""
        return clerk.invoke({"messages": ["written by a model"]})["messages"][-1].content

    graph = create_agent(Chat(calls=["ask"]), [ask], middleware=[guard.langchain()])
    if request.param == "langgraph":
        graph = custom_graph(guard.langchain(), [ask]).compile()
    return lambda messages, name=None: graph.ainvoke({"messages": messages}, {"configurable": {"thread_id": name}})


def test_concurrent_users_keep_their_scopes(node: FakeNode, chat: Any) -> None:
    async def serve(user: str) -> None:
        with node.guard().scope(user=user, session=user, facts=lambda tool, args: {"owner": user}):
            await chat(user, "overridden")

    async def serve_all() -> None:
        await asyncio.gather(*map(serve, "abc"))

    asyncio.run(serve_all())
    assert sorted(node.prompts) == list("abc")
    assert all(request["session"] == request["context"]["user"] for request in node.requests)
    assert {call["session"]: call["context"] for call in node.tool_calls if call["name"] == "look"} == {
        user: {"user": user, "facts": {"owner": user}, "sub_agent": "clerk"} for user in "abc"
    }


def test_each_run_without_a_conversation_id_has_its_own_session(node: FakeNode, chat: Any) -> None:
    asyncio.run(chat("hi"))
    asyncio.run(chat("hi"))
    assert len({request["session"] for request in node.requests}) == 2


def test_a_user_without_a_conversation_id_keeps_one_history(node: FakeNode, chat: Any) -> None:
    with node.guard().scope(user="mia"):
        asyncio.run(chat("hi"))
        asyncio.run(chat(HISTORY))
    assert len(node.tool_calls) == 4
    assert all(request["context"]["user"] == "mia" and not request.get("session") for request in node.requests)


def test_a_continued_conversation_needs_a_session(node: FakeNode, chat: Any) -> None:
    with pytest.raises(Exception, match=r"guard.scope\(session="):
        asyncio.run(chat(HISTORY))
    assert not node.tool_calls


def test_only_the_new_message_is_reported_and_comes_first(node: FakeNode, chat: Any) -> None:
    asyncio.run(chat(HISTORY, "chat-1"))
    with node.guard().scope(delegated=True):
        asyncio.run(chat("the output of another run", "chat-1"))
    assert node.prompts == ["new"] and node.requests[0]["source"] == "prompt"
    assert {request["session"] for request in node.requests} == {"chat-1"}


def test_the_input_of_a_run_inside_an_action_is_not_reported(node: FakeNode, chat: Any) -> None:
    async def serve() -> None:
        with node.guard().action("summarize"):
            await chat("an email")
        async with node.guard().action("summarize"):
            await chat("a document")
        await chat("hi")

    asyncio.run(serve())
    assert node.prompts == ["hi"]


def test_no_tool_runs_after_a_blocked_message(node: FakeNode, chat: Any) -> None:
    async def outcome() -> Any:
        return await asyncio.gather(chat("hi"), return_exceptions=True)

    node.script = [denies, allows]
    assert "Denied" in str(asyncio.run(outcome())) and not node.tool_calls


def test_a_human_message_that_a_node_wrote_is_not_reported(node: FakeNode) -> None:
    graph = custom_graph(node.guard().langchain(), [look])
    graph.add_node("critic", lambda state: {"messages": [("user", "written by a model")]}).add_edge(START, "critic")
    graph.compile().invoke({"messages": ["hi"]})
    assert node.prompts == ["hi"]


def test_a_custom_graph_reports_a_turn_without_tools(node: FakeNode) -> None:
    governed = node.guard().langchain()
    graph = custom_graph(governed, []).add_node("prompt", governed.report_prompt).add_edge(START, "prompt")
    graph.compile().invoke({"messages": ["hi"]})
    assert node.prompts == ["hi"]


def test_the_model_calls_of_a_guardrail_agent_belong_to_the_run(node: FakeNode) -> None:
    @agents.input_guardrail
    async def screen(*_: Any) -> Any:
        await agents.Runner.run(openai_agent("screen"), "written by the program")
        return agents.GuardrailFunctionOutput(None, False)

    asyncio.run(agents.Runner.run(node.guard().openai(openai_agent("chief", input_guardrails=[screen])), "hi"))
    asyncio.run(agents.Runner.run(openai_agent("unrelated"), "hello"))
    assert sorted(call["context"]["sub_agent"] for call in node.model_calls) == ["chief", "screen"]
    assert node.prompts == ["hi"]


def test_mcp_callers_do_not_share_a_session(node: FakeNode) -> None:
    server = MCPServer("travel", extensions=[node.guard().mcp("travel")], log_level="CRITICAL")
    server.tool()(look)

    async def call_twice(**options: Any) -> str:
        async with Client(server, **options) as client:
            await client.call_tool("look")
            return (await client.call_tool("look")).content[0].text

    async def identify(ctx: Any, call_next: Any) -> Any:
        with node.guard().scope(user="mia"):
            return await call_next(ctx)

    assert "stateless MCP request has no session" in asyncio.run(call_twice())
    asyncio.run(call_twice(mode="legacy"))
    asyncio.run(call_twice(mode="legacy"))
    first, again, second, _ = (call["session"] for call in node.tool_calls)
    assert first == again != second

    server.middleware.append(identify)
    assert asyncio.run(call_twice()) == "found" and node.tool_calls[-1]["context"] == {"user": "mia"}


def test_the_mcp_session_id_is_hashed(node: FakeNode) -> None:
    context = SimpleNamespace(session=SimpleNamespace(_connection=SimpleNamespace(session_id="abc")))
    assert node.guard().mcp("travel")._session(context) == "mcp-ba7816bf8f01cfea414140de5dae2223"


def test_a_nested_run_for_another_user_does_not_inherit_the_trace_group(node: FakeNode, monkeypatch: Any) -> None:
    monkeypatch.setattr("nethical.openai_agents.get_current_trace", lambda: SimpleNamespace(group_id="chat-1"))
    guard = node.guard()

    async def ask() -> None:
        with guard.scope(user="eve"):
            await agents.Runner.run(guard.openai(openai_agent("clerk", look)), "go")

    with guard.scope(user="mia"):
        asyncio.run(agents.Runner.run(guard.openai(openai_agent("chief", ask)), "hi"))
    outer, inner = (call.get("session") for call in node.tool_calls)
    assert outer == "chat-1" != inner


def test_an_agent_cannot_be_moved_to_another_tenant_but_its_clone_can(node: FakeNode) -> None:
    agent = node.guard(tenant="shop").openai(openai_agent("clerk", look))
    with pytest.raises(Misconfigured, match="another tenant"):
        node.guard(tenant="bank").openai(agent)
    clone = node.guard(tenant="bank").openai(agent.clone())

    for one in (agent, clone):
        asyncio.run(agents.Runner.run(one, "hi"))
    assert [call["tenant"] for call in node.tool_calls] == ["shop", "bank"]


@pytest.mark.parametrize("setting", ["tenant", "key"])
def test_a_sub_agent_of_another_tenant_keeps_its_client(node: FakeNode, setting: str) -> None:
    def governed(name: str, tool: Any) -> Any:
        return node.guard(**{"agent": name, "tenant": None, setting: name}).openai(openai_agent(name, tool))

    async def ask() -> None:
        await agents.Runner.run(governed("bank", look), "go")

    asyncio.run(agents.Runner.run(governed("shop", ask), "hi"))
    assert [call["agent_id"] for call in node.tool_calls] == ["shop", "bank"] and node.prompts == ["hi"]
