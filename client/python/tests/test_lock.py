import asyncio
import contextlib
import os
import pickle
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

from support import PATIENCE, Case, in_thread, private, wait_for

from lockerd import Busy, Deadlock, Error, Lock, Lost, Replaced, Stale, all_of, any_of


class Options(Case):
    def test_path_names_the_same_lock_as_its_text(self) -> None:
        path = Path("/data", self.name)
        with Lock(path) as lock:
            self.assertEqual(lock.granted, (str(path),))
            for name in str(path), any_of(path), all_of(path, self.name):
                self.assertRaises(Busy, Lock(name, 0).acquire)
        self.assertRaisesRegex(ValueError, "blanks", Lock, Path("a b"))

    def test_relative_path_is_refused(self) -> None:
        for use in Lock, any_of, all_of:
            for text in "cache.lock", "./cache.lock", "../a/cache.lock", "":
                self.assertRaisesRegex(ValueError, r"relative.*resolve\(\)", use, Path(text))
        with Lock("./" + self.name) as lock:
            self.assertEqual(lock.granted, ("./" + self.name,))

    def test_shared_holders_exclude_a_writer(self):
        with Lock(self.name, shared=True), Lock(self.name, shared=True):
            self.assertRaises(Busy, Lock(self.name, 0).acquire)

    def test_slots_limit_the_holders(self):
        with Lock(self.name, slots=2), Lock(self.name, slots=2):
            self.assertRaises(Busy, Lock(self.name, 0, slots=2).acquire)
            self.assertRaises(Deadlock, Lock(self.name, slots=2).acquire)
            self.assertRaises(Busy, Lock(self.name, 0, slots=3).acquire)
        self.await_table()

    def test_take_gives_slots_or_names(self):
        with Lock(self.name, slots=4, take=3, reason="a\nb") as first, Lock(self.name, slots=5) as second:
            self.assertEqual((first.slots, second.slots), ((0, 1, 2), (3,)))
        self.assertRaisesRegex(Error, "has only 4", Lock(self.name, slots=4, take=5).acquire)
        a, b, c = (self.name + letter for letter in "abc")
        with Lock(b), Lock(any_of(a, b, c), take=2) as lock:
            self.assertEqual((lock.granted, lock.slots), ((a, c), ()))

    def test_replaced_holder_keeps_the_lock_until_its_release(self):
        first, second, third = (Lock(self.name, replace=600) for _ in range(3))
        first.acquire()
        dropped = in_thread(second.acquire)
        self.assertTrue(first.lost.wait(PATIENCE))
        newest = in_thread(third.acquire)
        self.assertRaises(Replaced, dropped.result, PATIENCE)
        self.await_table("hold", "waiter")
        self.assertRaisesRegex(Lost, "replaced", first.release)
        newest.result(PATIENCE)
        third.release()

    def test_reservation(self):
        self.assertRaises(ZeroDivisionError, Lock(self.name).reserve, lambda _: 1 / 0)
        self.assertEqual(self.table(), [])
        ticket = self.program("lockerd.Lock(name, slots=3, take=2).reserve(print)").communicate(timeout=PATIENCE)[0]
        with Lock(self.name, ticket=ticket) as lock:
            self.assertEqual(lock.slots, (0, 1))
            lock.unreserve()
            self.assertRaises(Busy, Lock(self.name, 0).acquire)
        self.assertRaises(Stale, lock.acquire)
        self.await_table()

    def test_reservation_of_any_board_works_with_the_same_names(self) -> None:
        a, b, c = (self.name + letter for letter in "abc")
        for take, boards in ((None, (b,)), (2, (b, c))):
            tickets = []
            with Lock(a):
                self.assertEqual(Lock(any_of(a, b, c), take=take).reserve(tickets.append).granted, boards)
            for others in (any_of(a, a + "2"), all_of(a, b)):
                self.assertRaises(Stale, Lock(others, ticket=tickets[0]).acquire)
                self.assertRaises(Stale, Lock(others, ticket=tickets[0]).unreserve)
            with Lock(any_of(a, b, c), take=take, ticket=tickets[0]) as lock:
                self.assertEqual(lock.granted, boards)
            lock.extend(600)
            lock.unreserve()
            self.assertEqual(self.table(), [])

    def test_any_of_and_all_of(self):
        a, b = self.name + "a", self.name + "b"
        with Lock(a):
            self.assertRaises(Busy, Lock(all_of(a, b), 0).acquire)
            with Lock(any_of(a, b)) as lock:
                self.assertEqual(lock.granted, (b,))
        with Lock(all_of(a, b)) as lock:
            self.assertEqual(lock.granted, (a, b))
            self.assertRaises(Busy, Lock(any_of(a, b), 0).acquire)
        self.assertEqual((lock.granted, lock.fence, lock.held, self.table()), ((), None, False, []))

    def test_priority_overtakes(self):
        def fence(priority):
            with Lock(self.name, priority=priority) as lock:
                return lock.fence

        with Lock(self.name):
            early = in_thread(lambda: fence(0))
            self.await_table("hold", "waiter")
            urgent = in_thread(lambda: fence(10))
            self.await_table("hold", "waiter", "waiter")
        self.assertLess(urgent.result(PATIENCE), early.result(PATIENCE))

    def test_wrong_options_are_refused(self):
        wrong = [("slots", 0), ("slots", 1.5), ("lease", 1), ("priority", 10001), ("timeout", float("nan")), ("servers", [])]
        wrong += [("timeout", -0.5), ("notice", -1), ("notice", 3601), ("notice", True), ("notice", float("nan"))]
        for option, value in wrong:
            self.assertRaisesRegex(ValueError, option, Lock, self.name, **{option: value})
        self.assertRaises(ValueError, Lock, self.name, shared=True, slots=2)
        self.assertRaises(ValueError, Lock(self.name, user="a\nLOCK").acquire)
        self.assertRaises(ValueError, Lock, self.name, notice=5, replace=5)
        self.assertRaises(ValueError, any_of)
        self.assertRaises(TypeError, Lock, ["a", "b"])

    def test_arguments_of_filelock(self) -> None:
        with Lock(self.name, timeout=-1) as lock:
            self.assertTrue(lock.is_locked)
            self.assertRaises(TimeoutError, Lock(self.name, blocking=False).acquire)
            self.assertRaises(Busy, Lock(self.name, PATIENCE).acquire, blocking=False)
            self.assertRaisesRegex(Busy, "not granted within", Lock(self.name, 0.01).acquire)
            other = Lock(self.name, timeout=0, blocking=False)
            waiter = in_thread(lambda: other.acquire(timeout=-1, blocking=True))
            self.await_table("hold", "waiter")
        waiter.result(PATIENCE)
        self.assertEqual((lock.is_locked, other.is_locked), (False, True))
        other.release()

    def test_only_a_free_lock_can_be_pickled(self):
        with Lock(self.name, 0, slots=1) as lock:
            self.assertRaisesRegex(TypeError, "held", pickle.dumps, lock)
        copy = pickle.loads(pickle.dumps(lock))
        with lock:
            self.assertRaises(Busy, copy.acquire)
        with copy:
            self.assertFalse(lock.held)

    def test_decorator_holds_the_lock_while_the_body_runs(self):
        lock = Lock(self.name)

        @lock
        def generator():
            yield self.table()

        @lock
        async def coroutine():
            return self.table()

        self.assertEqual([lock(self.table)(), *generator(), asyncio.run(coroutine())], [["hold"]] * 3)
        self.assertEqual((generator.__name__, self.table()), ("generator", []))

    def test_with_calls_the_methods_of_a_subclass(self):
        calls = []

        class Logged(Lock):
            def acquire(self):
                calls.append(super().acquire())

            def release(self):
                calls.append(self.fence)
                super().release()

            def __exit__(self, *args):
                super().__exit__(*args)

        with Logged(self.name) as lock:
            fence = lock.fence
        self.assertEqual((calls, self.table()), ([fence, fence], []))

    def test_enter_without_a_with_statement_keeps_the_lock(self):
        lock = Lock(self.name)
        leave = lock.__exit__
        lock.__enter__()
        del leave
        self.assertTrue(lock.held)
        lock.__exit__(None, None, None)
        with contextlib.ExitStack() as stack:
            self.assertTrue(stack.enter_context(lock).held)
        self.assertEqual(self.table(), [])


