"""The circuit breaker of one endpoint (Nygard, "Release It!").

- Closed: attempts pass. After a failed one the endpoint rests: calls prefer to begin at another one.
- Open, after three consecutive failures: calls skip the endpoint.
- Half-open, a second after the last failure: one call probes the endpoint. An answer closes the
  breaker, and a failure opens it again.

It departs from the pattern in one point. While all breakers are open, calls still retry until one of
them has given up, and only then fail fast. Concurrent calls open a breaker within milliseconds, so
every restart of a client's only node would otherwise fail requests.
"""

from __future__ import annotations

import time
from enum import Enum, auto

_FAILURES_TO_OPEN = 3
#: Seconds between probes, which is also the shortest rest; and the longest rest.
_INTERVAL, _REST_MAX = 1.0, 30.0
#: An endpoint that gave no answer rests this many times as long as the attempt took.
_REST_FACTOR = 10
#: Seconds for which calls fail fast after the last one has given up. Older knowledge must not refuse
#: the concurrent calls of a client that has been idle.
_FAIL_FAST = 30.0


class Failure(Enum):
    """How an attempt has failed."""

    ABSENT = auto()
    LOST = auto()
    NOT_READY = auto()
    #: Any other problem, such as `no-quorum`. The endpoint itself works, so this closes the breaker.
    PROBLEM = auto()


class Breaker:
    """The state of a breaker. Times are seconds on the monotonic clock.

    Threads share it without a lock, which a fork could leave locked. A race costs an extra attempt.
    """

    def __init__(self, attempt: float) -> None:
        self._attempt = attempt
        #: The last failure, in words.
        self.why = ""
        self.close()

    def close(self) -> None:
        """Record an answer."""
        self._failures = 0
        self._rests_until = self._probed_at = self._open_until = self._fails_fast_until = 0.0

    @property
    def _is_closed(self) -> bool:
        return self._failures < _FAILURES_TO_OPEN

    @property
    def rank(self) -> tuple[bool, float]:
        """Orders endpoints that all rest: closed ones first, then by the end of their rest."""
        return not self._is_closed, self._rests_until

    @property
    def is_in_outage(self) -> bool:
        """True if calls should not wait for this endpoint."""
        return not self._is_closed and self._fails_fast_until > time.monotonic()

    def admit(self) -> bool:
        """Say if an attempt may pass. If it is the probe, no other passes until it has ended."""
        if self._is_closed:
            return True
        now = time.monotonic()
        if self._open_until > now:
            return False
        self._open_until, self._probed_at = now + self._attempt, now
        return True

    def admit_rested(self) -> bool:
        """Like `admit`, but false during a rest. After a rest, one call goes first."""
        now = time.monotonic()
        if self._rests_until > now or not self.admit():
            return False
        if self._rests_until:
            self._rests_until = now + self._attempt
        return True

    def fail(self, failure: Failure, why: str, begun: float) -> None:
        """Record an attempt that has failed."""
        now = time.monotonic()
        silence = now - begun if failure in (Failure.ABSENT, Failure.LOST) else 0.0
        if failure is Failure.PROBLEM:
            self.close()
        else:
            self._failures, self.why = self._failures + 1, why
        self._rests_until = now + min(max(_INTERVAL, silence * _REST_FACTOR), _REST_MAX)
        if self._probed_at <= begun:  # The end of an older attempt does not end the probe.
            self._open_until = now + _INTERVAL

    def give_up(self) -> None:
        """Record that a call has ended without an answer."""
        if not self._is_closed:
            self._fails_fast_until = time.monotonic() + _FAIL_FAST
