"""One connection serves many requests, and none of them notices that."""

import contextlib
import json
import os
import pathlib
import socket
import sys
import tempfile
import time
import types
import unittest
from unittest import mock

from support import NODE, PATIENCE, Case, ask, in_thread, private, tuned, wait_for

from lockerd import Busy, Lock, Lost, Unavailable, all_of, holders

# On a busy machine, the client must not give up a connection because it is slow.
PATIENT = dict.fromkeys(
    ["_STAGGER", "_ALARM_TIME", "_IDLE_TIME", "_REUSE_TIME", "_FRESH_TIME", "_TIE_WAIT", "_PROBE_TIME"], PATIENCE
)


class ReuseCase(Case):
    def setUp(self) -> None:
        super().setUp()
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        stack.enter_context(tuned(**PATIENT))
        stack.callback(private("_idle").close)
        private("_idle").close()
        private("_failures").clear()
        self.way = self.proxy()
        self.use()
        self.before = self.way.accepted

    def lock(self, *args, **options) -> Lock:
        return Lock(*(args or [self.name]), servers=self.way.address, **options)

    def use(self, **options) -> None:
        with self.lock(**options):
            pass

    def opened(self) -> int:
        return self.way.accepted - self.before

    def patient_program(self, text: str):
        start = f"import support, time; tuning = support.tuned(**{PATIENT}); tuning.__enter__()"
        with mock.patch.dict(os.environ, IPCLOCKER_HOST=self.way.address):
            return self.program(f"\n            {start}{text}")


class Connections(ReuseCase):
    """These tests do not look into the conversation, so they also run with TLS."""

    def test_locks_and_failed_tries_share_one_connection(self) -> None:
        for _ in range(3):
            self.use()
            with Lock(self.name):
                self.assertRaises(Busy, self.lock(timeout=0).acquire)
        self.assertEqual((self.opened(), self.table()), (0, []))

    def test_questions_and_locks_share_one_connection(self) -> None:
        for _ in range(3):
            with Lock(self.name) as lock:
                self.assertEqual([h.fence for h in holders(self.name, servers=self.way.address)], [lock.fence])
            self.assertEqual(holders(self.name, servers=self.way.address), [])
            self.use(slots=2, lease=600)
        self.assertEqual(self.opened(), 0)

    def test_long_hold_is_released_on_its_connection_at_once(self) -> None:
        # Only the release itself can wake the holder's thread here.
        program = self.patient_program("""
            with support.tuned(_TICK=1000, _PING_INTERVAL=1000, _NAP_TIME=0):
                for _ in range(3):
                    with lockerd.Lock(name):
                        time.sleep(0.1)
                    print(flush=True)
                    input()""")
        counts = []
        for _ in range(3):
            self.assertEqual((program.stdout.readline(), self.table()), ("\n", []))
            counts.append(self.opened())
            print(file=program.stdin, flush=True)
        self.assertEqual(len(set(counts)), 1, counts)

    def test_release_may_cross_pings(self) -> None:
        with tuned(_PING_INTERVAL=0.0005, _NAP_TIME=0):
            for i in range(30):
                with self.lock(f"{self.name}.{i}", lease=600):
                    time.sleep(i / 5000)
        self.assertEqual((self.opened(), self.table()), (0, []))

    def test_another_user_gets_another_connection_and_asks_for_its_own_tie(self) -> None:
        for count, (name, value) in enumerate({"geteuid": 4711, "getegid": 4711, "getgroups": [4711]}.items(), 1):
            with mock.patch.object(os, name, return_value=value):
                self.use()
            self.assertEqual(self.opened(), 2 * count, name)

    def test_old_connection_serves_no_further_request(self) -> None:
        with tuned(_REUSE_TIME=0):
            self.use()
            self.use()
        self.assertEqual(self.opened(), 1)

    def test_connection_that_grows_old_while_idle_serves_no_further_request(self) -> None:
        private("_idle").close()
        with tuned(_REUSE_TIME=0.3):
            self.use()
            time.sleep(0.3)
            self.use()
        self.assertEqual(self.opened(), 2)

    def test_worker_of_uwsgi_keeps_a_connection_only_with_threads(self) -> None:
        for has_threads, opened in ((1, 0), (0, 1)):
            with mock.patch.dict(sys.modules, uwsgi=types.SimpleNamespace(worker_id=lambda: 1, has_threads=has_threads)):
                self.use()
                self.use()
            self.assertEqual(self.opened(), opened)
        wait_for(lambda: self.way.finished == self.way.accepted)

    def test_alarm_does_not_hide_a_fault_that_another_thread_finds(self) -> None:
        (conn,) = private("_idle")._conns
        conn.lend_to(self)
        conn.set_alarm()

        def send(data: bytes, flags: int) -> int:
            conn.spoiled = True
            return len(data)

        with mock.patch.object(socket.socket, "send", side_effect=send):
            conn.wake(self, True)
        self.assertEqual((conn.reclaim(), conn.is_sound()), (False, False))

    def test_connection_with_half_an_alarm_serves_no_further_request(self) -> None:
        (conn,) = private("_idle")._conns
        conn.lend_to(self)
        conn.set_alarm()
        with mock.patch.object(socket.socket, "send", return_value=1):
            conn.wake(self, True)
        self.assertEqual((conn.reclaim(), conn.is_sound()), (False, False))

    def test_connection_that_the_server_has_closed_is_no_failure(self) -> None:
        self.way.hang_up()
        with self.lock(timeout=0):
            self.assertEqual((self.opened(), private("_failures")), (1, {}))

    def test_forgotten_connection_delays_neither_a_try_nor_a_release(self) -> None:
        endless = dict.fromkeys(["_CONNECT_TIME", "_ANSWER_TIME", "_HOME_PATIENCE", "_PING_INTERVAL"], 1000)
        with tuned(_STAGGER=0.05, _ALARM_TIME=0.05, **endless):
            for host in ("127.0.0.1", "localhost"):
                lock = Lock(self.name, 0, servers=self.way.address.replace("127.0.0.1", host))
                for seconds, fresh in ((0, PATIENCE), (0.1, 0)):
                    self.way.forget()
                    with tuned(_FRESH_TIME=fresh):
                        in_thread(lock.acquire).result(PATIENCE)
                    time.sleep(seconds)
                    self.way.forget()
                    lock.release()
                    self.assertEqual(self.table(), [])

    def test_idle_connections_and_threads_end_soon(self) -> None:
        private("_idle").close()
        with mock.patch.dict(os.environ, IPCLOCKER_HOST=self.way.address):
            program = self.program("""
                import contextlib, support
                with support.tuned(_IDLE_TIME=0.2, _TIE_IDLE=0):
                    with contextlib.ExitStack() as stack:
                        for _ in range(3):
                            stack.enter_context(lockerd.Lock(name, shared=True))
                    support.wait_for(lambda: not support.private("_started"))
                print(flush=True)
                input()""")
        self.assertEqual(program.stdout.readline(), "\n")
        wait_for(lambda: self.way.finished == self.way.accepted)

    def test_only_a_few_connections_stay(self) -> None:
        with tuned(_MAX_IDLE=2), contextlib.ExitStack() as stack:
            for _ in range(5):
                stack.enter_context(self.lock(shared=True))
        wait_for(lambda: self.way.accepted - self.way.finished == 2)


