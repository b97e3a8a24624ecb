"""A server takes the orderly end of a tied connection as the end of the program. Here the test is the server."""

import select
import socket
import subprocess
from typing import Tuple

from support import PATIENCE, Case

GRANT = "locked 1\nlockname a\nfence 7\n\n\n"
FORK = "os.fork() or (sys.stdin.read(), os._exit(0))"


class Tie(Case):
    def setUp(self) -> None:
        super().setUp()
        self.server = socket.create_server(("127.0.0.1", 0))
        self.server.settimeout(PATIENCE)
        self.addCleanup(self.server.close)

    def serve(self, verb: str, answer: str) -> Tuple[socket.socket, bool]:
        """Answers the next connection, and reports whether the client has tied it."""
        conn, client = self.server.accept()
        self.addCleanup(conn.close)
        conn.settimeout(PATIENCE)
        conn.sendall(b"proto 2 test\nversion 1\n\n")
        request = b""
        while not request.endswith(f"\n{verb}\n".encode()):
            request += conn.recv(4096) or self.fail(f"no {verb} in {request}")
        conn.sendall(answer.encode())
        return conn, f"\ntied 127.0.0.1:{client[1]} 127.0.0.1:{self.server.getsockname()[1]}\n".encode() in request

    def holder(self, work: str, has_child: bool = False) -> Tuple[subprocess.Popen, socket.socket]:
        holder = self.program(f"""
            import signal, subprocess, support
            with support.tuned(_PING_INTERVAL=1000, _SHORT_PATIENCE=1000, _CONNECT_TIME=1000):
                lock = lockerd.Lock("a", servers="127.0.0.1:{self.server.getsockname()[1]}")
                lock.acquire()
                {work}
                print(flush=True)
                signal.pause()""")
        conn, tied = self.serve("LOCK", GRANT)
        self.assertTrue(tied)
        if has_child:
            self.serve("ANCHOR", "locked 0\nerror elsewhere\n\n\n")
        self.assertEqual(holder.stdout.readline(), "\n")
        return holder, conn

    def assert_open(self, conn: socket.socket) -> None:
        self.assertEqual(select.select([conn], [], [], 0.1)[0], [])

    def test_living_holder_resets_its_connection_and_ties_the_next(self) -> None:
        _, conn = self.holder("pass")
        conn.sendall(b"moved\n")
        self.assertRaises(ConnectionResetError, conn.recv, 1)
        self.assertTrue(self.serve("RENEW", GRANT)[1])

    def test_exec_is_not_the_end(self) -> None:
        holder, conn = self.holder("os.execlp('sh', 'sh', '-c', 'echo; read x')")
        self.assert_open(conn)
        holder.kill()
        self.assertEqual(conn.recv(1), b"")

    def test_connection_ends_with_the_last_child(self) -> None:
        for work in (FORK, "os.fork() or os.execlp('cat', 'cat')", "child = subprocess.Popen('cat', pass_fds=[lock.fileno()])"):
            holder, conn = self.holder(work, has_child=True)
            holder.kill()
            holder.wait()
            self.assert_open(conn)
            holder.stdin.close()
            self.assertEqual(conn.recv(1), b"")

    def test_connection_that_a_child_lacks_is_not_tied(self) -> None:
        holder, conn = self.holder(FORK, has_child=True)
        conn.sendall(b"moved\n")
        self.assertFalse(self.serve("RENEW", GRANT)[1])
        holder.kill()
        holder.stdin.close()
        self.assertRaises(ConnectionResetError, conn.recv, 1)

    def test_kill_during_the_release_still_counts(self) -> None:
        holder, conn = self.holder("print(flush=True); lock.release()")
        self.serve("UNLOCK", "")
        self.assert_open(conn)
        holder.kill()
        self.assertEqual(conn.recv(1), b"")
