"""One node's HTTP listener: sends a request once, over connections that it keeps.

It uses the standard library alone, so it fits into every agent's environment: agent frameworks pin
different HTTP libraries.
"""

from __future__ import annotations

import json
import os
import selectors
import ssl
import time
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPSConnection, RemoteDisconnected
from typing import Any
from urllib.parse import urlsplit

from . import tracing
from .breaker import Breaker
from .errors import Misconfigured

#: Seconds for connecting; then the next node is tried.
_CONNECT_WAIT = 1.0
_IDLE_MAX = 32
_ANSWER_BYTES_MAX = 8 * 1024 * 1024
#: `select` fails for high file descriptors, and Windows has no `poll`.
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class Absent(Exception):
    """No node can be reached at the address, so nothing happened. The text says what to do."""


class Lost(Exception):
    """The request was sent and not answered. It may have been decided."""


@dataclass(frozen=True)
class Reply:
    """An answer: its status and its JSON object."""

    status: int
    body: Mapping[str, Any]
    #: The leader to which the node has forwarded the action, as `host:port`.
    leader: str | None = None


class Node:
    """A node by its address. Threads may share it."""

    def __init__(self, url: str, key: str | None, attempt: float) -> None:
        parts = urlsplit(url.strip())
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise Misconfigured(f"endpoint {url!r} is not an address: write it like http://127.0.0.1:8001")
        if parts.path.strip("/") or parts.query:
            raise Misconfigured(f"endpoint {url!r} has a path: write only {parts.scheme}://{parts.netloc}")
        self.url = f"{parts.scheme}://{parts.netloc}"
        self.address = parts.netloc
        self.breaker = Breaker(attempt)
        self._host, self._port = parts.hostname, parts.port
        self._tls = ssl.create_default_context() if parts.scheme == "https" else None
        self._headers = {"Content-Type": "application/json"}
        if key := (key or "").strip():
            # The error of the HTTP library would show the key to the model.
            if not (key.isascii() and key.isprintable()):
                raise Misconfigured("the key has characters that no key has: copy only its line, nth_…")
            self._headers["Authorization"] = f"Bearer {key}"
        self._idle: deque[HTTPConnection] = deque(maxlen=_IDLE_MAX)
        self._process = os.getpid()

    def ask(self, method: str, path: str, body: bytes | None, wait: float) -> Reply:
        """Send a request once, and return the answer that comes within `wait` seconds."""
        until, was_sent = time.monotonic() + wait, False
        while True:
            connection = self._kept()
            is_kept = connection is not None
            try:
                connection = connection or self._connected(min(wait, _CONNECT_WAIT))
            except Absent as error:
                if was_sent:  # The node may have died after it decided.
                    raise Lost(str(error)) from error
                raise
            try:
                return self._exchange(connection, method, path, body, until)
            except (RemoteDisconnected, ConnectionError, ssl.SSLEOFError) as error:
                connection.close()
                # The node may have closed a kept connection before it read the request.
                if not is_kept:
                    raise Lost(f"{self.url} has closed the connection (if it wants TLS, write https://)") from error
                was_sent = True
            except (OSError, HTTPException, ValueError) as error:
                connection.close()
                raise self._lost(error, wait) from error

    def _lost(self, error: Exception, wait: float) -> Exception:
        if isinstance(error, TimeoutError):
            return Lost(f"{self.url} does not answer within {wait:.1f} s")
        if isinstance(error, HTTPException):
            return Absent(f"{self.url} does not speak HTTP: is this its HTTP port, and is it https://?")
        return Lost(f"{self.url}: {error}")

    def _exchange(self, connection: HTTPConnection, method: str, path: str, body: bytes | None, until: float) -> Reply:
        socket, data = connection.sock, bytearray()
        socket.settimeout(_left(until))
        connection.request(method, path, body, self._headers | tracing.context())
        response = connection.getresponse()
        while part := response.read1(_ANSWER_BYTES_MAX):
            data += part
            if len(data) > _ANSWER_BYTES_MAX:
                raise ValueError("the answer is too long")
            socket.settimeout(_left(until))
        response.close()  # The connection stays open and is ready for the next request.
        if response.will_close:
            connection.close()
        else:
            self._idle.append(connection)
        leader = response.getheader("Nethical-Leader", "").partition("=")[2]
        return Reply(response.status, self._parsed(response.status, data), leader or None)

    def _parsed(self, status: int, data: bytearray) -> Mapping[str, Any]:
        try:
            body = json.loads(data)
        except ValueError:
            body = None
        if isinstance(body, dict):
            return body
        if b"https://" in data and not self._tls:
            raise Absent(f"{self.url} speaks TLS: write https:// instead of http://")
        if status >= 500:
            raise Lost(f"{self.url} answers HTTP {status} without saying why")
        raise Absent(f"{self.url} is not a Nethical node: it answers HTTP {status} without JSON; check host and port")

    def _kept(self) -> HTTPConnection | None:
        if self._process != os.getpid():  # A forked process must not share its parent's connections.
            self._process, self._idle = os.getpid(), deque(maxlen=_IDLE_MAX)
        try:
            while _is_dropped(connection := self._idle.pop()):
                connection.close()
            return connection
        except IndexError:
            return None

    def _connected(self, wait: float) -> HTTPConnection:
        connection = (
            HTTPSConnection(self._host, self._port, timeout=wait, context=self._tls)
            if self._tls
            else HTTPConnection(self._host, self._port, timeout=wait)
        )
        try:
            connection.connect()
        except (OSError, ValueError) as error:
            connection.close()
            raise Absent(f"{self.url} {_absence(error)}") from error
        return connection


def _is_dropped(connection: HTTPConnection) -> bool:
    """Say if the node has closed an idle connection, which makes its socket readable."""
    with _Selector() as selector:
        selector.register(connection.sock, selectors.EVENT_READ)
        return bool(selector.select(0))


def _left(until: float) -> float:
    """Return the seconds left; never zero, which would mean that a socket does not block."""
    return max(until - time.monotonic(), 0.001)


def _absence(error: Exception) -> str:
    """Say why there is no connection, and what to do."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"has a certificate that is not trusted ({error.verify_message}): name your authority in SSL_CERT_FILE"
    if isinstance(error, ssl.SSLError):
        return "does not speak TLS: write http:// instead of https://, or use its TLS port"
    if isinstance(error, ConnectionRefusedError):
        return "refuses connections: start the node (`nethical dev`), or correct the port"
    if isinstance(error, TimeoutError):
        return "cannot be reached in time: check its address and the network"
    return f"cannot be reached ({error}): check its address"
