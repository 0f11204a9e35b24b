"""Tests that a client can read, cancel and wait for its own approval requests."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from fake import ApprovalNode

from nethical import Refused


@pytest.fixture
def node() -> Any:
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
