"""The threads of this client, which a fork must not catch with a lock that the child would need.

Imports, the C library's lookups of names, and OpenSSL all have locks of their own, and hold them without the
interpreter's lock. A child that inherited a locked one would hang. So each such call is inside _delaying_forks.
OpenSSL also takes a lock while a thread ends, after the thread's last line of Python.

A lookup of a host or a user delays a fork by 0.1 s at most, because a slower one waits for the network. While uWSGI
loads the application, each call waits until its threads have ended.

Up to version 3.13, Python ends each thread that wakes while the interpreter shuts down. If that thread has used TLS, it
can free its part of OpenSSL while the main thread frees all of it, and the program crashes. So the client's exit
handler resets the ties that no request needs, and waits for the end of all idle threads. After that handler, each call
waits for its own threads.

The threads of a lock that is still held must go on, because later exit handlers and daemon threads may work under it.
"""

from __future__ import annotations

import _thread
import contextlib
import math
import os
import sys
import threading
import time
from typing import Callable, Iterator

from ._signals import _block_signals
from ._times import _IDLE_TIME, _PATIENCE, _TICK, _now, _until

_END_TIME = 2 if sys.platform == "linux" else 0.02  # how long a thread may take to end; Linux shows when it has ended
_NAME_TIME = 0.1  # a lookup that takes longer has read its files, and waits for the network without a lock
_FORK_POLL = 0.0005
_MAX_ENDING = 64
_MAX_SPARES = 16
_CROWD = 128  # with thousands of threads, the waits for the interpreter's lock would take all of the processor's time

# A thread first enters itself, and then looks for the other side. There is no mutex, which a fork could leave locked.
_forking: set[int] = set()  # the threads that are about to fork
_delaying: dict[int, float] = {}  # the threads that delay forks: until when
_ending: dict[int, float] = {}  # by the kernel's id of the thread: since when
_started: set[object] = set()  # a token for each thread, from before its start until it is in _ending
_spares: list[_Spare] = []
_resting: set[_thread.LockType] = set()  # the bells of the threads in _rest
_exiting = [False]


def _is_green() -> bool:
    """Reports whether gevent or eventlet has turned threads into greenlets. Unlike threads, these go on in a forked child."""
    return _thread.start_new_thread.__module__.startswith(("gevent", "eventlet"))


def _is_uwsgi_master() -> bool:
    """Reports whether this process will fork workers in C.

    Without --enable-threads, the master forks while it has the interpreter's lock. If another thread waits for that
    lock, the worker waits for that thread, which it does not have. So no thread of ours may outlast its purpose there.
    """
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    return worker_id is not None and worker_id() == 0


def _is_exiting() -> bool:
    """Reports whether the program runs its last exit handlers, after which Python ends each thread that wakes.

    That can crash the program. The thread frees its part of OpenSSL while the main thread frees all of OpenSSL,
    and pthread_exit aborts without a free descriptor. Greenlets are safe.
    """
    return _exiting[0] and not sys.is_finalizing() and not _is_green()


def _must_end_threads() -> bool:
    """Reports whether a call must wait for the end of its threads."""
    return _is_uwsgi_master() or _is_exiting()


def _may_leave_threads() -> bool:
    """Reports whether a thread may go on after a call. A uWSGI worker without threads would run it only in requests."""
    return not _must_end_threads() and bool(getattr(sys.modules.get("uwsgi"), "has_threads", True))


def _is_in_crowd() -> bool:
    """Reports whether this client has many threads, and the caller is one that gets no exception from a signal handler."""
    return len(_started) >= _CROWD and not _is_green() and threading.current_thread() is not threading.main_thread()


def _start_thread(function: Callable[..., object], *args: object) -> None:
    """Unlike Thread.start, this is atomic: after an exception, the thread either runs or does not exist."""
    token = object()
    try:
        _started.add(token)
        _thread.start_new_thread(_run_thread, (token, function, *args))
    except BaseException:
        _started.discard(token)
        raise


