"""Tests that the current span records the decision, and that its trace context is sent to the cluster."""

from __future__ import annotations

from fake import FakeNode, allows
from opentelemetry.sdk import trace


def test_a_decision_is_recorded_on_the_span_that_requested_it() -> None:
    tracer = trace.TracerProvider().get_tracer("test")
    with FakeNode(allows) as node:
        guard = node.guard()
        with tracer.start_as_current_span("execute_tool refund") as span:
            guard.authorize("refund")
        assert guard.authorize("refund")
    asked, alone = node.traces
    context = span.get_span_context()
    assert asked and asked.startswith(f"00-{context.trace_id:032x}-{context.span_id:016x}-") and alone is None
    assert span.attributes["nethical.decision.id"] == "4.1.7"
