"""Chooses the node for each attempt.

A route is a list of nodes in order of preference: either the configured endpoints, or the targets of a
redirect. A call starts at the leader of its agent's partition if that node is on the route, and otherwise
at the first node that is not in cooldown after a failure. Retries proceed along the route and skip nodes
whose circuit breakers are open.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeVar

from .breaker import Failure
from .errors import Misconfigured
from .node import Node, Reply

K = TypeVar("K")
V = TypeVar("V")
#: A routing key: a tenant and an agent, or a tenant and `None` for all of its agents.
Key = tuple[str, str | None]

_REMEMBERED_MAX, _LEARNED_MAX, _ROUTE_MAX = 65_536, 256, 16
#: Maximum number of redirects that a call follows, in addition to one per configured node.
_REDIRECTS_MAX = 3


class Outage(Exception):
    """The call was rejected because all circuit breakers are open. No request was sent."""


@dataclass
class Walk:
    """The progress of one call along a route."""

    agent: Key
    route: Sequence[Node]
    first: int
    #: The route on which the call started.
    origin: Sequence[Node]
    #: True if the call started during an outage that is still ongoing. Such a call tries each half-open
    #: node once, without backoff.
    is_probe: bool
    redirects: int = 0
    #: Number of failed or skipped attempts on this route. A node can be counted more than once.
    steps: int = 0
    failures: int = 0
    absences: int = 0

    @property
    def node(self) -> Node:
        """The node for the next attempt."""
        return self.node_at(self.steps)

    def node_at(self, step: int) -> Node:
        """Return the node that is `step` positions after the first one, wrapping around the route."""
        return self.route[(self.first + step) % len(self.route)]

    def give_up(self) -> None:
        """Record that the call gave up without a response, so that later calls fail fast on open breakers."""
        for node in (*self.origin, *self.route):
            node.breaker.give_up()


class Routes:
    """The known nodes, with cached redirects and leader hints.

    The cached data is only advisory, so threads share it without a lock. A fork could leave a lock held.
    """

    def __init__(self, endpoints: Sequence[str], key: str | None, attempt: float, ca: str | None = None) -> None:
        self.configured = [Node(endpoint, key, attempt, ca) for endpoint in endpoints]
        self._key, self._attempt, self._ca = key, attempt, ca
        self._learned: OrderedDict[str, Node] = OrderedDict()
        self._redirects: OrderedDict[Key, Sequence[Node]] = OrderedDict()
        self._leaders: OrderedDict[Key, str] = OrderedDict()

    def nodes(self) -> list[Node]:
        """Return the configured nodes and those that redirects have named."""
        return [*self.configured, *self._learned.values()]

    def begin(self, about: Mapping[str, Any]) -> Walk:
        """Start a call for the tenant and agent of a request.

        During an outage, raises `Outage` unless a breaker admits the call as its probe.
        """
        agent = (str(about.get("tenant")), str(about.get("agent_id")))
        route = self._redirects.get(agent) or self._redirects.get((agent[0], None)) or self.configured
        (first, is_admitted), is_probe = self._first(agent, route), _is_in_outage(route)
        if is_probe and not is_admitted:
            raise Outage(f"the circuit breakers of all endpoints are open; last error: {route[0].breaker.why}")
        return Walk(agent, route, first, route, is_probe)

    def _first(self, agent: Key, route: Sequence[Node]) -> tuple[int, bool]:
        """Return the index of the best node to start at, and whether its breaker admitted the attempt."""
        leader = self._leaders.get(agent)
        preferred = sorted(route, key=lambda node: node.address != leader)
        if rested := next((node for node in preferred if node.breaker.admit_rested()), None):
            return route.index(rested), True
        ranked = sorted(route, key=lambda node: node.breaker.rank)
        admitted = next((node for node in ranked if node.breaker.admit()), None)
        return route.index(admitted or ranked[0]), admitted is not None

    def _turn(self, walk: Walk, route: Sequence[Node], redirects: int = 0) -> Walk:
        """Continue a call on another route."""
        return Walk(walk.agent, route, self._first(walk.agent, route)[0], walk.origin, walk.is_probe, redirects)

    def advance(self, walk: Walk) -> Walk | None:
        """Skip nodes with open breakers before a retry. If all are open, a normal call still retries, but a probe ends.
        """
        if not walk.steps:
            return walk
        for step in range(walk.steps, len(walk.route) + (0 if walk.is_probe else walk.steps)):
            if walk.node_at(step).breaker.admit():
                walk.steps = step
                return walk
        if not walk.is_probe:
            return walk
        return self._turn(walk, self.configured) if walk.absences and self._is_remembered(walk) else None

    def _is_remembered(self, walk: Walk) -> bool:
        return not walk.redirects and walk.route is not self.configured

    def answered(self, walk: Walk, reply: Reply) -> None:
        """Record a response. For a decision, cache the leader that the response names, or else the responding node."""
        walk.node.breaker.close()
        if len(walk.route) > 1 and "decision_id" in reply.body and "verdict" in reply.body:
            _remember(self._leaders, walk.agent, reply.leader or walk.node.address, _REMEMBERED_MAX)

    def failed(self, walk: Walk, failure: Failure, why: str, begun: float) -> Walk:
        """Record a failed attempt, and move on to the next node."""
        walk.node.breaker.fail(failure, why, begun)
        walk.steps, walk.failures = walk.steps + 1, walk.failures + 1
        walk.absences += failure is Failure.ABSENT
        walk.is_probe = walk.is_probe and _is_in_outage(walk.route)
        # The nodes of a cached route may have been replaced, so ask the configured nodes for a new redirect.
        if walk.absences >= len(walk.route) and self._is_remembered(walk):
            return self._turn(walk, self.configured)
        return walk

    def follow(self, walk: Walk, problem: Mapping[str, Any]) -> Walk | None:
        """Follow a redirect and cache its route. Returns `None` if the redirect cannot be followed.

        If this client can use none of the redirect's endpoints, it tries the other nodes of the current
        route, because they may be in a region that is allowed to serve the agent.
        """
        endpoints = problem.get("endpoints")
        if not isinstance(endpoints, list) or walk.redirects >= _REDIRECTS_MAX + len(self.configured):
            return None
        named = [self._node(str(endpoint)) for endpoint in endpoints[:_ROUTE_MAX]]
        route = [node for node in named if node and node is not walk.node]
        route = route or [node for node in walk.route if node is not walk.node]
        if not route:
            return None
        _remember(self._redirects, walk.agent, route, _REMEMBERED_MAX)
        if problem.get("whole_tenant") is True:
            _remember(self._redirects, (walk.agent[0], None), route, _REMEMBERED_MAX)
        return self._turn(walk, route, walk.redirects + 1)

    def _node(self, endpoint: str) -> Node | None:
        """Return the node for a redirect endpoint, unless using it would downgrade the API key from TLS to plaintext.
        """
        scheme, _, address = endpoint.partition("://")
        known = next((node for node in self.configured if node.address == address), self._learned.get(endpoint))
        needs_tls = any(node.url.startswith("https:") for node in self.configured)
        if not known and (scheme == "https" or (scheme == "http" and not needs_tls)):
            with suppress(Misconfigured, ValueError):
                known = Node(endpoint, self._key, self._attempt, self._ca)
                _remember(self._learned, endpoint, known, _LEARNED_MAX)
        return known


def _is_in_outage(route: Sequence[Node]) -> bool:
    return all(node.breaker.is_in_outage for node in route)


def _remember(memory: OrderedDict[K, V], key: K, value: V, entries_max: int) -> None:
    memory[key] = value
    if len(memory) > entries_max:
        memory.popitem(last=False)
