"""Leave to run one block of code, and the settlement of what the block costs."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from types import TracebackType
from typing import Any

from .decision import Decision
from .errors import NethicalError
from .interface import Client
from .request import Options

_LOG = logging.getLogger("nethical")


class Permit:
    """Leave to run one block, for `with` and `async with`."""

    def __init__(self, client: Client, name: str, args: Mapping[str, Any] | None, options: Options) -> None:
        self._client, self._name, self._args, self._options = client, name, args, options
        self._used: Mapping[str, float] | None = {}
        self.decision: Decision

    @property
    def args(self) -> Mapping[str, Any]:
        """The arguments to run with. They differ from what was asked if the policy redacts."""
        return self.decision.args

    def used(self, amounts: Mapping[str, float]) -> None:
        """Say what was used of the reserved costs. Units left out count as used in full."""
        self._used = amounts

    def unused(self) -> None:
        """Say that nothing was used, so that all reserved costs are given back."""
        self._used = None

    def __enter__(self) -> Permit:
        self.decision = self._client.allowed(self._name, self._args, **self._options)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self.decision.is_reserved:
            return
        try:
            self._client.settle(self.decision, self._used)
        except NethicalError as failure:
            if error is None:
                raise
            _LOG.warning("decision %s is not settled: %s", self.decision.decision_id, failure)

    async def __aenter__(self) -> Permit:
        self.decision = await self._client.aio.allowed(self._name, self._args, **self._options)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.decision.is_reserved:
            await self._client.aio.run(self.__exit__, kind, error, trace)
