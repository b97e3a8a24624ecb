"""A Lock as a decorator."""

from __future__ import annotations

import collections.abc
import functools
import os
import sys
from typing import Any, Callable, Protocol

from ._threads import _delaying_forks

# The classes of work that runs beside its caller: the module, the name, and whether the work goes on.
_CONCURRENT: tuple[tuple[str, str, Callable[[Any], object]], ...] = (
    ("asyncio", "Future", lambda future: not future.done()),
    ("concurrent.futures", "Future", lambda future: not future.done()),
    ("multiprocessing.pool", "AsyncResult", lambda result: not result.ready()),
    ("subprocess", "Popen", lambda process: process.returncode is None),
    ("threading", "Thread", lambda thread: thread.is_alive()),
)


class _NamedContext(Protocol):
    """A Lock, as a decorated function sees it."""

    name: str

    def __enter__(self) -> object: ...
    def __exit__(self, kind: type[BaseException] | None, value: object, traceback: object) -> None: ...
    async def __aenter__(self) -> object: ...
    async def __aexit__(self, kind: type[BaseException] | None, value: object, traceback: object) -> None: ...


def _decorate(lock: _NamedContext, function: Callable[..., Any]) -> Callable[..., Any]:
    with _delaying_forks():
        import inspect

    if inspect.isasyncgenfunction(function):
        raise TypeError('a Lock cannot decorate an asynchronous generator; use "async with" in its body')

    def checked(result: object) -> object:
        """To keep the lock for the result instead would block others for ever if nobody uses that result."""
        if not _is_unfinished(result):
            return result
        if inspect.iscoroutine(result):
            result.close()  # or Python would add that it was never awaited
        raise TypeError(
            f"{getattr(function, '__qualname__', type(function).__name__)} has returned unfinished work"
            f" ({type(result).__name__}), which the lock {lock.name} cannot cover; put the Lock directly above the def"
            ' that does the work, or use "with" in the function if its result needs no lock'
        )

    def plain(*args: Any, **kwargs: Any) -> Any:
        with lock:
            return checked(function(*args, **kwargs))

    def generator(*args: Any, **kwargs: Any) -> Any:
        with lock:
            return checked((yield from function(*args, **kwargs)))

    async def coroutine(*args: Any, **kwargs: Any) -> Any:
        async with lock:
            return checked(await function(*args, **kwargs))

    wrapper = generator if inspect.isgeneratorfunction(function) else plain
    return functools.wraps(function)(coroutine if inspect.iscoroutinefunction(function) else wrapper)


def _is_unfinished(result: object) -> bool:
    """Reports whether a value stands for work that has yet to run. It asks the class, so that it wakes no lazy proxy."""
    kind, abc = type(result), collections.abc
    for module, name, goes_on in _CONCURRENT:
        known = getattr(sys.modules.get(module), name, None)
        if known in kind.__mro__:
            return bool(goes_on(result))
    if issubclass(kind, (abc.Coroutine, abc.Generator, abc.AsyncGenerator, map, filter)):
        return True
    # Files, connections and paths are context managers too, but only to be closed. Some can also be awaited.
    is_resource = hasattr(kind, "close") or hasattr(kind, "aclose") or issubclass(kind, (os.PathLike, memoryview))
    return not is_resource and any(hasattr(kind, method) for method in ("__enter__", "__aenter__", "__await__"))
