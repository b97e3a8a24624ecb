"""A client of lockerd for Python 3.8 and newer. It needs only the standard library.

    with lockerd.Lock("nightly") as lock:
        write_report(lock.fence)

A lock has no time limit, and ends with the process that took it. The servers come from
IPCLOCKER_HOST or client.toml. See docs/clients.md.
"""

# This is one file so that users can copy it. It has four layers:
#
#   Lock, _Use, _Block     what the program wants; runs in the program's threads
#   _Request               one thread for each request, which makes the cluster agree with that
#   _Search, _Connection   finding a server, and the wire protocol
#   _Cluster, _Toml        the configuration
#
# A signal handler can raise an exception at almost any point of the first layer. So that layer does
# not talk to servers, and gives up a hold by setting one attribute. The wake-up call that follows is
# only for speed: every waiting thread checks its condition after _TICK anyway.

from __future__ import annotations

import _thread
import atexit
import contextlib
import copy
import errno
import functools
import itertools
import logging
import math
import os
import random
import re
import selectors
import socket
import sys
import threading
import time
import weakref
from typing import (
    TYPE_CHECKING,
    Any,
    Callable,
    Generic,
    Iterable,
    Iterator,
    NamedTuple,
    NoReturn,
    Sequence,
    Tuple,
    TypeVar,
    Union,
    cast,
)

if TYPE_CHECKING:
    import ssl
    from types import FrameType

__all__ = [
    "Busy",
    "Cancelled",
    "Choice",
    "Deadlock",
    "Error",
    "Lock",
    "Lost",
    "Replaced",
    "Stale",
    "Unavailable",
    "all_of",
    "any_of",
]
__all__ += ["Waited", "wait"]
__version__ = "1.0.0"

# Times in seconds.
_STAGGER = 0.25  # how long a server may be silent before the next one is tried too (RFC 8305)
_CONNECT_TIME = 5  # timeout for connecting and the server's greeting
_ANSWER_TIME = 10  # timeout for an answer
_PING_INTERVAL = 3  # time between two pings while the lock is held
_PROBE_TIME = 0.4  # the shortest time between two probes of a waiter, and the first timeout of a probe or ping
_HOME_PATIENCE = 5  # replaces _STAGGER and _PROBE_TIME for the node of this host: see _Home
_HOME_PAUSE = 20  # the longest time between two checks whether that node works again
_REATTACH_INTERVAL = 15  # see _Request._keep
_PATIENCE = 30  # how long to retry without a usable server; the cluster keeps a waiter's place this long
_SHORT_PATIENCE = 5  # the same with timeout=0; enough for an election
_DOUBT_AFTER = 5  # how long nobody must have answered for a process before wait() warns
_LOCAL_POLL = 0.02  # the time between two looks at the processes of this host
_TICK = 1  # the longest sleep of any thread
_MIN_LEASE = 2  # leaves time for an election between two renewals
_RESERVE_LEASE = 30  # ends a reservation whose requester has died before it could pass the ticket on

_MAX_LINE = 1 << 16
_MAX_NAMES = 64
_MAX_INSIDE = 16
_MAX_TAKE = 4096
_MAX_REASON = 256
_MAX_WATCHES = 16384
_WATCH_BATCH = 256  # a server stops reading while its answers are not read
# A retry cannot help after these errors. After all others, another server or a later request may succeed.
_FINAL_ERRORS = ("refused", "bad_request", "no_user", "too_long", "unsupported", "replaced", "stale")

_SYSTEM_CONFIG = "/etc/lockerd/client.toml"
_MAX_CONFIG = 1 << 16
_TLS_KEYS = ("tls-cert", "tls-key", "tls-ca")
_CREDENTIAL_KEYS = ("key-file", *_TLS_KEYS)
_CONFIG_KEYS = ("servers", "http", *_CREDENTIAL_KEYS)
_EXPORT_ADVICE = (
    'run "lockctl keygen --cert KEYFILE >client.pem", and name that file in IPCLOCKER_TLS_CERT, _KEY and _CA,'
    " or in tls-cert, tls-key and tls-ca of client.toml"
)

_T = TypeVar("_T")
_Function = TypeVar("_Function", bound=Callable[..., Any])
_Self = TypeVar("_Self", bound="Lock")
_Address = Union[str, Tuple[str, int]]  # the path of a UNIX socket, or a host and a port

_log = logging.getLogger("lockerd")
_local = threading.local()
_serials = itertools.count(1)
_requests: set[_Request] = set()  # the requests whose threads run
_connections: set[_Connection] = set()  # the connections that the child of a fork closes
_inherited: list[_Request] = []  # the requests of the parent process, whose anchors must stay open
_failures: dict[_Address, float] = {}  # when each server last failed
_contexts: dict[_Tls, tuple[object, ssl.SSLContext]] = {}  # each with the version of its files


class Error(Exception):
    """A request has failed. The other exceptions of this module derive from this one."""


class Busy(Error):
    """The lock was not granted within the timeout."""


class Cancelled(Error):
    """lockctl cancel has dropped the request."""


class Deadlock(Error):
    """The caller would wait for ever, because of a lock that it holds itself."""


class Lost(Error):
    """The hold ended before release() was called."""


class Replaced(Error):
    """A newer request with newest or replace has come."""


class Stale(Error):
    """The reservation of the ticket has ended, or is for another lock."""


class Unavailable(Error):
    """No server could carry out the request."""


class Choice(NamedTuple):
    """Several names for one Lock: see any_of and all_of."""

    kind: str
    names: tuple[str, ...]


def any_of(*names: str) -> Choice:
    """Lock(any_of("a", "b")) takes the first lock that is free. Lock.granted says which."""
    return _choice("any", names)


def all_of(*names: str) -> Choice:
    """Lock(all_of("a", "b")) takes all locks in one step, and holds none while it waits."""
    return _choice("all", names)


def _choice(kind: str, names: Sequence[str]) -> Choice:
    if not 1 <= len(names) <= _MAX_NAMES:
        raise ValueError(f"{kind}_of needs 1 to {_MAX_NAMES} lock names, not {len(names)}")
    return Choice(kind, tuple(dict.fromkeys([_word("lock name", name) for name in names])))


class _TrackedExit:
    """A descriptor for __exit__ that shows when a with statement is over, even if __exit__ never ran.

    A pending KeyboardInterrupt is raised on entry to __exit__, before any try statement can catch it.
    But a with statement looks up __exit__ just before it calls __enter__, and drops the result at its
    end. So each lookup returns a new object, and _Block keeps a weak reference to that object.
    """

    def __init__(self, function: Callable[..., None]) -> None:
        self._function = function

    def __get__(self, lock: Lock | None, kind: object = None) -> Callable[..., None]:
        if lock is None:
            return self._function
        bound, frame = functools.partial(self._function, lock), _calling_frame()
        _local.exit = (id(lock), id(frame), frame.f_lineno), weakref.ref(bound)
        return bound

    @staticmethod
    def take(lock: Lock, frame: FrameType) -> Callable[[], object] | None:
        """Returns the weak reference if a with statement in frame is entering lock."""
        place, bound = _local.__dict__.pop("exit", (None, None))
        return bound if place == (id(lock), id(frame), frame.f_lineno) and bound() else None


