"""The order of tasks that have a Lock each."""

import asyncio
import contextlib
import gc
import os
import socket
import subprocess
import sys
import threading
from typing import Any, Callable, List
from unittest import mock

from support import PATIENCE, Case, Proxy, in_thread, private, tuned, wait_for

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

    def test_call_that_joins_after_the_answer_to_an_earlier_one_is_newer(self) -> None:
        request = private("_Request")
        line_up = request.line_up

        def late_line_up(self: Any) -> None:
            if self.terms.reason:
                self._call = self._call._replace(began=private("_lease_clock")() - PATIENCE)
            line_up(self)

        async def calls() -> List[int]:
            notes: List[int] = []
            with Lock(self.name):
                tasks = [asyncio.ensure_future(self.note(notes, 0, newest=True))]
                await asyncio.sleep(0)
                await self.until(lambda: not any(line.unplaced for line in private("_lines").values()))
                with tuned(_TICK=2 * PATIENCE):
                    tasks.append(asyncio.ensure_future(self.note(notes, 1, newest=True, reason="late")))
                    await asyncio.wait(tasks, timeout=PATIENCE, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(*tasks, return_exceptions=True)
            return notes

        with mock.patch.object(request, "line_up", late_line_up):
            self.assertEqual(asyncio.run(calls()), [1])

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

    def through_proxy(self) -> Proxy:
        proxy = Proxy()
        self.addCleanup(proxy.close)
        return proxy

    async def until(self, condition: Callable[[], object]) -> None:
        await asyncio.get_running_loop().run_in_executor(None, wait_for, condition)

    def test_burst_has_few_requests_and_keeps_its_order_across_a_reconnect(self) -> None:
        async def burst(proxy: Proxy) -> List[int]:
            notes: List[int] = []
            with Lock(self.name):
                tasks = [asyncio.ensure_future(self.note(notes, number, servers=proxy.address)) for number in range(60)]
                await asyncio.sleep(0)
                (line,) = [line for key, line in private("_lines").items() if key[0] == self.name]
                await self.until(lambda: not line.unplaced)
                self.assertEqual(proxy.locks, 20)
                for client in proxy._clients.copy():
                    client.shutdown(socket.SHUT_RDWR)
                await self.until(lambda: proxy.locks >= 40 and not line.unplaced)
            await asyncio.gather(*tasks)
            return notes

        with tuned(_WINDOW=20, _QUIET_TIME=1):
            self.assertEqual(asyncio.run(burst(self.through_proxy())), list(range(60)))

    def test_calls_do_not_wait_for_each_others_answers(self) -> None:
        place = private("_Place")
        note_answer, sent = place.note_answer, threading.Barrier(6)

        def late_answer(self: Any, is_queued: bool) -> None:
            sent.wait(PATIENCE)
            note_answer(self, is_queued)

        async def burst() -> List[int]:
            notes: List[int] = []
            threads: List[Any] = []  # a call that is still alone when it asks gets no follower
            with tuned(_start_work=threads.append):
                tasks = [asyncio.ensure_future(self.note(notes, number)) for number in range(6)]
                await asyncio.sleep(0)
            for thread in threads:
                in_thread(thread)
            await asyncio.gather(*tasks)
            return notes

        with mock.patch.object(place, "note_answer", late_answer):
            self.assertEqual(asyncio.run(burst()), list(range(6)))

    def test_parked_call_times_out_and_keeps_no_priority_back(self) -> None:
        async def calls() -> List[int]:
            notes: List[int] = []
            with Lock(self.name):
                tasks = [asyncio.ensure_future(self.note(notes, number)) for number in range(3)]
                await asyncio.sleep(0)
                with self.assertRaises(lockerd.Busy):
                    await self.note(notes, -1, timeout=0.1)
                tasks.append(asyncio.ensure_future(self.note(notes, 3, priority=10)))
                await asyncio.sleep(0)
                await self.until(lambda: not any(line.unplaced for line in private("_lines").values()))
            await asyncio.gather(*tasks)
            return notes

        with tuned(_WINDOW=2):
            self.assertEqual(asyncio.run(calls()), [3, 0, 1, 2])

    def test_parked_calls_that_expire_together_are_busy_and_share_a_thread(self) -> None:
        async def calls() -> None:
            threads: List[Any] = []  # they start only when the test says so
            with Lock(self.name):
                first = asyncio.ensure_future(self.note([], 0))
                await self.until(lambda: self.table() == ["hold", "waiter"])
                await self.until(lambda: not any(line.unplaced for line in private("_lines").values()))
                with tuned(_start_work=threads.append):
                    parked = [asyncio.ensure_future(self.note([], 1, timeout=0.1)) for _ in range(50)]
                    await self.until(lambda: sum(task.done() for task in parked) + len(threads) == len(parked))
                for thread in threads:
                    in_thread(thread)
                errors = await asyncio.gather(*parked, return_exceptions=True)
            await first
            self.assertEqual({type(error) for error in errors}, {lockerd.Busy})
            self.assertEqual(len(threads), 1)

        with tuned(_WINDOW=1):
            asyncio.run(calls())

    def test_call_without_an_answer_is_busy_if_another_has_just_been_queued(self) -> None:
        search = private("_Search")
        run = search.run

        def unanswered(self: Any, patience: float, deadline: float = float("inf")) -> Any:
            if not slow:
                slow.append(self)
                others_done.wait(PATIENCE)
                wait_for(lambda: private("_now")() >= deadline)
                raise lockerd.Unavailable("no answer")
            return run(self, patience, deadline)

        slow: List[Any] = []
        others_done = threading.Event()
        with Lock(self.name), mock.patch.object(search, "run", unanswered):
            late = in_thread(Lock(self.name, timeout=0.1).acquire)
            wait_for(lambda: slow)
            other = Lock(self.name)
            waiter = in_thread(other.acquire)
            wait_for(lambda: any(key[0] == self.name for key in private("_queued").copy()))
            others_done.set()
            self.assertIsInstance(late.exception(PATIENCE), lockerd.Busy)
        waiter.result(PATIENCE)
        other.release()

    def test_crowd_of_threads_has_few_requests(self) -> None:
        def call() -> None:
            with Lock(self.name):
                pass

        def parked() -> int:
            return sum(len(line.parked) for key, line in private("_lines").copy().items() if key[0] == self.name)

        with tuned(_CROWD=0, _WINDOW=2):
            with Lock(self.name):
                calls = [in_thread(call)]
                self.await_table("hold", "waiter")
                calls += [in_thread(call) for _ in range(9)]
                wait_for(lambda: parked() == 8)
                self.await_table("hold", "waiter", "waiter")
            for future in calls:
                future.result(PATIENCE)

    def test_full_window_keeps_no_call_with_other_terms_back(self) -> None:
        async def calls() -> List[int]:
            notes: List[int] = []
            with Lock(self.name):
                tasks = [asyncio.ensure_future(self.note(notes, number)) for number in range(3)]
                await asyncio.sleep(0)
                (line,) = [line for key, line in private("_lines").items() if key[0] == self.name]
                tasks.append(asyncio.ensure_future(self.note(notes, 3, reentrant=True)))
                await asyncio.sleep(0)
                self.assertFalse(line.parked, "the call might borrow the hold of a lockersh")
                for _ in range(2):
                    with self.assertRaises(lockerd.Busy):
                        await asyncio.wait_for(self.note(notes, -1, timeout=0), PATIENCE)
                tasks += [asyncio.ensure_future(self.note(notes, number, priority=10)) for number in (4, 5)]
                await asyncio.sleep(0)
                await self.until(lambda: not line.unplaced)
            await asyncio.gather(*tasks)
            return notes

        with tuned(_WINDOW=2):
            self.assertEqual(asyncio.run(calls()), [4, 5, 0, 1, 2, 3])

    def test_tasks_that_share_a_lock_do_not_look_at_each_other(self) -> None:
        looks = [0]

        def counted(kind: Any) -> Any:
            is_open = kind.is_open

            def look(self: Any) -> Any:
                looks[0] += 1
                return is_open(self)

            return mock.patch.object(kind, "is_open", look)

        async def burst(calls: int) -> float:
            lock, notes, looks[0] = Lock(self.name), [], 0

            async def call(number: int) -> None:
                async with lock:
                    notes.append((number, lock.fence is not None))

            await asyncio.gather(*map(call, range(calls)))
            self.assertEqual(notes, [(number, True) for number in range(calls)])
            return looks[0] / calls

        with counted(private("_Use")), counted(private("_Block")):
            self.assertLess(asyncio.run(burst(200)), 2 * asyncio.run(burst(10)))

    def test_timeouts_pass_under_a_frozen_clock(self) -> None:
        async def calls() -> None:
            async with Lock(self.name) as lock:
                for waiter in (Lock(self.name), lock):  # one waits in the cluster, and one in the program
                    with self.assertRaises(lockerd.Busy):
                        await asyncio.ensure_future(waiter.acquire_async(timeout=0.05))

        with mock.patch("time.monotonic", lambda: 1.0), mock.patch("time.time", lambda: 1.0):
            asyncio.run(calls())

    def test_program_does_not_wait_for_its_hold_from_before_an_exec(self) -> None:
        env = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
        for number, options in enumerate([{}, {"lease": 600}, {"hold_limit": 600}]):
            take = f"import lockerd, os, sys; lockerd.Lock({self.name + str(number)!r}, **{options}).acquire()"
            restart = [sys.executable, "-c", f"{take}; os.execv(sys.executable, [sys.executable, '-c', {take!r}])"]
            with self.subTest(**options):
                result = subprocess.run(restart, env=env, capture_output=True, timeout=PATIENCE, check=False)
                self.assertRegex(result.stderr, b"Deadlock: .* from before its exec")

    def test_list_is_no_name(self) -> None:
        with self.assertRaisesRegex(TypeError, "all_of"):
            Lock(["a", "b"])
