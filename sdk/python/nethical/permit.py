"""A context manager that authorizes a block of code and settles its costs afterwards."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any

from .decision import Decision
from .errors import NethicalError
from .interface import Client
from .request import Options, reserve
from .scope import changed

_LOG = logging.getLogger("nethical")
#: The reason with which adapters cancel the approval request of a rejected call.
REJECTED = "the application rejected the call"


class Permit:
    """Permission to run one block, for use with `with` or `async with`.

    The action counts against concurrency limits until the block exits. Runs that start in the block are
    delegated: their input is not reported as the user's.
    """

    def __init__(self, client: Client, name: str, args: Mapping[str, Any] | None, options: Options) -> None:
        self._client, self._name, self._args = client, name, args
        self._options: Options = {**options, "cost": {"in_flight": reserve(1), **(options.get("cost") or {})}}
        self._used: Mapping[str, float] | None = {}
        self._scope = ExitStack()
        self.decision: Decision

    @property
    def args(self) -> Mapping[str, Any]:
        """The arguments to run the action with. They differ from the requested ones if the policy redacts them."""
        return self.decision.args

    def used(self, amounts: Mapping[str, float]) -> None:
        """Report the actual usage of the reserved costs. Omitted units are charged the full reserved amount."""
        self._used = amounts

    def unused(self) -> None:
        """Report that nothing was used, which releases all reserved costs."""
        self._used = None

    def __enter__(self) -> Permit:
        self.decision = self._client.authorize(self._name, self._args, **self._options)
        self._scope.enter_context(changed(delegated=True))
        return self

    def __exit__(self, *_: object) -> None:
        self._scope.close()
        self._settle()

    def _settle(self) -> None:
        settle_or_log(self._client, self.decision, self._used)

    async def __aenter__(self) -> Permit:
        await self.start()
        self._scope.enter_context(changed(delegated=True))
        return self

    async def __aexit__(self, *_: object) -> None:
        self._scope.close()
        await self.finish()

    async def start(self) -> Permit:
        """Authorize the action without changing the scope, for an adapter that cannot enclose it in a block."""
        self.decision = await self._client.aio.authorize(self._name, self._args, **self._options)
        return self

    async def finish(self) -> None:
        """Settle an action after `start`. The settlement completes even if the task is cancelled."""
        if self.decision.is_reserved:
            await asyncio.shield(self._client.aio.run(self._settle))


def cancel_or_log(client: Client, approval: str, reason: str) -> None:
    """Cancel an approval request. A failure is only logged, so that it does not replace the caller's result."""
    try:
        client.cancel_approval(approval, reason)
    except NethicalError as failure:
        _LOG.error("failed to cancel approval %s (%s): %s", approval, reason, failure)


def settle_or_log(client: Client, decision: Decision, used: Mapping[str, float] | None) -> None:
    """Settle a reservation, if any. A failure is only logged, so that it does not replace the caller's result."""
    if not decision.is_reserved:
        return
    try:
        client.settle(decision, used)
    except NethicalError as failure:
        _LOG.error("failed to settle decision %s with usage %s: %s", decision.decision_id, used, failure)
