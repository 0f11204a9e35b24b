"""The client for `async` code. It runs the same code in threads of its own.

So there is one way to ask, to repeat and to fail. An agent's actions have one order, which makes
many calls at once rare, and a thread costs far less than a decision.
"""

from __future__ import annotations

import asyncio
import contextvars
import os
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from .backoff import pauses
from .decision import Decision
from .interface import Client
from .permit import Permit
from .request import Options

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    P = ParamSpec("P")
T = TypeVar("T")

#: Questions that one process asks at once. More wait for their turn.
_THREADS_MAX = 64
_threads: tuple[int, ThreadPoolExecutor] | None = None


def _executor() -> ThreadPoolExecutor:
    """Return this process's threads. A fork has none of its parent's."""
    global _threads
    if _threads is None or _threads[0] != os.getpid():
        _threads = os.getpid(), ThreadPoolExecutor(_THREADS_MAX, "nethical")
    return _threads[1]


class AsyncNethical:
    """A client for `async` code: `Nethical(…).aio`. It shares everything with `sync`."""

    def __init__(self, sync: Client) -> None:
        self.sync = sync

    async def run(self, call: Callable[P, T], *args: P.args, **named: P.kwargs) -> T:
        """Run a call of `sync` in a thread."""
        context = contextvars.copy_context()
        return await asyncio.get_running_loop().run_in_executor(
            _executor(), partial(context.run, partial(call, *args, **named))
        )

    async def decide(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Decision:
        """Ask if an action may run, as `Nethical.decide` does."""
        return await self.run(self.sync.decide, name, args, **options)

    async def authorize(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Decision:
        """Return the decision that allows an action, or raise `Denied`."""
        decision = await self.decide(name, args, **options)
        if decision.approval and self.sync.approval_wait > 0:
            return await self.wait_for_approval(decision, self.sync.approval_wait)
        return decision.check()

    def action(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Permit:
        """Guard a block: `async with guard.action("refund", {"cents": 500}) as permit: …`."""
        return Permit(self.sync, name, args, options)

    async def wait_for_approval(self, decision: Decision, timeout: float = 3600.0) -> Decision:
        """Wait until a person has approved an action. Keeps no thread busy."""
        for pause in pauses(timeout):
            if not decision.approval:
                break
            await asyncio.sleep(pause)
            decision = await self.run(self.sync.resubmit, decision)
        return decision.check()

    async def observe(self, source: str, content: Any, *, user: bool = False, session: str | None = None) -> Decision:
        """Tell what the agent is about to read."""
        return await self.run(self.sync.observe, source, content, user=user, session=session)

    async def check_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False,
    ) -> None:  # fmt: skip
        """Have a tool's result judged before the agent reads it. Raises `Withheld`."""
        await self.run(self.sync.check_result, tool, result, session, args=args, failed=failed)

    async def filter_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False,
    ) -> Any:  # fmt: skip
        """Return what the agent may read of a tool's result. Raises `Withheld`."""
        return await self.run(self.sync.filter_result, tool, result, session, args=args, failed=failed)

    async def check_error(
        self, tool: str, error: Exception, session: str | None = None, *, args: Mapping[str, Any] | None = None
    ) -> None:
        """Have the text of a tool's exception judged. Raises `ToolFailed` or `Withheld`."""
        await self.run(self.sync.check_error, tool, error, session, args=args)

    async def settle(self, decision: Decision, used: Mapping[str, float] | None = None) -> None:
        """Say what an action with reserved costs has used."""
        await self.run(self.sync.settle, decision, used)
