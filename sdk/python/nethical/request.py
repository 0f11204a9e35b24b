"""Requests: what a program says about an action, as the HTTP listener reads it."""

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
    """Facts about an action beside its name and arguments."""

    #: One of `KINDS`; `tool_call` if nothing is said.
    kind: str
    #: The agent, in place of the client's.
    agent: str
    #: The task or conversation. What the agent reads counts for its actions in the same session.
    session: str
    #: Type and id of what the action works on, such as `("mcp_tool", "travel/book")`.
    resource: tuple[str, str]
    #: Amounts by unit; the cluster rounds fractions up. `reserve` makes one that is settled later.
    cost: Mapping[str, float | Mapping[str, float]]
    #: More facts for policies.
    context: Mapping[str, Any]
    #: The approval that a person has given for exactly this action.
    approval: str
    #: Groups agents, for limits and holds.
    cohort: str
    region: str
    #: Takes what limits keep back for critical actions.
    critical: bool
    #: UUIDv7 or ULID. Repeat an action under its id to get the first decision again.
    request_id: str


#: Characters of one observation. A node takes 384 KiB, and a character has up to four bytes.
_PART_MAX, _OVERLAP = 90_000, 1_000
#: Bytes of a call's arguments that the report of its result repeats. Longer ones are left out.
_CALL_BYTES_MAX = 16_384
#: Members of the request that have another name there.
_NAMES = {"agent": "agent_id"}


def reserve(amount: float, ttl_s: int = 60) -> dict[str, float]:
    """Reserve an amount that is known only afterwards. The reservation expires after `ttl_s` seconds."""
    return {"reserve": amount, "ttl_s": ttl_s}


def action(tenant: str | None, name: str, args: Mapping[str, Any] | None, **options: Unpack[Options]) -> dict[str, Any]:
    """Return the request for an action. Refuses what no node would accept."""
    check_names("option", options, Options.__annotations__)
    request: dict[str, Any] = {"request_id": new_id(), "kind": "tool_call", "name": name}
    request |= {"tenant": tenant} if tenant else {}
    request |= {_NAMES.get(option, option): value for option, value in options.items() if value is not None}
    if request["kind"] not in KINDS:
        raise Misconfigured(f"kind {request['kind']!r} does not exist{_nearest(str(request['kind']), KINDS)}")
    if not request.get("agent_id"):
        raise Misconfigured("name the agent: Nethical(…, agent='booking-bot') or NETHICAL_AGENT")
    resource = request.pop("resource", None)
    if resource is not None:
        request["resource_type"], request["resource_id"] = resource
    return request | {"args": {str(key): plain(value, str(key)) for key, value in (args or {}).items()}}


def check_names(what: str, given: Mapping[str, object], known: Mapping[str, object]) -> None:
    """Refuse a misspelt name, and say which one is nearest."""
    for name in given:
        if name not in known:
            raise Misconfigured(f"{what} {name!r} does not exist{_nearest(name, tuple(known))}")


def _nearest(name: str, known: Sequence[str]) -> str:
    near = difflib.get_close_matches(name, known, 1, 0.5)
    return f": did you mean {near[0]!r}?" if near else f"; there are {', '.join(known)}"


def plain(value: Any, name: str) -> Any:
    """Return a value as plain JSON. Refuses objects whose content would stay unseen."""
    if value is None or (isinstance(value, (str, int, float)) and not isinstance(value, enum.Enum)):
        return value
    if isinstance(value, enum.Enum):
        return plain(value.value, name)
    if isinstance(value, Mapping):
        return {str(key): plain(member, name) for key, member in value.items()}
    if isinstance(value, (list, tuple, Set)):
        items = [plain(item, name) for item in value]
        return sorted(items, key=repr) if isinstance(value, Set) else items
    if isinstance(value, (datetime.date, datetime.time, decimal.Decimal, uuid.UUID, pathlib.PurePath)):
        return str(value)
    if isinstance(value, (bytes, bytearray)):
        return bytes(value).decode("utf-8", "backslashreplace")
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {part.name: plain(getattr(value, part.name), name) for part in dataclasses.fields(value)}
    if callable(dump := getattr(value, "model_dump", None)):  # Pydantic
        return plain(dump(mode="json"), name)
    kind = type(value).__name__
    raise Misconfigured(f"argument {name!r} is a {kind}, which nobody could judge: pass data, or say unseen=[{name!r}]")


def parts(content: Any) -> list[Any]:
    """Cut content that is too long for one observation. Parts overlap, so that no order is cut."""
    text = content if isinstance(content, str) else json.dumps(content, ensure_ascii=False)
    if len(text) <= _PART_MAX:
        return [content]
    return [text[start : start + _PART_MAX] for start in range(0, len(text), _PART_MAX - _OVERLAP)]


def result_context(args: Mapping[str, Any] | None, failed: bool) -> dict[str, Any]:
    """Return the context for the result of a call with these arguments."""
    shown = plain(args, "args")
    fits = args is not None and len(json.dumps(shown)) <= _CALL_BYTES_MAX
    return {"call": {"args": shown}, "failed": failed} if fits else {"failed": failed}


def new_id() -> str:
    """Return a new UUIDv7 (RFC 9562), whose time the cluster needs to remember it."""
    random = int.from_bytes(os.urandom(10), "big")
    high = time.time_ns() // 1_000_000 << 16 | 7 << 12 | random >> 68
    return str(uuid.UUID(int=high << 64 | 2 << 62 | random & (1 << 62) - 1))
