"""Exponential backoff while a client polls for an approval."""

from __future__ import annotations

import time
from collections.abc import Iterator

#: Initial and maximum interval between polls for an approval, in seconds.
_POLL, _POLL_MAX = 1.0, 15.0


def pauses(timeout: float) -> Iterator[float]:
    """Yield exponentially growing delays, in seconds, until `timeout` seconds have passed."""
    until, pause = time.monotonic() + timeout, _POLL
    while (left := until - time.monotonic()) > 0:
        yield min(pause, left)
        pause = min(pause * 1.5, _POLL_MAX)
