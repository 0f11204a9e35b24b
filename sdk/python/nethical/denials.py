"""Remembers what the cluster has denied, so that an outage does not allow it.

Denials are kept in a Bloom filter whose cells are expiry times. Nothing is evicted, so a flood cannot flush it.
Tool names are hashed to 256 buckets, so one user can occupy only a thousandth of the cells.
"""

from __future__ import annotations

import hashlib
import json
import os
import struct
import time
from array import array
from collections.abc import Mapping
from typing import Any

from .decision import Decision

_CELLS = 1 << 20
_LIFETIME_S = 86_400
_ALL_TOOLS = -1


def owner(request: Mapping[str, Any]) -> str:
    """Return a key for the request's user, else its session, else its agent."""
    user = request.get("context", {}).get("user")
    user_id = user.get("id") if isinstance(user, Mapping) else user
    return json.dumps([user_id] if user_id else [request["agent_id"], request.get("session") or ""])


class Denials:
    """The recent denials of one tenant."""

    def __init__(self) -> None:
        self._expiries = array("I", [0]) * _CELLS
        self._salt = os.urandom(16)
        self._held_agents: set[str] = set()

    def record(self, decision: Decision) -> None:
        """Learn from a decision of the cluster."""
        request = decision.request
        if not decision.allowed:
            self.add(request)

        reasons = decision.answer.get("reasons") or ()
        holds = [str(reason.get("detail")) for reason in reasons if reason.get("code") in ("hold", "automatic-hold")]
        state = (decision.answer.get("agent") or {}).get("state", "active")
        # Only the text of a reason tells an agent's hold from one that may apply to a single user.
        if decision.verdict != "allow" and (state != "active" or any(hold.startswith("the agent ") for hold in holds)):
            self._held_agents.add(request["agent_id"])
        elif holds or decision.verdict == "terminate":
            self._set(request, _ALL_TOOLS)
        elif decision.allowed and "name" in request:
            self._held_agents.discard(request["agent_id"])

    def add(self, request: Mapping[str, Any]) -> None:
        """Deny the request's tool or source to its owner, with any arguments."""
        self._set(request, _bucket(request))

    def covers(self, request: Mapping[str, Any]) -> bool:
        """Return whether only the cluster may allow the request."""
        return request["agent_id"] in self._held_agents or any(
            all(self._expiries[cell] > time.monotonic() for cell in self._cells(request, bucket))
            for bucket in (_ALL_TOOLS, _bucket(request))
        )

    def _set(self, request: Mapping[str, Any], bucket: int) -> None:
        for cell in self._cells(request, bucket):
            self._expiries[cell] = int(time.monotonic()) + _LIFETIME_S

    def _cells(self, request: Mapping[str, Any], bucket: int) -> list[int]:
        digest = hashlib.sha256(self._salt + f"{owner(request)}{bucket}".encode()).digest()
        return [word % _CELLS for word in struct.unpack_from("4I", digest)]


def _bucket(request: Mapping[str, Any]) -> int:
    return hashlib.sha256(json.dumps([request.get("name"), request.get("source")]).encode()).digest()[0]
