"""Tests the reservation and settlement of model calls, using real clients and frameworks and a fake model server."""

from __future__ import annotations

import asyncio
import functools
import gc
import os
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from fake import FakeNode, allows, counts, denies, problem
from models import CHAT, MESSAGES, RESPONSES, FakeModels, exact, seen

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


def test_a_wrapped_client_fails_open(node: FakeNode, models: FakeModels) -> None:
    node.go_down()
    client = node.guard(fail_open=True, deadline=0.1).wrap(plain("OpenAI", models))
    assert client.chat.completions.create(**asking()).choices[0].message.content == "hello"
    assert list(client.chat.completions.create(**asking(stream=True))) and not node.outcomes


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
    assert node.outcomes == [exact(CHAT)] * 5 + [exact(RESPONSES)] * 2 + [exact({"prompt_tokens": 100})]
    first, stored, embedding = (node.model_calls[at] for at in (0, 5, 7))
    assert (first["name"], first["agent_id"]) == ("m-1", "booking-bot")
    assert first["cost"]["tokens.output"] == reserve(100, 600)
    assert first["args"]["output_tokens_max"] == 100 and first["args"]["input_tokens_max"] > 1024
    assert stored["cost"]["tokens.output"] == reserve(1000, 600)
    assert stored["args"].keys() == {"request_bytes", "request_checksum"}
    assert embedding["cost"]["tokens.output"]["reserve"] == 0


def test_anthropic(node: FakeNode, models: FakeModels) -> None:
    client = node.guard().wrap(plain("Anthropic", models))
    assert client.messages.create(**asking()).content[0].text == "hello"
    with client.beta.messages.stream(**asking()) as stream:
        assert stream.get_final_text() == "hello"
    client.messages.count_tokens(model="m-1", messages=[])
    with client.messages.create(**asking("STALL", stream=True)) as stream:
        next(stream)
    with pytest.raises(Exception, match="overloaded"):
        list(client.messages.create(**asking("BREAK", stream=True)))
    started = exact(MESSAGES | {"output_tokens": 1}, "anthropic", estimated=True)
    assert node.outcomes == [exact(MESSAGES, "anthropic")] * 2 + [started, started | {"used": {"tokens.output": 2}}]


@pytest.mark.parametrize(
    ("name", "used"), [("AsyncOpenAI", exact(CHAT)), ("AsyncAnthropic", exact(MESSAGES, "anthropic"))]
)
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
    assert node.outcomes == [used, used, node.outcomes[2]] and seen(node.outcomes[2]) == 0


def test_failed_calls_are_free_and_interrupted_calls_are_estimated(node: FakeNode, models: FakeModels) -> None:
    import openai

    def fails(text: str, **settings: Any) -> None:
        with pytest.raises(openai.APIError):
            node.guard().wrap(plain("OpenAI", models, **settings)).chat.completions.create(**asking(text))

    fails("REFUSE", max_retries=1)
    fails("hi", base_url="http://127.0.0.1:1")
    for text in ("HANGUP", "STATUS408", "STATUS502", "STATUS504"):
        fails(text)
    assert node.outcomes == [None] * 7
    fails("CUT")
    fails("STALL", timeout=0.1)
    create = node.guard().wrap(plain("OpenAI", models)).chat.completions.create
    with pytest.raises(Exception):
        list(create(**asking("CUT", stream=True)))
    for _ in create(**asking("STALL", stream=True)):
        break
    with pytest.raises(openai.APIError, match="overloaded"):
        list(create(**asking("BREAK", stream=True)))
    create(**asking("SILENT"))
    assert [seen(outcome) for outcome in node.outcomes[7:]] == [0, 0, 2, 2, 2, 2]


def test_a_stream_that_is_never_read_is_settled_when_it_is_collected(node: FakeNode, models: FakeModels) -> None:
    completions = node.guard().wrap(plain("OpenAI", models)).chat.completions
    # A collection pauses the fake node too. Scanning all imported frameworks can take so long that the client retries.
    gc.freeze()
    try:
        completions.create(**asking("STALL", stream=True))
        gc.collect()
    finally:
        gc.unfreeze()
    for thread in threading.enumerate():
        if thread.name == "nethical-settle":
            thread.join()
    assert [seen(outcome) for outcome in node.outcomes] == [0]