class Lock:
    """A lock of a lockerd cluster, for "with", for "async with", or as a decorator.

    Threads and tasks that share a Lock take turns, also with shared or slots.

    name: the lock's name, or the result of any_of or all_of.
    timeout: the longest wait in seconds. None waits for ever, and 0 does not wait.
    on_lost: a function that a background thread calls with the cause when the hold is lost.
    user: the owner that others see. The default is HOST_PID_USER.
    shared: any number of shared holders may have the lock together.
    slots: the lock has so many slots, unless the cluster has stored a count. The holder gets one.
    take: take so many slots, or so many names of any_of.
        take and slots may be dicts with a number for each pool. The request then takes these pools
        and name in one step: see slots_of.
    newest: drop the older waiters that gave newest or replace.
    replace: like newest, and a holder that gave replace loses the lock. After such a loss, the next
        holder waits for the release, but at most for so many seconds.
    reason: a text for the people who wait.
    ticket: work under this reservation: see reserve.
    lease: the cluster ends the hold if it hears nothing from this process for so many seconds.
    priority: queue as if the request had come so many minutes earlier.
    reentrant: if the thread or task already holds the lock, use that hold.
    servers: addresses to use instead of IPCLOCKER_HOST and client.toml.
    """

    def __init__(
        self,
        name: str | Choice,
        timeout: float | None = None,
        on_lost: Callable[[str], object] | None = None,
        user: str | None = None,
        *,
        shared: bool = False,
        slots: int | dict[str, int] | None = None,
        lease: float | None = None,
        priority: int = 0,
        reentrant: bool = False,
        servers: str | Sequence[str] | None = None,
        take: int | dict[str, int] | None = None,
        newest: bool = False,
        replace: float | None = None,
        reason: str = "",
        ticket: str | None = None,
    ) -> None:
        _check_timeout(timeout)
        amounts: tuple[_Amount, ...] = ()
        if isinstance(take, dict) or isinstance(slots, dict):
            amounts, take, slots = _amounts(take, slots), None, None
            name = _with_pools(name, amounts)
        if shared and slots is not None:
            raise ValueError("shared and slots exclude each other")
        if lease is not None and not _MIN_LEASE <= lease <= 1e9:
            raise ValueError(f"the lease must be None or from {_MIN_LEASE} to 1e9 seconds, not {lease!r}")
        mode = "shared" if shared else "exclusive" if slots is None else f"slots {_whole('slots', slots, 1, 2**32 - 1)}"
        self._choice = _choice(*name) if isinstance(name, Choice) else None
        self.name = " ".join(name.names) if isinstance(name, Choice) else _word("lock name", name)
        if replace is not None and (isinstance(replace, bool) or not 0 < replace <= 3600):
            raise ValueError(f"replace must be the seconds that the work needs to end, at most 3600, not {replace!r}")
        self._terms = _Terms(
            mode,
            float(lease or 0),
            _whole("priority", priority, -10000, 10000),
            user,
            take=0 if take is None else _whole("take", take, 1, _MAX_TAKE),
            newest=newest or replace is not None,
            replace=float(replace or 0),
            reason=_encode(re.sub("[\x00-\x1f\x7f]", " ", reason))[:_MAX_REASON].decode("utf-8", "ignore"),
            ticket="" if ticket is None else _ticket(ticket),
            amounts=amounts,
        )
        self._terms.check(self._wish())
        self._timeout, self._on_lost, self._reentrant = timeout, on_lost, reentrant
        self._cluster = _Background(lambda: _find_cluster(servers)).result()
        self._turns = _Turns()

    def __repr__(self) -> str:
        return f"<lockerd.Lock {self.name!r}, {f'held with fence {self.fence}' if self.held else 'not held'}>"

    def __getstate__(self) -> dict[str, Any]:
        if self.held:
            raise TypeError(f"cannot pickle or copy the lock {self.name} while it is held; pass its fence, or a new Lock")
        return {**self.__dict__, "_turns": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.__dict__.update(state, _turns=_Turns())

    @property
    def held(self) -> bool:
        """Whether this process got the lock, has not released it, and has seen no loss."""
        request = self._turns.grant()
        return request is not None and request.holds()

    @property
    def fence(self) -> int | None:
        """The fence of the grant, or None after the release."""
        request = self._turns.grant()
        return request.fence if request else None

    @property
    def granted(self) -> tuple[str, ...]:
        """The names of the granted locks. The tuple is empty after the release."""
        request = self._turns.grant()
        if not request:
            return ()
        choice = self._wish()
        names = [name for name in choice.names if name in request.granted]
        return tuple(names[: self._terms.names(choice, bool(request.slots))])

    @property
    def slots(self) -> tuple[int, ...]:
        """The numbers of the granted slots, from 0, in the order of granted."""
        return tuple(n for name in self.granted for n in self.slots_of(name))

    def slots_of(self, pool: str) -> tuple[int, ...]:
        """Returns the numbers of the granted slots of one pool."""
        request = self._turns.grant()
        return tuple(request.slots.get(pool) or request.numbers.get(pool) or ()) if request else ()

    @property
    def lost(self) -> threading.Event:
        """An Event that is set when the hold is lost. Each grant has a new Event."""
        request = self._turns.grant()
        return request.lost if request else self._turns.last_lost

    def acquire(self, *, timeout: float | None = None) -> int:
        """Takes the lock, and returns the fence. Raises Busy, Deadlock, Unavailable or Error.

        A timeout replaces the Lock's own. After any exception, the request is withdrawn.
        """
        use = _Use(self, timeout, blocks_thread=True)
        try:
            use.run(use.acquiring())
            return use.fence
        except BaseException as e:
            use.ended = True
            use.run(use.withdrawing(e))
            raise

    async def acquire_async(self, *, timeout: float | None = None) -> int:
        """Like acquire, for asyncio. If the task is cancelled, the request is withdrawn."""
        use = _Use(self, timeout, blocks_thread=False)
        try:
            await use.run_async(use.acquiring())
            return use.fence
        except BaseException as e:
            use.ended = True
            if not isinstance(e, GeneratorExit):  # a coroutine that is being closed may not wait
                await use.run_async(use.withdrawing(e))
            raise

    def release(self) -> None:
        """Releases the lock, if this process took it. Raises Lost if the hold had ended before.

        If the Lock is not held, but another thread waits in acquire(), that call fails.
        After Unavailable or an interruption, the release goes on in the background.
        """
        if use := self._turns.to_release():
            use.ended = True
            use.run(use.releasing())

    async def release_async(self) -> None:
        """Like release, for asyncio. If the task is cancelled, the release goes on."""
        if use := self._turns.to_release():
            use.ended = True
            await use.run_async(use.releasing())

    def reserve(self, keep: Callable[[str], object], limit: float | None = None) -> None:
        """Waits like acquire, and takes the lock without a process, until unreserve or for limit seconds.

        keep must store the ticket that it gets, or pass it on. Only then does the reservation become
        independent of this process. After any exception, the reservation is ended.
        """
        if self._terms.ticket or self._terms.lease:
            raise ValueError("a reservation can have neither a ticket nor a lease")
        if limit is not None and not 0 < limit <= 1e9:
            raise ValueError(f"the limit must be None, or above 0 and at most 1e9 seconds, not {limit!r}")
        taker = copy.copy(self)
        taker._terms = self._terms._replace(secret=os.urandom(16).hex(), limit=float(limit or 0), lease=_RESERVE_LEASE)
        taker._on_lost, taker._reentrant = None, False
        with taker:
            request = cast(_Request, taker._turns.grant())
            keep(request.ticket())
            _Background(lambda: request.use_ticket("RESERVE", _PATIENCE)).result()
            request.reserved = True

    def unreserve(self) -> None:
        """Ends the reservation of this Lock's ticket, or raises Stale. Holds under the ticket keep the lock until they end."""
        if not self._terms.ticket:
            raise ValueError("unreserve needs a Lock with a ticket")
        request = _Request(_Use(self, None, blocks_thread=True), [])
        _Background(lambda: request.use_ticket("UNRESERVE", _PATIENCE)).result()

    def extend(self, limit: float) -> None:
        """Makes the reservation of this Lock's ticket end in limit seconds from now, or raises Stale."""
        if not self._terms.ticket or not 0 < limit <= 1e9:
            raise ValueError("extend needs a Lock with a ticket, and a limit above 0 and at most 1e9 seconds")
        request = _Request(_Use(self, None, blocks_thread=True), [])
        _Background(lambda: request.use_ticket("EXTEND", _PATIENCE, float(limit))).result()

    def fileno(self) -> int:
        """Returns a descriptor for the pass_fds of a subprocess, which then keeps the lock as a forked child does."""
        request = self._turns.grant()
        if not request or not request.holds():
            raise Error(f"the lock {self.name} is not held")
        anchor = _Background(request.anchor).result()
        if not anchor:
            raise Error(f"child processes cannot keep the lock {self.name}: no node watches this host; run an agent here")
        return anchor.socket.fileno()

    def __enter__(self: _Self) -> _Self:
        frame = _calling_frame()
        block = _Block(frame, _TrackedExit.take(self, frame))
        try:
            self._turns.blocks[block] = None
            self.acquire()
            return self
        except BaseException:
            block.frame = None
            raise

    def __exit__(self, kind: type[BaseException] | None, value: object, traceback: object) -> None:
        block = self._turns.leave(_calling_frame())
        try:
            self.release()
        except Error:
            if kind is None:  # do not hide an exception from the body of the with statement
                raise
        finally:
            if block:
                block.frame = None

    if not TYPE_CHECKING:
        __exit__ = _TrackedExit(__exit__)

    async def __aenter__(self: _Self) -> _Self:
        block = _Block(_calling_frame(), None)
        try:
            self._turns.blocks[block] = None
            await self.acquire_async()
            return self
        except BaseException:
            block.frame = None
            raise

    async def __aexit__(self, kind: type[BaseException] | None, value: object, traceback: object) -> None:
        block = self._turns.leave(_calling_frame())
        try:
            if kind is not GeneratorExit:
                await self.release_async()
        except Error:
            if kind is None:
                raise
        finally:
            if block:
                block.frame = None

    def __call__(self, function: _Function) -> _Function:
        """Decorates a function, a generator function or a coroutine function: each call runs under the lock."""
        import inspect

        if inspect.isasyncgenfunction(function):
            raise TypeError('a Lock cannot decorate an asynchronous generator; use "async with" in its body')

        def plain(*args: Any, **kwargs: Any) -> Any:
            with self:
                return function(*args, **kwargs)

        def generator(*args: Any, **kwargs: Any) -> Any:
            with self:
                return (yield from function(*args, **kwargs))

        async def coroutine(*args: Any, **kwargs: Any) -> Any:
            async with self:
                return await function(*args, **kwargs)

        wrapper = generator if inspect.isgeneratorfunction(function) else plain
        return cast(_Function, functools.wraps(function)(coroutine if inspect.iscoroutinefunction(function) else wrapper))

    def _wish(self) -> Choice:
        return self._choice or any_of(self.name)


class _Amount(NamedTuple):
    pool: str
    take: int
    slots: int  # 0 if the cluster has the count


def _amounts(take: int | dict[str, int] | None, slots: int | dict[str, int] | None) -> tuple[_Amount, ...]:
    take, slots = {} if take is None else take, {} if slots is None else slots
    if not isinstance(take, dict) or not isinstance(slots, dict):
        raise ValueError("an amount by name and a number of slots without a name exclude each other")
    counts = {pool: _whole("slots", n, 1, 2**32 - 1) for pool, n in slots.items()}
    return tuple(
        _Amount(pool, _whole("take", take.get(pool, 1), 1, _MAX_TAKE), counts.get(pool, 0)) for pool in {**take, **slots}
    )


def _with_pools(name: str | Choice, amounts: Sequence[_Amount]) -> Choice:
    choice = name if isinstance(name, Choice) else all_of(name)
    if choice.kind == "any" and len(choice.names) > 1:
        raise ValueError("a request with amounts by name takes all its locks: use all_of")
    return all_of(*dict.fromkeys([*choice.names, *(amount.pool for amount in amounts)]))


class _Terms(NamedTuple):
    """The options of a Lock that the cluster sees."""

    mode: str
    lease: float
    priority: int
    user: str | None
    take: int = 0
    newest: bool = False
    replace: float = 0
    reason: str = ""
    ticket: str = ""
    secret: str = ""  # of a new reservation
    limit: float = 0
    amounts: tuple[_Amount, ...] = ()

    def check(self, choice: Choice) -> None:
        """Applies the rules of internal/request that concern several options."""
        taken = self.take * self.names(choice, pooled=True) + sum(amount.take for amount in self.amounts)
        if taken > _MAX_TAKE:
            raise ValueError(f"{taken} slots are too many: a request can take at most {_MAX_TAKE} slots")
        if self.replace and (taken or self.mode != "exclusive" or self.names(choice, pooled=False) < len(choice.names)):
            raise ValueError("a request to replace a job must take all its locks in exclusive mode")
        if self.ticket and (self.newest or self.mode == "shared"):
            raise ValueError("a request with a ticket cannot be shared, or drop older ones")

    def share(self, name: str) -> tuple[str, int]:
        """Returns the mode in which the request takes one of its locks, and the number of slots."""
        for amount in self.amounts:
            if amount.pool == name:
                return "slots", amount.take
        return ("slots", self.take or 1) if self.take or self.mode.startswith("slots") else (self.mode, 0)

    def pools(self) -> str:
        """Returns the settings that need the feature "pools"."""
        settings = {
            "take": self.take,
            "newest": int(self.newest),
            "replace": int(self.replace > 0),
            "notice": self.replace,
            "reason": self.reason,
            "ticket": self.ticket,
            "reserve": self.secret,
        }
        return "".join(f"{key} {value}\n" for key, value in settings.items() if value)

    def names(self, choice: Choice, pooled: bool) -> int:
        """Returns how many names of a choice the request needs. pooled says that the locks have slots."""
        return len(choice.names) if choice.kind == "all" else 1 if pooled else self.take or 1


def _caller() -> object:
    """Returns the running asyncio task, or else the thread. The thread of on_lost acts for the holder."""
    running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    task = sys.modules["asyncio"].current_task() if running_loop and running_loop() else None
    return task or getattr(_local, "acts_for", None) or threading.current_thread()


def _calling_frame() -> FrameType:
    frame = sys._getframe(1)
    return frame.f_back or frame  # a function that atexit calls has no caller


class _Block:
    """One execution of a with statement."""

    def __init__(self, frame: FrameType, statement: Callable[[], object] | None) -> None:
        self.frame: FrameType | None = frame  # None after the block
        self.caller = _caller()
        self.use: _Use | None = None
        self.leaving = False
        self._statement = statement

    def is_open(self) -> bool:
        return self.frame is not None and (self._statement is None or self._statement() is not None)


class _Turns:
    """The callers of one Lock, in the order of their arrival.

    The dicts are ordered sets. Each operation on them is atomic, so there is no mutex that an
    exception or a fork could leave locked.
    """

    def __init__(self) -> None:
        self.uses: dict[_Use, None] = {}
        self.blocks: dict[_Block, None] = {}
        self.failed: weakref.WeakKeyDictionary[object, int] = weakref.WeakKeyDictionary()  # a caller's failure, as a serial
        self.unconfirmed: _Use | None = None  # its release has raised Unavailable
        self.last_lost = threading.Event()

    def open_blocks(self) -> list[_Block]:
        for block in self.blocks.copy():
            if not block.is_open():
                self.blocks.pop(block, None)
        return list(self.blocks.copy())

    def active(self) -> list[_Use]:
        for use in self.uses.copy():
            if not use.is_open():
                self.uses.pop(use, None)
        pid = os.getpid()
        return [use for use in self.uses.copy() if use.pid == pid]

    def first(self) -> _Use | None:
        """Returns the use whose turn it is. After a loss, only a with statement keeps its turn."""
        pid = os.getpid()
        for use in self.uses.copy():
            if use.pid == pid and use.is_open() and (use.block or not use.is_lost()):
                return use
        return None

    def wake_first(self) -> None:
        if use := self.first():
            use.wake()

    def grant(self) -> _Request | None:
        """Returns the caller's grant, or else the latest one. The child of a fork sees its parent's."""
        caller = _caller()
        granted = [use for use in self.uses.copy() if use.fence and use.is_open()]
        granted = [use for use in granted if use.caller is caller] or granted
        return granted[-1].request if granted else None

    def leave(self, frame: FrameType) -> _Block | None:
        """Marks the block that __exit__ ends. A generator may leave its block in another thread."""
        caller = _caller()
        blocks = [b for b in self.open_blocks() if not b.leaving]
        own = [b for b in blocks if b.caller is caller]
        found = [b for b in own if b.frame is frame] or own or [b for b in blocks if b.use and b.use.fence]
        if not found:
            return None
        block = ([b for b in found if b.frame is frame] or found)[-1]
        block.caller, block.leaving = caller, True
        return block

    def to_release(self) -> _Use | None:
        """Returns the use that release() ends: the caller's own, or else that of another thread."""
        caller, uses = _caller(), self.active()
        for block in reversed(self.open_blocks()):
            if block.leaving and block.caller is caller:
                return block.use if block.use in uses else None
        if own := [use for use in uses if use.caller is caller]:
            return own[-1]
        again = self.unconfirmed
        if again and again.pid == os.getpid() and (again.caller is caller or not uses):
            return again
        # "try: acquire() finally: release()" must not release the hold that made acquire() fail.
        failed = self.failed.pop(caller, 0)
        uses = [use for use in uses if use.serial > failed]
        found = [use for use in reversed(uses) if use.fence] or [use for use in uses if not use.block]
        return found[0] if found else None


class _Use:
    """One call of acquire, until its release. Reentrant calls share a _Request.

    Its generators yield how long to sleep, so that run and run_async need no logic of their own.
    """

    def __init__(self, lock: Lock, timeout: float | None, blocks_thread: bool) -> None:
        _check_timeout(timeout)
        self.lock, self.choice = lock, lock._wish()
        self.timeout = lock._timeout if timeout is None else timeout
        if self.timeout == 0 and lock._terms.newest:
            raise ValueError("a request that drops older ones must wait for the lock")
        self.deadline = time.monotonic() + (math.inf if self.timeout is None else self.timeout)
        self.caller, self.thread, self.pid = _caller(), threading.current_thread(), os.getpid()
        self.serial = next(_serials)
        self.began = _lease_clock()
        self.block: _Block | None = None
        self.request: _Request | None = None
        self.fence = 0  # set when acquire succeeds
        self.ended = False
        self._turns, self._blocks_thread = lock._turns, blocks_thread
        self._sleepers: list[Callable[[], object]] = []

    def is_open(self) -> bool:
        return not self.ended and (self.block is None or self.block.is_open())

    def is_lost(self) -> bool:
        return bool(self.fence and self.request and not self.request.holds())

    def wake(self) -> None:
        for wake in self._sleepers.copy():
            wake()

    def run(self, steps: Iterator[float]) -> None:
        bell = threading.Lock()  # unlike an Event, it survives an exception at any point

        def wake() -> None:
            with contextlib.suppress(RuntimeError):  # it has been rung already
                bell.release()

        self._sleepers.append(wake)
        for seconds in steps:
            bell.acquire(timeout=min(seconds, _TICK))

    async def run_async(self, steps: Iterator[float]) -> None:
        import asyncio

        loop, called = asyncio.get_running_loop(), asyncio.Event()

        def wake() -> None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(called.set)

        self._sleepers.append(wake)
        for seconds in steps:
            timer = loop.call_later(min(seconds, _TICK), called.set)
            try:
                await called.wait()
            finally:
                timer.cancel()
            called.clear()

    def acquiring(self) -> Iterator[float]:
        self._arrive()
        if not (self.lock._reentrant and self._reenter()):
            inside = self._outer_holds()
            yield from _until(lambda: self.ended or self._turns.first() is self, self.deadline)
            if not self.ended:
                if self._turns.first() is not self:
                    self._fail(Busy(f"{self.lock.name} is in use by another thread or task that shares this Lock"))
                request = self.request = _Request(self, inside)
                _thread.start_new_thread(request.run, ())  # unlike Thread.start, this is atomic
                yield from _until(lambda: self.ended or request.fence or request.error, math.inf)
        if self.ended or not self.request:
            self._fail(Error(f"release() was called while acquire() waited for {self.lock.name}"))
        if self.request.error:
            self._fail(self.request.error)
        self.fence, self._turns.last_lost = self.request.fence, self.request.lost

    def withdrawing(self, reason: BaseException) -> Iterator[float]:
        self._notify()
        if self.request:
            patience = _SHORT_PATIENCE if isinstance(reason, Error) else _TICK
            yield from _until(self.request.is_settled, time.monotonic() + patience)
        self._turns.failed[self.caller] = next(_serials)

    def releasing(self) -> Iterator[float]:
        self._notify()
        request, name = self.request, self.lock.name
        if not request:
            return
        if not sys.is_finalizing():
            yield from _until(request.is_settled, time.monotonic() + _PATIENCE)
        elif not request.is_settled():  # the interpreter has stopped all other threads
            request.give_back(_SHORT_PATIENCE)
            request.running = False
        settled = request.is_settled()
        self._turns.unconfirmed = None if settled else self
        if not settled:
            raise Unavailable(f"no server has confirmed the release of {name}; still trying. The last was {request.problem}")
        if request.cause and not request.reserved:
            raise Lost(f"the lock {name} was lost before its release: {request.cause}")

    def _notify(self) -> None:
        self._turns.uses.pop(self, None)
        if self.request and not self.request.is_wanted():
            self.request.interrupt()
        self.wake()
        self._turns.wake_first()

    def _fail(self, error: Exception) -> NoReturn:
        self.ended = True
        raise error

    def _arrive(self) -> None:
        """Joins the Lock's queue, and the caller's with statement if that has no hold."""
        self._turns.failed.pop(self.caller, None)
        for use in self._turns.active():
            if use.caller is self.caller and use.is_lost():
                if self.lock._reentrant:
                    self._fail(Lost(f"the lock {self.lock.name} was lost; release it before you take it again"))
                use.ended = True
        blocks = [block for block in self._turns.open_blocks() if block.caller is self.caller]
        if blocks and not (blocks[-1].use and blocks[-1].use.is_open()):
            self.block, blocks[-1].use = blocks[-1], self
        self._turns.uses[self] = None

    def _holds(self) -> list[tuple[_Use, _Request]]:
        """Returns the holds of this process in the same cluster."""
        servers = set(self.lock._cluster.servers)
        requests = [r for r in _requests.copy() if r.holds() and servers.intersection(r.cluster.servers)]
        return [(use, r) for r in requests for use in r.uses if use.fence and use.is_open()]

    def _reenter(self) -> bool:
        for outer, request in self._holds():
            if outer.caller is self.caller and self._fits_into(request):
                request.uses = [*filter(_Use.is_open, request.uses), self]
                self.request = request
                if not outer.is_open():
                    self._fail(Error(f"another thread has released {self.lock.name} during a reentrant acquire()"))
                return True
        return False

    def _fits_into(self, outer: _Request) -> bool:
        terms = self.lock._terms
        held = [name for name in self.choice.names if name in outer.granted]
        if len(held) < terms.names(self.choice, bool(outer.slots)) or terms.ticket:
            return False
        if terms.amounts or outer.numbers:
            return all(outer.covers(name, *terms.share(name)) for name in held)
        if outer.slots:
            return self._shares_with(outer) and len(outer.slots[held[0]]) >= terms.take
        return outer.terms.mode in ("exclusive", terms.mode)

    def _shares_with(self, outer: _Request) -> bool:
        """Reports whether this call may get a lock beside the outer hold. Only the cluster knows if there is room."""
        terms = self.lock._terms
        if not terms.ticket and (terms.amounts or outer.terms.amounts):
            common = set(self.choice.names) & set(outer.granted)
            return all(terms.share(name)[0] == outer.terms.share(name)[0] != "exclusive" for name in common)
        if terms.ticket or (outer.slots and (terms.take or terms.mode.startswith("slots"))):
            return True
        return outer.terms.mode == terms.mode != "exclusive"

    def _outer_holds(self) -> list[_Request]:
        """Returns the holds that cannot end while this call waits. Raises Deadlock if one is in its way."""
        name, inside = self.lock.name, []
        first = self._turns.first()
        if first and first is not self and (first.caller is self.caller or self._stalls(first)):
            self._fail(Deadlock(f"this Lock already holds {name}; release it first, or use reentrant=True"))
        if self.deadline < math.inf:
            return []
        enough = any if self.choice.kind == "all" else all
        for outer, request in self._holds():
            in_the_way = not self._shares_with(request) and enough([n in request.granted for n in self.choice.names])
            if self._stalls(outer):
                if in_the_way:
                    self._fail(
                        Deadlock(f"this thread holds {name} through another Lock, and would wait for ever; see reentrant=True")
                    )
                inside.append(request)
            elif in_the_way and outer.caller is self.caller:
                _log.warning("lockerd: this thread waits for %s, which it took itself; another thread must release it", name)
        return inside[-_MAX_INSIDE:]

    def _stalls(self, outer: _Use) -> bool:
        """Reports whether the outer use cannot end while this call waits.

        The same thread is no proof: a thread of a pool takes locks for others, who release them.
        """
        if outer.thread is not self.thread:
            return False
        in_task = outer.caller is not outer.thread
        if in_task and outer.caller is self.caller and not self._blocks_thread:
            return True
        if self._blocks_thread and (threading.active_count() == 1 or (in_task and outer.block)):
            return True
        frame: FrameType | None = sys._getframe()
        while frame and outer.block and (not in_task or outer.caller is self.caller):
            if frame is outer.block.frame:
                return True
            frame = frame.f_back
        return False


def _until(condition: Callable[[], object], deadline: float) -> Iterator[float]:
    while not condition() and (left := deadline - time.monotonic()) > 0:
        yield left


class _Background(Generic[_T]):
    """A call in a thread of its own.

    Signal handlers do not run there. So the function may catch OSError, and does not swallow the
    TimeoutError of a handler.
    """

    def __init__(self, function: Callable[[], _T]) -> None:
        self._error: Exception | None = None
        self._running = threading.Lock()
        self._running.acquire()
        try:
            _thread.start_new_thread(self._run, (function,))
        except RuntimeError as e:
            if "new thread" not in str(e):
                raise
            self._run(function)  # there are too many threads, or Python 3.12 is running its atexit functions

    def _run(self, function: Callable[[], _T]) -> None:
        try:
            self._value = function()
        except Exception as e:
            self._error = e
        self._running.release()

    def wait(self, seconds: float) -> bool:
        done = self._running.acquire(timeout=seconds)
        if done:
            self._running.release()
        return done

    def result(self) -> _T:
        self.wait(-1)
        if self._error:
            raise self._error
        return self._value


class _Unwanted(Exception):
    """All uses of a request have ended."""


class _Request:
    """One request to the cluster. Its thread gets the hold, keeps it while a use is open, and gives it back.

    Once a LOCK has been sent, the thread ends only if the cluster has neither a hold nor a waiter for
    the request, or if the lease is running out.
    """

    def __init__(self, use: _Use, inside: list[_Request]) -> None:
        self.uses = [use]  # replaced, never changed
        self.cluster, self.terms = use.lock._cluster, use.lock._terms
        self.id = os.urandom(16).hex()
        self.fence = 0
        self.granted: list[str] = []
        self.slots: dict[str, list[int]] = {}  # by lock
        self.numbers: dict[str, list[int]] = {}  # instead of slots, for amounts by name and whole pools
        self.reserved = False  # the hold has become a reservation, and must stay
        self.error: Exception | None = None  # why the lock was not granted
        self.cause = ""  # why the hold was lost
        self.lost = threading.Event()
        self.problem = "silent"  # the last failure of a server
        self.running = False
        self.next_anchor = 0.0  # after a failure, forks go without an anchor until this time
        self.names = [_Name(server) for server in self.cluster.servers]
        self.home = _Home(self.names, self.terms.lease)
        self._first, self._inside = use, inside
        self._settings = self._process = ""
        self._turn = 0
        self._in_cluster = False  # whether the cluster may have a hold or a waiter
        self._renewed = 0.0  # the start of the lease, by _lease_clock
        self._tolerance = _PROBE_TIME
        self._conn: _Connection | None = None
        self._anchor: _Connection | None = None
        self._anchoring = threading.RLock()

    def covers(self, name: str, mode: str, take: int) -> bool:
        """Reports whether the hold includes a share of one of its locks."""
        own, held = self.terms.share(name)[0], len(self.slots.get(name) or self.numbers.get(name) or ())
        if self.terms.ticket and held:  # the reservation may have only a part of the pool
            own = "slots"
        return own == "exclusive" or (own == mode and held >= take)

    def is_wanted(self) -> bool:
        uses = None
        while uses is not self.uses:
            uses = self.uses
            if any(map(_Use.is_open, uses)):
                return True
        return False

    def is_settled(self) -> bool:
        """Reports whether a use that has ended has nothing to wait for."""
        return not self.running or self.is_wanted()

    def holds(self) -> bool:
        return bool(self.fence) and not self.cause and self._first.pid == os.getpid() and self._lease_left() > 0

    def interrupt(self) -> None:
        if conn := self._conn:
            conn.interrupt()

    def run(self) -> None:
        self.running = True  # before the first check of is_wanted: see is_settled
        _requests.add(self)
        try:
            self._obtain()
            self._wake()
            self._lose(self._keep())
        except _Unwanted:
            pass
        except Exception as e:
            if self.fence:
                _log.exception("lockerd: cannot watch the lock %s any more", self._first.lock.name)
                while self.is_wanted():  # the program is still working under the lock
                    time.sleep(_TICK)
            else:
                self.error = e
                self._wake()
        self._switch(None)
        if self._in_cluster and not self.reserved:
            self.give_back(math.inf)
        _requests.discard(self)
        with self._anchoring:
            if self._anchor:
                self._anchor.close()
        self.running = False
        self._wake()

    def _wake(self) -> None:
        for use in self.uses:
            use.wake()

    def _check(self) -> None:
        if not self.is_wanted():
            raise _Unwanted

    def _switch(self, conn: _Connection | None) -> None:
        old, self._conn = self._conn, conn
        if old:
            old.close()

    def _user(self, host: str) -> str:
        return _word("user", self.terms.user or f"{host}_{self._first.pid}_{_user_name()}")

    def ticket(self) -> str:
        return self.terms.ticket or f"{self.fence}-{self.terms.secret}"

    def use_ticket(self, verb: str, patience: float, limit: float = 0) -> None:
        """Sends RESERVE, UNRESERVE, or EXTEND with a limit."""

        def text(conn: _Connection) -> str:
            conn.require("amounts" if limit else "pools")
            names = " ".join(self.granted or self._first.choice.names)
            return f"user {self._user(_hostname())}\nlocks {names}\ntimeout {limit}\nticket {self.ticket()}\n{verb}\n"

        search = _Search(self, text, final=_FINAL_ERRORS, is_lock=True)
        conn, reply = search.run(patience)
        conn.close()
        ended_by_us = verb == "UNRESERVE" and reply.error == "stale" and search.sent > 1
        if reply.error and not ended_by_us:
            raise reply.refusal(self._first.lock.name)

    def _obtain(self) -> None:
        use, name = self._first, self._first.lock.name
        host = _hostname()
        self._settings = f"user {self._user(host)}\nlocks {' '.join(use.choice.names)}\n"
        self._process = f"pid {use.pid}\nhostname {host}\n{_process()}"
        patience = _SHORT_PATIENCE if use.timeout == 0 else _PATIENCE
        # Even the shortest timeout gets a free lock.
        deadline = math.inf if use.timeout == 0 else max(use.deadline, time.monotonic() + _TICK)
        reply: _Reply | None
        while True:
            try:
                conn, reply = _Search(self, self._lock_text, self._check, _FINAL_ERRORS, is_lock=True).run(patience, deadline)
            except Unavailable:
                if not self._conn or not self._conn.is_alive():
                    raise
                if time.monotonic() >= deadline:
                    raise self._timed_out(self._conn) from None
                continue  # a server still keeps our place, perhaps until the cluster has a leader again
            self._switch(conn)
            if reply.kind == "print_waiting":
                reply = self._await_grant(conn)
                # The lease counts from the LOCK, because the grant may have been delayed on its way.
                if not reply or (self.terms.lease and _lease_clock() - conn.asked > self.terms.lease / 4):
                    continue
            break
        if reply.error:
            self._in_cluster = self._turn > 1
            raise reply.refusal(name)
        if not reply.locked:
            self._in_cluster = False
            state = "kept for an earlier request of" if reply.behind else "held by"
            raise Busy(f"{name} is {state} {reply.owner or 'another owner'}")
        if not reply.fence or not reply.names or not (self.terms.ticket or set(reply.names) <= set(use.choice.names)):
            raise Error(f"the server sent no fence for {name}; is it a server of IPC::Locker?")
        self._renewed = conn.asked
        if self._lease_left() <= 0:
            raise Unavailable(f"the grant of {name} took most of its lease; use a longer lease")
        self.slots = dict(zip(reply.names, reply.slots))
        self.numbers = dict(zip(reply.names, reply.numbers))
        self.granted, self.fence = reply.names, reply.fence

    def _timed_out(self, conn: _Connection) -> Busy:
        use = self._first
        return Busy(f"{use.lock.name} was not granted within {use.timeout} s: the wait began behind {conn.waits_for}")

    def _lock_text(self, conn: _Connection) -> str:
        use, terms = self._first, self.terms
        text = f"choice {use.choice.kind}\nmode {terms.mode}\nblock {use.timeout != 0:d}\ntimeout {terms.limit}\nautounlock 1\n"
        if pools := terms.pools():
            conn.require("pools")
            text += pools
        for amount in terms.amounts:
            conn.require("amounts")
            text += f"amount {amount.pool} {amount.take} {amount.slots}\n"
        if terms.newest:
            text += f"age {_lease_clock() - use.began:.3f}\n"
        if terms.lease:
            text += f"lease {math.ceil(terms.lease * 1000) / 1000:.3f}\n"
        if terms.priority:
            if "priority" not in conn.features:
                raise _Refusal("it is too old for priorities; upgrade it")
            text += f"priority {terms.priority}\n"
        if self._inside:
            text += f"deadlock warn\ninside {' '.join(f'{r.fence}:{r.id}' for r in self._inside)}\n"
        self._turn += 1
        self._in_cluster = True
        return f"{self._settings}{self._process}{text}request {self.id} {self._turn}\nLOCK\n"

    def _await_grant(self, conn: _Connection) -> _Reply | None:
        """Returns the answer to a queued LOCK, or None if the LOCK must be repeated.

        A server answers no pings on a connection whose LOCK is queued. So a second connection, the
        probe, finds out whether the server hangs or has lost the leader. conn then stays open, to keep the
        place in the queue. Probes get rarer as the wait lasts, so that a long queue causes little load.
        """
        probe, pinged, began = None, False, time.monotonic()
        alone = sum(len(name.addresses) for name in self.names) < 2
        due = math.inf if alone else began + _PROBE_TIME
        try:
            while True:
                self._check()
                while reply := conn.read():
                    if reply.kind == "deadlock":
                        raise Deadlock(f"deadlock: {reply.text}; take the locks with all_of, or always in the same order")
                    if reply.kind == "status":
                        if reply.error and reply.error not in _FINAL_ERRORS:
                            raise OSError(reply.text)
                        return reply
                now = time.monotonic()
                if now >= self._first.deadline:
                    raise self._timed_out(conn)
                leave = self.home.seek(self, conn)
                if leave:
                    return None
                try:
                    while probe and (reply := probe.read()):
                        if reply.error != "no_leader":
                            pinged, due = False, now + min(max(_PROBE_TIME, (now - began) / 10), _PING_INTERVAL)
                            self._tolerance = max(_PROBE_TIME, 0.95 * self._tolerance)
                    if now >= due:
                        if pinged:
                            self._suspect(conn)
                            return None
                        if probe:
                            probe.send(f"{self._settings}STATUS\n")
                        else:
                            probe = _Connection(conn.address, self.cluster)
                        pinged, due = True, time.monotonic() + max(self._tolerance, self.home.patience(conn.address))
                except OSError:  # the server may be full; if it has ended, conn fails too
                    if probe:
                        probe.close()
                    probe, pinged, due = None, False, now + _PING_INTERVAL
                _poll([conn, probe] if probe else [conn], min(due, self._first.deadline) - now)
        except OSError:
            self._drop(conn)
            return None
        finally:
            if probe:
                probe.close()

    def _suspect(self, conn: _Connection) -> None:
        """Notes a late answer. The timeout grows, so that the clients of a slow cluster do not add to its load."""
        _note_failure(conn.address)
        self._tolerance = min(2 * self._tolerance, _ANSWER_TIME)

    def _drop(self, conn: _Connection) -> None:
        self._check()  # interrupt() also looks like a failure of the connection
        _note_failure(conn.address)
        self._switch(None)
        time.sleep(random.uniform(0.005, 0.03))

    def _lease_left(self) -> float:
        """Returns how long the hold is reliable. The last quarter of a lease is for the program to stop its work."""
        return self._renewed + self.terms.lease * 0.75 - _lease_clock() if self.terms.lease else math.inf

    def _keep(self) -> str:
        """Stays connected to the cluster until the hold is lost, and returns the cause."""
        renewal = f"{self._settings}fence {self.fence}\nRENEW\n"
        interval = self.terms.lease / 4 or math.inf

        def check() -> None:
            self._check()
            if self._lease_left() <= 0:
                raise Lost

        try:
            while not (cause := self._conn and self._watch(self._conn, renewal, interval, check)):
                search = _Search(self, lambda _: renewal, check)
                conn, reply = search.run(math.inf)
                self._switch(conn)
                if not reply.locked or reply.fence != self.fence:
                    return conn.cause or "unknown"
                check()
                self._renewed = conn.asked
                if search.sent > 1:
                    # A hung server may yet deliver its RENEW, and would then get the notice of a loss.
                    interval = min(interval, _REATTACH_INTERVAL)
        except Lost:
            return "lease"
        return cause

    def _watch(self, conn: _Connection, renewal: str, interval: float, check: Callable[[], None]) -> str:
        """Pings and renews on one connection. Returns the cause of a loss, or "" if the server fails."""
        heard, pending = _lease_clock(), False
        try:
            while True:
                check()
                while (reply := conn.read()) and not conn.cause:
                    if reply.kind == "status":
                        if reply.error not in ("", "lost"):
                            raise OSError(reply.text)
                        if not reply.locked:
                            return "unknown"
                        self._renewed = conn.asked
                    heard, pending = _lease_clock(), False
                if conn.cause:
                    return conn.cause
                if conn.ending:
                    self._report(conn.ending)
                leave = not pending and self.home.seek(self, conn)
                if leave:
                    return ""
                now, renew = _lease_clock(), self._renewed + interval
                tolerance = max(self._tolerance, self.home.patience(conn.address))
                due = conn.asked + min(tolerance, interval / 2) if pending else min(renew, heard + _PING_INTERVAL)
                if now < due:
                    _poll([conn], min(due - now, self._lease_left()))
                elif pending:
                    self._suspect(conn)
                    return ""
                else:
                    conn.send(renewal if now >= renew else "PING\n")
                    pending = True
        except OSError:
            self._drop(conn)
            return conn.cause

    def _lose(self, cause: str) -> None:
        self._report(cause)
        while self.terms.secret and self.is_wanted():  # a reservation cannot be renewed, so it looks lost
            time.sleep(0.01)
        self._in_cluster = bool(self.terms.secret)

    def _report(self, cause: str) -> None:
        """Tells the program of a loss. An ending hold stays in the cluster until the release."""
        self._check()
        if self.cause:
            return
        uses = {id(use.lock): use for use in self.uses if use.is_open()}
        self.cause = cause
        self.lost.set()
        for use in uses.values():
            threading.Thread(target=self._report_loss, args=(use,), name="lockerd", daemon=True).start()

    def _report_loss(self, use: _Use) -> None:
        _local.acts_for = use.caller
        use.lock._turns.wake_first()
        if use.lock._on_lost:
            use.lock._on_lost(self.cause)

    def give_back(self, patience: float) -> None:
        """Sends UNLOCK. Without a fence, it ends a waiter or a hold, and makes the cluster refuse a late LOCK."""
        if self.fence and self.terms.secret:
            with contextlib.suppress(Error):  # usually the reservation has ended already
                self.use_ticket("UNRESERVE", patience)
            return
        target = f"fence {self.fence}" if self.fence else f"request {self.id}"
        final = ("lost",) if self.fence else _FINAL_ERRORS  # a server that refuses the LOCK refuses its withdrawal too
        conn, reply = _Search(self, lambda _: f"{self._settings}{target}\nUNLOCK\n", final=final).run(patience)
        conn.close()
        # The cause "owner" means that an earlier copy of this UNLOCK has ended the hold.
        if reply.error == "lost" and conn.cause != "owner":
            self.cause = conn.cause or "unknown"
            self.lost.set()

    def anchor(self) -> _Connection | None:
        """Returns a connection that keeps the hold while any process has it open, or None if this host has no node."""
        with self._anchoring:
            if self._anchor and not self._anchor.is_alive():
                self._anchor.close()
                self._anchor = None
            if not self._anchor and self in _requests:
                self._anchor = self._ask_anchor()
            return self._anchor

    def _ask_anchor(self) -> _Connection | None:
        """A node of another host refuses ANCHOR, but names the ports of this host's node."""
        text = f"{self._settings}{self._process}fence {self.fence}\nANCHOR\n"
        deadline, final = time.monotonic() + _SHORT_PATIENCE, ("elsewhere", "lost")
        conn, reply = _Search(self, lambda _: text, final=final).run(math.inf, deadline)
        watchers = reply.watchers
        while reply.kind != "anchored":
            conn.close()
            if not watchers:
                return None
            names = [_Name(address) for address in watchers]
            search = _Search(self, lambda c: f"instance {watchers[c.address]}\n{text}", final=final, names=names)
            conn, reply = search.run(math.inf, deadline)
            del watchers[conn.address]
        _connections.discard(conn)
        return conn


def _before_fork() -> None:
    for request in _requests.copy():
        if request.holds() and request.is_wanted() and time.monotonic() >= request.next_anchor:
            try:
                if request.anchor():
                    continue
            except Error as e:
                _log.warning("lockerd: forked children will not keep the lock %s: %s", request.granted[0], e)
            request.next_anchor = time.monotonic() + _PATIENCE


def _after_fork_in_child() -> None:
    _inherited.extend(_requests)
    _requests.clear()
    while _connections:
        _connections.pop().socket.close()


@atexit.register
def _finish_releases() -> None:
    """On a host without a node, the end of the process would not make up for a missing UNLOCK."""
    for _ in _until(lambda: all(map(_Request.is_settled, _requests.copy())), time.monotonic() + _SHORT_PATIENCE):
        time.sleep(0.01)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_child=_after_fork_in_child)


