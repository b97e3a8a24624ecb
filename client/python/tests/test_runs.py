"""Exit statuses, once, and the hold limit."""

import asyncio
import contextlib
import json

from support import PATIENCE, Case, ask, in_thread, private, tuned

from lockerd import Busy, Deadlock, Lock, Lost, RunFailed, Skipped, Unavailable, any_of


class Runs(Case):
    def statuses(self, name: str) -> list:
        return [run.get("status") for run in json.loads(dict(ask(f"locks {name}\nWHY"))["why"])["runs"]]

    def test_block_reports_how_it_has_ended(self) -> None:
        cases = [(OSError(), 1), (KeyboardInterrupt(), 130), (SystemExit(), 0), (SystemExit(3), 3), (SystemExit("no"), 1)]
        for i, (error, status) in enumerate(cases):
            with contextlib.suppress(type(error)), Lock(f"{self.name}.{i}", once=600) as lock:
                raise error
            self.assertEqual(self.statuses(lock.name), [status], repr(error))

    def test_once_waits_for_the_run_and_skips_after_it(self) -> None:
        with Lock(self.name, once=600):
            waiter = in_thread(Lock(self.name, once=600).__enter__)
            self.await_table("hold", "waiter")
            self.assertRaises(Busy, in_thread(Lock(self.name, timeout=0, once=600).__enter__).result, PATIENCE)
            self.assertRaises(Deadlock, Lock(self.name, once=600).__enter__)
        self.assertRaises(Skipped, waiter.result, PATIENCE)
        self.assertRaises(Skipped, Lock(self.name, once=600).__enter__)
        self.assertEqual((self.statuses(self.name), self.table()), ([0], []))

    def test_once_does_not_hide_a_failed_run(self) -> None:
        with contextlib.suppress(SystemExit), Lock(self.name, once=600):
            raise SystemExit(3)
        with self.assertRaises(RunFailed) as caught, Lock(self.name, once=600):
            pass
        self.assertEqual(caught.exception.status, 3)
        self.assertNotIsInstance(caught.exception, Skipped)

    def test_once_retry_counts_only_a_success(self) -> None:
        lock = Lock(self.name, once=600, once_retry=True)

        @lock
        async def fail() -> None:
            raise KeyError

        self.assertRaises(KeyError, asyncio.run, fail())
        for status in (None, -9, 0):
            lock.acquire()
            lock.release(status=status)
        self.assertRaises(Skipped, lock.acquire)

    def test_only_a_normal_exit_excuses_the_end_of_a_lease(self) -> None:
        # No node watches this host name, so only the program can tell how it ends.
        endings = {"pass": "unknown", "raise OSError": "failed", "os.kill(os.getpid(), 9)": "failed"}
        for i, ending in enumerate(endings):
            self.program(f"""
                import socket
                socket.gethostname, sys.excepthook = lambda: "elsewhere.invalid", lambda *_: None
                lockerd.Lock(name + ".{i}", once=600, lease=5).acquire()
                {ending}""").wait(PATIENCE)
        for i, (ending, verdict) in enumerate(endings.items()):
            with Lock(f"{self.name}.{i}", timeout=PATIENCE):
                runs = json.loads(dict(ask(f"locks {self.name}.{i}\nWHY"))["why"])["runs"]
            self.assertEqual([run["verdict"] for run in runs], [verdict], ending)

    def test_run_that_was_told_to_stop_is_no_success(self) -> None:
        for _ in range(2):
            with self.assertRaises(Lost), Lock(self.name, once=600, once_retry=True) as lock:
                self.break_lock()
                self.assertTrue(lock.lost.wait(PATIENCE))

    @tuned(_SHORT_PATIENCE=0.1)
    def test_grant_that_never_arrived_is_not_a_run(self) -> None:
        proxy = self.proxy(hang_at=b"locked 1")
        while proxy.running.is_set():
            self.assertRaises(Unavailable, Lock(self.name, 0.1, once=600, servers=proxy.address).acquire)
        proxy.running.set()
        self.await_table()
        with Lock(self.name, once=600) as lock:
            self.assertTrue(lock.held)

    def test_holder_that_is_cut_off_learns_of_its_limit(self) -> None:
        proxy = self.proxy()
        with self.assertRaisesRegex(Lost, "limit"), Lock(self.name, hold_limit=1, notice=0.1, servers=proxy.address) as lock:
            proxy.running.clear()
            self.assertTrue(lock.lost.wait(PATIENCE))
            self.await_table()
            proxy.running.set()

    def test_named_job_that_its_own_clock_has_ended_has_failed(self) -> None:
        for term, cause in (("hold_limit", "limit"), ("lease", "lease")):
            lock = Lock(f"{self.name}.{term}", once=600, **{term: 600})
            lock.acquire()
            clock = private("_lease_clock")
            with tuned(_lease_clock=lambda clock=clock: clock() + 1000):  # as after an outage, which the cluster does not count
                self.assertTrue(lock.lost.wait(PATIENCE))
            self.assertEqual(self.statuses(lock.name), [], "the hold must last until the release")
            self.assertRaisesRegex(Lost, cause, lock.release, status=0)
            self.assertEqual(self.statuses(lock.name), [76], term)

    def test_wrong_options_are_refused(self) -> None:
        for option in ("once", "hold_limit"):
            for value in (0, -1, True, float("nan"), float("inf")):
                self.assertRaisesRegex(ValueError, option, Lock, self.name, **{option: value})
        for option in ("shared", "slots", "take", "replace", "reentrant"):
            self.assertRaisesRegex(ValueError, "once", Lock, self.name, once=1, **{option: 1})
        self.assertRaisesRegex(ValueError, "once", Lock, any_of("a", "b"), once=1)
        self.assertRaisesRegex(ValueError, "once", Lock, self.name, once_retry=True)
