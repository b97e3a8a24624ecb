"""Child processes, which keep the locks of a killed parent."""

from __future__ import annotations

import multiprocessing.context
import multiprocessing.reduction
import os
import weakref

from ._connection import _connections
from ._errors import _log
from ._request import _Request, _requests

_MAX_PASSED = 100  # holds for one worker; each has two descriptors, and a fork server takes about 250

_inherited: list[_Request] = []  # the requests of the parent process, whose anchors must stay open


def _held_requests() -> list[_Request]:
    return [request for request in _requests.copy() if request.keeps_others_out()]


def _before_fork() -> None:
    for request in _held_requests():
        request.bequeath()


def _after_fork_in_child() -> None:
    requests = list(_requests)
    _inherited.extend(requests)
    _requests.clear()
    while _connections:
        _connections.pop().disown()
    for request in requests:
        request.inherit()


class _Bequest:
    """Passes the descriptors of all holds to a worker of "spawn" or "forkserver".

    These methods do not fork the holder, and have no hook. But they pickle the configuration of the
    current process for each worker, and this object is part of it. The worker gets a plain list, so it
    need not import this module.
    """

    def __reduce__(self) -> tuple[object, ...]:
        worker = multiprocessing.context.get_spawning_popen()
        requests = _held_requests() if worker else []
        if len(requests) > _MAX_PASSED:
            _log.warning(
                "lockerd: a new worker will keep only %d of %d locks if this process is killed", _MAX_PASSED, len(requests)
            )
        for request in requests[_MAX_PASSED:]:
            request.tie.cut()
        passed = []
        for request in requests[:_MAX_PASSED]:
            with request.bequeathing:  # another thread may release the lock before the worker starts
                for descriptor in map(os.dup, request.bequeath()):
                    weakref.finalize(worker, os.close, descriptor)
                    passed.append(multiprocessing.reduction.DupFd(descriptor))
        return list, (passed,)


def _watch_workers() -> None:
    """Each acquire repeats this, because a worker replaces its configuration after its imports."""
    config = getattr(multiprocessing.current_process(), "_config", None)
    if config is None:
        _log.warning("lockerd: in this Python, only forked workers keep the lock of a killed holder; run it under lockersh")
    elif os.name == "posix":
        config[__name__] = _Bequest()


def _watch_children() -> None:
    _watch_workers()
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_before_fork, after_in_child=_after_fork_in_child)
