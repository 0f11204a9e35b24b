"""The `tool` decorator, which sends a function's arguments to the cluster and runs the function only if allowed."""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from contextlib import AsyncExitStack, ExitStack, aclosing, closing, contextmanager
from typing import Any, TypeVar

from .errors import Misconfigured
from .interface import Client
from .permit import Permit
from .request import Options, check_names, plain
from .scope import current, entered
from .task import NAME_ATTRIBUTE

F = TypeVar("F", bound=Callable[..., Any])

#: The public methods through which frameworks run an instance of a tool class.
_ENTRY_POINTS = frozenset({"call", "execute", "forward", "invoke", "run", "stream"})


def governed(
    client: Client, function: F, *, name: str | None, unseen: frozenset[str], observe: bool, options: Options
) -> F:
    """Wrap a function so that every call is authorized before it runs."""
    check_names("option", options, Options.__annotations__)
    shape, own_name = Shape(function, unseen), name or _name_of(function)
    session = options.get("session")
    wrapper: Any

    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):

        @functools.wraps(function)
        def wrapper(*args: Any, **named: Any) -> Any:
            call = GeneratorCall(client, own_name, shape.call(args, named), observe, options)
            return call.aiterate(function) if inspect.isasyncgenfunction(function) else call.iterate(function)

    elif inspect.iscoroutinefunction(function):

        @functools.wraps(function)
        async def wrapper(*args: Any, **named: Any) -> Any:
            call = shape.call(args, named)
            async with Permit(client, own_name, call.shown, options) as permit:
                try:
                    result = await function(*call.bound_with(permit).args, **call.bound.kwargs)
                except Exception as error:
                    if observe:
                        with entered(current().for_result(permit.decision.request)):
                            await client.aio.check_error(own_name, error, session, args=permit.args)
                    raise
            if not observe:
                return result
            with entered(current().for_result(permit.decision.request)):
                return await client.aio.filter_result(own_name, result, session, args=permit.args)

    else:

        @functools.wraps(function)
        def wrapper(*args: Any, **named: Any) -> Any:
            call = shape.call(args, named)
            with Permit(client, own_name, call.shown, options) as permit:
                try:
                    result = function(*call.bound_with(permit).args, **call.bound.kwargs)
                except Exception as error:
                    if observe:
                        with entered(current().for_result(permit.decision.request)):
                            client.check_error(own_name, error, session, args=permit.args)
                    raise
            if not observe:
                return result
            with entered(current().for_result(permit.decision.request)):
                return client.filter_result(own_name, result, session, args=permit.args)

    setattr(wrapper, NAME_ATTRIBUTE, own_name)
    client.guarded_tools.add([own_name])
    return wrapper  # type: ignore[no-any-return]


def _name_of(function: Callable[..., Any]) -> str:
    """Return the name of a tool. Raises `Misconfigured` for a method that a framework calls on any tool class."""
    name = function.__name__
    is_method = list(inspect.signature(function).parameters)[:1] == ["self"]
    if is_method and (name.startswith("_") or name.removeprefix("a").removesuffix("_async") in _ENTRY_POINTS):
        raise Misconfigured(f'rules would see this tool as {name!r}: pass its name, as in `@guard.tool(name="refund")`')
    return name


class Shape:
    """A function's signature, together with the parameters that are not sent to the cluster."""

    def __init__(self, function: Callable[..., Any], unseen: frozenset[str]) -> None:
        self.signature = inspect.signature(function)
        names = list(self.signature.parameters)
        check_names("argument", dict.fromkeys(unseen), self.signature.parameters)
        self.unseen = unseen | {name for name in names[:1] if name in ("self", "cls")}
        kinds = self.signature.parameters.values()
        self.rest = next((part.name for part in kinds if part.kind is part.VAR_KEYWORD), None)

    def call(self, args: tuple[Any, ...], named: dict[str, Any]) -> Call:
        """Bind the arguments of one call to the parameters, and apply default values."""
        bound = self.signature.bind(*args, **named)
        bound.apply_defaults()
        return Call(self, bound)


