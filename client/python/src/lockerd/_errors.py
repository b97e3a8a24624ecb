"""The exceptions and the logger."""

from __future__ import annotations

import logging

_log = logging.getLogger("lockerd")


class Error(Exception):
    """A request has failed. The other exceptions of this module derive from this one."""


class Busy(Error, TimeoutError):
    """The lock was not granted within the timeout.

    If its grants are stopped, as by lockctl pause, the text says by whom and why. That question takes up to 1 s more.
    """


class Cancelled(Error):
    """lockctl cancel has dropped the request."""


class Deadlock(Error):
    """The caller would wait for ever, because of a lock that it holds itself."""


class Lost(Error):
    """The hold ended before release() was called."""


class Replaced(Error):
    """A newer request with newest or replace has come."""


class RunFailed(Error):
    """With once: the call is skipped, but the other run has ended without a success. This is no Skipped."""

    status: int = 76  # of that run, if it has a failing one


class Skipped(Error):
    """With once: another run has done the work. While that run goes on, a call with timeout=0 raises Busy instead."""


class Stale(Error):
    """The reservation of the ticket has ended, or is for another lock."""


class Unavailable(Error):
    """No server could carry out the request."""
