"""Tests circuit breakers through complete calls. The clock and the network are simulated, so timings are exact."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from fake import Answer, decision, problem

from nethical import Nethical, Refused, Unavailable, breaker, cluster
from nethical.node import Absent, Lost, Node, Reply

UP: Answer = (200, decision({"request_id": "r"}))
DEAD, HUNG = (0, "dead"), (0, "hung")
NOT_READY = problem("not-ready", "retry", 503, retry_after_ms=500)
NO_QUORUM = problem("no-quorum", "retry", 503, retry_after_ms=500)
ALLOWED, REFUSED = ("allowed", 0), ("not decided", 0)


class Rig:
    """A simulated clock and simulated nodes (`http://node:1` and so on). Tests set their behaviour in `modes`."""

    def __init__(self) -> None:
        self.now = 1_000.0
        self.modes: dict[int, Answer] = {}
        self.asked: list[int] = []
        #: A callback that runs once, halfway through the next sleep, to simulate another thread.
        self.meanwhile: Callable[[], object] | None = None

    def start(self, *modes: Answer) -> None:
        """Create a client, let it make one successful call, and then set the nodes' modes."""
        self.guard = Nethical([f"http://node:{at + 1}" for at in range(len(modes))], tenant="t", agent="a")
        self.modes = {1: UP}
        assert self.call() == ALLOWED
        self.modes = dict(enumerate(modes, 1))

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        until, other, self.meanwhile = self.now + seconds, self.meanwhile, None
        if other:
            self.now += seconds / 2
            other()
        self.now = max(self.now, until)

    def ask(self, node: Node, wait: float) -> Reply:
        self.asked.append(int(node.address.removeprefix("node:")))
        mode = self.modes[self.asked[-1]]
        if mode == DEAD:
            raise Absent("refuses connections")
        if mode == HUNG:
            self.sleep(wait)
            raise Lost("does not answer")
        return Reply(*mode)

    def call(self) -> tuple[str, float]:
        """Make a call, and return its outcome and duration. Afterwards, `asked` lists the nodes that it tried."""
        begun, self.asked = self.now, []
        try:
            self.guard._cluster.ask("/v1/decisions", {"tenant": "t", "agent_id": "a"}, "r", lambda reply: reply)
            outcome = "allowed"
        except Unavailable as error:
            outcome = "unknown" if error.maybe_decided else "not decided"
        return outcome, round(self.now - begun, 6)

    def run_out_of_time(self) -> None:
        outcome, took = self.call()
        assert outcome != "allowed" and took >= 14, "the call keeps its retries"


@pytest.fixture
def rig(monkeypatch: pytest.MonkeyPatch) -> Rig:
    rig = Rig()
    for module in (breaker, cluster):
        monkeypatch.setattr(module, "time", rig)
    monkeypatch.setattr(Node, "ask", lambda node, method, path, body, wait: rig.ask(node, wait))
    return rig


@pytest.mark.parametrize("mode", [DEAD, HUNG, NOT_READY, (502, {})], ids=["dead", "hung", "not-ready", "proxy"])
def test_an_open_breaker_fails_fast_and_a_successful_probe_closes_it(rig: Rig, mode: Answer) -> None:
    rig.start(mode)
    rig.run_out_of_time()
    rig.sleep(1)
    assert rig.call()[0] != "allowed" and rig.asked == [1], "a probe is one attempt"
    rig.modes[1] = UP
    assert (rig.call(), rig.asked) == (REFUSED, [])
    with pytest.raises(Unavailable, match="circuit breakers of all endpoints are open; last error: .+"):
        rig.guard.decide("look")
    rig.sleep(1)
    assert [rig.call(), rig.call()] == [ALLOWED, ALLOWED]


def test_only_one_call_probes_at_a_time_and_a_lost_probe_has_an_unknown_outcome(rig: Rig) -> None:
    rig.start(HUNG)
    rig.run_out_of_time()
    rig.sleep(1)
    others = []
    rig.meanwhile = lambda: others.append(rig.call())
    assert (rig.call(), others) == (("unknown", 2.5), [REFUSED])


def test_the_failure_of_an_older_attempt_does_not_admit_a_second_probe(rig: Rig) -> None:
    one, begun = breaker.Breaker(5.0), rig.now
    for _ in range(3):
        one.fail(breaker.Failure.LOST, "", begun)
    rig.sleep(1)
    assert one.admit()
    one.fail(breaker.Failure.LOST, "", begun)
    rig.sleep(2)
    assert not one.admit()


def test_a_call_that_starts_during_a_restart_waits_for_the_node(rig: Rig) -> None:
    rig.start(DEAD)
    outcomes = []

    def call_later() -> None:
        is_open = len(rig.asked) >= 3
        rig.meanwhile = (lambda: rig.modes.update({1: UP})) if is_open else call_later
        if is_open:
            outcomes.append(rig.call()[0])

    rig.meanwhile = call_later
    assert (rig.call()[0], outcomes) == ("allowed", ["allowed"])


@pytest.mark.parametrize("before", [NO_QUORUM, DEAD], ids=["closed", "open"])
def test_no_quorum_opens_no_breaker_and_closes_an_open_one(rig: Rig, before: Answer) -> None:
    rig.start(before)
    rig.run_out_of_time()
    rig.modes[1] = NO_QUORUM
    rig.sleep(1)
    rig.run_out_of_time()
    rig.modes[1] = UP
    assert rig.call() == ALLOWED


def test_a_refusal_closes_the_breaker(rig: Rig) -> None:
    rig.start(DEAD)
    rig.run_out_of_time()
    rig.modes[1] = problem("unknown-tenant", "refused", 404)
    rig.sleep(1)
    with pytest.raises(Refused):
        rig.call()
    rig.modes[1] = UP
    assert rig.call() == ALLOWED


def test_retries_skip_an_open_endpoint_between_its_probes(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster, "_PAUSE_MAX", 0.05)
    rig.start(DEAD, problem("no-quorum", "retry", 503))
    rig.run_out_of_time()
    assert 3 + 13 <= rig.asked.count(1) <= 3 + 14 < rig.asked.count(2), "three failures, then a probe each second"


def test_a_probe_finds_the_only_endpoint_that_has_recovered(rig: Rig) -> None:
    rig.start(DEAD, DEAD, DEAD)
    rig.run_out_of_time()
    rig.modes[3] = UP
    rig.sleep(1)
    assert (rig.call(), rig.asked) == (ALLOWED, [1, 2, 3])
    assert (rig.call(), rig.asked) == (ALLOWED, [3])


def test_a_probe_finds_the_new_members_of_a_cached_route(rig: Rig) -> None:
    rig.start(problem("residency-redirect", "redirect", 421, endpoints=["http://node:2"]))
    rig.modes |= {2: DEAD, 3: UP}
    rig.run_out_of_time()
    rig.sleep(1)
    assert [rig.call(), rig.call()] == [REFUSED, REFUSED]
    rig.modes[1] = problem("residency-redirect", "redirect", 421, endpoints=["http://node:3"])
    rig.sleep(1)
    assert [rig.call(), rig.call()] == [ALLOWED, ALLOWED]


def test_the_outage_state_of_an_idle_client_expires(rig: Rig) -> None:
    rig.start(DEAD)
    rig.run_out_of_time()
    rig.sleep(30)
    rig.run_out_of_time()