class Waited(NamedTuple):
    """The result of wait(). Each process appears once, as the caller has named it."""

    ended: list[str]  # in the order of their ends
    remaining: list[str]


def wait(
    processes: Iterable[str], *, any: bool = False, timeout: float | None = None, servers: str | Sequence[str] | None = None
) -> Waited:
    """Waits until all processes have ended or, with any, one of them. Each is "HOST:PID", or "PID" on this host.

    Other hosts need a node. While nobody can answer for a process, the wait goes on, with one warning in the log.
    After timeout seconds, wait() raises TimeoutError, whose attribute "waited" has the result so far.
    """
    _check_timeout(timeout)
    barrier = _Barrier([processes] if isinstance(processes, str) else processes, any, timeout, servers)
    with contextlib.suppress(_Unwanted):
        barrier.run()
    result = Waited(barrier.ended, list(barrier.left.values()))
    if not barrier.is_open():
        raise _WaitTimeout(result)
    return result


class _WaitTimeout(TimeoutError):
    def __init__(self, waited: Waited) -> None:
        super().__init__(waited)
        self.waited = waited

    def __str__(self) -> str:
        return f"{len(self.waited.remaining)} processes remain, such as {self.waited.remaining[0]}"


class _Barrier:
    """One call of wait(). It runs in the caller's thread, because an exception leaves nothing in the cluster."""

    def __init__(self, processes: Iterable[str], any: bool, timeout: float | None, servers: str | Sequence[str] | None) -> None:
        self.left = {_host_and_pid(text): text for text in processes}
        if len(self.left) > _MAX_WATCHES or (any and not self.left):
            raise ValueError(f"wait() takes at most {_MAX_WATCHES} processes, and with any at least one")
        self.ended: list[str] = []
        self.cluster = _find_cluster(servers)
        self.names = [_Name(server) for server in self.cluster.servers]
        self.home = _Home(self.names)
        self.problem = "silent"  # the last failure of a server
        self._any, self._deadline = any, time.monotonic() + (math.inf if timeout is None else timeout)
        here = ("localhost", socket.gethostname().lower(), _hostname().lower())
        self._local = {key: _start_time(key[1]) for key in self.left if key[0] in here}
        self._births = {key: "-" for key in self.left if key not in self._local}  # see WATCH in docs/protocol.md
        self._doubts: dict[tuple[str, int], tuple[float, str]] = {}  # when to warn, and why
        self._warned: set[str] = set()
        self._next_look = 0.0

    def is_open(self) -> bool:
        return not self.left or (self._any and bool(self.ended))

    def run(self) -> NoReturn:
        """Raises _Unwanted when the wait is over."""

        def greeting(conn: _Connection) -> str:
            conn.require("watch")
            return "PING\n"

        while self._births:
            try:
                conn, _ = _Search(self, greeting, self._check).run(_DOUBT_AFTER)
                with contextlib.closing(conn):
                    self._follow(conn)
            except Unavailable as e:
                self._warn("", "any process of another host", str(e))
        while True:
            self._check()
            time.sleep(_LOCAL_POLL)

    def _follow(self, conn: _Connection) -> None:
        """Returns when the connection has failed, or is no longer needed."""
        unsent = [f"WATCH {host} {pid} {birth}\n" for (host, pid), birth in self._births.items()]
        pinged, answered = time.monotonic(), True
        while self._births:
            self._check()
            leave = self.home.seek(self, conn)
            if leave:
                return None
            now = time.monotonic()
            if answered and (unsent or now >= pinged + _PING_INTERVAL):
                conn.send("".join(unsent[:_WATCH_BATCH]) + "PING\n")
                unsent, pinged, answered = unsent[_WATCH_BATCH:], now, False
            try:
                reply = conn.read()
            except OSError as e:
                return self._leave(conn, str(e))
            if not reply and now >= pinged + _ANSWER_TIME:
                return self._leave(conn, "no answer")
            if not reply:
                _poll([conn], min(self._deadline - now, _LOCAL_POLL if self._local else _TICK))
            elif reply.error:
                return self._leave(conn, reply.text)
            elif reply.kind == "process":
                self._note(reply.text)
            else:
                answered = True
        return None

    def _leave(self, conn: _Connection, problem: str) -> None:
        _note_failure(conn.address)
        self.problem = f"{_show(conn.address)}: {problem}"
        for key in self._births:
            self._doubt(key, f"cannot ask the cluster (try lockctl status): {self.problem}")
        time.sleep(random.uniform(0, _STAGGER))

    def _note(self, line: str) -> None:
        match = re.fullmatch(r"(\S+) (\S+) ([0-9]{1,10}) (\S+) ?(.*)", line)
        key = (match[2], int(match[3])) if match else ("", 0)
        if not match or key not in self._births:
            return
        self._births[key] = match[4]
        if match[1] in ("alive", "ended"):
            self._doubts.pop(key, None)
        else:
            self._doubt(key, match[5])
        if match[1] == "ended":
            del self._births[key]
            self.ended.append(self.left.pop(key))

    def _doubt(self, key: tuple[str, int], reason: str) -> None:
        due, _ = self._doubts.get(key, (time.monotonic() + _DOUBT_AFTER, ""))
        self._doubts[key] = due, reason

    def _warn(self, host: str, process: str, reason: str) -> None:
        if host not in self._warned:
            self._warned.add(host)
            _log.warning("lockerd: nobody answers for %s, so the wait goes on: %s", process, reason)

    def _check(self) -> None:
        now = time.monotonic()
        if now >= self._next_look:
            for key in [key for key, start in self._local.items() if _has_ended(key[1], start)]:
                del self._local[key]
                self.ended.append(self.left.pop(key))
            for key, (due, reason) in self._doubts.items():
                if now >= due:
                    self._warn(key[0], self.left[key], reason)
            self._next_look = now + max(_LOCAL_POLL, 50 * (time.monotonic() - now))  # at most 2 % of a core
        if self.is_open() or now >= self._deadline:
            raise _Unwanted


