"""A client of lockerd for Python 3.8 and newer. It needs only the standard library.

    with lockerd.Lock("nightly") as lock:
        write_report(lock.fence)

A lock has no time limit, and ends with the process that took it. The servers come from
IPCLOCKER_HOST or client.toml. See docs/guides/python.md.
"""

# The client has four layers. Each imports only from itself and from those below it:
#
#   _lock, _uses, _blocks, _barrier,            what the program wants; runs in the program's threads
#   _decorator, _holders, _testing
#   _children, _request, _tie, _outer, _terms   one thread for each request, which makes the cluster agree with that
#   _search, _line, _idle, _connection          finding a server, and the wire protocol
#   _config, _toml, _host, _threads, _times,    the configuration, and helpers
#   _signals, _descriptors, _errors
#
# A signal handler can raise an exception at almost any point of the first layer. So a Lock does
# not talk to servers, and gives up a hold by setting one attribute. The wake-up call that follows is
# only for speed: every waiting thread checks its condition after _TICK anyway.
#
# bundle.py joins the modules into one file. So each private name is unique, and begins with an underscore.
# It also orders the modules within each layer, and refuses any import against that order.

from ._barrier import Waited, wait
from ._children import _watch_children
from ._errors import Busy, Cancelled, Deadlock, Error, Lost, Replaced, RunFailed, Skipped, Stale, Unavailable
from ._holders import Holder, holders
from ._lock import Lock, Reservation
from ._terms import Choice, all_of, any_of
from ._testing import _TEST_VARIABLE, _join_test, _use_test_node  # noqa: F401 (for pytest_lockerd)

__all__ = [
    "Busy",
    "Cancelled",
    "Choice",
    "Deadlock",
    "Error",
    "Holder",
    "Lock",
    "Lost",
    "Replaced",
    "Reservation",
    "RunFailed",
    "Skipped",
    "Stale",
    "Unavailable",
    "Waited",
    "all_of",
    "any_of",
    "holders",
    "wait",
]
__version__ = "1.0.0"

for _public in __all__:  # tracebacks and pickles are the same for the package and the single file
    globals()[_public].__module__ = __name__

_watch_children()
