"""One model call: reserves the most that it can use, and settles what the provider reports.

The cluster is told the model and the size of the request, and none of the messages. So no
conversation is too long, and nothing that was observed already is judged a second time.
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

#: Amounts by unit. A unit that is left out counts as used in full, and `None` as nothing used.
Used = Mapping[str, int] | None

#: Begins the name of a model that hides its own. A wrapped client inside it knows better.
UNNAMED = "unnamed/"

_LOG = logging.getLogger("nethical")
#: Tokens that a provider may add to a request, such as its instructions for the use of tools.
_OVERHEAD_TOKENS = 1024
#: Parts of messages whose size says nothing about their tokens.
_MEDIA = re.compile(r'"type": "(input_|computer_)?(image|audio|video|media|file|document|screenshot|item_reference)')
#: Parameters that bring in input which the provider has stored or fetches.
_STORED = ("previous_response_id", "conversation", "container", "mcp_servers", "web_search_options")
_OUTPUT_LIMITS = ("max_completion_tokens", "max_output_tokens", "max_tokens")
#: HTTP errors after which the model may have run: timeouts and broken gateways.
_MAY_HAVE_RUN = frozenset({408, 499, 502, 504, 524})
#: Errors of HTTP libraries that are raised before a request is sent.
_NOT_SENT = frozenset({"ConnectError", "ConnectTimeout", "PoolTimeout", "ConnectionRefusedError"})
_CAUSES_MAX = 8

_outer: ContextVar[ModelCall | None] = ContextVar("nethical_model_call", default=None)


class ModelCall:
    """A model call from its reservation to its settlement. Only the first `end` counts."""

    def __init__(self, client: Client, model: str, request: Mapping[str, Any], has_output: bool = True) -> None:
        """Describe a call. `request` has its parameters under the names of OpenAI or Anthropic."""
        self.model, self._client = model, client
        text = json.dumps(request, ensure_ascii=False, default=str, skipkeys=True)
        data = text.encode(errors="replace")
        # Without the checksum, different requests of one size would look like an agent in a loop.
        self._args = {"request_bytes": len(data), "request_checksum": zlib.crc32(data) % 1_000_000}
        self._bounds = {
            # No token is shorter than a byte.
            "tokens.input": None if _has_unseen_input(request, text) else len(data) + _OVERHEAD_TOKENS,
            "tokens.output": _output_max(request) if has_output else 0,
            "in_flight": 1,
        }
        self._lock = threading.RLock()
        self._decision: Decision | None = None
        self._has_ended = False

    def begin(self) -> None:
        """Reserve, or raise `Denied`. Takes over the reservation of an adapter around this call."""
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
                if refused.code != "forbidden" or not refused.detail.startswith("cost is stated by a gateway"):
                    raise
            if not client.costs_refused.is_set():
                client.costs_refused.set()
                _LOG.warning("tokens are not counted, because only a key of the role `gateway` may state costs")
        return client.authorize(self.model, args, kind="model_call")

    def _take(self) -> Decision | None:
        with self._lock:
            decision, self._decision, self._has_ended = self._decision, None, True
        return decision

    def end(self, used: Used) -> None:
        """Settle. A failure is logged and not raised, because the model's answer is paid for."""
        if (decision := self._take()) is not None:
            settle_or_log(self._client, decision, {} if used and self._client.costs_refused.is_set() else used)

    async def abegin(self) -> None:
        """Reserve, as `begin` does. A call that is cancelled meanwhile is released."""
        try:
            await self._client.aio.run(self.begin)
        except asyncio.CancelledError:
            await self.aend(None)
            raise

    async def aend(self, used: Used) -> None:
        """Settle, as `end` does, even if the task is cancelled meanwhile."""
        await asyncio.shield(self._client.aio.run(self.end, used))

    @contextmanager
    def running(self) -> Iterator[None]:
        """Offer the reservation to a wrapped client in the block, so that it is charged once."""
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
    """Return the first value that is a count."""
    return next((value for value in values if isinstance(value, int) and value >= 0), None)


def _get(value: Any, *path: str) -> Any:
    for name in path:
        value = value.get(name) if isinstance(value, Mapping) else getattr(value, name, None)
    return value


def tokens(usage: Any) -> dict[str, int]:
    """Read a usage of OpenAI, Anthropic, LangChain or LiteLLM. What it does not say is left out."""
    details = _get(usage, "prompt_tokens_details") or _get(usage, "input_tokens_details")
    details = details or _get(usage, "input_token_details")
    # Anthropic counts these beside its `input_tokens`. All others count cached tokens as input.
    beside = [_count(_get(usage, f"cache_{name}_input_tokens")) for name in ("read", "creation")]
    total = _count(_get(usage, "prompt_tokens"))
    if total is None and (own := _count(_get(usage, "input_tokens"))) is not None:
        total = own + sum(count or 0 for count in beside)
    if not total:
        return {}  # Frameworks write zeros if the provider reports nothing.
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
    """Return what a call without a usage is charged: nothing if it was refused, otherwise all."""
    return None if status >= 400 and status not in _MAY_HAVE_RUN else {}


def after_error(error: BaseException | None) -> Used:
    """Return what a call that has raised is charged: nothing if it was refused or never sent."""
    for _ in range(_CAUSES_MAX):
        if error is None:
            break
        if isinstance(error, NethicalError) or type(error).__name__ in _NOT_SENT:
            return None
        if isinstance(status := getattr(error, "status_code", None), int):
            return after_status(status)
        error = error.__cause__
    return {}
