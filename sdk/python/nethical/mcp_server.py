"""Authorizes every `tools/call` request to a server that is built with the official MCP SDK."""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Mapping
from typing import Any
from weakref import WeakKeyDictionary

from mcp.server.connection import _NO_CHANNEL
from mcp.server.extension import Extension
from mcp.types import CallToolRequestParams, CallToolResult, TextContent

from . import scope
from .errors import Misconfigured, NethicalError
from .interface import Client
from .permit import Permit
from .request import new_id

_LOG = logging.getLogger("nethical")


def extension(client: Client, server: str, observe: bool) -> Governed:
    """Return the extension for the MCP server with the name `server`."""
    client.name()
    return Governed(client, server, observe)


class Governed(Extension):
    """Authorizes tool calls, and responds to a denied call with an error that the model can read."""

    identifier = "dev.nethical/governed"

    def __init__(self, client: Client, server: str, observe: bool) -> None:
        self.client, self.server, self.observe = client, server, observe
        self._sessions: WeakKeyDictionary[Any, str] = WeakKeyDictionary()

    async def intercept_tool_call(self, params: CallToolRequestParams, ctx: Any, call_next: Any) -> Any:
        """Authorize one tool call, and run it if it is allowed."""
        try:
            with scope.changed(session=scope.current().session or self._session(ctx), delegated=True):
                return await self._call(params, ctx, call_next)
        except NethicalError as error:
            if error.ends_run:
                _LOG.error("the call to %s was rejected: %s", params.name, error)
            return CallToolResult(content=[TextContent(type="text", text=str(error))], is_error=True)

    def _session(self, ctx: Any) -> str | None:
        """Return the session of the caller's connection, or `None` if the cluster uses the scope's user instead."""
        # The session header is not used, because a stateless server does not validate it.
        connection = ctx.session._connection
        if connection.session_id:
            # The id gives access to the MCP session, so the audit trail receives only a hash.
            return "mcp-" + hashlib.sha256(connection.session_id.encode()).hexdigest()[:32]
        if connection.outbound is not _NO_CHANNEL:
            return self._sessions.setdefault(connection.outbound, f"mcp-{new_id()}")
        if scope.current().user:
            return None
        raise Misconfigured(
            "a stateless MCP request has no session: "
            "identify the caller with `guard.scope(user=…, session=…)` in the server's middleware"
        )

    async def _call(self, params: CallToolRequestParams, ctx: Any, call_next: Any) -> Any:
        resource = ("mcp_tool", f"{self.server}/{params.name}")
        async with Permit(self.client, params.name, params.arguments, {"resource": resource}) as permit:
            if permit.args != (params.arguments or {}):
                params.arguments = dict(permit.args)
            try:
                result = await call_next(ctx)
            except Exception as error:
                if self.observe:
                    await self.client.aio.check_error(params.name, error, args=permit.args)
                raise
        return await self._filtered(params.name, permit.args, result) if self.observe else result

    async def _filtered(self, tool: str, args: Mapping[str, Any], result: Any) -> Any:
        """Return the result, or a copy in which the content and the structured content are redacted."""
        is_model = hasattr(result, "model_dump")
        data = result.model_dump(mode="json", by_alias=True, exclude_none=True) if is_model else dict(result or {})
        sent = {name: data[name] for name in ("content", "structuredContent") if name in data}
        shown = await self.client.aio.filter_result(tool, sent, args=args, failed=data.get("isError") is True)
        if shown == sent:
            return result
        return type(result).model_validate(data | shown) if is_model else data | shown
