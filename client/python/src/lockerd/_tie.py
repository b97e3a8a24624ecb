"""The evidence that a program on a host without a node has ended: see "The end of a program" in docs/develop/protocol.md.

This is the counterpart of the Go package internal/conn/tie, whose comment has the invariants.

In Python, the descriptor of fileno() is the tie to just one server. Workers that keep a lock by ties also keep the
locks that the holder takes while it still has the first.
"""

from __future__ import annotations

import _thread
import contextlib
import hashlib
import math
import os
import socket
import struct
import sys
import threading
import weakref
from typing import Any, Callable, NamedTuple

from ._config import _Address, _Cluster
from ._connection import _Connection, _poll, _Reply, _show
from ._descriptors import _Descriptor
from ._errors import Error, _log
from ._host import _current_user
from ._search import _Name, _Names
from ._threads import _delaying_forks, _must_end_threads, _ring, _start_thread
from ._times import _CONNECT_TIME, _STAGGER, _TICK, _now

_MAX_TIES = 8  # for one family
_MAX_OLD_TIES = 16  # from before a renewal, which children still have
_MARK_SEGMENT, _MARK_BUFFER = 1111, 8192  # a proxy would replace the segment size or the window scale
_SMALL_SEGMENT = 499  # the mark for a path with a small MTU
_FIRST_INHERITED = 100  # shell scripts overwrite descriptors with low numbers
_TIE_WAIT = 1  # how long a request waits for the first tie
_TIE_STAGGER = 0.1  # how long a request waits for further ties after the first
_TIE_PAUSES = 0.05, 0.5, 30  # between attempts: the first, the longest without a whole tie, and the longest
_CHILDREN_PAUSE = 0.25  # between two looks at the children that keep a tie partial
_REFUSED_FOR = 60  # how long a server's refusal counts
_TIE_IDLE = 60  # how long the ties outlast the last request

_REFUSAL_CAUSES = {
    "indirect": "its connection does not reach a server directly, but through a proxy, a tunnel or a UNIX socket",
    "off": "the servers have --hangup-grace off",
    "full": "the user's share of the servers' connections is used up",
}

_warned_untied: dict[int, _Tie] = {}  # by pid: the request that has got the one warning
_families: list[_Family] = []
_families_mutex = [threading.RLock()]  # the child of a fork replaces it


class _Link(_Connection):
    """One tie. Only the end of the program closes it in order."""

    def __init__(self, address: _Address, cluster: _Cluster, greeting: str, segment: int = _MARK_SEGMENT) -> None:
        self.greeting, self.segment = greeting, segment
        super().__init__(address, cluster)
        self.deadline = _now() + _CONNECT_TIME
        self.accepted = self.whole = False  # whole is what the server has been told
        if sys.platform != "linux" and not isinstance(address, str):  # there is no mark
            greeting = f"tied {_show(self.socket.getsockname()[:2])} {_show(address)}\n{greeting}"
        self._output = b""
        self.send(f"proto 2\n{greeting}VERSION\n")

    def _prepare(self, sock: socket.socket) -> None:
        options = [(socket.IPPROTO_TCP, "TCP_KEEPIDLE", 15), (socket.IPPROTO_TCP, "TCP_KEEPINTVL", 5)]
        options += [(socket.IPPROTO_TCP, "TCP_KEEPCNT", 9)]
        if sys.platform == "linux":
            options += [(socket.IPPROTO_TCP, "TCP_MAXSEG", self.segment), (socket.SOL_SOCKET, "SO_RCVBUF", _MARK_BUFFER)]
        for level, name, value in options:
            with contextlib.suppress(AttributeError, OSError):  # without the mark, the server refuses the tie
                sock.setsockopt(level, getattr(socket, name), value)

    def may_have_lost_mark(self) -> bool:
        """Reports whether a small MTU on the way may have lowered the segment size."""
        is_marked = sys.platform == "linux" and not isinstance(self.address, str)
        return is_marked and self.segment != _SMALL_SEGMENT

    def _parse(self, word: str, text: str) -> _Reply | None:
        if word == "error":
            raise OSError(text)
        return _Reply(word, text) if word in ("tied", "version") else None

    def tell(self, whole: bool) -> None:
        if whole != self.whole:
            self.whole = whole
            self.send("whole\n" if whole else "partial\n")
            self.is_alive()  # this sends the line; the family's thread notices a failure too

    def close(self) -> None:
        with contextlib.suppress(OSError):  # the connection has ended
            if self.has_descriptor():
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        super().close()