def _host_and_pid(text: str) -> tuple[str, int]:
    match = re.fullmatch(r"(?:\[?([A-Za-z0-9_.:-]{1,255})\]?:)?([0-9]{1,10})", str(text).lstrip("\ufeff").strip())
    if not match or not 0 < int(match[2]) < 1 << 31:
        raise ValueError(f"a process is HOST:PID or PID, not {str(text)[:80]!r}")
    return (match[1] or "localhost").lower(), int(match[2])


def _stat(pid: int) -> list[str]:
    """Returns the fields of proc_pid_stat(5) from the third on, or nothing if /proc does not show the process."""
    if _read("/proc/self/stat").partition(" ")[0] != str(os.getpid()):  # it may be that of another pid namespace
        return []
    return _read(f"/proc/{pid}/stat").rpartition(")")[2].split()


def _start_time(pid: int) -> str:
    return "".join(_stat(pid)[19:20])


def _has_ended(pid: int, start: str) -> bool:
    """Reports whether a process of this host has certainly ended."""
    fields = _stat(pid)
    if len(fields) > 19:
        state, threads, started = fields[0], fields[17], fields[19]
        return (state in "ZX" and int(threads) <= 1) or start not in ("", started)
    if os.name != "posix":  # there, os.kill would end the process
        raise Error("wait() cannot watch the processes of this host on this system")
    try:
        os.kill(pid, 0)
    except (ProcessLookupError, PermissionError) as e:
        return isinstance(e, ProcessLookupError)
    return False


