"""The HTTP transport for one node. It sends each request once, over pooled connections.

It uses only the standard library, because agent frameworks pin different HTTP libraries and this package
must be installable with all of them.
"""

from __future__ import annotations

import errno
import json
import os
import selectors
import ssl
import time
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPSConnection, RemoteDisconnected
from socket import gaierror
from typing import Any
from urllib.parse import urlsplit

from . import tracing
from .breaker import Breaker
from .errors import Misconfigured

#: The remedy if another program has taken the port of the local node, and so fails the TLS handshake.
_LOCAL_NODE_ADVICE = "For the local node, run `nethical hook install` instead"
#: Connection timeout in seconds, after which the next node is tried.
_CONNECT_WAIT = 1.0
#: The HTTP statuses with which a proxy reports that it cannot reach a node.
GATEWAY_ERRORS = (502, 503, 504)
READINESS_PATH = "/readyz"
_IDLE_MAX = 32
_ANSWER_BYTES_MAX = 8 * 1024 * 1024
#: Prefer `poll`, because `select` fails for large file descriptors. Windows only has `select`.
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class TransportError(Exception):
    """An attempt got no response from a node."""

    def __init__(self, why: str, is_down: bool = False) -> None:
        #: True if the node seems to be down. False for TLS errors, unexpected responses and a lack of local resources.
        self.is_down = is_down
        super().__init__(why)


class Absent(TransportError):
    """No node is reachable at the address, so the request had no effect. The message suggests a fix."""


class Lost(TransportError):
    """The request was sent, but no response arrived. The cluster may have decided it."""


@dataclass(frozen=True)
class Reply:
    """An HTTP response, with its status code and parsed JSON body."""

    status: int
    body: Mapping[str, Any]
    #: The `host:port` of the leader, if the node forwarded the action to it.
    leader: str | None = None


class Node:
    """An HTTP client for one node. It is thread-safe."""

    def __init__(self, url: str, key: str | None, attempt: float, ca: str | None = None) -> None:
        parts = urlsplit(url.strip())
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise Misconfigured(f"endpoint {url!r} is not a valid URL: expected a URL such as http://127.0.0.1:8001")
        if parts.path.strip("/") or parts.query:
            raise Misconfigured(f"endpoint {url!r} must not contain a path: use {parts.scheme}://{parts.netloc}")
        self.url = f"{parts.scheme}://{parts.netloc}"
        self.address = parts.netloc
        self.breaker = Breaker(attempt)
        self._host, self._port = parts.hostname, parts.port
        self._tls = ssl.create_default_context(cadata=ca) if parts.scheme == "https" else None
        self._headers = {"Content-Type": "application/json"}
        if key := (key or "").strip():
            # Validate the API key here, because the HTTP library's error would reveal the key to the model.
            if not (key.isascii() and key.isprintable()):
                raise Misconfigured("the API key contains invalid characters: copy only the line starting with nth_")
            self._headers["Authorization"] = f"Bearer {key}"
        self._idle: deque[HTTPConnection] = deque(maxlen=_IDLE_MAX)
        self._process = os.getpid()

    def ask(self, method: str, path: str, body: bytes | None, wait: float) -> Reply:
        """Send a request once, and wait up to `wait` seconds for the response."""
        until, was_sent = time.monotonic() + wait, False
        while True:
            connection = self._kept()
            is_kept = connection is not None
            try:
                connection = connection or self._connected(min(wait, _CONNECT_WAIT))
            except Absent as error:
                if was_sent:  # The node may have crashed after making the decision.
                    raise Lost(str(error), error.is_down) from error
                raise
            try:
                return self._exchange(connection, method, path, body, until)
            except (RemoteDisconnected, ConnectionError, ssl.SSLEOFError) as error:
                connection.close()
                # The node may have closed a pooled connection before reading the request, so retry in that case.
                if not is_kept:
                    raise Lost(f"{self.url} closed the connection (if it requires TLS, use https://)") from error
                was_sent = True
            except (OSError, HTTPException, ValueError) as error:
                connection.close()
                raise self._lost(error, wait) from error

    def _lost(self, error: Exception, wait: float) -> Exception:
        if isinstance(error, TimeoutError):
            return Lost(f"{self.url} did not respond within {wait:.1f} s", is_down=True)
        if isinstance(error, HTTPException):
            return Absent(f"{self.url} did not respond with HTTP: check the port, and whether it requires https://")
        return Lost(f"{self.url}: {error}")

    def _exchange(self, connection: HTTPConnection, method: str, path: str, body: bytes | None, until: float) -> Reply:
        socket, data = connection.sock, bytearray()
        socket.settimeout(_left(until))
        # A health check omits the API key, which a node without a quorum cannot validate.
        headers = {} if path == READINESS_PATH else self._headers | tracing.context()
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        while part := response.read1(_ANSWER_BYTES_MAX):
            data += part
            if len(data) > _ANSWER_BYTES_MAX:
                raise ValueError("the response is too large")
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
            raise Absent(f"{self.url} requires TLS: use https:// instead of http://")
        if status >= 500:
            raise Lost(f"{self.url} returned HTTP {status} without error details", status in GATEWAY_ERRORS)
        raise Absent(f"{self.url} is not a Nethical node: got HTTP {status} without JSON; check the host and port")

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
            raise Absent(f"{self.url} {_absence(error)}", _is_down(error)) from error
        return connection


def _is_dropped(connection: HTTPConnection) -> bool:
    """Return whether the node has closed an idle connection, which makes the socket readable."""
    with _Selector() as selector:
        selector.register(connection.sock, selectors.EVENT_READ)
        return bool(selector.select(0))


def _left(until: float) -> float:
    """Return the remaining time in seconds. It is never zero, which would make a socket non-blocking."""
    return max(until - time.monotonic(), 0.001)


def _is_down(error: Exception) -> bool:
    has_no_route = getattr(error, "errno", None) in (errno.EHOSTUNREACH, errno.ENETUNREACH)
    return has_no_route or isinstance(error, (ConnectionRefusedError, TimeoutError, gaierror))


def _absence(error: Exception) -> str:
    """Describe why a connection failed and how to fix it."""
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = f"set SSL_CERT_FILE to your CA certificate. {_LOCAL_NODE_ADVICE}"
        return f"has an untrusted certificate ({error.verify_message}): {advice}"
    if isinstance(error, ssl.SSLError):
        return f"does not use TLS: use http:// instead of https://, or use its TLS port. {_LOCAL_NODE_ADVICE}"
    if isinstance(error, ConnectionRefusedError):
        return "refused the connection: start the node (`nethical dev`), or correct the port"
    if isinstance(error, TimeoutError):
        return "cannot be reached in time: check its address and the network"
    return f"cannot be reached ({error}): check its address"