class _Generation(NamedTuple):
    """The children that have inherited the same ties. They also have the writing end of a pipe."""

    pipe: _Descriptor  # its reading end
    links: list[_Link]

    def lives(self) -> bool:
        try:
            return os.readv(self.pipe.fileno(), [bytearray(1)]) > 0  # eventlet's os.read would wait
        except OSError:
            return True


def _drop_dead(generations: list[_Generation]) -> None:
    for generation in [g for g in generations if not g.lives()]:
        generations.remove(generation)
        generation.pipe.close()


def _inheritable_copy(descriptor: int) -> int:
    with _delaying_forks():
        import fcntl

    try:
        return fcntl.fcntl(descriptor, fcntl.F_DUPFD, _FIRST_INHERITED)
    except OSError:  # the limit on open files may be low
        return fcntl.fcntl(descriptor, fcntl.F_DUPFD, 3)


class _Family:
    """A tie to each server, all with one secret. A thread opens them, and replaces lost ones.

    Children that start while the family has a hold inherit the ties, and keep all its holds. If such a
    child outlasts the last hold, later requests get a new family.
    """

    def __init__(self, cluster: _Cluster, process: str) -> None:
        secret = os.urandom(16)
        self.cluster = cluster
        self.ready = threading.Event()  # requests need not wait for the first ties any longer
        self.watched = False  # a node watches the program
        self.ended = threading.Event()  # the thread has closed the ties
        self.mutex = threading.RLock()
        self._bell = threading.Lock()  # wakes the thread if it has no tie to poll
        self._bell.acquire()
        self._key, self._greeting = hashlib.sha256(secret).hexdigest()[:20], f"{process}tie {secret.hex()}"
        self._pid, self._began = os.getpid(), _now()
        self._requests, self._last_use = 0, self._began
        self._uses: set[_Tie] = set()
        self._holds: set[_Tie] = set()
        self._retired = False  # it takes no further request

        self._names = _Names(cluster)
        first = cluster.listed()[0]
        self._home_until = self._began + _STAGGER if isinstance(first, str) or first[0] == "localhost" else 0
        self._links: dict[_Address, _Link] = {}  # only the thread changes it
        self._old_links: list[_Link] = []  # the ties from before a renewal; only the thread changes it
        self._renewals, self._renewed = 0, self._began
        self._lost = -math.inf  # when a request has last lost its connection
        self._cause = ""  # of the latest answer, if that was a refusal
        self._tried: set[_Address] = set()  # since the latest attempts began
        self._refused: dict[_Address, float] = {}  # with the time of the next attempt
        self._round, self._pause, self._ready_at = -math.inf, _TIE_PAUSES[0], math.inf

        self._inherited: list[_Descriptor] = []
        self._offered: list[_Generation] = []  # since the family last had no hold
        self._former: list[_Generation] = []  # from before
        self._untracked = False  # since the family last had no hold, a child may have started outside a generation
        self._lent: dict[_Tie, _Link | None] = {}  # a child of each of these holds has only this tie
        self._passed: list[Any] = []  # finalizers, which close the copies for workers

    def spares_ties(self) -> bool:
        """Reports whether a server has said lately that a node watches the program."""
        return self.watched and _now() <= self._began + _REFUSED_FOR

    def join(self, use: _Tie) -> str:
        """Returns the id of a new request, or "" if the request needs a new family."""
        with self.mutex:
            self._close_passed()
            _drop_dead(self._former)
            if self._former or (self.watched and not self.spares_ties()):
                self._retired = True
            if self._retired:
                return ""
            self._uses.add(use)
            self._requests += 1
            return f"{self._key}{self._requests:012x}"

    def add_hold(self, use: _Tie) -> None:
        with self.mutex:
            self._holds.add(use)
            if not self._inherited:
                self._offer()
        self._warn_if_untied()

    def _warn_if_untied(self) -> None:
        """Tells the user of a lock that nothing would free, if the attempts are over and have brought only refusals."""
        with self.mutex:
            untied = self._cause and self.ready.is_set() and not self._all_links()
            use = next((use for use in self._holds if use.endless_lock), None) if untied else None
            cause = self._cause
        if use and os.getpid() not in _warned_untied and _warned_untied.setdefault(os.getpid(), use) is use:
            _log.warning(
                "lockerd: if this program is killed, its lock %s stays held: no node watches it, and %s;"
                " give the Lock a lease, such as lease=30, or run an agent on this host",
                use.endless_lock,
                cause,
            )

    def renew(self, lost: float) -> None:
        """Has the thread replace the ties that are older than the loss of a request's connection."""
        with self.mutex:
            self._lost = max(self._lost, lost)

    def _all_links(self) -> list[_Link]:
        return [*self._links.values(), *self._old_links]

    def leave(self, use: _Tie) -> None:
        with self.mutex:
            self._uses.discard(use)
            self._holds.discard(use)
            self._lent.pop(use, None)
            self._last_use = _now()
            if not self._holds:
                self._withdraw(len(self._inherited))
                self._former += self._offered
                self._offered, self._untracked = [], False
                _drop_dead(self._former)
            self._tell_servers()

    def end_if_idle(self) -> None:
        """Does not keep the ties for later requests, and waits for the end of the thread."""
        if not self.mutex.acquire(timeout=_TICK):  # the thread may hang on the file of a certificate
            return
        try:
            if self._uses:
                return
            self._retired = True
            for link in self._all_links():
                link.wake(None, gently=False)
        finally:
            self.mutex.release()
        _ring(self._bell)
        self.ended.wait(2 * _TICK)

    def lend(self, use: _Tie, wanted: bool) -> _Descriptor | None:
        """Notes that a child gets only one descriptor. Returns a copy of a tie for it, if that is wanted and possible."""
        with self.mutex:
            link = next((link for link in self._all_links() if link.whole and wanted and link.has_descriptor()), None)
            self._lent[use], self._retired = None if use in self._lent else link, True
            self._tell_servers()
            return _Descriptor(os.dup(link.socket.fileno())) if link else None

    def copy_inherited(self, worker: object, room: int) -> list[int]:
        """Returns descriptors for a worker that inherits nothing by itself. They stay open until it has started."""
        with self.mutex:
            if len(self._inherited) > room or not all(descriptor.is_ours() for descriptor in self._inherited):
                self._untracked = True
                self._tell_servers()
                return []
            copies = [os.dup(descriptor.number) for descriptor in self._inherited]
            self._passed += [weakref.finalize(worker, _Descriptor(copy).close) for copy in copies]
            return copies

    def _close_passed(self) -> None:
        for finalizer in self._passed:
            if hasattr((finalizer.peek() or [None])[0], "pid"):
                finalizer()
        self._passed = [finalizer for finalizer in self._passed if finalizer.alive]

    def _offer(self) -> None:
        """Begins a generation. A child may start at any moment, so the pipe comes first and goes last."""
        if not self._holds:
            return
        # A new copy of a tie could get the number of a closed one, and would then have its mark too.
        self._inherited = [descriptor for descriptor in self._inherited if descriptor.is_ours()]
        links, former = [link for link in self._all_links() if link.accepted and link.has_descriptor()], len(self._inherited)
        try:
            reading, writing = os.pipe()
            self._offered.append(_Generation(_Descriptor(reading), links))
            try:
                os.set_blocking(reading, False)
                for descriptor in [writing, *(link.socket.fileno() for link in links)]:
                    self._inherited.append(_Descriptor(_inheritable_copy(descriptor)))
            finally:
                os.close(writing)
            self._withdraw(former)
        except OSError:
            self._untracked = True
            self._tell_servers()

    def _withdraw(self, count: int) -> None:
        for index in reversed(range(count)):
            self._inherited.pop(index).close()

    def _tell_servers(self) -> None:
        """Reports each tie that has become whole or partial."""
        self._close_passed()
        _drop_dead(self._offered)
        for link in self._all_links():
            inherited = all(link in g.links for g in self._offered) and all(link is lent for lent in self._lent.values())
            if link.accepted:
                link.tell(inherited and not self._untracked)

    def run(self) -> None:
        try:
            while self._pid == os.getpid():  # a greenlet survives a fork
                with self.mutex:
                    outdated = _now() > self._last_use + _TIE_IDLE or self.cluster.user != _current_user()
                    if not self._uses and (self._retired or outdated):
                        self._retired = True
                        break
                    seconds = self._step()
                self._warn_if_untied()
                if links := self._all_links():
                    _poll(list(links), seconds)
                else:
                    self._bell.acquire(timeout=max(0, seconds))
        except (KeyboardInterrupt, SystemExit):  # see _Request.run
            _thread.start_new_thread(self.run, ())
            raise
        for link in self._all_links():
            self._drop(link)
        if self._pid == os.getpid():
            with _families_mutex[0]:
                _families.remove(self)
            self.disown()
        self.ended.set()

    def disown(self) -> None:
        """Closes the descriptors that a child does not need to keep a hold."""
        for generations in (self._offered, self._former):
            while generations:
                generations.pop().pipe.close()

    def _step(self) -> float:
        """Advances all connections, and returns how soon it is due again."""
        if self._lost > self._renewed:
            self._begin_renewal()
        for link in self._all_links():
            self._advance(link)
        self._tell_servers()
        self._drop_replaced()
        if self.watched:
            return _TICK
        now, links, names = _now(), self._links.values(), self._names.all()
        pause = self._pause if any(link.whole for link in links) else min(self._pause, _TIE_PAUSES[1])
        if now >= self._round + pause:
            self._round, self._pause = now, min(2 * self._pause, _TIE_PAUSES[2])
            self._tried.clear()
            for name in names:
                if not name.addresses or any(map(self._lacks, name.addresses)):
                    name.refresh()
        if not self._dial(names[:1]) or now >= self._home_until:
            self._home_until = 0
            if not self._dial(names) or now >= self._ready_at:
                self.ready.set()
        if not self.ready.is_set():
            return 0.002 if any(name.is_pending() for name in names) else 0.02
        return min(self._round + pause - now, _TICK if all(link.whole for link in links) else _CHILDREN_PAUSE)

    def _begin_renewal(self) -> None:
        """The cause of a lost connection may have broken the ties too, and they would not show that for a minute."""
        self._renewals, self._renewed = self._renewals + 1, _now()
        self._round, self._pause = -math.inf, _TIE_PAUSES[0]
        self._refused.clear()
        for link in list(self._links.values()):
            if not link.accepted:
                self._drop(link)
            elif len(self._old_links) < _MAX_OLD_TIES:
                self._old_links.append(self._links.pop(link.address))

    def _drop_replaced(self) -> None:
        """Resets each old tie whose children all have the new tie to its server."""
        for old in self._old_links.copy():
            new = self._links.get(old.address)
            if not new or not new.accepted:
                continue
            inherited_alone = any(old in g.links and new not in g.links for g in self._offered)
            given_away = self._untracked or old in self._lent.values()
            if not inherited_alone and not given_away:
                self._drop(old)
                self._offer()  # the reset comes with the close of the last copy

    def _drop(self, link: _Link) -> None:
        if link in self._old_links:
            self._old_links.remove(link)
        else:
            del self._links[link.address]
        link.close()

    def _lacks(self, address: _Address) -> bool:
        return address not in self._links and _now() >= self._refused.get(address, 0) and len(self._links) < _MAX_TIES

    def _dial(self, names: list[_Name]) -> bool:
        """Starts the attempts of this round. Reports whether one is under way."""
        resolving = any(name.is_pending() for name in names)
        for address in [address for name in names for address in name.addresses]:
            if address not in self._tried and self._lacks(address):
                self._tried.add(address)
                with contextlib.suppress(OSError, Error):  # the request reports such failures
                    self._links[address] = _Link(address, self.cluster, f"{self._greeting} {self._renewals}\n")
        return resolving or not all(link.accepted for link in self._links.values())

    def _advance(self, link: _Link) -> None:
        with contextlib.suppress(OSError, Error):
            reply = link.read()
            if not reply and (link.accepted or _now() < link.deadline):
                return
            answer = reply.text if reply and reply.kind == "tied" and not link.accepted else ""
            if answer == "indirect" and link.may_have_lost_mark():
                self._links[link.address] = _Link(link.address, self.cluster, link.greeting, _SMALL_SEGMENT)
                link.close()
                return
            if answer:
                self._cause = _REFUSAL_CAUSES.get(answer, "")
            if answer == "yes":
                link.accepted, self._ready_at = True, min(self._ready_at, _now() + _TIE_STAGGER)
                self._offer()
                return
            if reply and not link.accepted:
                self._refused[link.address] = _now() + _REFUSED_FOR
            if answer == "watched" and not self.ready.is_set():
                self.watched = True
                self.ready.set()
        if link.accepted:
            self._pause = _TIE_PAUSES[0]
        self._drop(link)


