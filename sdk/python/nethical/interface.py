"""The client interface that permits, decorators and framework adapters depend on.

`Nethical` imports those modules in order to expose them as methods. To avoid an import cycle, they depend
on these protocols instead of on `Nethical`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from .decision import Decision
from .request import Options
from .task import GuardedTools

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    P = ParamSpec("P")
T = TypeVar("T")


class AsyncClient(Protocol):
    """The asynchronous client interface. See `AsyncNethical` for the documentation of its methods."""

    async def run(self, call: Callable[P, T], *args: P.args, **named: P.kwargs) -> T: ...

    async def acquire(self, call: Callable[[], T], release: Callable[[T], None]) -> T: ...

    async def authorize(
        self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]
    ) -> Decision: ...

    async def check_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False, origin: str = "external",
    ) -> None: ...  # fmt: skip

    async def check_error(
        self, tool: str, error: Exception, session: str | None = None, *, args: Mapping[str, Any] | None = None
    ) -> None: ...

    async def filter_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False,
    ) -> Any: ...  # fmt: skip


class Client(Protocol):
    """The synchronous client interface. See `Nethical` for the documentation of its methods."""

    agent: str | None
    approval_wait: float
    costs_refused: threading.Event
    guarded_tools: GuardedTools

    @property
    def aio(self) -> AsyncClient: ...

    def name(self) -> str: ...

    def for_agent(self, agent: str) -> Client: ...

    def has_same_tenant(self, other: object) -> bool: ...

    def decide(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Decision: ...

    def authorize(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Decision: ...

    def resubmit(self, decision: Decision) -> Decision: ...

    def get_approval(self, approval: str) -> Mapping[str, Any]: ...

    def cancel_approval(self, approval: str, reason: str | None = None) -> Mapping[str, Any]: ...

    def observe(self, source: str, content: Any, *, user: bool = False, session: str | None = None) -> Decision: ...

    def check_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False, origin: str = "external",
    ) -> None: ...  # fmt: skip

    def check_error(
        self, tool: str, error: Exception, session: str | None = None, *, args: Mapping[str, Any] | None = None
    ) -> None: ...

    def filter_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False,
    ) -> Any: ...  # fmt: skip

    def settle(self, decision: Decision, used: Mapping[str, float] | None = None) -> None: ...

    def send_outcome(self, decision: Decision, outcome: Mapping[str, Any]) -> None: ...
