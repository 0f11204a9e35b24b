"""Tests that `fail_open` allows actions during an outage, and in no other case."""

from __future__ import annotations

import socket
from typing import Any

import pytest
from fake import CUT, DOWN, READY, FakeNode, counts, denies, escalates, problem, run

from nethical import Misconfigured, Nethical, NethicalError, Unavailable

OPEN: dict[str, Any] = {"fail_open": True, "deadline": 0.5, "key": "nth_x"}
NO_QUORUM = problem("no-quorum", "retry", 503)
NO_LEADER = (503, {"ready": False, "checks": [{"name": "leaders"}]})


@pytest.mark.parametrize("hangs", [False, True])
def test_a_tool_runs_while_no_node_responds(hangs: bool, caplog: Any) -> None:
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        if hangs:
            port.listen()
        guard = Nethical(f"http://127.0.0.1:{port.getsockname()[1]}", tenant="t", agent="a", attempt=0.1, **OPEN)
        assert guard.tool(observe=True)(run)("ls") == "ran ls"
        with pytest.raises(Misconfigured):
            guard.decide("refund", {"amount": float("nan")})
    assert "action 'run' without a decision" in caplog.text and "content from 'run'" in caplog.text


@pytest.mark.parametrize(("answer", "health", "attempts"), [(DOWN, DOWN, 0), (NO_QUORUM, NO_LEADER, 1)])
def test_calls_are_not_retried_until_the_outage_ends(answer: Any, health: Any, attempts: int) -> None:
    with FakeNode(counts, answer) as node:
        node.health = health
        guard = node.guard(**OPEN)
        guard.settle(guard.authorize("look"))

        decision = guard.authorize("look")
        guard.settle(decision)
        assert decision.failed_open and node.requests.count(decision.request) == attempts

        node.script, node.health = [denies], READY
        guard._cluster._monitor._valid_until = 0
        assert guard.decide("look").verdict == "block"


@pytest.mark.parametrize(
    ("answer", "health"),
    [
        (problem("unauthenticated", "refused", 401), DOWN),
        (problem("overloaded", "retry", 503), DOWN),
        (problem("internal", "internal", 500), DOWN),
        (problem("outcome-unknown", "unknown", 504), NO_LEADER),
        (NO_QUORUM, (503, {"ready": False, "checks": [{"name": "segment-writer"}]})),
        ((403, b"forbidden"), (403, b"forbidden")),
        (CUT, READY),
    ],
)
def test_other_failures_still_stop_the_action(answer: Any, health: Any) -> None:
    with FakeNode(answer) as node, pytest.raises(NethicalError):
        node.health = health
        node.guard(**OPEN).decide("refund")


def test_an_escalated_call_never_fails_open() -> None:
    with FakeNode(escalates) as node:
        guard = node.guard(**OPEN)
        guard.decide("refund", {"order": 1, "amount": 900})
        node.go_down()
        with pytest.raises(Unavailable):
            guard.for_agent("booking-bot").decide("refund", {"amount": 900, "order": 1})

        with guard.scope(fail_closed=True), guard.scope(user="mia"), pytest.raises(Unavailable):
            guard.decide("cancel")
        with guard.scope(user="mia"), pytest.raises(Unavailable):
            guard.decide("cancel")
        assert guard.decide("cancel").failed_open
