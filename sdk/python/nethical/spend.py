"""Meters a model call: reserves its maximum token usage, and settles the usage that the provider reports.

The cluster receives the model name and the size of the request, but none of the messages. A conversation
therefore cannot be too long to authorize, and content that was already observed is not inspected again.
"""

from __future__ import annotations

import asyncio
import json
import logging
import re
import threading
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from .decision import Decision
from .errors import NethicalError, Refused
from .interface import Client
from .permit import settle_or_log
from .request import reserve

#: Usage per unit. An omitted unit is charged the full reserved amount. `None` releases the reservation.
Used = Mapping[str, int] | None

#: The name prefix for a model whose real name is unknown to the adapter. If the model uses a wrapped
#: provider client, that client meters the call under the real name instead.
UNNAMED = "unnamed/"

_LOG = logging.getLogger("nethical")
#: Allowance for tokens that a provider adds to a request, such as its instructions for tool use.
_OVERHEAD_TOKENS = 1024
#: Matches message parts whose token count cannot be derived from their size in bytes.
_MEDIA = re.compile(r'"type": "(input_|computer_)?(image|audio|video|media|file|document|screenshot|item_reference)')
#: Parameters that add input that the provider has stored or fetches itself.
_STORED = ("previous_response_id", "conversation", "container", "mcp_servers", "web_search_options")
_OUTPUT_LIMITS = ("max_completion_tokens", "max_output_tokens", "max_tokens")
#: HTTP statuses after which the model may still have run: timeouts and gateway errors.
_MAY_HAVE_RUN = frozenset({408, 499, 502, 504, 524})
#: Errors of HTTP libraries that are raised before a request is sent.
_NOT_SENT = frozenset({"ConnectError", "ConnectTimeout", "PoolTimeout", "ConnectionRefusedError"})
_CAUSES_MAX = 8

_outer: ContextVar[ModelCall | None] = ContextVar("nethical_model_call", default=None)


class ModelCall:
    """A model call, from reservation to settlement. Calls to `end` after the first have no effect."""

    def __init__(self, client: Client, model: str, request: Mapping[str, Any], has_output: bool = True) -> None:
        """Describe a call. `request` contains its parameters, named as in the OpenAI or Anthropic API."""
        self.model, self._client = model, client
        text = json.dumps(request, ensure_ascii=False, default=str, skipkeys=True)
        data = text.encode(errors="replace")
        # Without the checksum, different requests of the same size would look like an agent stuck in a loop.
        self._args = {"request_bytes": len(data), "request_checksum": zlib.crc32(data) % 1_000_000}
        self._bounds = {
            # A token is at least one byte long, so the request size is an upper bound.
            "tokens.input": None if _has_unseen_input(request, text) else len(data) + _OVERHEAD_TOKENS,
            "tokens.output": _output_max(request) if has_output else 0,
            "in_flight": 1,
        }
        self._lock = threading.RLock()
        self._decision: Decision | None = None
        self._has_ended = False

    def begin(self) -> None:
        """Reserve tokens for the call, or raise `Denied`.

        If an enclosing framework adapter has already reserved tokens for this call, its reservation is
        reused.
        """
        outer = _outer.get()
        if outer and outer.model.startswith(UNNAMED):
            outer.end(None)
        decision = outer._take() if outer and outer.model.split("/")[-1] == self.model.split("/")[-1] else None
        if decision is None:
            decision = self._allowed()
        with self._lock:
            self._decision, was_cancelled = decision, self._has_ended
        if was_cancelled:
            self.end(None)

    def _allowed(self) -> Decision:
        client, args = self._client, self._args
        if not client.costs_refused.is_set():
            cost = {unit: reserve(most, client.ttl_s) for unit, most in self._bounds.items() if most is not None}
            try:
                return client.authorize(self.model, args, kind="model_call", cost=cost)
            except Refused as refused:
                if refused.code != "cost-requires-gateway":
                    raise
            if not client.costs_refused.is_set():
                client.costs_refused.set()
                _LOG.warning("tokens are not counted: reporting costs requires an API key with the `gateway` role")
        return client.authorize(self.model, args, kind="model_call")

    def _take(self) -> Decision | None:
        with self._lock:
            decision, self._decision, self._has_ended = self._decision, None, True
        return decision

    def end(self, used: Used) -> None:
        """Settle the call. A failure is only logged, so that a response that has been paid for is not lost."""
        if (decision := self._take()) is not None:
            settle_or_log(self._client, decision, {} if used and self._client.costs_refused.is_set() else used)

    async def abegin(self) -> None:
        """The `async` version of `begin`. If the task is cancelled while waiting, the reservation is released."""
        try:
            await self._client.aio.run(self.begin)
        except asyncio.CancelledError:
            await self.aend(None)
            raise

    async def aend(self, used: Used) -> None:
        """The `async` version of `end`. The settlement completes even if the task is cancelled."""
        await asyncio.shield(self._client.aio.run(self.end, used))

    @contextmanager
    def running(self) -> Iterator[None]:
        """Let a wrapped provider client inside the block take over the reservation, so that the call is charged once.
        """
        token = _outer.set(self)
        try:
            yield
        finally:
            _outer.reset(token)


