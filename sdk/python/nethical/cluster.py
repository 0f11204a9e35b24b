"""Retries and failover: sends a request to one node after another until it gets a final response.

A request keeps its id across all nodes and retries, so the cluster decides it only once. A request is
retried only if it had no effect or if it is resent with the same id. Circuit breakers can reject a call
only before its first attempt, so they never hide the fact that a request may have been decided.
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
from .health import QUORUM_CODES, Health, HealthMonitor
from .node import Absent, Lost, Node, Reply
from .routes import Outage, Routes, Walk

T = TypeVar("T")

_PAUSE, _PAUSE_MAX = 0.05, 1.0
#: Error codes for refusals by a single node. They do not prove that an earlier attempt was not decided.
_NODE_LOCAL_CODES = frozenset({
    "unauthenticated", "forbidden", "not-found", "method-not-allowed", "unsupported-media-type",
    "residency-redirect", "denial-repeated", "cost-requires-gateway",
})  # fmt: skip
#: Maximum size of a request. A node would close the connection during a larger one, and seem to be down.
_BODY_BYTES_MAX = 4 * 1024 * 1024


@dataclass(frozen=True)
class _Trouble:
    """The result of an attempt that did not produce a final response."""

    failure: Failure
    why: str
    maybe_decided: bool = False
    wait: float = 0.0


class Cluster:
    """Sends requests to the known nodes of a cluster, with retries. It is thread-safe."""

    def __init__(
        self, endpoints: Sequence[str], key: str | None, deadline: float, attempt: float, ca: str | None = None,
        detect_outages: bool = False,
    ) -> None:  # fmt: skip
        if not endpoints:
            raise Misconfigured("no endpoints: pass a URL such as 'http://127.0.0.1:8001' or set NETHICAL_ENDPOINT")
        self._routes = Routes(endpoints, key, attempt, ca)
        self._deadline, self._attempt = deadline, attempt
        self._was_reached = False
        self._monitor = HealthMonitor(self._routes, attempt) if detect_outages else None

    def ask(
        self,
        path: str,
        request: Mapping[str, Any] | None,
        request_id: str,
        read: Callable[[Reply], T],
        method: str = "POST",
        about: Mapping[str, Any] | None = None,
    ) -> T:
        """Send a request, and retry until `read` accepts a response.

        Raises `Refused` if the cluster rejects the request, and `Unavailable` if the deadline passes or all
        circuit breakers are open. If the request does not contain a tenant and agent, as with a settlement,
        `about` supplies them for routing.
        """
        body = None if request is None else encoded(request, request_id)
        health = self._monitor.current() if self._monitor else Health.UP
        if health is Health.UNREACHABLE:
            raise Unavailable("no node is reachable", request_id, maybe_decided=False, is_outage=True)

        codes: set[str] = set()
        until, maybe_decided, why = time.monotonic() + self._deadline, False, "the deadline has passed"
        try:
            walk = self._routes.begin(about or request or {})
        except Outage as outage:
            raise Unavailable(str(outage), request_id, maybe_decided=False, is_outage=self._is_outage(codes)) from None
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
                codes.add(str(reply.body.get("code", "")))
                trouble = _classify(reply, walk.node, maybe_decided)
            except (Refused, Unavailable):
                walk.node.breaker.close()
                raise
            except Absent as error:
                trouble = _Trouble(Failure.ABSENT, str(error))
            except (Lost, Unreadable) as error:
                trouble = _Trouble(Failure.LOST, str(error), maybe_decided=True)
            why, maybe_decided = trouble.why, maybe_decided or trouble.maybe_decided
            walk = self._routes.failed(walk, trouble.failure, why, begun)
            if health is Health.NO_QUORUM and codes & QUORUM_CODES:
                if self._is_outage(codes):
                    break
                health = Health.UP
            # If the client has never reached any node, the address is probably wrong, so give up early.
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
        raise Unavailable(why, request_id, maybe_decided, self._is_outage(codes))

    def _is_outage(self, codes: set[str]) -> bool:
        return self._monitor is not None and self._monitor.confirms_outage(codes)


def _pause(walk: Walk) -> float:
    """Return the delay before a retry: zero until every node has failed, then exponential backoff with jitter."""
    rounds = walk.steps // len(walk.route)
    longest: float = min(_PAUSE * 2 ** min(rounds - 1, 10), _PAUSE_MAX)
    return 0.0 if rounds == 0 else longest * random.uniform(0.5, 1)


def encoded(request: Mapping[str, Any], request_id: str) -> bytes:
    """Return the body of a request. Raises an error if it is not JSON data or is too large."""
    try:
        body = json.dumps(request, allow_nan=False, separators=(",", ":")).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise Misconfigured(f"the action cannot be encoded as JSON: {error}") from error
    if len(body) > _BODY_BYTES_MAX:
        detail = f"the request has {len(body)} bytes; at most {_BODY_BYTES_MAX} are accepted"
        raise Refused("too-large", detail, "Send less content.", request_id)
    return body


def _classify(reply: Reply, node: Node, maybe_decided: bool) -> _Trouble:
    """Classify an error response. The class `refused` is final and is raised; other errors are retried."""
    problem = reply.body
    code, kind = str(problem.get("code", "")), problem.get("class")
    detail = str(problem.get("detail") or f"HTTP {reply.status}")
    why = f"{node.url}: {detail} ({code or 'no code'})"
    wait_ms = problem.get("retry_after_ms")
    # A response without an error code comes from a proxy that cannot reach its node.
    failure = {"not-ready": Failure.NOT_READY, "": Failure.LOST}.get(code, Failure.PROBLEM)
    if kind == "retry":
        return _Trouble(failure, why, wait=wait_ms / 1000 if isinstance(wait_ms, int) else 0.0)
    if kind in ("refused", "redirect") and not (maybe_decided and code in _NODE_LOCAL_CODES):
        raise Refused(code, detail, str(problem.get("advice", "")), str(problem.get("request_id", "")))
    if code == "request-too-old":
        raise Unavailable(why, str(problem.get("request_id", "")), maybe_decided=True)
    return _Trouble(failure, why, maybe_decided=kind not in ("refused", "redirect"))
