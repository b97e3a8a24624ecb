"""Child processes, which keep the locks of a killed parent."""

from __future__ import annotations

import multiprocessing.context
import multiprocessing.reduction
import os
import weakref

from ._connection import _connections
from ._errors import _log
from ._request import _Request, _requests
from ._tie import _disown_ties, _ties_for_worker

_MAX_PASSED = 100  # anchors for one worker, and as many descriptors of ties; a fork server takes about 250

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
    _disown_ties()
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
        passed = _ties_for_worker(worker, _MAX_PASSED) if worker else []
        for request in requests[:_MAX_PASSED]:
            with request.bequeathing:  # another thread may release the lock before the worker starts
                if (anchor := request.bequeath()) is not None:
                    passed.append(os.dup(anchor))
                    weakref.finalize(worker, os.close, passed[-1])
        return list, ([multiprocessing.reduction.DupFd(descriptor) for descriptor in passed],)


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
