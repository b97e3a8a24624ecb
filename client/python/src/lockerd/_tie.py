"""The evidence that a program on a host without a node has ended: see "tied" in docs/reference/protocol.md."""

from __future__ import annotations

import os
import threading

from ._connection import _Connection, _connections


class _Tie:
    """Ties one hold to its connection, which the kernel closes in order when the program ends.

    Every other close of a tied connection is a reset, which ends no hold. Children get a copy of one
    connection. They cannot follow to the next, so from then on no other connection may be tied.
    """

    def __init__(self) -> None:
        self._mutex = threading.RLock()
        self._conns: list[_Connection] = []
        self._extensible = True
        self._copy: int | None = None  # a plain descriptor, which no garbage collector closes in a child

    def setting(self, conn: _Connection) -> str:
        """Returns the line for a LOCK or a RENEW. A RENEW without the line unties the hold."""
        with self._mutex:
            if self._extensible and conn not in self._conns and not isinstance(conn.address, str):
                self._conns = [*_connections.intersection(self._conns), conn]
            return conn.tie() if conn in self._conns else ""

    def share(self, conn: _Connection | None) -> int:
        """Returns a descriptor for children. While a process has it open, the tie does not end the hold."""
        with self._mutex:
            if self._copy is None:
                self._copy = conn.duplicate() if conn and conn in self._conns else None
                self.cut(keep=None if self._copy is None else conn)
            if self._copy is None:  # the hold is not tied, so any descriptor keeps that promise
                self._copy = os.open(os.devnull, os.O_RDONLY)
            return self._copy

    def outlast_exec(self) -> None:
        """Only for the child of a fork, in which the mutex may be locked for ever."""
        if self._copy is not None:
            os.set_inheritable(self._copy, True)

    def cut(self, keep: _Connection | None = None) -> None:
        """Unties all connections but one, at once and for good."""
        with self._mutex:
            self._extensible = False
            for conn in self._conns:
                if conn is not keep:
                    conn.reset_at_close()
            self._conns = [conn for conn in self._conns if conn is keep]

    def close(self) -> None:
        with self._mutex:
            descriptor, self._copy = self._copy, None
            if descriptor is not None:
                os.close(descriptor)
