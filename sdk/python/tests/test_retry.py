"""Tests that requests are retried according to the error class, at the next node and with the same id."""

from __future__ import annotations

import socket
import time

import pytest
from fake import CUT, Answer, FakeNode, allows, problem

from nethical import Nethical, Refused, Unavailable


@pytest.mark.parametrize(
    "first",
    [CUT, problem("no-quorum", "retry", 503, retry_after_ms=1), problem("outcome-unknown", "unknown", 504),
     problem("internal", "internal", 500), (502, b"<html>")],
    ids=["cut", "retry", "unknown", "internal", "gateway"],
)  # fmt: skip
def test_a_request_is_retried_at_the_next_node_with_the_same_id(first: object) -> None:
    with FakeNode(first, allows) as ill, FakeNode(allows) as well:
        guard = Nethical([ill.url, well.url], tenant="t", agent="a")
        assert guard.decide("look") and guard.decide("look again")
        assert ill.requests == well.requests[:1], "the same action, id included"
        assert len(well.requests) == 2, "the node that works is kept"


def test_the_client_fails_over_from_an_unresponsive_node() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, FakeNode(allows) as well:
        begun = time.monotonic()
        nodes = f"http://127.0.0.1:{silent.getsockname()[1]},{well.url}"
        assert Nethical(nodes, tenant="t", agent="a", attempt=0.1).decide("look")
        assert time.monotonic() - begun < 2
    assert Nethical(nodes, tenant="t", agent="a")._node_wait_ms < 2_500, "3 s by default"


def test_a_refusal_is_final_and_says_what_to_do() -> None:
    with FakeNode(problem("unknown-tenant", "refused", 404)) as node:
        with pytest.raises(Refused, match=r"it is unknown-tenant\. Do this\."):
            node.guard().decide("look")
        assert len(node.asked) == 1


def test_a_refusal_after_a_lost_response_leaves_the_outcome_unknown() -> None:
    with FakeNode(CUT, problem("unauthenticated", "refused", 401)) as node:
        with pytest.raises(Unavailable) as raised:
            node.guard(deadline=0.6).decide("look")
        assert raised.value.maybe_decided and len({request["request_id"] for request in node.requests}) == 1


def test_a_pooled_connection_that_the_node_closed_is_replaced() -> None:
    with FakeNode(allows) as node:
        guard = node.guard()
        guard.decide("look")
        kept = guard._cluster._routes.configured[0]._idle[0]
        kept.sock.shutdown(socket.SHUT_RDWR)
        assert guard.decide("look") and len(node.asked) == 2


@pytest.mark.parametrize("has_read", [True, False])
def test_the_outcome_is_unknown_only_if_a_crashed_node_has_read_the_request(has_read: bool) -> None:
    def dies(_: object) -> Answer:
        node.__exit__()
        return CUT

    with FakeNode(allows, dies) as node:
        guard = node.guard(deadline=0.6)
        guard.decide("look")
        if not has_read:
            node.__exit__()
            guard._cluster._routes.configured[0]._idle[0].sock.shutdown(socket.SHUT_RDWR)
        with pytest.raises(Unavailable) as raised:
            guard.decide("look")
        assert raised.value.maybe_decided == has_read