class _Name:
    """A server as the user names it. Each of its addresses counts as a server of its own."""

    def __init__(self, server: _Address) -> None:
        self.server = server
        self._literal = isinstance(server, str) or bool(re.fullmatch(r"[0-9]+(\.[0-9]+){3}|.*:.*", server[0]))
        self.addresses = [server] if self._literal else []
        self.lookup: _Background[None] | None = None
        self.problem = ""

    def refresh(self) -> None:
        """Starts a lookup. The old addresses stay in use meanwhile, and also if the lookup fails."""
        if not self._literal and not self.is_pending():
            self.lookup = _Background(self._resolve)

    def is_pending(self) -> bool:
        return self.lookup is not None and not self.lookup.wait(0)

    def _resolve(self) -> None:
        host, port = cast(Tuple[str, int], self.server)
        try:
            found = socket.getaddrinfo(host.encode(), port, type=socket.SOCK_STREAM)
            numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV  # keeps the zone of an IPv6 address
            self.addresses = [(socket.getnameinfo(cast(Any, info[4]), numeric)[0], port) for info in found]
        except OSError as e:
            self.problem = f"{host}: {e}"


class _Home:
    """The node of this host, if the list of servers begins with localhost.

    The servers are not sized for a connection from every job. So a request is patient with its home, and
    returns when that node works again.
    """

    def __init__(self, names: list[_Name], lease: float = 0) -> None:
        self._patience = min(_HOME_PATIENCE, lease / 8 or math.inf)
        self._names = [name for name in names[:1] if name.server[0] == "localhost"]
        self._pause = random.uniform(0.25, 1) * _HOME_PAUSE
        self._due = math.inf
        self._check: _Background[bool] | None = None

    def _has(self, address: _Address) -> bool:
        return any(address in name.addresses for name in self._names)

    def patience(self, address: _Address) -> float:
        """Returns how long the silence of a server keeps the request from the others."""
        return self._patience if self._has(address) and address not in _failures else 0

    def rank(self, address: _Address) -> float:
        """Puts the servers that have failed last. A failure of the home counts only for a while."""
        failed = _failures.get(address, 0)
        return 0 if self._has(address) and time.monotonic() > failed + self._pause else failed

    def note_answer(self, address: _Address) -> None:
        if self._has(address):
            _failures.pop(address, None)

    def seek(self, request: _Request | _Barrier, conn: _Connection) -> bool:
        """Reports whether to leave conn for the home. Now and then it starts a check in the background."""
        now = time.monotonic()
        if not self._names or self._has(conn.address):
            self._due, self._check = math.inf, None
        elif self._check and self._check.wait(0):
            works, self._due, self._check = self._check.result(), math.inf, None
            return works
        elif not self._check and now >= self._due:
            self._check = _Background(lambda: self._works(request))
        else:
            self._due = min(self._due, now + self._pause)
        return False

    def _works(self, request: _Request | _Barrier) -> bool:
        """A PING is enough, because a node without a leader closes its port."""
        try:
            conn, _ = _Search(request, lambda _: "PING\n", names=self._names).run(_TICK)
        except Error:
            return False
        conn.close()
        return True


