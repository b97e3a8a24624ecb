"""Decorated calls whose work outlasts the call."""

import asyncio
import contextlib
import io
import pathlib
from concurrent.futures import Future
from typing import AsyncIterator, Iterator
from unittest import mock

from support import Case, private

from lockerd import Lock


def steps() -> Iterator[None]:
    yield


async def async_steps() -> AsyncIterator[None]:
    yield


class Decorator(Case):
    def warnings(self, result: object) -> int:
        """Returns the result twice from a function, and once from a coroutine."""
        function = Lock(self.name)(lambda: result)
        with mock.patch.object(private("_log"), "warning") as warning:
            for got in (function(), function(), asyncio.run(Lock(self.name)(asyncio.sleep)(0, result))):
                self.assertIs(got, result)
        return sum("without the lock" in call[0][0] for call in warning.call_args_list)

    def test_unfinished_work_gets_one_warning_for_each_function(self) -> None:
        managers = contextlib.contextmanager(steps)(), contextlib.asynccontextmanager(async_steps)(), contextlib.nullcontext()
        with contextlib.closing(asyncio.sleep(0)) as coroutine:
            for result in (coroutine, steps(), async_steps(), map(str, "a"), Future(), *managers):
                self.assertEqual(self.warnings(result), 2, result)

    def test_finished_work_gets_none(self) -> None:
        done = Future()
        done.set_result(1)
        for result in (None, [1], iter([1]), io.StringIO(), pathlib.Path(), done):
            self.assertEqual(self.warnings(result), 0, result)

    def test_lock_directly_above_the_def_covers_a_context_manager(self) -> None:
        with contextlib.contextmanager(Lock(self.name)(steps))():
            self.assertEqual(self.table(), ["hold"])
        self.assertEqual(self.table(), [])
