"""The nodes of a cluster: asks one after the other until there is an answer.

A request keeps its id at all nodes and through all repeats, so the cluster decides it once. Only
what did not happen, or is asked under the same id, is repeated. Circuit breakers refuse a call only
before its first attempt, so they never hide that it may have been decided.
"""

from __future__ import annotations

import json
import random
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from .breaker import Failure
from .decision import Unreadable
from .errors import Misconfigured, Refused, Unavailable
from .node import Absent, Lost, Node, Reply
from .routes import Outage, Routes, Walk

T = TypeVar("T")

_PAUSE, _PAUSE_MAX = 0.05, 1.0
#: Refusals by one node, which prove nothing about an earlier attempt.
_SAYS_NOTHING = frozenset({
    "unauthenticated", "forbidden", "not-found", "method-not-allowed", "unsupported-media-type",
    "residency-redirect", "denial-repeated",
})  # fmt: skip


@dataclass(frozen=True)
class _Trouble:
    """One attempt without a final answer."""

    failure: Failure
    why: str
    maybe_decided: bool = False
    wait: float = 0.0


class Cluster:
    """All nodes that a program knows. Threads may share it."""

    def __init__(self, endpoints: Sequence[str], key: str | None, deadline: float, attempt: float) -> None:
        if not endpoints:
            raise Misconfigured("name the nodes: Nethical('http://127.0.0.1:8001', …) or NETHICAL_ENDPOINT")
        self._routes = Routes(endpoints, key, attempt)
        self._deadline, self._attempt = deadline, attempt
        self._was_reached = False

    def ask(
        self,
        path: str,
        request: Mapping[str, Any] | None,
        request_id: str,
        read: Callable[[Reply], T],
        method: str = "POST",
        about: Mapping[str, Any] | None = None,
    ) -> T:
        """Ask until `read` returns. Raises `Refused`, or `Unavailable` when the time is up or in an outage.

        `about` is the request with the tenant and agent, if this one names none.
        """
        body = None if request is None else _encoded(request)
        until, maybe_decided, why = time.monotonic() + self._deadline, False, "there was no time"
        try:
            walk = self._routes.begin(about or request or {})
        except Outage as outage:
            raise Unavailable(str(outage), request_id, maybe_decided=False) from None
        while (left := until - time.monotonic()) > 0:
            begun = time.monotonic()
            try:
                reply = walk.node.ask(method, path, body, min(left, self._attempt))
                if reply.status == 200 or (reply.body.get("code") == "denial-repeated" and not maybe_decided):
                    answer, self._was_reached = read(reply), True
                    self._routes.answered(walk, reply)
                    return answer
                if reply.status == 421 and (redirected := self._routes.follow(walk, reply.body)):
                    walk.node.breaker.close()
                    walk, why = redirected, str(reply.body.get("detail"))
                    continue
                trouble = _judged(reply, walk.node, maybe_decided)
            except (Refused, Unavailable):
                walk.node.breaker.close()
                raise
            except Absent as error:
                trouble = _Trouble(Failure.ABSENT, str(error))
            except (Lost, Unreadable) as error:
                trouble = _Trouble(Failure.LOST, str(error), maybe_decided=True)
            why, maybe_decided = trouble.why, maybe_decided or trouble.maybe_decided
            walk = self._routes.failed(walk, trouble.failure, why, begun)
            # Who has never reached a node has most likely written a wrong address.
            if not self._was_reached and walk.absences == walk.failures >= 2 * len(walk.route):
                break
            pause = 0.0 if walk.is_probe else max(_pause(walk), trouble.wait)
            if pause >= until - time.monotonic():
                break
            time.sleep(pause)
            if not (advanced := self._routes.advance(walk)):
                break
            walk = advanced
        walk.give_up()
        raise Unavailable(why, request_id, maybe_decided)


def _pause(walk: Walk) -> float:
    """Other nodes are tried at once. Pauses begin after all have failed, and grow."""
    rounds = walk.steps // len(walk.route)
    longest: float = min(_PAUSE * 2 ** min(rounds - 1, 10), _PAUSE_MAX)
    return 0.0 if rounds == 0 else longest * random.uniform(0.5, 1)


def _encoded(request: Mapping[str, Any]) -> bytes:
    try:
        return json.dumps(request, allow_nan=False, separators=(",", ":")).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise Misconfigured(f"the action cannot be written as JSON: {error}") from error


def _judged(reply: Reply, node: Node, maybe_decided: bool) -> _Trouble:
    """Judge a problem by its class: `refused` is final and raised, everything else is asked again."""
    problem = reply.body
    code, kind = str(problem.get("code", "")), problem.get("class")
    detail = str(problem.get("detail") or f"HTTP {reply.status}")
    why = f"{node.url}: {detail} ({code or 'no code'})"
    wait_ms = problem.get("retry_after_ms")
    # An answer without a code is that of a proxy whose node is away.
    failure = {"not-ready": Failure.NOT_READY, "": Failure.LOST}.get(code, Failure.PROBLEM)
    if kind == "retry":
        return _Trouble(failure, why, wait=wait_ms / 1000 if isinstance(wait_ms, int) else 0.0)
    if kind in ("refused", "redirect") and not (maybe_decided and code in _SAYS_NOTHING):
        raise Refused(code, detail, str(problem.get("advice", "")), str(problem.get("request_id", "")))
    if code == "request-too-old":
        raise Unavailable(why, str(problem.get("request_id", "")), maybe_decided=True)
    return _Trouble(failure, why, maybe_decided=kind not in ("refused", "redirect"))
