"""Allows actions without a decision during an outage, unless the cluster has recently denied them."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any

from . import scope
from .backlog import Backlog
from .cluster import encoded
from .decision import Decision
from .denials import Denials
from .errors import Unavailable

_LOG = logging.getLogger("nethical")
_OBSERVATIONS = "/v1/observations"


class FailOpen:
    """The fallback of a client and its copies."""

    def __init__(self) -> None:
        self._denials = Denials()
        self._backlog = Backlog()

    def decide(
        self, path: str, request: Mapping[str, Any], ask: Callable[[str, Mapping[str, Any]], Decision]
    ) -> Decision:
        """Return the cluster's decision from `ask`, or allow the request during an outage."""

        def send(body: Mapping[str, Any], to: str = _OBSERVATIONS) -> Decision:
            decision = ask(to, body)
            self._denials.record(decision)
            return decision

        try:
            self._backlog.deliver(request, send)
            decision = send(request, path)
        except Unavailable as error:
            if scope.current().fail_closed:
                # The model may repeat a resumed call as a new one.
                self._denials.add(request)
            if not error.is_outage or self._denials.covers(request):
                raise
            encoded(request, request["request_id"])  # If the backlog failed, the request has not been validated.
            if path == _OBSERVATIONS:
                self._backlog.add(request)
            return _allow(request, error.why)

        self._backlog.drain_one(send)
        return decision


def _allow(request: Mapping[str, Any], why: str) -> Decision:
    what = f"action {request['name']!r}" if "name" in request else f"content from {request['source']!r}"
    text = f"Allowed {what} without a decision: {why} (request {request['request_id']})."
    _LOG.warning("agent %s is failing open. %s", request["agent_id"], text)
    return Decision(
        request_id=request["request_id"],
        decision_id="",
        verdict="allow",
        allowed=True,
        args=request.get("args", {}),
        text=text,
        failed_open=True,
        request=request,
    )
