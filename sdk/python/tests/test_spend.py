"""Tests the reservation and settlement of model calls, using real clients and frameworks and a fake model server."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from typing import Any

import pytest
from fake import FakeNode, allows, counts, denies, problem
from models import USED, USED_BY_ANTHROPIC, FakeModels

from nethical import Denied, Misconfigured, reserve

pytestmark = pytest.mark.skipif(
    not os.environ.get("NETHICAL_TEST_FRAMEWORKS"), reason="needs the agent frameworks: run `sdk/test frameworks`"
)


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode(counts) as node:
        yield node


@pytest.fixture
def models() -> Iterator[FakeModels]:
    with FakeModels() as models:
        yield models


def plain(name: str, models: FakeModels, **settings: Any) -> Any:
    package = __import__("openai" if "OpenAI" in name else "anthropic")
    return getattr(package, name)(**{"base_url": models.url, "api_key": "k", "max_retries": 0} | settings)


def asking(text: Any = "hi", **more: Any) -> dict[str, Any]:
    return {"model": "m-1", "messages": [{"role": "user", "content": text}], "max_tokens": 50} | more


def test_openai(node: FakeNode, models: FakeModels) -> None:
    client = node.guard().wrap(node.guard(agent="other").wrap(plain("OpenAI", models))).with_options(timeout=9)
    assert client.chat.completions.create(**asking(n=2)).choices[0].message.content == "hello"
    client.chat.completions.parse(**asking())
    assert all(chunk.choices for chunk in client.chat.completions.create(**asking(stream=True)))
    assert list(client.chat.completions.create(**asking(stream=True, stream_options={"include_usage": True})))[-1].usage
    with client.chat.completions.stream(**asking()) as stream:
        stream.until_done()
    client.responses.create(model="m-1", input="hi", previous_response_id="r")
    with client.responses.stream(model="m-1", input="hi") as stream:
        assert stream.get_final_response().output_text == "hello"
    client.embeddings.create(model="m-1", input="hi")
    assert node.outcomes == [USED] * 7 + [{"tokens.input": 100}]
    first, stored, embedding = (node.model_calls[at] for at in (0, 5, 7))
    assert (first["name"], first["agent_id"]) == ("m-1", "booking-bot")
    assert first["cost"]["tokens.output"] == reserve(100, 600)
    assert stored["cost"] == {"in_flight": reserve(1, 600)}
    assert embedding["cost"]["tokens.output"]["reserve"] == 0


def test_anthropic(node: FakeNode, models: FakeModels) -> None:
    client = node.guard().wrap(plain("Anthropic", models))
    assert client.messages.create(**asking()).content[0].text == "hello"
    with client.beta.messages.stream(**asking()) as stream:
        assert stream.get_final_text() == "hello"
    client.messages.count_tokens(model="m-1", messages=[])
    with client.messages.create(**asking("STALL", stream=True)) as stream:
        next(stream)
    known = {unit: count for unit, count in USED_BY_ANTHROPIC.items() if unit != "tokens.output"}
    assert node.outcomes == [USED_BY_ANTHROPIC, USED_BY_ANTHROPIC, known]


@pytest.mark.parametrize(("name", "used"), [("AsyncOpenAI", USED), ("AsyncAnthropic", USED_BY_ANTHROPIC)])
def test_async_clients(node: FakeNode, models: FakeModels, name: str, used: Any) -> None:
    async def talk() -> None:
        client = node.guard().wrap(plain(name, models))
        create = (client.chat.completions if "OpenAI" in name else client.messages).create
        await create(**asking())
        assert [event async for event in await create(**asking(stream=True))]
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(create(**asking("STALL")), 0.3)
        node.script = [denies]
        with pytest.raises(Denied):
            await create(**asking())

    asyncio.run(talk())
    assert node.outcomes == [used, used, {}]


def test_only_calls_that_never_ran_are_free(node: FakeNode, models: FakeModels) -> None:
    import openai

    def fails(text: str, **settings: Any) -> None:
        with pytest.raises(openai.APIError):
            node.guard().wrap(plain("OpenAI", models, **settings)).chat.completions.create(**asking(text))

    fails("REFUSE", max_retries=1)
    fails("hi", base_url="http://127.0.0.1:1")
    assert node.outcomes == [None] * 3
    fails("CUT")
    fails("STALL", timeout=0.1)
    create = node.guard().wrap(plain("OpenAI", models)).chat.completions.create
    with pytest.raises(Exception):
        list(create(**asking("CUT", stream=True)))
    for _ in create(**asking("STALL", stream=True)):
        break
    assert node.outcomes[3:] == [{}] * 4


@pytest.mark.parametrize("name", ["OpenAI", "Anthropic"])
def test_denied_and_unmeterable_requests_are_not_sent(models: FakeModels, name: str) -> None:
    with FakeNode(denies) as node:
        client = node.guard().wrap(plain(name, models, max_retries=2))
        with pytest.raises(Denied):
            (client.chat.completions if name == "OpenAI" else client.messages).create(**asking())
        with pytest.raises(Misconfigured, match="ungoverned="):
            client.post("/v1/batches", body=asking(), cast_to=object)
        assert (len(node.requests), models.requests) == (1, [])
        node.guard().wrap(client, ungoverned=["/batches"]).post("/v1/batches", body=asking(), cast_to=object)


def test_websockets_are_refused(node: FakeNode, models: FakeModels) -> None:
    client = node.guard().wrap(plain("OpenAI", models)).with_options(timeout=1)
    for connect in (lambda: client.realtime.connect(model="m-1"), client.responses.connect):
        with pytest.raises(Exception, match="nethical-cannot-count"), connect():
            pass


def test_messages_are_measured_and_not_sent(node: FakeNode, models: FakeModels) -> None:
    create = node.guard().wrap(plain("OpenAI", models)).chat.completions.create
    create(**asking("é" * 400_000))
    create(**asking([{"type": "image_url", "image_url": {"url": "https://x.example/a.png"}}]))
    long, image = node.model_calls
    assert len(str(long)) < 1000 and 800_000 < long["cost"]["tokens.input"]["reserve"] < 802_000
    assert "tokens.input" not in image["cost"]
    for text in "ab":
        create(**asking(text))
    assert node.model_calls[-1]["args"] != node.model_calls[-2]["args"], "this would look like a loop"


def test_a_failed_settlement_is_logged_and_the_response_is_returned(models: FakeModels, caplog: Any) -> None:
    with FakeNode(counts, problem("reservation-expired", "refused", 409), counts, (200, {"state": "late"})) as node:
        for _ in range(2):
            assert node.guard().wrap(plain("OpenAI", models)).chat.completions.create(**asking()).choices
    assert caplog.text.count("failed to settle") == 1


def test_a_client_with_an_agent_key_omits_costs(models: FakeModels, caplog: Any) -> None:
    with FakeNode(problem("cost-requires-gateway", "refused", 403), allows) as node:
        guard = node.guard()
        for agent in "ab":
            guard.for_agent(agent).wrap(plain("OpenAI", models)).chat.completions.create(**asking())
    assert ["cost" in request for request in node.requests] == [True, False, False]
    assert caplog.text.count("tokens are not counted") == 1


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_langchain(node: FakeNode, models: FakeModels, is_wrapped: bool) -> None:
    from langchain.agents import create_agent
    from langchain_openai import ChatOpenAI

    model = ChatOpenAI(model="m-1", base_url=models.url, api_key="k", max_retries=0, max_tokens=50)
    if is_wrapped:
        model.root_client = node.guard().wrap(model.root_client)
        model.client = model.root_client.chat.completions
    agent = create_agent(model, [], middleware=[node.guard().langchain()])
    agent.invoke({"messages": ["hi"]}, {"configurable": {"thread_id": "task-17"}})
    asyncio.run(agent.ainvoke({"messages": ["hi"]}))
    list(agent.stream({"messages": ["hi"]}, stream_mode="messages"))
    for word in ("REFUSE", "CUT"):
        with pytest.raises(Exception):
            agent.invoke({"messages": [word]})
    assert node.outcomes == [USED, USED, USED, None, {}] and len(node.model_calls) == 5
    first = node.model_calls[0]
    assert (first["name"], first["session"], first["cost"]["tokens.output"]) == ("m-1", "task-17", reserve(50, 600))
    node.script = [denies]
    with pytest.raises(Denied):
        agent.invoke({"messages": ["hi"]})
    assert len(models.requests) == 5


@pytest.mark.parametrize(("is_wrapped", "use_responses"), [(False, False), (False, True), (True, True)])
def test_openai_agents(node: FakeNode, models: FakeModels, is_wrapped: bool, use_responses: bool) -> None:
    from agents import Agent, OpenAIProvider, RunConfig, Runner

    async def talk() -> None:
        client = plain("AsyncOpenAI", models)
        client = node.guard().wrap(client) if is_wrapped else client
        provider = OpenAIProvider(openai_client=client, use_responses=use_responses)
        config = RunConfig(model_provider=provider, group_id="task-17", tracing_disabled=True)
        agent = node.guard(agent=None).openai(Agent("worker", model="m-1")).clone()
        assert (await Runner.run(agent, "hi", run_config=config)).final_output == "hello"
        assert [event async for event in Runner.run_streamed(agent, "hi", run_config=config).stream_events()]
        with pytest.raises(Exception, match="busy"):
            await Runner.run(agent, "REFUSE", run_config=config)
        stalled = Runner.run_streamed(agent, "STALL", run_config=config)
        async for event in stalled.stream_events():
            if event.type == "raw_response_event":
                stalled.cancel()
        await asyncio.sleep(0.2)
        assert node.outcomes == [USED, USED, None, {}] and len(node.model_calls) == 4
        node.script = [denies]
        with pytest.raises(Denied):
            await Runner.run(agent, "hi", run_config=config)

    asyncio.run(talk())
    assert {(call["agent_id"], call["name"], call["session"]) for call in node.model_calls} == {
        ("worker", "m-1", "task-17")
    }
