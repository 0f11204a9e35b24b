"""Tests that the client takes its default connection from the profile, and keeps the profile's key to itself."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from fake import FakeNode, allows

from nethical import Misconfigured, Nethical, profile

Save = Callable[..., None]


@pytest.fixture
def save(tmp_path: Path) -> Save:
    (tmp_path / "nethical").mkdir()

    def write(url: str, file: str = "nethical/profile.json", **more: Any) -> None:
        (tmp_path / file).write_text(json.dumps({"endpoints": [url], "tenant": "coding", "key": "nth_saved"} | more))

    return write


def test_the_saved_key_is_sent_only_to_the_saved_endpoints(save: Save) -> None:
    with FakeNode(allows) as own, FakeNode(allows) as other:
        save(own.url)
        assert Nethical(agent="a").decide("look")
        assert Nethical(f"{own.url}/", agent="a").decide("look")
        assert Nethical([other.url, own.url], tenant="coding", agent="a").decide("look")
    assert own.keys == ["Bearer nth_saved"] * 2 and own.requests[0]["tenant"] == "coding"
    assert not any(other.keys)


def test_arguments_and_variables_take_precedence(save: Save, monkeypatch: pytest.MonkeyPatch) -> None:
    save("http://n1:1", token_variable="OWN_KEY", key=None)
    with pytest.raises(Misconfigured, match="OWN_KEY"):
        profile.connection(None, None, None)
    monkeypatch.setenv("OWN_KEY", "nth_own")
    assert profile.connection(None, None, None).key == "nth_own"
    monkeypatch.setenv("NETHICAL_TOKEN", "nth_variable")
    assert profile.connection(None, None, None).key == "nth_variable"
    assert profile.connection(None, "nth_argument", None).key == "nth_argument"


def test_a_saved_key_does_not_serve_another_tenant(save: Save) -> None:
    save("http://n1:1")
    assert profile.connection(None, None, "shop") == profile.Connection(["http://127.0.0.1:8001"], None, "shop")


def test_the_system_profile_overrides_the_users_profile(save: Save) -> None:
    save("http://user:1")
    save("http://system:1", "system.json")
    assert profile.connection(None, None, None).endpoints == ["http://system:1"]


def test_an_unreadable_profile_and_empty_variables_count_as_missing(
    save: Save, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    save("http://n1:1")
    (tmp_path / "system.json").mkdir()
    monkeypatch.setenv("NETHICAL_TENANT", "")
    for empty in ("", " , "):
        monkeypatch.setenv("NETHICAL_ENDPOINT", empty)
        assert profile.connection(None, None, None) == profile.Connection(["http://n1:1"], "nth_saved", "coding")


def test_a_corrupt_profile_is_an_error(save: Save) -> None:
    save("http://n1:1", endpoints=7)
    with pytest.raises(Misconfigured, match="corrupt"):
        Nethical()


def test_a_stopped_local_node_is_started(save: Save, tmp_path: Path) -> None:
    binary = tmp_path / "binary"
    binary.write_text('#!/bin/sh\necho "$@" >"$0.arguments"')
    binary.chmod(0o755)
    save("http://127.0.0.1:1", node_uid=os.geteuid(), on_demand={"binary": str(binary)})
    profile.connection(None, None, None)
    assert (tmp_path / "binary.arguments").read_text() == "status --endpoint http://127.0.0.1:1\n"