def _note_failure(address: _Address) -> None:
    if len(_failures) > 1024:
        _failures.clear()
    _failures[address] = time.monotonic()


class _Search:
    """Gets the answer to one request from any server.

    It connects to one server after another, _STAGGER apart, and keeps the earlier connections. The first
    server that greets gets the request. If the answer is late, the next server gets the request too.

    For a LOCK, only the answer to the latest copy counts. Each copy takes over the hold or the waiter,
    and a server withdraws an unanswered copy when its connection closes. That would end a hold that
    an earlier answer has reported. So a server with an outdated answer is asked again.
    """

    def __init__(
        self,
        request: _Request | _Barrier,
        text: Callable[[_Connection], str],
        check: Callable[[], None] = lambda: None,
        final: Sequence[str] = ("lost",),  # the errors that count as an answer
        is_lock: bool = False,
        names: list[_Name] | None = None,
    ) -> None:
        self.sent = 0
        self._request, self._text, self._check, self._is_lock = request, text, check, is_lock
        self._final, self._names = final, names or request.names
        self._open: dict[_Connection, float] = {}  # with the deadline of the greeting or the answer
        self._ready: list[_Connection] = []  # these have greeted, and have not been asked
        self._outdated: list[_Connection] = []  # these stay open, because they may keep our place in the queue
        self._latest: _Connection | None = None
        self._tried: set[_Address] = set()  # in this round
        self._next_dial = self._next_send = 0.0
        self._answer_delay, self._pause = _STAGGER, 0.02
        self._refusal = ""
        self._patient_until = 0.0  # leaves other servers half of the time

    def run(self, patience: float, deadline: float = math.inf) -> tuple[_Connection, _Reply]:
        """Returns the answer and its connection. Raises Unavailable after patience seconds, or at the deadline."""
        give_up = time.monotonic() + patience
        self._patient_until = (time.monotonic() + min(give_up, deadline)) / 2
        try:
            self._resolve()
            while True:
                self._check()
                for conn in list(self._open):
                    if reply := self._advance(conn):
                        return self._win(conn), reply
                now = time.monotonic()
                if now >= deadline or (now >= give_up and not self._latest):
                    advice = f"check {self._request.cluster.source}. The last was {self._request.problem}"
                    raise Unavailable(f"no lock server is available; {advice}")
                due = math.inf if now >= give_up else max(self._next_send, 0 if self._ready else self._next_dial)
                if now < due:
                    _poll(list(self._open), min(due - now, deadline - now, 0.1))
                elif self._ready:
                    self._send(self._ready.pop(0))
                else:
                    self._dial()
        finally:
            for conn in [*self._open, *self._outdated]:
                conn.close()

    def _resolve(self) -> None:
        """Gives the lookups a moment, so that the order of the servers is the user's."""
        unknown = [name for name in self._names if not name.addresses]
        for name in unknown:
            name.refresh()
        if self._names[0] in unknown and self._names[0].lookup:
            self._names[0].lookup.wait(_STAGGER)

    def _dial(self) -> None:
        now = time.monotonic()
        resolving = [name for name in self._names if name.is_pending() and not name.addresses]
        taken = self._tried | {conn.address for conn in self._open}
        untried = [a for name in self._names for a in name.addresses if a not in taken]
        if untried:
            address = min(untried, key=self._request.home.rank)
            self._tried.add(address)
            try:
                self._open[_Connection(address, self._request.cluster)] = now + _CONNECT_TIME
                self._next_dial = self._overdue(address, _STAGGER)
                if self._request.problem == "silent":
                    self._request.problem = f"{_show(address)}: no answer"
            except OSError as e:
                self._note(address, e)
            return
        if self._refusal and self._is_lock and not (self.sent or self._open or resolving):
            raise Error(f"cannot use the lock server {self._refusal}")
        if not taken:
            self._request.problem = self._names[-1].problem or "a name without an answer from DNS"
        self._tried.clear()
        self._next_dial = now + random.uniform(0.5, 1) * self._pause
        self._pause = min(2 * self._pause, 0.5)
        for name in self._names:
            name.refresh()

    def _overdue(self, address: _Address, delay: float) -> float:
        """Returns when to try the next server too."""
        now = time.monotonic()
        return max(now + delay, min(now + self._request.home.patience(address), self._patient_until))

    def _send(self, conn: _Connection) -> None:
        now = time.monotonic()
        if self._latest:  # the whole cluster may be slow, and then the latest copy needs time to get its answer
            self._answer_delay = min(2 * self._answer_delay, _ANSWER_TIME)
        try:
            text = self._text(conn)
            self.sent += 1
            self._latest, self._open[conn] = conn, now + _ANSWER_TIME
            self._next_send = self._overdue(conn.address, self._answer_delay)
            conn.send(text)
        except OSError as e:
            self._discard(conn, e)

    def _advance(self, conn: _Connection) -> _Reply | None:
        try:
            while reply := conn.read():
                if reply.kind == "version":
                    self._ready.append(conn)
                    self._open[conn] = math.inf
                elif conn in self._ready or (reply.error and reply.error not in self._final):
                    raise OSError(reply.text)
                elif conn is self._latest or not self._is_lock:
                    return reply
                else:
                    del self._open[conn]
                    self._tried.discard(conn.address)
                    self._outdated.append(conn)
                    return None
            if time.monotonic() >= self._open[conn]:
                raise OSError("no answer")
        except OSError as e:
            self._discard(conn, e)
        return None

    def _win(self, winner: _Connection) -> _Connection:
        for conn in itertools.takewhile(lambda conn: conn is not winner, self._open):
            _note_failure(conn.address)
        del self._open[winner]
        self._request.home.note_answer(winner.address)
        return winner

    def _discard(self, conn: _Connection, error: OSError) -> None:
        conn.close()
        del self._open[conn]
        if conn in self._ready:
            self._ready.remove(conn)
        if conn is self._latest:
            self._latest, self._next_send = None, 0
        if self._tried:  # otherwise the pause between two rounds is running
            self._next_dial = 0
        self._note(conn.address, error)

    def _note(self, address: _Address, error: OSError) -> None:
        _note_failure(address)
        problem = f"{_show(address)}: {error}"
        if isinstance(error, _Refusal):
            if isinstance(self._request, _Request) and self._request.fence and not self._refusal:
                _log.warning("lockerd: the holder of %s cannot use the lock server %s", self._request.granted[0], problem)
            self._refusal = problem
        self._request.problem = self._refusal or problem


class _Refusal(OSError):
    """A server answers, but this client cannot use it until somebody changes the set-up."""


class _Reply:
    """A status block, or a single line whose first word is kind."""

    def __init__(self, kind: str = "status", text: str = "") -> None:
        self.kind, self.text = kind, text  # a status block's text is its error line
        self.error = self.owner = ""
        self.locked: bool | None = None
        self.fence = 0
        self.names: list[str] = []
        self.watchers: dict[_Address, str] = {}  # ports of nodes on this host, with each node's instance
        self.slots: list[list[int]] = []  # for each of names
        self.numbers: list[list[int]] = []  # likewise
        self.behind = False  # owner is a waiter
        self.cancelled_by = ""

    def refusal(self, name: str) -> Error:
        if self.cancelled_by:
            return Cancelled(f"the request for {name} was cancelled by {self.cancelled_by}")
        kind = {"replaced": Replaced, "stale": Stale}.get(self.error, Error)
        return kind(f"the server refuses the lock {name}: {self.text}")