class _Tie:
    """The part of one request in a family. Before begin, and if a node watches the program, it has none."""

    def __init__(self) -> None:
        self._family: _Family | None = None
        self._lent: _Descriptor | None = None
        self.endless_lock = ""  # the granted lock, if neither a lease nor a limit would free it

    def begin(self, cluster: _Cluster, greeting: Callable[[], str], patience: float) -> str:
        """Returns the id that the request must have, or "" for any. If no tie opens soon, later ones cover the request."""
        if os.name != "posix":
            return ""
        self.close()
        with _families_mutex[0]:
            request = ""
            for family in _families:
                same = family.cluster.origin() == cluster.origin() and family.cluster.user == cluster.user
                if same and family.spares_ties():
                    return ""
                if same and (request := family.join(self)):
                    break
            else:
                family = _Family(cluster, greeting())
                request = family.join(self)
                try:
                    _start_thread(family.run)
                except RuntimeError:  # there are too many threads, or the program is ending
                    return ""
                _families.append(family)
            self._family = family
        family.ready.wait(min(patience, _TIE_WAIT))
        if family.watched:
            self.close()
            return ""
        return request

    def hold(self, endless_lock: str) -> None:
        """Comes before the program learns of the grant."""
        self.endless_lock = endless_lock
        if self._family:
            self._family.add_hold(self)

    def renew(self, lost: float) -> None:
        """Says that the request has a server again, after it had lost its connection at this time of _now."""
        if family := self._family:
            family.renew(lost)

    def lend(self) -> int:
        """Returns one descriptor for a child. While a process has it open, the ties do not end the hold."""
        if self._lent and not self._lent.is_ours():
            self._lent = None
        if self._lent is None and self._family:
            self._lent = self._family.lend(self, wanted=True)
        if self._lent is None:  # no tie is whole now, so any descriptor keeps that promise
            reading, writing = os.pipe()  # unlike /dev/null, it has a mark of its own
            os.close(writing)
            self._lent = _Descriptor(reading)
        return self._lent.number

    def cut(self) -> None:
        """Says that a child keeps the hold without any tie."""
        if self._family:
            self._family.lend(self, wanted=False)

    def close(self) -> None:
        family, self._family = self._family, None
        if family:
            family.leave(self)
        if family and _must_end_threads():
            family.end_if_idle()
        descriptor, self._lent = self._lent, None
        if descriptor is not None:
            descriptor.close()


def _ties_for_worker(worker: object, room: int) -> list[int]:
    """Returns at most room descriptors, with which a worker of "spawn" or "forkserver" keeps all tied holds."""
    copies: list[int] = []
    for family in _families.copy():
        copies += family.copy_inherited(worker, room - len(copies))
    return copies


def _end_idle_ties() -> None:
    for family in _families.copy():
        family.end_if_idle()


def _disown_ties() -> list[_Family]:
    """Only for the child of a fork, in which a mutex may be locked for ever. Returns the parent's families."""
    _families_mutex[0] = threading.RLock()
    families = _families.copy()
    _families.clear()
    return families