def test_the_tier_and_the_cost_come_from_the_response(node: FakeNode, models: FakeModels) -> None:
    create = node.guard().wrap(plain("OpenAI", models)).chat.completions.create
    create(**asking(service_tier="priority"))
    for cost in ("0.0123", "0", "-1", "nan", "inf", "None"):
        models.headers = {"x-litellm-response-cost": cost}
        create(**asking())
    models.headers = {"x-litellm-response-cost": "0.0123"}
    list(create(**asking(stream=True)))
    models.headers["x-litellm-cache-key"] = "ab12"
    create(**asking())
    stated = exact(CHAT, used={"usd_micros": 12_300})
    assert node.outcomes == [exact(CHAT, service_tier="default"), stated, *[exact(CHAT)] * 6, None]


def test_rejected_usage_is_logged_and_replaced_with_an_estimate(models: FakeModels, caplog: Any) -> None:
    with FakeNode(counts, problem("malformed-request", "refused", 400), counts) as node:
        assert node.guard().wrap(plain("OpenAI", models)).chat.completions.create(**asking()).choices
    assert seen(node.outcomes[1]) == 2
    assert "was rejected, so an estimate is settled: it is malformed-request" in caplog.text


def test_the_request_names_the_user_unless_the_scope_does(node: FakeNode, models: FakeModels) -> None:
    guard = node.guard()
    for user in (None, "mia"):
        with guard.scope(user=user) if user else guard.scope():
            guard.wrap(plain("OpenAI", models)).chat.completions.create(**asking(user="ann"))
            guard.wrap(plain("OpenAI", models)).responses.create(model="m-1", input="hi", safety_identifier="bo")
            guard.wrap(plain("Anthropic", models)).messages.create(**asking(metadata={"user_id": "cy"}))
    assert [call["context"]["user"] for call in node.model_calls] == ["ann", "bo", "cy", "mia", "mia", "mia"]


def test_a_user_of_another_type_is_not_ignored(node: FakeNode, models: FakeModels) -> None:
    with pytest.raises(Misconfigured, match="pass the id as a string"):
        node.guard().wrap(plain("OpenAI", models)).chat.completions.create(**asking(user=7))
    assert not node.model_calls


def test_nested_adapters_keep_the_user_and_charge_once(node: FakeNode, models: FakeModels) -> None:
    from langchain.agents import create_agent
    from langchain_openai import ChatOpenAI

    def invoke(text: str, **inner: Any) -> None:
        model = ChatOpenAI(model="m-1", base_url=models.url, api_key="k", max_retries=1)
        model.root_client = node.guard().wrap(model.root_client)
        model.client = model.root_client.chat.completions
        model.client.create = functools.partial(model.client.create, **inner)
        create_agent(model, [], middleware=[node.guard().langchain()]).invoke({"messages": [text]})

    with pytest.raises(Exception, match="busy"), node.guard().scope(user="mia"):
        invoke("REFUSE")
    invoke("hi", user="ann")
    assert [call.get("context", {}).get("user") for call in node.model_calls] == ["mia", "mia", None, "ann"]
    assert node.outcomes == [None, None, None, exact(CHAT)]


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
    create(**asking([{"type": "image_url", "image_url": {"url": "data:image/png;base64," + "QUJD" * 100_000}}]))
    create(**asking("QUJD" * 100_000))
    long, image, encoded_text = node.model_calls
    assert len(str(long)) < 1000 and 200_000 < long["cost"]["tokens.input"]["reserve"] < 200_100
    assert 1000 < image["cost"]["tokens.input"]["reserve"] < 1100 and "input_tokens_max" not in image["args"]
    assert encoded_text["cost"]["tokens.input"]["reserve"] > 100_000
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
    with pytest.raises(Exception):
        list(agent.stream({"messages": ["CUT"]}, stream_mode="messages"))
    agent.invoke({"messages": ["SILENT"]})
    whole, _, streamed, refused, *estimated = node.outcomes
    assert (whole["usage_format"], whole["usage"]["prompt_tokens"], whole["model"]) == ("openai", 100, "m-1")
    assert streamed["usage_format"] == ("openai" if is_wrapped else "langchain") and "estimated" not in streamed
    assert (refused, [seen(outcome) for outcome in estimated], len(node.model_calls)) == (None, [0, 2, 2], 7)
    first = node.model_calls[0]
    assert (first["name"], first["session"], first["cost"]["tokens.output"]) == ("m-1", "task-17", reserve(50, 600))
    node.script = [counts, denies]
    with pytest.raises(Denied):
        agent.invoke({"messages": ["hi"]})
    assert len(models.requests) == 7


