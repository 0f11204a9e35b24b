"""Tests that a client can read, cancel and wait for its own approval requests."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from fake import ApprovalNode

from nethical import Denied, Refused


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr("nethical.backoff._POLL", 0.001)
    with ApprovalNode() as node:
        yield node


def test_the_requester_reads_and_cancels_its_request(node: ApprovalNode) -> None:
    guard = node.guard(key="nth_key")
    approval = str(guard.decide("refund").approval)
    assert guard.get_approval(approval)["state"] == "pending"
    assert asyncio.run(guard.aio.cancel_approval(approval, "withdrawn by the customer"))["state"] == "cancelled"
    assert node.asked[-1] == ("/v1/approvals/4.1.0/cancel", {"reason": "withdrawn by the customer"})
    assert asyncio.run(guard.aio.get_approval(approval))["state"] == "cancelled"
    assert set(node.keys) == {"Bearer nth_key"}

    node.states[0] = "used"
    with pytest.raises(Refused, match="approval-conflict"):
        guard.cancel_approval(approval)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("state", "text"), [("expired", "has expired"), ("cancelled", "may already have run")])
def test_waiting_ends_with_the_request(node: ApprovalNode, state: str, text: str, is_async: bool) -> None:
    guard = node.guard()
    decision = guard.decide("refund")
    node.states[0] = state
    with pytest.raises(Denied, match=text) as raised:
        asyncio.run(guard.aio.wait_for_approval(decision, 1)) if is_async else guard.wait_for_approval(decision, 1)
    assert raised.type is Denied and node.states == [state]


def test_a_waiting_call_asks_again_if_an_identical_call_has_used_its_approval(node: ApprovalNode) -> None:
    guard = node.guard()
    decision = guard.decide("refund")
    node.states[0] = "used"
    assert guard.resubmit(decision).approval == "4.1.1"


def test_a_repeated_resume_opens_no_request(node: ApprovalNode) -> None:
    guard = node.guard()
    guard.decide("refund")
    node.states[0] = "approved"
    assert guard.decide("refund", approval="4.1.0")
    assert "may already have run" in guard.decide("refund", approval="4.1.0").text and node.states == ["used"]


def test_a_changed_call_replaces_its_request_also_for_identical_calls(node: ApprovalNode) -> None:
    guard = node.guard()
    guard.decide("refund")
    for _ in range(2):
        assert guard.decide("refund", approval="4.1.0", context={"facts": {"owner": "ann"}}).approval == "4.1.1"
        assert node.states == ["cancelled", "pending"]


def test_a_failed_cancellation_is_logged(node: ApprovalNode, caplog: pytest.LogCaptureFixture) -> None:
    node.can_cancel = False
    node.guard().decide("refund")
    assert node.guard().decide("refund", approval="4.1.0", context={"facts": {"owner": "ann"}}).approval == "4.1.1"
    assert "failed to cancel approval 4.1.0" in caplog.text
