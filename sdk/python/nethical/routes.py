"""Chooses the node for each attempt.

A route is a list of nodes in order of preference: the configured ones, or those to which a node has
redirected. A call begins at its agent's leader if that is on the route, or else at the first node
that is not resting after a failure. It then walks along the route.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeVar

from .errors import Misconfigured
from .node import Node, Reply

K = TypeVar("K")
V = TypeVar("V")
#: A tenant with one of its agents, or with `None` for all of them.
Key = tuple[str, str | None]

_REMEMBERED_MAX, _LEARNED_MAX, _ROUTE_MAX = 65_536, 256, 16
#: Redirects that a call follows, beside one from each configured node.
_REDIRECTS_MAX = 3
#: Seconds for which a node rests after a failure.
_REST, _REST_MAX = 2.0, 30.0
#: A node that gave no answer rests this many times as long as the attempt took.
_REST_FACTOR = 10


@dataclass
class Walk:
    """The way of one call along a route."""

    agent: Key
    route: Sequence[Node]
    first: int
    redirects: int = 0
    failures: int = 0
    absences: int = 0

    @property
    def node(self) -> Node:
        """The node for the next attempt."""
        return self.route[(self.first + self.failures) % len(self.route)]


class Routes:
    """All nodes that a program knows, and what it has learned about them.

    It has only hints, so threads share it without a lock, which a fork could leave locked.
    """

    def __init__(self, endpoints: Sequence[str], key: str | None, attempt: float) -> None:
        self.configured = [Node(endpoint, key) for endpoint in endpoints]
        self._key, self._attempt = key, attempt
        self._learned: OrderedDict[str, Node] = OrderedDict()
        self._redirects: OrderedDict[Key, Sequence[Node]] = OrderedDict()
        self._leaders: OrderedDict[Key, str] = OrderedDict()

    def begin(self, about: Mapping[str, Any]) -> Walk:
        """Begin a call for the tenant and agent of a request."""
        agent = (str(about.get("tenant")), str(about.get("agent_id")))
        return self._along(agent, self._redirects.get(agent) or self._redirects.get((agent[0], None)))

    def _along(self, agent: Key, route: Sequence[Node] | None, redirects: int = 0) -> Walk:
        nodes, leader, now = route or self.configured, self._leaders.get(agent), time.monotonic()
        ready = [node for node in nodes if node.rests_until <= now]
        ready = [node for node in ready if node.address == leader] or ready
        first = ready[0] if ready else min(nodes, key=lambda node: node.rests_until)
        if ready and first.rests_until:  # After a rest, one call tries it before the others do.
            first.rests_until = now + self._attempt
        return Walk(agent, nodes, nodes.index(first), redirects)

    def answered(self, walk: Walk, reply: Reply) -> None:
        """Note an answer. A decision is that of the leader which it names, or else of the node."""
        walk.node.rests_until = 0.0
        if len(walk.route) > 1 and "decision_id" in reply.body and "verdict" in reply.body:
            _remember(self._leaders, walk.agent, reply.leader or walk.node.address, _REMEMBERED_MAX)

    def failed(self, walk: Walk, is_absent: bool, silence: float) -> Walk:
        """Let the node rest, and move on. `silence` is the time that it took to give no answer."""
        walk.node.rests_until = time.monotonic() + min(max(_REST, silence * _REST_FACTOR), _REST_MAX)
        walk.failures, walk.absences = walk.failures + 1, walk.absences + is_absent
        # The members of a remembered route may have been replaced. The configured nodes know.
        if not walk.redirects and walk.absences >= len(walk.route) and walk.route is not self.configured:
            return self._along(walk.agent, None)
        return walk

    def follow(self, walk: Walk, problem: Mapping[str, Any]) -> Walk | None:
        """Return the walk that a redirect leads to, and remember its route. `None` if there is none.

        If none of its endpoints is fit for this client, the other nodes of the route may be inside.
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
        return self._along(walk.agent, route, walk.redirects + 1)

    def _node(self, endpoint: str) -> Node | None:
        """Return the node at an endpoint, unless it would get the key less protected than others."""
        scheme, _, address = endpoint.partition("://")
        known = next((node for node in self.configured if node.address == address), self._learned.get(endpoint))
        needs_tls = any(node.url.startswith("https:") for node in self.configured)
        if not known and (scheme == "https" or (scheme == "http" and not needs_tls)):
            with suppress(Misconfigured, ValueError):
                known = Node(endpoint, self._key)
                _remember(self._learned, endpoint, known, _LEARNED_MAX)
        return known


def _remember(memory: OrderedDict[K, V], key: K, value: V, entries_max: int) -> None:
    memory[key] = value
    if len(memory) > entries_max:
        memory.popitem(last=False)