class Notice(Case):
    def check_next_holder_waits(self, lock: Lock, cause: str) -> None:
        waiter = in_thread(Lock(self.name)(self.table))
        self.assertTrue(lock.lost.wait(PATIENCE))
        wait_for(lambda: "waiter" in self.table())
        self.assertRaisesRegex(Lost, cause, lock.release)
        waiter.result(PATIENCE)

    def test_break(self) -> None:
        lock = Lock(self.name)
        lock.acquire()
        self.break_lock()
        self.check_next_holder_waits(lock, "broken")

    def test_hold_limit(self) -> None:
        lock = Lock(self.name, hold_limit=0.2)
        lock.acquire()
        self.check_next_holder_waits(lock, "limit")

    def test_hold_limit_warns_only_if_nothing_listens(self) -> None:
        causes: list[str] = []
        polled = Lock(self.name + "-polled", hold_limit=1)
        called = Lock(self.name + "-called", hold_limit=1, on_lost=causes.append)
        deaf = Lock(self.name, hold_limit=0.2)
        with mock.patch.object(private("_log"), "warning") as warning:
            called.acquire()
            polled.acquire()
            self.assertTrue(polled.lost.wait(PATIENCE))
            wait_for(lambda: causes)
            deaf.acquire()
            wait_for(lambda: warning.called)
        for lock in polled, called, deaf:
            self.assertRaisesRegex(Lost, "limit", lock.release)
        warning.assert_called_once_with(mock.ANY, self.name)

    def test_end_of_the_parent(self) -> None:
        tickets = []
        Lock(self.name).reserve(tickets.append)
        lock = Lock(self.name, ticket=tickets[0])
        lock.acquire()
        self.program(f"lockerd.Lock(name, ticket={tickets[0]!r}).unreserve()").wait(PATIENCE)
        self.check_next_holder_waits(lock, "unreserved")

    def test_holder_that_works_on_loses_the_lock_after_its_notice(self) -> None:
        for notice in (0, 0.2):
            with self.assertRaises(Lost), Lock(self.name, notice=notice) as lock:
                self.break_lock()
                with Lock(self.name, 10):
                    self.assertTrue(lock.lost.wait(PATIENCE))


