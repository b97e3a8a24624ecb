"""Helpers of the tests. systest/python_test.go starts a node, sets IPCLOCKER_HOST, and runs the tests."""

import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import textwrap
import threading
import time
import unittest
from concurrent.futures import Future
from typing import Any, Iterator
from unittest import mock

import lockerd

PATIENCE = 60  # only a test that fails waits this long
NODE = os.environ["IPCLOCKER_HOST"]


def modules_with(name: str) -> list:
    """Returns the modules that have a private name, in the package or in the single file."""
    found = [m for key, m in sys.modules.copy().items() if key.partition(".")[0] == lockerd.__name__ and hasattr(m, name)]
    assert found, f"the client has no {name}"
    return found


def private(name: str) -> Any:
    return getattr(modules_with(name)[0], name)


@contextlib.contextmanager
def tuned(**constants: object) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for name, value in constants.items():
            for module in modules_with(name):
                stack.enter_context(mock.patch.object(module, name, value))
        yield


def connect():
    host, port = NODE.split(":")
    return socket.create_connection((host, int(port)), PATIENCE)


def ask(request):
    """Returns the lines of the node's answer, without help from the client under test."""
    with connect() as conn, conn.makefile() as answer:
        conn.sendall(f"proto 2\nuser judge\n{request}\nEOF\n".encode())
        return [line.rstrip("\n").partition(" ")[::2] for line in answer]


def wait_for(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the condition never came true"
        time.sleep(0.005)


def count_threads():
    """On Linux, this also counts the threads that have yet to run their first line, or have run their last."""
    return len(os.listdir("/proc/self/task") if sys.platform == "linux" else sys._current_frames())


def in_thread(function):
    future = Future()

    def run():
        try:
            future.set_result(function())
        except BaseException as e:
            future.set_exception(e)

    threading.Thread(target=run, daemon=True).start()
    return future


class Case(unittest.TestCase):
    _preamble = ""

    def setUp(self):
        self.name = f"{self.id()}.{os.getpid()}"

    def table(self):
        """Returns "hold" or "waiter" for each request whose lock begins with this test's name."""
        lines = [(kind, json.loads(text)) for kind, text in ask("HOLDS") if kind in ("hold", "waiter")]
        return [kind for kind, entry in lines if entry["locks"][0].startswith(self.name)]

    def await_table(self, *kinds):
        wait_for(lambda: self.table() == list(kinds))

    def break_lock(self):
        """Returns when the break has arrived. Its answer waits for the holder's release."""
        answer = in_thread(lambda: ask(f"locks {self.name}\nBREAK_LOCK"))
        wait_for(lambda: answer.done() or any('"ending"' in text and self.name in text for _, text in ask("HOLDS")))

    def hide_forks(self) -> None:
        """Lets os.fork run no hooks in the test's further programs, like a fork in C.

        A real one would leave the interpreter's own records of the other threads in the child, which can crash it.
        """
        self._preamble = "import os; os.register_at_fork = lambda **hooks: None; "

    def program(self, text):
        """Starts a Python program, in which lockerd and name are defined."""
        text = f"{self._preamble}import lockerd, os, sys\nname = {self.name!r}\n{textwrap.dedent(text)}"
        pipe = subprocess.PIPE
        process = subprocess.Popen([sys.executable, "-c", text], stdin=pipe, stdout=pipe, text=True)
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.send_signal, signal.SIGKILL)
        return process

    def proxy(self, **options):
        proxy = Proxy(**options)
        self.addCleanup(proxy.close)
        return proxy


class Proxy:
    """Another address of the node. While it hangs, it delivers nothing, not even the end of a connection."""

    def __init__(self, hang_at=None, delay=lambda: 0, path=None, says: bytes = b""):
        self.running = threading.Event()
        self.running.set()
        self.accepted = self.finished = 0
        self._hang_at, self._delay = hang_at, delay
        self._says = says  # to the client, when the proxy begins to hang
        self.locks = 0
        self._clients, self._forgotten, self._late = set(), set(), None
        self._listener = socket.create_server(path, family=socket.AF_UNIX) if path else socket.create_server(("127.0.0.1", 0))
        self.address = path or f"127.0.0.1:{self._listener.getsockname()[1]}"
        in_thread(self._accept)

    def close(self):
        self.running.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def say(self, text: bytes, before: bytes = b""):
        """Sends a text to all clients now, or to one just before the node gets a request with these bytes."""
        if before:
            self._late = text, before
        for client in () if before else self._clients.copy():
            with contextlib.suppress(OSError):
                client.sendall(text)

    def hang_up(self):
        for client in self._clients.copy():
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)
        wait_for(lambda: self.finished == self.accepted)

    def forget(self):
        """Drops all further data of the present connections, as a firewall does after a restart."""
        self._forgotten |= self._clients

    def _accept(self):
        while True:
            client, _ = self._listener.accept()
            self.accepted += 1
            self._clients.add(client)
            threading.Thread(target=self._copy, args=(client,), daemon=True).start()

    def _copy(self, client):
        with client, connect() as node, contextlib.suppress(OSError):
            if client.family != socket.AF_UNIX:
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            data = True
            while data:
                source = select.select([client, node], [], [])[0][0]
                data = source.recv(65536)
                if client in self._forgotten:
                    continue
                if self._late and self._late[1] in data:
                    client.sendall(self._late[0])
                    self._late = None
                self.locks += data.count(b"\nLOCK\n")
                if self._hang_at and self._hang_at in data:
                    self._hang_at = None
                    self.running.clear()
                    if self._says:
                        client.sendall(self._says)
                self.running.wait()
                time.sleep(self._delay())
                (node if source is client else client).sendall(data)
        self._clients.discard(client)
        self.finished += 1
