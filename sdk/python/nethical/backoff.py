"""Exponential backoff while a client polls for an approval."""

from __future__ import annotations

import time
from collections.abc import Iterator

#: Seconds between two questions whether a person has answered.
_POLL, _POLL_MAX = 1.0, 15.0


def pauses(timeout: float) -> Iterator[float]:
    """Yield growing pauses until the time is up."""
    until, pause = time.monotonic() + timeout, _POLL
    while (left := until - time.monotonic()) > 0:
        yield min(pause, left)
        pause = min(pause * 1.5, _POLL_MAX)
