"""A call that fails holds nothing, wherever it is interrupted. SYSTEST_SEED repeats the random choices."""

import asyncio
import contextlib
import gc
import itertools
import os
import random
import signal
import sys
import time

from support import Case

from lockerd import Lock

SEED = int(os.environ.get("SYSTEST_SEED") or random.randrange(1 << 32))
ROUNDS = int(os.environ.get("SYSTEST_INTERRUPTS") or 100)


class Interrupts(Case):
    def setUp(self):
        super().setUp()
        print("SYSTEST_SEED is", SEED, file=sys.stderr)
        self.random = random.Random(SEED)
        self.errors = []  # an interactive session also keeps exceptions, and with them their frames
        self.locks = []

    def new_lock(self):
        self.locks.append(Lock(f"{self.name}.{len(self.locks)}", reentrant=self.random.random() < 0.5))
        return self.locks[-1]

    def usual_time(self):
        began = time.monotonic()
        for _ in range(5):
            with self.new_lock():
                pass
        return (time.monotonic() - began) / 5

    def check_nothing_is_held(self):
        self.assertTrue(self.errors)
        self.assertEqual([lock for lock in self.locks if lock.held], [])
        self.await_table()
        for lock in self.locks:
            lock.acquire(timeout=0)
            lock.release()
        self.assertEqual(self.table(), [])

    def test_exception_at_every_call(self):
        """CPython runs signal handlers when a function starts, and after a call of C code."""

        def interrupt(frame, event, _):
            nonlocal left
            # The closing of a generator also counts as a call, but runs no handlers.
            if event == "c_return" or (event == "call" and not frame.f_code.co_flags & 0x20):
                left -= 1
                if left == 0:
                    raise self.random.choice([KeyboardInterrupt, TimeoutError])

        # CPython ignores an exception in a finalizer, and a collection would run those of earlier tests.
        gc.disable()
        self.addCleanup(gc.enable)
        self.usual_time()  # fills the caches, so that all rounds make about the same calls
        for point in itertools.count(1):
            lock, left = self.new_lock(), point
            try:
                sys.setprofile(interrupt)
                with lock:
                    pass
                sys.setprofile(None)
            except (KeyboardInterrupt, TimeoutError) as e:
                self.errors.append(e)
                self.assertFalse(lock.held)
            else:
                self.assertGreater(left, 0, "the exception was swallowed")
                break
        self.check_nothing_is_held()

    def test_signals_at_random_times(self):
        def ring(_, frame):
            if frame.f_globals["__name__"].partition(".")[0] == "lockerd":
                raise self.random.choice([KeyboardInterrupt, TimeoutError])

        usual = self.usual_time()
        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, ring))
        for _ in range(ROUNDS):
            lock = self.new_lock()
            # The timer repeats, so that the clean-up is interrupted too.
            signal.setitimer(signal.ITIMER_REAL, self.random.uniform(1e-5, usual), self.random.uniform(1e-4, usual))
            try:
                with lock:
                    pass
            except (KeyboardInterrupt, TimeoutError) as e:
                self.errors.append(e)
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
        self.check_nothing_is_held()

    def test_cancellations_around_the_grant(self):
        usual = self.usual_time()

        async def work(lock):
            async with lock:
                await asyncio.sleep(0)

        async def main():
            for _ in range(ROUNDS):
                lock = self.new_lock()
                async with self.random.choice([lock, Lock(lock.name)]):
                    task = asyncio.create_task(work(lock))
                    for _ in range(2):
                        asyncio.get_running_loop().call_later(self.random.uniform(0, 3 * usual), task.cancel)
                    await asyncio.sleep(self.random.uniform(0, usual))
                with contextlib.suppress(asyncio.CancelledError):
                    await task
                if task.cancelled():
                    self.errors.append(task)

        asyncio.run(main())
        self.check_nothing_is_held()
