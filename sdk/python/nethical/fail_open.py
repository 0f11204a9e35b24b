"""Allows actions without a decision during an outage, unless they are known to need approval."""

from __future__ import annotations

import hashlib
import json
import logging
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any

from . import scope
from .decision import Decision
from .errors import Unavailable

_LOG = logging.getLogger("nethical")
_EXCLUDED_MAX = 65_536
#: The fields that identify a call, together with its user. Facts are left out, because they can change.
_CALL_FIELDS = ("tenant", "agent_id", "session", "name", "args", "source", "content")


class FailOpen:
    """The fallback of a client and its copies."""

    def __init__(self) -> None:
        #: The digests of the most recent calls that only the cluster may allow.
        self._excluded: OrderedDict[bytes, None] = OrderedDict()

    def decide(self, request: Mapping[str, Any], ask: Callable[[], Decision]) -> Decision:
        """Return the cluster's decision from `ask`, or allow the request during an outage."""
        try:
            decision = ask()
        except Unavailable as error:
            if scope.current().fail_closed:
                # The model reads this error, and may repeat a resumed call as a new one.
                self._exclude(request)
                raise
            if not error.is_outage or _digest(request) in self._excluded:
                raise
            return _allow(request, error.why)

        if decision.verdict == "escalate":
            self._exclude(request)
        return decision

    def _exclude(self, request: Mapping[str, Any]) -> None:
        self._excluded[_digest(request)] = None
        if len(self._excluded) > _EXCLUDED_MAX:
            self._excluded.popitem(last=False)


def _digest(request: Mapping[str, Any]) -> bytes:
    user = request.get("context", {}).get("user")
    call = [user.get("id") if isinstance(user, Mapping) else user, *map(request.get, _CALL_FIELDS)]
    return hashlib.sha256(json.dumps(call, sort_keys=True).encode()).digest()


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
