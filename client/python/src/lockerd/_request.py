"""The thread that gets, keeps and releases one hold."""

from __future__ import annotations

import atexit
import contextlib
import math
import operator
import os
import random
import threading
import time
from typing import Callable, Protocol

from ._connection import _FINAL_ERRORS, _Connection, _connections, _poll, _Refusal, _Reply, _word
from ._errors import Busy, Deadlock, Error, Lost, Unavailable, _log
from ._host import _hostname, _process, _user_name
from ._search import _Name, _note_failure, _Search, _Servers, _Unwanted
from ._terms import _Call
from ._times import (
    _ANSWER_TIME,
    _PATIENCE,
    _PING_INTERVAL,
    _PROBE_TIME,
    _REATTACH_INTERVAL,
    _SHORT_PATIENCE,
    _TICK,
    _lease_clock,
    _until,
)

_requests: set[_Request] = set()  # the requests whose threads run


class _Interest(Protocol):
    """A use of a Lock, as its request sees it."""

    call: _Call

    @property
    def lock(self) -> object: ...
    def is_open(self) -> bool: ...
    def wake(self) -> None: ...
    def report_loss(self, cause: str) -> None: ...


class _Request:
    """One request to the cluster. Its thread gets the hold, keeps it while a use is open, and gives it back.

    Once a LOCK has been sent, the thread ends only if the cluster has neither a hold nor a waiter for
    the request, or if the lease is running out.
    """

    def __init__(self, use: _Interest, inside: list[_Request]) -> None:
        self.uses = [use]  # replaced, never changed
        self.cluster, self.terms = use.call.cluster, use.call.terms
        self.id = os.urandom(16).hex()
        self.fence = 0
        self.granted: list[str] = []
        self.slots: dict[str, list[int]] = {}  # by lock
        self.numbers: dict[str, list[int]] = {}  # instead of slots, for amounts by name and whole pools
        self.reserved = False  # the hold has become a reservation, and must stay
        self.error: Exception | None = None  # why the lock was not granted
        self.cause = ""  # why the hold was lost
        self.lost = threading.Event()
        self.running = False
        self.next_anchor = 0.0  # after a failure, forks go without an anchor until this time
        self.servers = _Servers(self.cluster, self.terms.lease)
        self._call, self._inside = use.call, inside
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
            if any(map(operator.methodcaller("is_open"), uses)):
                return True
        return False

    def is_settled(self) -> bool:
        """Reports whether a use that has ended has nothing to wait for."""
        return not self.running or self.is_wanted()

    def holds(self) -> bool:
        return bool(self.fence) and not self.cause and self._call.pid == os.getpid() and self._lease_left() > 0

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
                _log.exception("lockerd: cannot watch the lock %s any more", self._call.name)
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
        return _word("user", self.terms.user or f"{host}_{self._call.pid}_{_user_name()}")

    def ticket(self) -> str:
        return self.terms.ticket or f"{self.fence}-{self.terms.secret}"

    def use_ticket(self, verb: str, patience: float, limit: float = 0) -> None:
        """Sends RESERVE, UNRESERVE, or EXTEND with a limit."""

        def text(conn: _Connection) -> str:
            conn.require("amounts" if limit else "pools")
            names = " ".join(self.granted or self._call.choice.names)
            return f"user {self._user(_hostname())}\nlocks {names}\ntimeout {limit}\nticket {self.ticket()}\n{verb}\n"

        search = _Search(self.servers, text, final=_FINAL_ERRORS, is_lock=True)
        conn, reply = search.run(patience)
        conn.close()
        ended_by_us = verb == "UNRESERVE" and reply.error == "stale" and search.sent > 1
        if reply.error and not ended_by_us:
            raise reply.refusal(self._call.name)

    def _obtain(self) -> None:
        call, name = self._call, self._call.name
        host = _hostname()
        self._settings = f"user {self._user(host)}\nlocks {' '.join(call.choice.names)}\n"
        self._process = f"pid {call.pid}\nhostname {host}\n{_process()}"
        patience = _SHORT_PATIENCE if call.timeout == 0 else _PATIENCE
        # Even the shortest timeout gets a free lock.
        deadline = math.inf if call.timeout == 0 else max(call.deadline, time.monotonic() + _TICK)
        reply: _Reply | None
        while True:
            try:
                conn, reply = _Search(self.servers, self._lock_text, self._check, _FINAL_ERRORS, is_lock=True).run(
                    patience, deadline
                )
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
        if not reply.fence or not reply.names or not (self.terms.ticket or set(reply.names) <= set(call.choice.names)):
            raise Error(f"the server sent no fence for {name}; is it a server of IPC::Locker?")
        self._renewed = conn.asked
        if self._lease_left() <= 0:
            raise Unavailable(f"the grant of {name} took most of its lease; use a longer lease")
        self.slots = dict(zip(reply.names, reply.slots))
        self.numbers = dict(zip(reply.names, reply.numbers))
        self.servers.held = reply.names[0]
        self.granted, self.fence = reply.names, reply.fence

    def _timed_out(self, conn: _Connection) -> Busy:
        call = self._call
        return Busy(f"{call.name} was not granted within {call.timeout} s: the wait began behind {conn.waits_for}")

    def _lock_text(self, conn: _Connection) -> str:
        call, terms = self._call, self.terms
        text = f"choice {call.choice.kind}\nmode {terms.mode}\nblock {call.timeout != 0:d}\ntimeout {terms.limit}\nautounlock 1\n"
        if pools := terms.pools():
            conn.require("pools")
            text += pools
        for amount in terms.amounts:
            conn.require("amounts")
            text += f"amount {amount.pool} {amount.take} {amount.slots}\n"
        if terms.newest:
            text += f"age {_lease_clock() - call.began:.3f}\n"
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
        alone = sum(len(name.addresses) for name in self.servers.names) < 2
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
                if now >= self._call.deadline:
                    raise self._timed_out(conn)
                leave = self.servers.home.seek(self.servers, conn)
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
                        pinged, due = True, time.monotonic() + max(self._tolerance, self.servers.home.patience(conn.address))
                except OSError:  # the server may be full; if it has ended, conn fails too
                    if probe:
                        probe.close()
                    probe, pinged, due = None, False, now + _PING_INTERVAL
                _poll([conn, probe] if probe else [conn], min(due, self._call.deadline) - now)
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
                search = _Search(self.servers, lambda _: renewal, check)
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
                leave = not pending and self.servers.home.seek(self.servers, conn)
                if leave:
                    return ""
                now, renew = _lease_clock(), self._renewed + interval
                tolerance = max(self._tolerance, self.servers.home.patience(conn.address))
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
            threading.Thread(target=use.report_loss, args=(cause,), name="lockerd", daemon=True).start()

    def give_back(self, patience: float) -> None:
        """Sends UNLOCK. Without a fence, it ends a waiter or a hold, and makes the cluster refuse a late LOCK."""
        if self.fence and self.terms.secret:
            with contextlib.suppress(Error):  # usually the reservation has ended already
                self.use_ticket("UNRESERVE", patience)
            return
        target = f"fence {self.fence}" if self.fence else f"request {self.id}"
        final = ("lost",) if self.fence else _FINAL_ERRORS  # a server that refuses the LOCK refuses its withdrawal too
        conn, reply = _Search(self.servers, lambda _: f"{self._settings}{target}\nUNLOCK\n", final=final).run(patience)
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
        conn, reply = _Search(self.servers, lambda _: text, final=final).run(math.inf, deadline)
        watchers = reply.watchers
        while reply.kind != "anchored":
            conn.close()
            if not watchers:
                return None
            names = [_Name(address) for address in watchers]
            search = _Search(self.servers, lambda c: f"instance {watchers[c.address]}\n{text}", final=final, names=names)
            conn, reply = search.run(math.inf, deadline)
            del watchers[conn.address]
        _connections.discard(conn)
        return conn


@atexit.register
def _finish_releases() -> None:
    """On a host without a node, the end of the process would not make up for a missing UNLOCK."""
    for _ in _until(lambda: all(map(_Request.is_settled, _requests.copy())), time.monotonic() + _SHORT_PATIENCE):
        time.sleep(0.01)
