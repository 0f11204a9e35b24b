"""Queues the observations of an outage, and delivers them in order and at least once."""

from __future__ import annotations

import json
import threading
from collections import Counter, deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from .decision import Decision
from .denials import owner
from .errors import NethicalError, Unavailable
from .request import new_id

Send = Callable[[Mapping[str, Any]], Decision]

_BYTES_MAX = 128 << 20
_OWNER_BYTES_MAX = 1 << 20
#: The minimum charge for an observation, which bounds their number.
_ENTRY_BYTES_MIN = 4096


@dataclass
class _Queue:
    #: The owner and the JSON body of each observation.
    entries: deque[tuple[str, str]] = field(default_factory=deque)
    delivery: threading.Lock = field(default_factory=threading.Lock)
    stop_reason: str | None = None


class Backlog:
    """The undelivered observations of one tenant, by session."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._queues: dict[str, _Queue] = {}
        #: The sessions that other sessions' calls may deliver. A failure removes one, so it delays them only once.
        self._drainable: set[str] = set()
        self._owner_bytes: Counter[str] = Counter()
        self._bytes = 0

    def add(self, request: Mapping[str, Any]) -> None:
        """Queue an observation. Raises `Unavailable` if it does not fit."""
        payer = owner(request)
        body = json.dumps(request)
        with self._lock:
            if self._owner_bytes[payer] + _size(body) > _OWNER_BYTES_MAX or self._bytes + _size(body) > _BYTES_MAX:
                why = "the backlog of observations has no room for this content; wait until the cluster is back"
                raise Unavailable(why, request["request_id"], maybe_decided=False, is_outage=True)
            self._charge(payer, _size(body))
            self._queues.setdefault(_session(request), _Queue()).entries.append((payer, body))
            self._drainable.add(_session(request))

    def deliver(self, request: Mapping[str, Any], send: Send) -> None:
        """Deliver all observations of the request's session, or raise an error."""
        session = _session(request)
        try:
            while session in self._queues:
                self._deliver_next(session, send)
        except Unavailable as error:
            raise Unavailable(error.why, request["request_id"], False, error.is_outage) from None

    def drain_one(self, send: Send) -> None:
        """Try to deliver one observation of any session, so that finished sessions do not fill the backlog."""
        with suppress(KeyError, NethicalError):
            self._deliver_next(self._drainable.pop(), send)

    def _deliver_next(self, session: str, send: Send) -> None:
        queue = self._queues.get(session) or _Queue()
        with queue.delivery:
            if queue.stop_reason:
                raise Unavailable(queue.stop_reason, "", maybe_decided=False)
            if not queue.entries:
                return
            payer, body = queue.entries[0]
            # The original id may be too old for the cluster to accept.
            decision = send(json.loads(body) | {"request_id": new_id()})
            if not decision.allowed and decision.retry_after is not None:
                raise Unavailable(f"an earlier observation must wait. {decision.text}", "", maybe_decided=False)

            with self._lock:
                self._drainable.discard(session)
                self._release_first(queue)
                if not decision.allowed:
                    # The cluster assumes that denied content was withheld, but the agent has read it.
                    queue.stop_reason = (
                        f"content read during an outage was denied by decision {decision.decision_id}; "
                        "start a new session"
                    )
                    while queue.entries:
                        self._release_first(queue)
                    self._charge(payer, _ENTRY_BYTES_MIN)
                elif queue.entries:
                    self._drainable.add(session)
                else:
                    del self._queues[session]

    def _release_first(self, queue: _Queue) -> None:
        payer, body = queue.entries.popleft()
        self._charge(payer, -_size(body))

    def _charge(self, payer: str, size: int) -> None:
        self._bytes += size
        self._owner_bytes[payer] += size
        if not self._owner_bytes[payer]:
            del self._owner_bytes[payer]


def _size(body: str) -> int:
    return max(len(body), _ENTRY_BYTES_MIN)


def _session(request: Mapping[str, Any]) -> str:
    return json.dumps([request["agent_id"], request.get("session") or [owner(request)]])