class Requests(ReuseCase):
    def hold(self) -> dict:
        """Returns what the cluster knows of this test's hold, without the fields that always differ."""
        (hold,) = [json.loads(text) for kind, text in ask("HOLDS") if kind == "hold" and self.name in text]
        return {key: value for key, value in hold.items() if key not in ("fence", "granted_ms_ago")}

    def test_no_setting_reaches_the_next_request(self) -> None:
        with Lock(self.name):
            plain = self.hold()
        for options in (
            {"lease": 600},
            {"shared": True},
            {"slots": 3, "take": 2},
            {"slots": {self.name + "pool": 2}},
            {"hold_limit": 600, "notice": 1, "priority": 5},
            {"user": "ann", "reason": "why", "job": "work"},
            {"once": 600},
            {"replace": 5},
            {"timeout": 0},
        ):
            with self.subTest(options):
                self.use(**options)
                with self.lock():
                    self.assertEqual(self.hold(), plain)
        with self.lock(all_of(self.name + "a", self.name + "b")):
            pass
        with Lock(self.name):
            self.assertRaises(Busy, self.lock(timeout=0).acquire)
            waiter = in_thread(self.lock()(self.hold))
            self.await_table("hold", "waiter")
        self.assertEqual((waiter.result(PATIENCE), self.opened()), (plain, 0))

    def test_no_late_answer_reaches_the_next_request(self) -> None:
        for late in (
            "lost {} broken ann",
            "ending {} limit",
            "pong",
            "alive 9",
            "owner ann\nlocked 1\nlockname {1}\nfence {0}\n\n",
            "owner ann\nlocked 0\n\n",
            "locked 0\nerror refused no\n\n",
        ):
            for before in (b"", b"\nLOCK", b"UNLOCK"):  # the line arrives at once, or crosses this request
                with self.subTest(late, before=before):
                    with self.lock() as lock:
                        former = lock.fence
                    self.way.say(f"{late}\n".format(former, self.name).encode(), before)
                    with self.lock() as lock:
                        self.assertGreater(lock.fence, former)
                    self.assertEqual((lock.lost.is_set(), self.table(), private("_failures")), (False, [], {}))

    def test_news_of_a_former_hold_ends_no_later_one(self) -> None:
        with self.lock() as lock:
            former = lock.fence
        with self.assertRaisesRegex(Lost, "broken"), self.lock() as lock:
            self.way.say(f"ending {former} limit\nlost {former} owner\n".encode())
            self.break_lock()
            self.assertTrue(lock.lost.wait(PATIENCE))
        self.assertEqual(self.opened(), 0)

    def test_connection_of_a_lost_hold_or_an_ended_wait_is_closed(self) -> None:
        with self.assertRaises(Lost), self.lock() as lock:
            self.break_lock()
            self.assertTrue(lock.lost.wait(PATIENCE))
        wait_for(lambda: self.way.finished == self.way.accepted)
        with Lock(self.name):
            self.assertRaises(Busy, self.lock(timeout=0.01).acquire)
            wait_for(lambda: self.way.finished == self.way.accepted)

    def test_silent_server_gets_no_lock_after_a_pause(self) -> None:
        self.way.running.clear()
        with tuned(_FRESH_TIME=0):
            self.assertRaises(Unavailable, self.lock(timeout=0.1).acquire)
        self.way.running.set()
        wait_for(lambda: self.way.finished == self.way.accepted)
        self.assertEqual(self.way.locks, 1)

    def test_program_returns_to_its_node(self) -> None:
        with tempfile.TemporaryDirectory(dir="/tmp") as folder, tuned(_STAGGER=1):
            lock = Lock(self.name, servers=[f"{folder}/s", self.way.address])
            lock(os.getpid)()
            home = self.proxy(path=f"{folder}/s")
            with tuned(_HOME_PAUSE=0):
                lock(os.getpid)()
            self.assertEqual(home.locks, 1)

    def test_job_that_may_be_saved_keeps_no_connection(self) -> None:
        with mock.patch.dict(os.environ, LOCKER_HOLDS=f"9000007:{'ab' * 16}/12/exclusive/ann saved"):
            self.use()
            holders(self.name, servers=self.way.address)
        wait_for(lambda: self.way.finished == self.way.accepted)

    def test_changed_file_counts_for_the_next_lock(self) -> None:
        other = self.proxy()
        for settle_time in (PATIENCE, -1):  # the file is new, or counts as old
            with tempfile.TemporaryDirectory() as folder, tuned(_SETTLE_TIME=settle_time, _LOOKUP_TIME=1e9):
                file, before = pathlib.Path(folder, "client.toml"), (self.way.locks, other.locks)
                with mock.patch.dict(os.environ, LOCKERD_CLIENT_CONFIG=str(file), IPCLOCKER_HOST=""):
                    for text in (f'"{self.way.address}"', f'["{other.address}"]'):
                        file.write_text(f"servers = {text}")
                        Lock(self.name)(os.getpid)()
                    os.environ["IPCLOCKER_HOST"] = NODE
                    Lock(self.name)(os.getpid)()
                    file.unlink()
                    self.assertRaises(ValueError, Lock, self.name)
                self.assertEqual((self.way.locks, other.locks), (before[0] + 1, before[1] + 1))


