"""An extension for servers of the official MCP SDK: every `tools/call` is decided first."""

from __future__ import annotations

import logging
from typing import Any

from mcp.server.extension import Extension
from mcp.types import CallToolRequestParams, CallToolResult, TextContent

from .errors import NethicalError
from .interface import Client

_LOG = logging.getLogger("nethical")


def extension(client: Client, server: str, observe: bool) -> Governed:
    """Return the extension for a server of this name."""
    client.name()
    return Governed(client, server, observe)


class Governed(Extension):
    """Answers a denied call with an error that the model can read."""

    identifier = "dev.nethical/governed"

    def __init__(self, client: Client, server: str, observe: bool) -> None:
        self.client, self.server, self.observe = client, server, observe

    async def intercept_tool_call(self, params: CallToolRequestParams, ctx: Any, call_next: Any) -> Any:
        """Decide and run one call."""
        resource = ("mcp_tool", f"{self.server}/{params.name}")
        try:
            decision = await self.client.aio.allowed(params.name, params.arguments, resource=resource)
            if decision.args != (params.arguments or {}):
                params.arguments = dict(decision.args)
            result = await call_next(ctx)
            if self.observe:
                shown = [part.text for part in getattr(result, "content", []) if isinstance(part, TextContent)]
                await self.client.aio.check_result(params.name, shown)
            return result
        except NethicalError as error:
            if error.ends_run:
                _LOG.error("%s is refused: %s", params.name, error)
            return CallToolResult(content=[TextContent(type="text", text=str(error))], is_error=True)
