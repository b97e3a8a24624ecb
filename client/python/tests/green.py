"""Runs tests under gevent or eventlet: green.py LIBRARY early|late TEST..., where __main__ names the tests of this file.

With "late", the library patches Python after the import of lockerd, as the workers of gunicorn do.
"""

import importlib
import sys

LIBRARY, WHEN = sys.argv.pop(1), sys.argv.pop(1)
if WHEN == "late":
    importlib.import_module("lockerd")
green = importlib.import_module(LIBRARY)
if LIBRARY == "gevent":
    importlib.import_module("gevent.monkey").patch_all()
else:
    green.monkey_patch()

# ruff: noqa: E402
import os
import threading
import time
import unittest
from unittest import mock

from support import PATIENCE, Case, modules_with, private, tuned, wait_for

from lockerd import Busy, Lock


class Greenlets(Case):
    def test_greenlets_take_turns(self) -> None:
        common, seen = Lock(self.name), []

        def work(lock: Lock) -> None:
            with lock:
                seen.append(lock.fence)
                time.sleep(0.001)
                seen.append(lock.fence)

        for i in range(10):
            green.spawn(work, common if i % 2 else Lock(self.name))
        wait_for(lambda: len(seen) == 20)
        self.assertEqual((seen, len(set(seen))), (sorted(seen), 10))

    def test_timeout_of_the_library_withdraws_the_request(self) -> None:
        with Lock(self.name):
            with self.assertRaises(green.Timeout), green.Timeout(0.2):
                Lock(self.name, PATIENCE).acquire()
            self.await_table("hold")

    def test_another_greenlet_may_release(self) -> None:
        first = Lock(self.name)
        first.acquire()
        green.spawn(lambda: (self.await_table("hold", "waiter"), first.release()))
        with self.assertLogs("lockerd"), Lock(self.name):
            pass

    def test_on_lost_does_not_make_others_the_holder(self) -> None:
        told = threading.Event()
        green.spawn(Lock(self.name, on_lost=lambda _: told.set(), notice=0).acquire)
        self.await_table("hold")
        self.break_lock()
        self.assertTrue(told.wait(PATIENCE))
        self.assertIs(private("_caller")(), threading.current_thread())

    def test_greenlets_reuse_a_connection_also_after_a_long_hold(self) -> None:
        proxy, counts = self.proxy(), []
        with tuned(_STAGGER=PATIENCE, _ALARM_TIME=PATIENCE, _IDLE_TIME=PATIENCE, _TIE_WAIT=PATIENCE):
            for seconds in (0, 0, 0.1, 0):
                with Lock(self.name, servers=proxy.address):
                    time.sleep(seconds)
                counts.append(proxy.accepted)
        private("_idle").close()
        self.assertEqual(len(set(counts)), 1)

    def test_child_of_a_program_with_an_idle_connection_takes_locks(self) -> None:
        with tuned(_IDLE_TIME=PATIENCE):
            Lock(self.name)(os.getpid)()
        child = os.fork()
        if not child:
            Lock(self.name)(time.sleep)(1.2)  # until the copies of the parent's greenlets have woken
            os._exit(0)
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        self.assertEqual(Lock(self.name, 0)(self.table)(), ["hold"])

    def test_server_by_name(self) -> None:
        with Lock(self.name, 10, servers=self.proxy().address.replace("127.0.0.1", "localhost")) as lock:
            self.assertTrue(lock.held)

    def test_forked_child_runs_and_leaves_the_hold_alone(self) -> None:
        with Lock(self.name, lease=8) as lock:
            time.sleep(0.1)
            child = os.fork()
            if child:
                self.assertEqual(os.waitpid(child, 0)[1], 0)
                self.assertRaises(Busy, Lock(self.name, 0).acquire)
                self.break_lock()
                self.assertTrue(lock.lost.wait(PATIENCE))
                self.assertRaisesRegex(Exception, "broken", lock.release)
        if not child:
            time.sleep(1.2)  # until the copy of the request's greenlet has woken
            os._exit(0)

    def test_hold_survives_an_interrupt_in_its_greenlet(self) -> None:
        module = next(m for m in modules_with("_poll") if hasattr(m, "_Request"))
        with Lock(self.name):
            with self.assertRaises(KeyboardInterrupt), mock.patch.object(module, "_poll", side_effect=KeyboardInterrupt):
                time.sleep(PATIENCE)
            self.assertEqual(self.table(), ["hold"])
        self.assertEqual(self.table(), [])


unittest.main(module=None)