class _Connection:
    """A connection to one server. No method blocks, and every failure is an OSError.

    The first reply, "version", ends the server's greeting.
    """

    def __init__(self, address: _Address, cluster: _Cluster) -> None:
        self.address = address
        self.features: list[str] = []
        self.waits_for = ""  # the holder, once this server has queued our request
        self.cause = ""  # from the line "lost"
        self.ending = ""  # the cause in the line "ending"
        self.asked = 0.0  # the time of the last request, by _lease_clock
        self.events = selectors.EVENT_WRITE
        self._tls = None if isinstance(address, str) or not cluster.tls else cluster.tls.context()
        self._input, self._output = b"", b"proto 2\nFEATURES\nVERSION\n"
        self._status = _Reply()
        self._connected = self._secured = self._is_lockerd = self._greeted = False
        self._closing = threading.RLock()
        self.socket = _connect(address)
        _connections.add(self)

    def close(self) -> None:
        locked = self._closing.acquire(timeout=_TICK)  # an exception from a signal handler can leave it locked
        self.socket.close()  # this sends no close_notify, which would end an anchor for all processes
        if locked:
            self._closing.release()
        _connections.discard(self)

    def interrupt(self) -> None:
        """Wakes the thread that polls this connection."""
        with self._closing:
            try:
                socket.socket.shutdown(self.socket, socket.SHUT_RDWR)
            except OSError as e:
                if e.errno is None:  # it comes from a signal handler
                    raise

    def require(self, feature: str) -> None:
        if feature not in self.features:
            raise _Refusal(f'it lacks the feature "{feature}"; upgrade it')

    def is_alive(self) -> bool:
        """Reports whether the connection is still open. It discards the replies."""
        try:
            while self.read():
                pass
        except OSError:
            return False
        return True

    def send(self, text: str) -> None:
        """Queues a request, which the next read() sends."""
        self.asked = _lease_clock()
        self._output += _encode(text)

    def read(self) -> _Reply | None:
        """Returns the next reply, or None if the caller must poll first."""
        while True:
            line, newline, rest = self._input.partition(b"\n")
            if newline:
                self._input = rest
                word, _, text = line.decode("utf-8", "surrogateescape").partition(" ")
                if reply := self._parse(word, text):
                    return reply
            elif len(line) > _MAX_LINE:
                raise OSError("the server sent a line that is too long")
            elif not self._transfer():
                return None

    def _parse(self, word: str, text: str) -> _Reply | None:
        status = self._status
        if word == "moved":
            raise OSError("the server is stopping")
        if word == "proto":
            self._is_lockerd = True
        elif word == "features":
            self.features = text.split()
        elif word == "version" and not self._greeted:
            if not self._is_lockerd:
                raise _Refusal("it has no fences; is it a server of IPC::Locker?")
            self._greeted = True
            return _Reply(word)
        elif word == "error":
            status.error, status.text = text.partition(" ")[0], _printable(text)
            if not self._greeted:
                raise (_Refusal if status.error in _FINAL_ERRORS else OSError)(status.text)
        elif not self._greeted:
            pass
        elif word in ("pong", "anchored", "deadlock", "process"):
            return _Reply(word, _printable(text))
        elif word == "print_waiting":
            self.waits_for = _printable(text)
            return _Reply(word)
        elif word == "lost":
            self.cause = _printable("".join(text.split()[1:2])) or "unknown"
        elif word == "ending":
            self.ending = _printable("".join(text.split()[1:2])) or "unknown"
        elif word == "slots" and re.fullmatch("[0-9]{1,10}([,:][0-9]{1,10})*", text):
            status.slots = [[int(n) for n in part.split(",")] for part in text.split(":")]
        elif word == "numbers":
            status.numbers = [[int(n) for n in re.findall("[0-9]{1,10}", part)] for part in text.split(":")]
        elif word == "behind":
            status.behind = text == "1"
        elif word == "cancelled_by":
            status.cancelled_by = _printable(text)
        elif word == "owner":
            status.owner = _printable(text)
        elif word == "locked":
            status.locked = text == "1"
        elif word == "lockname" and len(status.names) < _MAX_NAMES:
            status.names.append(text)
        elif word == "fence" and re.fullmatch("[0-9]{1,20}", text):
            status.fence = int(text)
        elif word == "watcher" and len(status.watchers) < _MAX_NAMES:
            if match := re.fullmatch(r"(\S+) (?:unix (/.*)|tcp \[?([0-9.]+|[\w.%]*:[\w:.%]*)\]?:([0-9]{1,5}))", text):
                status.watchers[match[2] or (match[3], int(match[4]))] = match[1]
        elif not word and status.locked is not None:
            self._status = _Reply()
            return status
        return None

    def _transfer(self) -> bool:
        """Connects, sends and receives as far as possible. Reports whether there is new input."""
        if not self._connected:
            if not _poll([self], 0):
                return False
            if code := self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code))
            self._connected = True
            if self._tls:
                self.socket = self._tls.wrap_socket(self.socket, do_handshake_on_connect=False)
        try:
            return self._transfer_tls() if self._tls else self._transfer_bytes()
        except BlockingIOError:
            self.events = selectors.EVENT_WRITE if self._output else selectors.EVENT_READ
            return False

    def _transfer_tls(self) -> bool:
        import ssl

        tls = cast(ssl.SSLSocket, self.socket)
        try:
            if not self._secured:
                tls.do_handshake()
                # The role replaces the check of the host name. A client's certificate may have the same authority.
                if not {"lockerd-server", "lockerd-agent"} & set(_subject(tls.getpeercert(), "organizationalUnitName")):
                    raise _Refusal("TLS: its certificate has neither OU=lockerd-server nor OU=lockerd-agent")
                self._secured = True
            return self._transfer_bytes()
        except ssl.SSLWantReadError:
            self.events = selectors.EVENT_READ
        except ssl.SSLWantWriteError:
            self.events = selectors.EVENT_WRITE
        except ssl.SSLError as e:
            reason = getattr(e, "reason", None) or ""
            if re.search("ALERT|VERIFY|VERSION", reason):
                raise _Refusal(f"TLS: {reason}; does the node have the key or the authority of our certificate?") from None
            raise
        return False

    def _transfer_bytes(self) -> bool:
        while self._output:
            sent = self.socket.send(self._output, 0 if self._tls else getattr(socket, "MSG_NOSIGNAL", 0))
            self._output = self._output[sent:]
        data = self.socket.recv(4096)
        if not data:
            raise OSError("the server closed the connection")
        self._input += data
        return True


def _connect(address: _Address) -> socket.socket:
    """Starts to connect to a path or a numeric address."""
    target: Any
    if isinstance(address, str):
        family, target = socket.AF_UNIX, address
    else:
        family, _, _, _, target = socket.getaddrinfo(address[0].encode(), address[1], flags=socket.AI_NUMERICHOST)[0]
    sock = socket.socket(family)
    try:
        sock.setblocking(False)
        if not isinstance(address, str):
            # Keepalive detects a dead host in 9 s, also on a connection without pings.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in (("TCP_NODELAY", 1), ("TCP_KEEPIDLE", 3), ("TCP_KEEPINTVL", 1), ("TCP_KEEPCNT", 6)):
                if hasattr(socket, option):
                    sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
        if (code := sock.connect_ex(target)) not in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):
            raise OSError(code, os.strerror(code))
    except BaseException:
        sock.close()
        raise
    return sock


def _poll(conns: list[_Connection], seconds: float) -> bool:
    """Waits until a connection can go on, but at most _TICK."""
    seconds = max(0, min(seconds, _TICK))
    if not conns:
        time.sleep(seconds)
        return False
    with getattr(selectors, "PollSelector", selectors.SelectSelector)() as selector:  # these need no descriptor
        for conn in conns:
            selector.register(conn.socket, conn.events)
        return bool(selector.select(seconds))


def _lease_clock() -> float:
    """Returns a time that also advances while the host sleeps."""
    clock = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
    return time.monotonic() if clock is None else time.clock_gettime(clock)


def _show(address: _Address) -> str:
    if isinstance(address, str):
        return address
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _printable(text: str) -> str:
    return text if text.isprintable() else ascii(text)[1:-1]


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _word(what: str, text: object) -> str:
    """Returns text if it is one word of the protocol. A blank or a newline would split it."""
    if not isinstance(text, str):
        raise TypeError(f"a {what} must be a str, not {type(text).__name__}")
    if not 1 <= len(_encode(text)) <= 1024 or re.search("[\x00-\x20\x7f]", text):
        raise ValueError(f"a {what} needs 1 to 1024 bytes without blanks or control characters: {text[:80]!r}")
    return text


def _ticket(text: str) -> str:
    text = text.strip(" \t\r\n\"'\xa0\ufeff")
    if not re.fullmatch("[0-9]{1,20}-[0-9a-fA-F]{32}", text):
        raise ValueError("a ticket is a number, a dash and 32 hexadecimal digits")
    return text


def _whole(what: str, number: int, least: int, most: int) -> int:
    if not least <= number <= most or number != int(number):
        raise ValueError(f"{what} must be a whole number from {least} to {most}, not {number!r}")
    return int(number)


def _check_timeout(timeout: float | None) -> None:
    if timeout is not None and not timeout >= 0:
        raise ValueError(f"the timeout must be None or at least 0, not {timeout!r}")


class _Tls(NamedTuple):
    """The paths of a client's certificate, of its private key, and of the nodes' authorities."""

    cert: str
    key: str
    ca: str

    def context(self) -> ssl.SSLContext:
        """Reads the files again if they have changed, so that a long job survives a rotation of the key."""
        seen, context = _contexts.get(self, (None, None))
        try:
            versions = [(s.st_ino, s.st_size, s.st_ctime_ns) for s in map(os.stat, self)]
            if context is None or versions != seen:
                context = self._load()
                _contexts[self] = versions, context
        except OSError as e:
            if context is None:  # otherwise a file is being replaced, and the old certificate may still work
                files = ", ".join(dict.fromkeys(self))
                raise Error(f"cannot load the certificate from {files}: {e}; {_EXPORT_ADVICE}") from None
        return context

    def _load(self) -> ssl.SSLContext:
        import ssl

        def no_password() -> NoReturn:
            raise OSError("the private key has a pass phrase")

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # see _Connection._transfer_tls
        context.load_cert_chain(self.cert, self.key, no_password)
        context.load_verify_locations(self.ca)
        # During a rotation, a node has several keys. ALPN tells it which ones we can verify.
        names = [name for ca in context.get_ca_certs() for name in _subject(ca, "commonName")]
        if keys := [name.split()[-1] for name in names if name.startswith("lockerd server authority ")]:
            context.set_alpn_protocols(["lockerd-key-" + key for key in keys])
        return context


def _subject(certificate: Any, field: str) -> list[str]:
    return [value for part in certificate["subject"] for key, value in part if key == field]


class _Cluster(NamedTuple):
    servers: list[_Address]
    source: str  # the option, variable or file that names the servers
    tls: _Tls | None


