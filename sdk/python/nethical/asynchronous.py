"""The client for `async` code, which runs the synchronous client in a dedicated thread pool.

Both clients therefore share one implementation of requests, retries and errors. The threads are affordable:
an agent's actions are sequential, so many concurrent calls are rare, and a thread costs far less than a
decision.
"""

from __future__ import annotations

import asyncio
import contextvars
import os
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from .backoff import pauses
from .decision import Decision
from .interface import Client
from .permit import Permit, settle_or_log
from .request import Options
from .scope import awith_facts, changed

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    P = ParamSpec("P")
T = TypeVar("T")

#: Maximum number of concurrent requests per process. Additional requests are queued.
_THREADS_MAX = 64
_threads: tuple[int, ThreadPoolExecutor] | None = None


def _executor() -> ThreadPoolExecutor:
    """Return the thread pool of this process. A forked child does not inherit threads, so it gets a new pool."""
    global _threads
    if _threads is None or _threads[0] != os.getpid():
        _threads = os.getpid(), ThreadPoolExecutor(_THREADS_MAX, "nethical")
    return _threads[1]


class AsyncNethical:
    """A client for `async` code, obtained from `Nethical(…).aio`. It shares all state with the client `sync`."""

    def __init__(self, sync: Client) -> None:
        self.sync = sync

    async def run(self, call: Callable[P, T], *args: P.args, **named: P.kwargs) -> T:
        """Run a blocking call, such as a method of `sync`, in the thread pool."""
        context = contextvars.copy_context()
        return await asyncio.get_running_loop().run_in_executor(
            _executor(), partial(context.run, partial(call, *args, **named))
        )

    async def acquire(self, call: Callable[[], T], release: Callable[[T], None]) -> T:
        """Like `run`, for a call that may reserve costs.

        Cancelling a task does not stop its thread. The task is cancelled at once, and `release` receives the
        call's result in the background.
        """
        context = contextvars.copy_context()
        future = _executor().submit(context.run, call)

        def release_result(done: Future[T]) -> None:
            if not done.cancelled() and done.exception() is None:
                context.run(release, done.result())

        try:
            return await asyncio.wrap_future(future)
        except asyncio.CancelledError:
            # If the call has just finished, adding the callback runs it, which would block the event loop.
            _executor().submit(future.add_done_callback, release_result)
            raise

    def _release(self, decision: Decision) -> None:
        settle_or_log(self.sync, decision, None)

    async def decide(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Decision:
        """Request a decision for an action. See `Nethical.decide`."""
        options = await awith_facts(name, args, options)
        with changed(facts=None):  # The callback must not run a second time.
            call = partial(self.sync.decide, name, args, **options)
            if options.get("request_id"):
                # A retry with the same id gets this decision, and needs its reservation.
                return await self.run(call)
            return await self.acquire(call, self._release)

    async def authorize(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Decision:
        """Return the decision if the action is allowed, and raise `Denied` otherwise. See `Nethical.authorize`."""
        decision = await self.decide(name, args, **options)
        if decision.approval and self.sync.approval_wait > 0:
            return await self.wait_for_approval(decision, self.sync.approval_wait)
        return decision.check()

    def action(self, name: str, args: Mapping[str, Any] | None = None, **options: Unpack[Options]) -> Permit:
        """Authorize a block of code: `async with guard.action("refund", {"cents": 500}) as permit: …`."""
        return Permit(self.sync, name, args, options)

    async def wait_for_approval(self, decision: Decision, timeout: float = 3600.0) -> Decision:
        """Wait up to `timeout` seconds for a person to approve an action, without occupying a thread between polls."""
        for pause in pauses(timeout):
            if not decision.approval:
                break
            await asyncio.sleep(pause)
            decision = await self.acquire(partial(self.sync.resubmit, decision), self._release)
        return decision.check()

    async def get_approval(self, approval: str) -> Mapping[str, Any]:
        """Return an approval request that this API key has opened. See `Nethical.get_approval`."""
        return await self.run(self.sync.get_approval, approval)

    async def cancel_approval(self, approval: str, reason: str | None = None) -> Mapping[str, Any]:
        """Cancel an approval request that this API key has opened. See `Nethical.cancel_approval`."""
        return await self.run(self.sync.cancel_approval, approval, reason)

    async def observe(self, source: str, content: Any, *, user: bool = False, session: str | None = None) -> Decision:
        """Submit content for inspection before the agent reads it. See `Nethical.observe`."""
        return await self.run(self.sync.observe, source, content, user=user, session=session)

    async def check_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False, origin: str = "external",
    ) -> None:  # fmt: skip
        """Submit a tool's result for inspection. Raises `Withheld` unless the agent may read it unchanged."""
        await self.run(self.sync.check_result, tool, result, session, args=args, failed=failed, origin=origin)

    async def filter_result(
        self, tool: str, result: Any, session: str | None = None, *, args: Mapping[str, Any] | None = None,
        failed: bool = False,
    ) -> Any:  # fmt: skip
        """Return a tool's result, redacted if the policy requires it. Raises `Withheld` if the agent may not read it.
        """
        return await self.run(self.sync.filter_result, tool, result, session, args=args, failed=failed)

    async def check_error(
        self, tool: str, error: Exception, session: str | None = None, *, args: Mapping[str, Any] | None = None
    ) -> None:
        """Submit the message of a tool's exception for inspection. See `Nethical.check_error`."""
        await self.run(self.sync.check_error, tool, error, session, args=args)

    async def settle(self, decision: Decision, used: Mapping[str, float] | None = None) -> None:
        """Report the actual usage of an action with reserved costs. See `Nethical.settle`."""
        await self.run(self.sync.settle, decision, used)
