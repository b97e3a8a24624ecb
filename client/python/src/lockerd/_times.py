"""Timeouts and intervals in seconds, and the clock of leases."""

from __future__ import annotations

import math
import re
import sys
import time
from typing import Callable, Iterator

_STAGGER = 0.25  # how long a server may be silent before the next one is tried too (RFC 8305)
_READ_TIME = 0.1  # how long a search waits for client.toml, whose file server may hang
_CONNECT_TIME = 5  # timeout for connecting and the server's greeting
_ANSWER_TIME = 10  # timeout for an answer
_CANCEL_TIME = 0.5  # a later answer to CANCEL proves nothing: after 0.75 s, a server answers even if the request remains
_PING_INTERVAL = 3  # time between two pings while the lock is held
_MAX_REST = 10  # replaces _PING_INTERVAL if the server agrees, but at most half of the notice
_REST_GRID = 0.25  # a rest ends at a multiple of this on the wall clock, so that a server wakes once for many pings
_PROBE_TIME = 0.4  # the shortest time between two probes of a waiter, and the first timeout of a probe or ping
_HOME_PATIENCE = 5  # replaces _STAGGER and _PROBE_TIME for the node of this host: see _Home
_HOME_PAUSE = 20  # the longest time between two checks whether that node works again
_REATTACH_INTERVAL = 15  # see _Request._keep
_PATIENCE = 30  # how long to retry without a usable server; the cluster keeps a waiter's place this long
_SHORT_PATIENCE = 5  # the same with timeout=0; enough for an election
_DOUBT_AFTER = 5  # how long nobody must have answered for a process before wait() warns
_LOCAL_POLL = 0.02  # the time between two looks at the processes of this host
_LENDER_POLL = 10  # the time between two checks of the hold of an outer lockersh
_IDLE_TIME = 2  # how long a connection or a thread waits for the next request
_REUSE_TIME = 30  # an older connection serves no further request, so that the server judges its client again
_FRESH_TIME = 0.1  # a connection whose last request is older must greet again before it gets a LOCK
_NAP_TIME = 0.02  # how long a new holder's thread waits only for the release, before it watches the connection
_ALARM_TIME = 0.1  # how long a release waits for the hold's server to wake that thread: see _Connection.set_alarm
_LOOKUP_TIME = 1  # how long the answers of DNS, passwd(5) and the like count without a new lookup
_TICK = 1  # the longest sleep of any thread
_NOTICE = 20  # the time that a holder gets to stop its work
_MAX_NOTICE = 3600
_MIN_LEASE = 2  # leaves time for an election between two renewals
_RESERVE_LEASE = 30  # ends a reservation whose requester has died before it could pass the ticket on

_CLOCK = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
_REAL_CLOCKS = (time.monotonic,)  # freezegun replaces the attributes of modules, but does not look into a tuple


def _now() -> float:
    """Replaces time.monotonic, which a test may have frozen, as with freezegun."""
    return time.clock_gettime(time.CLOCK_MONOTONIC) if sys.platform == "linux" else _REAL_CLOCKS[0]()


def _is_clock_replaced() -> bool:
    return not isinstance(time.monotonic, type(time.get_clock_info))


def _lease_clock() -> float:
    """Returns a time that also advances while the host sleeps."""
    return _now() if _CLOCK is None else time.clock_gettime(_CLOCK)


def _lookup_period() -> int:
    """Returns a number that changes after _LOOKUP_TIME. A cache with it in the key expires by itself."""
    return int(_now() / _LOOKUP_TIME)


def _time_to_ping(pong: str, asked: float) -> float:
    """Returns the time from a pong with this text to the next ping, for a holder that has asked for a rest."""
    rest = min(float(pong), asked) if re.fullmatch(r"[0-9]{1,2}(\.[0-9]{1,9})?", pong) else 0
    return max(_PING_INTERVAL, rest - (time.time() + rest) % _REST_GRID)


def _until(condition: Callable[[], object], deadline: float) -> Iterator[float]:
    while not condition() and (left := deadline - _now()) > 0:
        yield left


def _check_timeout(timeout: float | None) -> None:
    if timeout is not None and not timeout >= 0:
        raise ValueError(f"the timeout must be None or at least 0, not {timeout!r}")


def _wait_limit(timeout: float | None) -> float | None:
    """As in filelock and threading, -1 means no limit. Other negative numbers are mistakes, such as a deadline in the past."""
    if timeout == -1:
        return None
    _check_timeout(timeout)
    return timeout


def _duration(what: str, seconds: float | None) -> float:
    """Returns 0 for None. It rounds up to milliseconds, so that a tiny time does not become "none"."""
    if seconds is None:
        return 0.0
    if isinstance(seconds, bool) or not 0 < seconds <= 1e9:
        raise ValueError(f"{what} must be None, or above 0 and at most 1e9 seconds, not {seconds!r}")
    return math.ceil(seconds * 1000) / 1000