def _find_cluster(option: str | Sequence[str] | None) -> _Cluster:
    """Applies the files, the environment and the option servers, by the rules of internal/clientconfig."""
    hosts, source = ["localhost"], "IPCLOCKER_HOST"
    credentials: dict[str, str] = {}
    credentials_source = ""
    for path in _config_files():
        listed, files = _read_config(path)
        if listed:
            hosts, source = listed, path
        if files:
            credentials, credentials_source = files, path
    variables = {key: _variable("IPCLOCKER_" + key.upper().replace("-", "_")) for key in _CREDENTIAL_KEYS}
    if any(variables.values()):
        credentials, credentials_source = variables, "IPCLOCKER_KEY_FILE or IPCLOCKER_TLS_*"

    tls = None
    if credentials:
        stem, suffix = os.path.splitext(credentials.get("key-file", ""))
        if suffix == ".key" and not any(credentials.get(key) for key in _TLS_KEYS) and os.path.exists(stem + ".pem"):
            credentials = dict.fromkeys(_TLS_KEYS, stem + ".pem")
        if not all(credentials.get(key) for key in _TLS_KEYS):
            raise Error(f"{credentials_source} asks for TLS, but Python has no TLS without a certificate; {_EXPORT_ADVICE}")
        tls = _Tls(*[os.path.abspath(credentials[key]) for key in _TLS_KEYS])
        tls.context()

    port = re.sub("^tcp://.*:", "", os.environ.get("IPCLOCKER_PORT", "").strip())  # from Kubernetes
    if option is not None:
        hosts, source = [option] if isinstance(option, str) else list(option), "the option servers"
    elif port.startswith("/"):
        return _Cluster([port], "IPCLOCKER_PORT", tls)
    elif os.environ.get("IPCLOCKER_HOST", "").strip():
        hosts, source = [os.environ["IPCLOCKER_HOST"]], "IPCLOCKER_HOST"
    return _Cluster(_servers(hosts, "" if port.startswith("/") else port, source), source, tls)


def _variable(name: str) -> str:
    return os.environ.get(name, "").lstrip("\ufeff").strip().strip("\"'")


def _servers(lists: Sequence[str], port: str, source: str) -> list[_Address]:
    """Parses lists in the form of IPCLOCKER_HOST."""
    servers: list[_Address] = []
    for hosts in lists:
        if "://" in hosts and source != "IPCLOCKER_HOST":
            raise ValueError(f"{source} wants host or host:port, not a URL")
        for part in [hosts.strip()] if "/" in hosts else hosts.replace(",", " ").split():
            with contextlib.suppress(OSError, ValueError):
                socket.inet_pton(socket.AF_INET6, part.partition("%")[0])
                part = f"[{part}]"
            for host, own_port in re.findall(r"(\[[^]]*\]|[^:]+)(?::([0-9]+)(?![^:]))?", part):
                if host.startswith("/") and not own_port:
                    servers.append(host)
                elif re.fullmatch(r"\[[\w:.%]+\]|([\w-]{1,63}\.)*[\w-]{1,63}\.?", host, re.ASCII) and not host.isdigit():
                    servers.append((host.strip("[]"), _port(own_port or port, source if own_port else "IPCLOCKER_PORT")))
                else:
                    raise ValueError(f"{source} has {host!a}, which is not a host")
    if not servers:
        raise ValueError(f"{source} names no host")
    return servers


def _port(text: str, source: str) -> int:
    if re.fullmatch("[0-9]{1,20}", text) and 1 <= int(text) <= 65535:
        return int(text)
    with contextlib.suppress(OSError):
        return socket.getservbyname(text or "lockerd", "tcp")
    if text:
        raise ValueError(f"{source}: port {text!r} is neither a number from 1 to 65535 nor a service of /etc/services")
    return 1751


def _config_files() -> list[str]:
    if named := _variable("LOCKERD_CLIENT_CONFIG"):
        return [] if named.lower() == "off" else [_expand_home(named)]
    paths = [_SYSTEM_CONFIG, _expand_home("~/.config/lockerd/client.toml")]
    return [path for path in paths if os.path.isabs(path) and os.path.lexists(path)]


def _read_config(path: str) -> tuple[list[str], dict[str, str]]:
    """Returns the servers and the files of credentials that one client.toml names."""
    try:
        with open(path, "rb") as f:
            data = f.read(_MAX_CONFIG + 1)
    except OSError as e:
        raise ValueError(f"cannot read the client configuration {path}: {e.strerror}") from None
    if len(data) > _MAX_CONFIG:
        raise ValueError(f"{path} is longer than {_MAX_CONFIG} bytes, so it is not a client configuration")
    servers: list[str] = []
    files = {}
    for keys, value, where in _Toml(path, data).entries():
        key = ".".join(keys)
        if keys[0] == "lockersh":
            if keys[-1] in _CONFIG_KEYS:
                raise ValueError(f"{where}: {keys[-1]} is not an option of lockersh: move it above [lockersh]")
        elif key == "servers":
            servers = value if isinstance(value, list) else [value]
            if not all(isinstance(item, str) for item in servers):
                raise ValueError(f'{where}: servers wants addresses in quotes, as in ["lock1", "lock2"]')
            _servers(servers, "", f"{where}: servers")
        elif key in _CREDENTIAL_KEYS:
            if not isinstance(value, str) or not value.strip() or not value.strip().isprintable():
                raise ValueError(f"{where}: {key} wants the name of a file, in quotes")
            files[key] = os.path.join(os.path.dirname(path), _expand_home(value.strip()))
        elif key not in _CONFIG_KEYS:
            raise ValueError(f"{where}: unknown key {key!a}: the keys are {', '.join(_CONFIG_KEYS)}, and the table [lockersh]")
    return servers, files


class _Toml:
    """A reader for the part of TOML that client.toml needs. tomllib needs Python 3.11, and tells no lines.

    Numbers and booleans become None, because only lockersh has a use for them.
    """

    _MAX_DEPTH = 8  # each entry stores its full key
    _GAP = r"(?:[ \t\n]|#.*)*"  # with line ends and comments
    _STRING = r'"""\n?((?:[^\\]|\\[\s\S])*?)"""|"((?:[^"\\\n]|\\.)*)"' r"|'''\n?([\s\S]*?)'''|'([^'\n]*)'"

    def __init__(self, path: str, data: bytes) -> None:
        self._text = re.sub("\r\n?", "\n", data.decode("utf-8", "surrogateescape").lstrip("\ufeff"))
        self._path, self._at = path, 0

    def entries(self) -> Iterator[tuple[list[str], Any, str]]:
        """Yields the full key, the value and the place of each entry and each header of a table."""
        if bad := re.search("[\x00\udc80-\udcff]", self._text):
            self._at = bad.start()
            self._fail("the file is not UTF-8: save it as UTF-8")
        table: list[str] = []
        seen = set()
        while self._take(self._GAP) and self._at < len(self._text):
            where = self._where()
            if self._take(r"\["):
                keys = table = self._key(r"\]")
                value = None
            else:
                keys, value = table + self._key("="), self._value(0)
            if tuple(keys) in seen:
                self._fail(f"the key {'.'.join(keys)!a} is given twice")
            seen.add(tuple(keys))
            if not self._take(r"(?:#.*)?(?:\n|\Z)"):
                self._fail("expected the end of the line")
            yield keys, value, where

    def _take(self, pattern: str) -> re.Match[str] | None:
        match = re.compile(rf"[ \t]*(?:{pattern})").match(self._text, self._at)
        if match:
            self._at = match.end()
        return match

    def _key(self, end: str) -> list[str]:
        keys: list[str] = []
        while not keys or self._take(r"\."):
            bare = self._take("([A-Za-z0-9_-]+)")
            keys.append(bare[1] if bare else self._string('a line looks like: key = "text"'))
            if len(keys) > self._MAX_DEPTH:
                self._fail(f"keys are nested more than {self._MAX_DEPTH} deep")
        if not self._take(end):
            self._fail(f'expected {end[-1]}; a line looks like: key = "text"')
        return keys

    def _value(self, depth: int) -> Any:
        if depth < 2 and (start := self._take(r"([\[{])")):
            items, end = [], r"\]" if start[1] == "[" else r"\}"
            while self._take(self._GAP) and not self._take(end):
                if start[1] == "{":
                    self._key("=")
                items.append(self._value(depth + 1))
                if not (self._take(self._GAP) and self._take(f",|(?={end})")):
                    self._fail(f"expected a comma or {end[-1]}")
            return items if start[1] == "[" else None
        if self._take(r"true|false|[+-]?(?:inf|nan|[0-9][\w.+-]*)"):
            return None
        return self._string('a text needs quotes at both ends, as in "lock1"')

    def _string(self, advice: str) -> str:
        match = self._take(self._STRING)
        if not match or not match.lastindex:
            self._fail(advice)
        text = match[match.lastindex]
        escape = r"\\(\s*\n\s*|x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U00(?:0[0-9a-fA-F]|10)[0-9a-fA-F]{4}|.)"
        return text if match.lastindex > 2 else re.sub(escape, self._unescape, text)

    def _unescape(self, match: re.Match[str]) -> str:
        code = match[1]
        if "\n" in code:
            return ""
        if len(code) > 1:
            return chr(int(code[1:], 16))
        return dict(zip('btnfre"\\', '\b\t\n\f\r\x1b"\\')).get(code) or self._fail("write a backslash as \\\\")

    def _where(self) -> str:
        line = self._text.count("\n", 0, self._at) + 1
        return f"{self._path}, line {line}"

    def _fail(self, cause: str) -> NoReturn:
        rest = self._text[self._at :].lstrip(" \t")
        if re.match("[\u2018-\u201e]", rest):
            cause = 'the line has typographic quotes: write " instead'
        elif re.match("[\xa0\u2000-\u200f\u202f\u3000\ufeff]", rest):
            cause = "the line has an invisible character, such as a no-break space: type it again"
        raise ValueError(f"{self._where()}: {cause}")


def _account() -> tuple[str, str]:
    """Returns the name and the home directory of this user in passwd(5)."""
    try:
        import pwd

        entry = pwd.getpwuid(os.geteuid())
    except ImportError:
        return "", ""
    except KeyError:
        return str(os.geteuid()), ""
    return entry.pw_name, entry.pw_dir


def _user_name() -> str:
    name = os.environ.get("USER", "").strip() or os.environ.get("LOGNAME", "").strip() or _account()[0]
    return re.sub("[\x00-\x20\x7f]", "_", name)


def _expand_home(path: str) -> str:
    """Uses HOME, unless it belongs to another user, as under sudo -E, or is "/", as in some system crontabs."""

    def owns(home: str) -> bool:
        return hasattr(os, "geteuid") and os.path.isabs(home) and os.path.isdir(home) and os.stat(home).st_uid == os.geteuid()

    if not path.startswith("~/"):
        return path
    home = os.environ.get("HOME", "")
    if (home == "/" or not owns(home)) and owns(listed := _account()[1]):
        home = listed
    return os.path.join(home, path[2:]) if os.path.isabs(home) else path


def _read(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as f:
            return f.read()
    except OSError:
        return ""


def _hostname() -> str:
    """Returns the name that the other clients give this host. It does not ask DNS."""
    host = socket.gethostname().strip(".") or "localhost"
    if "." in host:
        return host
    domains = re.findall(r"(?m)^[ \t]*(?:domain|search)[ \t]+(\S+)", _read("/etc/resolv.conf"))
    domain = domains[-1].strip(".") if domains else ""
    if domain:
        return f"{host}.{domain}" if "." in domain else host
    for line in _read("/etc/hosts").splitlines():
        names = line.partition("#")[0].split()[1:]
        for name in names:
            if host in names and name.startswith(host + "."):
                return name
    return host


def _process() -> str:
    """Returns the request lines that distinguish this process from a later one with its pid, or "" without /proc."""
    try:
        start = _read("/proc/self/stat").rpartition(")")[2].split()[19]
        boot = _read("/proc/sys/kernel/random/boot_id").split()[0]
        return f"start {start}\nboot {boot}/{os.stat('/proc/self/ns/pid').st_ino}\n"
    except (OSError, IndexError):
        return ""
