"""Tests routing: residency redirects, leader hints, and the return to the preferred node after a cooldown."""

from __future__ import annotations

import pytest
from fake import Answer, FakeNode, allows, problem, settled

from nethical import Nethical, Refused, breaker, routes


def redirect(*endpoints: str, whole_tenant: bool = False) -> Answer:
    return problem("residency-redirect", "redirect", 421, endpoints=endpoints, whole_tenant=whole_tenant)


@pytest.mark.parametrize(("whole_tenant", "abroad"), [(False, 2), (True, 1)])
def test_a_redirect_is_followed_and_cached(whole_tenant: bool, abroad: int) -> None:
    with FakeNode(allows, settled, allows) as inside:
        with FakeNode(redirect("quic://x:1", inside.url, whole_tenant=whole_tenant)) as outside:
            guard = outside.guard(key="nth_k")
            guard.settle(guard.decide("look"))
            assert guard.decide("look") and guard.decide("look", agent="another")
            assert outside.requests[0] == inside.requests[0], "the same action, id included"
            assert (len(outside.asked), set(inside.keys)) == (abroad, {"Bearer nth_k"})


def test_errors_after_a_redirect_are_retried_at_the_redirect_target() -> None:
    with FakeNode(allows, problem("no-quorum", "retry", 503), allows) as inside:
        with FakeNode(redirect(inside.url)) as outside:
            guard = outside.guard()
            assert guard.decide("look") and guard.decide("look") and len(outside.asked) == 1


def test_an_unreachable_cached_route_is_refreshed() -> None:
    with FakeNode(allows) as new, FakeNode() as outside:
        with FakeNode(allows) as old:
            outside.script = [redirect(old.url), redirect(new.url)]
            guard = outside.guard()
            guard.decide("look")
        guard._cluster._routes._learned[old.url]._idle.pop().close()
        assert guard.decide("look") and len(new.asked) == 1


def test_a_redirect_loop_terminates() -> None:
    with FakeNode() as one, FakeNode(redirect(one.url)) as other:
        one.script = [redirect(other.url)]
        with pytest.raises(Refused, match="residency-redirect"):
            one.guard().decide("look")
        assert len(one.asked) + len(other.asked) == 5


def test_a_redirect_never_downgrades_from_tls_to_plaintext() -> None:
    known = routes.Routes(["https://a:1"], "nth_k", 1.0)
    assert known.follow(known.begin({}), {"endpoints": ["http://b:1"]}) is None
    walk = known.follow(known.begin({}), {"endpoints": ["http://b:1", "https://c:1"]})
    assert walk and [node.url for node in walk.route] == ["https://c:1"]


def test_requests_go_to_the_leader_if_it_is_a_configured_endpoint() -> None:
    with FakeNode(allows) as near, FakeNode(allows) as leader:
        guard, near.leader = Nethical([near.url, leader.url], tenant="t", agent="a"), leader.url
        assert guard.decide("look") and guard.decide("look") and guard.decide("look", agent="b")
        assert (len(near.asked), len(leader.asked)) == (2, 1)


def test_the_first_node_is_used_again_after_its_cooldown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(breaker, "_INTERVAL", 0.0)
    with FakeNode(problem("not-ready", "retry", 503), allows) as first, FakeNode(allows) as second:
        guard, second.leader = Nethical([first.url, second.url], tenant="t", agent="a"), "http://elsewhere:1"
        assert guard.decide("look") and guard.decide("look")
        assert (len(first.asked), len(second.asked)) == (2, 1)
