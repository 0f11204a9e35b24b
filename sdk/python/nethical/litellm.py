"""A guardrail for the LiteLLM proxy. Configure it in `config.yaml` as `nethical.litellm.Guardrail`.

It authorizes each attempt after the router has chosen a deployment. The cluster therefore sees the model
that is billed instead of its alias, and each retry or fallback is metered separately.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from litellm.exceptions import GuardrailRaisedException
from litellm.integrations.custom_guardrail import CustomGuardrail
from litellm.types.guardrails import GuardrailEventHooks

from .client import Nethical
from .errors import NethicalError, Unavailable
from .request import new_id
from .spend import ModelCall, Used, after_error, tokens

_LOG = logging.getLogger("nethical")
#: LiteLLM call types that are billed per token.
_COUNTED = frozenset({"acompletion", "atext_completion", "aresponses", "anthropic_messages", "aembedding"})
#: Parameters that determine how many tokens a call can use. Others are ignored, as they may contain credentials.
_PARAMETERS = (
    "messages", "input", "prompt", "system", "instructions", "tools", "functions", "response_format", "text",
    "output_config", "max_tokens", "max_completion_tokens", "max_output_tokens", "n", "best_of",
    "previous_response_id", "conversation", "container", "mcp_servers", "web_search_options",
)  # fmt: skip
#: The key under which our own call id is stored in the details that LiteLLM passes to its hooks. LiteLLM's
#: call id is not used, because callers can forge it.
_ID = "nethical_call_id"
#: Maximum number of unsettled calls that are tracked. Beyond it, the oldest call is dropped, so its
#: reservation expires and is charged in full.
_CALLS_MAX = 65_536


class Guardrail(CustomGuardrail):  # type: ignore[misc]
    """Reserves tokens before each model call, and settles the usage that LiteLLM logs."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self._guard = Nethical()
        self._calls: dict[str, ModelCall] = {}
        self._warned: set[str] = set()

    async def async_pre_call_deployment_hook(self, kwargs: dict[str, Any], call_type: Any) -> None:
        """Authorize an attempt. The caller gets HTTP 403 for a denial, and 503 if the cluster is unavailable."""
        kind, details = getattr(call_type, "value", "unknown"), kwargs["litellm_logging_obj"].model_call_details
        # This hook runs twice for a call that LiteLLM translates to another API.
        if details.get(_ID) in self._calls or not self.should_run_guardrail(kwargs, GuardrailEventHooks.pre_call):
            return
        if kind not in _COUNTED:
            if kind not in self._warned:
                self._warned.add(kind)
                _LOG.warning("calls of type %s are not supported, so they are neither authorized nor metered", kind)
            return
        parameters = {name: kwargs[name] for name in _PARAMETERS if name in kwargs}
        try:
            call = ModelCall(self._client(kwargs), kwargs["model"], parameters, has_output=kind != "aembedding")
            await call.abegin()
        except NethicalError as error:
            status = 503 if isinstance(error, Unavailable) else 403
            raise GuardrailRaisedException(self.guardrail_name, str(error), status_code=status) from error
        if len(self._calls) >= _CALLS_MAX:
            del self._calls[next(iter(self._calls))]
        details[_ID] = new_id()
        self._calls[details[_ID]] = call

    async def async_post_call_failure_deployment_hook(
        self, request_data: Mapping[str, Any], exception: Exception, call_type: Any, fallback_depth: Any = None
    ) -> None:
        """Settle an attempt that failed before its response started."""
        # LiteLLM also reports a lost connection as status 500, so that status does not prove that the model
        # did not run.
        used = {} if getattr(exception, "status_code", None) == 500 else after_error(exception)
        await self._end(request_data["litellm_logging_obj"].model_call_details, used)

    async def async_log_success_event(self, kwargs: Any, response_obj: Any, start_time: Any, end_time: Any) -> None:
        """Settle a completed call. A response from LiteLLM's cache costs nothing."""
        response = getattr(response_obj, "response", response_obj)
        usage = response.get("usage") if isinstance(response, Mapping) else getattr(response, "usage", None)
        # For an abandoned stream, LiteLLM logs an estimate that is too low, so charge the full reservation.
        known = (kwargs.get("litellm_params") or {}).get("metadata") or {}
        used = {} if known.get("client_disconnected") else tokens(usage)
        await self._end(kwargs, None if kwargs.get("cache_hit") else used)

    async def async_log_failure_event(self, kwargs: Any, response_obj: Any, start_time: Any, end_time: Any) -> None:
        """Charge the full reservation for a stream that was interrupted."""
        await self._end(kwargs, {})

    async def _end(self, details: Mapping[str, Any], used: Used) -> None:
        if call := self._calls.pop(details.get(_ID, ""), None):
            await call.aend(used)

    def _client(self, kwargs: Mapping[str, Any]) -> Nethical:
        """Return the client for the caller's tenant and agent, taken from metadata that only the proxy can set."""
        known = {**(kwargs.get("metadata") or {}), **(kwargs.get("litellm_metadata") or {})}
        # The owner of a key may be able to edit its metadata, so the team's metadata takes precedence.
        names = {**(known.get("user_api_key_metadata") or {}), **(known.get("user_api_key_team_metadata") or {})}
        agent = names.get("nethical_agent") or known.get("user_api_key_alias") or self._guard.name()
        client = self._guard.for_agent(agent, kwargs.get("litellm_session_id"))
        client.tenant = names.get("nethical_tenant") or client.tenant
        return client
