"""Child processes, which keep the locks of a killed parent."""

from __future__ import annotations

import os
import time

from ._connection import _connections
from ._errors import Error, _log
from ._request import _Request, _requests
from ._times import _PATIENCE

_inherited: list[_Request] = []  # the requests of the parent process, whose anchors must stay open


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


def _watch_children() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_before_fork, after_in_child=_after_fork_in_child)
