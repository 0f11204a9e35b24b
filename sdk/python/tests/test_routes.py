"""Actions go into their home and to their leader, and return to the first node."""

from __future__ import annotations

import pytest
from fake import Answer, FakeNode, allows, problem, settled

from nethical import Nethical, Refused, breaker, routes


def redirect(*endpoints: str, whole_tenant: bool = False) -> Answer:
    return problem("residency-redirect", "redirect", 421, endpoints=endpoints, whole_tenant=whole_tenant)


@pytest.mark.parametrize(("whole_tenant", "abroad"), [(False, 2), (True, 1)])
def test_a_redirect_is_followed_and_remembered(whole_tenant: bool, abroad: int) -> None:
    with FakeNode(allows, settled, allows) as inside:
        with FakeNode(redirect("quic://x:1", inside.url, whole_tenant=whole_tenant)) as outside:
            guard = outside.guard(key="nth_k")
            guard.settle(guard.decide("look"))
            assert guard.decide("look") and guard.decide("look", agent="another")
            assert outside.requests[0] == inside.requests[0], "the same action, id included"
            assert (len(outside.asked), set(inside.keys)) == (abroad, {"Bearer nth_k"})


def test_trouble_inside_is_waited_out_there() -> None:
    with FakeNode(allows, problem("no-quorum", "retry", 503), allows) as inside:
        with FakeNode(redirect(inside.url)) as outside:
            guard = outside.guard()
            assert guard.decide("look") and guard.decide("look") and len(outside.asked) == 1


def test_a_route_that_nobody_answers_on_is_asked_for_again() -> None:
    with FakeNode(allows) as new, FakeNode() as outside:
        with FakeNode(allows) as old:
            outside.script = [redirect(old.url), redirect(new.url)]
            guard = outside.guard()
            guard.decide("look")
        guard._cluster._routes._learned[old.url]._idle.pop().close()
        assert guard.decide("look") and len(new.asked) == 1


def test_redirects_in_a_circle_end() -> None:
    with FakeNode() as one, FakeNode(redirect(one.url)) as other:
        one.script = [redirect(other.url)]
        with pytest.raises(Refused, match="residency-redirect"):
            one.guard().decide("look")
        assert len(one.asked) + len(other.asked) == 5


def test_a_key_never_goes_from_tls_to_clear_text() -> None:
    known = routes.Routes(["https://a:1"], "nth_k", 1.0)
    assert known.follow(known.begin({}), {"endpoints": ["http://b:1"]}) is None
    walk = known.follow(known.begin({}), {"endpoints": ["http://b:1", "https://c:1"]})
    assert walk and [node.url for node in walk.route] == ["https://c:1"]


def test_an_agent_goes_to_its_leader_if_that_is_configured() -> None:
    with FakeNode(allows) as near, FakeNode(allows) as leader:
        guard, near.leader = Nethical([near.url, leader.url], tenant="t", agent="a"), leader.url
        assert guard.decide("look") and guard.decide("look") and guard.decide("look", agent="b")
        assert (len(near.asked), len(leader.asked)) == (2, 1)


def test_the_first_node_is_asked_again_after_its_rest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(breaker, "_INTERVAL", 0.0)
    with FakeNode(problem("not-ready", "retry", 503), allows) as first, FakeNode(allows) as second:
        guard, second.leader = Nethical([first.url, second.url], tenant="t", agent="a"), "http://elsewhere:1"
        assert guard.decide("look") and guard.decide("look")
        assert (len(first.asked), len(second.asked)) == (2, 1)
