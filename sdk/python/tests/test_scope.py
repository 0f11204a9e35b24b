"""Tests that the request scope reaches every request, and only the requests inside it."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from typing import Any

import pytest
from fake import FakeNode, allows

from nethical import Misconfigured
from nethical.scope import changed


def test_decisions_and_observations_name_the_user_and_session() -> None:
    with FakeNode(allows) as node:
        guard = node.guard()
        tool = guard.for_agent("clerk").tool(observe=True)(lambda order: "done")
        with guard.scope(user="mia", session="s"):
            tool("A-17")
            guard.observe("prompt", "hello", user=True)
            asyncio.run(guard.aio.decide("refund"))
        node.guard().decide("outside")
    *inside, outside = node.requests
    assert [(request["context"]["user"], request["session"]) for request in inside] == [("mia", "s")] * 4
    assert not outside.keys() & {"context", "session"}


def test_a_call_that_has_lost_its_scope_fails_instead_of_running_without_its_user() -> None:
    with FakeNode(allows) as node, ThreadPoolExecutor() as pool:
        guard = node.guard()
        cancel = guard.for_agent("clerk").tool(lambda: "done")
        with guard.scope(user="eve", session="s"):
            for call in (cancel, lambda: guard.observe("page", "text")):
                with pytest.raises(Misconfigured, match="copy_context"):
                    pool.submit(call).result()
            assert not node.requests
            assert pool.submit(contextvars.copy_context().run, cancel).result() == "done"
        with guard.scope(session="nightly job"):
            assert cancel() == "done"
        with changed(session="thread id from an adapter"), pytest.raises(Misconfigured):
            cancel()


def test_an_action_keeps_its_context_and_gets_no_attributes_of_another_user() -> None:
    with FakeNode(allows) as node, node.guard().scope(user={"id": "mia", "tier": 1}):
        node.guard().decide("refund", context={"user": {"role": "clerk"}, "data_subject": "ann"})
        with node.guard().scope(session="s", facts={"identified": True}):
            node.guard().decide("refund", context={"user": {"id": "eve"}})
    assert node.requests[0]["context"] == {"user": {"id": "mia", "tier": 1, "role": "clerk"}, "data_subject": "ann"}
    assert node.requests[1]["context"] == {"user": {"id": "eve"}} and "session" not in node.requests[1]


def test_nested_scopes_inherit_unless_the_user_differs() -> None:
    with FakeNode(allows) as node:
        guard = node.guard(session="default")
        with guard.scope(user="mia", session="s", facts={"tier": 1}):
            for inner in ({"session": "t"}, {"user": "eve"}, {"user": {"id": "mia"}}):
                with guard.scope(**inner):
                    guard.decide("refund")
    assert [(request.get("session"), request["context"]) for request in node.requests] == [
        ("t", {"user": "mia", "facts": {"tier": 1}}),
        (None, {"user": "eve"}),
        ("s", {"user": {"id": "mia"}, "facts": {"tier": 1}}),
    ]


@pytest.mark.parametrize("is_async", [False, True])
def test_the_callback_runs_once_per_tool_call_and_cannot_change_it(is_async: bool) -> None:
    tools = []

    def facts(tool: str, args: dict[str, Any]) -> Any:
        tools.append(tool)
        result = {"owner": args.pop("order")}
        return asyncio.sleep(0, result) if is_async else result

    with FakeNode(allows) as node, node.guard().scope(facts=facts):
        node.guard().decide("refund", {"order": "a"})
        asyncio.run(node.guard().aio.decide("cancel", {"order": "b"}))
        node.guard().decide("m-1", kind="model_call")
    assert tools == ["refund", "cancel"]
    assert [call["context"]["facts"]["owner"] + call["args"]["order"] for call in node.tool_calls] == ["aa", "bb"]


def test_the_callback_can_call_a_guarded_function() -> None:
    with FakeNode(allows) as node, node.guard().scope(facts=node.guard().tool(name="look")(lambda tool, args: {})):
        node.guard().decide("refund")
    assert [call["name"] for call in node.tool_calls] == ["look", "refund"]


def test_a_generator_can_be_closed_in_another_context() -> None:
    def stream() -> Any:
        with node.guard().scope(user="mia"):
            yield

    with FakeNode(allows) as node, node.guard().scope(user="ben"):
        events = stream()
        contextvars.copy_context().run(next, events)
        events.close()
        node.guard().decide("refund")
    assert node.requests[0]["context"] == {"user": "ben"}


@pytest.mark.parametrize(
    ("scope", "remedy"),
    [
        ({"user": None}, "non-empty string"),
        ({"user": ""}, "non-empty string"),
        ({"user": {"name": "mia"}}, "as `id`"),
        ({"user": {"id": "mia", "row": object()}}, "'row' in `user` is not JSON"),
        ({"session": ""}, "non-empty string"),
        ({"facts": ["vip"]}, "use a mapping"),
        ({"facts": {"amount": float("nan")}}, "finite numbers"),
        ({"facts": lambda tool, args: None}, "use a mapping"),
        ({"facts": lambda tool, args: args["order"]}, "raised KeyError for 'refund'"),
        ({"facts": lambda tool, args: asyncio.sleep(0, {})}, "make the tool async"),
    ],
)
def test_a_malformed_scope_stops_the_tool(scope: dict[str, Any], remedy: str) -> None:
    async def call() -> None:
        with node.guard().scope(**scope):
            node.guard().tool(name="refund")(lambda: pytest.fail("the tool ran"))()

    with FakeNode(allows) as node, pytest.raises(Misconfigured, match=remedy):
        asyncio.run(call())
    assert not node.requests


def test_the_facts_of_an_action_are_added_to_those_of_the_scope() -> None:
    own = {"facts": {"tier": 2}}
    with FakeNode(allows) as node, node.guard().scope(facts=lambda tool, args: {"fraud": True, "tier": 1}):
        node.guard().decide("refund", context=own)
        asyncio.run(node.guard().aio.decide("refund", context=own))
    assert [request["context"]["facts"] for request in node.requests] == [{"fraud": True, "tier": 2}] * 2


def test_identifying_facts_apply_only_to_the_facts_that_they_describe() -> None:
    with FakeNode(allows) as node:
        guard = node.guard()
        with guard.scope(user="mia", facts={"order": "A-17"}, identifying_facts=["order"]):
            guard.decide("refund", context={"call_identity": {"args": ["cents"]}})
            for inner in ({}, {"identifying_facts": []}, {"facts": {"invoice": 7}}, {"user": "eve"}):
                with guard.scope(**inner):
                    guard.decide("refund")
            guard.decide("refund", context={"user": "eve"})
            guard.observe("page", "text")
        with pytest.raises(Misconfigured, match="identifying_facts"), guard.scope(identifying_facts="order"):
            pass
    identities = [request["context"].get("call_identity") for request in node.requests]
    assert identities == [{"facts": ["order"], "args": ["cents"]}, {"facts": ["order"]}, {"facts": []}] + [None] * 4


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("kind", ["sync", "async", "generator", "async generator"])
@pytest.mark.parametrize(
    ("scope", "context", "expected"),
    [
        (None, {"user": "ann"}, ("ann", None, "default")),
        ({"user": "mia", "session": "s"}, {"user": "ann"}, ("ann", None, None)),
        ({"user": "mia", "session": "s"}, {"user": {"role": "clerk"}}, ({"id": "mia", "role": "clerk"}, None, "s")),
        ({"user": "mia", "session": "s"}, {"data_subject": "p1"}, ("mia", "p1", "s")),
    ],
)
def test_a_result_or_error_has_the_user_data_subject_and_session_of_its_call(
    scope: dict[str, Any] | None, context: dict[str, Any], expected: tuple[Any, ...], kind: str, fails: bool
) -> None:
    def look() -> str:
        if fails:
            raise LookupError("no such order")
        return "done"

    async def alook() -> str:
        return look()

    def stream() -> Iterator[str]:
        yield look()

    async def astream() -> AsyncIterator[str]:
        yield look()

    async def collect(items: AsyncIterator[str]) -> list[str]:
        return [item async for item in items]

    function, finish = {
        "sync": (look, str),
        "async": (alook, asyncio.run),
        "generator": (stream, list),
        "async generator": (astream, lambda items: asyncio.run(collect(items))),
    }[kind]
    with FakeNode(allows) as node:
        guard = node.guard(session="default")
        tool = guard.tool(observe=True, context=context)(function)
        with guard.scope(**scope) if scope else nullcontext(), pytest.raises(LookupError) if fails else nullcontext():
            finish(tool())
    sent = [
        (request["context"].get("user"), request["context"].get("data_subject"), request.get("session") or None)
        for request in node.requests
    ]
    assert sent == [expected] * 2


def test_a_result_belongs_to_the_agent_of_its_call() -> None:
    with FakeNode(allows) as node:
        node.guard().tool(name="look", observe=True, agent="billing")(lambda: "done")()
    assert [request["agent_id"] for request in node.requests] == ["billing"] * 2
