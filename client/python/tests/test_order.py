"""The order of tasks that have a Lock each."""

import asyncio
import contextlib
import gc
import socket
import threading
from typing import Any, List
from unittest import mock

from support import PATIENCE, Case, in_thread, private, tuned

import lockerd
from lockerd import Lock


class Order(Case):
    async def note(self, notes: List[int], number: int, **options: Any) -> None:
        async with Lock(self.name, **options):
            notes.append(number)

    def test_each_of_1000_bursts_keeps_its_order(self) -> None:
        async def bursts() -> None:
            for _ in range(1000):
                notes: List[int] = []
                await asyncio.gather(*[self.note(notes, number) for number in range(3)])
                self.assertEqual(notes, [0, 1, 2])

        asyncio.run(bursts())

    def test_last_call_is_the_newest(self) -> None:
        async def burst() -> List[int]:
            notes: List[int] = []
            async with Lock(self.name):
                tasks = [asyncio.ensure_future(self.note(notes, number, newest=True)) for number in range(3)]
                await asyncio.wait(tasks[:2], timeout=PATIENCE)
            await asyncio.gather(*tasks, return_exceptions=True)
            return notes

        for _ in range(20):
            self.assertEqual(asyncio.run(burst()), [2])

    def test_cancelled_task_leaves_the_others_in_order(self) -> None:
        async def burst(cancelled: int) -> List[int]:
            notes: List[int] = []
            tasks = [asyncio.ensure_future(self.note(notes, number)) for number in range(4)]
            await asyncio.sleep(0)
            tasks[cancelled].cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            return notes

        for cancelled in [0, 1, 2] * 5:
            self.assertEqual(asyncio.run(burst(cancelled)), [n for n in range(4) if n != cancelled])

    def test_call_without_an_answer_delays_no_timeout_and_no_other_cluster(self) -> None:
        async def calls(silent: str) -> None:
            first = asyncio.ensure_future(self.note([], 0, servers=silent))
            await asyncio.sleep(0)
            with self.assertRaises(lockerd.Unavailable):
                await self.note([], 1, servers=silent, timeout=0.1)
            await self.note([], 2)
            self.assertFalse(first.done())
            first.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await first

        with socket.create_server(("127.0.0.1", 0)) as server:
            asyncio.run(calls(f"127.0.0.1:{server.getsockname()[1]}"))

    def test_cancelled_and_collected_call_lets_no_later_one_overtake(self) -> None:
        async def calls() -> List[int]:
            notes: List[int] = []
            threads: List[Any] = []  # they start only when the test says so
            with tuned(_start_work=threads.append):
                first, second = [asyncio.ensure_future(self.note(notes, number)) for number in range(2)]
                await asyncio.sleep(0)
            second.cancel()
            await asyncio.wait([second])
            threads.pop()()
            del second
            await asyncio.sleep(0)
            gc.collect()
            try:
                with self.assertRaisesRegex(lockerd.Busy, "earlier tasks"):
                    await self.note(notes, 2, timeout=0.1)
            finally:
                in_thread(threads.pop())
                await first
            return notes

        self.assertEqual(asyncio.run(calls()), [0])

    def test_only_a_reader_passes_a_reader_that_has_no_answer(self) -> None:
        request, go = private("_Request"), threading.Event()
        take = request._take

        def late_take(self: Any, *args: Any) -> None:
            if self.terms.reason:
                go.wait(PATIENCE)
            take(self, *args)

        async def calls() -> List[int]:
            notes: List[int] = []
            late = asyncio.ensure_future(self.note(notes, 1, shared=True, reason="late"))
            await asyncio.sleep(0)
            try:
                await self.note(notes, 0, shared=True, timeout=PATIENCE / 2)
                with self.assertRaisesRegex(lockerd.Busy, "earlier tasks"):
                    await self.note(notes, -1, shared=True, newest=True, timeout=0.1)
                others = asyncio.gather(self.note(notes, 2), self.note(notes, 3, shared=True), self.note(notes, 3, shared=True))
                await asyncio.sleep(0)
            finally:
                go.set()
            await asyncio.gather(late, others)
            return notes

        with mock.patch.object(request, "_take", late_take):
            self.assertEqual(asyncio.run(calls()), [0, 1, 2, 3, 3])

    def test_list_is_no_name(self) -> None:
        with self.assertRaisesRegex(TypeError, "all_of"):
            Lock(["a", "b"])