def _rest(bell: _thread.LockType, seconds: float) -> None:
    """Lets an idle thread sleep until its locked bell is released, at most until the program exits."""
    try:
        _resting.add(bell)
        if not _exiting[0]:
            bell.acquire(timeout=seconds)
    finally:
        _resting.discard(bell)


def _ring(bell: _thread.LockType | threading.Lock) -> None:
    try:
        if bell.locked():
            bell.release()
    except RuntimeError:  # another thread has just rung it
        pass


def _begin_exit() -> None:
    _exiting[0] = True
    for bell in _resting.copy():
        _ring(bell)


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
            _ring(self._bell)
        return taken

    def wait(self) -> Callable[[], object] | None:
        _spares.append(self)
        _rest(self._bell, _IDLE_TIME)
        if not self._work:
            with contextlib.suppress(ValueError):  # another thread is making an offer
                _spares.remove(self)
        return self._work.setdefault(None, None)


def _start_work(function: Callable[[], object]) -> None:
    """Runs a function in a spare thread, or else in a new one. A new one becomes a spare afterwards."""
    if _is_green() or _must_end_threads() or sys.is_finalizing():  # greenlets are cheap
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
        if not _is_green():  # a greenlet shares the mask of the program's thread
            _block_signals()
        function(*args)
    finally:
        if not _is_green() and hasattr(threading, "get_native_id"):
            with _delaying_forks():
                _ending[threading.get_native_id()] = _now()
            if len(_ending) > _MAX_ENDING:
                _drop_ended()
        _started.discard(token)


@contextlib.contextmanager
def _delaying_forks(seconds: float = math.inf) -> Iterator[None]:
    """Keeps other threads from forking during the block, or during its first seconds."""
    me = _thread.get_ident()
    if me in _delaying:  # a signal handler or a finalizer has interrupted such a block
        yield
        return
    try:
        _delay_forks(me, seconds)
        yield
    finally:
        _delaying.pop(me, None)


def _without_forks(function: Callable[[bytes], None], data: bytes) -> None:
    """Is a cheaper _delaying_forks, for each record of TLS."""
    me = _thread.get_ident()
    if me in _delaying:
        function(data)
        return
    try:
        _delay_forks(me, math.inf)
        function(data)
    finally:
        _delaying.pop(me, None)


def _delay_forks(me: int, seconds: float) -> None:
    _delaying[me] = _now() + seconds
    for _ in _until(lambda: not _forking - {me}, _now() + _END_TIME + _TICK) if _forking else ():
        _delaying.pop(me, None)
        time.sleep(_FORK_POLL)
        _delaying[me] = _now() + seconds


def _drop_ended() -> None:
    for thread, since in _ending.copy().items():
        is_gone = sys.platform == "linux" and not os.path.exists(f"/proc/self/task/{thread}")
        if is_gone or _now() > since + _END_TIME:
            _ending.pop(thread, None)


def _await_quiet_threads() -> None:
    """Waits until no other thread delays forks, or is ending."""

    def are_quiet() -> bool:
        _drop_ended()
        me, now = _thread.get_ident(), _now()
        return all(thread == me or end < now for thread, end in _delaying.copy().items()) and not _ending

    for _ in _until(are_quiet, _now() + _END_TIME + _TICK):
        time.sleep(_FORK_POLL)


def _await_last_thread(is_needed: Callable[[], object]) -> None:
    """Waits until all threads of this client have ended, or until is_needed says that one has further work."""
    exiting = _is_exiting()

    def have_ended() -> bool:
        # An exit does not wait for a lookup that hangs. Its thread has not used OpenSSL.
        hanging = sum(end < _now() for end in _delaying.copy().values()) if exiting else 0
        return not _resting and (len(_started) <= hanging or bool(is_needed()))

    for _ in _until(have_ended, _now() + (_TICK if exiting else _PATIENCE)):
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
    _delaying.clear()
    _ending.clear()
    _started.clear()
    _spares.clear()
    _resting.clear()
