"""Tests the guardrail in a real LiteLLM proxy, which is started from a `config.yaml`."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from fake import FakeNode, counts, denies
from models import USED, USED_BY_ANTHROPIC, FakeModels

pytestmark = pytest.mark.skipif(
    not os.environ.get("NETHICAL_TEST_LITELLM"), reason="needs the LiteLLM proxy: run `sdk/test litellm`"
)

CONFIG = """
model_list:
  - {{model_name: fast, litellm_params: {{model: openai/m-1, api_base: "{url}", api_key: k, max_retries: 0}}}}
  - {{model_name: deep, litellm_params: {{model: anthropic/m-2, api_base: "{url}", api_key: k}}}}
router_settings: {{num_retries: 1, disable_cooldowns: true}}
general_settings: {{custom_auth: keys.known, master_key: sk-{key}}}
guardrails:
  - guardrail_name: nethical
    litellm_params: {{guardrail: nethical.litellm.Guardrail, mode: pre_call, default_on: true}}
"""
#: A custom authentication hook that replaces LiteLLM's database of keys and teams.
KEYS = """
from litellm.proxy._types import UserAPIKeyAuth
async def known(request, api_key):
    names = {"nethical_agent": "booking-bot", "nethical_tenant": "chosen-by-the-key"}
    return UserAPIKeyAuth(api_key=api_key, metadata=names, team_metadata={"nethical_tenant": "airline"})
"""


class Proxy:
    def __init__(self, port: int, node: FakeNode, models: FakeModels) -> None:
        self.port, self.node, self.models = port, node, models

    def post(self, path: str, body: dict[str, Any]) -> Any:
        headers = {"authorization": "Bearer sk-1", "content-type": "application/json"}
        request = urllib.request.Request(f"http://127.0.0.1:{self.port}/v1/{path}", json.dumps(body).encode(), headers)
        try:
            return urllib.request.urlopen(request, timeout=60)
        except urllib.error.HTTPError as refused:
            return refused

    def outcomes(self) -> list[Any]:
        """Wait for all settlements. LiteLLM triggers them after it has sent its response."""
        until(lambda: len(self.node.outcomes) == len(self.node.model_calls), 10)
        return self.node.outcomes


def until(is_done: Callable[[], bool], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while not is_done():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.fixture(scope="module")
def started(tmp_path_factory: Any) -> Iterator[Proxy]:
    place: Path = tmp_path_factory.mktemp("litellm")
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]

    def listens() -> bool:
        assert process.poll() is None, "the proxy has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with FakeNode(counts) as node, FakeModels() as models:
        (place / "config.yaml").write_text(CONFIG.format(url=models.url, key=os.urandom(16).hex()))
        (place / "keys.py").write_text(KEYS)
        settings = {"NETHICAL_ENDPOINT": node.url, "NETHICAL_TENANT": "other", "LITELLM_LOCAL_MODEL_COST_MAP": "True"}
        settings["XDG_CONFIG_HOME"] = str(place)
        command = [Path(sys.executable).with_name("litellm"), "--config", place / "config.yaml"]
        process = subprocess.Popen([*command, "--host", "127.0.0.1", "--port", str(port)], env=os.environ | settings)
        try:
            until(listens, 180)
            yield Proxy(port, node, models)
        finally:
            process.kill()
            process.wait()


@pytest.fixture
def proxy(started: Proxy) -> Proxy:
    started.node.script, started.node.asked[:], started.models.requests[:] = [counts], [], []
    return started


def asking(model: str, text: str = "hi", **more: Any) -> dict[str, Any]:
    return {"model": model, "messages": [{"role": "user", "content": text}], "max_tokens": 50} | more


@pytest.mark.parametrize("stream", [False, True])
@pytest.mark.parametrize(
    ("path", "body", "used"),
    [
        ("chat/completions", asking("fast"), USED),
        ("chat/completions", asking("deep"), USED_BY_ANTHROPIC),
        ("messages", asking("deep"), USED_BY_ANTHROPIC),
        ("messages", asking("fast"), USED),
        ("responses", {"model": "fast", "input": "hi"}, USED),
        ("responses", {"model": "deep", "input": "hi"}, USED_BY_ANTHROPIC),
    ],
)
def test_each_call_is_charged_once(proxy: Proxy, path: str, body: Any, used: Any, stream: bool) -> None:
    response = proxy.post(path, body | {"stream": stream})
    assert response.read() and response.status == 200
    assert proxy.outcomes() == [used]


def test_embeddings(proxy: Proxy) -> None:
    assert proxy.post("embeddings", {"model": "fast", "input": "hi"}).status == 200
    assert proxy.outcomes()[0]["tokens.input"] == 100


def test_callers_cannot_forge_their_tenant_or_agent(proxy: Proxy) -> None:
    forged = {"user_api_key_team_metadata": {"nethical_tenant": "x", "nethical_agent": "x"}}
    proxy.post("chat/completions", asking("fast", metadata=forged, litellm_metadata=forged)).read()
    proxy.outcomes()
    (call,) = proxy.node.model_calls
    assert (call["tenant"], call["agent_id"], call["name"]) == ("airline", "booking-bot", "openai/m-1")
    assert call["cost"]["tokens.output"]["reserve"] == 50


def test_each_refused_attempt_is_released(proxy: Proxy) -> None:
    assert proxy.post("chat/completions", asking("fast", "REFUSE")).status == 429
    assert proxy.outcomes() == [None, None]


@pytest.mark.parametrize("stream", [False, True])
def test_interrupted_calls_are_charged_in_full(proxy: Proxy, stream: bool) -> None:
    proxy.post("chat/completions", asking("fast", "CUT", stream=stream)).read()
    assert proxy.outcomes() == [{}] * len(proxy.models.requests)


@pytest.mark.parametrize(("path", "model"), [("chat/completions", "fast"), ("messages", "deep")])
def test_an_abandoned_stream_is_charged_in_full(proxy: Proxy, path: str, model: str) -> None:
    with proxy.post(path, asking(model, "STALL", stream=True)) as response:
        response.readline()
    assert proxy.outcomes() == [{}]


def test_a_denied_call_reaches_no_model(proxy: Proxy) -> None:
    proxy.node.script = [denies]
    response = proxy.post("chat/completions", asking("fast"))
    assert (response.status, proxy.models.requests) == (403, [])
    assert b"no-refunds" in response.read()
