"""Detects an outage of the whole cluster, for clients that fail open.

A failed call does not prove an outage, because one customer's input or traffic can cause a timeout. The client
therefore also asks every node for `/readyz`, which carries no input and is exempt from admission control.
"""

from __future__ import annotations

import time
from collections.abc import Set
from concurrent.futures import ThreadPoolExecutor
from enum import IntEnum, auto

from .node import GATEWAY_ERRORS, READINESS_PATH, Node, TransportError
from .routes import Routes

#: The error codes that a lost quorum causes. A node that has restarted without a quorum is `not-ready`.
QUORUM_CODES = frozenset({"no-quorum", "control-group-unreachable", "not-ready"})
#: The error codes that can occur during an outage. A proxy's response has none.
_OUTAGE_CODES = QUORUM_CODES | {"not-leader", "outcome-unknown", ""}
#: The readiness checks that a lost quorum fails. Load alone can fail some of the others.
_QUORUM_CHECKS = ("leaders", "control")
#: The minimum interval between health checks during an outage, in seconds.
_INTERVAL = 1.0


class Health(IntEnum):
    """The state of a node. The cluster has the state of its healthiest node."""

    UNREACHABLE = auto()
    NO_QUORUM = auto()
    #: The node is not known to be down.
    UP = auto()


class HealthMonitor:
    """Caches the cluster's health. Threads share it without a lock, because a race only causes an extra check."""

    def __init__(self, routes: Routes, attempt: float) -> None:
        self._routes = routes
        self._attempt = attempt
        self._health = Health.UP
        self._valid_until = 0.0

    def current(self) -> Health:
        """Return the cluster's health before a call. Outside an outage, this sends no request."""
        return Health.UP if self._health is Health.UP else self._check()

    def confirms_outage(self, codes: Set[str]) -> bool:
        """Return whether an outage explains a failed call, whose attempts received the error `codes`."""
        if not codes <= _OUTAGE_CODES:
            return False
        health = self._check()
        return health is Health.UNREACHABLE or (health is Health.NO_QUORUM and bool(codes & QUORUM_CODES))

    def _check(self) -> Health:
        begun = time.monotonic()
        if self._health is not Health.UP and begun < self._valid_until:
            return self._health

        nodes = self._routes.nodes()
        try:
            with ThreadPoolExecutor(len(nodes), "nethical-health") as pool:
                self._health = max(pool.map(self._check_node, nodes))
        except RuntimeError:  # No thread can start, for example while the program exits.
            return Health.UP
        # Checks that time out take at most a third of a sequential caller's time.
        now = time.monotonic()
        self._valid_until = now + max(_INTERVAL, 2 * (now - begun))
        return self._health

    def _check_node(self, node: Node) -> Health:
        try:
            reply = node.ask("GET", READINESS_PATH, None, self._attempt)
        except TransportError as error:
            return Health.UNREACHABLE if error.is_down else Health.UP
        if "ready" not in reply.body:
            return Health.UNREACHABLE if reply.status in GATEWAY_ERRORS and "class" not in reply.body else Health.UP

        node.breaker.close()
        lacks_quorum = any(check.get("name") in _QUORUM_CHECKS for check in reply.body.get("checks", ()))
        return Health.NO_QUORUM if lacks_quorum else Health.UP
