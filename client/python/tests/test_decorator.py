"""Decorated calls whose work outlasts the call."""

import asyncio
import contextlib
import io
import pathlib
from concurrent.futures import Future
from typing import AsyncIterator, Iterator

from support import Case

from lockerd import Lock


def steps() -> Iterator[None]:
    yield


async def async_steps() -> AsyncIterator[None]:
    yield


class Decorator(Case):
    def test_unfinished_work_is_refused(self) -> None:
        managers = contextlib.contextmanager(steps)(), contextlib.asynccontextmanager(async_steps)(), contextlib.nullcontext()
        for result in (asyncio.sleep(0), steps(), async_steps(), map(str, "a"), Future(), *managers):
            with self.assertRaisesRegex(TypeError, "unfinished work"):
                Lock(self.name)(lambda given: given)(result)
            with self.assertRaisesRegex(TypeError, "unfinished work"):
                asyncio.run(Lock(self.name)(asyncio.sleep)(0, result))
        self.assertEqual(self.table(), [])

    def test_finished_work_is_returned(self) -> None:
        done = Future()
        done.set_result(1)
        for result in (None, [1], iter([1]), io.StringIO(), pathlib.Path(), done):
            self.assertIs(Lock(self.name)(lambda given: given)(result), result)
            self.assertIs(asyncio.run(Lock(self.name)(asyncio.sleep)(0, result)), result)

    def test_lock_directly_above_the_def_covers_a_context_manager(self) -> None:
        with contextlib.contextmanager(Lock(self.name)(steps))():
            self.assertEqual(self.table(), ["hold"])
        self.assertEqual(self.table(), [])
