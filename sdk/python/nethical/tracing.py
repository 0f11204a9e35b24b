"""Propagates the caller's trace context if the program uses OpenTelemetry.

The span that runs a tool then records the decision, and the cluster's spans become its children.
"""

from __future__ import annotations

import sys

from .decision import Decision


def context() -> dict[str, str]:
    """Return the W3C Trace Context headers for the current span."""
    headers: dict[str, str] = {}
    if "opentelemetry" in sys.modules:
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        TraceContextTextMapPropagator().inject(headers)
    return headers


def note(decision: Decision) -> None:
    """Record a decision's id and verdict as attributes of the current span."""
    if "opentelemetry" in sys.modules:
        from opentelemetry.trace import get_current_span

        span = get_current_span()
        span.set_attribute("nethical.decision.id", decision.decision_id)
        span.set_attribute("nethical.decision.verdict", decision.verdict)
        if decision.failed_open:
            span.set_attribute("nethical.decision.failed_open", True)