class Threads(Case):
    def test_threads_take_turns(self):
        lock, seen = Lock(self.name, shared=True), []

        @lock
        def work(_):
            seen.append(lock.fence)
            time.sleep(0.001)
            seen.append(lock.fence)

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(work, range(30)))
        self.assertEqual((seen, len(set(seen))), (sorted(seen), 30))

    def test_release_after_a_failure_spares_the_holder(self):
        def attempt():
            try:
                lock.acquire(timeout=0.01)
            finally:
                lock.release()

        with Lock(self.name) as lock:
            self.assertRaises(Busy, in_thread(attempt).result, PATIENCE)
            self.assertEqual(self.table(), ["hold"])

    def test_end_of_a_block_spares_the_next_holder(self):
        with Lock(self.name) as lock:
            lock.release()
            in_thread(lock.acquire).result(PATIENCE)
        self.assertEqual(self.table(), ["hold"])
        lock.release()
        self.assertEqual(self.table(), [])

    def test_release_ends_a_wait(self):
        with Lock(self.name):
            lock = Lock(self.name)
            waiter = in_thread(lock.acquire)
            self.await_table("hold", "waiter")
            lock.release()
            self.assertRaisesRegex(Error, "release", waiter.result, PATIENCE)
            self.assertEqual(self.table(), ["hold"])

    def test_waiting_for_oneself_is_an_error(self):
        def nest():
            with Lock(self.name) as lock:
                self.assertRaises(Deadlock, lock.acquire)
                self.assertRaises(Deadlock, Lock(self.name).acquire)
                self.assertRaises(Busy, Lock(self.name, 0).acquire)
                self.assertTrue(lock.held)

        in_thread(nest).result(PATIENCE)
        alone = self.program("""
            lockerd.Lock(name).acquire()
            try: lockerd.Lock(name).acquire()
            except lockerd.Deadlock: sys.exit(7)""")
        self.assertEqual(alone.wait(PATIENCE), 7)

    def test_thread_of_a_pool_may_take_locks_for_others(self):
        def holding():
            with Lock(self.name):
                yield

        first, second = holding(), Lock(self.name)
        with ThreadPoolExecutor(1) as pool, self.assertLogs("lockerd"):
            pool.submit(next, first).result(PATIENCE)
            waiter = pool.submit(second.acquire)
            self.await_table("hold", "waiter")
            first.close()
            waiter.result(PATIENCE)
        second.release()
        self.assertEqual(self.table(), [])

    def test_opposite_order_is_an_error(self):
        a, b = self.name + "a", self.name + "b"
        with Lock(a):
            other = in_thread(Lock(b)(Lock(a)(self.table)))
            self.await_table("hold", "hold", "waiter")
            self.assertRaises(Deadlock, Lock(b).acquire)
        other.result(PATIENCE)

    def test_reentrant_hold_lasts_until_the_last_release(self):
        inner = Lock(self.name, reentrant=True)
        with Lock(self.name, reentrant=True) as lock:
            with lock:
                self.assertEqual(inner.acquire(), lock.fence)
            self.assertTrue(lock.held)
            self.assertRaises(Busy, in_thread(Lock(self.name, 0, reentrant=True).acquire).result, PATIENCE)
        self.assertEqual(self.table(), ["hold"])
        inner.release()
        self.assertEqual(self.table(), [])

    def test_blocks_may_end_in_any_order(self) -> None:
        lock = Lock(self.name, reentrant=True)

        @lock
        def holding():
            yield

        first, second = holding(), holding()
        with contextlib.ExitStack() as stack:
            stack.enter_context(lock)
            next(first)
            next(second)
        first.close()
        self.assertTrue(lock.held)
        in_thread(second.close).result(PATIENCE)
        self.assertEqual(self.table(), [])

    def test_reentry_does_not_make_a_shared_hold_exclusive(self):
        with Lock(self.name, shared=True):
            self.assertRaises(Deadlock, Lock(self.name, reentrant=True).acquire)

    def test_loss_is_raised_at_the_end_of_the_block(self):
        with self.assertRaisesRegex(Lost, "broken"), Lock(self.name) as lock:
            self.break_lock()
            self.assertTrue(lock.lost.wait(PATIENCE))
            self.assertFalse(lock.held)
        self.assertTrue(lock.lost.is_set())

    def test_on_lost_may_take_the_lock_again(self):
        fences = []
        with Lock(self.name, on_lost=lambda _: fences.append(lock.acquire())) as lock:
            self.break_lock()
            wait_for(lambda: fences)
            self.assertEqual((lock.held, [lock.fence]), (True, fences))
        self.assertEqual(self.table(), [])


