"""A program that has run out of descriptors, or out of servers."""

import contextlib
import os
import pathlib
import socket
import tempfile
from typing import Iterator
from unittest import mock

from support import NODE, PATIENCE, Case, in_thread, tuned

from lockerd import Error, Lock, Unavailable


class Descriptors(Case):
    def test_release_is_confirmed_at_the_limit(self) -> None:
        program = self.program("""
            import contextlib, resource
            resource.setrlimit(resource.RLIMIT_NOFILE, (40, 40))
            with lockerd.Lock(name), contextlib.suppress(OSError):
                while True:
                    os.dup(0)
            print("released", flush=True)
            input()
        """)
        self.assertEqual((program.stdout.readline(), self.table()), ("released\n", []))

    def test_release_is_confirmed_over_a_unix_socket(self) -> None:
        with tempfile.TemporaryDirectory(dir="/tmp") as folder:
            proxy = self.proxy(path=folder + "/node")
            with mock.patch.dict(os.environ, IPCLOCKER_HOST=proxy.address):
                self.test_release_is_confirmed_at_the_limit()

    def test_lock_comes_free_although_no_descriptor_does(self) -> None:
        program = self.program("""
            import contextlib, resource
            with contextlib.suppress(lockerd.Unavailable), lockerd.Lock(name):
                resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))
                print("held", flush=True)
            input()
        """)
        self.assertEqual(program.stdout.readline(), "held\n")
        self.await_table()
        self.assertIsNone(program.poll())


class ChangedServers(Case):
    @contextlib.contextmanager
    def configured(self, server: str = "") -> Iterator[pathlib.Path]:
        """Yields a client.toml. By default it names the socket "old" beside it."""
        with tempfile.TemporaryDirectory(dir="/tmp") as folder:
            file = pathlib.Path(folder, "client.toml")
            file.write_text(f'servers = ["{server or file.with_name("old")}"]')
            with mock.patch.dict(os.environ, LOCKERD_CLIENT_CONFIG=str(file), IPCLOCKER_HOST=""):
                yield file

    def test_old_lock_finds_the_new_servers(self) -> None:
        for server in ("", self.proxy(hang_at=b"VERSION").address):
            with self.configured(server) as file:
                lock = Lock(self.name, PATIENCE)
                file.write_text(f'servers = ["{NODE}"]')
                with lock, Lock(self.name, 0, reentrant=True):
                    self.assertEqual(self.table(), ["hold"])

    def test_release_finds_the_new_servers(self) -> None:
        old = self.proxy()
        with self.configured(old.address) as file, Lock(self.name):
            old.running.clear()
            file.write_text(f'servers = ["{NODE}"]')
        self.assertEqual(self.table(), [])

    def test_wrong_file_changes_nothing(self) -> None:
        for text in ("", "servers = ["):
            with self.configured() as file:
                lock = Lock(self.name, PATIENCE)
                file.write_text(text)
                with tuned(_SHORT_PATIENCE=0.2):
                    self.assertRaises(Unavailable, lock.acquire, timeout=0)
                self.proxy(path=str(file.with_name("old")))
                self.assertEqual(lock(self.table)(), ["hold"])

    @tuned(_SHORT_PATIENCE=0.2)
    def test_option_still_wins_over_the_file(self) -> None:
        with self.configured(NODE) as file:
            self.assertRaises(Unavailable, Lock(self.name, 0, servers=str(file.with_name("none"))).acquire)

    def test_http_port_is_named(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:

            def serve() -> None:
                while True:
                    conn = server.accept()[0]
                    self.addCleanup(conn.close)
                    conn.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

            in_thread(serve)
            self.assertRaisesRegex(Error, "HTTP port", Lock(self.name, servers=f"127.0.0.1:{server.getsockname()[1]}").acquire)
            server.shutdown(socket.SHUT_RDWR)