class Processes(ReuseCase):
    def test_forked_child_has_connections_and_threads_of_its_own(self) -> None:
        for in_c in (False, True):
            if in_c:
                self.hide_forks()
            program = self.patient_program("""
            def port():
                with lockerd.Lock(name) as lock:
                    return lock._turns.grant()._conn.socket.getsockname()
            first = port()
            support.wait_for(lambda: support.private("_spares"))
            if os.fork():
                os.wait()
                print(port() == first, flush=True)
            else:
                print(port() == first, flush=True)""")
            self.assertEqual(program.communicate(timeout=PATIENCE)[0], "False\nTrue\n")

    def test_idle_threads_end_before_the_interpreter(self) -> None:
        # Up to Python 3.13, a thread that woke later could crash the program.
        use, end = "lockerd.Lock(name)(os.getpid)()", "atexit._run_exitfuncs()"
        slow_start = "real = _thread.start_new_thread; _thread.start_new_thread = "
        slow_start += "lambda function, args: real(lambda: (time.sleep(0.2), function(*args)), ())"
        slow_end = "kind = support.private('_Request'); run = kind.run; kind.run = lambda r: (run(r), time.sleep(0.2))"
        hold = "lock = lockerd.Lock(name); lock.acquire()"
        for steps in (
            (use, end),
            (use, "time.sleep(0.1)", end),  # the threads fall asleep
            (slow_start, use, end),
            ("lockerd.holders(name)", end),
            (slow_end, hold, end, "lock.release()"),  # as in a later exit handler
            (slow_end, "asyncio.run(use_in_task(atexit._run_exitfuncs))"),
        ):
            program = self.patient_program(f"""
            import _thread, asyncio, atexit
            async def use_in_task(work):
                async with lockerd.Lock(name):
                    work()
            with support.tuned(_TICK=2 * support.PATIENCE):
                {"; ".join(steps)}
                print(support.count_threads())""")
            self.assertEqual(program.communicate(timeout=PATIENCE)[0], "1\n", steps)

    def test_exit_does_not_wait_for_a_thread_that_hangs(self) -> None:
        program = self.patient_program("""
            import threading
            lockerd.Lock(name)(os.getpid)()
            hangs = threading.Event()  # as on the file server of a certificate
            support.private("_Family")._step = lambda _: (hangs.set(), time.sleep(10 * support.PATIENCE))
            print(hangs.wait(support.PATIENCE))""")
        self.assertEqual(program.communicate(timeout=PATIENCE)[0], "True\n")

    def test_exit_does_not_wait_for_a_lookup_that_hangs(self) -> None:
        program = self.patient_program("""
            import atexit, socket, threading
            hangs = threading.Event()
            socket.getaddrinfo = lambda *_: (hangs.set(), time.sleep(10 * support.PATIENCE))
            support.private("_Name")(("hangs.test", 1)).refresh()
            with support.tuned(_TICK=2 * support.PATIENCE):
                print(hangs.wait(support.PATIENCE))
                atexit._run_exitfuncs()""")
        self.assertEqual(program.communicate(timeout=PATIENCE)[0], "True\n")

    def test_socket_without_an_inode_is_used_again(self) -> None:
        private("_idle").close()
        with tuned(_SO_COOKIE=0), mock.patch.object(os, "fstat", return_value=os.stat_result([0] * 10)):
            self.use()
            self.use()
        self.assertEqual(self.opened(), 1)

    def test_daemon_that_closes_all_descriptors_keeps_its_new_files(self) -> None:
        use = "lockerd.Lock(name)(os.getpid)()"
        close = "support.private('_idle').close()"
        no_inodes = "real = os.fstat; os.fstat = lambda fd: os.stat_result((real(fd)[0], 0, *real(fd)[2:]))"
        no_inodes += "; support.modules_with('_SO_COOKIE')[0]._SO_COOKIE = 0"
        for first, then in (("pass", use), ("pass", close), ("pass", "pass"), (no_inodes, use), (no_inodes, close)):
            program = self.patient_program(f"""
            import atexit, socket
            {first}
            {use}
            os.closerange(3, 100)
            pairs = [socket.socketpair() for _ in range(4)]
            def check():
                for a, b in pairs:
                    a.send(b"a"), b.send(b"b")
                print([(a.recv(999), b.recv(999)) for a, b in pairs] == [(b"b", b"a")] * 4)
            {then}
            support.private("_close_idle")()
            check()""")
            self.assertEqual(program.communicate(timeout=PATIENCE)[0], "True\n", (first, then))

    @unittest.skipUnless(os.path.isdir("/proc/self/fd"), "it needs /proc")
    def test_hold_costs_one_descriptor(self) -> None:
        program = self.patient_program("""
            locks = [lockerd.Lock(name, shared=True) for _ in range(11)]
            count = lambda: (time.sleep(0.1), len(os.listdir("/proc/self/fd")))[1]
            locks.pop().acquire()
            before = count()
            for lock in locks:
                lock.acquire()
            print(count() - before)""")
        self.assertLessEqual(int(program.communicate(timeout=PATIENCE)[0]), 10)

    def test_idle_connections_give_way_at_the_limit_on_open_files(self) -> None:
        program = self.patient_program(f"""
            import contextlib, resource
            resource.setrlimit(resource.RLIMIT_NOFILE, (40, 40))
            there = lockerd.Lock(name, servers="{NODE}")
            there(os.getpid)()
            support.private("_idle").close()
            lockerd.Lock(name)(os.getpid)()
            with contextlib.suppress(OSError):
                while True:
                    os.dup(0)
            print(there.acquire(timeout=10) > 0)""")
        self.assertEqual(program.communicate(timeout=PATIENCE)[0], "True\n")

    def test_process_that_continues_from_a_checkpoint_names_its_new_start(self) -> None:
        before = private("_process")()
        stat = f"{os.getpid()} (python) S{' 0' * 18} 987654321 0"
        real, fake = open, mock.mock_open(read_data=stat)
        with mock.patch("builtins.open", lambda path, *a, **k: (fake if path == "/proc/self/stat" else real)(path, *a, **k)):
            with mock.patch.object(os, "stat", lambda path, stat=os.stat: stat("/proc/1" if path == "/proc/self" else path)):
                self.assertIn("start 98765", private("_process")())
        self.assertEqual(private("_process")(), before)