class Tasks(Case):
    def test_tasks_take_turns(self):
        common, seen = Lock(self.name), []

        async def work(lock):
            async with lock:
                seen.append(lock.fence)
                await asyncio.sleep(0.001)
                seen.append(lock.fence)

        async def main():
            await asyncio.gather(*[work(common if i % 2 else Lock(self.name)) for i in range(20)])

        asyncio.run(main())
        self.assertEqual((seen, len(set(seen))), (sorted(seen), 20))

    def test_waiting_for_oneself_is_an_error(self):
        async def block_the_loop():
            Lock(self.name).acquire()

        async def main():
            async with Lock(self.name), Lock(self.name, reentrant=True):
                with self.assertRaises(Deadlock):
                    await Lock(self.name).acquire_async()
                with self.assertRaises(Deadlock):
                    await asyncio.create_task(block_the_loop())
                with self.assertRaises(Busy):
                    await asyncio.create_task(Lock(self.name, 0, reentrant=True).acquire_async())

        in_thread(lambda: asyncio.run(main())).result(PATIENCE)


class Processes(Case):
    def check_child_keeps_lock(self, text):
        holder = self.program(text)
        self.assertEqual(holder.stdout.readline(), "working\n")
        holder.kill()
        holder.wait()
        self.assertRaises(Busy, Lock(self.name, 1.5).acquire)
        holder.stdin.close()
        self.await_table()

    def test_forked_worker_keeps_the_lock_of_a_killed_holder(self):
        self.check_child_keeps_lock("""
            import gc
            with lockerd.Lock(name) as lock:
                if os.fork():
                    os.wait()
                assert lock.fence and not lock.held
            del lock
            gc.collect()
            print("working", flush=True)
            sys.stdin.read()""")

    def test_child_keeps_the_lock_of_a_killed_holder_after_its_exec(self) -> None:
        self.check_child_keeps_lock("""
            with lockerd.Lock(name):
                if os.fork() == 0:
                    os.execlp("sh", "sh", "-c", "echo working; read x")
                os.wait()""")

    def test_subprocess_with_fileno_keeps_the_lock_of_a_killed_holder(self):
        self.check_child_keeps_lock("""
            import subprocess
            with lockerd.Lock(name) as lock:
                subprocess.run("echo working; read x", shell=True, pass_fds=[lock.fileno()])""")

    def test_unforked_workers_keep_the_lock_of_a_killed_holder(self) -> None:
        for method in ("spawn", "forkserver"):
            with self.subTest(method):
                holder = self.program(f"""
                    with lockerd.Lock(name):
                        import multiprocessing
                        work = "import os, time; print(os.getpid(), flush=True); time.sleep({PATIENCE})"
                        with multiprocessing.get_context({method!r}).Pool(1) as pool:
                            pool.apply(exec, [work])""")
                worker = int(holder.stdout.readline())
                holder.kill()
                holder.wait()
                try:
                    self.assertRaises(Busy, Lock(self.name, 1.5).acquire)
                finally:
                    os.kill(worker, signal.SIGKILL)
                self.await_table()

    def test_child_can_take_the_lock_after_the_parent(self):
        program = self.program("""
            lock = lockerd.Lock(name)
            fence = lock.acquire()
            if os.fork():
                lock.release()
                os.wait()
            else:
                print(lock.acquire() > fence)""")
        self.assertEqual(program.communicate(timeout=PATIENCE)[0], "True\n")

    def test_release_works_while_the_interpreter_ends(self):
        program = self.program("""
            import atexit
            class Guard:
                def __init__(self, name):
                    self.lock = lockerd.Lock(name)
                    self.lock.acquire()
                def __del__(self, write=os.write):
                    if self.lock.held:
                        self.lock.release()
                        write(1, b"released ")
            atexit.register(Guard(name + "a").__del__)
            guard = Guard(name + "b")""")
        self.assertEqual(program.communicate(timeout=PATIENCE)[0], "released released ")
