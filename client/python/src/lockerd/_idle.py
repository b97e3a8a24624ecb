"""The connections that wait for the next request.

A TLS handshake costs more than a lock. So Python releases a lock on the hold's connection, and keeps that for the next
request. lockerd.holders uses the same connections. The client keeps up to 16 idle connections and threads for 2 s.
These connections count towards the user's quota. DNS answers are cached for a second.

- An idle connection only replaces a new one to the same address, with the same certificate and the same user. So it
  never changes the choice of a server.
- The server greets again for each request. Earlier lines are dropped, and without a greeting the client soon opens a
  new connection.
- A connection is closed after an error, a loss, a late answer or a wait that has ended without a grant.
- After 30 s, it serves no further request, because a node checks a certificate only at the handshake.
- uWSGI's master keeps none, nor does a worker without threads, in which nothing would close it.

A release must wake the hold's thread, which polls the connection. A pipe would cost further descriptors for each hold.
So the releasing thread sends a line that the server answers. If that takes 0.1 s, it shuts the connection down, and the
release takes a new one.
"""

from __future__ import annotations

import _thread
import math
import os
import threading
import time

from ._config import _Address, _Cluster
from ._connection import _Connection, _identity
from ._threads import _is_green, _may_leave_threads, _rest, _start_thread
from ._times import _IDLE_TIME, _REUSE_TIME, _TICK, _now

_MAX_IDLE = 16


class _Idle:
    """The idle connections of this process. While it has any, a thread closes each after _IDLE_TIME."""

    def __init__(self) -> None:
        self._conns: dict[_Connection, float] = {}  # each with the end of its time, the latest last
        self._mutex = threading.Lock()  # nothing blocks under it, so it also suits greenlets
        self._swept = self._ended = False

    def keep(self, conn: _Connection) -> None:
        """Takes over a connection whose request is over, and closes it unless it can serve another."""
        with self._mutex:
            now = _now()
            end = min(now + _IDLE_TIME, conn.opened + _REUSE_TIME)
            has_room = len(self._conns) < _MAX_IDLE and not self._ended and _may_leave_threads()
            if has_room and conn.is_sound() and now < end and self._start_sweeper():
                self._conns[conn] = end
                return
        conn.close()

    def take(self, address: _Address, cluster: _Cluster) -> _Connection | None:
        """Returns the latest connection that a server would treat like a new one."""
        if not self._conns:
            return None
        identity = _identity(address, cluster, cluster.user)
        while True:
            with self._mutex:
                conn = next((conn for conn in reversed(self._conns) if conn.identity == identity), None)
                if not conn:
                    return None
                is_fresh = _now() < self._conns.pop(conn)  # the sweeper may have been unable to run
            if is_fresh and conn.adopt(cluster):
                return conn
            conn.abandon()

    def close(self, until: float = math.inf) -> None:
        """Closes the connections whose time ends before this one."""
        with self._mutex:
            due = [conn for conn, end in self._conns.items() if end <= until]
            for conn in due:
                del self._conns[conn]
        for conn in due:
            conn.abandon()

    def end(self) -> None:
        """The interpreter would close the sockets' numbers, even if those belong to other files by then."""
        self._ended = True
        self.close()

    def leave_parent(self) -> None:
        """Only for the child of a fork, in which the mutex may be locked for ever."""
        conns, self._conns, self._mutex, self._swept = self._conns, {}, threading.Lock(), False
        for conn in conns:
            conn.abandon()

    def _start_sweeper(self) -> bool:
        try:
            if not self._swept:
                _start_thread(self._sweep, os.getpid())
        except RuntimeError:  # there are too many threads, or the program is ending
            return False
        self._swept = True
        return True

    def _sweep(self, pid: int) -> None:
        bell = _thread.allocate_lock()
        bell.acquire()
        try:
            while pid == os.getpid():  # a greenlet survives a fork
                self.close(_now())
                with self._mutex:
                    self._swept = bool(self._conns)
                    if not self._swept:
                        return
                    seconds = min(max(min(self._conns.values()) - _now(), 0), _TICK)
                if _is_green():
                    time.sleep(seconds)
                else:
                    _rest(bell, seconds)
        except (KeyboardInterrupt, SystemExit):  # see _Request.run
            self._swept = False
            self.close()
            raise


_idle = _Idle()