class Call:
    """The arguments of one call, both as Python values for the function and as JSON data for the cluster."""

    def __init__(self, shape: Shape, bound: inspect.BoundArguments) -> None:
        self.bound, self._rest = bound, shape.rest
        given = {name: value for name, value in bound.arguments.items() if name not in shape.unseen}
        rest = given.pop(shape.rest, {}) if shape.rest else {}
        if twice := rest.keys() & given.keys():
            raise Misconfigured(f"two arguments are named {min(twice)!r}, so one of them cannot be inspected")
        self._given: dict[str, Any] = {**rest, **given}
        self.shown = {name: plain(value, name) for name, value in self._given.items()}

    def bound_with(self, permit: Permit) -> inspect.BoundArguments:
        """Replace the call's arguments with the possibly redacted ones that the decision allows."""
        args = permit.args
        for name in self.shown.keys() | args.keys():
            if name in args and name in self.shown and args[name] == self.shown[name]:
                continue
            if name not in args or name not in self.shown or self._given[name] != self.shown[name]:
                permit.unused()
                raise Misconfigured(f"the policy changed argument {name!r}, but it cannot be replaced: pass JSON data")
            rest = self.bound.arguments.get(self._rest, {}) if self._rest else {}
            (rest if name in rest else self.bound.arguments)[name] = args[name]
        return self.bound


class GeneratorCall:
    """A call of a generator function. It is authorized when iteration starts, and settled when the generator ends.

    It belongs to the scope in which the function was called, even if the generator is iterated in another one.
    """

    def __init__(self, client: Client, name: str, call: Call, observe: bool, options: Options) -> None:
        self._client, self._name, self._call, self._observe = client, name, call, observe
        self._permit = Permit(client, name, call.shown, options)
        self._session = options.get("session")
        self._caller_scope = current()
        self._body_scope = self._caller_scope

    def iterate(self, function: Callable[..., Any]) -> Generator[Any, Any, Any]:
        """Run a generator function, and forward values and exceptions in both directions."""
        cleanup = ExitStack()
        try:
            with self._in_body_scope():
                cleanup.enter_context(self._permit)
                source = cleanup.enter_context(closing(self._invoke(function)))

            resume, sent = source.send, None
            while True:
                try:
                    with self._in_body_scope():
                        item = resume(sent)
                except StopIteration as stop:
                    return self._filter(stop.value)
                except Exception as error:
                    self._check_error(error)
                    raise
                item = self._filter(item)
                try:
                    resume, sent = source.send, (yield item)
                except Exception as thrown:
                    resume, sent = source.throw, thrown
        finally:
            with self._in_body_scope():
                cleanup.close()

    async def aiterate(self, function: Callable[..., Any]) -> AsyncGenerator[Any, Any]:
        """The `async` version of `iterate`."""
        cleanup = AsyncExitStack()
        try:
            with self._in_body_scope():
                await cleanup.enter_async_context(self._permit)
                source = await cleanup.enter_async_context(aclosing(self._invoke(function)))

            resume, sent = source.asend, None
            while True:
                try:
                    with self._in_body_scope():
                        item = await resume(sent)
                except StopAsyncIteration:
                    return
                except Exception as error:
                    await self._client.aio.run(self._check_error, error)
                    raise
                if self._observe:
                    item = await self._client.aio.run(self._filter, item)
                try:
                    resume, sent = source.asend, (yield item)
                except Exception as thrown:
                    resume, sent = source.athrow, thrown
        finally:
            with self._in_body_scope():
                await cleanup.aclose()

    def _invoke(self, function: Callable[..., Any]) -> Any:
        bound = self._call.bound_with(self._permit)
        return function(*bound.args, **bound.kwargs)

    @contextmanager
    def _in_body_scope(self) -> Iterator[None]:
        """Restore the generator's scope for one step. A scope that stayed open across a `yield` would leak."""
        with entered(self._body_scope):
            try:
                yield
            finally:
                self._body_scope = current()

    def _filter(self, item: Any) -> Any:
        if not self._observe or item is None:
            return item
        with entered(self._caller_scope.for_result(self._permit.decision.request)):
            return self._client.filter_result(self._name, item, self._session, args=self._permit.args)

    def _check_error(self, error: Exception) -> None:
        if self._observe:
            with entered(self._caller_scope.for_result(self._permit.decision.request)):
                self._client.check_error(self._name, error, self._session, args=self._permit.args)
