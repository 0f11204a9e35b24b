"""Builds the JSON requests that describe actions to the cluster's HTTP API."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import difflib
import enum
import json
import os
import pathlib
import time
import uuid
from collections.abc import Mapping, Sequence, Set
from typing import TYPE_CHECKING, Any, TypedDict

from .errors import Misconfigured

if TYPE_CHECKING:
    from typing_extensions import Unpack

KINDS = (
    "tool_call", "message", "model_call", "code_execution", "data_access", "delegation", "lifecycle", "observation",
)  # fmt: skip


class Options(TypedDict, total=False):
    """Optional attributes of an action, in addition to its name and arguments."""

    #: The kind of action, one of `KINDS`. Defaults to `tool_call`.
    kind: str
    #: Overrides the client's agent name.
    agent: str
    #: The id of the task or conversation. Content that the agent reads affects decisions in the same session.
    session: str
    #: The type and id of the resource that the action operates on, such as `("mcp_tool", "travel/book")`.
    resource: tuple[str, str]
    #: The cost per unit. The cluster rounds fractions up. Use `reserve` for an amount that is settled later.
    cost: Mapping[str, float | Mapping[str, float]]
    #: Additional attributes that policies can read.
    context: Mapping[str, Any]
    #: A label for a group of agents, which limits and holds can target.
    cohort: str
    region: str
    #: Allows the action to use the capacity that limits set aside for critical actions.
    critical: bool
    #: The id of the approval request for which the call has paused. If that request has ended, the denial is final.
    #: If the call has changed, a new request opens, and the client cancels this one.
    approval: str | None
    #: Set if identical calls wait for `approval`. If another of them has used it, this call gets a new request.
    shares_approval: bool
    #: A UUIDv7 or ULID that serves as an idempotency key: a retry with the same id returns the original decision.
    request_id: str


#: Maximum size of the tool call arguments that are sent along with a result. Larger arguments are omitted.
_CALL_BYTES_MAX = 16_384
#: Options whose field in the JSON request has a different name.
_NAMES = {"agent": "agent_id"}


def reserve(amount: float, ttl_s: int | None = None) -> dict[str, float]:
    """Reserve a cost that is known only after the action has run. `ttl_s` overrides the client's setting."""
    return {"reserve": amount} if ttl_s is None else {"reserve": amount, "ttl_s": ttl_s}


def with_ttl(cost: Mapping[str, Any], default_s: int) -> dict[str, Any]:
    """Complete reserved costs that have no TTL. An action's costs expire together, so one cost's TTL applies to all."""
    reserved = {unit: amount for unit, amount in cost.items() if isinstance(amount, Mapping)}
    ttl_s = next((amount["ttl_s"] for amount in reserved.values() if "ttl_s" in amount), default_s)
    return {**cost, **{unit: {"ttl_s": ttl_s, **amount} for unit, amount in reserved.items()}}


def action(tenant: str | None, name: str, args: Mapping[str, Any] | None, **options: Unpack[Options]) -> dict[str, Any]:
    """Build the request for an action. Raises `Misconfigured` for input that no node would accept."""
    check_names("option", options, Options.__annotations__)
    request: dict[str, Any] = {"request_id": new_id(), "kind": "tool_call", "name": name}
    request |= {"tenant": tenant} if tenant else {}
    request |= {_NAMES.get(option, option): value for option, value in options.items() if value is not None}
    if request["kind"] not in KINDS:
        raise Misconfigured(f"kind {request['kind']!r} does not exist{_nearest(str(request['kind']), KINDS)}")
    if not request.get("agent_id"):
        raise Misconfigured("no agent name: pass `agent` or set NETHICAL_AGENT")
    resource = request.pop("resource", None)
    if resource is not None:
        request["resource_type"], request["resource_id"] = resource
    return request | {"args": {str(key): plain(value, str(key)) for key, value in (args or {}).items()}}


def check_names(what: str, given: Mapping[str, object], known: Mapping[str, object]) -> None:
    """Raise `Misconfigured` for an unknown name, and suggest the closest known name."""
    for name in given:
        if name not in known:
            raise Misconfigured(f"{what} {name!r} does not exist{_nearest(name, tuple(known))}")


def _nearest(name: str, known: Sequence[str]) -> str:
    near = difflib.get_close_matches(name, known, 1, 0.5)
    return f": did you mean {near[0]!r}?" if near else f"; expected one of {', '.join(known)}"


def plain(value: Any, name: str, *, or_text: bool = False) -> Any:
    """Convert a value to JSON data.

    A value of an unknown type becomes its `str()` if `or_text` is set. Otherwise, it raises
    `Misconfigured`, because the cluster would not see its content.
    """
    if value is None or (isinstance(value, (str, int, float)) and not isinstance(value, enum.Enum)):
        return value
    if isinstance(value, enum.Enum):
        return plain(value.value, name, or_text=or_text)
    if isinstance(value, Mapping):
        return {str(key): plain(member, name, or_text=or_text) for key, member in value.items()}
    if isinstance(value, (list, tuple, Set)):
        items = [plain(item, name, or_text=or_text) for item in value]
        return sorted(items, key=repr) if isinstance(value, Set) else items
    if isinstance(value, (datetime.date, datetime.time, decimal.Decimal, uuid.UUID, pathlib.PurePath)):
        return str(value)
    if isinstance(value, (bytes, bytearray)):
        return bytes(value).decode("utf-8", "backslashreplace")
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        fields = {part.name: getattr(value, part.name) for part in dataclasses.fields(value)}
        return plain(fields, name, or_text=or_text)
    if callable(dump := getattr(value, "model_dump", None)):  # Pydantic
        return plain(dump(mode="json"), name)
    if or_text:
        return str(value)
    kind = type(value).__name__
    raise Misconfigured(f"cannot inspect argument {name!r} of type {kind}: pass JSON data, or set unseen=[{name!r}]")


def inspectable(result: Any) -> Any:
    """Return a result itself if the cluster can see all of it, and otherwise the copy that it sees."""
    try:
        plain(result, "result")
    except Misconfigured:
        return plain(result, "result", or_text=True)
    return result


def announced(content: Any, notice: str) -> Any:
    """Add the node's notice about a redaction to the redacted content, in a place that the model reads."""
    if isinstance(content, str):
        return f"{content}\n\n{notice}"
    if isinstance(content, list):
        return [*content, {"type": "text", "text": notice}]
    if not isinstance(content, dict):
        return content
    for name, kind in (("content", list), ("message", str)):
        if isinstance(content.get(name), kind):
            return content | {name: announced(content[name], notice)}
    return content | {"nethical_notice": notice}


def result_context(args: Mapping[str, Any] | None, failed: bool) -> dict[str, Any]:
    """Return the `context` field for a tool's result: the call's arguments, and whether the call failed."""
    shown = plain(args, "args")
    fits = args is not None and len(json.dumps(shown)) <= _CALL_BYTES_MAX
    return {"call": {"args": shown}, "failed": failed} if fits else {"failed": failed}


def new_id() -> str:
    """Return a new UUIDv7 (RFC 9562). The cluster needs the id's timestamp to deduplicate retries."""
    random = int.from_bytes(os.urandom(10), "big")
    high = time.time_ns() // 1_000_000 << 16 | 7 << 12 | random >> 68
    return str(uuid.UUID(int=high << 64 | 2 << 62 | random & (1 << 62) - 1))