def test_an_answer_from_langchains_cache_is_free(node: FakeNode, models: FakeModels) -> None:
    from langchain.agents import create_agent
    from langchain_core.caches import InMemoryCache
    from langchain_openai import ChatOpenAI

    model = ChatOpenAI(model="m-1", base_url=models.url, api_key="k", cache=InMemoryCache())
    agent = create_agent(model, [], middleware=[node.guard().langchain()])
    agent.invoke({"messages": ["hi"]})
    agent.invoke({"messages": ["hi"]})
    asyncio.run(agent.ainvoke({"messages": ["hi"]}))
    agent.invoke({"messages": ["something else"]})
    assert [outcome is None for outcome in node.outcomes] == [False, True, True, False]


def test_langchain_keeps_the_lifetime_of_anthropics_cache(node: FakeNode, models: FakeModels) -> None:
    from langchain.agents import create_agent
    from langchain_anthropic import ChatAnthropic

    model = ChatAnthropic(model="m-1", base_url=models.url, api_key="k", max_tokens=50)
    agent = create_agent(model, [], middleware=[node.guard().langchain()])
    asyncio.run(agent.ainvoke({"messages": ["hi"]}))
    list(agent.stream({"messages": ["hi"]}, stream_mode="messages"))
    assert node.outcomes == [exact(MESSAGES, "anthropic")] * 2 and len(node.model_calls) == 2


def test_an_adapter_settles_a_stream_that_its_framework_left_open(node: FakeNode, models: FakeModels) -> None:
    from nethical.spend import ModelCall

    call = ModelCall(node.guard(), "m-1", asking())
    call.begin()
    with call.running():
        stream = node.guard().wrap(plain("OpenAI", models)).chat.completions.create(**asking("STALL", stream=True))
    next(stream)
    call.end()
    assert [seen(outcome) for outcome in node.outcomes] == [2]
    stream.close()
    assert len(node.outcomes) == 1


def test_openai_agents_count_a_steered_request_as_a_turn(node: FakeNode, models: FakeModels) -> None:
    from agents import Agent, MaxTurnsExceeded, OpenAIProvider, RunConfig, RunInputQueue, Runner

    async def talk() -> None:
        provider, queue = OpenAIProvider(openai_client=plain("AsyncOpenAI", models)), RunInputQueue()
        config = RunConfig(model_provider=provider, input_queue=queue, tracing_disabled=True)
        agent = node.guard().openai(Agent("worker", model="m-1"))
        async for event in Runner.run_streamed(agent, "STALL", run_config=config, max_turns=1).stream_events():
            if event.type == "raw_response_event" and len(models.requests) == 1:
                queue.steer("never mind")

    with pytest.raises(MaxTurnsExceeded):
        asyncio.run(talk())
    assert len(models.requests) == len(node.model_calls) == 1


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
        whole, streamed, refused, cancelled = node.outcomes
        assert whole["usage"] == (RESPONSES if use_responses else CHAT) and streamed["usage"]["output_tokens"] == 7
        assert refused is None and seen(cancelled) <= 2 and len(node.model_calls) == 4
        node.script = [counts, denies]
        with pytest.raises(Denied):
            await Runner.run(agent, "hi", run_config=config)

    asyncio.run(talk())
    assert {(call["agent_id"], call["name"], call["session"]) for call in node.model_calls} == {
        ("worker", "m-1", "task-17")
    }
