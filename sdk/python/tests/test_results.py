"""Tests that the results and exceptions of tools are inspected before a model reads them."""

from __future__ import annotations

import asyncio
import traceback

import pytest
from fake import NOTICE, SECRET, FakeNode, allows, denies, redacts_secrets, run

from nethical import ToolFailed, Withheld


def test_a_result_is_sent_with_the_call_arguments_unless_they_are_too_large() -> None:
    with FakeNode(redacts_secrets) as node:
        tool = node.guard().tool(observe=True)(run)
        assert tool("env") == f"key [SECRET]\n\n{NOTICE}"
        assert node.requests[-1]["context"] == {"call": {"args": {"command": "env"}}, "failed": False}
        tool("x" * 20_000)
        assert node.requests[-1]["context"] == {"failed": False}


def test_the_notice_is_added_to_structured_results() -> None:
    block = {"type": "text", "text": NOTICE}
    with FakeNode(redacts_secrets) as node:
        guard = node.guard()
        assert guard.filter_result("read", [SECRET]) == ["[SECRET]", block]
        assert guard.filter_result("read", {"content": [SECRET]}) == {"content": ["[SECRET]", block]}
        assert guard.filter_result("read", {"key": SECRET}) == {"key": "[SECRET]", "nethical_notice": NOTICE}


def test_a_long_result_is_redacted_in_one_request_and_an_oversized_one_is_withheld() -> None:
    with FakeNode(redacts_secrets) as node:
        guard = node.guard()
        assert guard.filter_result("read", "x" * 500_000 + SECRET) == "x" * 500_000 + f"[SECRET]\n\n{NOTICE}"
        with pytest.raises(Withheld, match="too-large"):
            guard.filter_result("read", "x" * 5_000_000)
        assert len(node.requests) == 1


@pytest.mark.parametrize("use_async", [False, True])
def test_an_exception_is_reraised_redacted_or_withheld(use_async: bool) -> None:
    async def run_later(command: str) -> str:
        return run(command)

    for answer, expected in [(allows, ValueError), (redacts_secrets, ToolFailed), (denies, Withheld)]:
        with FakeNode(allows, answer) as node, pytest.raises(expected) as raised:
            govern = node.guard().tool(observe=True)
            asyncio.run(govern(run_later)("fail")) if use_async else govern(run)("fail")
        assert node.requests[-1]["context"]["failed"] is True
        assert (SECRET in str(raised.value)) == (expected is ValueError)
        if expected is ToolFailed:
            assert SECRET not in "".join(traceback.format_exception(raised.value))