def _has_unseen_input(request: Mapping[str, Any], text: str) -> bool:
    tools = [tool for tool in request.get("tools") or [] if isinstance(tool, Mapping)]
    is_hosted = any(tool.get("type") not in (None, "function", "custom") for tool in tools)
    is_stored = any(request.get(name) is not None for name in _STORED) or isinstance(request.get("prompt"), Mapping)
    return is_hosted or is_stored or bool(_MEDIA.search(text))


def _output_max(request: Mapping[str, Any]) -> int | None:
    limit = _count(*(request.get(name) for name in _OUTPUT_LIMITS))
    prompts = request.get("prompt")
    answers = max(_count(request.get("n")) or 1, _count(request.get("best_of")) or 1)
    return limit * answers * (len(prompts) if isinstance(prompts, list) else 1) if limit else None


def _count(*values: Any) -> int | None:
    """Return the first value that is a non-negative integer."""
    return next((value for value in values if isinstance(value, int) and value >= 0), None)


def _get(value: Any, *path: str) -> Any:
    for name in path:
        value = value.get(name) if isinstance(value, Mapping) else getattr(value, name, None)
    return value


def tokens(usage: Any) -> dict[str, int]:
    """Convert a usage object from OpenAI, Anthropic, LangChain or LiteLLM to units. Unreported units are omitted."""
    details = _get(usage, "prompt_tokens_details") or _get(usage, "input_tokens_details")
    details = details or _get(usage, "input_token_details")
    # Anthropic excludes cached tokens from `input_tokens`. All other providers include them in the input count.
    beside = [_count(_get(usage, f"cache_{name}_input_tokens")) for name in ("read", "creation")]
    total = _count(_get(usage, "prompt_tokens"))
    if total is None and (own := _count(_get(usage, "input_tokens"))) is not None:
        total = own + sum(count or 0 for count in beside)
    if not total:
        return {}  # Frameworks fill in zeros if the provider reports no usage.
    used = {
        "tokens.input": total,
        "tokens.output": _count(_get(usage, "completion_tokens"), _get(usage, "output_tokens")),
        "tokens.cache_read": beside[0] or _count(_get(details, "cached_tokens"), _get(details, "cache_read")) or None,
        "tokens.cache_write": beside[1]
        or _count(_get(details, "cache_write_tokens"), _get(details, "cache_creation"))
        or None,
    }
    return {unit: count for unit, count in used.items() if count is not None}


def after_status(status: int) -> Used:
    """Return the charge for a call that reported no usage: nothing if it was refused, else the full reservation."""
    return None if status >= 400 and status not in _MAY_HAVE_RUN else {}


def after_error(error: BaseException | None) -> Used:
    """Return the charge for a failed call: nothing if it was refused or never sent, else the full reservation."""
    for _ in range(_CAUSES_MAX):
        if error is None:
            break
        if isinstance(error, NethicalError) or type(error).__name__ in _NOT_SENT:
            return None
        if isinstance(status := getattr(error, "status_code", None), int):
            return after_status(status)
        error = error.__cause__
    return {}
