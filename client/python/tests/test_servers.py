"""Servers that hang at a chosen point of the conversation."""

import contextlib
import random
import socket
import socketserver
import tempfile
import time
from unittest import mock

from support import NODE, PATIENCE, Case, in_thread, private, tuned, wait_for

from lockerd import Busy, Error, Lock, Lost, Unavailable


class Servers(Case):
    def setUp(self):
        super().setUp()
        private("_failures").clear()
        brief = tuned(_IDLE_TIME=0.1)  # many tests wait for the end of all connections
        brief.__enter__()
        self.addCleanup(brief.__exit__, None, None, None)

    def resume(self, proxy):
        proxy.running.set()
        wait_for(lambda: proxy.finished == proxy.accepted)

    @tuned(_CONNECT_TIME=1000, _ANSWER_TIME=1000)
    def test_hung_server_is_passed_over_and_does_no_harm_later(self):
        for point in (b"VERSION", b"\nLOCK", b"locked 1", b"UNLOCK", b"locked 0"):
            private("_failures").clear()
            proxy = self.proxy(hang_at=point)
            with self.subTest(point), Lock(self.name, PATIENCE, servers=[proxy.address, NODE]):
                if not proxy.running.is_set():
                    self.resume(proxy)
                self.assertEqual(self.table(), ["hold"])
            self.resume(proxy)
            self.assertEqual(self.table(), [])

    @tuned(_STAGGER=1, _ANSWER_TIME=1)
    def test_lock_is_not_repeated_while_the_cluster_is_busy(self) -> None:
        busy, other = self.proxy(hang_at=b"\nprogress 1\n", says=b"alive 60\n"), self.proxy()
        job = in_thread(Lock(self.name, servers=[busy.address, other.address])(self.table))
        wait_for(lambda: not busy.running.is_set())
        time.sleep(2)  # both timeouts pass
        busy.running.set()
        self.assertEqual(job.result(PATIENCE), ["hold"])
        self.assertEqual((busy.locks, other.locks), (1, 0))

    def test_busy_server_that_falls_silent_is_passed_over(self) -> None:
        busy = self.proxy(hang_at=b"\nLOCK", says=b"alive 0.1\n")
        with Lock(self.name, PATIENCE, servers=[busy.address, NODE]):
            self.assertEqual(self.table(), ["hold"])

    def test_failed_server_goes_to_the_end(self):
        proxy = self.proxy(hang_at=b"VERSION")
        Lock(self.name, servers=[proxy.address, NODE])(self.table)()
        before = proxy.accepted
        with tuned(_STAGGER=5):
            Lock(self.name, servers=[proxy.address, NODE])(self.table)()
        self.assertEqual(proxy.accepted, before)

    @tuned(_HOME_PATIENCE=PATIENCE)
    def test_short_stall_of_the_agent_sends_nobody_to_a_server(self):
        agent, server = self.proxy(), self.proxy()
        servers = [agent.address.replace("127.0.0.1", "localhost"), server.address]
        with tuned(_STAGGER=1), Lock(self.name, servers=servers):
            jobs = [in_thread(Lock(self.name, servers=servers)(self.table))]
            self.await_table("hold", "waiter")
            agent.running.clear()
            jobs.append(in_thread(Lock(self.name, servers=servers)(self.table)))
            time.sleep(1.5)
            agent.running.set()
        for job in jobs:
            job.result(PATIENCE)
        self.assertEqual(server.accepted, 0)

    @tuned(_HOME_PATIENCE=0.5, _HOME_PAUSE=0.2)
    def test_holder_and_waiter_return_to_the_agent(self):
        agent, server = self.proxy(hang_at=b"VERSION"), self.proxy()
        servers = [agent.address.replace("127.0.0.1", "localhost"), server.address]
        with Lock(self.name, servers=servers):
            job = in_thread(Lock(self.name, servers=servers)(self.table))
            self.await_table("hold", "waiter")
            agent.running.set()
            wait_for(lambda: server.finished == server.accepted)
            self.assertEqual(self.table(), ["hold", "waiter"])
        job.result(PATIENCE)

    def test_slow_servers_grant_one_hold(self):
        proxies = [self.proxy(delay=lambda: random.uniform(0, 0.03)) for _ in range(3)]
        with tuned(_STAGGER=0.002):
            for _ in range(5):
                with Lock(self.name, 0, servers=[p.address for p in proxies]):
                    wait_for(lambda: sum(p.accepted - p.finished for p in proxies) == 1)
                    self.assertEqual(self.table(), ["hold"])
        self.assertEqual(self.table(), [])

    def test_waiter_leaves_a_hung_server_and_keeps_its_place(self):
        proxy = self.proxy()
        first, second = Lock(self.name, servers=[proxy.address, NODE]), Lock(self.name)
        with Lock(self.name):
            early = in_thread(first(lambda: first.fence))
            self.await_table("hold", "waiter")
            late = in_thread(second(lambda: second.fence))
            self.await_table("hold", "waiter", "waiter")
            proxy.running.clear()
        self.assertLess(early.result(PATIENCE), late.result(PATIENCE))

    def test_waiter_needs_no_second_connection(self) -> None:
        proxy = self.proxy()
        with Lock(self.name), tuned(_STAGGER=PATIENCE):
            job = in_thread(Lock(self.name, servers=[proxy.address, NODE])(self.table))
            self.await_table("hold", "waiter")
            time.sleep(1)  # without news, a probe would be open from now on
            wait_for(lambda: proxy.accepted - proxy.finished == 1)
        job.result(PATIENCE)

    def test_waiter_leaves_a_server_without_a_leader(self):
        answers = {"VERSION": "proto 2 cut\nversion 1", "LOCK": "print_waiting ann", "PING": "pong"}
        answers["STATUS"] = "locked 0\nerror no_leader\n"

        class CutOff(socketserver.StreamRequestHandler):
            def handle(self):
                with contextlib.suppress(ConnectionResetError):
                    for line in self.rfile:
                        if answer := answers.get(line.decode().strip()):
                            self.wfile.write(f"{answer}\n".encode())

        with socketserver.ThreadingTCPServer(("127.0.0.1", 0), CutOff) as server:
            in_thread(lambda: server.serve_forever(0.02))
            with Lock(self.name, PATIENCE, servers=[f"127.0.0.1:{server.server_address[1]}", NODE]):
                self.assertEqual(self.table(), ["hold"])
            server.shutdown()

    @tuned(_SHORT_PATIENCE=0.1)
    def test_withdrawal_goes_on_after_the_error(self):
        proxy = self.proxy(hang_at=b"locked 1")
        while proxy.running.is_set():
            self.assertRaises(Unavailable, Lock(self.name, 0.1, servers=proxy.address).acquire)
        self.assertEqual(self.table(), ["hold"])
        proxy.running.set()
        self.await_table()

    def test_release_goes_on_after_the_error(self):
        proxy = self.proxy()
        lock = Lock(self.name, servers=proxy.address)
        lock.acquire()
        proxy.running.clear()
        with tuned(_PATIENCE=0.1):
            self.assertRaises(Unavailable, lock.release)
            self.assertRaises(Unavailable, lock.release)
        proxy.running.set()
        self.await_table()
        lock.release()

    def test_lease_survives_one_server_but_not_all(self):
        proxy = self.proxy()
        with Lock(self.name + "a", lease=5, servers=[proxy.address, NODE]) as lucky:
            with self.assertRaisesRegex(Lost, "lease"), Lock(self.name + "b", lease=5, servers=proxy.address) as cut_off:
                proxy.running.clear()
                with Lock(cut_off.name, PATIENCE):
                    self.assertTrue(cut_off.lost.is_set())
            self.assertRaises(Busy, Lock(lucky.name, 0).acquire)

    def test_delayed_grant_of_an_expired_lease_is_not_used(self):
        proxy = self.proxy(hang_at=b"print_obtained")
        lock = Lock(self.name, lease=3, servers=proxy.address)
        with Lock(self.name):
            waiter = in_thread(lock(lambda: lock.fence))
            self.await_table("hold", "waiter")
        with Lock(self.name) as later:
            fence = later.fence
            proxy.running.set()
        self.assertGreater(waiter.result(PATIENCE), fence)

    def test_slow_name_does_not_delay_the_next_server(self):
        real = socket.getaddrinfo

        def lookup(host, *args, **kwargs):
            return time.sleep(10 * PATIENCE) if host == b"slow.invalid" else real(host, *args, **kwargs)

        with mock.patch("socket.getaddrinfo", lookup), Lock(self.name, PATIENCE, servers=["slow.invalid", NODE]):
            self.assertEqual(self.table(), ["hold"])

    def test_address_families_alternate(self) -> None:
        found = [(socket.AF_INET6, 0, 0, "", (f"2001:db8::{n}", 1, 0, 0)) for n in (1, 2, 3)]
        name = private("_Name")(("locks.invalid", 1))
        with mock.patch("socket.getaddrinfo", return_value=[*found, (socket.AF_INET, 0, 0, "", ("192.0.2.1", 1))]):
            name.refresh()
            name.lookup.result()
        self.assertEqual([host for host, _ in name.addresses], ["2001:db8::1", "192.0.2.1", "2001:db8::2", "2001:db8::3"])

    @tuned(_HOME_PAUSE=0.2)
    def test_holder_moves_to_the_socket_of_its_host_when_that_appears(self) -> None:
        server = self.proxy()
        with tempfile.TemporaryDirectory(dir="/tmp") as folder, Lock(self.name, servers=[f"{folder}/s", server.address]):
            self.proxy(path=f"{folder}/s")
            wait_for(lambda: server.finished == server.accepted)
            self.assertEqual(self.table(), ["hold"])

    def test_learned_servers_are_checked_and_bounded(self) -> None:
        cluster = private("_find_cluster")("listed.invalid:1")
        cluster.learn("/run/s a/b:1 :1 0.0.0.0:1 [::]:1 a a:0 a:99999 \udcff:1 listed.invalid:1 [2001:db8::1]:2 b.invalid:3")
        self.assertEqual(cluster.learned(), [("2001:db8::1", 2), ("b.invalid", 3)])
        cluster.learn(" ".join(f"c.invalid:{port}" for port in range(1, 1000)))
        self.assertEqual(len(cluster.learned()), 64)

    def test_server_of_ipc_locker_is_refused(self):
        with socket.create_server(("127.0.0.1", 0)) as server:
            call = in_thread(Lock(self.name, servers=f"127.0.0.1:{server.getsockname()[1]}").acquire)
            for _ in ("tie", "request"):
                conn = server.accept()[0]
                self.addCleanup(conn.close)
                conn.sendall(b"version 1.502 1\n\n")
            self.assertRaisesRegex(Error, "IPC::Locker", call.result, PATIENCE)
