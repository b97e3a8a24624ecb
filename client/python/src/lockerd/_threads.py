"""The threads of this client, which a fork must not catch inside OpenSSL.

OpenSSL has locks of its own, and takes them without the interpreter's lock. It also takes one while a thread
ends, after the thread's last line of Python. A child that inherited a locked one would hang at its first connection.
"""

from __future__ import annotations

import _thread
import contextlib
import os
import sys
import threading
import time
from typing import Callable, Iterator

from ._host import _is_green, _is_uwsgi_master
from ._times import _IDLE_TIME, _PATIENCE, _TICK, _until

_END_TIME = 2 if sys.platform == "linux" else 0.02  # how long a thread may take to end; Linux shows when it has ended
_FORK_POLL = 0.0005
_MAX_ENDING = 64
_MAX_SPARES = 16

# A thread first enters itself, and then looks for the other side. There is no mutex, which a fork could leave locked.
_forking: set[int] = set()  # the threads that are about to fork
_in_openssl: set[int] = set()
_ending: dict[int, float] = {}  # by the kernel's id of the thread: since when
_started: set[object] = set()  # a token for each thread, from before its start until it is in _ending
_spares: list[_Spare] = []


def _start_thread(function: Callable[..., object], *args: object) -> None:
    """Unlike Thread.start, this is atomic: after an exception, the thread either runs or does not exist."""
    token = object()
    try:
        _started.add(token)
        _thread.start_new_thread(_run_thread, (token, function, *args))
    except BaseException:
        _started.discard(token)
        raise


class _Spare:
    """A thread that has done its work, and waits for more during _IDLE_TIME."""

    def __init__(self) -> None:
        self._work: dict[None, Callable[[], object] | None] = {}  # the first entry counts: a function, or None for the end
        self._bell = _thread.allocate_lock()
        self._bell.acquire()

    def offer(self, function: Callable[[], object]) -> bool:
        """Reports whether the thread has taken the work. After an exception, it may still do the work later."""
        taken = self._work.setdefault(None, function) is function
        if taken:
            self._bell.release()
        return taken

    def wait(self) -> Callable[[], object] | None:
        _spares.append(self)
        if not self._bell.acquire(timeout=_IDLE_TIME):
            with contextlib.suppress(ValueError):  # another thread is making an offer
                _spares.remove(self)
        return self._work.setdefault(None, None)


def _start_work(function: Callable[[], object]) -> None:
    """Runs a function in a spare thread, or else in a new one. A new one becomes a spare afterwards."""
    if _is_green() or _is_uwsgi_master() or sys.is_finalizing():  # greenlets are cheap
        _start_thread(function)
        return
    with contextlib.suppress(IndexError):
        while not _spares.pop().offer(function):
            pass
        return
    _start_thread(_work_on, [function])


def _work_on(first: list[Callable[[], object]]) -> None:
    """The list lets the thread forget its first function, and with that the program's objects."""
    function: Callable[[], object] | None = first.pop()
    while function:
        function()
        del function
        function = _Spare().wait() if len(_spares) < _MAX_SPARES and not _is_green() else None


def _run_thread(token: object, function: Callable[..., object], *args: object) -> None:
    try:
        function(*args)
    finally:
        if not _is_green() and hasattr(threading, "get_native_id"):
            with _delaying_forks():
                _ending[threading.get_native_id()] = time.monotonic()
            if len(_ending) > _MAX_ENDING:
                _drop_ended()
        _started.discard(token)


@contextlib.contextmanager
def _delaying_forks() -> Iterator[None]:
    """Keeps other threads from forking during the block."""
    me = _thread.get_ident()
    try:
        _in_openssl.add(me)
        for _ in _until(lambda: not _forking - {me}, time.monotonic() + _END_TIME + _TICK) if _forking else ():
            _in_openssl.discard(me)
            time.sleep(_FORK_POLL)
            _in_openssl.add(me)
        yield
    finally:
        _in_openssl.discard(me)


def _drop_ended() -> None:
    for thread, since in _ending.copy().items():
        is_gone = sys.platform == "linux" and not os.path.exists(f"/proc/self/task/{thread}")
        if is_gone or time.monotonic() > since + _END_TIME:
            _ending.pop(thread, None)


def _await_quiet_threads() -> None:
    """Waits until no thread is inside OpenSSL, or is ending."""

    def are_quiet() -> bool:
        _drop_ended()
        return not _in_openssl and not _ending

    for _ in _until(are_quiet, time.monotonic() + _END_TIME + _TICK):
        time.sleep(_FORK_POLL)


def _await_last_thread(is_needed: Callable[[], object]) -> None:
    """Waits until all threads of this client have ended, or until is_needed says that one has further work."""
    for _ in _until(lambda: not _started or is_needed(), time.monotonic() + _PATIENCE):
        time.sleep(_FORK_POLL)
    _await_quiet_threads()


def _begin_fork() -> None:
    _forking.add(_thread.get_ident())
    _await_quiet_threads()


def _end_fork() -> None:
    _forking.discard(_thread.get_ident())


def _forget_threads() -> None:
    """Is for the child of a fork."""
    _forking.clear()
    _in_openssl.clear()
    _ending.clear()
    _started.clear()
    _spares.clear()
