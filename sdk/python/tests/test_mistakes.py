"""Tests that common mistakes of new users produce errors that explain how to fix them."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable
from typing import Any

import pytest
from fake import FakeNode, allows, problem

from nethical import Misconfigured, Nethical, NethicalError

SETTINGS: dict[str, Any] = {"tenant": "airline", "agent": "booking-bot", "deadline": 5}


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port: int = server.getsockname()[1]
        return port


def asking(url: str, name: str = "look", args: Any = None, **options: Any) -> Callable[[], object]:
    return lambda: Nethical(url, **SETTINGS).decide(name, args, **options)


@pytest.fixture(scope="module")
def node() -> Any:
    with FakeNode(allows) as node:
        yield node


def test_usage_errors_are_reported_before_anything_is_sent(node: FakeNode) -> None:
    mistakes = {
        "key of two lines": (lambda: Nethical(key="nth_1\nstore it"), "copy only the line"),
        "address without a scheme": (asking("127.0.0.1:8001"), "expected a URL such as http://127.0.0.1:8001"),
        "address with a path": (asking(f"{node.url}/v1/decisions"), f"path: use {node.url}"),
        "no tenant": (lambda: Nethical(node.url), "NETHICAL_TENANT"),
        "no agent": (lambda: Nethical(node.url, tenant="t").decide("look"), "NETHICAL_AGENT"),
        "misspelt option": (asking(node.url, sesion="s"), "did you mean 'session'"),
        "misspelt kind": (asking(node.url, kind="toolcall"), "did you mean 'tool_call'"),
        "an object as argument": (asking(node.url, args={"db": object()}), "set unseen=['db']"),
    }
    for mistake, (call, advice) in mistakes.items():
        with pytest.raises(NethicalError) as raised:
            call()
        assert advice in str(raised.value), mistake
    assert not node.asked


def test_wrong_endpoints_are_reported_immediately(node: FakeNode) -> None:
    other = FakeNode((404, b"<html>"))
    mistakes = {
        "no node, or a wrong port": (f"http://127.0.0.1:{free_port()}", "start the node (`nethical dev`), or correct"),
        "https for a node without TLS": (node.url.replace("http", "https"), "use http:// instead of https://"),
        "another server": (other.url, "is not a Nethical node"),
        "an unknown host": ("http://nobody.invalid:1", "check its address"),
    }
    with other:
        for mistake, (url, advice) in mistakes.items():
            with pytest.raises(NethicalError) as raised:
                asking(url)()
            assert advice in str(raised.value), mistake


def test_plain_http_to_a_tls_port_is_diagnosed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def refuse() -> None:
            while True:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                connection.recv(65_536)
                connection.sendall(b"\x15\x03\x01\x00\x02\x02\x46")  # TLS alert: protocol version
                # Closing the socket while part of the body is unread would reset the connection.
                connection.shutdown(socket.SHUT_WR)
                with connection, contextlib.suppress(OSError):
                    while connection.recv(65_536):
                        pass

        threading.Thread(target=refuse, daemon=True).start()
        with pytest.raises(NethicalError, match="whether it requires https://"):
            asking(f"http://127.0.0.1:{server.getsockname()[1]}")()


def test_a_response_that_requires_tls_is_diagnosed() -> None:
    response = (400, b"This port speaks TLS: begin with https://.\n")
    with FakeNode(response) as node, pytest.raises(NethicalError, match="requires TLS: use https://"):
        asking(node.url)()


def test_advice_from_the_cluster_reaches_the_user() -> None:
    for code, status in [("unauthenticated", 401), ("forbidden", 403), ("unknown-tenant", 404)]:
        with FakeNode(problem(code, "refused", status)) as node, pytest.raises(NethicalError, match="Do this"):
            asking(node.url)()


def test_two_arguments_with_the_same_name_are_refused() -> None:
    def refund(amount: int, /, **more: int) -> None:
        raise AssertionError("it ran")

    with FakeNode(allows) as node, pytest.raises(Misconfigured, match="two arguments"):
        node.guard().tool(refund)(1, amount=9000)
