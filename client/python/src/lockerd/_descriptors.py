"""The descriptors of this client. A daemon may close them all, and get their numbers again for files of its own.

The daemon's holds survive, because the client connects again. The client remembers a socket's cookie or a file's inode,
and compares it before each read, write, copy and close. The kernel cannot do both in one step.
"""

from __future__ import annotations

import errno
import os
import socket
import sys
from typing import NoReturn

# Python has no name for this option, which gives a socket's unique id. SPARC and PA-RISC have other numbers.
_SO_COOKIE = 57 if sys.platform == "linux" and not os.uname().machine.startswith(("sparc", "parisc")) else 0


def _file_mark(number: int) -> tuple[int, int]:
    """Returns what tells a pipe or a socket from a later file with its number."""
    status = os.fstat(number)
    return status.st_dev, status.st_ino


def _mark_of(sock: socket.socket) -> object:
    """Like _file_mark. Unlike fstat, getsockopt lets no other thread run, so it is cheaper and its answer is fresher."""
    if _SO_COOKIE:
        try:
            return sock.getsockopt(socket.SOL_SOCKET, _SO_COOKIE, 8)
        except OSError as e:  # the kernel is older than 4.12, or the number is no socket any more
            _raise_if_from_handler(e)
    if os.name != "posix":
        return None
    mark = _file_mark(sock.fileno())
    return mark if mark[1] else sock.getsockname()  # on macOS and FreeBSD, a TCP socket's inode may be 0


def _raise_if_from_handler(error: OSError) -> None:
    """Is for the program's threads, where a signal handler may raise TimeoutError."""
    if error.errno is None:
        raise error


def _raise_closed() -> NoReturn:
    raise OSError(errno.EBADF, "the program has closed the client's descriptor")


class _Descriptor:
    """An end of a pipe, or a copy of a socket. No garbage collector closes it, so it stays open in a child."""

    def __init__(self, number: int) -> None:
        self.number, self._mark = number, _file_mark(number)

    def is_ours(self) -> bool:
        try:
            return _file_mark(self.number) == self._mark
        except OSError as e:
            _raise_if_from_handler(e)
            return False

    def fileno(self) -> int:
        """Returns the number after a check, or raises OSError."""
        if not self.is_ours():
            _raise_closed()
        return self.number

    def close(self) -> None:
        if self.is_ours():
            os.close(self.number)
