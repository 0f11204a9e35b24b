"""The circuit breaker for one endpoint (Nygard, "Release It!").

- Closed: attempts are allowed. After a failed attempt, the endpoint enters a cooldown (called a "rest" in
  the code), during which new calls prefer other endpoints.
- Open: after three consecutive failures, calls skip the endpoint.
- Half-open: one second after the last failure, a single call probes the endpoint. A response closes the
  breaker, and a failure opens it again.

This implementation differs from the standard pattern in one way. When all breakers are open, calls keep
retrying until one call has given up, and only then start to fail fast. Concurrent calls can open a breaker
within milliseconds, so requests would otherwise fail every time that a client's only node restarts.
"""

from __future__ import annotations

import time
from enum import Enum, auto

_FAILURES_TO_OPEN = 3
#: The interval between probes (also the minimum cooldown) and the maximum cooldown, in seconds.
_INTERVAL, _REST_MAX = 1.0, 30.0
#: The cooldown of an unresponsive endpoint is this multiple of the failed attempt's duration.
_REST_FACTOR = 10
#: How long new calls fail fast after a call has given up, in seconds. The state expires so that a client
#: that has been idle does not reject concurrent calls because of an outage that may be over.
_FAIL_FAST = 30.0


class Failure(Enum):
    """The way in which an attempt failed."""

    ABSENT = auto()
    LOST = auto()
    NOT_READY = auto()
    #: Any other error response, such as `no-quorum`. The endpoint itself works, so this closes the breaker.
    PROBLEM = auto()


class Breaker:
    """The state of a circuit breaker. Times are in seconds on the monotonic clock.

    Threads share a breaker without a lock, because a fork could leave a lock held. A race only causes an
    extra attempt.
    """

    def __init__(self, attempt: float) -> None:
        self._attempt = attempt
        #: A description of the most recent failure.
        self.why = ""
        self.close()

    def close(self) -> None:
        """Record a response from the endpoint, which closes the breaker."""
        self._failures = 0
        self._rests_until = self._probed_at = self._open_until = self._fails_fast_until = 0.0

    @property
    def _is_closed(self) -> bool:
        return self._failures < _FAILURES_TO_OPEN

    @property
    def rank(self) -> tuple[bool, float]:
        """The sort key for endpoints that are all in cooldown: closed breakers first, then the earliest end of
        cooldown.
        """
        return not self._is_closed, self._rests_until

    @property
    def is_in_outage(self) -> bool:
        """True if calls should fail fast instead of waiting for this endpoint."""
        return not self._is_closed and self._fails_fast_until > time.monotonic()

    def admit(self) -> bool:
        """Return whether an attempt is allowed. While a probe is in flight, no other attempt is allowed."""
        if self._is_closed:
            return True
        now = time.monotonic()
        if self._open_until > now:
            return False
        self._open_until, self._probed_at = now + self._attempt, now
        return True

    def admit_rested(self) -> bool:
        """Like `admit`, but return false during a cooldown. After a cooldown, a single call tries the endpoint first.
        """
        now = time.monotonic()
        if self._rests_until > now or not self.admit():
            return False
        if self._rests_until:
            self._rests_until = now + self._attempt
        return True

    def fail(self, failure: Failure, why: str, begun: float) -> None:
        """Record a failed attempt that started at the time `begun`."""
        now = time.monotonic()
        silence = now - begun if failure in (Failure.ABSENT, Failure.LOST) else 0.0
        if failure is Failure.PROBLEM:
            self.close()
        else:
            self._failures, self.why = self._failures + 1, why
        self._rests_until = now + min(max(_INTERVAL, silence * _REST_FACTOR), _REST_MAX)
        if self._probed_at <= begun:  # The failure of an earlier attempt must not allow a second concurrent probe.
            self._open_until = now + _INTERVAL

    def give_up(self) -> None:
        """Record that a call gave up without a response. If the breaker is open, new calls now fail fast."""
        if not self._is_closed:
            self._fails_fast_until = time.monotonic() + _FAIL_FAST
