"""Tests that a cancelled task leaves no reservation behind."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from fake import FakeNode, allows, counts, escalates

from nethical import Nethical, asynchronous, reserve
from nethical.request import new_id
from nethical.spend import ModelCall

Call = Callable[[Nethical], Coroutine[Any, Any, Any]]
COST = {"credits": reserve(10)}

needs_frameworks = pytest.mark.skipif(
    not os.environ.get("NETHICAL_TEST_FRAMEWORKS"), reason="needs the agent frameworks: run `sdk/test frameworks`"
)


@pytest.fixture
def pool(monkeypatch: pytest.MonkeyPatch) -> Iterator[ThreadPoolExecutor]:
    """Give the client a thread pool that the test can join."""
    monkeypatch.setattr("nethical.backoff._POLL", 0.001)
    with ThreadPoolExecutor() as threads:
        monkeypatch.setattr(asynchronous, "_threads", (os.getpid(), threads))
        yield threads


def cancel_while_deciding(pool: ThreadPoolExecutor, call: Call, *earlier: Any) -> list[Any]:
    """Cancel a call after the `earlier` responses, then allow it with a reservation. Returns the settlements."""
    asked, cancelled = threading.Event(), threading.Event()

    def late(request: dict[str, Any]) -> Any:
        asked.set()
        assert cancelled.wait(10), "the cancellation must not wait for the decision"
        return counts(request)

    async def cancel() -> None:
        task = asyncio.create_task(call(node.guard(approval_wait=10, attempt=10)))
        await asyncio.to_thread(asked.wait, 10)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    with FakeNode(*earlier, late, counts) as node:
        asyncio.run(cancel())
        cancelled.set()
        pool.shutdown()
    return node.outcomes


async def tool_call(guard: Nethical) -> None:
    @guard.tool(cost=COST)
    async def refund() -> None:
        raise AssertionError("the tool must not run")

    await refund()


async def model_call(guard: Nethical) -> None:
    await ModelCall(guard, "m-1", {}).abegin()


@pytest.mark.parametrize("call", [tool_call, model_call])
@pytest.mark.parametrize("earlier", [(), (escalates, allows)], ids=["first", "resubmitted"])
def test_a_decision_that_arrives_after_a_cancellation_is_released(pool: Any, call: Call, earlier: Any) -> None:
    assert cancel_while_deciding(pool, call, *earlier) == [None]


def test_a_reservation_is_kept_for_a_retry_with_the_same_request_id(pool: Any) -> None:
    assert cancel_while_deciding(pool, lambda guard: guard.aio.decide("refund", cost=COST, request_id=new_id())) == []


@needs_frameworks
def test_a_cancelled_openai_tool_is_settled(pool: Any) -> None:
    from agents import Runner
    from scripted import openai_agent

    async def cancel() -> None:
        async def stall() -> None:
            """Cancel the run, and never return."""
            task.cancel()
            await asyncio.Event().wait()

        task = asyncio.create_task(Runner.run(node.guard().openai(openai_agent("worker", stall)), "go"))
        with pytest.raises(asyncio.CancelledError):
            await task
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)

    with FakeNode(counts) as node:
        asyncio.run(cancel())
        pool.shutdown()
    assert len(node.tool_calls) == 1 and len(node.outcomes) == len(node.model_calls) + 1
