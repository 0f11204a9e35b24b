"""Tests that `fail_open` allows actions during an outage, and in no other case."""

from __future__ import annotations

import socket
from typing import Any

import pytest
from fake import CUT, DOWN, READY, FakeNode, allows, answers, counts, denies, escalates, problem, run

from nethical import Misconfigured, Nethical, NethicalError, Unavailable
from nethical.denials import Denials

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
        assert guard.decide("cancel", session="nightly job").failed_open


def fails_open(guard: Nethical, user: str, tool: str) -> bool:
    try:
        with guard.scope(user=user, session="new"):
            return guard.decide(tool, {"amount": 901}).failed_open
    except Unavailable:
        return False


def recover(node: FakeNode, guard: Nethical, *script: Any) -> None:
    node.script, node.health, node.asked = list(script), READY, []
    guard._cluster._monitor._valid_until = 0


def blocks(**more: Any) -> Any:
    return answers(**{"verdict": "block", "allowed": False} | more)


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (denies, [False, True, True]),
        (escalates, [False, True, True]),
        (blocks(verdict="terminate"), [False, False, True]),
        (blocks(reasons=[{"code": "hold", "detail": "hold 3 applies"}]), [False, False, True]),
        (blocks(reasons=[{"code": "hold", "detail": "the agent is under an active hold"}]), [False] * 3),
        (blocks(agent={"state": "terminated"}), [False] * 3),
    ],
)
def test_a_denial_lasts_through_an_outage(answer: Any, expected: list[bool]) -> None:
    with FakeNode(answer) as node:
        guard = node.guard(**OPEN)
        with guard.scope(user="mia"):
            guard.decide("refund", {"amount": 900})
        node.go_down()
        calls = [("mia", "refund"), ("mia", "look"), ("bob", "refund")]
        assert [fails_open(guard, *call) for call in calls] == expected

        recover(node, guard, allows)
        with guard.scope(user="mia"):
            guard.decide("refund", {"amount": 1})
        node.go_down()
        assert not fails_open(guard, "mia", "refund") and fails_open(guard, "bob", "refund")


def test_skipped_observations_precede_the_next_decision() -> None:
    with FakeNode() as node:
        guard = node.guard(**OPEN)
        node.go_down()
        for session, content in [("idle", "other"), ("s", "first"), ("s", "second")]:
            guard.observe("web", content, session=session)

        recover(node, guard, allows, problem("unauthenticated", "refused", 401), allows)
        with pytest.raises(NethicalError):
            guard.decide("pay", session="s")
        assert guard.decide("pay", session="s")
        assert [sent.get("content") for sent in node.requests] == ["first", "second", "second", None, "other"]


def test_a_full_backlog_withholds_only_that_users_content() -> None:
    with FakeNode() as node:
        guard = node.guard(**OPEN)
        node.go_down()

        def read(user: str, session: str) -> Any:
            with guard.scope(user=user, session=session):
                return guard.observe("web", "x" * 600_000)

        assert read("mia", "a")
        with pytest.raises(Unavailable, match="backlog"):
            read("mia", "b")
        assert read("bob", "c")


def test_a_session_that_read_denied_content_is_stopped() -> None:
    with FakeNode() as node:
        guard = node.guard(**OPEN)
        node.go_down()
        guard.observe("web", "attack", session="s")
        recover(node, guard, allows, denies, allows)
        assert guard.decide("pay", session="other")
        with pytest.raises(Unavailable, match="new session"):
            guard.decide("pay", session="s")


def test_a_flood_neither_flushes_denials_nor_affects_other_users() -> None:
    def call(user: str, tool: str) -> Any:
        return {"agent_id": "a", "name": tool, "context": {"user": user}}

    denials = Denials()
    denials.add(call("bob", "refund"))
    for number in range(70_000):
        denials.add(call("mia", str(number)))
    assert denials.covers(call("bob", "refund"))
    assert not any(denials.covers(call(str(user), "refund")) for user in range(2000))
